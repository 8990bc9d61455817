//! The restored tasks of one generation: it runs them, seals their writes and applies them.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

use ottla_client::{Client, Partition};
use tokio::time::Instant;

use super::{
    early_rows::EarlyRows,
    input::Origin,
    output::{Route, SinkLimits, TopicOutput},
    relay::Relay,
    shuffle::{self, Partitioner},
    store::TaskStore,
    task::{self, Runner},
};
use crate::{
    format::{Decoder, Encoder},
    model::{Error, Result, plan::Input},
    runtime::{
        PersistentQuery, Start, TaskId,
        backlog::{Backlog, Gate},
        compute::{Background, Compute, Worker},
        database::Keyspace,
        fetcher::{self, Arrivals, Assignment},
        layout::Layout,
        metadata::Topic,
        placement::Placement,
        protocol::Checkpoint,
        provision::INTERNAL_BATCH_BYTES,
        statistics::Traffic,
        supervisor::Context,
        writer::{EndOffsets, Outbox},
    },
};

struct Task {
    partition: i32,
    runner: Runner<TopicOutput>,
    changelog: Option<(Topic, Checkpoint)>,
    /// Whether it takes part in the commit that is in flight.
    is_sealed: bool,
}

impl Task {
    fn seal(&mut self, now_ms: i64, worker: &mut Worker) -> Result<()> {
        self.runner.flush(worker)?;
        self.runner.sync_early_rows(EarlyRows::save)?;
        self.is_sealed = true;
        let Runner { store, destination, .. } = &mut self.runner;
        let Some((store, (topic, _))) = store.as_mut().zip(self.changelog.as_ref()) else {
            return Ok(());
        };
        let records =
            store.seal().map(|(key, value)| (self.partition, Some(key), value, now_ms, &[][..]));
        worker.wait(destination.outbox.append(topic, INTERNAL_BATCH_BYTES, records))
    }

    fn apply(&mut self, end_offsets: &EndOffsets, complete_at_ms: i64) -> Result<()> {
        self.is_sealed = false;
        let Some((store, (topic, checkpoint))) =
            self.runner.store.as_mut().zip(self.changelog.as_mut())
        else {
            return Ok(());
        };
        let end_offset = end_offsets.get(&topic.partition(self.partition));
        checkpoint.advance(end_offset.copied(), complete_at_ms);
        store.apply(Some(checkpoint))
    }
}

/// What a commit contains besides its records.
#[derive(Default)]
pub(in crate::runtime) struct Sealed {
    pub(in crate::runtime) offsets: BTreeMap<Partition, i64>,
    /// One entry for each source of each task, with its topic.
    pub(in crate::runtime) consumed: Vec<(Arc<str>, Traffic)>,
    pub(in crate::runtime) produced: Traffic,
    pub(in crate::runtime) at_ms: i64,
}

/// What a run of a query keeps across generations.
pub(in crate::runtime) struct Environment<'a> {
    pub(in crate::runtime) context: &'a Context,
    pub(in crate::runtime) query: &'a PersistentQuery,
    pub(in crate::runtime) start: &'a Start,
    pub(in crate::runtime) layout: &'a Layout,
    pub(in crate::runtime) limits: SinkLimits,
    pub(in crate::runtime) owner: &'a Client,
    pub(in crate::runtime) outbox: Arc<Outbox>,
}

impl Environment<'_> {
    fn output(&self, task: TaskId) -> Result<TopicOutput> {
        let (shared, topic) = (&self.context.shared, self.layout.stages[task.stage].output.clone());
        let registry = shared.registry_of(&*self.query.owner);
        let route = match shuffle::consumer(&self.query.topology, task.stage) {
            Some((.., partitioning)) => {
                Route::Repartition(Partitioner::new(partitioning, topic.partitions, &registry)?)
            }
            None => Route::Sink {
                encoder: Box::new(
                    Encoder::new(Arc::clone(&self.query.sink), &registry)?
                        .with_computed_keys(self.query.topology.computes_key()),
                ),
                limits: self.limits,
                default_partition: task.partition % topic.partitions.max(1),
            },
        };
        let (outbox, clock) = (Arc::clone(&self.outbox), Arc::clone(&shared.clock));
        let relay = Relay::new(self);
        Ok(TopicOutput { route, topic, outbox, clock, relay, produced: Traffic::default() })
    }
}

