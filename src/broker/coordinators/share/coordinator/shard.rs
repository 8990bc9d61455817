//! The state machine of one partition of `__share_group_state`.

use std::{
    collections::{BTreeSet, VecDeque},
    mem,
    sync::Arc,
    time::Duration,
};

use imbl::ordmap::DiffItem;
use ottla_core::{
    base::{LeaderEpoch, Offset, PartitionIndex, ProducerId, TopicId},
    protocol::ResponseError,
};
use ottla_limits::budget::{Account, Budgets, Exceeded, Kind, Need, Owner, Sender};
use ottla_metadata::MetadataImage;

use super::{
    Caller, Config, Effect, MAX_BATCHES, Metrics, RESUME_INTERVAL, Request,
    contents::Contents,
    entry::{Entry, NO_LEADER, Origin},
    merge,
    records::{self, Change, MAX_GROUP_BYTES},
};
use crate::{
    coordinator::{Effects, Failure, Now, Outbox, Record, ReplayError, Shard, Source, Token},
    share::{ShareKey, StateError, StateOperation, StoredState},
};

/// Cold snapshots wait for a commit after this many bytes, so that they do not delay acknowledgements.
const COLD_STEP_BYTES: usize = 256 << 10;

/// The summary of a share partition that has no state.
const UNINITIALIZED: StoredState = StoredState {
    state_epoch: 0,
    leader_epoch: NO_LEADER,
    start_offset: -1,
    delivery_complete_count: -1,
    batches: Vec::new(),
};

type Outcome = Result<StoredState, StateError>;

/// Continues the cold snapshots of the entries whose snapshot is before this offset.
#[derive(Debug)]
pub struct ColdBefore(Offset);

/// See [`coordinator`](super).
#[derive(Debug)]
pub struct ShareShard {
    config: Config,
    index: PartitionIndex,
    leader_epoch: LeaderEpoch,
    metrics: Metrics,
    /// Includes the records that are not committed yet.
    contents: Contents,
    committed: Contents,
    /// Follows `contents` once the log is loaded.
    account: Account,
    image: Arc<MetadataImage>,
    /// The end of the log at the previous round of cold snapshots.
    cold_before: Offset,
    pruned_to: Offset,
    snapshot_at: Duration,
    prune_at: Duration,
    resume_at: Duration,
    outbox: VecDeque<Effect>,
}

fn invalid(message: impl Into<String>) -> StateError {
    StateError::new(ResponseError::InvalidRequest, message)
}

fn check_epoch(kind: &str, epoch: i32) -> Result<(), StateError> {
    if epoch < 0 {
        return Err(invalid(format!("The {kind} epoch is {epoch}; it must not be negative.")));
    }
    Ok(())
}

fn fenced_state(epoch: i32, entry: &Entry) -> StateError {
    let current = entry.state.state_epoch;
    let message = format!("State epoch {epoch} is fenced; the stored state has epoch {current}.");
    StateError::new(ResponseError::FencedStateEpoch, message)
}

impl ShareShard {
    /// Creates an empty shard for one leadership of its partition.
    pub fn new(
        config: Config,
        index: PartitionIndex,
        leader_epoch: LeaderEpoch,
        metrics: Metrics,
        budgets: &Budgets,
    ) -> Self {
        let contents = Contents::new();
        Self {
            config,
            index,
            leader_epoch,
            metrics,
            committed: contents.clone(),
            contents,
            account: budgets.account(Kind::Share),
            image: Arc::default(),
            cold_before: Offset::ZERO,
            pruned_to: Offset::ZERO,
            snapshot_at: Duration::ZERO,
            prune_at: Duration::ZERO,
            resume_at: Duration::ZERO,
            outbox: VecDeque::new(),
        }
    }

