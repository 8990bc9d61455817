//! Runs one stage for one partition.

use std::sync::Arc;

use super::{
    aggregate::{Aggregate, Calls},
    coalesce::Coalesce,
    foreign_key,
    join::{Matcher, Merge},
    pipeline::{Batch, Cause, Pipeline, Sink},
    session::Sessions,
    stateless::{Explode, Filter, Project, Rekey},
    stream_join::StreamJoin,
    table::{Materialize, StreamTableJoin, TableJoin},
};
use crate::model::{
    Error, Event, Headers, Result, Store, WindowKind, Windowing,
    plan::{Aggregation, Join, Node, Stage},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Options {
    /// This task's share of `cache.max.bytes.buffering`. With 0, every input record emits its
    /// updates immediately. Otherwise a table's updates are coalesced per key until
    /// [`Task::flush`], or until the cache is full.
    pub cache_bytes: usize,
    /// The memory for aggregate states and joined tables' rows if `cache_bytes` is 0. It does not
    /// affect results.
    pub live_state_bytes: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self { cache_bytes: 0, live_state_bytes: 4 << 20 }
    }
}

/// Whether the stage's tasks use their store. They never use keys that start with byte 0.
#[must_use]
pub(crate) fn is_stateful(stage: &Stage) -> bool {
    let mut node = &stage.root;
    loop {
        match node {
            Node::Input { .. } => return false,
            Node::Filter { input, .. }
            | Node::Project { input, .. }
            | Node::Explode { input, .. }
            | Node::Rekey { input, .. } => node = input,
            _ => return true,
        }
    }
}

/// The operators of one stage for one partition. It is `Send`.
///
/// Every call must receive the same store. After an error, or an aborted transaction, discard the
/// task together with the store's uncommitted writes.
pub(crate) struct Task {
    pipeline: Pipeline,
    inputs: Vec<Batch>,
}

impl Task {
    #[must_use]
    pub(crate) fn new(stage: Arc<Stage>, options: Options) -> Self {
        let coalesces = options.cache_bytes > 0;
        let memory_bytes = if coalesces { options.cache_bytes } else { options.live_state_bytes };
        let builder = Builder { cache_bytes: memory_bytes / count_caches(&stage.root).max(1) };
        let inputs = vec![Vec::new(); stage.inputs.len()];
        Self { pipeline: builder.build(&stage.root, coalesces), inputs }
    }

    /// Processes events in the given order. Each comes with its index in `Stage::inputs`. Each result
    /// has the headers of the event that caused it.
    pub(crate) fn process(
        &mut self,
        events: Vec<(usize, Headers, Event)>,
        store: &mut dyn Store,
        sink: &mut dyn Sink,
    ) -> Result<()> {
        if let Some((input, ..)) = events.iter().find(|(input, ..)| *input >= self.inputs.len()) {
            return Err(Error::fatal(format_args!(
                "a stage has no input {input}; report this bug"
            )));
        }
        let events = events.into_iter().enumerate();
        let events = events.map(|(sequence, (input, headers, event))| {
            (input, (Cause { sequence, headers }, event))
        });
        if let [only] = &mut self.inputs[..] {
            *only = events.map(|(_, event)| event).collect();
        } else {
            events.for_each(|(input, event)| self.inputs[input].push(event));
        }
        self.pipeline.process(&mut self.inputs, store, sink)
    }

    /// Emits coalesced updates, and writes all cached state to the store. Call it before each commit.
    pub(crate) fn flush(&mut self, store: &mut dyn Store, sink: &mut dyn Sink) -> Result<()> {
        self.pipeline.flush(store, sink)
    }
}

