//! Converters between Kafka Connect's values and the bytes in a topic.

pub(crate) use ottla_data::converter::infer;
pub use ottla_data::converter::{avro, json, registry, text};

use crate::api::Catalog;

/// Adds every converter.
pub fn register(catalog: &mut Catalog) {
    catalog.converters.extend(ottla_data::converter::plugins());
}
