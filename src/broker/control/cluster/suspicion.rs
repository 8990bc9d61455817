//! The leader of the quorum notices brokers that have fallen silent, and has them fenced long before
//! their leases run out.
//!
//! Every broker is a member of the quorum and answers its leader's heartbeats ten times a second,
//! bypassing queues and any quorum write that has taken less than three election timeouts. A broker
//! that is silent for `ottla.cluster.failure.detector.timeout.ms` is fenced as if it had requested
//! that. A false positive only moves its leaderships: its next heartbeat unfences it, unless it is
//! flapping (`controller::damping`).
//!
//! Silence counts from the last message, so a broker is under suspicion by the time that its connection
//! is lost: a process that is killed sends no farewell, and QUIC gives up only after
//! `ottla.cluster.idle.timeout.ms`. A node that is started again at once is never silent for long enough,
//! and says itself that the broker is gone which it was before.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::future::join_all;
use kafka_protocol::messages::{BrokerHeartbeatRequest, BrokerId};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{info, warn};

use super::{
    Cluster,
    wire::{Answer, Ask, Inquire},
};
use crate::{
    base::{BrokerEpoch, NodeId},
    controller::Request,
    metadata::MetadataImage,
    quorum::{Handle, Status},
};

/// The least time that a new leader gives a node to answer.
const GRACE: Duration = Duration::from_millis(150);
/// For how many election timeouts the other nodes may be writing a new leader's term before they
/// respond to its heartbeats.
const FIRST_WRITE_ELECTIONS: u32 = 3;
/// The pause after a broker was fenced, or could not be.
const PAUSE: Duration = Duration::from_millis(100);
/// The pause before a node that could not be asked is asked again.
const AGAIN: Duration = Duration::from_millis(20);
/// How long the controller may take to fence a broker.
const PATIENCE: Duration = Duration::from_secs(5);

/// When other nodes were last heard.
#[derive(Debug, Default)]
pub(super) struct Heard(Mutex<BTreeMap<NodeId, Instant>>);

impl Heard {
    pub(super) fn note(&self, node: NodeId) {
        self.0.lock().insert(node, Instant::now());
    }

    fn last(&self, node: NodeId) -> Option<Instant> {
        self.0.lock().get(&node).copied()
    }
}

/// A term in which this node leads the quorum.
struct Office {
    since: Instant,
    /// Who led before: that one was heard all the time, until it was not.
    former: Option<NodeId>,
}

impl Office {
    /// Whether a node may be silent because its disk is at the first write of the term.
    fn is_new(&self, node: NodeId, election_timeout: Duration) -> bool {
        self.former != Some(node) && self.since.elapsed() < FIRST_WRITE_ELECTIONS * election_timeout
    }
}

impl Cluster {
    /// Waits until a node says that it has its logs open; for ever where it does not.
    pub async fn wait_for(&self, node: NodeId, deadline: Instant) {
        while self.has_logs_open(node, deadline).await != Some(true) {
            // It may only have been started again, which ends the connections to it.
            sleep(AGAIN).await;
        }
    }

