//! Samples this node's disks and links for [`Health`], and executes its verdicts.
//!
//! While a disk is faulty, the node's heartbeats keep the controller from moving leaderships back to it.

use std::{sync::Arc, time::Duration};

use ottla_cluster::{
    can_stop::{HealthChecks, NodeHealth},
    view::Published,
};
use ottla_core::base::TopicPartition;
use ottla_replication::{
    Partitions,
    health::{DiskFault, Health, PeerSample, Verdict},
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::warn;

const DISK_INTERVAL: Duration = Duration::from_millis(250);
const LINK_INTERVAL: Duration = Duration::from_secs(1);
/// The longest wait for a peer, and the pause before a node with a faulty disk probes its peers again.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Resignations {
    pub partitions: Arc<Partitions>,
    pub published: Published,
    pub health: Arc<HealthChecks>,
}

impl Resignations {
    /// Runs until it is aborted.
    pub async fn run(self) {
        let core = Mutex::new(Health::new(0));
        tokio::join!(self.watch_disks(&core), self.watch_links(&core));
    }

    async fn watch_disks(&self, core: &Mutex<Health>) {
        let origin = Instant::now();
        loop {
            sleep(DISK_INTERVAL).await;
            self.partitions.note_stalls();
            let now_ms = origin.elapsed().as_millis() as u64;
            let fault = core.lock().handle_disks(self.partitions.sample_disks(), now_ms);
            self.partitions.set_faulty_disk(fault.is_some());
            if let Some(fault) = fault {
                self.judge_replicas(core, fault).await;
                sleep(PROBE_TIMEOUT).await;
            }
        }
    }

    async fn judge_replicas(&self, core: &Mutex<Health>, fault: DiskFault) {
        let image = self.published.image();
        let nodes = core.lock().peers_to_probe(&self.partitions.sample_leaderships(&image));
        let reports = self.health.probe(nodes, Instant::now() + PROBE_TIMEOUT).await;
        let peers = reports.iter().map(|(node, report)| (*node, peer_sample(report))).collect();
        // Sampled again, because a disk may have recovered during the probe.
        let led = self.partitions.sample_leaderships(&image);
        let verdicts = core.lock().judge_disks(&led, &peers);
        if !verdicts.is_empty() {
            warn!(
                partitions = verdicts.len(),
                disk = if fault == DiskFault::Full { "full" } else { "unresponsive" },
                "moving leaderships from a disk of this node to other replicas: check the disks, \
                 their free space and the kernel log (dmesg)"
            );
        }
        for (id, verdict) in verdicts {
            self.execute(id, verdict);
        }
    }

    async fn watch_links(&self, core: &Mutex<Health>) {
        let mut started = Instant::now();
        loop {
            sleep_until(started + LINK_INTERVAL).await;
            started = Instant::now();
            // No verdict is possible without the controller, and dials would only add handshakes to
            // an overload.
            if self.partitions.is_out_of_touch() {
                continue;
            }
            let replicas = self.partitions.all();
            let overdue = replicas.iter().flat_map(|replica| replica.overdue_followers()).collect();
            let image = self.published.image();
            let is_active = |node| image.broker(node).is_some_and(|broker| broker.is_active());
            let nodes = core.lock().nodes_to_dial(&overdue, is_active);
            let failed = self.health.unreachable(nodes, Instant::now() + PROBE_TIMEOUT).await;

            let mut core = core.lock();
            let unreachable = core.handle_dials(failed, !self.partitions.is_out_of_touch());
            if unreachable.is_empty() {
                continue;
            }
            let count = core.cut_off_count();
            for replica in replicas {
                let Some(links) = replica.sample_links() else { continue };
                if let Some(verdict) = core.judge_links(replica.id(), &links) {
                    self.execute(replica.id(), verdict);
                }
                replica.handle_unreachable(&unreachable);
            }
            if core.cut_off_count() > count {
                warn!(
                    partitions = core.cut_off_count() - count,
                    nodes = ?unreachable.iter().map(|node| node.0).collect::<Vec<_>>(),
                    "moving leaderships to followers that this node cannot reach, although the \
                     controller can: check the firewall and the routes for UDP between the nodes"
                );
            }
        }
    }

    fn execute(&self, id: TopicPartition, verdict: Verdict) {
        match verdict {
            Verdict::Resign { cause, successors } => {
                if let Some(replica) = self.partitions.lookup(id) {
                    replica.resign(cause, successors);
                }
            }
            Verdict::LeaveIsr => self.partitions.resign(id),
        }
    }
}

fn peer_sample(report: &NodeHealth) -> PeerSample {
    PeerSample {
        is_ready: report.problem.is_none(),
        has_stalled_disk: report.has_stalled_disk,
        faulty: report.faulty_partitions(),
    }
}