/// The caches that may share a task's memory.
fn count_caches(node: &Node) -> usize {
    let sides = |join: &Join| count_caches(&join.left) + count_caches(&join.right);
    match node {
        Node::Input { .. } => 0,
        Node::Materialize { input, .. }
        | Node::Filter { input, .. }
        | Node::Project { input, .. }
        | Node::Explode { input, .. }
        | Node::Rekey { input, .. }
        | Node::ForeignKeySubscribe { input, .. }
        | Node::ForeignKeyResolve { input, .. } => count_caches(input),
        Node::Aggregate(aggregation) => {
            let is_session = session_gap_ms(aggregation).is_some();
            count_caches(&aggregation.input) + if is_session { 2 } else { 1 }
        }
        Node::StreamTableJoin(join) => 1 + sides(join),
        Node::StreamJoin { join, .. } | Node::TableJoin(join) | Node::ForeignKeyJoin(join) => {
            sides(join)
        }
    }
}

const fn session_gap_ms(aggregation: &Aggregation) -> Option<i64> {
    match aggregation.window {
        Some(Windowing { kind: WindowKind::Session { gap_ms }, .. }) => Some(gap_ms),
        _ => None,
    }
}

struct Builder {
    /// The limit of each cache.
    cache_bytes: usize,
}

impl Builder {
    /// Only the table that is nearest to the stage's result coalesces its updates. An earlier one
    /// would delay what a join sees.
    fn build(&self, node: &Node, coalesces: bool) -> Pipeline {
        let table = |pipeline: Pipeline| self.coalesced(pipeline, coalesces, true);
        match node {
            Node::Input { input, kind } => Pipeline::new(*input, *kind),
            Node::Materialize { input, state } => {
                table(self.build(input, false).then(Materialize::new(*state)))
            }
            Node::Filter { input, kind, predicate } => {
                let filter = Filter { kind: *kind, predicate: predicate.clone() };
                self.build(input, coalesces).then(filter)
            }
            Node::Project { input, columns } => {
                self.build(input, coalesces).then(Project(columns.clone()))
            }
            Node::Explode { input, functions } => {
                self.build(input, false).then(Explode(functions.clone()))
            }
            Node::Rekey { input, kind, key, drops_null_keys } => {
                let rekey =
                    Rekey { kind: *kind, key: key.clone(), drops_null_keys: *drops_null_keys };
                self.build(input, false).then(rekey)
            }
            Node::Aggregate(aggregation) => self.aggregate(aggregation, coalesces),
            Node::StreamJoin { join, before_ms, after_ms, grace_ms } => {
                self.join(join, StreamJoin::new(join, *before_ms, *after_ms, *grace_ms))
            }
            Node::StreamTableJoin(join) => {
                self.join(join, StreamTableJoin::new(join, self.cache_bytes))
            }
            Node::TableJoin(join) => table(self.join(join, TableJoin::new(join))),
            Node::ForeignKeySubscribe { input, foreign_key, state } => self
                .build(input, false)
                .then(foreign_key::Subscribe::new(*state, foreign_key.clone())),
            Node::ForeignKeyJoin(join) => {
                self.join(join, foreign_key::Respond::new(join)).keeping_null_keys()
            }
            Node::ForeignKeyResolve { input, state } => {
                table(self.build(input, false).then(foreign_key::Resolve::new(*state)))
            }
        }
    }

    fn aggregate(&self, aggregation: &Aggregation, coalesces: bool) -> Pipeline {
        let input = self.build(&aggregation.input, false);
        let calls = Calls(aggregation.aggregates.clone());
        let Some(gap_ms) = session_gap_ms(aggregation) else {
            return input.then(Aggregate::new(aggregation, calls, coalesces, self.cache_bytes));
        };
        let coalesces = coalesces && !aggregation.emits_final;
        let emits_old = aggregation.emits_old || coalesces;
        let sessions = Sessions::new(aggregation, calls, gap_ms, emits_old, self.cache_bytes);
        self.coalesced(input.then(sessions), coalesces, aggregation.emits_old)
    }

    fn join(&self, join: &Join, matcher: impl Matcher + 'static) -> Pipeline {
        let side = |node: &Node| self.build(node, false).without_stream_tombstones();
        side(&join.left).then(Merge::new(side(&join.right), matcher))
    }

    fn coalesced(&self, table: Pipeline, coalesces: bool, emits_old: bool) -> Pipeline {
        if coalesces { table.then(Coalesce::new(self.cache_bytes, emits_old)) } else { table }
    }
}