    /// The checks are in Kafka's order.
    fn operate(
        &mut self,
        key: &ShareKey,
        operation: StateOperation,
        caller: Caller,
        now: Now,
        out: &mut Effects<Self>,
    ) -> Outcome {
        if key.group.is_empty() || key.group.len() > MAX_GROUP_BYTES {
            return Err(invalid(format!("A group id must have 1 to {MAX_GROUP_BYTES} bytes.")));
        }
        if key.partition.0 < 0 {
            return Err(invalid("The partition index must not be negative."));
        }
        match operation {
            StateOperation::Initialize { state_epoch, start_offset, owner } => {
                self.initialize(key, state_epoch, start_offset, owner, now, out)
            }
            StateOperation::Read { leader_epoch } => {
                check_epoch("leader", leader_epoch)?;
                if caller == Caller::Node {
                    self.look_for_lost_epoch(key, leader_epoch);
                }
                let entry = self.entry_for_leader(key, leader_epoch)?;
                self.check_exists(key)?;
                let update = StoredState { leader_epoch, ..entry.summary() };
                self.update(key, &entry, &update, false, now, out)?;
                Ok(StoredState { leader_epoch, ..entry.state.clone() })
            }
            StateOperation::Write(update) => self.write(key, &update, caller, now, out),
            StateOperation::Summarize => {
                self.check_exists(key)?;
                Ok(self.contents.entries.get(key).map_or(UNINITIALIZED, |it| it.summary()))
            }
            StateOperation::Delete | StateOperation::DeleteOlder { .. } => {
                if let StateOperation::DeleteOlder { state_epoch } = operation
                    && let Some(entry) = self.contents.entries.get(key)
                    && entry.state.state_epoch >= state_epoch
                {
                    return Err(fenced_state(state_epoch, entry));
                }
                self.check_exists(key)?;
                self.delete(key, out);
                Ok(UNINITIALIZED)
            }
        }
    }

    fn initialize(
        &mut self,
        key: &ShareKey,
        state_epoch: i32,
        start_offset: i64,
        owner: Owner,
        now: Now,
        out: &mut Effects<Self>,
    ) -> Outcome {
        check_epoch("state", state_epoch)?;
        if start_offset < -1 {
            return Err(invalid("The start offset must be -1 or greater."));
        }
        let former = self.contents.entries.get(key).map(Arc::as_ref);
        if let Some(former) = former.filter(|former| former.state.state_epoch > state_epoch) {
            return Err(fenced_state(state_epoch, former));
        }
        self.check_exists(key)?;
        // Differs from Kafka, where a repeated request discards the acknowledgements since the first.
        if let Some(former) = former
            && former.state.state_epoch == state_epoch
            && [-1, former.origin.start_offset].contains(&start_offset)
        {
            return Ok(former.summary());
        }
        let entry = Entry {
            state: StoredState {
                state_epoch,
                leader_epoch: NO_LEADER,
                start_offset,
                delivery_complete_count: if start_offset < 0 { -1 } else { 0 },
                batches: Vec::new(),
            },
            origin: Origin {
                owner: former.map_or(owner, |former| former.origin.owner),
                start_offset,
                leader_epoch: former.map_or(NO_LEADER, Entry::min_leader_epoch),
                created_ms: now.wall_ms,
            },
            snapshot_epoch: former.map_or(-1, |former| former.snapshot_epoch),
            snapshot_offset: self.contents.next_offset,
            updates: 0,
        };
        if former.is_none() {
            let (sender, (_, bytes)) = (Sender::default().charging(owner), entry.charge(key));
            let admitted = self.account.budget().admit(&sender, &key.group, bytes, Need::New);
            admitted.map_err(|error| StateError::new(Exceeded::CODE, error.to_string()))?;
        }
        let summary = entry.summary();
        self.snapshot(key, entry, now, out);
        Ok(summary)
    }

