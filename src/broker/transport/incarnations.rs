//! Tells a restarted peer from a second process that runs on a copy of the peer's data directory.
//!
//! Both have the same node ID and directory ID, and a new incarnation. The difference is whether the
//! connected process, the *incumbent*, still runs. If it does, it acknowledges this node's keep-alive
//! packets, so the check needs no message of its own and works with every release.
//!
//! State: the connections with each incumbent, in both directions, and this process's own rejection.
//!
//! # Invariants
//! - All open connections with one node and directory, except probes, have the same incarnation.
//! - A process that was rejected stays rejected while the incumbent has an open connection.

use std::{
    collections::BTreeMap,
    fmt::Display,
    net::SocketAddr,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use ottla_core::base::{DirectoryId, NodeId};
use parking_lot::Mutex;
use quinn::ConnectionError;
use tokio::time::{Instant, sleep};

use super::{
    PeerInfo,
    error::{CloseCode, ConnectError, RefuseError, USED_TWICE},
    hello::Lane,
    quic::Connection,
};

/// The interval between checks of an incumbent while a handshake waits.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How many other processes are remembered for each incumbent.
const CHALLENGERS_MAX: usize = 16;
/// How long a rejected process only probes. Each rejected probe restarts this time.
const STAND_ASIDE: Duration = Duration::from_secs(5);
/// The part of the close reason by which a process recognizes its rejection.
const SAME_DIRECTORY: &str = "has a copy of its data directory";

pub(super) struct Incarnations {
    /// How long an incumbent must be silent to count as dead.
    silence_max: Duration,
    incumbents: Mutex<BTreeMap<(NodeId, DirectoryId), Incumbent>>,
    /// The last rejection of this process as a copy.
    rejected: Mutex<Option<(Instant, ConnectError)>>,
    /// Whether this process has received a Raft message, which a rejected copy never does.
    is_in_quorum: AtomicBool,
}

#[derive(Default)]
struct Incumbent {
    incarnation: Option<u64>,
    connections: Vec<(SocketAddr, Connection)>,
    /// By incarnation. An entry outlives the handshake, which may time out and be repeated.
    challengers: BTreeMap<Option<u64>, Challenge>,
}

/// What the incumbent has done since another process first connected.
struct Challenge {
    /// The ID of each of its connections, and the datagrams that had arrived on it by then.
    received: Vec<(usize, u64)>,
    has_responded: bool,
    silence: Duration,
    checked_at: Instant,
}

impl Incarnations {
    pub(super) fn new(keep_alive: Duration) -> Self {
        // The margin covers the round trip, retransmissions and the lag of the accepting side.
        let silence_max = keep_alive + Duration::from_millis(250);
        Self {
            silence_max,
            incumbents: Mutex::default(),
            rejected: Mutex::default(),
            is_in_quorum: AtomicBool::new(false),
        }
    }

    /// Registers a connection with `peer`, and closes those of a dead predecessor. Waits while it is
    /// unknown whether that predecessor still runs.
    pub(super) async fn admit(
        &self,
        peer: &PeerInfo,
        connection: &Connection,
    ) -> Result<(), RefuseError> {
        while !self.try_admit(peer, connection)? {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn try_admit(&self, peer: &PeerInfo, connection: &Connection) -> Result<bool, RefuseError> {
        if let Some(reason) = connection.close_reason() {
            return Err(RefuseError::Ended(reason));
        }
        self.forget_closed(peer);
        let key = (peer.node_id, peer.directory_id);
        let mut incumbents = self.incumbents.lock();
        if let Some(incumbent) = incumbents.get_mut(&key)
            && incumbent.incarnation != peer.incarnation
        {
            if !incumbent.is_dead(peer, self.silence_max)? {
                return Ok(false);
            }
            // No stateless reset closes the connections from its former ports.
            for (_, stale) in &incumbent.connections {
                stale.close(CloseCode::Replaced.code(), b"the node restarted");
            }
            incumbents.remove(&key);
        }
        if peer.lane != Lane::Probe {
            let incumbent = incumbents.entry(key).or_default();
            incumbent.incarnation = peer.incarnation;
            incumbent.connections.push((peer.remote, connection.clone()));
        }
        Ok(true)
    }

    pub(super) fn forget_closed(&self, peer: &PeerInfo) {
        let key = (peer.node_id, peer.directory_id);
        let mut incumbents = self.incumbents.lock();
        let Some(incumbent) = incumbents.get_mut(&key) else { return };
        incumbent.connections.retain(|(_, connection)| connection.close_reason().is_none());
        if incumbent.connections.is_empty() {
            incumbents.remove(&key);
        }
    }

    pub(super) fn clear(&self) {
        self.incumbents.lock().clear();
    }

    pub(super) fn handle_raft_message(&self) {
        self.is_in_quorum.store(true, Relaxed);
    }

    /// Stands aside if a peer rejected this process as a copy, unless it is a connected member.
    pub(super) fn handle_dial_error(&self, error: &ConnectError) {
        let incumbents = self.incumbents.lock();
        if let ConnectError::Ended { source: ConnectionError::ApplicationClosed(close), .. } = error
            && String::from_utf8_lossy(&close.reason).contains(SAME_DIRECTORY)
            && (incumbents.is_empty() || !self.is_in_quorum.load(Relaxed))
        {
            *self.rejected.lock() = Some((Instant::now(), error.clone()));
            // A peer without a connection to the original has accepted this process, and would
            // reject the original for as long as that lasts.
            for (_, connection) in incumbents.values().flat_map(|peer| &peer.connections) {
                connection.close(CloseCode::NotNeeded.code(), b"this process is a copy");
            }
        }
    }

    /// Fails while this process counts as a copy. It could otherwise reach a restarted peer before
    /// the original does, and lock the original out.
    pub(super) fn check_own(&self) -> Result<(), ConnectError> {
        match &*self.rejected.lock() {
            Some((at, error)) if at.elapsed() < STAND_ASIDE => Err(error.clone()),
            _ => Ok(()),
        }
    }
}

impl Incumbent {
    /// False if it is too early to tell. Fails if the incumbent runs beside `peer`.
    fn is_dead(&mut self, peer: &PeerInfo, silence_max: Duration) -> Result<bool, RefuseError> {
        let Self { connections, challengers, .. } = self;
        // Two processes cannot share a socket, so an ordinary restart never waits.
        let is_elsewhere = connections.iter().all(|(remote, _)| *remote != peer.remote);
        let Some((address, _)) = connections.first().filter(|_| is_elsewhere) else {
            return Ok(true);
        };
        if challengers.len() >= CHALLENGERS_MAX && !challengers.contains_key(&peer.incarnation) {
            challengers.pop_first();
        }
        let received =
            || connections.iter().map(|(_, one)| (one.stable_id(), one.stats().udp_rx.datagrams));
        let now = Instant::now();
        let challenge = challengers.entry(peer.incarnation).or_insert_with(|| Challenge {
            received: received().collect(),
            has_responded: false,
            silence: Duration::ZERO,
            checked_at: now,
        });
        challenge.has_responded |= received().any(|count| !challenge.received.contains(&count));
        if challenge.has_responded {
            return Err(rejection(peer, address));
        }
        // A pause of this node is not the incumbent's silence.
        challenge.silence += (now - challenge.checked_at).min(5 * POLL_INTERVAL);
        challenge.checked_at = now;
        Ok(challenge.silence >= silence_max)
    }
}

/// The reason for rejecting `copy`. Every release takes its last words for a duplicate node ID.
pub(super) fn rejection(copy: &PeerInfo, incumbent: &impl Display) -> RefuseError {
    let (node, remote) = (copy.node_id, copy.remote);
    let reason = format!(
        "node {node} is already running at {incumbent}, and the process at {remote} \
         {SAME_DIRECTORY}: stop one of them, because node.id {node} {USED_TWICE}"
    );
    RefuseError::NotAdmitted(reason.into())
}
