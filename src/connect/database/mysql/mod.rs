//! A client for MySQL and MariaDB, for the connectors in `cdc` and `jdbc`.
//!
//! `packets` frames the byte stream, `handshake` negotiates TLS and authenticates, and `client` runs
//! commands. The client never sends a local file, and never sends a password in clear text without
//! TLS. The reference is the chapter "Client/Server Protocol" of MySQL's source documentation.

mod client;
mod error;
mod handshake;
mod packets;
mod quote;
mod row;
mod settings;
#[cfg(any(test, feature = "testing"))]
#[allow(clippy::unwrap_used, reason = "only tests use it")]
pub mod testing;
#[cfg(test)]
mod tests;

pub use client::{Client, Statement, connect, try_connect};
pub use error::{Failure, ServerError};
pub use handshake::Server;
pub use mysql_common::{Value as Param, packets::Column};
pub use quote::{quote_bytes, quote_identifier, quote_literal, quote_table};
pub use row::Row;
pub use settings::{SSL_MODES, Settings, ssl_mode};

pub use crate::postgres::SslMode;
