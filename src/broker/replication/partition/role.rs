//! A replica's roles, and the transitions between them.

use std::{collections::BTreeMap, sync::Arc};

use ottla_core::{
    base::{BrokerEpoch, LeaderEpoch, NodeId, Planted},
    config::TopicConfig,
    link::MirrorPartition,
};
use parking_lot::MutexGuard;
use tracing::warn;

use super::{
    Inner, Partition, ReplicaStorage, Shared,
    following::Following,
    leading::{Leading, Throttling},
};
use crate::{
    Bug,
    leader::{self, IsrChange, Leader, LeaderConfig, Registration},
    rejections::IN_FLIGHT_MS,
    subscription::Refusal,
    tail::Tail,
};

/// What a replica does.
#[derive(Debug)]
pub(super) enum Role {
    Idle,
    Leading(Box<Leading>),
    Following(Box<Following>),
}

impl Role {
    pub(super) fn leader(&self) -> Option<&Leader> {
        match self {
            Self::Leading(leading) => Some(&leading.core),
            Self::Idle | Self::Following(_) => None,
        }
    }

    /// The epoch in which it leads or follows.
    pub(super) fn leader_epoch(&self) -> Option<LeaderEpoch> {
        match self {
            Self::Idle => None,
            Self::Leading(leading) => Some(leading.core.leader_epoch()),
            Self::Following(following) => Some(following.core.leader_epoch()),
        }
    }
}

/// What the metadata gives a replica to do.
#[derive(Debug, Clone)]
pub(crate) enum Assignment {
    /// Nothing: the partition is leaderless, or this process is not registered yet.
    Rest,
    /// Lead. The balancer is adding those that are named.
    Lead(Registration, Vec<NodeId>),
    /// Follow.
    Follow {
        leader: NodeId,
        leader_epoch: LeaderEpoch,
        /// The registration of this process.
        broker_epoch: BrokerEpoch,
    },
}

impl Partition {
    /// Applies the role, the mirror state and the configuration of one metadata image.
    pub(crate) fn assign_with(
        self: &Arc<Self>,
        assignment: Assignment,
        mirror: Option<MirrorPartition>,
        config: Arc<TopicConfig>,
    ) {
        let mut inner = self.state.lock();
        self.configure(&mut inner, config);
        if inner.mirror.as_deref() != mirror.as_ref() {
            // Also if this node stays the leader: a truncation may discard the waiting writes.
            inner.retire(&self.storage, &self.shared);
            inner.appends.fail_pending(self.storage.destination(), &self.shared);
            inner.mirror = mirror.map(Box::new);
        }
        // A waiting role is from an older image. The new assignment must replace it, or it would
        // start later and undo this one.
        let assignment = if inner.next_role.is_some() {
            assignment
        } else {
            match self.go_on(&mut inner, assignment) {
                Some(assignment) => assignment,
                None => return self.follow_on(inner),
            }
        };
        // The old role ends immediately, so that clients and followers turn to the new leader. Only
        // the new role waits for the log's writer.
        if !inner.leads_on(&assignment) {
            if inner.role.leader().is_some_and(Leader::resigns_as_slow) {
                self.shared.report_isr_change(&self.storage, self.shared.node, IsrChange::Slow);
            }
            inner.retire(&self.storage, &self.shared);
        }
        inner.next_role = Some(assignment);
        self.change_role(inner);
    }

    fn configure(self: &Arc<Self>, inner: &mut Inner, config: Arc<TopicConfig>) {
        let former = std::mem::replace(&mut inner.config, config);
        if former.flush_ms != inner.config.flush_ms {
            inner.flusher.cancel_timer();
            // The unflushed records may be older than the new `flush.ms`.
            if self.log().log_end_offset() > inner.flushed {
                inner.flusher.start(self);
            }
        }
        match &mut inner.role {
            Role::Idle => {}
            // `flush.messages` decides how much of its log the leader counts as acknowledged.
            Role::Leading(_) => self.count_own(inner),
            Role::Following(following) => {
                following.core.set_flush_messages(inner.config.flush_messages);
            }
        }
    }

    /// Applies an assignment that continues the current role. Returns one that needs a new role.
    fn go_on(self: &Arc<Self>, inner: &mut Inner, assignment: Assignment) -> Option<Assignment> {
        let now_ms = self.shared.now_ms();
        match (&mut inner.role, assignment) {
            (Role::Idle, Assignment::Rest) => None,
            (Role::Leading(leading), Assignment::Lead(registration, balanced))
                if leading.core.leader_epoch() == registration.leader_epoch =>
            {
                leading.throttling.balanced = balanced;
                leading.core.set_adding(&inner.standing.adding);
                for (node, change) in leading.core.isr_changes(&registration) {
                    self.shared.report_isr_change(&self.storage, node, change);
                }
                leading.core.handle_registration(registration, now_ms);
                self.lead_on(inner);
                None
            }
            (
                Role::Following(following),
                Assignment::Follow { leader, leader_epoch, broker_epoch },
            ) if following.leader == leader && following.broker_epoch == broker_epoch => {
                following.core.handle_leader(leader_epoch, now_ms);
                None
            }
            (_, assignment) => Some(assignment),
        }
    }

    /// Takes up the next role, if there is one and nobody writes.
    pub(super) fn change_role(self: &Arc<Self>, mut inner: MutexGuard<'_, Inner>) {
        if !inner.writing {
            if let Some(mirror) = inner.unprepared_mirror(&self.storage).filter(|_| !inner.held) {
                return self.prepare_mirror(inner, mirror);
            }
            self.take_up_role(&mut inner);
        }
        self.follow_on(inner);
    }

