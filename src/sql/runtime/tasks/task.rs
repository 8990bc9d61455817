//! Feeds one task: merges its inputs by timestamp and runs its operators.

use std::{sync::Arc, time::Duration};

use ottla_client::Partition;
use tokio::time::Instant;

use super::{
    early_rows::EarlyRows,
    input::{Head, Input, Origin},
    relay::Relay,
    store::TaskStore,
};
use crate::{
    model::{
        Event, Headers, Rejected, Removal, Result, SourceKind, Store,
        plan::{Aggregation, Node, Stage},
    },
    operators::{self, Batch, MemoryStore, Sink, Sweep},
    runtime::{
        QuerySettings, backlog::Gate, compute::Worker, fetcher::Reader, placement::Placement,
        processing_log::Logger, statistics::Traffic,
    },
};

/// The range of the number of events that the operators receive at a time.
const MIN_CHUNK: usize = 16;
const MAX_CHUNK: usize = 1024;
/// How long a task runs before it lets others run, and a commit start.
const TIME_SLICE: Duration = Duration::from_millis(10);
/// The memory for live aggregates that a query's tasks share, if it has no cache.
const LIVE_STATE_BYTES: usize = 8 << 20;

/// Where a task's results go.
pub(in crate::runtime) trait Destination: Send + 'static {
    /// May block for back-pressure. It reports the events that it cannot deliver to `log`.
    fn send(&mut self, events: Batch, log: &Logger, worker: &mut Worker) -> Result<()>;
}

/// Chooses the input to process next, as Kafka Streams does (KIP-695).
#[derive(Debug, Clone, Copy)]
struct Merge {
    max_idle: Option<Duration>,
    /// Since when an input has been caught up while another has events.
    idle_since: Option<Instant>,
}

impl Merge {
    fn choose(&mut self, heads: &[Head], now: Instant) -> Option<usize> {
        let events = heads.iter().enumerate().filter_map(|(index, head)| match *head {
            Head::Event { timestamp_ms, is_table } => Some((timestamp_ms, !is_table, index)),
            _ => None,
        });
        let first = events.min().map(|(.., index)| index);
        let Some(max_idle) = self.max_idle else { return first };
        if first.is_none() || heads.contains(&Head::Lagging) {
            self.idle_since = None;
            return None;
        }
        if !heads.contains(&Head::CaughtUp) {
            self.idle_since = None;
            return first;
        }
        first.filter(|_| now >= *self.idle_since.get_or_insert(now) + max_idle)
    }
}

/// Whether `node` reads the stage's input `index` as a table.
fn is_table(node: &Node, index: usize) -> bool {
    match node {
        Node::Input { input, kind } => *input == index && *kind == SourceKind::Table,
        Node::Materialize { input, .. }
        | Node::Filter { input, .. }
        | Node::Project { input, .. }
        | Node::Explode { input, .. }
        | Node::Rekey { input, .. }
        | Node::Aggregate(Aggregation { input, .. })
        | Node::ForeignKeySubscribe { input, .. }
        | Node::ForeignKeyResolve { input, .. } => is_table(input, index),
        Node::StreamJoin { join, .. }
        | Node::StreamTableJoin(join)
        | Node::TableJoin(join)
        | Node::ForeignKeyJoin(join) => is_table(&join.left, index) || is_table(&join.right, index),
    }
}

/// Whether the stage's tasks wait for repartitioned inputs, because the final results depend on the
/// order in which they read their inputs.
pub(in crate::runtime) fn awaits_shuffles(stage: &Stage, settings: &QuerySettings) -> bool {
    settings.max_task_idle.is_some()
        && stage.inputs.len() > 1
        && (0..stage.inputs.len()).any(|index| !is_table(&stage.root, index))
}

/// How long each of `ready` tasks runs, so that one round does not delay a commit much.
pub(in crate::runtime) fn time_slice(ready: usize) -> Duration {
    TIME_SLICE * 8 / u32::try_from(ready).unwrap_or(u32::MAX).max(8)
}

