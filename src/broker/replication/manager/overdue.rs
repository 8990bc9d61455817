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
use ottla_log::{DiskId, LogDirectory};
use parking_lot::Mutex;
use tokio::time::timeout;
use tracing::warn;

use super::reconcile::Creation;
use crate::{Partition, Partitions};

/// Several times what a working disk needs for one job's logs.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(3);
/// The wait while other work is postponed already, because its disk may be this one.
const FURTHER_WAIT_MAX: Duration = Duration::from_secs(1);

/// The topic and partition of a log.
pub(super) type LogName = (Arc<str>, PartitionIndex);

/// The overdue work of all log directories.
#[derive(Default)]
pub(super) struct Overdue {
    jobs: Mutex<Vec<Job>>,
    /// The replicas whose deletion waits for a step of their move between directories.
    pub(super) moving: Mutex<Vec<Arc<Partition>>>,
}

struct Job {
    directory: DiskId,
    names: BTreeSet<LogName>,
    outcome: BoxFuture<'static, Result<Vec<Creation>, BlockingStopped>>,
}

impl Overdue {
    pub(super) fn is_empty(&self) -> bool {
        self.jobs.lock().is_empty() && self.moving.lock().is_empty()
    }

    pub(super) fn uses_directory(&self, directory: &LogDirectory) -> bool {
        self.jobs.lock().iter().any(|job| job.directory == directory.disk_id())
    }

    pub(super) fn uses_name(&self, name: &LogName) -> bool {
        self.jobs.lock().iter().any(|job| job.names.contains(name))
            || self.moving.lock().iter().any(|replica| name_of(replica) == *name)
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
        let wait = if !self.has_postponed() {
            WAIT_MAX
        } else if self.overdue.uses_directory(directory) {
            Duration::ZERO
        } else {
            FURTHER_WAIT_MAX
        };
        // By reference, so that a timeout leaves the future for `finish_overdue`.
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
        self.overdue.jobs.lock().push(Job { directory: directory.disk_id(), names, outcome });
        Ok(None)
    }

    /// [`Self::change_logs`] for a job that creates none.
    pub(super) async fn remove_logs(
        &self,
        directory: &LogDirectory,
        names: BTreeSet<LogName>,
        remove: impl FnOnce() + Send + 'static,
    ) -> Result<(), BlockingStopped> {
        let job = move || {
            remove();
            Vec::new()
        };
        self.change_logs(directory, names, job).await.map(drop)
    }

    /// Removes the overdue jobs that have finished. Returns their outcomes for the replicas
    /// that this node still has.
    pub(super) async fn finish_overdue(&self) -> Result<Vec<Creation>, BlockingStopped> {
        let mut finished = Vec::new();
        let mut created = Vec::new();
        self.overdue.jobs.lock().retain_mut(|job| {
            let Some(outcome) = (&mut job.outcome).now_or_never() else {
                // It may never return from a directory that has failed, and can change nothing there.
                return self.working_directories().any(|one| one.disk_id() == job.directory);
            };
            finished.push((job.directory, outcome));
            false
        });
        for (disk, outcome) in finished {
            let mut abandoned = BTreeSet::new();
            for (log, replica) in outcome? {
                // A replica that left this node meanwhile is no longer postponed, and its new log
                // is deleted.
                if self.is_postponed(replica.id) {
                    created.push((log, replica));
                } else if log.is_ok() {
                    abandoned.insert(replica.name());
                }
            }
            let directory = self.directories().iter().find(|one| one.disk_id() == disk);
            if let Some(directory) = directory.filter(|_| !abandoned.is_empty()) {
                let own = Arc::clone(directory);
                let names = abandoned.clone();
                self.remove_logs(directory, abandoned, move || delete_named(&own, &names)).await?;
            }
        }
        Ok(created)
    }
}

pub(super) fn name_of(partition: &Partition) -> LogName {
    (Arc::clone(partition.topic()), partition.id().partition)
}

/// Blocks.
pub(super) fn delete_named(directory: &LogDirectory, names: &BTreeSet<LogName>) {
    let names: Vec<_> = names.iter().map(|(topic, index)| (&**topic, *index)).collect();
    if let Err(error) = directory.delete_all(&names) {
        warn!(directory = directory.location(), %error, "logs could not be deleted");
    }
}
