//! Elects the writer with a classic consumer group: the group's leader is the writer.
//!
//! The coordinator keeps its leader across rebalances, so a node that joins deposes nobody. Members
//! are static (KIP-345), so a node that restarts after a crash does not wait for its old session.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kafka_protocol::messages::{ApiKey, FindCoordinatorRequest};
use ottla_client::{
    WireError,
    classic_member::{JoinOutcome, Protocol},
    classic_requests::Requests,
};
use ottla_core::{
    base::{NodeId, host_port},
    service::{Host, ServiceName},
};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};

use super::{
    failure::{Failure, Retries, within},
    link::Link,
};

const GROUP: &str = ServiceName::Registry.coordination_id();
const PROTOCOL_TYPE: &str = "ottla-registry";
/// Its assignment is the writer's node ID, as four big-endian bytes.
const PROTOCOL: &str = "v0";
/// The default of `group.min.session.timeout.ms`. It doubles while the coordinator rejects it.
const SESSION_TIMEOUT: Duration = Duration::from_secs(6);
/// The longest that a request can express.
const SESSION_TIMEOUT_MAX: Duration = Duration::from_millis(i32::MAX as u64);
/// Below the request timeout, because JoinGroup can block for this long.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(3);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Limits the heartbeats that [`Election::refresh`] causes.
const HEARTBEAT_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// Leaves time to find a new coordinator before the session expires.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of the election, as this node last learned it.
#[derive(Debug)]
pub(super) struct Election {
    /// Kept while the coordinator is unreachable, since the writer may still be able to commit.
    writer: watch::Sender<Option<NodeId>>,
    /// When the last successful heartbeat was sent.
    confirmed: watch::Sender<Option<Instant>>,
    refresh: Notify,
}

impl Election {
    pub(super) fn new() -> Self {
        Self {
            writer: watch::Sender::new(None),
            confirmed: watch::Sender::new(None),
            refresh: Notify::new(),
        }
    }

    pub(super) fn writer(&self) -> Option<NodeId> {
        *self.writer.borrow()
    }

    /// Waits until the writer satisfies `condition`.
    pub(super) async fn until(&self, mut condition: impl FnMut(Option<NodeId>) -> bool) {
        // `self` holds the sender, so the wait cannot fail.
        drop(self.writer.subscribe().wait_for(|writer| condition(*writer)).await);
    }

    /// Sends the next heartbeat early, because the writer may have changed.
    pub(super) fn refresh(&self) {
        self.refresh.notify_one();
    }

    /// Waits until a heartbeat that is sent from now on shows that [`Self::writer`] is current.
    pub(super) async fn confirm(&self) {
        let now = Some(Instant::now());
        self.refresh();
        drop(self.confirmed.subscribe().wait_for(|confirmed| *confirmed >= now).await);
    }

    fn set_writer(&self, writer: Option<NodeId>) {
        self.writer.send_if_modified(|known| std::mem::replace(known, writer) != writer);
    }
}

/// This node's membership of the group.
#[derive(Debug)]
pub(super) struct Member {
    node: NodeId,
    election: Arc<Election>,
    local: Link,
    link: Link,
    /// The coordinator's `host:port`.
    coordinator: Option<String>,
    id: String,
    /// `None` if the member has to join.
    generation: Option<i32>,
    requests: Requests,
}

impl Member {
    pub(super) fn new(host: &Arc<dyn Host>, election: &Arc<Election>) -> Self {
        let protocol = Protocol {
            group: GROUP.to_owned(),
            protocol_type: PROTOCOL_TYPE,
            name: PROTOCOL,
            session_timeout: SESSION_TIMEOUT,
            rebalance_timeout: REBALANCE_TIMEOUT,
        };
        Self {
            node: host.node_id(),
            election: Arc::clone(election),
            local: Link::new(host),
            link: Link::new(host),
            coordinator: None,
            id: String::new(),
            generation: None,
            requests: Requests::new(protocol, Some(&format!("node-{}", host.node_id()))),
        }
    }