pub(in crate::runtime) struct ActiveTasks {
    compute: Compute,
    tasks: Vec<Task>,
    pub(in crate::runtime) arrivals: Arc<Arrivals>,
    /// The fetchers, and the watchers of backlogs.
    _background: Vec<Background>,
}

impl ActiveTasks {
    /// `offsets` has an entry for every input partition of `ids`.
    pub(in crate::runtime) fn start(
        environment: &Environment<'_>,
        ids: &[TaskId],
        offsets: &BTreeMap<Partition, i64>,
        mut stores: BTreeMap<TaskId, (Keyspace, Checkpoint)>,
    ) -> Result<Self> {
        let Environment { context, query, start, layout, owner, .. } = environment;
        let (shared, stages) = (&context.shared, &query.topology.stages);
        let (mut sources, mut repartitions) = (Vec::new(), Vec::new());
        for &TaskId { stage, partition } in ids {
            for (input, topic) in stages[stage].inputs.iter().zip(&layout.stages[stage].inputs) {
                let is_source = matches!(input, Input::Source(_));
                let assignments = if is_source { &mut sources } else { &mut repartitions };
                assignments.push(Assignment {
                    topic: topic.clone(),
                    partition,
                    offset: offsets[&topic.partition(partition)],
                    end_offset: None,
                    skips_below: start.accepted_below(&topic.partition(partition)),
                });
            }
        }
        let arrivals = Arc::new(Arrivals::default());
        let group = &context.names.group;
        let (source_fetcher, sources) =
            fetcher::spawn(crate::runtime::fork(owner, group)?, sources, &arrivals);
        let (fetcher, repartitions) =
            fetcher::spawn(shared.client(group)?, repartitions, &arrivals);
        let (mut sources, mut repartitions) = (sources.into_iter(), repartitions.into_iter());
        let registry = shared.registry_of(&*query.owner);
        let (stateful, mut tasks) = (stores.len(), Vec::new());
        let (mut background, mut backlogs) = (vec![source_fetcher, fetcher], BTreeMap::new());
        for &id in ids {
            let stage = &stages[id.stage];
            let waits = task::awaits_shuffles(stage, &query.settings);
            let (mut origins, mut gates) = (Vec::new(), Vec::new());
            for (index, input) in stage.inputs.iter().enumerate() {
                let origin = match input {
                    Input::Source(source) => {
                        let decoder = Box::new(
                            Decoder::new(Arc::clone(source), &registry)?.writing_to(&query.sink),
                        );
                        sources.next().map(|reader| Origin::Source(reader, decoder))
                    }
                    Input::Shuffle { stage: from, .. } => {
                        if waits && let Entry::Vacant(entry) = backlogs.entry(*from) {
                            let (backlog, watcher) = Backlog::watch(environment, *from, &arrivals)?;
                            entry.insert(backlog);
                            background.push(watcher);
                        }
                        let reader = repartitions.next();
                        if let (Some(backlog), Some(reader)) = (backlogs.get(from), &reader) {
                            gates.push((
                                index,
                                Gate::new(Arc::clone(backlog), reader.partition.clone()),
                            ));
                        }
                        reader.map(Origin::Repartition)
                    }
                };
                origins.push(origin.ok_or_else(|| Error::fatal("an input has no reader"))?);
            }
            let (keyspace, checkpoint) = stores.remove(&id).unzip();
            let expected_bytes =
                shared.resources.uncommitted_bytes.saturating_add(query.settings.cache_bytes);
            let parts = task::Parts {
                origins,
                gates,
                carries_removals: shuffle::carries_removals(&query.topology, id.stage),
                relay: Relay::new(environment),
                placement: Placement::new(stage, &registry)?,
                store: keyspace.map(|keyspace| TaskStore::durable(keyspace, expected_bytes)),
                destination: environment.output(id)?,
                log: Arc::clone(&context.log),
            };
            let mut runner = Runner::new(stage, parts, &query.settings, stateful);
            runner.sync_early_rows(EarlyRows::load)?;
            tasks.push(Task {
                partition: id.partition,
                runner,
                changelog: layout.stages[id.stage].changelog.clone().zip(checkpoint),
                is_sealed: false,
            });
        }
        let compute = shared.compute.clone();
        Ok(Self { compute, tasks, arrivals, _background: background })
    }

