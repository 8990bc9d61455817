//! Parsed statements.
//!
//! Every identifier is exact, also inside expressions: the parser folds unquoted ones to upper case.
//! Custom types are resolved. Expressions are sqlparser's, with spans in the request's text.

use std::collections::BTreeMap;

pub(crate) use sqlparser::ast::Expr;

use super::{Position, SourceKind, SqlType, Windowing, plan::JoinKind};

/// The names of all aggregate functions.
pub(crate) fn aggregate_names() -> impl Iterator<Item = &'static str> {
    AGGREGATES.into_iter().chain(["ATTR", "SUM_LIST"])
}

/// The names of the aggregate functions, except `ATTR` and `SUM_LIST`.
pub(crate) const AGGREGATES: [&str; 16] = [
    "AVG",
    "COLLECT_LIST",
    "COLLECT_SET",
    "CORRELATION",
    "COUNT",
    "COUNT_DISTINCT",
    "EARLIEST_BY_OFFSET",
    "HISTOGRAM",
    "LATEST_BY_OFFSET",
    "MAX",
    "MIN",
    "STDDEV_SAMP",
    "STDDEV_SAMPLE",
    "SUM",
    "TOPK",
    "TOPKDISTINCT",
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Name {
    pub text: String,
    pub position: Position,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Statement {
    CreateSource(CreateSource),
    CreateAsSelect {
        create: Create,
        query: Box<Query>,
    },
    InsertInto {
        target: Name,
        properties: Properties,
        query: Box<Query>,
    },
    /// Without `columns`, each row has a value for every key and value column.
    InsertValues {
        target: Name,
        columns: Vec<Name>,
        rows: Vec<Vec<Expr>>,
    },
    AlterSource {
        kind: SourceKind,
        name: Name,
        added: Vec<ColumnDefinition>,
    },
    Drop {
        kind: SourceKind,
        name: Name,
        if_exists: bool,
        deletes_topic: bool,
    },
    CreateType {
        name: Name,
        sql_type: SqlType,
        if_not_exists: bool,
    },
    DropType {
        name: Name,
        if_exists: bool,
    },
    /// A push query, or without `EMIT` a pull query or an ad-hoc one.
    Query(Box<Query>),
    /// A query without `EMIT` that is outside the dialect's grammar. DataFusion parses its text.
    AdHoc,
    Show {
        what: Listing,
        is_extended: bool,
    },
    Describe {
        name: Name,
        is_extended: bool,
    },
    DescribeAll {
        kind: SourceKind,
        is_extended: bool,
    },
    DescribeFunction(Name),
    ExplainQuery(Name),
    /// The explained statement and its text.
    Explain(Box<Self>, String),
    Print {
        topic: Name,
        from_beginning: bool,
        interval: Option<u64>,
        limit: Option<u64>,
    },
    /// `None` is every query.
    Control {
        action: Control,
        query: Option<Name>,
    },
    /// `RESUME … ACCEPT LOSS OF …`
    AcceptLoss {
        query: Name,
        /// The most offsets that may be lost.
        offsets: u64,
        /// The topics that may have been deleted and created again.
        topics: Vec<Name>,
    },
    Set {
        key: String,
        value: Option<String>,
    },
    Define {
        name: String,
        value: Option<String>,
    },
    Assert(Assertion),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Assertion {
    pub object: Asserted,
    /// False for `NOT EXISTS`.
    pub exists: bool,
    pub timeout_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Asserted {
    Topic {
        name: Name,
        properties: Properties,
    },
    /// It has a subject, an ID or both.
    Schema {
        subject: Option<String>,
        id: Option<i32>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Control {
    Terminate,
    Pause,
    Resume,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Listing {
    Sources(SourceKind),
    Topics { all: bool },
    Queries,
    Functions,
    Types,
    Properties,
    Variables,
}

/// A `WITH` clause: the position and the literal's text, by upper-case key.
pub(crate) type Properties = BTreeMap<String, (Position, String)>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Create {
    pub kind: SourceKind,
    pub name: Name,
    pub or_replace: bool,
    pub if_not_exists: bool,
    pub properties: Properties,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CreateSource {
    pub create: Create,
    pub is_read_only: bool,
    pub columns: Vec<ColumnDefinition>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ColumnDefinition {
    pub name: Name,
    pub sql_type: SqlType,
    pub role: ColumnRole,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ColumnRole {
    Value,
    Key,
    PrimaryKey,
    Headers,
    Header(String),
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Query {
    pub position: Position,
    pub items: Vec<SelectItem>,
    pub from: Relation,
    pub joins: Vec<JoinClause>,
    pub window: Option<Windowing>,
    pub filter: Option<Expr>,
    pub group_by: Vec<Expr>,
    pub partition_by: Vec<Expr>,
    pub having: Option<Expr>,
    pub emit: Option<Emit>,
    pub limit: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Emit {
    Changes,
    Final,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum SelectItem {
    /// `*` or `source.*`.
    Wildcard(Option<Name>),
    /// `expression->*`.
    Fields(Expr),
    Expression(Expr, Option<Name>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Relation {
    pub source: Name,
    pub alias: Option<Name>,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct JoinClause {
    pub kind: JoinKind,
    pub relation: Relation,
    pub within: Option<Within>,
    pub on: Expr,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Within {
    pub before_ms: i64,
    pub after_ms: i64,
    pub grace_ms: Option<i64>,
}
