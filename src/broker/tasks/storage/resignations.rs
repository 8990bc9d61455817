//! Finds the faults that a partition's leader cannot see in its followers' acknowledgements, and
//! passes them to the leader, which resigns or removes the follower (`leader::slow_replicas`).
//!
//! | Fault | The leader resigns if |
//! |---|---|
//! | Its disk is full | Every other ISR member has just reported that it is healthy and has space |
//! | Its appends hang, or the creation of its log | The same, and they are a quorum |
//! | Its reads hang | Some other ISR member has reported that. It stays in the ISR unless those are a quorum. |
//! | It cannot connect to followers | A quorum remains only without it, and the controller still hears from them |
//!
//! So nodes that all have the same fault keep their leaderships, or pass them on only once. While a
//! disk is faulty, the node's heartbeats keep the controller from moving leaderships back to it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use ottla_cluster::{can_stop::HealthChecks, view::Published};
use ottla_core::base::{LeaderEpoch, NodeId, Planted, TopicPartition};
use ottla_replication::Partitions;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::warn;

const DISK_INTERVAL: Duration = Duration::from_millis(250);
const LINK_INTERVAL: Duration = Duration::from_secs(1);
/// The longest wait for a peer, and the pause before a full node asks its peers again.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a shortage must last. Disks of equal size fill up within this time of each other.
const FULL_HOLD: Duration = Duration::from_secs(6);
/// An append normally goes to memory, so this is far beyond any load.
const APPEND_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Bugs that `chaos bugs --gray` must find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    HungLeaderStays,
    CutLeaderStays,
}

impl Bug {
    /// Always false without the `planted-bugs` feature.
    fn is_planted(self) -> bool {
        let names = [
            (Self::HungLeaderStays, "hung-leader-never-resigns"),
            (Self::CutLeaderStays, "cut-leader-never-resigns"),
        ];
        Planted::of_process(&names).is(self)
    }
}

pub struct Resignations {
    pub node: NodeId,
    pub partitions: Arc<Partitions>,
    pub published: Published,
    pub health: Arc<HealthChecks>,
}

impl Resignations {
    /// Runs until it is aborted.
    pub async fn run(self) {
        tokio::join!(self.watch_disks(), self.watch_links());
    }

    async fn watch_disks(&self) {
        let (mut had_space_at, mut resigned) = (Instant::now(), BTreeMap::new());
        loop {
            sleep(DISK_INTERVAL).await;
            self.partitions.note_stalls();
            if self.partitions.directories().iter().all(|one| one.volume().shortage().is_none()) {
                had_space_at = Instant::now();
            }
            let is_full = had_space_at.elapsed() > FULL_HOLD;
            let is_faulty = is_full
                || self.partitions.disk_holds_clients(APPEND_TIMEOUT)
                || self.partitions.has_overdue_replica();
            self.partitions.set_faulty_disk(is_faulty);
            if !is_faulty {
                resigned.clear();
            } else if !Bug::HungLeaderStays.is_planted() {
                self.leave_disks(is_full, &mut resigned).await;
                sleep(PROBE_TIMEOUT).await;
            }
        }
    }

