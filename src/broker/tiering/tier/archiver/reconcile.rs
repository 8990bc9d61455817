//! Makes the manifest agree with a new leader's log, and fences earlier leaders.

use std::sync::Arc;

use ottla_core::base::{LeaderEpoch, Offset};

use super::{Action, Archiver, InFlight, Inputs, Step};
use crate::tier::{bug::Bug, manifest::Manifest, replica::Replica};

/// The first offset at which the log has another history than the manifest.
fn divergence(manifest: &Manifest, log: &Replica) -> Option<Offset> {
    // The manifest has no epochs below its start, but none of them was above its writer's.
    let later = log.start_after(manifest.writer.leader_epoch);
    let later = later.filter(|start| *start < manifest.decided_offset);
    let first = manifest.diverges_at(&log.epochs, log.end).into_iter().chain(later).min();
    first.filter(|_| !Bug::SkipReconciliation.is_planted())
}

impl<V: Clone> Archiver<V> {
    /// Whether everything that earlier leaders committed is below the high watermark again.
    pub(super) fn has_caught_up(&self, log: &Replica) -> bool {
        let own_start = log.start_after(LeaderEpoch(self.fence.leader_epoch.0.saturating_sub(1)));
        log.high_watermark >= own_start.unwrap_or(log.end)
    }

    /// The branch that has more of the log's evicted records than the manifest, if one does.
    fn better_branch(&self, log: &Replica) -> Option<usize> {
        let reach = |manifest: &Manifest| {
            divergence(manifest, log).map_or(manifest.end_offset, |at| at.min(manifest.end_offset))
        };
        let own = reach(&self.manifest).max(self.manifest.start_offset).max(log.start);
        let branches = self.manifest.branches.iter().enumerate().filter(|_| own < log.local_start);
        let useful = branches.filter_map(|(index, branch)| {
            let end = reach(&branch.manifest(&self.manifest));
            (end > own.max(branch.live_from)).then_some((end, index))
        });
        useful.max().map(|(_, index)| index)
    }

    pub(super) fn reconcile(&mut self, inputs: Inputs<'_>) -> Step<V> {
        let Inputs { log, policy, now } = inputs;
        if self.replacement.is_some() {
            return Ok(None);
        }
        let has_evicted = log.local_start > log.start;
        if self.manifest.revision == 0 {
            if has_evicted {
                self.handle_missing(log.start, inputs);
                return Ok(None);
            }
            let empty = Manifest::empty(self.place, self.fence, log.start);
            self.manifest = Arc::new(Manifest { is_copy: policy.is_copy, ..empty });
            (self.is_reconciled, self.problem) = (true, None);
            // A restore notices that all objects are missing only if a backup has recorded the
            // manifest. That must happen before the first records are older than the recovery point.
            self.is_overdue = true;
            return Ok(None);
        }
        let mut diverges = divergence(&self.manifest, log);
        if policy.is_copy || self.manifest.is_copy {
            // Compaction may have removed a value in favor of one that a truncation would remove.
            let is_obsolete = diverges.is_some() || policy.is_copy != self.manifest.is_copy;
            if is_obsolete && !has_evicted {
                self.replace(diverges.is_some());
                return Ok(None);
            }
            if is_obsolete {
                diverges = diverges.or(Some(self.manifest.end_offset));
            }
        }
        let waited_ms = now.wall_ms.saturating_sub(self.manifest.recovery_point_ms);
        self.is_overdue = u64::try_from(waited_ms).is_ok_and(|ms| ms >= policy.upload_interval_ms)
            && log.end > self.manifest.end_offset;

        let mut next = self.next_revision();
        let (mut writer, branch) = (self.manifest.writer, self.better_branch(log));
        if let Some(index) = branch {
            diverges = divergence(&next.branches[index].manifest(&next), log);
            writer = next.take_back(index, writer, &self.pages, now.wall_ms)?;
        }
        if !next.is_copy && !next.is_empty() && diverges.is_some_and(|at| at < next.end_offset) {
            next.add_branch(writer);
        }
        next.is_copy = policy.is_copy;
        match diverges {
            // The records below either start were deleted on purpose.
            Some(at) if at <= next.start_offset.max(log.start) => {
                let start = next.start_offset.min(log.local_start).max(log.start);
                next.restart_at(start, true, now.wall_ms);
            }
            Some(at) if !next.truncate(at, &self.pages, now.wall_ms)? => {
                self.retry.fail(&mut self.random, now);
                return Ok(None);
            }
            None if self.manifest.writer == self.fence && branch.is_none() => {
                self.is_reconciled = true;
                return Ok(None);
            }
            // The log has no epochs left to compare, and has deleted all of those offsets.
            None if !next.is_copy && log.start >= next.decided_offset => {
                next.restart_at(log.start, false, now.wall_ms);
            }
            Some(_) | None => {}
        }
        self.begin_commit(next, inputs).map(Some)
    }

    /// Looks for the new outcomes of transactions whose markers a truncation has removed.
    pub(super) fn find_aborts(&mut self, log: &Replica) -> Option<Action<V>> {
        let (end, stable, decided) = (self.manifest.end_offset, log.stable, log.high_watermark);
        // The log no longer has the markers of the offsets in a gap.
        (stable.min(end) > self.manifest.stable_offset && log.local_start <= end)
            .then(|| self.start(InFlight::FindAborts { stable, decided }, Action::FindAborts(end)))
    }
}
