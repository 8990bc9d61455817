//! Runs all tasks of a push query, or of a stream's scan, inside this server.
//!
//! It has the tasks of the equivalent persistent query, so stream time and windows behave alike.
//! Shuffles stay in memory, and state is temporary.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use metrics::gauge;
use ottla_client::OffsetSpec;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::events::{ClientOutput, Events};
use crate::{
    format::Decoder,
    model::{Error, Result, plan::Input},
    operators::{Batch, is_stateful},
    runtime::{
        PushQuery, Shared,
        compute::{Compute, Worker},
        errors,
        fetcher::{self, Arrivals, Assignment, Reader},
        layout,
        metadata::{self, Right},
        placement::Placement,
        processing_log::Logger,
        provision,
        status::Counted,
        tasks::{
            input::{Mailbox, Origin},
            shuffle::{self, Partitioner},
            store::TaskStore,
            task::{self, Destination, Runner},
        },
    },
};

/// The size of the events in one shuffle at which the stage before it waits.
const SHUFFLE_BYTES: usize = 8 << 20;
/// The size of one mailbox at which the query fails. Only a large fan-out can reach it.
const MAX_MAILBOX_BYTES: usize = 256 << 20;
/// The state that a query's tasks together keep in memory.
const BUFFERED_STATE_BYTES: usize = 2 << 20;

type Mailboxes = Arc<[Arc<Mutex<Mailbox>>]>;

enum Results {
    Client(ClientOutput),
    Shuffle(Partitioner, Mailboxes),
}

impl Destination for Results {
    fn send(&mut self, events: Batch, log: &Logger, worker: &mut Worker) -> Result<()> {
        let (partitioner, mailboxes) = match self {
            Self::Client(client) => return client.send(events, log, worker),
            Self::Shuffle(partitioner, mailboxes) => (partitioner, mailboxes),
        };
        for (_, event) in events {
            let Some(partition) = partitioner.partition(&event, log, worker)? else { continue };
            let mut mailbox = mailboxes[partition as usize].lock();
            if mailbox.bytes() >= MAX_MAILBOX_BYTES {
                return Err(Error::fatal(format_args!(
                    "a push query cannot repartition more than {MAX_MAILBOX_BYTES} bytes at a \
                     time; run it as a persistent query"
                )));
            }
            mailbox.push(event);
        }
        Ok(())
    }
}

struct LocalStage {
    tasks: Vec<Runner<Results>>,
    /// Empty for the last stage.
    mailboxes: Mailboxes,
}

impl LocalStage {
    fn is_blocked(&self) -> bool {
        self.mailboxes.iter().map(|it| it.lock().bytes()).sum::<usize>() >= SHUFFLE_BYTES
    }
}

fn has_cached(task: &Runner<Results>) -> bool {
    task.is_dirty && task.store.is_some()
}

/// With `is_scan`, the query reads from the earliest offsets to the current ends, and then ends.
pub(in crate::runtime) async fn start(
    shared: &Shared,
    query: PushQuery,
    is_scan: bool,
) -> Result<Events> {
    let (clients, client) = crate::runtime::connect(&*query.owner, &query.id).await?;
    let mut partitions: Vec<i32> = query.topology.stages.iter().map(|it| it.partitions).collect();
    let sources = layout::sources(&query.topology)?;
    let topics = if let ([(source, _)], [partitions]) = (&sources[..], &mut partitions[..]) {
        // Nothing must be co-partitioned, so the count may have changed since it was planned.
        let topic = metadata::describe_one(&client, &source.topic, Some(Right::Read)).await?;
        *partitions = topic.partitions;
        vec![topic]
    } else {
        layout::describe_sources(&client, &query.topology).await?
    };
    let mut assignments = Vec::new();
    for (topic, (source, _)) in topics.into_iter().zip(sources) {
        let from = if is_scan {
            OffsetSpec::Earliest
        } else {
            provision::start_of(source, query.settings.offset_reset)
        };
        let starts = metadata::topic_offsets(&client, &topic, from).await?;
        let ends = if is_scan {
            metadata::topic_offsets(&client, &topic, OffsetSpec::Latest).await?
        } else {
            Vec::new()
        };
        assignments.extend((0..).zip(starts).map(|(partition, offset)| Assignment {
            topic: topic.clone(),
            partition,
            offset,
            end_offset: ends.get(partition as usize).copied(),
            skips_below: i64::MAX,
        }));
    }
    let arrivals = Arc::new(Arrivals::default());
    let (fetcher, readers) = fetcher::spawn(client, assignments, &arrivals);
    let log = shared.processing_log.transient(&query.id);
    let (output, events) = ClientOutput::new(query.limit, !is_scan, &log);
    let execution = Execution {
        stages: build(shared, &query, &partitions, readers, &output, &log)?,
        compute: shared.compute.clone(),
        arrivals,
        output: output.clone(),
        flush_interval: query
            .settings
            .commit_interval
            .min(crate::runtime::writer::MAX_COMMIT_INTERVAL),
    };
    output.supervise(async move {
        let _held = (fetcher, Counted::new(gauge!("ottla_sql_transient_queries")));
        tokio::select! {
            result = execution.run() => result,
            error = clients.revoked() => Err(errors::owner(&error)),
        }
    });
    Ok(events)
}