    fn write(
        &mut self,
        key: &ShareKey,
        update: &StoredState,
        caller: Caller,
        now: Now,
        out: &mut Effects<Self>,
    ) -> Outcome {
        check_epoch("leader", update.leader_epoch)?;
        check_epoch("state", update.state_epoch)?;
        let entry = self.entry_for_leader(key, update.leader_epoch)?;
        // Differs from Kafka, which accepts a greater epoch and a leader that has not read. Both mean
        // that the state was created again, so the write could skip records that it has to deliver.
        let is_unread = caller == Caller::Node && entry.state.leader_epoch == NO_LEADER;
        if update.state_epoch != entry.state.state_epoch || is_unread {
            return Err(fenced_state(update.state_epoch, &entry));
        }
        self.check_exists(key)?;
        if let Some(batch) = update.batches.iter().find(|batch| !merge::is_valid(batch)) {
            return Err(invalid(format!(
                "The state batch from offset {} to {} with delivery count {} is invalid.",
                batch.first_offset, batch.last_offset, batch.delivery_count
            )));
        }
        // The response renews a leader's lease, and a deposed coordinator cannot commit a record.
        self.update(key, &entry, update, caller == Caller::Node, now, out)
    }

    fn entry_for_leader(&self, key: &ShareKey, epoch: i32) -> Result<Arc<Entry>, StateError> {
        let entry = self.contents.entries.get(key);
        let entry = entry.ok_or_else(|| invalid("The share partition is not initialized."))?;
        let current = entry.min_leader_epoch();
        if epoch < current {
            let message = format!("Leader epoch {epoch} is fenced by leader epoch {current}.");
            return Err(StateError::new(ResponseError::FencedLeaderEpoch, message));
        }
        Ok(Arc::clone(entry))
    }

    /// Starts a check if a reader is fenced by a leader epoch that the partition has not reached.
    fn look_for_lost_epoch(&mut self, key: &ShareKey, reader_epoch: i32) {
        let Some(stored) = self.contents.entries.get(key).map(|it| it.min_leader_epoch()) else {
            return;
        };
        let partition = self.image.partition(key.topic_partition());
        if reader_epoch < stored && partition.is_some_and(|it| it.leader_epoch.0 < stored) {
            self.outbox.push_back(Effect::CheckEpoch { key: key.clone(), stored });
        }
    }

    /// Attributes the state to the leader before the `current` one, which then compares it with its log.
    // Differs from Kafka, which has no quorum recovery.
    fn forget_epoch(
        &mut self,
        key: &ShareKey,
        stored: i32,
        current: i32,
        now: Now,
        out: &mut Effects<Self>,
    ) {
        let entry = self.contents.entries.get(key).filter(|it| it.min_leader_epoch() == stored);
        let Some(mut entry) = entry.map(|it| Entry::clone(it)) else { return };
        for epoch in [&mut entry.state.leader_epoch, &mut entry.origin.leader_epoch] {
            *epoch = (current - 1).min(*epoch);
        }
        self.snapshot(key, entry, now, out);
    }

    fn check_exists(&self, key: &ShareKey) -> Result<(), StateError> {
        self.image.partition(key.topic_partition()).map(drop).ok_or_else(|| {
            let message = format!("Topic id {} has no partition {}.", key.topic, key.partition);
            StateError::new(ResponseError::UnknownTopicOrPartition, message)
        })
    }

    /// Merges `update` into `entry`, and writes a record if that changes it or `must_commit` is set.
    fn update(
        &mut self,
        key: &ShareKey,
        entry: &Entry,
        update: &StoredState,
        must_commit: bool,
        now: Now,
        out: &mut Effects<Self>,
    ) -> Outcome {
        let too_many = || {
            invalid(format!(
                "A share partition can store at most {MAX_BATCHES} ranges of offsets. Acknowledge \
                 its oldest records, or reset the group's offsets."
            ))
        };
        if update.batches.len() > MAX_BATCHES {
            return Err(too_many());
        }
        let updated = entry.updated(update);
        if updated.state.batches.len() > MAX_BATCHES {
            return Err(too_many());
        }
        let summary = updated.summary();
        if updated.state == entry.state && !must_commit {
            return Ok(summary);
        }
        if entry.updates >= self.config.updates_per_snapshot {
            self.snapshot(key, updated, now, out);
        } else {
            self.metrics.updates.increment(1);
            let record = records::update(key, &updated, &update.batches);
            self.append(key, Some(updated), record, out);
        }
        Ok(summary)
    }