    /// None where the node does not answer.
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
            let office = Office { since: Instant::now(), former };
            tokio::select! {
                lost = status.wait_for(|status| !status.is_leader()) => {
                    if lost.is_err() {
                        return;
                    }
                }
                () = self.serve_office(quorum, office, limit) => return,
            }
        }
    }

    async fn serve_office(&self, quorum: &Handle, mut office: Office, limit: Duration) {
        loop {
            let now = Instant::now();
            let image = quorum.image();
            let mut next = now + limit;
            for broker in image.brokers().filter(|b| !b.fenced && b.id != self.node_id()) {
                let heard = self.heard(&office, broker.id, limit);
                if heard + limit > now {
                    next = next.min(heard + limit);
                    continue;
                }
                if office.is_new(broker.id, quorum.election_timeout())
                    && self.answers(broker.id).await
                {
                    self.0.alive.note(broker.id);
                    next = now;
                    continue;
                }
                let silent_ms = now.duration_since(heard).as_millis();
                info!(broker = %broker.id, silent_ms, "fencing an unresponsive broker");
                if self.fence(broker.id, broker.epoch).await {
                    self.0.silenced.fetch_add(1, Ordering::Relaxed);
                }
                next = next.min(now + PAUSE);
            }
            // To fence a broker may have taken longer.
            let next = next.max(Instant::now());
            sleep_until(next).await;
            if next.elapsed() > GRACE {
                // This process stood still, and asked nobody meanwhile.
                office = Office { since: Instant::now(), former: None };
            }
        }
    }

    /// Whether a node says at once that it is there.
    async fn answers(&self, node: NodeId) -> bool {
        self.has_logs_open(node, Instant::now() + GRACE).await.is_some()
    }

    /// From when on a node's silence counts.
    fn heard(&self, office: &Office, node: NodeId, limit: Duration) -> Instant {
        let last = self.0.alive.last(node);
        // Others than the former leader did not talk to this node before.
        let earliest = if office.former == Some(node) {
            (office.since + GRACE).checked_sub(limit).unwrap_or(office.since)
        } else {
            office.since
        };
        last.map_or(earliest, |last| last.max(earliest))
    }

    /// A node has come with a disk that is new to the cluster. The broker that it was before is gone,
    /// and its silence would not be noticed, since from now on another speaks under its id.
    pub(super) async fn fence_former(&self, node: NodeId) {
        let Some(quorum) = self.quorum() else { return };
        let image = quorum.image();
        if let Some(broker) = image.broker(node).filter(|broker| !broker.fenced) {
            info!(broker = %node, "fencing a broker that restarted with a different disk");
            self.fence(node, broker.epoch).await;
        }
    }

    /// Has the broker fenced that this node was before a crash, where `image`, which is of the time
    /// before it registers anew, still has that one serve. Others then lead while it recovers its logs.
    ///
    /// Unless the controller compares logs, partitions wait for the broker that is fenced last. The
    /// predecessor is then fenced only if another ISR member is serving.
    pub async fn fence_predecessor(&self, image: &MetadataImage) {
        let own = self.node_id();
        let Some(former) = image.broker(own).filter(|broker| !broker.fenced) else { return };
        let held = image.partitions_of(own).filter_map(|at| image.partition(at));
        let in_sync = held.filter(|partition| partition.isr.contains(&own));
        let mut heirs: BTreeSet<_> = in_sync.flat_map(|one| one.isr.iter().copied()).collect();
        heirs.remove(&own);
        if !image.compares_logs()
            && !join_all(heirs.into_iter().map(|heir| self.serves(heir))).await.contains(&true)
        {
            return;
        }
        info!(epoch = %former.epoch, "fencing this node's previous incarnation after a crash");
        let request = to_fence(own, former.epoch);
        let deadline = Instant::now() + PATIENCE;
        if let Err(error) = self.controllers().request(request, None, deadline).await {
            warn!(%error, "this node's previous incarnation is not fenced yet");
        }
    }

    /// Waits until a broker answers, or is fenced. Returns whether it has its logs open.
    async fn serves(&self, node: NodeId) -> bool {
        let is_unfenced = |quorum: &Handle| quorum.image().broker(node).is_some_and(|b| !b.fenced);
        while self.quorum().is_some_and(is_unfenced) {
            match self.has_logs_open(node, Instant::now() + GRACE).await {
                Some(serves) => return serves,
                None => sleep(AGAIN).await,
            }
        }
        false
    }

    /// Returns whether that was decided.
    async fn fence(&self, broker: NodeId, epoch: BrokerEpoch) -> bool {
        let deadline = Instant::now() + PATIENCE;
        let fenced = self.decide_here(to_fence(broker, epoch), None, deadline).await;
        if let Err(error) = &fenced {
            warn!(%broker, %error, "an unresponsive broker is not fenced yet");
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
