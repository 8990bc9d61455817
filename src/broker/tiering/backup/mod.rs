//! Backs up the cluster's metadata to the object store, and restores a cluster or a topic from there.
//!
//! | Step | Runs on | Parts |
//! |---|---|---|
//! | Back up | The active controller | `uploader`, `content`, `census`, `format`, `catalog` |
//! | Show and detect that the cluster runs | One node, and the command | `heartbeat` |
//! | Read and fence the bucket | The command, or a broker for one topic | `survey`, `tails`, `inventory`, `retrying` |
//! | Decide the new metadata, without I/O | The command | `plan` |
//! | Install a partition's history | One of its replicas | `install`, `corrections` |
//! | Undo a fence | `ottla cluster unfence` | `unfence` |
#![cfg_attr(doc, doc = include_str!("restore.md"))]

mod catalog;
mod census;
mod content;
mod corrections;
mod format;
mod heartbeat;
mod install;
mod inventory;
mod plan;
pub mod report;
mod retrying;
mod survey;
mod tails;
#[cfg(test)]
mod tests;
mod unfence;
mod uploader;

use ottla_log::AppendError;

pub use catalog::{LatestEnds, load_backup};
pub use format::Keys;
pub use heartbeat::{Duty, Watch, beat};
pub use install::{Installation, Replica};
pub use plan::{Plan, Target};
pub use retrying::{Notify, Retrying};
pub use survey::{StoredTopic, Survey};
pub use tails::check_tails;
pub use unfence::Unfence;
pub use uploader::{Leadership, Progress, Uploader};

use crate::{
    bucket::{BucketError, ClaimError, ErrorKind},
    tier::{FormatError, LoadError, Place},
};

/// Why a step of a backup or a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Bucket(BucketError),
    /// An object is missing or fails its checks.
    #[error("{0}")]
    Damaged(String),
    #[error("the object '{0}' was written by a newer release; restore with that release")]
    Newer(String),
    #[error(
        "'{0}' is encrypted with a key that ottla.remote.encryption.key does not list; \
         set that to the former cluster's key"
    )]
    WrongKey(String),
    #[error(
        "the copy of topic '{topic}' is encrypted with a key that ottla.remote.encryption.key does \
         not list; add that key, or move the objects in '{directory}/' out of the prefix to restore \
         without them"
    )]
    UnlistedKey { topic: String, directory: String },
    /// Not [`Self::Damaged`], whose loss an operator could accept.
    #[error(
        "{0}. Without it, groups could skip new records; put it back, or delete it and restore the \
         cluster again"
    )]
    NoEnds(String),
    #[error("each key in ottla.remote.encryption.key must have at least 32 characters")]
    ShortKey,
    #[error("the bucket has no backup named '{0}'; a dry run lists the backups")]
    UnknownBackup(String),
    #[error("the metadata has {0} bytes, which is more than a backup can hold")]
    TooLarge(usize),
    #[error("a later restore has fenced '{0}'; use the cluster of that restore")]
    Fenced(String),
    #[error("the manifest '{0}' keeps changing; stop the former cluster and try again")]
    Contended(String),
    #[error("the restored metadata is inconsistent ({0}); choose another backup with --backup")]
    Inconsistent(String),
    #[error(
        "the cluster of generation {0} has used the object store, and no restore has fenced it. A \
         cluster that it has replaced cannot return: move that cluster's clients to this one"
    )]
    InUse(u64),
    #[error(transparent)]
    Claim(#[from] ClaimError),
    #[error(transparent)]
    Log(#[from] AppendError),
    /// The partition's restore has ended, its log is in use, or the node is stopping.
    #[error("the operation was interrupted")]
    Interrupted,
}

impl Error {
    /// Whether the store is throttling or down.
    pub fn is_temporary(&self) -> bool {
        matches!(self, Self::Bucket(error) if error.is_temporary())
    }

    fn missing_manifest(place: Place) -> Self {
        let key = place.manifest_key();
        Self::Damaged(format!(
            "the object {key} is missing, but its partition has uploaded records"
        ))
    }
}

impl From<BucketError> for Error {
    fn from(error: BucketError) -> Self {
        match error.kind {
            ErrorKind::Missing | ErrorKind::WrongSize => Self::Damaged(error.message),
            _ => Self::Bucket(error),
        }
    }
}

impl From<LoadError> for Error {
    fn from(error: LoadError) -> Self {
        match error {
            LoadError::Bucket(error) => error.into(),
            LoadError::Damaged { key, source: FormatError::Version(_) } => Self::Newer(key),
            error => Self::Damaged(error.to_string()),
        }
    }
}

/// Runs `request` up to four times while it fails in a way that may be temporary. That includes
/// damage, which can happen in transit. [`Retrying`] outlasts longer failures.
async fn retry<T, E: Into<Error>, F: Future<Output = Result<T, E>>>(
    request: impl Fn() -> F,
) -> Result<T, Error> {
    let mut pauses_ms = [50, 250, 1_000].into_iter();
    loop {
        let error = match request().await {
            Ok(value) => return Ok(value),
            Err(error) => error.into(),
        };
        let may_pass = match &error {
            Error::Bucket(error) => error.kind != ErrorKind::Denied,
            Error::Damaged(_) | Error::Contended(_) => true,
            _ => false,
        };
        let pause_ms = pauses_ms.next().filter(|_| may_pass).ok_or(error)?;
        tokio::time::sleep(std::time::Duration::from_millis(pause_ms)).await;
    }
}
