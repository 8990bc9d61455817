//! Has the share coordinator create, reset and delete the state of a group's share partitions.
//!
//! The group's record lists the work, so a new coordinator resumes it. A group has one attempt in
//! flight at a time. An attempt that timed out, or one of a former coordinator, may still arrive
//! later; its state epoch is then too low to change newer state.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use kafka_protocol::error::ResponseError;
use ottla_core::base::{Backoff, TopicId};
use ottla_limits::budget::Owner;
use ottla_metadata::MetadataImage;
use tracing::warn;

use super::{
    partitions::{Partitions, Unfinished},
    state::{Change, ShareGroups},
    update::Update,
};
use crate::{
    coordinator::{Effects, Now, Outbox, Token},
    group::{
        GroupShard, Request, Response, Str,
        managed::TargetEpoch,
        millis,
        shard::{Continuation, Step},
        timers::{Kind, Timer},
    },
};

/// Doubles after each failure, up to `group.share.initialize.retry.interval.ms`.
const FIRST_BACKOFF: Duration = Duration::from_millis(100);
/// Failures are logged from this one on. Fewer are normal while the state topic is being created.
const FAILURES_TO_WARN: u32 = 3;
/// The start of 2020, from which state epochs count seconds.
const EPOCH_ORIGIN_MS: i64 = 1_577_836_800_000;
/// Leaves epochs to count with after a clock was far ahead.
const MAX_CLOCK_EPOCH: i32 = 2_000_000_000;

/// One attempt at the operations that a group needs from the share coordinator.
#[derive(Debug, Clone)]
pub struct StateWork {
    pub group: Str,
    pub state_epoch: i32,
    /// Whom new state is charged to.
    pub owner: Owner,
    /// By topic and partition.
    pub actions: BTreeMap<(TopicId, i32), StateAction>,
}

/// An operation on a share partition. It applies only to state with an older epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StateAction {
    Initialize { start_offset: i64 },
    Delete,
}

/// Why a [`StateAction`] failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StateFailure {
    /// The stored state has this epoch, which is not older.
    Fenced(i32),
    /// The action may have been applied.
    Error(ResponseError),
}

/// An attempt and its failures.
#[derive(Debug, Clone)]
pub struct Outcome {
    pub(crate) work: StateWork,
    failures: BTreeMap<(TopicId, i32), StateFailure>,
}

impl StateWork {
    /// The request that reports the outcome to the shard.
    pub fn finish(self, failures: BTreeMap<(TopicId, i32), StateFailure>) -> Request {
        Request::ShareWorkFinished(Outcome { work: self, failures })
    }
}

/// The transient state of the work of a shard's groups.
#[derive(Debug, Default)]
pub(crate) struct Jobs {
    /// Only groups with unfinished work.
    groups: BTreeMap<Str, Job>,
    outbox: VecDeque<StateWork>,
}

#[derive(Debug, Default)]
struct Job {
    is_in_flight: bool,
    failures: u32,
    waiters: Vec<Token>,
}

impl ShareGroups {
    /// The lowest state epoch for new work.
    ///
    /// Differs from Kafka, which uses the group epoch. That restarts when a group is recreated, so a
    /// late operation for the deleted group could replace the state of the new one. The clock only
    /// leaves gaps, in which a partition's leader can raise the epoch to rewind the state.
    pub(super) fn min_epoch(&self, now: Now) -> i32 {
        let seconds = (now.wall_ms.saturating_sub(EPOCH_ORIGIN_MS) / 1_000).max(0);
        let seconds = i32::try_from(seconds).unwrap_or(i32::MAX).min(MAX_CLOCK_EPOCH);
        seconds.max(self.retired_epoch.saturating_add(1))
    }
}

impl Jobs {
    pub(crate) fn unload(&mut self, out: &mut Effects<GroupShard>) {
        for token in std::mem::take(self).groups.into_values().flat_map(|job| job.waiters) {
            out.fail(token, ResponseError::NotCoordinator);
        }
    }
}

impl Outbox for GroupShard {
    type Effect = StateWork;

    fn poll_effect(&mut self) -> Option<StateWork> {
        self.share_jobs.outbox.pop_front()
    }
}