    /// Gives each ready task a time slice, and returns whether there was one.
    pub(in crate::runtime) async fn process(&mut self, uncommitted_limit: usize) -> Result<bool> {
        let now = Instant::now();
        let ready =
            self.tasks.iter_mut().map(|task| usize::from(task.runner.is_ready(now))).sum::<usize>();
        let allowance = uncommitted_limit.saturating_sub(self.uncommitted_bytes()) / ready.max(1);
        let slice = task::time_slice(ready);
        let step = move |task: &mut Task, worker: &mut Worker| {
            let limit = task.runner.uncommitted_bytes().saturating_add(allowance.max(1));
            task.runner.step(slice, limit, worker)
        };
        self.compute.for_each(&mut self.tasks, |task| task.runner.is_ready(now), step).await
    }

    /// Hands all uncommitted results and state to the outbox.
    pub(in crate::runtime) async fn seal(&mut self, now_ms: i64) -> Result<Sealed> {
        let seal = move |task: &mut Task, worker: &mut Worker| task.seal(now_ms, worker);
        self.compute.for_each(&mut self.tasks, |task| task.runner.is_dirty, seal).await?;
        let mut sealed = Sealed { at_ms: now_ms, ..Sealed::default() };
        for Task { runner, .. } in self.tasks.iter_mut().filter(|task| task.is_sealed) {
            // All of a task's offsets are pending until the commit ends, which blocks a new owner.
            sealed.offsets.extend(runner.positions());
            sealed.consumed.extend(runner.take_consumed());
            let produced = std::mem::take(&mut runner.destination.produced);
            sealed.produced.records += produced.records;
            sealed.produced.bytes += produced.bytes;
        }
        Ok(sealed)
    }

    /// Writes the state of a committed transaction to RocksDB.
    pub(in crate::runtime) async fn apply(
        &mut self,
        sealed: &Sealed,
        end_offsets: EndOffsets,
    ) -> Result<()> {
        self.tasks.iter_mut().for_each(|task| task.is_sealed &= task.changelog.is_some());
        let (end_offsets, at_ms) = (Arc::new(end_offsets), sealed.at_ms);
        let apply = move |task: &mut Task, _: &mut Worker| task.apply(&end_offsets, at_ms);
        self.compute.for_each(&mut self.tasks, |task| task.is_sealed, apply).await.map(drop)
    }

    /// Renews the checkpoints of idle tasks, which this member owned at `confirmed_ms`.
    pub(in crate::runtime) async fn close(mut self, confirmed_ms: i64) -> Result<()> {
        assert!(self.tasks.iter().all(|task| !task.is_sealed && !task.runner.is_dirty));
        let renew =
            move |task: &mut Task, _: &mut Worker| task.apply(&EndOffsets::new(), confirmed_ms);
        self.compute
            .for_each(&mut self.tasks, |task| task.changelog.is_some(), renew)
            .await
            .map(drop)
    }

    pub(in crate::runtime) fn uncommitted_bytes(&self) -> usize {
        self.tasks.iter().map(|task| task.runner.uncommitted_bytes()).sum()
    }

    pub(in crate::runtime) fn lag(&self) -> u64 {
        self.tasks.iter().map(|task| task.runner.lag()).sum()
    }

    /// Why a task cannot continue, although the others can.
    pub(in crate::runtime) fn blocker(&mut self) -> Option<Error> {
        let errors = self.tasks.iter_mut().filter_map(|task| task.runner.check_truncates().err());
        // The order of the tasks changes in every round.
        errors.min_by(|left, right| left.message.cmp(&right.message))
    }

    pub(in crate::runtime) fn wake_at(&self) -> Option<Instant> {
        self.tasks.iter().filter_map(|task| task.runner.wake_at()).min()
    }
}
