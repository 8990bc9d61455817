//! What this node knows about the liveness of its peers.
//!
//! [`Contacts`] records their messages, connections and exits, which costs no traffic. It probes a
//! peer only if a caller needs a response from it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use ottla_core::base::{BrokerEpoch, NodeId};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::{
    LocalNode,
    wire::{Answer, Ask, Inquire},
};

/// How long a lost connection makes a node suspect: enough to elect a controller that fences it. If
/// it is still unfenced then, the controller reaches it.
pub const SUSPICION_MAX: Duration = Duration::from_secs(3);
/// The same without the failure detector, when a broker is fenced only after its session timeout.
const UNDETECTED_SUSPICION_MAX: Duration = Duration::from_secs(30);
/// How long an exit counts. On a saturated machine the next controller can take many seconds.
const EXIT_MAX: Duration = Duration::from_secs(30);
/// The pause before a failed probe is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The evidence that each peer is alive, or has exited.
pub struct Contacts {
    local: Arc<LocalNode>,
    /// The time of each node's last Raft message or handshake.
    heard: Mutex<BTreeMap<NodeId, Instant>>,
    connected: Mutex<BTreeSet<NodeId>>,
    /// When a connection was lost, for each node that has not responded to a probe since.
    suspects: Mutex<BTreeMap<NodeId, Instant>>,
    /// When each node said that it stops, or the `exit_watch` saw it exit, and in which broker epoch.
    /// Other lost connections do not count, because overload causes them too.
    exits: Mutex<BTreeMap<NodeId, (Instant, BrokerEpoch)>>,
}

impl Contacts {
    pub(crate) fn new(local: Arc<LocalNode>) -> Arc<Self> {
        Arc::new(Self {
            local,
            heard: Mutex::default(),
            connected: Mutex::default(),
            suspects: Mutex::default(),
            exits: Mutex::default(),
        })
    }

    pub(crate) fn handle_message(&self, node: NodeId) {
        self.heard.lock().insert(node, Instant::now());
    }

    pub(crate) fn handle_connected(&self, node: NodeId) {
        self.connected.lock().insert(node);
        self.handle_message(node);
    }

    pub(super) fn last_heard(&self, node: NodeId) -> Option<Instant> {
        self.heard.lock().get(&node).copied()
    }

    /// Ends the suspicion that arose before `at`, when the node is known to have served.
    pub(super) fn handle_alive(&self, node: NodeId, at: Instant) {
        self.suspects.lock().retain(|suspect, since| *suspect != node || *since > at);
        self.exits.lock().retain(|exited, (since, _)| *exited != node || *since > at);
    }

    /// The node's cluster port accepts connections again.
    pub(super) fn handle_listening(&self, node: NodeId) {
        self.exits.lock().remove(&node);
    }

    /// The nodes that may just have exited, and since when. Empty in a healthy cluster.
    pub fn suspects(&self) -> BTreeMap<NodeId, Instant> {
        let max = self.suspicion_max();
        let mut suspects = self.suspects.lock();
        suspects.retain(|_, since| since.elapsed() < max);
        suspects.clone()
    }

    /// How long a node stays suspect unless it responds.
    pub fn suspicion_max(&self) -> Duration {
        let has_detector = !self.local.config().suspicion_timeout.is_zero();
        if has_detector { SUSPICION_MAX } else { UNDETECTED_SUSPICION_MAX }
    }

    /// The nodes whose processes seem to have exited, and when.
    pub(super) fn exits(&self) -> BTreeMap<NodeId, Instant> {
        let mut exits = self.exits.lock();
        exits.retain(|node, (at, epoch)| {
            at.elapsed() < EXIT_MAX && self.epoch_of(*node) == Some(*epoch)
        });
        exits.iter().map(|(node, (at, _))| (*node, *at)).collect()
    }

    fn epoch_of(&self, node: NodeId) -> Option<BrokerEpoch> {
        Some(self.local.quorum()?.image().broker(node)?.epoch)
    }

    pub(super) fn handle_exit(&self, node: NodeId) {
        self.suspect(node);
        if let Some(epoch) = self.epoch_of(node) {
            self.exits.lock().insert(node, (Instant::now(), epoch));
        }
        self.report_unreachable(node);
    }

    /// Tells Raft that messages do not reach `node`.
    fn report_unreachable(&self, node: NodeId) {
        let Some(quorum) = self.local.quorum() else { return };
        for (peer_id, member) in &quorum.status().configuration.members {
            if member.node_id == node {
                quorum.unreachable(*peer_id);
            }
        }
    }

    /// A failure to connect is no evidence, because only the path from this node may be blocked.
    pub(crate) fn handle_unreachable(&self, node: NodeId) {
        let was_connected = self.connected.lock().remove(&node);
        if self.local.transport().is_some_and(|transport| transport.has_peer_stopped(node)) {
            return self.handle_exit(node);
        }
        if was_connected {
            self.suspect(node);
        }
        self.report_unreachable(node);
    }

    fn suspect(&self, node: NodeId) {
        let Some(quorum) = self.local.quorum() else { return };
        if quorum.image().broker(node).is_some_and(|broker| broker.is_active()) {
            self.suspects.lock().insert(node, Instant::now());
        }
    }

    /// Waits until a node reports that its logs are open. Never returns if it does not.
    pub async fn wait_for(&self, node: NodeId, deadline: Instant) {
        loop {
            let sent = Instant::now();
            if self.has_logs_open(node, deadline).await == Some(true) {
                return self.handle_alive(node, sent);
            }
            // It may only have restarted, which closes the connections to it.
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// `None` if the node does not respond.
    async fn has_logs_open(&self, node: NodeId, deadline: Instant) -> Option<bool> {
        match self.local.request(node, Ask::Inquire(Inquire {}), deadline).await {
            Ok(Answer::Standing(standing)) => Some(!standing.is_starting),
            _ => None,
        }
    }

    /// Counts a response like one to a heartbeat. Returns `node`.
    pub(super) async fn probe_overdue(self: Arc<Self>, node: NodeId, deadline: Instant) -> NodeId {
        if self.has_logs_open(node, deadline).await.is_some() {
            self.handle_message(node);
        }
        node
    }
}
