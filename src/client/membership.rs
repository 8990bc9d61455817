//! Membership of a classic consumer group: joining, the leader's share-out, heartbeats, leaving.
//!
//! Joining is driven by the consumer, heartbeats by a task of their own, which only ever raises the
//! flag that says the consumer has to join again.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt as _, Shared};
use kafka_protocol::messages::ApiKey;
use tokio::{
    sync::Notify,
    task::AbortHandle,
    time::{Instant, sleep, timeout},
};

use super::wire::Error as WireError;
use super::{
    assignment::{
        Assignor, decode_assignment, decode_subscription, encode_assignment, encode_subscription,
    },
    classic_member::{JoinOutcome, Joined, Protocol},
    classic_requests::{Requests, Route},
    cluster::{Client, Lane, Target},
    error::ClientError,
    offsets::{GroupMetadata, Partition},
    retrying,
};

/// How often the leader of a group looks whether there are other partitions than it shared out.
const LOOK: Duration = Duration::from_secs(10);

/// How long leaving waits for the member ID of a cancelled join.
const MEMBER_ID_TIMEOUT: Duration = Duration::from_secs(5);
/// How often leaving tries to reach the coordinator.
const LEAVE_ATTEMPTS: u32 = 3;

type JoinRequest = Shared<BoxFuture<'static, Result<Arc<JoinOutcome>, ClientError>>>;

/// How a consumer takes part in a group.
#[derive(Debug, Clone)]
pub struct GroupConfig {
    /// The group.
    pub group: String,
    /// A name of its own, so that a restart does not cause a rebalance.
    pub instance: Option<String>,
    /// How partitions are shared out.
    pub assignor: Assignor,
    /// After how long without a heartbeat the member counts as dead.
    pub session_timeout: Duration,
    /// How long a rebalance waits for members to join again.
    pub rebalance_timeout: Duration,
    /// How often the member says that it lives.
    pub heartbeat_interval: Duration,
    /// How often positions are committed; never by themselves where none.
    pub auto_commit: Option<Duration>,
}

impl GroupConfig {
    /// Kafka's defaults for `group`.
    #[must_use]
    pub fn new(group: impl Into<String>) -> Self {
        Self {
            group: group.into(),
            instance: None,
            assignor: Assignor::Range,
            session_timeout: Duration::from_secs(45),
            rebalance_timeout: Duration::from_secs(60),
            heartbeat_interval: Duration::from_secs(3),
            auto_commit: Some(Duration::from_secs(5)),
        }
    }
}

/// What the heartbeats found out.
#[derive(Debug, Default)]
pub(crate) struct Signal {
    rejoin: AtomicBool,
    /// Whether what the member held is no longer its own.
    lost: AtomicBool,
    changed: Notify,
}

impl Signal {
    pub(crate) fn wants_rejoin(&self) -> bool {
        self.rejoin.load(Ordering::Acquire)
    }

    pub(crate) async fn raised(&self) {
        while !self.wants_rejoin() {
            self.changed.notified().await;
        }
    }

    pub(crate) fn raise(&self, lost: bool) {
        self.lost.fetch_or(lost, Ordering::AcqRel);
        self.rejoin.store(true, Ordering::Release);
        self.changed.notify_one();
    }
}

/// One member.
#[derive(Debug)]
pub(crate) struct Membership {
    client: Client,
    config: GroupConfig,
    requests: Requests,
    topics: Vec<Arc<str>>,
    lane: Lane,
    coordinator: Option<i32>,
    member: String,
    generation: i32,
    /// What it shared out as the group's leader.
    shared_out: Option<Partitions>,
    signal: Arc<Signal>,
    heartbeats: Option<AbortHandle>,
    /// A JoinGroup without a member ID whose response is outstanding. It outlives a cancelled
    /// poll, because the coordinator delays rebalances until the ID that it returns joins or leaves.
    first_join: Option<JoinRequest>,
    /// Whether heartbeats continue until the member joins again.
    pub(crate) heartbeats_until_rejoin: bool,
}

/// How many partitions topics have. Those that do not exist, or not yet, have none.
type Partitions = BTreeMap<Arc<str>, i32>;