impl Partitions {
    /// The operations that can start now. Those on a topic that is being deleted follow later.
    fn actions(&self, image: &MetadataImage) -> BTreeMap<(TopicId, i32), StateAction> {
        let mut actions = BTreeMap::new();
        for (id, topic) in &self.deleting {
            let count = image.topic(*id).map_or(0, |topic| topic.next_partition().0);
            let partitions = 0..topic.partition_count.max(count).max(1);
            actions.extend(partitions.map(|index| ((*id, index), StateAction::Delete)));
        }
        for (id, topic) in &self.topics {
            if !self.deleting.contains_key(id) && image.topic(*id).is_some() {
                actions.extend(topic.initializing.iter().map(|(index, start_offset)| {
                    ((*id, *index), StateAction::Initialize { start_offset: *start_offset })
                }));
            }
        }
        actions
    }

    /// Records the actions that succeeded and are still wanted. Returns whether a partition became
    /// assignable.
    fn complete(&mut self, outcome: &Outcome, image: &MetadataImage) -> bool {
        let (mut deleted, mut kept, mut is_assignable) = (BTreeSet::new(), BTreeSet::new(), false);
        for (key @ (id, index), action) in &outcome.work.actions {
            let unknown = StateFailure::Error(ResponseError::UnknownTopicOrPartition);
            match (action, outcome.failures.get(key)) {
                (StateAction::Delete, Some(failure))
                    if *failure != unknown || image.topic(*id).is_some() =>
                {
                    kept.insert(*id);
                }
                (StateAction::Delete, _) => {
                    deleted.insert(*id);
                }
                (StateAction::Initialize { start_offset }, failure) => {
                    if failure.is_none()
                        && !self.deleting.contains_key(id)
                        && let Some(topic) = self.topics.get_mut(id)
                        && topic.initializing.get(index) == Some(start_offset)
                    {
                        topic.initializing.remove(index);
                        topic.initialized.insert(*index);
                        is_assignable = true;
                    }
                }
            }
        }
        self.deleting.retain(|id, _| kept.contains(id) || !deleted.contains(id));
        is_assignable
    }
}

fn retry_timer(group: &Str) -> Timer {
    Timer { group: group.clone(), kind: Kind::ShareRetry }
}

impl GroupShard {
    pub(crate) fn await_share_state(&mut self, token: Token, id: &Str, out: &mut Effects<Self>) {
        self.share_jobs.groups.entry(id.clone()).or_default().waiters.push(token);
        self.attempt_share_work(id, out);
    }

    /// Starts an attempt at the group's work unless one is in flight, or ends its job.
    pub(crate) fn attempt_share_work(&mut self, id: &Str, out: &mut Effects<Self>) {
        if self.share_jobs.groups.get(id).is_some_and(|job| job.is_in_flight) {
            return;
        }
        let listed = |groups: &ShareGroups| groups.get(id)?.details.partitions.clone();
        let partitions = listed(&self.decided.shares);
        if partitions != listed(&self.committed.shares) {
            return out.then(Continuation(Step::ShareWork(id.clone())));
        }
        self.timers.cancel(&retry_timer(id));
        let state_epoch = partitions.as_ref().map_or(0, |it| it.state_epoch);
        let actions = partitions.map(|it| it.actions(&self.topics.image)).unwrap_or_default();
        if actions.is_empty() {
            self.release_share_waiters(id, &BTreeMap::new(), out);
            self.share_jobs.groups.remove(id);
            return;
        }
        self.share_jobs.groups.entry(id.clone()).or_default().is_in_flight = true;
        let owner = self.accounts.main_owner(id).unwrap_or(Owner::UNKNOWN);
        self.share_jobs.outbox.push_back(StateWork {
            group: id.clone(),
            state_epoch,
            owner,
            actions,
        });
    }

