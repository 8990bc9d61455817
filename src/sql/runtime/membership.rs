//! A server's membership in a query's consumer group: joining, assigning, heartbeats and leaving.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use ottla_client::{
    Client, ClientError, GroupMetadata, Partition, Retry, WireError,
    classic_member::{ClassicMember, JoinOutcome, Joined, Protocol},
    decode_assignment, encode_assignment,
};
use ottla_core::base::Clock;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{
    TaskId,
    assignor::{self, Claims},
    compute::Background,
    errors::{self, During as _},
    layout::Layout,
};
use crate::model::{Error, Result};

const REBALANCE_TIMEOUT: Duration = Duration::from_secs(60);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// What the heartbeats of the current generation have found.
#[derive(Debug, Clone, Default)]
pub(super) struct Liveness {
    pub(super) must_rejoin: bool,
    /// Why other members may already own this one's tasks.
    pub(super) lost: Option<Error>,
    /// The wall time at which the member last certainly owned its tasks.
    pub(super) confirmed_ms: i64,
}

pub(super) struct Membership {
    client: Client,
    clock: Arc<dyn Clock>,
    protocol: Protocol,
    requests: Arc<ClassicMember>,
    member: String,
    generation: i32,
    owned: BTreeSet<TaskId>,
    pub(super) liveness: watch::Receiver<Liveness>,
    heartbeats: Option<Background>,
}

impl Membership {
    pub(super) fn new(
        client: Client,
        group: String,
        session_timeout: Duration,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let protocol = Protocol {
            group,
            protocol_type: "consumer",
            name: "ottla-sql",
            session_timeout,
            rebalance_timeout: REBALANCE_TIMEOUT,
        };
        Self {
            requests: Arc::new(ClassicMember::new(client.clone(), protocol.clone())),
            client,
            clock,
            protocol,
            member: String::new(),
            generation: -1,
            owned: BTreeSet::new(),
            liveness: watch::channel(Liveness::default()).1,
            heartbeats: None,
        }
    }

    /// It applies from the next join.
    pub(super) fn set_session_timeout(&mut self, session_timeout: Duration) {
        if session_timeout != self.protocol.session_timeout {
            self.protocol.session_timeout = session_timeout;
            self.requests =
                Arc::new(ClassicMember::new(self.client.clone(), self.protocol.clone()));
        }
    }

    pub(super) fn metadata(&self) -> GroupMetadata {
        let mut metadata = GroupMetadata::standalone(&self.protocol.group);
        (metadata.generation, metadata.member) = (self.generation, self.member.clone());
        metadata
    }

    /// Stops the heartbeats and forgets their findings. The member ID stays for the next join.
    pub(super) fn suspend(&mut self) {
        (self.heartbeats, self.liveness) = (None, watch::channel(Liveness::default()).1);
    }

    /// Returns this member's tasks. `stored` are the tasks that have local state.
    pub(super) async fn join(
        &mut self,
        layout: &Layout,
        stored: BTreeSet<TaskId>,
    ) -> Result<Vec<TaskId>> {
        self.suspend();
        let topics = layout.stages.iter().flat_map(|stage| &stage.inputs).map(|topic| &*topic.name);
        let subscription =
            Claims { owned: self.owned.clone(), stored }.encode(&topics.collect::<Vec<_>>());
        let deadline = self.client.deadline() + REBALANCE_TIMEOUT;
        let mut retry = Retry::new(&self.client, deadline);
        let assignment = loop {
            let error = match self.try_join(layout, subscription.clone()).await {
                Ok(Some(assignment)) => break assignment,
                Ok(None) if Instant::now() < deadline => continue,
                Ok(None) => {
                    return Err(Error::retriable("the group coordinator accepts no member ID"));
                }
                Err(error) => error,
            };
            match error.wire() {
                Some(WireError::UnknownMemberId) if Instant::now() < deadline => {
                    self.member.clear();
                }
                Some(WireError::RebalanceInProgress | WireError::IllegalGeneration)
                    if Instant::now() < deadline => {}
                _ => retry.again(error).await.during("join the query's group")?,
            }
        };
        let (sender, liveness) = watch::channel(Liveness::default());
        let heartbeats = Heartbeats {
            requests: Arc::clone(&self.requests),
            member: self.metadata(),
            session_timeout: self.protocol.session_timeout,
            clock: Arc::clone(&self.clock),
            liveness: sender,
        };
        (self.liveness, self.heartbeats) = (liveness, Some(Background::spawn(heartbeats.run())));
        let tasks = tasks_of(layout, &assignment).ok_or_else(|| {
            Error::fatal(format_args!(
                "the assignment of group {} does not match the query; remove the group's other \
                 consumers, and run the same version on all servers",
                self.protocol.group
            ))
        })?;
        self.owned = tasks.iter().copied().collect();
        Ok(tasks)
    }

