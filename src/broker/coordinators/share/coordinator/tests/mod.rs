//! Drives a shard through its pipeline, one event at a time.

mod protocol;
mod random;

use std::{collections::BTreeMap, sync::Arc};

use ottla_core::protocol::ResponseError;
use ottla_limits::budget::{Budgets, Kind};
use ottla_metadata::{
    Batch, MetadataImage,
    records::{PartitionRecord, TopicRecord},
};
use uuid::Uuid;

use super::*;
use crate::{
    coordinator::{AppendError, Now, Outbox, Pipeline, Record, Shard, Source, Token},
    share::{
        DeliveryState::{self, *},
        StateBatch, StateError, StoredState,
    },
};

const INTERVAL: Duration = Duration::from_secs(10);
const CONFIG: Config =
    Config { updates_per_snapshot: 4, cold_snapshot_interval: INTERVAL, prune_interval: INTERVAL };
const TOPIC: TopicId = TopicId(Uuid::from_u128(7));
const PARTITIONS: i32 = 3;

type Outcome = Result<StoredState, ResponseError>;

fn image() -> Arc<MetadataImage> {
    let topic_id = TOPIC.into();
    let mut records = vec![TopicRecord { name: "jobs".to_owned(), topic_id }.into()];
    records.extend((0..PARTITIONS).map(|partition_id| {
        let (replicas, isr, directories) = (vec![1], vec![1], vec![Uuid::nil().into()]);
        PartitionRecord { partition_id, topic_id, replicas, isr, directories, ..Default::default() }
            .into()
    }));
    Arc::new(MetadataImage::default().apply(1, &Batch::new(records)).0)
}

fn key(partition: i32) -> ShareKey {
    ShareKey { group: "workers".into(), topic: TOPIC, partition: PartitionIndex(partition) }
}

fn batch(first: i64, last: i64, state: DeliveryState, delivery_count: i16) -> StateBatch {
    StateBatch { first_offset: first, last_offset: last, state, delivery_count }
}

fn init(state_epoch: i32, start_offset: i64) -> StateOperation {
    StateOperation::Initialize { state_epoch, start_offset, owner: Owner(9) }
}

fn read(leader_epoch: i32) -> StateOperation {
    StateOperation::Read { leader_epoch }
}

/// `epochs` are the state epoch and the leader epoch.
fn write(epochs: (i32, i32), start_offset: i64, batches: &[StateBatch]) -> StateOperation {
    StateOperation::Write(StoredState {
        state_epoch: epochs.0,
        leader_epoch: epochs.1,
        start_offset,
        delivery_complete_count: 0,
        batches: batches.to_vec(),
    })
}

/// The committed records, and the log start offset.
#[derive(Default)]
struct Log {
    records: Vec<Record>,
    start: usize,
}

impl Log {
    fn load(&self, now: Now, budgets: &Budgets) -> Pipeline<ShareShard> {
        let mut shard =
            ShareShard::new(CONFIG, PartitionIndex(0), LeaderEpoch(0), Metrics::new(), budgets);
        for (offset, record) in self.records.iter().enumerate().skip(self.start) {
            shard.set_next_offset(Offset(offset as i64));
            shard.replay(record, Source { transaction: None }).unwrap();
        }
        shard.set_next_offset(Offset(self.records.len() as i64));
        let mut pipeline = Pipeline::new(shard, 1 << 20, 1 << 20, now);
        pipeline.metadata_changed(&image(), now);
        pipeline
    }
}

struct Harness {
    pipeline: Pipeline<ShareShard>,
    log: Log,
    budgets: Budgets,
    now: Now,
    next_token: u64,
    replies: BTreeMap<Token, Result<Result<StoredState, StateError>, ResponseError>>,
}

impl Harness {
    fn new() -> Self {
        let now = Now { monotonic: Duration::ZERO, wall_ms: 1_000 };
        let (log, budgets) = (Log::default(), Budgets::default());
        let pipeline = log.load(now, &budgets);
        Self { pipeline, log, budgets, now, next_token: 0, replies: BTreeMap::new() }
    }

    fn request(&mut self, request: Request) -> Token {
        self.next_token += 1;
        self.pipeline.request(Token(self.next_token), request, self.now);
        Token(self.next_token)
    }

    fn send(&mut self, key: &ShareKey, operation: StateOperation) -> Token {
        self.request(Request::Operate { key: key.clone(), operation, caller: Caller::Node })
    }

    fn outcome(&mut self, token: Token) -> Option<Outcome> {
        self.replies.extend(self.pipeline.take_replies());
        Some(self.replies.remove(&token)?.and_then(|result| result.map_err(|error| error.code)))
    }

    fn call(&mut self, key: &ShareKey, operation: StateOperation) -> Outcome {
        let token = self.send(key, operation);
        self.commit();
        self.outcome(token).expect("the request waits")
    }

    fn commit(&mut self) {
        while let Some((records, _)) = self.pipeline.take_batch() {
            self.log.records.extend_from_slice(records);
            self.pipeline.committed(self.now);
        }
    }

    fn reject(&mut self) {
        if self.pipeline.take_batch().is_some() {
            self.pipeline.failed(AppendError::NotEnoughReplicas, self.now);
        }
    }

    fn effect(&mut self) -> Option<Effect> {
        self.pipeline.shard_mut().poll_effect()
    }

    /// Runs both timers, and prunes the log.
    fn tick(&mut self) {
        self.now.monotonic += INTERVAL;
        self.pipeline.expire(self.now);
        while let Some(effect) = self.effect() {
            assert!(!matches!(effect, Effect::FindDeleted(_)), "{effect:?}");
            let Effect::Prune { before, .. } = effect else { continue };
            assert!(before.0 as usize <= self.log.records.len(), "pruned uncommitted records");
            self.log.start = self.log.start.max(before.0 as usize);
            self.request(Request::Pruned(Some(before)));
        }
    }

    fn reload(&mut self) {
        let loaded = self.log.load(self.now, &self.budgets);
        let former = std::mem::replace(&mut self.pipeline, loaded);
        self.replies.extend(former.unload(ResponseError::NotCoordinator));
    }

    fn used_bytes(&self) -> u64 {
        self.budgets.of(Kind::Share).used()
    }

    #[track_caller]
    fn assert_rejected(&mut self, key: &ShareKey, operation: StateOperation, error: ResponseError) {
        let before = self.pipeline.shard().checkpoint();
        assert_eq!(self.call(key, operation), Err(error));
        assert_eq!(self.pipeline.shard().checkpoint(), before);
    }
}