    /// Leaves an ISR at most twice per leader epoch, because the disk can keep this node's metadata stale.
    /// `resigned` has the epoch, and whether the last attempt has been made.
    async fn leave_disks(
        &self,
        is_full: bool,
        resigned: &mut BTreeMap<TopicPartition, (LeaderEpoch, bool)>,
    ) {
        let image = self.published.image();
        resigned.retain(|id, (epoch, _)| {
            image.partition(*id).is_some_and(|p| p.leader_epoch == *epoch)
        });
        let may_leave_isr = |id| {
            let replica = self.partitions.lookup(id);
            (is_full && self.partitions.is_full(id))
                || replica.is_some_and(|replica| replica.hangs_beside_quorum(APPEND_TIMEOUT))
                || self.partitions.is_overdue_beside_quorum(&image, id)
        };
        let reads_hang = |id| self.partitions.lookup(id).is_some_and(|one| one.reads_hang());
        let led: Vec<_> = image
            .partitions_of(self.node)
            .filter_map(|id| Some((id, image.partition(id)?)))
            .filter(|(_, one)| one.leader == Some(self.node) && one.isr.len() > 1)
            .filter(|(id, _)| {
                resigned.get(id).is_none_or(|(_, is_last)| !is_last)
                    && (may_leave_isr(*id) || reads_hang(*id))
            })
            .collect();
        let others = |isr: &[NodeId]| -> BTreeSet<NodeId> {
            isr.iter().copied().filter(|peer| *peer != self.node).collect()
        };
        let peers = led.iter().flat_map(|(_, one)| others(&one.isr)).collect();
        // A slow successor is better than a full leader, but not better than a hung one.
        let deadline = Instant::now() + PROBE_TIMEOUT;
        let faulty = self.health.faulty_replicas(peers, !is_full, deadline).await;
        let mut count = 0;
        for (id, one) in led {
            let mut successors = others(&one.isr);
            successors.retain(|peer| faulty.get(peer).is_some_and(|faulty| !faulty.contains(&id)));
            let leaves_isr = successors.len() + 1 == one.isr.len() && may_leave_isr(id);
            let has_successor = leaves_isr || !successors.is_empty() && reads_hang(id);
            let is_last = leaves_isr && resigned.contains_key(&id);
            let replica = self.partitions.lookup(id).filter(|_| !is_last);
            let is_requested =
                has_successor && replica.is_some_and(|replica| replica.resign(successors));
            // A log report needs neither a log nor the current partition epoch.
            if leaves_isr && !is_requested {
                self.partitions.resign(id);
            }
            if leaves_isr || is_requested {
                resigned.insert(id, (one.leader_epoch, !is_requested));
                count += 1;
            }
        }
        if count > 0 {
            warn!(
                partitions = count,
                disk = if is_full { "full" } else { "unresponsive" },
                "moving leaderships from a disk of this node to other replicas: check the disks, \
                 their free space and the kernel log (dmesg)"
            );
        }
    }

    async fn watch_links(&self) {
        let (mut failed_before, mut resigned) = (BTreeSet::new(), BTreeMap::new());
        let mut started = Instant::now();
        loop {
            sleep_until(started + LINK_INTERVAL).await;
            started = Instant::now();
            // Without the controller, this node cannot know that the others are still active. Its
            // probes would only add handshakes to an overload.
            if self.partitions.is_out_of_touch() {
                continue;
            }
            let replicas = self.partitions.all();
            let mut suspects: BTreeSet<_> =
                replicas.iter().flat_map(|replica| replica.overdue_followers()).collect();
            // They stay suspects after a resignation, because the fault lasts as long as they fail.
            suspects.extend(&failed_before);
            let image = self.published.image();
            suspects.retain(|node| image.broker(*node).is_some_and(|broker| broker.is_active()));
            let failed = self.health.unreachable(suspects, Instant::now() + PROBE_TIMEOUT).await;
            // Two rounds give the controller the time to fence a node that has died.
            let unreachable = &failed & &failed_before;
            failed_before = failed;
            if failed_before.is_empty() {
                resigned.clear();
            }
            if unreachable.is_empty() || self.partitions.is_out_of_touch() {
                continue;
            }
            let count = resigned.len();
            for replica in replicas {
                // If the leadership returns while the fault lasts, the others have it too.
                let Some(epoch) = replica.state().leader_epoch() else { continue };
                let may_resign = resigned.get(&replica.id()).is_none_or(|first| *first == epoch)
                    && !Bug::CutLeaderStays.is_planted();
                if replica.handle_unreachable(&unreachable, may_resign) {
                    resigned.insert(replica.id(), epoch);
                }
            }
            if resigned.len() > count {
                warn!(
                    partitions = resigned.len() - count,
                    nodes = ?unreachable.iter().map(|node| node.0).collect::<Vec<_>>(),
                    "moving leaderships to followers that this node cannot reach, although the \
                     controller can: check the firewall and the routes for UDP between the nodes"
                );
            }
        }
    }
}
