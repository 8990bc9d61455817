//! PostgreSQL connections, quoting and errors, for the connectors in `cdc` and `jdbc`.

pub(crate) mod calendar;
mod client;
mod error;
mod quote;
#[cfg(test)]
mod servers;
mod settings;
mod stream;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod tls;

pub(crate) use client::{Client, SESSION_SETTINGS, connect, try_connect};
pub(crate) use error::{classify, classify_code};
pub(crate) use quote::{MAX_IDENTIFIER_BYTES, quote_identifier, quote_literal, quote_table};
pub(crate) use settings::{Settings, SslMode};
pub(crate) use stream::{Io, Stream, connect_stream};
