//! Why evicted records cannot be read. No error means that they were deleted.

use ottla_core::base::Offset;

use crate::{
    bucket::{BucketError, ErrorKind},
    tier::LoadError,
};

#[derive(Debug, Clone, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error(
        "the partition's manifest in the object store does not list offset {0}; the leader's log \
         names the missing offsets and the remedy"
    )]
    Gap(Offset),
    #[error(
        "the outcomes of the transactions below offset {0} are unknown, because unclean elections \
         have lost records there; read them with read_uncommitted, or delete them with DeleteRecords"
    )]
    UnknownOutcome(Offset),
    #[error(
        "the object store and this replica disagree about the log from offset {0} on; the leader \
         reconciles them after a truncation. If a restore has fenced this cluster, read its earlier \
         transactions with read_uncommitted, or from the restored cluster"
    )]
    Diverged(Offset),
    #[error("the records are not cached, and the read may not download them")]
    NotCached,
    #[error("the node is stopping")]
    Stopped,
}

impl From<BucketError> for ReadError {
    fn from(error: BucketError) -> Self {
        Self::Load(error.into())
    }
}

/// The `reason` label of a failed read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    Unavailable,
    Missing,
    Damaged,
    Gap,
    Diverged,
}

impl Reason {
    pub(super) const LABELS: [&str; 5] = ["unavailable", "missing", "damaged", "gap", "diverged"];
}

impl ReadError {
    /// Whether a retry fails too, unless an operator acts.
    pub fn is_permanent(&self) -> bool {
        self.reason().is_some_and(|reason| reason != Reason::Unavailable)
    }

    /// Whether the store lacks an intact object or entry for the records.
    pub(super) fn is_loss(&self) -> bool {
        matches!(self, Self::Load(_) | Self::Gap(_)) && self.is_permanent()
    }

    /// `None` if nothing is wrong with the store.
    pub(super) fn reason(&self) -> Option<Reason> {
        Some(match self {
            Self::Load(LoadError::Bucket(error)) => match error.kind {
                ErrorKind::Missing => Reason::Missing,
                ErrorKind::WrongSize => Reason::Damaged,
                _ => Reason::Unavailable,
            },
            Self::Load(LoadError::Damaged { .. }) => Reason::Damaged,
            Self::Gap(_) | Self::UnknownOutcome(_) => Reason::Gap,
            Self::Diverged(_) => Reason::Diverged,
            Self::NotCached | Self::Stopped => return None,
        })
    }
}
