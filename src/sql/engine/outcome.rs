//! The results of statements.

use std::{collections::BTreeMap, sync::Arc};

use futures::stream::BoxStream;

use crate::{
    functions,
    model::{Column, Result, Row, Source, SourceKind, WindowKind, ast::Assertion},
    runtime::{PartitionProgress, QueryStatus},
    syntax::{Types, Variables},
};

/// The result of a statement that is not a query.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// `INSERT VALUES`, `SET` and `DEFINE` return nothing.
    Done,
    Command(CommandStatus),
    Sources(SourceKind, Vec<Arc<Source>>),
    Description(Box<SourceDescription>),
    Descriptions(Vec<SourceDescription>),
    Topics {
        topics: Vec<TopicListing>,
        is_extended: bool,
    },
    Queries(Vec<QueryListing>),
    Explanation(Box<Explanation>),
    Explanations(Vec<Explanation>),
    Functions(Vec<functions::Description>),
    Function(functions::Description),
    Types(Types),
    Properties(Vec<Property>),
    Variables(Variables),
    /// An `ASSERT` that holds.
    Assertion(Assertion),
}

/// A change of the catalog or of a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CommandStatus {
    /// Such as ``stream/`ORDERS`/create``.
    pub id: String,
    pub message: String,
    pub query_id: Option<String>,
    /// If no command was written, that of the latest one.
    pub sequence: u64,
    /// Whether `IF EXISTS` or `IF NOT EXISTS` left nothing to do.
    pub is_skipped: bool,
}

#[derive(Debug)]
pub(crate) struct SourceDescription {
    pub source: Arc<Source>,
    pub readers: Vec<QueryListing>,
    pub writers: Vec<QueryListing>,
    /// Only for `EXTENDED`.
    pub details: Option<SourceDetails>,
}

#[derive(Debug)]
pub(crate) struct SourceDetails {
    /// Both counts are 0 if the topic does not exist.
    pub partitions: i32,
    pub replication_factor: i16,
    /// The progress of each writer, by its group.
    pub progress: BTreeMap<String, Vec<PartitionProgress>>,
}

#[derive(Debug)]
pub(crate) struct TopicListing {
    pub name: String,
    /// The replica count of each partition.
    pub replicas: Vec<usize>,
    /// Only `EXTENDED` counts the groups and their members.
    pub groups: usize,
    pub consumers: usize,
}

#[derive(Debug, Clone)]
pub(crate) struct QueryListing {
    pub id: String,
    pub statement: String,
    pub sources: Vec<String>,
    /// A push or ad-hoc query has no sink and no group.
    pub sink: Option<Arc<Source>>,
    pub group: Option<String>,
    /// On this server.
    pub status: QueryStatus,
    /// Of all servers together, if it was requested and the cluster responded.
    pub lag: Option<i64>,
}

/// The plan of a query that runs, or of a statement.
#[derive(Debug)]
pub(crate) struct Explanation {
    pub query: Option<QueryListing>,
    pub statement: String,
    pub kind: QueryKind,
    pub sources: Vec<String>,
    pub sink: Option<String>,
    pub keys: Vec<Column>,
    pub values: Vec<Column>,
    pub window: Option<WindowKind>,
    pub plan: String,
    pub properties: BTreeMap<String, String>,
}

#[derive(Debug)]
pub(crate) struct Property {
    pub name: String,
    pub value: Option<String>,
    /// Whether a request may set it.
    pub is_editable: bool,
    pub is_overridden: bool,
    pub is_default: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueryKind {
    Persistent,
    Push,
    Pull,
    AdHoc,
    /// Its rows have one column, with a line of text.
    Print,
}

/// The result of `SELECT` or `PRINT`.
pub(crate) struct Rows {
    /// `/close-query` and `TERMINATE` accept the ID of a push query or of `PRINT`.
    pub id: String,
    pub kind: QueryKind,
    pub columns: Vec<Column>,
    /// The names of the columns that are keys.
    pub keys: Vec<String>,
    /// The query waits while the stream is not polled, and is cancelled when it is dropped. The
    /// last item is an error or [`Batch::End`].
    pub batches: BoxStream<'static, Result<Batch>>,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Batch {
    /// Not empty.
    Rows(Vec<ResultRow>),
    End(Ending),
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ResultRow {
    pub values: Row,
    /// Whether a table's row was deleted. Only the key and window columns then have values.
    pub is_tombstone: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The query read all its input, or was closed.
    Complete,
    LimitReached,
}
