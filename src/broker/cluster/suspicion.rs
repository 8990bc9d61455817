//! The quorum leader has silent nodes fenced long before their leases expire.
//!
//! Every node is a member of the quorum and responds to its leader's heartbeats, bypassing queues and
//! any quorum write that has taken less than three election timeouts. `detector` decides when a
//! silence is too long. A false positive only moves the broker's leaderships: its next heartbeat
//! unfences it, unless it is flapping (`controller::damping`).
//!
//! Only silence fences a node. A lost connection makes it suspect (`contacts`), which delays the
//! responses that would send a client to it. A node that restarts immediately is never silent for
//! long enough, and has its previous incarnation fenced itself.

mod contacts;
mod detector;
mod exit_watch;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use kafka_protocol::messages::{BrokerHeartbeatRequest, BrokerId};
use ottla_controller::Request;
use ottla_core::base::{BrokerEpoch, NodeId};
use ottla_metadata::MetadataImage;
use ottla_quorum::{Handle, Status};
use ottla_transport::{Lane, Transport};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};
use tracing::{info, warn};

pub(super) use self::contacts::Contacts;
pub use self::contacts::SUSPICION_MAX;
use self::detector::{Detector, GRACE, Peer};
pub use self::exit_watch::EXIT_WATCH_FEATURE;
use super::{
    Cluster,
    wire::{Answer, Ask, Inquire},
};

/// For how many election timeouts the other nodes may be writing a new leader's term before they
/// respond to its heartbeats.
const FIRST_WRITE_ELECTIONS: u32 = 3;
/// The pause before a failed probe is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// How long the controller may take to fence brokers.
const FENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between readings of the round-trip times.
const ROUND_TRIP_INTERVAL: Duration = Duration::from_secs(1);

