//! Membership in the workers' classic group: rebalances, heartbeats and the session's lease.
//!
//! Heartbeats continue during a rebalance, because tasks keep running through it. If none succeeds
//! for a session timeout, the coordinator may have given the tasks to others, so the worker
//! considers the group lost. Only a new plan ends that state.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use ottla_client::{
    ClientError, WireError,
    classic_member::{ClassicMember, JoinOutcome, Joined, Protocol},
};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    assignor::{Plan, Subscription},
    codec::{DecodeError, pack, unpack},
    shared::{Shared, backoff},
};

/// The heartbeat interval while a rebalance is expected, and after a failed heartbeat.
const FAST_HEARTBEAT: Duration = Duration::from_millis(100);

#[derive(Debug, thiserror::Error)]
enum JoinError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("a message of the group protocol {0}")]
    Message(#[from] DecodeError),
}

/// What the coordinator knows this worker by.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Session {
    member: String,
    generation: Option<i32>,
    is_joining: bool,
}

pub(super) struct Group {
    shared: Arc<Shared>,
    coordinator: ClassicMember,
    session: Mutex<Session>,
    /// The last generation whose heartbeat reported a rebalance.
    outdated: Mutex<Option<i32>>,
    rebalance_started: Notify,
}

impl Group {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        let protocol = Protocol {
            group: shared.settings.group_id.clone(),
            // Differs from Kafka: the coordinator rejects a JVM worker, whose type is `connect`.
            protocol_type: "ottla-connect",
            name: "cooperative",
            session_timeout: shared.settings.session_timeout,
            rebalance_timeout: shared.settings.rebalance_timeout,
        };
        Self {
            coordinator: ClassicMember::new(shared.client.clone(), protocol),
            shared,
            session: Mutex::default(),
            outdated: Mutex::default(),
            rebalance_started: Notify::new(),
        }
    }

    pub(super) async fn run(self: Arc<Self>) {
        tokio::join!(self.rebalance(), self.send_heartbeats(), self.expire_lease());
    }

    /// Call it after [`Self::run`] has been cancelled.
    pub(super) async fn leave(&self) {
        self.shared.state.send_modify(|state| state.member = None);
        let member = std::mem::take(&mut *self.session.lock()).member;
        if member.is_empty() {
            return;
        }
        let left = timeout(Duration::from_secs(2), self.coordinator.leave(&member)).await;
        if !matches!(left, Ok(Ok(()))) {
            tracing::warn!(
                "cannot leave the group; the other workers wait for the session to expire"
            );
        }
    }

    async fn rebalance(&self) {
        let mut received = Instant::now();
        let mut failures = 0;
        for attempt in 0..=u64::MAX {
            self.session.lock().is_joining = true;
            match self.join(attempt, received).await {
                Ok(()) => {
                    (received, failures) = (Instant::now(), 0);
                    self.session.lock().is_joining = false;
                    self.shared.heartbeat_now.notify_one();
                    self.wait_for_rebalance(received).await;
                }
                Err(error) => {
                    failures += u32::from(self.handle_join_error(&error));
                    sleep(backoff(failures, Duration::from_secs(2))).await;
                }
            }
        }
    }

    async fn wait_for_rebalance(&self, received: Instant) {
        let mut changes = self.shared.state.subscribe();
        loop {
            let age = received.elapsed();
            let (is_needed, generation, expiry) = self.shared.read(|state| {
                let expiry = state.plan.expiry().filter(|expiry| *expiry > age);
                (state.needs_rebalance(age), state.plan.generation, expiry)
            });
            if is_needed || self.outdated.lock().take() == Some(generation) {
                return;
            }
            tokio::select! {
                _ = changes.changed() => {}
                () = self.rebalance_started.notified() => {}
                () = sleep(expiry.unwrap_or(age) - age), if expiry.is_some() => {}
            }
        }
    }

    async fn join(&self, attempt: u64, received: Instant) -> Result<(), JoinError> {
        let shared = &self.shared;
        let metadata = pack(&shared.read(|state| state.subscription(&shared.settings, attempt)));
        let member = self.session.lock().member.clone();
        let mut outcome = self.coordinator.join(&member, metadata.clone()).await?;
        if let JoinOutcome::MemberIdRequired(member) = &outcome {
            self.session.lock().member.clone_from(member);
            outcome = self.coordinator.join(member, metadata).await?;
        }
        let JoinOutcome::Joined(joined) = outcome else {
            return Err(DecodeError::Malformed.into());
        };
        let (member, generation) = (joined.member.clone(), Some(joined.generation));
        *self.session.lock() = Session { member, generation, is_joining: true };

        let is_leader = joined.leader == joined.member;
        let assignments = if is_leader { self.assign(&joined, received).await } else { Vec::new() };
        let sent = Instant::now();
        let plan: Plan = unpack(&self.coordinator.sync(&joined, assignments).await?)?;
        let share = plan.shares.get(&joined.member).ok_or(DecodeError::Malformed)?;
        tracing::info!(
            generation = joined.generation,
            is_leader,
            workers = plan.shares.len(),
            tasks = share.tasks.len(),
            revoked = share.revoked.len(),
            "joined the group"
        );
        self.renew_lease(sent);
        shared.state.send_modify(|state| {
            (state.plan, state.member, state.join_error) = (plan, Some(joined.member), None);
        });
        Ok(())
    }

    async fn assign(&self, joined: &Joined, received: Instant) -> Vec<(String, Bytes)> {
        let shared = &self.shared;
        // A plan from old configs is safe. A member that has read further starts another rebalance.
        let _ = timeout(shared.settings.session_timeout / 2, shared.refresh()).await;
        let mut members = BTreeMap::<String, Subscription>::new();
        for (member, metadata) in &joined.members {
            match unpack(metadata) {
                Ok(subscription) => drop(members.insert(member.clone(), subscription)),
                Err(error) => {
                    tracing::warn!(member, "ignoring a member whose subscription {error}");
                }
            }
        }
        let (leader, age) = ((&*joined.member, joined.generation), received.elapsed());
        let plan =
            pack(&shared.read(|state| state.assign(&shared.settings, leader, &members, age)));
        joined.members.iter().map(|(member, _)| (member.clone(), plan.clone())).collect()
    }

    /// Returns whether the error is a failure, and not a normal part of rebalancing.
    fn handle_join_error(&self, error: &JoinError) -> bool {
        let code = match error {
            JoinError::Client(error) => error.wire(),
            JoinError::Message(_) => None,
        };
        let advice = match code {
            Some(WireError::RebalanceInProgress | WireError::IllegalGeneration) => return false,
            Some(WireError::UnknownMemberId) => {
                *self.session.lock() = Session::default();
                self.lose_group("the coordinator removed this worker");
                return false;
            }
            Some(WireError::InconsistentGroupProtocol) => {
                "; Kafka Connect workers or consumers use this group, so set another group.id"
            }
            Some(WireError::InvalidSessionTimeout) => {
                "; set session.timeout.ms within the brokers' group.min.session.timeout.ms and \
                 group.max.session.timeout.ms"
            }
            _ => "",
        };
        let group = &self.shared.settings.group_id;
        let message = format!("cannot join group '{group}': {error}{advice}");
        self.shared.state.send_if_modified(|state| {
            let is_new = state.join_error.as_ref() != Some(&message);
            if is_new {
                tracing::warn!("{message}");
            }
            state.join_error = Some(message);
            is_new
        });
        true
    }

    async fn send_heartbeats(&self) {
        let interval = self.shared.settings.heartbeat_interval;
        let mut has_failed = false;
        loop {
            let is_urgent = has_failed
                || self.shared.read(|state| state.member.is_some() && state.plan.is_revoking());
            let wait = if is_urgent { FAST_HEARTBEAT.min(interval) } else { interval };
            let _ = timeout(wait, self.shared.heartbeat_now.notified()).await;
            has_failed =
                !self.heartbeat().await && self.shared.read(|state| state.member.is_some());
        }
    }

    /// Returns whether the coordinator accepted it.
    async fn heartbeat(&self) -> bool {
        let (session, sent) = (self.session.lock().clone(), Instant::now());
        let Some(generation) = session.generation else { return false };
        let result = self.coordinator.heartbeat(&session.member, generation).await;
        let is_same_session = *self.session.lock() == session;
        match result.map_err(|error| error.wire()) {
            Ok(()) => {}
            Err(Some(WireError::RebalanceInProgress)) => {
                *self.outdated.lock() = Some(generation);
                self.rebalance_started.notify_one();
            }
            // While joining, the generation may have advanced with this worker in it.
            Err(Some(WireError::IllegalGeneration)) if session.is_joining => return false,
            Err(Some(WireError::IllegalGeneration | WireError::UnknownMemberId)) => {
                if is_same_session {
                    self.lose_group("the coordinator removed this worker");
                }
                return false;
            }
            Err(_) => return false,
        }
        self.renew_lease(sent);
        true
    }

    fn renew_lease(&self, sent: Instant) {
        self.shared.confirmed.send_modify(|confirmed| *confirmed = sent.max(*confirmed));
    }

    async fn expire_lease(&self) {
        let end = || *self.shared.confirmed.borrow() + self.shared.settings.session_timeout;
        loop {
            self.shared.until(|state| state.member.is_some()).await;
            sleep_until(end()).await;
            if end() <= Instant::now() {
                self.lose_group("no heartbeat succeeded within session.timeout.ms");
            }
        }
    }

    fn lose_group(&self, reason: &str) {
        if self.shared.state.send_if_modified(|state| state.member.take().is_some()) {
            tracing::warn!("stopping all tasks and rejoining the group, because {reason}");
        }
    }
}