fn build(
    shared: &Shared,
    query: &PushQuery,
    partitions: &[i32],
    readers: Vec<Reader>,
    output: &ClientOutput,
    log: &Arc<Logger>,
) -> Result<Vec<LocalStage>> {
    let topology = &query.topology;
    let mut readers: BTreeMap<_, _> =
        readers.into_iter().map(|it| (it.partition.clone(), it)).collect();
    let stateful = topology.stages.iter().zip(partitions).filter(|(stage, _)| is_stateful(stage));
    let stateful: usize = stateful.map(|(_, count)| *count as usize).sum();
    let registry = shared.registry_of(&*query.owner);
    let mut stages: Vec<LocalStage> = Vec::new();
    for (index, stage) in topology.stages.iter().enumerate() {
        let consumer = shuffle::consumer(topology, index);
        let receivers = consumer.map_or(0, |(consumer, ..)| partitions[consumer]);
        let mailboxes: Mailboxes = (0..receivers).map(|_| Arc::default()).collect();
        let mut tasks = Vec::new();
        for partition in 0..partitions[index] {
            let mut origins = Vec::new();
            for input in &stage.inputs {
                let origin = match input {
                    Input::Source(source) => {
                        let decoder = Box::new(Decoder::new(Arc::clone(source), &registry)?);
                        let reader = readers
                            .remove(&ottla_client::Partition::new(&*source.topic, partition));
                        reader.map(|reader| Origin::Source(reader, decoder))
                    }
                    Input::Shuffle { stage, .. } => {
                        let mailbox =
                            stages.get(*stage).and_then(|it| it.mailboxes.get(partition as usize));
                        mailbox.cloned().map(Origin::Memory)
                    }
                };
                origins.push(origin.ok_or_else(|| Error::fatal("an input has no reader"))?);
            }
            let destination = match consumer {
                Some((.., partitioning)) => {
                    let partitioner = Partitioner::new(partitioning, receivers, &registry)?;
                    Results::Shuffle(partitioner, Arc::clone(&mailboxes))
                }
                None => Results::Client(output.clone()),
            };
            let store = is_stateful(stage).then(|| {
                TaskStore::temporary(shared.database.temporary(), BUFFERED_STATE_BYTES / stateful)
            });
            let (placement, log) = (Placement::new(stage, &registry)?, Arc::clone(log));
            let parts = task::Parts {
                origins,
                gates: Vec::new(),
                carries_removals: shuffle::carries_removals(topology, index),
                relay: None,
                placement,
                store,
                destination,
                log,
            };
            tasks.push(Runner::new(stage, parts, &query.settings, stateful));
        }
        stages.push(LocalStage { tasks, mailboxes });
    }
    Ok(stages)
}

struct Execution {
    stages: Vec<LocalStage>,
    compute: Compute,
    arrivals: Arc<Arrivals>,
    output: ClientOutput,
    flush_interval: Duration,
}

impl Execution {
    async fn run(mut self) -> Result<()> {
        let (mut flush_at, mut is_stalled) = (Instant::now(), false);
        while !self.output.is_done() {
            self.arrivals.check()?;
            let has_run = self.round(is_stalled).await?;
            let was_stalled = std::mem::replace(&mut is_stalled, !has_run);
            let Some(LocalStage { tasks, .. }) = self.stages.last_mut() else { break };
            let is_finished = tasks.iter().all(Runner::is_finished);
            let flushes = is_finished || Instant::now() >= flush_at;
            if self.compute.for_each(tasks, |it| flushes && has_cached(it), Runner::flush).await? {
                flush_at = Instant::now() + self.flush_interval;
            }
            let next_flush = tasks.iter().any(has_cached).then_some(flush_at);
            if is_finished || self.output.is_done() {
                break;
            }
            if has_run || (!was_stalled && self.stages.iter().any(LocalStage::is_blocked)) {
                continue;
            }
            let tasks = self.stages.iter().filter(|it| !it.is_blocked()).flat_map(|it| &it.tasks);
            let until = tasks.filter_map(Runner::wake_at).chain(next_flush).min();
            tokio::select! {
                () = self.arrivals.changed() => {}
                () = sleep_until(until.unwrap_or(flush_at)), if until.is_some() => {}
            }
        }
        Ok(())
    }

    /// Gives each ready task a time slice, stage by stage. Returns whether there was one.
    async fn round(&mut self, is_stalled: bool) -> Result<bool> {
        let mut has_run = false;
        for stage in &mut self.stages {
            let (is_blocked, is_last) = (stage.is_blocked(), stage.mailboxes.is_empty());
            let (now, slice) = (Instant::now(), task::time_slice(stage.tasks.len()));
            let step = move |task: &mut Runner<Results>, worker: &mut Worker| {
                task.step(slice, usize::MAX, worker)?;
                // A later stage would otherwise take the cached updates for absent ones.
                if is_last { Ok(()) } else { task.flush(worker) }
            };
            let is_ready = |task: &mut Runner<Results>| !is_blocked && task.is_ready(now);
            has_run |= self.compute.for_each(&mut stage.tasks, is_ready, step).await?;
            stage.tasks.iter_mut().try_for_each(Runner::check_truncates)?;
            // If nothing can run, a task must not wait for a stage that waits for another task.
            let is_lagging =
                stage.tasks.iter().any(Runner::is_lagging) && !(is_blocked && is_stalled);
            stage.mailboxes.iter().for_each(|mailbox| mailbox.lock().is_lagging = is_lagging);
        }
        Ok(has_run)
    }
}
