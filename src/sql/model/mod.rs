//! What the other modules share: types, values, sources, statements, plans and their seams.
//!
//! It imports no other module of this crate, and nothing of DataFusion.

pub(crate) mod ast;
mod codec;
mod copying;
mod error;
mod evaluate;
mod event;
mod headers;
pub(crate) mod limits;
pub(crate) mod plan;
mod removal;
mod semantics;
mod size;
mod source;
mod store;
mod types;
mod value;

pub(crate) use codec::{Codec, NullableRepresentation};
pub(crate) use copying::{Copying, Detail, Original};
pub(crate) use error::{Error, ErrorKind, Position, Result};
pub(crate) use evaluate::{
    AggregateArguments, AggregateState, Aggregates, Projection, TableFunctions,
};
pub(crate) use event::{Event, Rejected, RejectedAt, Window};
pub(crate) use headers::{Headers, headers_size};
pub(crate) use removal::{Removal, RemovedRows};
pub(crate) use semantics::{MATCH_KSQLDB, Semantics, THROW_ON_INVALID_TIMESTAMP};
pub(crate) use size::{event_size, row_size, value_size};
pub(crate) use source::{
    Catalog, Column, Format, FormatKind, HeaderColumn, Source, SourceKind, TimestampColumn,
    WindowKind, Windowing,
};
pub(crate) use store::{Direction, Entry, Store};
pub(crate) use types::{Field, SqlType};
pub(crate) use value::{Row, Value};