    /// Stays in the group until the future is dropped.
    pub(super) async fn participate(&mut self) {
        let mut backoff = Retries::default();
        loop {
            let result = match self.generation {
                None => self.join().await,
                Some(generation) => self.heartbeat(generation).await,
            };
            match result {
                Ok(()) => backoff.reset(),
                Err(error) => {
                    self.handle_error(&error);
                    backoff.report("election", &error).await;
                }
            }
        }
    }

    /// Leaves the group, so that the other nodes need not wait for the session to expire.
    pub(super) async fn leave(&mut self) -> Result<(), Failure> {
        self.election.set_writer(None);
        (self.generation, self.id) = (None, String::new());
        let coordinator = self.coordinator().await?;
        self.link.call_coordinator(&coordinator, |route| self.requests.leave(route, "")).await
    }

    fn handle_error(&mut self, error: &Failure) {
        match error.wire() {
            Some(WireError::RebalanceInProgress | WireError::IllegalGeneration) => {
                self.generation = None;
            }
            Some(WireError::UnknownMemberId | WireError::FencedInstanceId) => {
                (self.generation, self.id) = (None, String::new());
                self.election.set_writer(None);
            }
            Some(WireError::InvalidSessionTimeout) => {
                let timeout = &mut self.requests.protocol.session_timeout;
                let doubled = *timeout * 2;
                *timeout = if doubled > SESSION_TIMEOUT_MAX { SESSION_TIMEOUT } else { doubled };
            }
            _ => self.coordinator = None,
        }
    }

    async fn coordinator(&mut self) -> Result<String, Failure> {
        let api = ApiKey::FindCoordinator;
        if let Some(coordinator) = &self.coordinator {
            return Ok(coordinator.clone());
        }
        let request = FindCoordinatorRequest::default().with_coordinator_keys(vec![GROUP.into()]);
        let response = self.local.call_local(&request).await?;
        let found = response.coordinators.first().ok_or(Failure::Incomplete(api))?;
        Failure::check(api, found.error_code)?;
        Ok(self.coordinator.insert(host_port(&found.host, found.port)).clone())
    }

    async fn join(&mut self) -> Result<(), Failure> {
        let coordinator = self.coordinator().await?;
        let join = |route| self.requests.join(route, &self.id, Bytes::new());
        let joined = match self.link.call_coordinator(&coordinator, join).await? {
            JoinOutcome::Joined(joined) => joined,
            // A coordinator does not require this step of a static member.
            JoinOutcome::MemberIdRequired(_) => return Err(Failure::Incomplete(ApiKey::JoinGroup)),
        };
        self.id.clone_from(&joined.member);

        // Only the group's leader receives the members. It assigns its own node ID to each.
        let own = Bytes::copy_from_slice(&self.node.0.to_be_bytes());
        let assignments = joined.members.iter().map(|(id, _)| (id.clone(), own.clone())).collect();
        let sync = |route| self.requests.sync(route, &joined, assignments);
        let assignment = self.link.call_coordinator(&coordinator, sync).await?;
        let writer = <[u8; 4]>::try_from(&assignment[..]);
        let writer = writer.map_err(|_| Failure::Incomplete(ApiKey::SyncGroup))?;
        self.generation = Some(joined.generation);
        self.election.set_writer(Some(NodeId(u32::from_be_bytes(writer))));
        Ok(())
    }

    /// Sends a heartbeat, and waits until the next one is due.
    async fn heartbeat(&mut self, generation: i32) -> Result<(), Failure> {
        let coordinator = self.coordinator().await?;
        let sent = Instant::now();
        let heartbeat = |route| self.requests.heartbeat(route, &self.id, generation);
        let response = self.link.call_coordinator(&coordinator, heartbeat);
        within(HEARTBEAT_TIMEOUT, "the group coordinator", response).await?;
        self.election.confirmed.send_replace(Some(sent));
        sleep(HEARTBEAT_INTERVAL_MIN).await;
        let _elapsed = timeout(HEARTBEAT_INTERVAL, self.election.refresh.notified()).await;
        Ok(())
    }
}