async fn partitions(client: &Client, topics: &[Arc<str>]) -> Result<Partitions, ClientError> {
    let names: Vec<&str> = topics.iter().map(|topic| &**topic).collect();
    client.refresh(&names, false).await?;
    let view = client.view();
    let count = |topic: &Arc<str>| {
        let found = view.topic(topic).map_or(0, |found| found.partitions.len());
        (Arc::clone(topic), i32::try_from(found).unwrap_or(0))
    };
    Ok(topics.iter().map(count).collect())
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.stop_heartbeats();
    }
}

impl Membership {
    pub(crate) fn new(client: Client, config: GroupConfig, topics: Vec<Arc<str>>) -> Self {
        let signal = Arc::new(Signal::default());
        signal.rejoin.store(true, Ordering::Release);
        let protocol = Protocol {
            group: config.group.clone(),
            protocol_type: "consumer",
            name: config.assignor.name(),
            session_timeout: config.session_timeout,
            rebalance_timeout: config.rebalance_timeout,
        };
        Self {
            requests: Requests::new(protocol, config.instance.as_deref()),
            lane: client.lane(),
            client,
            config,
            topics,
            coordinator: None,
            member: String::new(),
            generation: -1,
            shared_out: None,
            signal,
            heartbeats: None,
            first_join: None,
            heartbeats_until_rejoin: false,
        }
    }

    pub(crate) fn signal(&self) -> Arc<Signal> {
        Arc::clone(&self.signal)
    }

    pub(crate) const fn config(&self) -> &GroupConfig {
        &self.config
    }

    /// Whether what the member held until now may still be committed.
    pub(crate) fn holds_assignment(&self) -> bool {
        self.generation >= 0 && !self.signal.lost.load(Ordering::Acquire)
    }

    pub(crate) fn metadata(&self) -> GroupMetadata {
        GroupMetadata {
            group: self.config.group.clone(),
            generation: self.generation,
            member: self.member.clone(),
            instance: self.config.instance.clone(),
        }
    }

    fn stop_heartbeats(&mut self) {
        if let Some(task) = self.heartbeats.take() {
            task.abort();
        }
    }

    /// Joins the group, or joins it again, and returns what the member is given. Tries until that
    /// works or fails for good; the group's other members may take their time.
    pub(crate) async fn join(&mut self) -> Result<Vec<Partition>, ClientError> {
        self.stop_heartbeats();
        let client = self.client.clone();
        let deadline = client.deadline() + self.config.rebalance_timeout;
        let assigned = retrying!(client, deadline, async {
            let joined = self.join_once().await;
            joined.map_err(|error| self.digest(error))
        })?;
        self.signal.lost.store(false, Ordering::Release);
        self.signal.rejoin.store(false, Ordering::Release);
        self.start_heartbeats();
        Ok(assigned)
    }

    /// Draws the consequences of an error; those that joining again mends become retriable.
    fn digest(&mut self, error: ClientError) -> ClientError {
        match error.wire() {
            Some(WireError::UnknownMemberId) => self.member.clear(),
            Some(WireError::IllegalGeneration) => self.generation = -1,
            Some(WireError::MemberIdRequired | WireError::RebalanceInProgress) => {}
            _ => {
                if error.is_retriable() {
                    self.coordinator = None;
                }
                return error;
            }
        }
        let subject: Arc<str> = self.config.group.as_str().into();
        ClientError::Missing { api: ApiKey::JoinGroup.into(), subject }
    }

    async fn coordinator(&mut self) -> Result<i32, ClientError> {
        match self.coordinator {
            Some(node) => Ok(node),
            None => {
                let node = self.client.coordinator(&self.config.group).await?;
                self.coordinator = Some(node);
                Ok(node)
            }
        }
    }