    /// `None` if the coordinator has only issued a member ID.
    async fn try_join(
        &mut self,
        layout: &Layout,
        subscription: Bytes,
    ) -> Result<Option<Bytes>, ClientError> {
        let joined = match self.requests.join(&self.member, subscription).await? {
            JoinOutcome::MemberIdRequired(member) => {
                self.member = member;
                return Ok(None);
            }
            JoinOutcome::Joined(joined) => joined,
        };
        (self.member, self.generation) = (joined.member.clone(), joined.generation);
        self.requests.sync(&joined, assignments(layout, &joined)).await.map(Some)
    }

    /// Lets the other members take over without waiting for the session timeout.
    pub(super) async fn leave(&mut self) {
        self.suspend();
        self.owned.clear();
        if self.member.is_empty() {
            return;
        }
        let attempts = async {
            while self.requests.leave(&self.member).await.is_err_and(|error| error.is_retriable()) {
                sleep(Duration::from_millis(100)).await;
            }
        };
        if timeout(LEAVE_TIMEOUT, attempts).await.is_ok() {
            self.member.clear();
        }
    }
}

/// Empty unless this member is the leader.
fn assignments(layout: &Layout, joined: &Joined) -> Vec<(String, Bytes)> {
    let mut members: Vec<_> = joined.members.iter().collect();
    members.sort_unstable();
    let claims: Vec<_> =
        members.iter().map(|(_, it)| Claims::decode(it).unwrap_or_default()).collect();
    let stages: Vec<i32> = layout.stages.iter().map(|stage| stage.partitions).collect();
    let assigned = members.into_iter().zip(assignor::assign(&stages, &claims));
    let encoded = assigned.map(|((member, _), tasks)| {
        let partitions: Vec<_> = tasks.into_iter().flat_map(|task| layout.inputs(task)).collect();
        (member.clone(), encode_assignment(&partitions))
    });
    encoded.collect()
}

/// `None` unless the assignment consists of whole tasks.
fn tasks_of(layout: &Layout, assignment: &[u8]) -> Option<Vec<TaskId>> {
    let mut partitions: BTreeSet<Partition> = decode_assignment(assignment)?.into_iter().collect();
    let mut tasks = Vec::new();
    for (stage, topics) in layout.stages.iter().enumerate() {
        for task in (0..topics.partitions).map(|partition| TaskId { stage, partition }) {
            match layout.inputs(task).filter(|partition| partitions.remove(partition)).count() {
                0 => {}
                count if count == topics.inputs.len() => tasks.push(task),
                _ => return None,
            }
        }
    }
    partitions.is_empty().then_some(tasks)
}

struct Heartbeats {
    requests: Arc<ClassicMember>,
    member: GroupMetadata,
    session_timeout: Duration,
    clock: Arc<dyn Clock>,
    liveness: watch::Sender<Liveness>,
}

impl Heartbeats {
    /// Continues during a rebalance, so that the member has time for its last commit.
    async fn run(self) {
        let interval =
            (self.session_timeout / 20).clamp(Duration::from_millis(10), Duration::from_secs(1));
        let mut accepted_at = Instant::now();
        let error = loop {
            sleep(interval).await;
            let sent_ms = self.clock.wall_ms();
            let result = self.requests.heartbeat(&self.member.member, self.member.generation).await;
            match result {
                Ok(()) => drop(self.liveness.send_if_modified(|liveness| {
                    liveness.confirmed_ms = sent_ms;
                    false
                })),
                Err(error) if error.wire() == Some(WireError::RebalanceInProgress) => {
                    self.liveness.send_modify(|liveness| liveness.must_rejoin = true);
                }
                Err(error)
                    if error.is_retriable() && accepted_at.elapsed() < self.session_timeout =>
                {
                    continue;
                }
                Err(error) => break error,
            }
            accepted_at = Instant::now();
        };
        let error =
            errors::client(&error).context("this server lost its membership in the query's group");
        self.liveness.send_modify(|liveness| liveness.lost = Some(error));
    }
}
