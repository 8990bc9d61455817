//! `IcebergSinkConnector`: appends each record once to Iceberg tables, or keeps each key's current row.
#![cfg_attr(doc, doc = include_str!("iceberg.md"))]

mod catalog;
mod commit;
mod compare;
mod mirror;
mod rows;
mod sink;
mod spec;
mod upkeep;

use std::sync::Arc;

use ottla_core::base::{Clock as _, SystemClock};

use crate::api::{Catalog, ConnectorKind};

pub(crate) fn register(plugins: &mut Catalog) {
    plugins.connectors.push(ConnectorKind::Sink(Arc::new(sink::IcebergSink)));
}

/// The current time, for a problem.
fn now() -> String {
    format!("{:.0}", jiff::Timestamp::from_millisecond(SystemClock.wall_ms()).unwrap_or_default())
}
