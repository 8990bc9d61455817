//! The plugins that a worker has.

use crate::api::Catalog;

/// Every connector, converter, transform and predicate.
#[must_use]
pub fn catalog() -> Catalog {
    let mut catalog = Catalog::default();
    crate::cdc::register(&mut catalog);
    catalog.converters.extend(ottla_data::converter::plugins());
    crate::datagen::register(&mut catalog);
    crate::elasticsearch::register(&mut catalog);
    crate::file::register(&mut catalog);
    crate::http_sink::register(&mut catalog);
    crate::iceberg::register(&mut catalog);
    crate::jdbc::register(&mut catalog);
    crate::s3::register(&mut catalog);
    crate::transform::register(&mut catalog);
    catalog
}
