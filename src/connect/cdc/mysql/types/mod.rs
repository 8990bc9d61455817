//! MySQL's columns, their schemas by Debezium's mappings, and their values.
//!
//! A snapshot delivers text and the binlog a binary image. A [`Codec`] turns both into the same
//! value, which is that of Debezium's snapshot, except that a `FLOAT` keeps its digits. Only
//! `catalog` does I/O.

mod catalog;
mod charset;
mod codec;
mod column;
mod converters;
mod decimal;
mod json;
mod modes;
mod schema;
mod temporal;
#[cfg(test)]
mod tests;

pub(crate) use catalog::{Catalog, Definition};
pub(crate) use codec::{Codec, Inexact};
pub(crate) use column::Column;
pub(crate) use converters::unused_keys;
pub(crate) use modes::{CHANGED_DEFAULTS, Modes, define};

/// Prepares a connection for a snapshot. Text then arrives in its column's character set, as it
/// does in the binlog.
pub(crate) const SESSION: &str = "SET character_set_results = binary, time_zone = '+00:00'";