pub(in crate::runtime) struct Parts<D> {
    /// One for each input of the stage.
    pub(in crate::runtime) origins: Vec<Origin>,
    /// Each with the index of its repartitioned input.
    pub(in crate::runtime) gates: Vec<(usize, Gate)>,
    /// See [`carries_removals`](super::shuffle::carries_removals).
    pub(in crate::runtime) carries_removals: bool,
    pub(in crate::runtime) relay: Option<Relay>,
    pub(in crate::runtime) placement: Option<Placement>,
    pub(in crate::runtime) store: Option<TaskStore>,
    pub(in crate::runtime) destination: D,
    pub(in crate::runtime) log: Arc<Logger>,
}

pub(in crate::runtime) struct Runner<D> {
    operators: operators::Task,
    inputs: Vec<Input>,
    /// For each input whose rows the stage stores.
    sweeps: Vec<Option<Sweep>>,
    carries_removals: bool,
    relay: Option<Relay>,
    merge: Merge,
    gates: Vec<(usize, Gate)>,
    /// Whether a gate holds back the next event. An arrival then wakes the task.
    is_gated: bool,
    placement: Option<Placement>,
    chunk: usize,
    log: Arc<Logger>,
    /// `None` for a stateless stage.
    pub(in crate::runtime) store: Option<TaskStore>,
    pub(in crate::runtime) destination: D,
    /// Whether it has run since it was last flushed.
    pub(in crate::runtime) is_dirty: bool,
}

impl<D: Destination> Runner<D> {
    /// `stateful_tasks` is the number of the query's local tasks that share its cache.
    pub(in crate::runtime) fn new(
        stage: &Arc<Stage>,
        parts: Parts<D>,
        settings: &QuerySettings,
        stateful_tasks: usize,
    ) -> Self {
        let Parts { origins, gates, carries_removals, relay, placement, store, destination, log } =
            parts;
        let is_awaited = awaits_shuffles(stage, settings);
        let inputs = origins
            .into_iter()
            .enumerate()
            .map(|(index, origin)| Input::new(origin, is_table(&stage.root, index), is_awaited));
        let options = operators::Options {
            cache_bytes: settings.cache_bytes.div_ceil(stateful_tasks.max(1)),
            live_state_bytes: LIVE_STATE_BYTES / stateful_tasks.max(1),
        };
        Self {
            operators: operators::Task::new(Arc::clone(stage), options),
            inputs: inputs.collect(),
            sweeps: (0..stage.inputs.len()).map(|index| Sweep::new(stage, index)).collect(),
            carries_removals,
            relay,
            merge: Merge { max_idle: settings.max_task_idle, idle_since: None },
            gates,
            is_gated: false,
            placement,
            chunk: MIN_CHUNK,
            log,
            store,
            destination,
            is_dirty: false,
        }
    }

    /// Whether [`step`](Self::step) would advance.
    pub(in crate::runtime) fn is_ready(&mut self, now: Instant) -> bool {
        self.inputs.iter().any(|input| input.needs_records() && input.has_undecoded())
            || self.choose(&self.heads(), now).is_some()
    }

    /// When it stops waiting for an idle input.
    pub(in crate::runtime) fn wake_at(&self) -> Option<Instant> {
        Some(self.merge.idle_since.filter(|_| !self.is_gated)? + self.merge.max_idle?)
    }

    /// Whether any input has or may have unprocessed records.
    pub(in crate::runtime) fn is_lagging(&self) -> bool {
        self.inputs.iter().any(|input| input.head() != Head::CaughtUp)
    }

    /// Whether every input has reached its end offset.
    pub(in crate::runtime) fn is_finished(&self) -> bool {
        let is_read = |input: &Input| input.reader().is_some_and(Reader::is_finished);
        self.inputs.iter().all(|input| input.next_offset().is_none() && is_read(input))
    }

    pub(in crate::runtime) fn lag(&self) -> u64 {
        self.inputs.iter().map(Input::lag).sum()
    }

    /// See [`Input::check_truncate`].
    pub(in crate::runtime) fn check_truncates(&mut self) -> Result<()> {
        self.inputs.iter_mut().try_for_each(Input::check_truncate)
    }

    /// What it has read from each source's topic since the last call.
    pub(in crate::runtime) fn take_consumed(
        &mut self,
    ) -> impl Iterator<Item = (Arc<str>, Traffic)> {
        self.inputs.iter_mut().filter_map(Input::take_consumed)
    }

    pub(in crate::runtime) fn uncommitted_bytes(&self) -> usize {
        self.store.as_ref().map_or(0, TaskStore::open_bytes)
    }

