//! Replays changelogs into the local stores of newly assigned tasks.

use std::{collections::BTreeMap, sync::Arc};

use ottla_client::{Client, OffsetSpec};

use crate::{
    model::Result,
    runtime::{
        Shared, TaskId,
        compute::Worker,
        database::{Keyspace, Lease},
        fetcher::{self, Arrivals, Assignment, Reader},
        layout::Layout,
        metadata::{self, Topic},
        protocol::{Changelog, Checkpoint},
        status::Reporter,
    },
};

/// The records of one write to RocksDB.
const RECORDS_PER_WRITE: usize = 4096;

/// A stateful task with its changelog partition.
pub(in crate::runtime) type Listed = (TaskId, Topic, Changelog);

pub(in crate::runtime) async fn list_changelogs(
    server: &Client,
    layout: &Layout,
    tasks: &[TaskId],
    now_ms: i64,
) -> Result<Vec<Listed>> {
    let stateful =
        tasks.iter().filter_map(|task| Some((*task, layout.stages[task.stage].changelog.clone()?)));
    let stateful: Vec<_> = stateful.collect();
    let partitions: Vec<_> =
        stateful.iter().map(|(task, topic)| topic.partition(task.partition)).collect();
    let (starts, ends) = tokio::try_join!(
        metadata::offsets(server, partitions.clone(), OffsetSpec::Earliest, false),
        metadata::offsets(server, partitions.clone(), OffsetSpec::Latest, false),
    )?;
    let listed = stateful.into_iter().zip(&partitions).map(|((task, topic), partition)| {
        let (start_offset, high_watermark) = (starts[partition], ends[partition]);
        let log = Changelog { id: topic.id, start_offset, high_watermark, listed_at_ms: now_ms };
        (task, topic, log)
    });
    Ok(listed.collect())
}

struct Replay {
    task: TaskId,
    log: Changelog,
    keyspace: Keyspace,
    checkpoint: Checkpoint,
    reader: Reader,
    is_restored: bool,
    records: u64,
}

impl Replay {
    fn step(&mut self, _: &mut Worker) -> Result<()> {
        let records = self.reader.read(RECORDS_PER_WRITE)?.to_vec();
        self.records += records.len() as u64;
        let offset = self.reader.position().min(self.log.high_watermark);
        self.is_restored = self.checkpoint.replay_to(offset, &self.log);
        let changes =
            records.iter().filter_map(|it| Some((it.key.as_deref()?, it.value.as_deref())));
        self.keyspace.write(changes, Some(&self.checkpoint))
    }
}

/// Waits while a former owner's transaction is open. If it is cancelled, its progress is kept.
pub(in crate::runtime) async fn restore(
    shared: &Shared,
    server: Client,
    lease: &Arc<Lease>,
    listed: Vec<Listed>,
    reporter: &Reporter,
) -> Result<BTreeMap<TaskId, (Keyspace, Checkpoint)>> {
    let (database, lease) = (Arc::clone(&shared.database), Arc::clone(lease));
    let open = move |(task, topic, log): Listed| {
        let (keyspace, checkpoint) = database.open_task(&lease, task, |it| it.can_resume(&log))?;
        let checkpoint = checkpoint.unwrap_or_else(|| Checkpoint::empty(&log));
        let assignment = Assignment {
            topic,
            partition: task.partition,
            offset: checkpoint.offset,
            end_offset: Some(log.high_watermark),
            skips_below: 0,
        };
        Ok((assignment, (task, log, keyspace, checkpoint)))
    };
    let opened = shared.compute.run(move |_| listed.into_iter().map(open).collect());
    let (assignments, stores): (Vec<_>, Vec<_>) = opened.await?;
    let arrivals = Arc::new(Arrivals::default());
    let (_fetcher, readers) = fetcher::spawn(server, assignments, &arrivals);
    let mut replays = Vec::new();
    for ((task, log, keyspace, mut checkpoint), reader) in stores.into_iter().zip(readers) {
        let is_restored = checkpoint.replay_to(checkpoint.offset, &log);
        replays.push(Replay { task, log, keyspace, checkpoint, reader, is_restored, records: 0 });
    }
    while replays.iter().any(|replay| !replay.is_restored) {
        arrivals.check()?;
        if !shared.compute.for_each(&mut replays, |it| it.reader.has_data(), Replay::step).await? {
            arrivals.changed().await;
        }
        reporter
            .restored(replays.iter_mut().map(|replay| std::mem::take(&mut replay.records)).sum());
    }
    Ok(replays.into_iter().map(|it| (it.task, (it.keyspace, it.checkpoint))).collect())
}
