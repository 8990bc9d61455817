//! The plan of a continuous query: stages of operators, joined by shuffles.
//!
//! A task runs one stage for one partition of all its inputs.

use std::sync::Arc;

use super::{Aggregates, Column, Projection, Source, SourceKind, TableFunctions, Windowing};

#[derive(Debug, Clone)]
pub(crate) struct Topology {
    /// Each stage reads only sources and earlier stages. The last one produces the result.
    pub stages: Vec<Arc<Stage>>,
    pub result: ResultShape,
}

impl Topology {
    /// Whether the result's key is that of a `PARTITION BY`.
    pub(crate) fn computes_key(&self) -> bool {
        let mut node = self.stages.last().map(|stage| &stage.root);
        while let Some(Node::Project { input, .. }) = node {
            node = Some(input);
        }
        matches!(node, Some(Node::Rekey { .. }))
    }
}

/// What the last stage's events contain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ResultShape {
    pub kind: SourceKind,
    /// The columns of `Event::key`.
    pub keys: Vec<Column>,
    /// The columns of `Event::row`: a sink's value columns, or every column that a client selected.
    pub values: Vec<Column>,
    pub window: Option<Windowing>,
}

#[derive(Debug)]
pub(crate) struct Stage {
    pub inputs: Vec<Input>,
    /// The partition count of every input, and so the number of tasks.
    pub partitions: i32,
    pub root: Node,
}

#[derive(Debug, Clone)]
pub(crate) enum Input {
    /// Events have the layout of [`Source::row_columns`].
    Source(Arc<Source>),
    /// The events of an earlier stage, repartitioned by key. Each stage feeds one input.
    Shuffle { stage: usize, partitioning: Partitioning },
}

#[derive(Debug, Clone)]
pub(crate) enum Partitioning {
    /// By the internal encoding of the key, without its window.
    Internal,
    /// As a producer would partition the key in this source's format, to meet its records.
    Like(Arc<Source>),
}

/// Prefixes an operator's keys in its task's store. It is unique within a stage, is not 0, and does
/// not change if `CREATE OR REPLACE` adds a filter or a column.
pub(crate) type StateId = u8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JoinKind {
    Inner,
    Left,
    Right,
    Full,
}

/// A joined row is the left row followed by the right row. A missing side has only nulls.
#[derive(Debug)]
pub(crate) struct Join {
    pub kind: JoinKind,
    pub left: Box<Node>,
    pub right: Box<Node>,
    pub left_width: usize,
    pub right_width: usize,
    pub state: StateId,
}

#[derive(Debug)]
pub(crate) enum Node {
    /// The events of `Stage::inputs[input]`. A table drops null keys. A stream's tombstones pass
    /// only through `Project` and `Rekey`.
    Input {
        input: usize,
        kind: SourceKind,
    },
    /// Stores a table's rows, fills `Event::old`, and drops tombstones of keys that have no row.
    Materialize {
        input: Box<Self>,
        state: StateId,
    },
    /// Keeps the rows for which the one expression is true. For a table, whose changes must have
    /// `old`, a row that no longer passes becomes a tombstone.
    Filter {
        input: Box<Self>,
        kind: SourceKind,
        predicate: Arc<dyn Projection>,
    },
    /// Replaces `row` and `old`.
    Project {
        input: Box<Self>,
        columns: Arc<dyn Projection>,
    },
    /// Emits a stream's row once for each result of the functions, with that result appended.
    Explode {
        input: Box<Self>,
        functions: Arc<dyn TableFunctions>,
    },
    /// Replaces the key. For a table, a change of the key becomes an event with only `old`, followed
    /// by one with only `row`. With `drops_null_keys`, a row with a null in its key is dropped.
    /// So is a stream's tombstone, unless `key` is that of a `PARTITION BY`.
    Rekey {
        input: Box<Self>,
        kind: SourceKind,
        key: Arc<dyn Projection>,
        drops_null_keys: bool,
    },
    Aggregate(Aggregation),
    /// Matches rows whose right timestamp is in `left - before_ms ..= left + after_ms`. With a grace
    /// period, unmatched rows are emitted when their window closes, and otherwise immediately.
    StreamJoin {
        join: Join,
        before_ms: i64,
        after_ms: i64,
        grace_ms: Option<i64>,
    },
    /// The left side is the stream. The join stores the table itself.
    StreamTableJoin(Join),
    /// Both sides are tables with the same key. The join stores both, and fills `Event::old`.
    TableJoin(Join),
    /// The first half of a foreign-key join, on the left table, whose changes must have `old`. It
    /// emits subscriptions that are keyed by the foreign key. Their shuffle must send all null keys
    /// to one partition.
    ForeignKeySubscribe {
        input: Box<Self>,
        foreign_key: Arc<dyn Projection>,
        state: StateId,
    },
    /// Joins shuffled subscriptions (left) to the right table. It emits responses that are keyed by
    /// the left table's key.
    ForeignKeyJoin(Join),
    /// Turns shuffled responses into the changes of the joined table, and drops stale ones. It
    /// fills `Event::old`.
    ForeignKeyResolve {
        input: Box<Self>,
        state: StateId,
    },
}

/// Groups by `Event::key`. A result row is the key, the aggregates' results, `ROWTIME`, and for a
/// window `WINDOWSTART` and `WINDOWEND`.
#[derive(Debug)]
pub(crate) struct Aggregation {
    pub input: Box<Node>,
    /// A table's changes retract their `old` rows.
    pub input_kind: SourceKind,
    pub aggregates: Arc<dyn Aggregates>,
    pub window: Option<Windowing>,
    /// Whether a window emits only once, when it closes.
    pub emits_final: bool,
    /// Whether results have `Event::old`.
    pub emits_old: bool,
    pub state: StateId,
}
