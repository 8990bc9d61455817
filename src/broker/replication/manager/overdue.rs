//! Keeps a log directory that does not respond from holding back this node's metadata.
//!
//! A metadata update waits [`WAIT_MAX`] for the creation or deletion of logs. The job is then
//! *overdue*: it continues, and later updates do not wait for its directory until it has finished.
//!
//! Invariants:
//! - No log is created while an overdue job uses its name, in whichever directory. So the jobs for
//!   one name run in the order of the metadata.
//! - A log that is created late is deleted if its replica has left this node meanwhile.
//! - No creation is queued behind an overdue job, so these jobs are bounded by the open replicas.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::{FutureExt as _, future::BoxFuture};
use ottla_core::base::{BlockingStopped, PartitionIndex, Planted};
use parking_lot::Mutex;
use tokio::time::timeout;
use tracing::warn;

use super::reconcile::Creation;
use crate::{
    log::{DiskId, LogDirectory},
    replication::Partitions,
};

/// Several times what a working disk needs for one job's logs.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// The wait while a job of another directory is overdue, because both may be on the same device.
const FURTHER_WAIT_MAX: Duration = Duration::from_secs(1);

/// The topic and partition of a log.
pub(super) type LogName = (Arc<str>, PartitionIndex);

/// The overdue jobs of all log directories.
#[derive(Default)]
pub(super) struct Overdue(Mutex<Vec<Job>>);

struct Job {
    directory: DiskId,
    names: BTreeSet<LogName>,
    outcome: BoxFuture<'static, Result<Vec<Creation>, BlockingStopped>>,
}

impl Overdue {
    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    pub(super) fn uses_directory(&self, directory: &LogDirectory) -> bool {
        self.0.lock().iter().any(|job| job.directory == directory.disk_id())
    }

    pub(super) fn uses_name(&self, name: &LogName) -> bool {
        self.0.lock().iter().any(|job| job.names.contains(name))
    }
}

impl Partitions {
    /// Runs `job`, which creates or deletes the logs `names`, on the directory's background threads.
    /// Returns `None` if it is overdue. A node that is starting serves no one, and waits without a limit.
    pub(super) async fn change_logs(
        &self,
        directory: &LogDirectory,
        names: BTreeSet<LogName>,
        job: impl FnOnce() -> Vec<Creation> + Send + 'static,
    ) -> Result<Option<Vec<Creation>>, BlockingStopped> {
        let pool = self.io_of(directory).background.clone();
        let mut outcome = async move { pool.run(job).await }.boxed();
        if self.is_starting() || Planted::of_process(&[((), "metadata-waits-for-disk")]).is(()) {
            return outcome.await.map(Some);
        }
        let wait = if self.overdue.is_empty() {
            WAIT_MAX
        } else if self.overdue.uses_directory(directory) {
            Duration::ZERO
        } else {
            FURTHER_WAIT_MAX
        };
        if let Ok(finished) = timeout(wait, &mut outcome).await {
            return finished.map(Some);
        }
        if !self.overdue.uses_directory(directory) {
            warn!(
                directory = directory.location(),
                "a log directory is slow to create or delete logs, so its new replicas wait; if \
                 this lasts, check the disk and the kernel log (dmesg)"
            );
        }
        self.overdue.0.lock().push(Job { directory: directory.disk_id(), names, outcome });
        Ok(None)
    }

    /// Removes the overdue jobs that have finished. Returns the logs that they have created for
    /// replicas that this node still has.
    pub(super) async fn finish_overdue(&self) -> Result<Vec<Creation>, BlockingStopped> {
        let (mut finished, mut created) = (Vec::new(), Vec::new());
        self.overdue.0.lock().retain_mut(|job| {
            let Some(outcome) = (&mut job.outcome).now_or_never() else { return true };
            finished.push((job.directory, outcome));
            false
        });
        for (disk, outcome) in finished {
            let mut abandoned = BTreeSet::new();
            // A creation that has failed is repeated, and then reports its error.
            for (log, replica) in outcome?.into_iter().filter(|(log, _)| log.is_ok()) {
                if self.is_postponed(replica.id) {
                    created.push((log, replica));
                } else {
                    abandoned.insert(replica.name());
                }
            }
            let directory = self.directories().iter().find(|one| one.disk_id() == disk);
            if let Some(directory) = directory.filter(|_| !abandoned.is_empty()) {
                let (own, names) = (Arc::clone(directory), abandoned.clone());
                let delete = move || {
                    delete_named(&own, &names);
                    Vec::new()
                };
                self.change_logs(directory, abandoned, delete).await?;
            }
        }
        Ok(created)
    }
}

/// Blocks.
pub(super) fn delete_named(directory: &LogDirectory, names: &BTreeSet<LogName>) {
    let names: Vec<_> = names.iter().map(|(topic, index)| (&**topic, *index)).collect();
    if let Err(error) = directory.delete_all(&names) {
        warn!(directory = directory.location(), %error, "logs could not be deleted");
    }
}
