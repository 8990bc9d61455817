//! `IcebergSinkConnector`: appends each record once to Iceberg tables, or keeps each key's current row.
//!
//! `docs/internals/iceberg.md` describes the design.

mod catalog;
mod commit;
pub(crate) mod compare;
mod mirror;
mod rows;
mod sink;
mod spec;
mod upkeep;

use std::sync::Arc;

pub(crate) use self::sink::tabular::control_groups;
use crate::api::{Catalog, ConnectorKind};

pub(crate) fn register(plugins: &mut Catalog) {
    plugins.connectors.push(ConnectorKind::Sink(Arc::new(sink::IcebergSink)));
}
