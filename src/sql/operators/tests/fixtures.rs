//! Expressions, an aggregate and plan nodes over rows with one string.

use std::{fmt, sync::Arc};

use crate::model::{
    AggregateArguments, AggregateState, Aggregates, Error, Event, Format, FormatKind, Projection,
    Result, Row, Source, SourceKind, Value, Windowing,
    plan::{Aggregation, Input, Join, JoinKind, Node, Partitioning, ResultShape, Stage, Topology},
};

pub(super) fn text(value: &Value) -> &str {
    if let Value::String(text) = value { text } else { "-" }
}

/// Parses `KEY VALUE TIMESTAMP`, in which a null is `-`.
pub(super) fn event(line: &str) -> Event {
    let [key, value, timestamp] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
    Event {
        key: vec![if key == "-" { Value::Null } else { key.into() }],
        row: (value != "-").then(|| vec![value.into()]),
        timestamp_ms: timestamp.parse().unwrap(),
        ..Event::default()
    }
}

/// `KEY WINDOW VALUE TIMESTAMP`.
pub(super) fn describe(event: &Event) -> String {
    let window = event.window.map_or("-".into(), |w| format!("{}..{}", w.start_ms, w.end_ms));
    let value = event
        .row
        .as_ref()
        .map_or("deleted".into(), |row| row.iter().map(text).collect::<Vec<_>>().join("|"));
    format!("{} {window} {value} {}", text(&event.key[0]), event.timestamp_ms)
}

struct Closure(fn(&Row) -> Value);

impl fmt::Debug for Closure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Closure")
    }
}

impl Projection for Closure {
    fn evaluate(&self, rows: &[&Row], _: &mut Vec<Error>) -> Option<Vec<Row>> {
        Some(rows.iter().map(|row| vec![self.0(row)]).collect())
    }
}

pub(super) fn expression(evaluate: fn(&Row) -> Value) -> Arc<dyn Projection> {
    Arc::new(Closure(evaluate))
}

/// A value's first character is its foreign key or group, and `_` is null.
pub(super) fn reference(row: &Row) -> Value {
    match &text(&row[0])[..1] {
        "_" => Value::Null,
        first => first.into(),
    }
}

/// Records every addition and retraction in order. Adding `!` is a `Data` error.
#[derive(Debug, Default)]
pub(super) struct History {
    /// Each live state holds a reference.
    pub(super) live: Arc<()>,
}

struct HistoryState {
    history: String,
    _live: Arc<()>,
}

impl Aggregates for History {
    fn arguments(&self, rows: &[&Row], _: &mut Vec<Error>) -> Result<Option<AggregateArguments>> {
        Ok(Some(Box::new(rows.iter().map(|row| row[0].clone()).collect::<Row>())))
    }

    fn create(&self) -> Result<Box<dyn AggregateState>> {
        self.restore(&vec!["".into()])
    }

    fn restore(&self, snapshot: &Row) -> Result<Box<dyn AggregateState>> {
        Ok(Box::new(HistoryState { history: text(&snapshot[0]).into(), _live: self.live.clone() }))
    }
}

impl HistoryState {
    fn append(&mut self, sign: char, arguments: &AggregateArguments, index: usize) -> Result<()> {
        let value = text(&arguments.downcast_ref::<Row>().unwrap()[index]);
        if value == "!" {
            return Err(Error::data("overflow"));
        }
        self.history.push(sign);
        self.history.push_str(value);
        Ok(())
    }
}

impl AggregateState for HistoryState {
    fn add(&mut self, arguments: &AggregateArguments, index: usize) -> Result<()> {
        self.append('+', arguments, index)
    }

    fn retract(&mut self, arguments: &AggregateArguments, index: usize) -> Result<()> {
        self.append('~', arguments, index)
    }

    fn merge(&mut self, snapshot: &Row) -> Result<()> {
        self.history.push_str(text(&snapshot[0]));
        Ok(())
    }

    fn results(&mut self) -> Result<Row> {
        self.snapshot()
    }

    fn snapshot(&mut self) -> Result<Row> {
        Ok(vec![self.history.as_str().into()])
    }

    fn size(&self) -> usize {
        self.history.len()
    }
}

pub(super) fn source(name: &str) -> Input {
    let format = Format { is_unwrapped: true, ..Format::of(FormatKind::Kafka) };
    Input::Source(Arc::new(Source {
        name: name.into(),
        kind: SourceKind::Stream,
        topic: name.into(),
        partitions: 1,
        keys: Vec::new(),
        values: Vec::new(),
        headers: Vec::new(),
        key_format: format.clone(),
        value_format: format,
        window: None,
        timestamp: None,
        is_read_only: false,
        statement: String::new(),
    }))
}

pub(super) const fn shuffle(stage: usize) -> Input {
    Input::Shuffle { stage, partitioning: Partitioning::Internal }
}

pub(super) fn stream(input: usize) -> Box<Node> {
    Box::new(Node::Input { input, kind: SourceKind::Stream })
}

pub(super) fn table(input: usize) -> Box<Node> {
    Box::new(Node::Input { input, kind: SourceKind::Table })
}

pub(super) const fn join(kind: JoinKind, left: Box<Node>, right: Box<Node>) -> Join {
    Join { kind, left, right, left_width: 1, right_width: 1, state: 1 }
}

/// Aggregates the stream of input 0.
pub(super) fn aggregation(window: Option<Windowing>) -> Aggregation {
    Aggregation {
        input: stream(0),
        input_kind: SourceKind::Stream,
        aggregates: Arc::new(History::default()),
        window,
        emits_final: false,
        emits_old: true,
        state: 1,
    }
}

pub(super) fn stage(inputs: Vec<Input>, root: Node) -> Arc<Stage> {
    Arc::new(Stage { inputs, partitions: 1, root })
}

pub(super) const fn topology(stages: Vec<Arc<Stage>>) -> Topology {
    let result =
        ResultShape { kind: SourceKind::Table, keys: Vec::new(), values: Vec::new(), window: None };
    Topology { stages, result }
}