    /// Starts the next role, if there is one and the log is ready for it. No other writer may run.
    pub(super) fn take_up_role(self: &Arc<Self>, inner: &mut Inner) {
        if inner.held || inner.unprepared_mirror(&self.storage).is_some() {
            return;
        }
        let Some(assignment) = inner.next_role.take() else { return };
        if inner.leads_on(&assignment) {
            inner.end_role();
        } else {
            inner.retire(&self.storage, &self.shared);
        }
        self.begin(inner, assignment);
        // After `begin`, so that subscriptions that waited for this epoch find its leader.
        self.answer_early(inner);
        inner.fetches.handle_change();
    }

    fn begin(self: &Arc<Self>, inner: &mut Inner, assignment: Assignment) {
        let now_ms = self.shared.now_ms();
        match assignment {
            Assignment::Rest => {}
            Assignment::Lead(registration, balanced) => {
                self.shared.metrics.leaderships.increment(1);
                // A new partition has no previous leader, although it starts above leader epoch 0
                // if its topic was re-created.
                if registration.leader_epoch > LeaderEpoch(0) && registration.partition_epoch.0 > 0
                {
                    inner.new_leader_until_ms = now_ms + IN_FLIGHT_MS;
                }
                // A replica that was always the only one is complete unless it lost its tail or disk.
                let may_lack_records =
                    std::mem::take(&mut inner.may_lack_records) || self.log().lost_tail().is_some();
                if registration.recovering && (registration.replicas.len() > 1 || may_lack_records)
                {
                    self.shared.metrics.unclean_leaderships.increment(1);
                    let log = self.log();
                    let epoch = registration.leader_epoch;
                    let log = log.name();
                    warn!(
                        log, %epoch,
                        "became leader through an unclean election: acknowledged records may be \
                         lost"
                    );
                }
                self.log().page_cache().set_unread(false);
                // No other writer runs, so the epoch starts exactly at the end that is read below.
                self.log().epochs().assign(registration.leader_epoch);
                let end = self.log().log_end_offset();
                // The records of earlier leaders are kept. They commit once the whole ISR is known
                // to hold them. That includes this replica, whose own offset `count_own` sets
                // below.
                let start = leader::Start {
                    log_end_offset: end,
                    acknowledged: self.log().local_start_offset(),
                    high_watermark: inner.high_watermark.max(self.log().local_start_offset()),
                };
                let mut config = LeaderConfig::new(self.shared.node);
                config.bug = Planted::of_process(&Bug::ALL);
                config.replica_lag_time_max_ms = self.shared.replica_lag_time_max_ms;
                inner.flushed = self.log().flushed_offset();
                let mut core = Leader::new(config, registration, start, now_ms);
                core.set_slow_policy(*self.shared.slow_policy.lock());
                core.set_adding(&inner.standing.adding);
                // The previous leader may have acknowledged a deletion up to here, so no follower
                // may join the ISR without it.
                core.handle_log_start(self.log().log_start_offset());
                inner.role = Role::Leading(Box::new(Leading {
                    core,
                    subscribers: BTreeMap::new(),
                    tail: Tail::new(self.shared.tails.clone()),
                    throttling: Throttling { id: self.id(), leader: self.shared.node, balanced },
                    timed: None,
                }));
                self.count_own(inner);
            }
            Assignment::Follow { leader, leader_epoch, broker_epoch } => {
                inner.may_lack_records = true;
                inner.follow(&self.storage, leader, leader_epoch, broker_epoch, now_ms);
            }
        }
    }

    /// Stops leading and following.
    pub(crate) fn rest(self: &Arc<Self>) {
        let mut inner = self.state.lock();
        inner.retire(&self.storage, &self.shared);
        // Either way this discards a role that was waiting for the writer.
        inner.next_role = (inner.writing || inner.held).then_some(Assignment::Rest);
    }
}

impl Shared {
    fn report_isr_change(&self, storage: &ReplicaStorage, node: NodeId, change: IsrChange) {
        let Self { metrics, isr_log, .. } = self;
        let joined = change == IsrChange::Joined;
        let counter = if joined { &metrics.isr_expands } else { &metrics.isr_shrinks };
        counter.increment(1);
        isr_log.record(node, change, storage.topic(), storage.id().partition);
    }
}

impl Inner {
    /// Whether it leads, but has resigned, or has lost both the controller and an ISR member.
    pub(super) fn is_cut_off(&self, shared: &Shared) -> bool {
        self.role.leader().is_some_and(|leader| {
            leader.has_resigned() || (shared.is_out_of_touch() && leader.misses_replica())
        })
    }

    /// Whether a leader continues in a new epoch: after a replica was removed, or after leaderships
    /// of other nodes that it never learned of. Its log is not truncated, so writes keep waiting.
    const fn leads_on(&self, next: &Assignment) -> bool {
        matches!((&self.role, next), (Role::Leading(_), Assignment::Lead(..)))
    }

    fn end_role(&mut self) {
        match std::mem::replace(&mut self.role, Role::Idle) {
            Role::Idle => {}
            Role::Leading(leading) => {
                for (session, stream) in leading.subscriptions() {
                    stream.close(session, Refusal::NotLeader);
                }
            }
            Role::Following(following) => following.end(),
        }
    }

    /// Ends the role, and fails the requests that wait for it.
    pub(super) fn retire(&mut self, storage: &ReplicaStorage, shared: &Shared) {
        self.end_role();
        self.writes.fail(&storage.not_leader_error());
        self.fail_hung(storage, shared);
        self.deletions.fail();
        self.fetches.handle_change();
    }
}
