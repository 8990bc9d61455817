//! Makes a join wait for the records that its repartitioned inputs have yet to receive.
//!
//! A repartition topic looks caught up while the stage before it has uncommitted input. A stream
//! would then be joined with a table that lacks its latest rows. So before a task processes an event
//! of another input, it requests a *round*: a watcher lists the ends of the earlier stages' inputs,
//! waits until the group has committed them, and lists the ends of the repartition topic. One round
//! clears every record that the task knew of when it made the request.
//!
//! The earlier stages may run on other servers, so their progress is read from the group's offsets.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_client::{Client, OffsetSpec, Partition};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout_at},
};

use super::{
    compute::Background, errors::During as _, fetcher::Arrivals, metadata,
    tasks::active::Environment,
};
use crate::model::{Result, plan::Input};

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(10);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the earlier stages may commit nothing, in addition to their commit interval.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

type Offsets = BTreeMap<Partition, i64>;

/// The rounds of one repartition topic, which this server's tasks share.
#[derive(Default)]
pub(super) struct Backlog {
    rounds: Mutex<Rounds>,
    requested: Notify,
}

#[derive(Default)]
struct Rounds {
    started: u64,
    completed: u64,
    /// Where the repartition topic has all input from before the last completed round.
    ends: Offsets,
}

impl Backlog {
    /// Starts to follow the stages that feed the repartition topic of `stage`.
    pub(super) fn watch(
        environment: &Environment<'_>,
        stage: usize,
        arrivals: &Arc<Arrivals>,
    ) -> Result<(Arc<Self>, Background)> {
        let Environment { context, query, layout, .. } = environment;
        let (mut pending, mut sources, mut repartitions) = (vec![stage], Vec::new(), Vec::new());
        while let Some(stage) = pending.pop() {
            let inputs = &query.topology.stages[stage].inputs;
            for (input, topic) in inputs.iter().zip(&layout.stages[stage].inputs) {
                match input {
                    Input::Source(_) => sources.extend(topic.all_partitions()),
                    Input::Shuffle { stage, .. } => {
                        pending.push(*stage);
                        repartitions.push(Vec::from_iter(topic.all_partitions()));
                    }
                }
            }
        }
        repartitions.reverse();
        let mut watcher = Watcher {
            client: context.shared.client(&context.names.group)?,
            group: context.names.group.clone(),
            sources,
            repartitions,
            output: layout.stages[stage].output.all_partitions().collect(),
            last: None,
            stall_timeout: STALL_TIMEOUT + query.settings.commit_interval,
            deadline: Instant::now(),
        };
        let (backlog, arrivals) = (Arc::new(Self::default()), Arc::clone(arrivals));
        let (shared, log) = (Arc::clone(&backlog), Arc::clone(&context.log));
        let task = Background::spawn(async move {
            loop {
                shared.requested.notified().await;
                shared.start_round();
                let ends = watcher.round().await;
                if ends.is_none() {
                    log.stalled(stage);
                }
                shared.complete_round(ends.unwrap_or_default());
                arrivals.notify();
            }
        });
        Ok((backlog, task))
    }

    fn start_round(&self) {
        self.rounds.lock().started += 1;
    }

    fn complete_round(&self, ends: Offsets) {
        let mut rounds = self.rounds.lock();
        (rounds.completed, rounds.ends) = (rounds.started, ends);
    }

    /// Returns the number of a round that starts after this call.
    fn request(&self) -> u64 {
        let round = self.rounds.lock().started + 1;
        self.requested.notify_one();
        round
    }

    /// `None` until `round` has completed.
    fn end(&self, round: u64, partition: &Partition) -> Option<i64> {
        let rounds = self.rounds.lock();
        (rounds.completed >= round).then(|| rounds.ends.get(partition).copied().unwrap_or(0))
    }
}

/// Holds back a task's other inputs until one partition of a repartition topic has caught up.
pub(super) struct Gate {
    backlog: Arc<Backlog>,
    partition: Partition,
    /// For each input of the task, the offset below which its records need not wait.
    cleared: Vec<i64>,
    pending: Option<Pending>,
}

struct Pending {
    round: u64,
    clears: Vec<i64>,
    /// It is read once, because the ends of later rounds could stay ahead of the task.
    end: Option<i64>,
}

impl Gate {
    pub(super) const fn new(backlog: Arc<Backlog>, partition: Partition) -> Self {
        Self { backlog, partition, cleared: Vec::new(), pending: None }
    }

    /// Whether the partition, which is read up to `position`, has received everything that was
    /// written before record `offset` of `input`. `known_ends` returns each input's end offset.
    pub(super) fn admits(
        &mut self,
        (input, offset): (usize, i64),
        position: i64,
        known_ends: impl FnOnce() -> Vec<i64>,
    ) -> bool {
        let is_read = |pending: &mut Pending| {
            pending.end = pending.end.or_else(|| self.backlog.end(pending.round, &self.partition));
            pending.end.is_some_and(|end| position >= end)
        };
        if let Some(pending) = self.pending.take_if(is_read) {
            self.cleared = pending.clears;
        }
        let is_cleared = self.cleared.get(input).is_some_and(|end| offset < *end);
        if !is_cleared && self.pending.is_none() {
            let clears = known_ends();
            self.pending = Some(Pending { round: self.backlog.request(), clears, end: None });
        }
        is_cleared
    }
}

