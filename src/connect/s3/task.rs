//! The sink task: one [`Writer`] for each assigned partition, within one memory limit.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use futures::future::BoxFuture;
use ottla_client::Partition;
use ottla_connect_api::{
    Error, History, Rejected, Report, Result, SinkOffsets, SinkRecord, SinkTask,
};
use ottla_core::base::{Clock, TopicId};

use super::{
    commit::{Bucket, Committer, run_all},
    settings::Settings,
    writer::Writer,
};

pub(super) struct Task {
    settings: Settings,
    bucket: Bucket,
    clock: Arc<dyn Clock>,
    history: History,
    topic_ids: BTreeMap<String, TopicId>,
    writers: BTreeMap<Partition, Writer>,
    /// See [`SinkTask::take_unwritten`].
    unwritten: Option<Vec<SinkRecord>>,
    pub(super) report: Report,
}

impl Task {
    pub(super) fn new(
        settings: Settings,
        bucket: Bucket,
        clock: Arc<dyn Clock>,
        history: History,
        report: Report,
    ) -> Self {
        let (topic_ids, writers) = Default::default();
        Self { settings, bucket, clock, history, topic_ids, writers, unwritten: None, report }
    }

    pub(super) fn memory(&self) -> usize {
        self.writers.values().map(Writer::memory).sum()
    }

    async fn write_all(
        &mut self,
        records: Vec<SinkRecord>,
        tolerates_errors: bool,
    ) -> Result<Vec<Rejected>> {
        let (settings, now_ms) = (&self.settings, self.clock.wall_ms());
        let due = self.writers.values_mut().filter(|writer| writer.is_due(settings, now_ms));
        run_all(due.map(Writer::commit).collect()).await?;

        let (mut rejected, mut memory) = (Vec::new(), self.memory());
        let mut records = VecDeque::from(records);
        while let Some(record) = records.pop_front() {
            let origin = record.origin.clone();
            let writer = self.writers.get_mut(&origin.partition).ok_or_else(|| {
                Error::retriable(format!(
                    "received a record of {}, which is closed",
                    origin.partition
                ))
            })?;
            memory -= writer.memory();
            match writer.write(record, settings, now_ms, &self.report).await {
                Ok(None) => {}
                Ok(Some(record)) => records.push_front(record),
                Err(error @ Error::Data(_)) => rejected.push(Rejected { origin, error }),
                Err(error) => return Err(error),
            }
            if !tolerates_errors && !rejected.is_empty() {
                break;
            }
            let is_due = writer.is_due(settings, now_ms);
            // After a crash, no task would read a rejected record below the manifest's offset again.
            if !rejected.is_empty() && (is_due || memory + writer.memory() > settings.buffer_bytes)
            {
                self.unwritten = Some(records.into());
                break;
            }
            if is_due {
                writer.commit().await?;
            }
            memory += writer.memory();
            while memory > settings.buffer_bytes
                && let Some(largest) = self.writers.values_mut().max_by_key(|w| w.memory())
            {
                memory -= largest.memory();
                largest.commit().await?;
            }
        }
        Ok(rejected)
    }
}

impl SinkTask for Task {
    fn identify_topic(&mut self, topic: &str, id: TopicId) {
        if id != TopicId::NONE {
            self.topic_ids.insert(topic.into(), id);
        }
    }

    fn open<'a>(
        &'a mut self,
        partitions: &'a [(Partition, Option<i64>)],
    ) -> BoxFuture<'a, Result<SinkOffsets>> {
        Box::pin(async move {
            let (bucket, topic_ids) = (&self.bucket, &self.topic_ids);
            let claim = |(partition, committed): &'a (Partition, Option<i64>)| {
                let id = topic_ids.get(&*partition.topic).copied();
                Committer::claim(bucket, partition, move |stored| stored.claimed(id, *committed))
            };
            let committers = run_all(partitions.iter().map(claim).collect()).await?;
            let stored = partitions.iter().zip(&committers).filter_map(|((partition, _), it)| {
                Some((partition.clone(), it.manifest().position()?))
            });
            let stored = stored.collect();
            let rewound = self.history.check(&stored).await?;
            let mut offsets = SinkOffsets::new();
            for ((partition, committed), mut committer) in partitions.iter().zip(committers) {
                if let Some(position) = rewound.get(partition) {
                    committer.rewind(*position).await?;
                }
                let start = committer.manifest().start_offset(*committed);
                if let Some(start) = start.filter(|_| start != *committed) {
                    tracing::info!("{partition} resumes at offset {start}, from its manifest");
                }
                offsets.extend(start.map(|start| (partition.clone(), start)));
                self.writers
                    .insert(partition.clone(), Writer::new(committer, self.history.clone()));
            }
            Ok(offsets)
        })
    }

    fn put(
        &mut self,
        records: Vec<SinkRecord>,
        tolerates_errors: bool,
    ) -> BoxFuture<'_, Result<Vec<Rejected>>> {
        Box::pin(self.write_all(records, tolerates_errors))
    }

    fn take_unwritten(&mut self) -> Option<Vec<SinkRecord>> {
        self.unwritten.take()
    }

    fn wants_commit(&self) -> bool {
        self.writers.values().any(Writer::has_progress)
    }

    fn pre_commit<'a>(
        &'a mut self,
        consumed: &'a SinkOffsets,
    ) -> BoxFuture<'a, Result<SinkOffsets>> {
        let offsets = self.writers.iter_mut().filter_map(|(partition, writer)| {
            let consumed = consumed.get(partition).copied();
            Some((partition.clone(), writer.report_offset(consumed)?))
        });
        Box::pin(std::future::ready(Ok(offsets.collect())))
    }

    fn close<'a>(&'a mut self, partitions: &'a [Partition]) -> BoxFuture<'a, Result<()>> {
        let writers = partitions.iter().filter_map(|partition| self.writers.remove(partition));
        let discards = writers.map(Writer::discard).collect();
        Box::pin(async { run_all(discards).await.map(drop) })
    }
}
