//! Checks of the archiver's invariants, in builds with debug assertions.
//!
//! They cover only the archiver's own decisions, so nothing in the bucket can fail one.

use ottla_core::base::Offset;

use super::{Action, Archiver, Bug, Manifest, Replica};

impl<V: Clone> Archiver<V> {
    /// Panics if the log could evict records that no reconciled manifest lists.
    pub(super) fn check_evictable(&self) {
        // The simulations must find this planted bug by its effect on the records.
        if !cfg!(debug_assertions) || Bug::EvictBeforeCommit.is_planted() {
            return;
        }
        let listed = if self.is_reconciled { self.manifest.end_offset } else { Offset::ZERO };
        assert!(
            self.uploaded() <= listed,
            "only what a reconciled manifest lists is evicted: {} exceeds {listed}",
            self.uploaded()
        );
    }

    /// Panics if `action` must not start now.
    pub(super) fn check_action(&self, action: &Action<V>) {
        if !cfg!(debug_assertions) {
            return;
        }
        match action {
            Action::Upload(upload) => {
                assert!(
                    self.is_reconciled || self.is_replacing(),
                    "only a replacement is uploaded before the reconciliation: {upload:?}"
                );
                assert!(
                    self.commit.is_none(),
                    "nothing is uploaded until a commit is decided: {upload:?}, {:?}",
                    self.commit
                );
            }
            Action::Commit { .. } => {
                assert!(
                    self.manifest.writer <= self.fence,
                    "a manifest is never written over a higher fence: {:?} over {:?}",
                    self.fence,
                    self.manifest.writer
                );
                assert!(
                    !self.needs_load || self.commit.as_ref().is_none_or(|commit| !commit.is_sent),
                    "a write with an unknown outcome is repeated only after a read: {:?}",
                    self.commit
                );
            }
            _ => {}
        }
    }

    /// Panics if the revision `next` drops records that the log has not deleted.
    pub(super) fn check_trim(&self, next: &Manifest, log: &Replica) {
        // A copy is trimmed to an earlier log start offset, which a deposed leader may have lowered.
        debug_assert!(
            self.manifest.is_copy || next.start_offset <= self.manifest.start_offset.max(log.start),
            "the log start offset rises before the manifest drops a chunk: the manifest's rises \
             from {} to {}, but the log's is {}",
            self.manifest.start_offset,
            next.start_offset,
            log.start
        );
    }
}

#[cfg(test)]
#[cfg(debug_assertions)]
mod tests {
    use std::sync::Arc;

    use ottla_core::base::LeaderEpoch;

    use super::*;
    use crate::tier::{Fence, Shape, archiver::commit::Commit, tests::format::PLACE};

    #[test]
    #[should_panic(expected = "never written over a higher fence")]
    fn the_invariants_catch_a_commit_of_a_deposed_leader() {
        let fence = |epoch| Fence { generation: 1, leader_epoch: LeaderEpoch(epoch) };
        let mut archiver = Archiver::<u64>::new(PLACE, fence(1), Shape::default(), [1; 32]);
        archiver.manifest = Arc::new(Manifest::empty(PLACE, fence(2), Offset::ZERO));
        archiver.commit = Some(Commit::without_new_objects(archiver.next_revision()));
        archiver.continue_commit();
    }
}
