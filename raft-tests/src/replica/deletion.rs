//! DeleteRecords: the request, the followers' checkpoints, and the acknowledgement (KIP-107).

use ottla_replication::{
    follower::LogStartCheckpoint,
    wire::{Acknowledged, LogStarts},
};

use rand::RngExt as _;

use super::{
    Event, Failure, Sim,
    host::{At, Life, Role},
};

impl Sim {
    /// Sends DeleteRecords to every node that acts as a leader, including deposed ones.
    pub(super) fn delete_records(&mut self) -> Result<(), Failure> {
        let share = self.rng.random_range(0..4);
        for host in 0..self.hosts.len() {
            let Some(Life { role: Role::Leading(leading), log, directory, .. }) =
                &mut self.hosts[host].life
            else {
                continue;
            };
            let (start, end) = (log.log_start_offset(), leading.core.high_watermark());
            let to = start.plus(end.since(start).max(0) * share / 4);
            if to > start {
                log.delete_records(to, end).map_err(anyhow::Error::from)?;
                leading.core.handle_log_start(to);
                directory.checkpoint().map_err(anyhow::Error::from)?;
                leading.deletions.push(to);
                self.counts.deleted += 1;
                self.checker.deleted(to);
                self.touched.insert(host);
                self.say(|| format!("node {} deletes the records before {to}", host + 1));
            }
        }
        Ok(())
    }

    /// Acknowledges the deletions that the low watermark has reached.
    pub(super) fn acknowledge_deletions(&mut self, host: usize) {
        let Some((leading, log)) = self.hosts[host].leading() else { return };
        let low_watermark = leading.core.low_watermark(&**log);
        let done: Vec<_> = leading.deletions.extract_if(.., |to| *to <= low_watermark).collect();
        let (epoch, has_min_isr) = (leading.core.leader_epoch(), leading.core.has_min_isr());
        for to in done {
            self.counts.deletions_acknowledged += 1;
            self.say(|| format!("node {} acknowledges the deletion before {to}", host + 1));
            // Below the minimum, an offline replica is eligible to lead without the deletion.
            if has_min_isr {
                self.checker.acknowledges_deletion(epoch, to);
            }
            if self.rng.random_bool(0.5) {
                self.at(0, Event::CrashAfterDeletion(host));
            }
        }
    }

    pub(super) fn crash_after_deletion(&mut self, leader: usize) {
        if self.faults {
            let is_all = self.rng.random_bool(0.5);
            for host in (0..self.hosts.len()).filter(|host| is_all || *host == leader) {
                self.crash_for(host, 600);
            }
        }
    }

    /// Starts the checkpoint that a follower requests, if any.
    pub(super) fn start_checkpoint(&mut self, host: usize) {
        let Some((following, _)) = self.hosts[host].following() else { return };
        let Some(checkpoint) = following.core.poll_checkpoint() else { return };
        let (here, delay_ms) = (self.hosts[host].here(host), self.disk_delay_ms(host));
        self.at(delay_ms, Event::Checkpoint(here, checkpoint));
    }

    pub(super) fn checkpoint_log_start(
        &mut self,
        at: At,
        checkpoint: LogStartCheckpoint,
    ) -> Result<(), Failure> {
        let Some(life) = self.life(at) else { return Ok(()) };
        life.directory.checkpoint().map_err(anyhow::Error::from)?;
        let delay_ms = self.disk_delay_ms(at.host);
        self.at(delay_ms, Event::Checkpointed(at, checkpoint));
        Ok(())
    }

    pub(super) fn checkpointed(&mut self, at: At, checkpoint: LogStartCheckpoint) {
        if let Some(Life { role: Role::Following(following), .. }) = self.life(at) {
            following.core.handle_checkpointed(checkpoint);
            self.touched.insert(at.host);
        }
    }

    /// Sends a follower's log start offset to its leader, if it changed.
    pub(super) fn report_log_start(&mut self, host: usize) {
        let Some((following, _)) = self.hosts[host].following() else { return };
        let report = following.core.poll_log_start_report();
        if let Some((id, report)) = following.connection.zip(report) {
            let starts = LogStarts(Acknowledged::collect(&mut std::iter::once(report)));
            self.send(id, true, starts.encode());
        }
    }
}