    /// The offset of each input's first unprocessed record.
    pub(in crate::runtime) fn positions(&self) -> impl Iterator<Item = (Partition, i64)> {
        self.inputs.iter().filter_map(|input| {
            let reader = input.reader()?;
            let offset = input.next_offset().unwrap_or(reader.position());
            Some((reader.partition.clone(), offset))
        })
    }

    /// Processes records for about `slice`, or until its uncommitted state reaches `state_limit`.
    pub(in crate::runtime) fn step(
        &mut self,
        slice: Duration,
        state_limit: usize,
        worker: &mut Worker,
    ) -> Result<()> {
        self.is_dirty = true;
        let mut now = Instant::now();
        let deadline = now + slice;
        loop {
            let events = self.next_chunk(now, worker)?;
            let count = events.len();
            if count > 0 {
                self.call(worker, |task, store, output| task.process(events, store, output))?;
            }
            // One event can cause thousands of results, so only cheap events come in large chunks.
            let started = std::mem::replace(&mut now, Instant::now());
            if now - started > 2 * TIME_SLICE {
                self.chunk = MIN_CHUNK.max(self.chunk / 2);
            } else if count == self.chunk && now - started < TIME_SLICE {
                self.chunk = MAX_CHUNK.min(self.chunk * 2);
            }
            if now >= deadline || self.uncommitted_bytes() >= state_limit || !self.is_ready(now) {
                return Ok(());
            }
        }
    }

    /// Emits the operators' coalesced updates, and writes their cached state to the store.
    pub(in crate::runtime) fn flush(&mut self, worker: &mut Worker) -> Result<()> {
        self.is_dirty = false;
        self.call(worker, operators::Task::flush)
    }

    /// Calls [`EarlyRows::load`] or [`EarlyRows::save`] for each input that has such rows.
    pub(in crate::runtime) fn sync_early_rows(
        &mut self,
        sync: fn(&mut EarlyRows, usize, &mut dyn Store) -> Result<()>,
    ) -> Result<()> {
        for (index, input) in self.inputs.iter_mut().enumerate() {
            if let Some((rows, store)) = input.early_rows().zip(self.store.as_mut()) {
                sync(rows, index, store)?;
            }
        }
        Ok(())
    }

    fn heads(&self) -> Vec<Head> {
        self.inputs.iter().map(Input::head).collect()
    }

    /// The input whose event is next, unless a repartitioned input may yet receive an earlier one.
    fn choose(&mut self, heads: &[Head], now: Instant) -> Option<usize> {
        self.is_gated = false;
        let (chosen, inputs) = (self.merge.choose(heads, now)?, &self.inputs);
        for (index, gate) in &mut self.gates {
            let input = &inputs[*index];
            if *index != chosen && input.needs_records() {
                let (next, position) = (inputs[chosen].next_offset()?, input.reader()?.position());
                let known_ends = || inputs.iter().map(Input::known_end).collect();
                self.is_gated |= !gate.admits((chosen, next), position, known_ends);
            }
        }
        (!self.is_gated).then_some(chosen)
    }

    fn next_chunk(
        &mut self,
        now: Instant,
        worker: &mut Worker,
    ) -> Result<Vec<(usize, Headers, Event)>> {
        for input in &mut self.inputs {
            let limit = input.wanted(self.chunk);
            if limit > 0 {
                input.decode(
                    limit,
                    self.relay.as_ref(),
                    self.placement.as_mut(),
                    &self.log,
                    worker,
                )?;
            }
        }
        let (mut heads, mut events) = (self.heads(), Vec::with_capacity(self.chunk));
        while events.len() < self.chunk
            && let Some(index) = self.choose(&heads, now)
        {
            if let Some((removal, timestamp_ms)) = self.inputs[index].removal() {
                // A sweep reads the store and a marker keeps its place, so the earlier events must
                // be processed first.
                if events.is_empty() {
                    let stream_ms = heads.iter().filter_map(Head::stream_ms).min();
                    for event in self.remove(index, removal, timestamp_ms, worker)? {
                        self.inputs[index].note_row(&event, stream_ms, &self.log);
                        events.push((index, Headers::default(), event));
                    }
                }
                break;
            }
            let input = &mut self.inputs[index];
            let Some((headers, event)) = input.pop() else { break };
            if std::mem::replace(&mut heads[index], input.head()).stream_ms().is_some() {
                self.inputs.iter_mut().for_each(|input| input.note_record(&event, &self.log));
            } else {
                input.note_row(&event, heads.iter().filter_map(Head::stream_ms).min(), &self.log);
            }
            events.push((index, headers, event));
        }
        Ok(events)
    }