struct Watcher {
    client: Client,
    group: String,
    sources: Vec<Partition>,
    /// The repartition topics between the sources and the output, each before those that it feeds.
    repartitions: Vec<Vec<Partition>>,
    output: Vec<Partition>,
    /// The ends of the sources and of the output in the last round.
    last: Option<(Offsets, Offsets)>,
    stall_timeout: Duration,
    deadline: Instant,
}

impl Watcher {
    /// Returns the ends of the output, or `None` if a stage has stalled.
    async fn round(&mut self) -> Option<Offsets> {
        self.deadline = Instant::now() + self.stall_timeout;
        let sources = self.list(&self.sources, true).await?;
        if let Some((_, output)) = self.last.as_ref().filter(|(last, _)| *last == sources) {
            return Some(output.clone());
        }
        self.await_commits(&sources).await?;
        // The last stable offset could still precede the transaction that was just committed.
        for index in 0..self.repartitions.len() {
            let ends = self.list(&self.repartitions[index], false).await?;
            self.await_commits(&ends).await?;
        }
        let output = self.list(&self.output, false).await?;
        self.last = Some((sources, output.clone()));
        Some(output)
    }

    async fn list(&self, partitions: &[Partition], is_stable: bool) -> Option<Offsets> {
        let (client, spec) = (&self.client, OffsetSpec::Latest);
        self.retry(|| metadata::offsets(client, partitions.to_vec(), spec, is_stable)).await
    }

    async fn await_commits(&mut self, ends: &Offsets) -> Option<()> {
        let (partitions, started) = (Vec::from_iter(ends.keys().cloned()), Instant::now());
        let mut least = i64::MAX;
        loop {
            let (client, group, partitions) = (&self.client, &self.group, &partitions[..]);
            let fetch = || async move {
                client.committed(group, Some(partitions)).await.during("fetch the query's offsets")
            };
            let committed = self.retry(fetch).await?;
            let lag = ends.iter().map(|(partition, end)| {
                end.saturating_sub(committed.get(partition).map_or(0, |it| it.offset)).max(0)
            });
            let lag = lag.fold(0, i64::saturating_add);
            if lag < least {
                (least, self.deadline) = (lag, Instant::now() + self.stall_timeout);
            }
            if lag == 0 {
                return Some(());
            }
            let pause = (started.elapsed() / 4).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
            timeout_at(self.deadline, sleep(pause)).await.ok()?;
        }
    }

    async fn retry<T, F: Future<Output = Result<T>>>(&self, request: impl Fn() -> F) -> Option<T> {
        loop {
            match timeout_at(self.deadline, request()).await.ok()? {
                Ok(response) => return Some(response),
                Err(error) => tracing::debug!(%error, "cannot read the progress of a stage"),
            }
            timeout_at(self.deadline, sleep(MAX_POLL_INTERVAL)).await.ok()?;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

    use super::*;

    /// Two tasks share a watcher. The repartition topic has one record for each of the table's.
    #[test]
    fn a_record_is_admitted_after_the_rows_before_it_and_eventually() {
        for seed in 0..200 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let (backlog, partition) = (Arc::new(Backlog::default()), Partition::new("r", 0));
            // Each task has its gate, its next record of the stream and its position in the topic.
            let mut tasks = [(); 2].map(|()| (Gate::new(backlog.clone(), partition.clone()), 0, 0));
            // Each record of the stream is the table's length when it was written.
            let (mut table, mut repartitioned, mut stream) = (0_i64, 0_i64, Vec::new());
            let mut round = None;
            for step in 0..3000 {
                let (gate, next, position) = &mut tasks[rng.random_range(0..2)];
                match rng.random_range(0..7) {
                    0 => table += 1,
                    1 if step < 1000 => stream.push(table),
                    2 => repartitioned = rng.random_range(repartitioned..=table),
                    3 => *position = rng.random_range(*position..=repartitioned),
                    4 if round.is_none() => {
                        round = backlog.requested.notified().now_or_never().map(|()| table);
                        round.inspect(|_| backlog.start_round());
                    }
                    4 if round <= Some(repartitioned) => {
                        backlog.complete_round([(partition.clone(), repartitioned)].into());
                        round = None;
                    }
                    _ => {
                        while *next < stream.len()
                            && gate
                                .admits((0, *next as i64), *position, || vec![stream.len() as i64])
                        {
                            assert!(*position >= stream[*next], "seed {seed}, step {step}");
                            *next += 1;
                        }
                    }
                }
            }
            assert!(tasks.iter().all(|(_, next, _)| *next == stream.len()), "seed {seed}");
        }
    }
}
