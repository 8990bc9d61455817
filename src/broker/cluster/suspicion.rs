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
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use kafka_protocol::messages::{BrokerHeartbeatRequest, BrokerId};
use ottla_controller::Request;
use ottla_core::base::{BrokerEpoch, NodeId};
use ottla_metadata::MetadataImage;
use ottla_quorum::{Handle, Status};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until},
};
use tracing::{info, warn};

pub use self::contacts::{Contacts, SUSPICION_MAX};
use self::detector::{Detector, GRACE, Peer};
pub use self::exit_watch::{EXIT_WATCH_FEATURE, ExitWatch};
use super::{Controllers, LocalNode};

/// For how many election timeouts the other nodes may be writing a new leader's term before they
/// respond to its heartbeats.
const FIRST_WRITE_ELECTIONS: u32 = 3;
/// How long the controller may take to fence brokers.
const FENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between readings of the round-trip times.
const ROUND_TRIP_INTERVAL: Duration = Duration::from_secs(1);

/// Has the controller fence brokers that are silent, or that have restarted.
pub struct Fencer {
    local: Arc<LocalNode>,
    contacts: Arc<Contacts>,
    controllers: Controllers,
    fenced_count: AtomicU64,
}

impl Fencer {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        contacts: Arc<Contacts>,
        controllers: Controllers,
    ) -> Arc<Self> {
        Arc::new(Self { local, contacts, controllers, fenced_count: AtomicU64::new(0) })
    }

    /// How many silent brokers this node has had fenced as the quorum leader.
    #[must_use]
    pub fn fenced_count(&self) -> u64 {
        self.fenced_count.load(Ordering::Relaxed)
    }

    /// Has silent brokers fenced whenever this node leads, also while it stops.
    pub async fn run(self: Arc<Self>) {
        let Some(quorum) = self.local.quorum().cloned() else { return };
        let limit = self.local.config().suspicion_timeout;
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
        let former_heard = former.and_then(|node| Some((node, self.contacts.last_heard(node)?)));
        let (mut probes, mut probed) = (JoinSet::new(), BTreeSet::new());
        let (mut round_trips, mut measured) = (self.local.round_trips(), Instant::now());
        loop {
            let now = Instant::now();
            if now >= measured + ROUND_TRIP_INTERVAL {
                (round_trips, measured) = (self.local.round_trips(), now);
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
                        probes.spawn(Arc::clone(&self.contacts).probe_overdue(node, now + timeout));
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
                self.fenced_count.fetch_add(silent.len() as u64, Ordering::Relaxed);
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
        let exits = self.contacts.exits();
        let unfenced = image.nodes().filter(|one| !one.fenced && one.id != self.local.node_id());
        let peers = unfenced.map(|one| {
            let heard = self.contacts.last_heard(one.id);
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

    /// A node has come with a disk that is new to the cluster. The broker that it was before is gone,
    /// and its silence would not be noticed, since from now on another speaks under its id.
    pub(super) async fn fence_former(&self, node: NodeId) {
        let Some(quorum) = self.local.quorum() else { return };
        let image = quorum.image();
        if let Some(broker) = image.broker(node).filter(|broker| !broker.fenced) {
            info!(broker = %node, "fencing a broker that restarted with a different disk");
            self.fence(&[(node, broker.epoch)]).await;
        }
    }

    /// Has the broker fenced that this node was before a crash, where `image`, which is of the time
    /// before it registers anew, still has that one serve. Others then lead while it recovers its logs.
    pub async fn fence_predecessor(&self, image: &MetadataImage) {
        let own = self.local.node_id();
        let Some(former) = image.broker(own).filter(|broker| !broker.fenced) else { return };
        info!(epoch = %former.epoch, "fencing this node's previous incarnation after a crash");
        let request = to_fence(own, former.epoch);
        let deadline = Instant::now() + FENCE_TIMEOUT;
        if let Err(error) = self.controllers.request(request, None, deadline).await {
            warn!(%error, "this node's previous incarnation is not fenced yet");
        }
    }

    /// Has `brokers` fenced in one decision. Returns whether it was committed.
    async fn fence(&self, brokers: &[(NodeId, BrokerEpoch)]) -> bool {
        let deadline = Instant::now() + FENCE_TIMEOUT;
        let fenced =
            self.controllers.decide_here(Request::fence_silent(brokers), None, deadline).await;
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