    /// Returns the size of the record.
    fn snapshot(
        &mut self,
        key: &ShareKey,
        mut entry: Entry,
        now: Now,
        out: &mut Effects<Self>,
    ) -> usize {
        entry.snapshot_epoch = entry.snapshot_epoch.checked_add(1).unwrap_or(0);
        (entry.snapshot_offset, entry.updates) = (self.contents.next_offset, 0);
        self.metrics.snapshots.increment(1);
        let record = records::snapshot(key, &entry, now.wall_ms);
        let size_bytes = record.key.len() + record.value.as_ref().map_or(0, |value| value.len());
        self.append(key, Some(entry), record, out);
        size_bytes
    }

    fn delete(&mut self, key: &ShareKey, out: &mut Effects<Self>) {
        if self.contents.entries.contains_key(key) {
            self.metrics.tombstones.increment(1);
            self.append(key, None, records::tombstone(key), out);
        }
    }

    fn append(
        &mut self,
        key: &ShareKey,
        entry: Option<Entry>,
        record: Record,
        out: &mut Effects<Self>,
    ) {
        let charge = entry.as_ref().map(|entry| entry.charge(key));
        let former = self.contents.set(key, entry);
        self.account.replace(former.map(|former| former.charge(key)), charge);
        self.contents.next_offset = self.contents.next_offset.plus(1);
        out.write(vec![record], self.contents.clone());
    }

    /// Rewrites some of the snapshots before `before`, and continues once they are committed.
    fn snapshot_cold(&mut self, before: Offset, now: Now, out: &mut Effects<Self>) {
        let mut written_bytes = 0;
        for (key, entry) in &self.contents.entries.clone() {
            if written_bytes >= COLD_STEP_BYTES {
                return out.then(ColdBefore(before));
            }
            if entry.snapshot_offset < before {
                written_bytes += self.snapshot(key, Entry::clone(entry), now, out);
            }
        }
    }

    fn look_for_deleted_topics(&mut self) {
        let topics = self.contents.entries.keys().map(|key| key.topic);
        let missing: BTreeSet<_> = topics.filter(|id| self.image.topic(*id).is_none()).collect();
        if !missing.is_empty() {
            self.outbox.push_back(Effect::FindDeleted(missing.into_iter().collect()));
        }
    }

    fn delete_topics(&mut self, topics: &BTreeSet<TopicId>, out: &mut Effects<Self>) {
        for key in self.contents.entries.clone().keys().filter(|key| topics.contains(&key.topic)) {
            self.delete(key, out);
        }
    }
}

impl Shard for ShareShard {
    type Request = Request;
    type Response = Outcome;
    type Continuation = ColdBefore;
    type Checkpoint = Contents;

    /// Pruning would make the loss of a skipped record permanent.
    const SKIPS_UNKNOWN_RECORDS: bool = false;

    fn set_next_offset(&mut self, offset: Offset) {
        self.contents.next_offset = offset;
    }

    fn replay(&mut self, record: &Record, _: Source) -> Result<(), ReplayError> {
        let (key, change) = records::decode(record, self.contents.next_offset)?;
        let entry = match change {
            Change::Snapshot(entry) => Some(entry),
            Change::Tombstone => None,
            // Without an entry, its snapshot was pruned. A newer one or a tombstone then follows.
            Change::Update(update) => self.contents.entries.get(&key).map(|it| it.updated(&update)),
        };
        self.contents.set(&key, entry);
        Ok(())
    }

    /// This log's own records are never transactional.
    fn replay_end_transaction(&mut self, _: ProducerId, _: bool) {}

    fn loaded(&mut self, now: Now, _: &mut Effects<Self>) {
        for (key, entry) in &self.contents.entries {
            self.account.replace(None, Some(entry.charge(key)));
        }
        self.cold_before = self.contents.next_offset;
        self.snapshot_at = now.monotonic + self.config.cold_snapshot_interval;
        self.prune_at = now.monotonic + self.config.prune_interval;
    }

    fn metadata_changed(&mut self, image: &Arc<MetadataImage>, _: Now, _: &mut Effects<Self>) {
        if !mem::replace(&mut self.image, Arc::clone(image)).has_same_topics(image) {
            self.look_for_deleted_topics();
        }
    }

