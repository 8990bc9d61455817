//! Change data capture, with Debezium's config keys, records and offsets.
//!
//! `postgres` and `mysql` are the connectors. The other modules are what both need, and do no I/O,
//! except the store of `pins`.
#![cfg_attr(doc, doc = include_str!("README.md"))]

mod envelope;
mod mysql;
mod names;
mod pins;
mod postgres;
mod reading;
mod repair;
mod settings;
mod signal;
#[cfg(test)]
mod tests;
mod values;

use std::sync::Arc;

use ottla_connect_api::{Catalog, ConnectorKind};

/// A batch ends once its rows took this many bytes on the wire.
const MAX_BATCH_BYTES: usize = 4 << 20;

pub fn register(catalog: &mut Catalog) {
    catalog.connectors.push(ConnectorKind::Source(Arc::new(postgres::PostgresConnector)));
    for is_mariadb in [false, true] {
        let connector = mysql::MySqlConnector { is_mariadb };
        catalog.connectors.push(ConnectorKind::Source(Arc::new(connector)));
    }
}