impl Cluster {
    /// Waits until a node reports that its logs are open. Never returns if it does not.
    pub async fn wait_for(&self, node: NodeId, deadline: Instant) {
        loop {
            let sent = Instant::now();
            if self.has_logs_open(node, deadline).await == Some(true) {
                return self.0.contacts.handle_alive(node, sent);
            }
            // It may only have restarted, which closes the connections to it.
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// `None` if the node does not respond.
    async fn has_logs_open(&self, node: NodeId, deadline: Instant) -> Option<bool> {
        match self.ask(node, Ask::Inquire(Inquire {}), deadline).await {
            Ok(Answer::Standing(standing)) => Some(!standing.is_starting),
            _ => None,
        }
    }

    /// How many brokers this node had fenced, as the quorum's leader, since they had fallen silent.
    #[must_use]
    pub fn silenced(&self) -> u64 {
        self.0.silenced.load(Ordering::Relaxed)
    }

    /// Has silent brokers fenced whenever this node leads, also while it stops.
    pub async fn suspect_silent(self) {
        let Some(quorum) = self.quorum().cloned() else { return };
        let limit = self.0.config.suspicion_timeout;
        if !limit.is_zero() {
            self.watch_silence(&quorum, limit).await;
        }
    }

    async fn watch_silence(&self, quorum: &Handle, limit: Duration) {
        let mut status = quorum.watch_status();
        let mut former = None;
        loop {
            let now = Arc::clone(&status.borrow_and_update());
            if !now.is_leader() {
                former = leader_of(&now).or(former);
                if status.changed().await.is_err() {
                    return;
                }
                continue;
            }
            tokio::select! {
                lost = status.wait_for(|status| !status.is_leader()) => {
                    if lost.is_err() {
                        return;
                    }
                }
                () = self.detect_failures(quorum, former.take(), limit) => return,
            }
        }
    }

    /// Runs the detector for one term. `former` was the leader before this node.
    async fn detect_failures(&self, quorum: &Handle, former: Option<NodeId>, timeout: Duration) {
        let mut detector = Detector::new(timeout, Instant::now());
        // Its heartbeats arrived until it failed.
        let former_heard = former.and_then(|node| Some((node, self.0.contacts.last_heard(node)?)));
        let (mut probes, mut probed) = (JoinSet::new(), BTreeSet::new());
        let (mut round_trips, mut measured) = (self.round_trips(), Instant::now());
        loop {
            let now = Instant::now();
            if now >= measured + ROUND_TRIP_INTERVAL {
                (round_trips, measured) = (self.round_trips(), now);
            }
            let peers = self.unfenced_peers(quorum, former_heard, &round_trips);
            let verdict = detector.poll(&peers, quorum.slowness(), now);
            while let Some(Ok(node)) = probes.try_join_next() {
                probed.remove(&node);
            }
            // Later, a node that responds to probes but not to heartbeats has a disk that hangs.
            if now < detector.listening_since() + FIRST_WRITE_ELECTIONS * quorum.election_timeout()
            {
                for node in verdict.overdue {
                    if Some(node) != former && probed.insert(node) {
                        probes.spawn(self.clone().probe_overdue(node, now + timeout));
                    }
                }
            }
            let mut silent = Vec::new();
            for (peer, silence) in verdict.expired {
                let silent_ms = silence.as_millis();
                info!(broker = %peer.node, silent_ms, "fencing an unresponsive broker");
                silent.push((peer.node, peer.epoch));
            }
            if !silent.is_empty() && self.fence(&silent).await {
                self.0.silenced.fetch_add(silent.len() as u64, Ordering::Relaxed);
            }
            // The wait for the decision is no delay of the timer.
            let next = if silent.is_empty() {
                verdict.next_poll
            } else {
                verdict.next_poll.max(Instant::now())
            };
            sleep_until(next).await;
            detector.handle_wakeup(next.elapsed(), Instant::now());
        }
    }

    fn unfenced_peers(
        &self,
        quorum: &Handle,
        former_heard: Option<(NodeId, Instant)>,
        round_trips: &BTreeMap<NodeId, Duration>,
    ) -> Vec<Peer> {
        let (image, status) = (quorum.image(), quorum.status());
        let members = status.configuration.members.iter();
        let voters = members.filter(|(peer, _)| status.configuration.is_voter(**peer));
        let voters: BTreeSet<_> = voters.map(|(_, member)| member.node_id).collect();
        let exits = self.exits();
        let unfenced = image.nodes().filter(|one| !one.fenced && one.id != self.node_id());
        let peers = unfenced.map(|one| {
            let heard = self.0.contacts.last_heard(one.id);
            // Its last message may be processed after its exit is noticed.
            let exit = exits.get(&one.id).copied().filter(|at| heard <= Some(*at + GRACE));
            let deposed = former_heard.filter(|(node, at)| *node == one.id && heard <= Some(*at));
            Peer {
                node: one.id,
                epoch: one.epoch,
                is_voter: voters.contains(&one.id),
                heard,
                missing_since: deposed.map(|(_, at)| at).or(exit),
                has_exited: exit.is_some(),
                round_trip: round_trips.get(&one.id).copied().unwrap_or_default(),
            }
        });
        peers.collect()
    }

    /// The round-trip time of each open control connection.
    pub fn round_trips(&self) -> BTreeMap<NodeId, Duration> {
        let links = self.transport().map(Transport::links).unwrap_or_default();
        let control = links.into_iter().filter(|link| link.lane == Lane::Control);
        control
            .filter_map(|link| Some((link.node_id, Duration::from_secs_f64(link.rtt_seconds?))))
            .collect()
    }

    /// Counts a response like one to a heartbeat. Returns `node`.
    async fn probe_overdue(self, node: NodeId, deadline: Instant) -> NodeId {
        if self.has_logs_open(node, deadline).await.is_some() {
            self.0.contacts.handle_message(node);
        }
        node
    }

    /// A node has come with a disk that is new to the cluster. The broker that it was before is gone,
    /// and its silence would not be noticed, since from now on another speaks under its id.
    pub(super) async fn fence_former(&self, node: NodeId) {
        let Some(quorum) = self.quorum() else { return };
        let image = quorum.image();
        if let Some(broker) = image.broker(node).filter(|broker| !broker.fenced) {
            info!(broker = %node, "fencing a broker that restarted with a different disk");
            self.fence(&[(node, broker.epoch)]).await;
        }
    }

    /// Has the broker fenced that this node was before a crash, where `image`, which is of the time
    /// before it registers anew, still has that one serve. Others then lead while it recovers its logs.
    pub async fn fence_predecessor(&self, image: &MetadataImage) {
        let own = self.node_id();
        let Some(former) = image.broker(own).filter(|broker| !broker.fenced) else { return };
        info!(epoch = %former.epoch, "fencing this node's previous incarnation after a crash");
        let request = to_fence(own, former.epoch);
        let deadline = Instant::now() + FENCE_TIMEOUT;
        if let Err(error) = self.controllers().request(request, None, deadline).await {
            warn!(%error, "this node's previous incarnation is not fenced yet");
        }
    }

    /// Has `brokers` fenced in one decision. Returns whether it was committed.
    async fn fence(&self, brokers: &[(NodeId, BrokerEpoch)]) -> bool {
        let deadline = Instant::now() + FENCE_TIMEOUT;
        let fenced = self.decide_here(Request::fence_silent(brokers), None, deadline).await;
        if let Err(error) = &fenced {
            for (broker, _) in brokers {
                warn!(%broker, %error, "an unresponsive broker is not fenced yet");
            }
        }
        fenced.is_ok()
    }
}

/// The heartbeat by which a broker would ask to be fenced.
fn to_fence(broker: NodeId, epoch: BrokerEpoch) -> Request {
    let request = BrokerHeartbeatRequest::default()
        .with_broker_id(BrokerId(broker.wire()))
        .with_broker_epoch(epoch.0)
        .with_want_fence(true);
    Request::BrokerHeartbeat(request)
}

fn leader_of(status: &Arc<Status>) -> Option<NodeId> {
    status.leader().map(|member| member.node_id)
}
