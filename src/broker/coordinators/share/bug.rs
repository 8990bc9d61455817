//! Bugs that can be planted in share groups, to show that the chaos suite finds them.

use ottla_core::base::Planted;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// An acknowledgement is confirmed before its write has committed.
    ConfirmBeforeCommit,
    /// A new leader takes the gaps between stored ranges for finished records (KAFKA-18494).
    GapsAreFinished,
}

impl Bug {
    /// Whether `OTTLA_PLANTED_BUG` names this bug. Always false without the `planted-bugs` feature.
    #[inline]
    pub fn is_planted(self) -> bool {
        let names = [
            (Self::ConfirmBeforeCommit, "share-confirm-before-commit"),
            (Self::GapsAreFinished, "share-gaps-are-finished"),
        ];
        Planted::of_process(&names).is(self)
    }
}