    async fn join_once(&mut self) -> Result<Vec<Partition>, ClientError> {
        let node = self.coordinator().await?;
        let request = self.first_join.take().unwrap_or_else(|| self.join_request(node));
        self.first_join = self.member.is_empty().then(|| request.clone());
        let outcome = request.await;
        self.first_join = None;
        let mut outcome = outcome?;
        if let JoinOutcome::MemberIdRequired(member) = &*outcome {
            self.member.clone_from(member);
            outcome = self.join_request(node).await?;
        }
        let group = self.config.group.clone();
        let JoinOutcome::Joined(joined) = &*outcome else {
            let error = WireError::MemberIdRequired;
            return Err(ClientError::refused(ApiKey::JoinGroup, group, error, None));
        };
        (self.member, self.generation) = (joined.member.clone(), joined.generation);
        self.shared_out = None;
        let must_assign = joined.leader == joined.member && !joined.members.is_empty();
        let shares = if must_assign { self.share_out(joined).await? } else { Vec::new() };
        let assignment = self.requests.sync(self.rebalance_route(node), joined, shares).await?;
        decode_assignment(&assignment).ok_or(ClientError::ForeignAssignment { group: group.into() })
    }

    fn rebalance_route(&self, node: i32) -> Route {
        let within = self.config.rebalance_timeout + self.client.config().request_timeout;
        Route::new(&self.client, Target::Node(node), self.lane, within)
    }

    fn join_request(&self, node: i32) -> JoinRequest {
        let (requests, member) = (self.requests.clone(), self.member.clone());
        let (route, metadata) = (self.rebalance_route(node), encode_subscription(&self.topics));
        async move { requests.join(route, &member, metadata).await.map(Arc::new) }.boxed().shared()
    }

    /// As the leader of the group, decides who gets what.
    async fn share_out(&mut self, joined: &Joined) -> Result<Vec<(String, Bytes)>, ClientError> {
        let members: BTreeMap<String, Vec<Arc<str>>> = (joined.members.iter())
            .map(|(id, metadata)| (id.clone(), decode_subscription(metadata).unwrap_or_default()))
            .collect();
        let mut topics: Vec<Arc<str>> = members.values().flatten().map(Arc::clone).collect();
        topics.sort_unstable();
        topics.dedup();
        let partitions = partitions(&self.client, &topics).await?;
        let shares = self.config.assignor.assign(&members, &partitions);
        self.shared_out = Some(partitions);
        Ok(shares.into_iter().map(|(member, share)| (member, encode_assignment(&share))).collect())
    }

    fn start_heartbeats(&mut self) {
        let Some(coordinator) = self.coordinator else { return };
        let (mut heartbeats, signal) = (self.heartbeats_to(coordinator), self.signal());
        let continues = self.heartbeats_until_rejoin;
        let task = async move {
            loop {
                let is_lost = heartbeats.go_on().await;
                signal.raise(is_lost);
                if is_lost || !continues {
                    return;
                }
                heartbeats.shared_out = None;
            }
        };
        self.heartbeats = Some(tokio::spawn(task).abort_handle());
    }

    fn heartbeats_to(&self, coordinator: i32) -> Heartbeats {
        Heartbeats {
            client: self.client.clone(),
            lane: self.lane,
            config: self.config.clone(),
            coordinator,
            requests: self.requests.clone(),
            member: self.member.clone(),
            generation: self.generation,
            shared_out: self.shared_out.clone(),
            accepted: Instant::now(),
            is_coordinator_stale: false,
        }
    }

    /// Sends a heartbeat, and returns whether the member's generation is still the current one.
    pub(crate) async fn confirm(&mut self) -> Result<bool, ClientError> {
        let client = self.client.clone();
        let is_current = retrying!(client, client.deadline(), async {
            let confirmed = self.confirm_once().await;
            confirmed.inspect_err(|_| self.coordinator = None)
        })?;
        if !is_current {
            self.signal.raise(true);
        }
        Ok(is_current)
    }

    async fn confirm_once(&mut self) -> Result<bool, ClientError> {
        let coordinator = self.coordinator().await?;
        let Err(error) = self.heartbeats_to(coordinator).beat().await else { return Ok(true) };
        match error.wire() {
            Some(WireError::RebalanceInProgress) => Ok(true),
            Some(WireError::IllegalGeneration | WireError::UnknownMemberId) => Ok(false),
            _ => Err(error),
        }
    }

