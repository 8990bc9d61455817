//! PostgreSQL connections, quoting and errors, for the connectors in `cdc` and `jdbc`.

pub mod calendar;
mod client;
mod error;
mod quote;
mod settings;
mod stream;
#[cfg(any(test, feature = "testing"))]
#[allow(clippy::unwrap_used, reason = "only tests use it")]
pub mod testing;
#[cfg(test)]
mod tests;
mod tls;

pub use client::{Client, SESSION_SETTINGS, connect, try_connect};
pub use error::{classify, classify_code};
pub use quote::{MAX_IDENTIFIER_BYTES, quote_identifier, quote_literal, quote_table};
pub use settings::{Settings, SslMode};
pub use stream::{Io, Stream, connect_stream};