    /// Returns the next tombstones of the removal at the head of an input. It stays there until it has
    /// no more, so a restart repeats an unfinished one.
    fn remove(
        &mut self,
        index: usize,
        removal: Removal,
        timestamp_ms: i64,
        worker: &mut Worker,
    ) -> Result<Vec<Event>> {
        if let Some(relay) = self.relay.as_ref().filter(|relay| relay.passes_markers) {
            let (headers, _) = self.inputs[index].pop().unwrap_or_default();
            return relay.pass_on(&headers, timestamp_ms, worker).map(|()| Vec::new());
        }
        match (&mut self.sweeps[index], &mut self.store) {
            (Some(sweep), Some(store)) => {
                if let Some(tombstones) = sweep.next(removal, timestamp_ms, store)? {
                    return Ok(tombstones);
                }
            }
            _ if self.carries_removals => {
                let events = vec![(Default::default(), removal.to_event(timestamp_ms))];
                self.destination.send(events, &self.log, worker)?;
            }
            _ => self.inputs[index].check_skipped(removal)?,
        }
        self.inputs[index].pop();
        Ok(Vec::new())
    }

    fn call(
        &mut self,
        worker: &mut Worker,
        call: impl FnOnce(&mut operators::Task, &mut dyn Store, &mut dyn Sink) -> Result<()>,
    ) -> Result<()> {
        let mut output = Output { destination: &mut self.destination, log: &self.log, worker };
        match &mut self.store {
            Some(store) => call(&mut self.operators, store, &mut output),
            None => call(&mut self.operators, &mut MemoryStore::default(), &mut output),
        }
    }
}

/// Connects operators to a destination.
pub(in crate::runtime) struct Output<'a, D> {
    pub(in crate::runtime) destination: &'a mut D,
    pub(in crate::runtime) log: &'a Logger,
    pub(in crate::runtime) worker: &'a mut Worker,
}

impl<D: Destination> Sink for Output<'_, D> {
    fn emit(&mut self, events: Batch) -> Result<()> {
        self.destination.send(events, self.log, self.worker)
    }

    fn reject(&mut self, rejected: Rejected) {
        self.log.reject(&rejected);
    }

    fn count_late(&mut self) {
        self.log.count_late();
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Head::{CaughtUp, Lagging},
        *,
    };

    #[test]
    fn inputs_are_merged_by_timestamp_and_a_lagging_one_is_awaited() {
        let stream = |timestamp_ms| Head::Event { timestamp_ms, is_table: false };
        let table = |timestamp_ms| Head::Event { timestamp_ms, is_table: true };
        let start = Instant::now();
        // For each `max.task.idle.ms`, a sequence of times, heads and choices.
        let cases = [
            (None, vec![(0, [stream(5), Lagging], Some(0)), (0, [CaughtUp, Lagging], None)]),
            (
                Some(0),
                vec![
                    (0, [stream(5), table(6)], Some(0)),
                    (0, [stream(5), table(5)], Some(1)),
                    (0, [stream(5), Lagging], None),
                    (9_000, [stream(5), Lagging], None),
                    (9_000, [stream(5), CaughtUp], Some(0)),
                ],
            ),
            (
                Some(50),
                vec![
                    (0, [CaughtUp, CaughtUp], None),
                    (100, [stream(5), CaughtUp], None),
                    (149, [stream(5), CaughtUp], None),
                    (150, [stream(5), CaughtUp], Some(0)),
                    (151, [stream(6), CaughtUp], Some(0)),
                    (152, [stream(7), table(1)], Some(1)),
                    (153, [stream(7), CaughtUp], None),
                ],
            ),
        ];
        for (max_idle, steps) in cases {
            let mut merge =
                Merge { max_idle: max_idle.map(Duration::from_millis), idle_since: None };
            for (ms, heads, expected) in steps {
                let chosen = merge.choose(&heads, start + Duration::from_millis(ms));
                assert_eq!(chosen, expected, "{max_idle:?} at {ms}: {heads:?}");
            }
        }
    }
}