    pub(crate) fn share_work_finished(
        &mut self,
        outcome: &Outcome,
        now: Now,
        out: &mut Effects<Self>,
    ) {
        let id = &outcome.work.group;
        self.share_jobs.groups.entry(id.clone()).or_default().is_in_flight = false;
        let (mut errors, mut fenced_by) = (BTreeMap::new(), None);
        for (key, failure) in &outcome.failures {
            match *failure {
                StateFailure::Fenced(epoch) => fenced_by = fenced_by.max(Some(epoch)),
                // The share coordinator deletes the state of a deleted topic.
                StateFailure::Error(ResponseError::UnknownTopicOrPartition)
                    if self.topics.image.topic(key.0).is_none() => {}
                StateFailure::Error(error) => drop(errors.insert(*key, error)),
            }
        }
        if let Ok(Some(update)) = self.open_share_group(id) {
            self.record_share_work(update, outcome, fenced_by, out);
        }
        match errors.first_key_value() {
            // No epoch is higher, so the attempt would fail again.
            None if fenced_by == Some(i32::MAX) => {
                self.release_share_waiters(id, &errors, out);
                self.back_off_share_work(id, now);
            }
            None => self.attempt_share_work(id, out),
            Some(((topic, partition), error)) => {
                self.release_share_waiters(id, &errors, out);
                if self.back_off_share_work(id, now) >= FAILURES_TO_WARN {
                    warn!(
                        group = %id, %topic, partition, %error, failed = errors.len(),
                        "cannot initialize or delete the state of share partitions; retrying"
                    );
                }
            }
        }
    }

    fn record_share_work(
        &mut self,
        mut update: Update,
        outcome: &Outcome,
        fenced_by: Option<i32>,
        out: &mut Effects<Self>,
    ) {
        let mut partitions = update.group.partitions().clone();
        let is_assignable = partitions.complete(outcome, &self.topics.image);
        if let Some(epoch) = fenced_by {
            partitions.state_epoch = partitions.state_epoch.max(epoch.saturating_add(1));
        }
        if partitions != *update.group.partitions() {
            update.push(Change::Detail(Some(partitions)));
        }
        // Differs from Kafka, where new partitions wait for `share.assignment.interval.ms`.
        if is_assignable
            && let Some(target) = update.group.target_epoch.filter(|it| it.timestamp_ms != 0)
        {
            update.push(Change::TargetEpoch(Some(TargetEpoch { timestamp_ms: 0, ..target })));
        }
        self.write_share_update(update, out);
    }

    /// Schedules the next attempt. Returns the number of failures in a row.
    fn back_off_share_work(&mut self, id: &Str, now: Now) -> u32 {
        let max = millis(self.settings.share(&self.topics.image).initialize_retry_interval_ms);
        let job = self.share_jobs.groups.entry(id.clone()).or_default();
        let backoff = Backoff::new(FIRST_BACKOFF, max).pause(job.failures);
        job.failures = job.failures.saturating_add(1);
        self.timers.set(retry_timer(id), now.monotonic + backoff);
        job.failures
    }

    fn release_share_waiters(
        &mut self,
        id: &str,
        errors: &BTreeMap<(TopicId, i32), ResponseError>,
        out: &mut Effects<Self>,
    ) {
        let Some(job) = self.share_jobs.groups.get_mut(id) else { return };
        let group = self.decided.shares.get(id);
        for token in job.waiters.drain(..) {
            let partitions = group.map_or(Partitions::NONE, |group| group.partitions().clone());
            let unfinished = Unfinished { partitions, errors: errors.clone() };
            out.reply(token, Response::AwaitShareState(unfinished));
        }
    }

    /// Follows a new image. Sessions and work start with the first one after a load, because it has
    /// the groups' configs and topics.
    pub(crate) fn share_image_changed(
        &mut self,
        before: Option<&Arc<MetadataImage>>,
        now: Now,
        out: &mut Effects<Self>,
    ) {
        if before.is_some_and(|before| before.has_same_topics(&self.topics.image)) {
            return;
        }
        for (id, group) in self.decided.shares.clone().iter() {
            if before.is_none() {
                self.start_share_sessions(id, group, now);
            }
            if group.partitions().has_work() {
                self.attempt_share_work(id, out);
            }
        }
    }

    /// Restores the timers after a rollback from the state `refused`.
    pub(crate) fn restore_share_groups(&mut self, refused: &ShareGroups, now: Now) {
        let mut unfinished: BTreeSet<Str> = self.share_jobs.groups.keys().cloned().collect();
        for (id, group) in self.decided.shares.clone().iter() {
            if refused.get(id).is_none_or(|refused| !Arc::ptr_eq(refused, group)) {
                self.start_share_sessions(id, group, now);
            }
            if group.partitions().has_work() {
                unfinished.insert(id.clone());
            }
        }
        for id in unfinished {
            if !self.timers.is_set(&retry_timer(&id)) {
                self.back_off_share_work(&id, now);
            }
        }
    }
}
