//! `IcebergSinkConnector`: appends each record once to Iceberg tables, or keeps each key's current row.
#![cfg_attr(doc, doc = include_str!("README.md"))]

mod catalog;
mod commit;
mod compare;
mod mirror;
mod rows;
mod sink;
mod spec;
mod upkeep;

use std::sync::Arc;

use ottla_connect_api::{Catalog, ConnectorKind};
use ottla_core::base::{Clock as _, SystemClock};

pub fn register(plugins: &mut Catalog) {
    plugins.connectors.push(ConnectorKind::Sink(Arc::new(sink::IcebergSink)));
}

/// The current time, for a problem.
fn now() -> String {
    format!("{:.0}", jiff::Timestamp::from_millisecond(SystemClock.wall_ms()).unwrap_or_default())
}