    /// Leaves the group, so that the others need not wait for the session to expire. A static member
    /// stays, because it intends to return.
    pub(crate) async fn leave(&mut self) -> Result<(), ClientError> {
        self.stop_heartbeats();
        if self.config.instance.is_some() {
            return Ok(());
        }
        if let Some(request) = self.first_join.take()
            && let Ok(Ok(outcome)) = timeout(MEMBER_ID_TIMEOUT, request).await
        {
            let (JoinOutcome::MemberIdRequired(member)
            | JoinOutcome::Joined(Joined { member, .. })) = &*outcome;
            self.member.clone_from(member);
        }
        if self.member.is_empty() {
            return Ok(());
        }
        let Some(mut node) = self.coordinator else { return Ok(()) };
        let (mut attempts, within) = (1, self.client.config().request_timeout);
        self.generation = -1;
        loop {
            // A cancelled JoinGroup may still block the member's own connection.
            let route = Route::new(&self.client, Target::Node(node), Lane::GENERAL, within);
            match self.requests.leave(route, &self.member).await {
                Err(error)
                    if error.wire() == Some(WireError::NotCoordinator)
                        && attempts < LEAVE_ATTEMPTS =>
                {
                    sleep(self.client.backoff(attempts)).await;
                    node = self.client.coordinator(&self.config.group).await?;
                    attempts += 1;
                }
                result => return result,
            }
        }
    }
}

/// Says that a member lives.
struct Heartbeats {
    client: Client,
    lane: Lane,
    config: GroupConfig,
    coordinator: i32,
    requests: Requests,
    member: String,
    generation: i32,
    shared_out: Option<Partitions>,
    /// When the coordinator last accepted a heartbeat.
    accepted: Instant,
    is_coordinator_stale: bool,
}

impl Heartbeats {
    /// Continues until the member must join again. Returns whether its partitions are lost.
    async fn go_on(&mut self) -> bool {
        let mut looked = Instant::now();
        loop {
            sleep(self.config.heartbeat_interval).await;
            if std::mem::take(&mut self.is_coordinator_stale) {
                self.look_up_coordinator().await;
            }
            match self.beat().await {
                Ok(()) => self.accepted = Instant::now(),
                Err(ClientError::Refused { error: WireError::RebalanceInProgress, .. }) => {
                    self.accepted = Instant::now();
                    return false;
                }
                Err(ClientError::Refused { api, error, .. }) if api == ApiKey::Heartbeat => {
                    tracing::debug!(%error, "heartbeat rejected");
                    self.is_coordinator_stale = true;
                    return !error.is_retriable();
                }
                Err(error) => {
                    tracing::debug!(%error, "heartbeat failed");
                    let has_expired = self.accepted.elapsed() >= self.config.session_timeout;
                    // The rejoin reports an authentication error to the caller of `poll`.
                    if has_expired || error.authentication().is_some() {
                        return true;
                    }
                    self.look_up_coordinator().await;
                }
            }
            if looked.elapsed() >= LOOK {
                looked = Instant::now();
                if self.has_other_partitions().await {
                    return false;
                }
            }
        }
    }

    async fn beat(&self) -> Result<(), ClientError> {
        // Time must be left to find another coordinator.
        let within = self.config.session_timeout / 3;
        let route = Route::new(&self.client, Target::Node(self.coordinator), self.lane, within);
        self.requests.heartbeat(route, &self.member, self.generation).await
    }

    /// Another node may coordinate the group by now.
    async fn look_up_coordinator(&mut self) {
        let asked = self.client.coordinator(&self.config.group);
        if let Ok(Ok(found)) = timeout(self.config.heartbeat_interval, asked).await {
            self.coordinator = found;
        }
    }

    /// Whoever is asked may not know of a topic yet: that alone takes nothing from anybody.
    async fn has_other_partitions(&self) -> bool {
        let Some(shared_out) = &self.shared_out else { return false };
        let topics: Vec<_> = shared_out.keys().map(Arc::clone).collect();
        let is_other =
            |(topic, count): (&Arc<str>, &i32)| *count > 0 && shared_out[topic] != *count;
        partitions(&self.client, &topics).await.is_ok_and(|now| now.iter().any(is_other))
    }
}