    fn can_be_put_off(request: &Request) -> bool {
        matches!(request, Request::Operate { .. })
    }

    fn handle(&mut self, token: Token, request: Request, now: Now, out: &mut Effects<Self>) {
        match request {
            Request::Operate { key, operation, caller } => {
                let outcome = self.operate(&key, operation, caller, now, out);
                out.reply(token, outcome);
            }
            Request::Committed(slot) => {
                slot.get_or_init(|| self.committed.clone());
                out.reply_now(token, Ok(UNINITIALIZED));
            }
            Request::TopicsDeleted(topics) => {
                self.delete_topics(&topics.into_iter().collect(), out);
            }
            Request::Pruned(start) => self.pruned_to = start.unwrap_or(self.pruned_to),
            Request::EpochLost { key, stored, current } => {
                self.forget_epoch(&key, stored, current, now, out);
            }
            Request::Done => {}
        }
    }

    fn expire(&mut self, now: Now, out: &mut Effects<Self>) {
        if self.prune_at <= now.monotonic {
            self.prune_at = now.monotonic + self.config.prune_interval;
            // This repeats a deletion that failed.
            self.look_for_deleted_topics();
            let (shard, leader_epoch) = (self.index, self.leader_epoch);
            let before = self.committed.first_needed();
            if before > self.pruned_to {
                self.outbox.push_back(Effect::Prune { shard, leader_epoch, before });
            }
        }
        if self.snapshot_at <= now.monotonic {
            self.snapshot_at = now.monotonic + self.config.cold_snapshot_interval;
            let before = mem::replace(&mut self.cold_before, self.contents.next_offset);
            // Snapshots are worth writing only if they let more than their own number be pruned.
            let needed = self.contents.next_offset.0 - self.contents.first_needed().0;
            if needed.unsigned_abs() > 2 * self.contents.entries.len() as u64 {
                self.snapshot_cold(before, now, out);
            }
        }
        let Contents { entries, archiving, .. } = &self.contents;
        if self.resume_at <= now.monotonic && !archiving.is_empty() {
            self.resume_at = now.monotonic + RESUME_INTERVAL;
            let keys = archiving.iter().map(|key| (key.clone(), entries[key].origin.owner));
            self.outbox.push_back(Effect::Resume(keys.collect()));
        }
    }

    fn next_deadline(&self) -> Option<Duration> {
        let upkeep_at = self.prune_at.min(self.snapshot_at);
        let is_archiving = !self.contents.archiving.is_empty();
        Some(if is_archiving { upkeep_at.min(self.resume_at) } else { upkeep_at })
    }

    fn complete(
        &mut self,
        ColdBefore(before): ColdBefore,
        result: Result<(), Failure>,
        now: Now,
        out: &mut Effects<Self>,
    ) {
        if result.is_ok() {
            self.snapshot_cold(before, now, out);
        }
    }

    fn checkpoint(&self) -> Contents {
        self.contents.clone()
    }

    fn committed(&mut self, checkpoint: &Contents) {
        self.committed = checkpoint.clone();
    }

    fn revert(&mut self, checkpoint: &Contents, _: Failure, _: Now, _: &mut Effects<Self>) {
        let rejected = mem::replace(&mut self.contents, checkpoint.clone()).entries;
        // Needs imbl 7.0.2: an earlier `diff` can miss a change after shared nodes (its changelog).
        for item in rejected.diff(&checkpoint.entries) {
            let (DiffItem::Add(key, _)
            | DiffItem::Remove(key, _)
            | DiffItem::Update { new: (key, _), .. }) = item;
            let [before, after] = [&rejected, &checkpoint.entries]
                .map(|entries| entries.get(key).map(|entry| entry.charge(key)));
            self.account.replace(before, after);
        }
        self.cold_before = self.cold_before.min(checkpoint.next_offset);
    }

    fn unload(&mut self, _: &mut Effects<Self>) {}
}

impl Outbox for ShareShard {
    type Effect = Effect;

    fn poll_effect(&mut self) -> Option<Effect> {
        self.outbox.pop_front()
    }
}
