//! A polling source and a sink for PostgreSQL and MySQL, under the class names of the JDBC
//! connectors.
//!
//! Values travel as text. Names reach SQL only quoted, and values only as parameters or quoted
//! literals. `docs/reference/jdbc.md` lists the keys and the differences from the originals.
#![cfg_attr(doc, doc = include_str!("README.md"))]

mod connection;
mod mysql;
mod number;
mod session;
mod sink;
mod source;
#[cfg(test)]
mod tests;
mod time;

use std::sync::Arc;

use ottla_connect_api::{Catalog, ConnectorKind};

/// The start of the names of the sink's own tables, which the source does not select by default.
const DEFAULT_PROGRESS_TABLE: &str = "ottla_sink_progress";

pub fn register(catalog: &mut Catalog) {
    catalog.connectors.extend([
        ConnectorKind::Source(Arc::new(source::JdbcSource)),
        ConnectorKind::Sink(Arc::new(sink::JdbcSink(sink::Flavor::Confluent))),
        ConnectorKind::Sink(Arc::new(sink::JdbcSink(sink::Flavor::Debezium))),
    ]);
}
