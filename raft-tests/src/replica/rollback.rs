//! Disks that go back in time without leaving a trace, and the log reports that elections then rely on.

use ottla_controller::{LogReportsRequest, Request};
use ottla_metadata::LogReports;
use ottla_replication::log_report;

use super::{
    RequestKind, Sim, cluster,
    host::{At, Role},
};

impl Sim {
    /// Reports the node's log if its metadata shows no leader.
    pub(super) fn report_log(&mut self, at: At) {
        let (host, id) = (&self.hosts[at.host], self.cluster.partition);
        let partition = self.cluster.image(host.version).partition(id);
        if let Some(partition) = partition.filter(|partition| partition.leader.is_none())
            && let Some(life) = host.life.as_ref().filter(|life| matches!(life.role, Role::Idle))
            && let Some(broker_epoch) = life.broker_epoch
        {
            let (epoch, mut reports) = (partition.leader_epoch, LogReports::default());
            reports.logs =
                vec![log_report(id, epoch, &life.log, life.high_watermark, self.is_strict)];
            let request = LogReportsRequest { node: host.node, epoch: broker_epoch, reports };
            self.ask(at, RequestKind::Report, Request::LogReports(request));
        }
    }

    /// After all nodes have crashed, restarts the controller too and restores one ISR member from its
    /// backup, provided that two other members keep every committed record.
    pub(super) fn roll_back(&mut self, host: usize) {
        let image = self.cluster.newest();
        let Some(partition) = image.partition(self.cluster.partition) else { return };
        let is_healthy = partition.isr.len() >= 3
            && !partition.is_reassigning()
            && self.hosts.iter().all(|host| host.has_its_disk(image));
        let this = &mut self.hosts[host];
        let is_chosen = self.is_strict && is_healthy && partition.isr.contains(&this.node);
        let Some(backup) = this.backup.take_if(|_| is_chosen) else { return };
        this.disk.restore(&backup, "");
        (this.is_rolled_back, this.clean) = (true, None);
        self.hosts.iter_mut().for_each(|host| host.silenced_life = host.lives);
        self.cluster.fail_over(self.now_ms);
        self.say(|| format!("the disk of node {} is restored from a backup", host + 1));
    }

    /// A restored replica is checked like any other once the controller has decided about it.
    pub(super) fn end_rollbacks(&mut self) {
        let image = self.cluster.newest();
        let Some(partition) = image.partition(self.cluster.partition) else { return };
        for host in self.hosts.iter_mut().filter(|host| host.is_rolled_back) {
            let before = cluster::incarnation(host.node, host.silenced_life);
            let is_back = image.broker(host.node).is_some_and(|one| one.incarnation_id > before);
            host.is_rolled_back = !is_back || partition.last_known_elr.contains(&host.node);
        }
    }
}
