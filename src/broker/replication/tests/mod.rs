//! Partitions and replica managers for tests, on the simulated disk and in virtual time.

mod isr;
mod logs;
mod roles;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::FutureExt as _;
use kafka_protocol::{
    ResponseError,
    messages::{
        AlterPartitionRequest, AlterPartitionResponse,
        alter_partition_response::{PartitionData, TopicData},
    },
};
use ottla_core::{
    base::{
        Blocking, BrokerEpoch, DirectoryId, LeaderEpoch, LogLimit, NodeId, Offset, PartitionEpoch,
        PartitionIndex, ProducerEpoch, ProducerId, TokioClock, TopicId, TopicPartition,
    },
    config::TopicConfig,
    protocol::batch::{BatchBuilder, BatchOptions, NewRecord, Producer},
};
use ottla_log::{Dir as _, LogConfig, LogDirectory, Origin, SimDir, SimFault, SimOperation};
use ottla_logging::CapturedLogs;
use ottla_metadata::{
    Batch, ConfigResourceType, MetadataImage, directory,
    records::{ConfigRecord, LeaderChange, PartitionChangeRecord, RegisterBrokerRecord},
};
use parking_lot::Mutex;
use tokio::time::{self, Instant};

pub(super) use super::simulated::{DIRECTORY, INCARNATION, NODE, NOW_MS, image, opened, opened_on};
use super::{
    Acks, AppendError, Carrier, FetchError, Isolation, Metrics, Partition, Source,
    alter::IsrQuestions,
    deadlines::Deadlines,
    io::DirectoryIo,
    leader::Registration,
    partition::{Assignment, Shared},
    simulated::nowhere,
    streams::Upstreams,
    subscription::LogView,
    tail::TailMemory,
    throttle::Throttles,
};

impl Partition {
    /// [`Self::assign_with`] for a partition that was never a mirror.
    pub(crate) fn assign(self: &Arc<Self>, assignment: Assignment, config: Arc<TopicConfig>) {
        self.assign_with(assignment, None, config);
    }
}

/// A replica without a role.
pub(super) fn replica(dir: &SimDir, config: TopicConfig, blocking: Blocking) -> Arc<Partition> {
    replica_in(LogDirectory::open(Arc::new(dir.clone())).unwrap(), config, blocking)
}

pub(super) fn replica_in(
    directory: LogDirectory,
    config: TopicConfig,
    blocking: Blocking,
) -> Arc<Partition> {
    let topic = TopicId(uuid::Uuid::from_u128(7));
    let log_config = Arc::new(LogConfig::default());
    let log = directory.create("t", PartitionIndex(0), topic, log_config, NOW_MS).unwrap();
    log.flush().unwrap();
    let id = TopicPartition { topic, partition: PartitionIndex(0) };
    let clock = TokioClock::starting_at(NOW_MS);
    let config = Arc::new(config);
    let shared = Arc::new(Shared {
        node: NODE,
        origin: Instant::now(),
        clock,
        io: vec![DirectoryIo::new(0, &Arc::new(directory), &blocking, &Metrics::new().stages)],
        metrics: Metrics::new(),
        replica_lag_time_max_ms: 30_000,
        tails: TailMemory::default(),
        deadlines: Deadlines::default(),
        rejections: Default::default(),
        misfits: LogLimit::default(),
        full_disks: LogLimit::default(),
        questions: IsrQuestions::default(),
        isr_log: Default::default(),
        upstreams: Upstreams::new(nowhere(), Throttles::new(&Metrics::new())),
        throttles: Throttles::new(&Metrics::new()),
        out_of_touch: false.into(),
        is_replaced: false.into(),
        slow_policy: super::leader::SlowPolicy::OFF.into(),
        tier_reader: Default::default(),
        missing_store: LogLimit::default(),
    });
    Partition::new(id, "t".into(), log, Offset::ZERO, config, shared)
}

pub(super) fn registration(epoch: i32, isr: &[NodeId]) -> Registration {
    Registration {
        leader_epoch: LeaderEpoch(epoch),
        partition_epoch: PartitionEpoch(epoch),
        replicas: isr.iter().copied().collect(),
        isr: isr.iter().copied().collect(),
        recovering: false,
        min_insync_replicas: 1,
        active: [].into(),
    }
}

pub(super) fn batch() -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.push(&NewRecord { timestamp_ms: NOW_MS, value: Some(b"v"), ..NewRecord::default() });
    builder.build().unwrap().bytes().clone()
}

pub(super) async fn append(partition: &Arc<Partition>) {
    let outcome = partition.append(vec![batch()], Carrier::default(), Acks::Leader, Origin::Client);
    outcome.await.unwrap().unwrap();
}

pub(super) fn unflushed(partition: &Partition) -> i64 {
    partition.log().log_end_offset().since(partition.log().flushed_offset())
}

/// Where a log begins and ends, and at which offset each of its epochs starts.
#[derive(Debug, Clone)]
pub(super) struct Epochs {
    pub(super) start: i64,
    pub(super) end: i64,
    pub(super) starts: Vec<(i32, i64)>,
}

impl LogView for Epochs {
    fn log_start_offset(&self) -> Offset {
        Offset(self.start)
    }

    fn log_end_offset(&self) -> Offset {
        Offset(self.end)
    }

    fn first_epoch(&self) -> LeaderEpoch {
        self.starts.first().map_or(LeaderEpoch::NONE, |(epoch, _)| LeaderEpoch(*epoch))
    }

    fn last_epoch(&self) -> LeaderEpoch {
        self.starts.last().map_or(LeaderEpoch::NONE, |(epoch, _)| LeaderEpoch(*epoch))
    }

    fn end_of_epoch(&self, asked: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        let at = self.starts.iter().rposition(|(epoch, _)| *epoch <= asked.0)?;
        if asked > self.last_epoch() {
            return None;
        }
        let end = self.starts.get(at + 1).map_or(self.end, |(_, start)| *start);
        Some((LeaderEpoch(self.starts[at].0), Offset(end)))
    }

    fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        high_watermark
    }
}
