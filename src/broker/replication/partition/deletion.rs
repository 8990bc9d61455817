//! DeleteRecords (KIP-107): raises the log start offset on the leader, and waits until every live
//! replica has stored it.

use std::sync::Arc;

use ottla_core::base::{NodeId, Offset};
use ottla_log::LogError;
use parking_lot::Mutex;
use tokio::{sync::oneshot, time};

use super::{FetchError, Inner, Partition, ReplicaStorage, role::Role};
use crate::{follower::LogStartCheckpoint, io::DirectoryIo, leader::Leader, subscription::Session};

/// The pause before a follower retries a checkpoint that failed without failing its directory.
const RETRY: time::Duration = time::Duration::from_millis(100);

/// The DeleteRecords requests that wait for the low watermark to reach an offset.
#[derive(Debug, Default)]
pub(super) struct WaitingDeletions(Vec<(Offset, oneshot::Sender<()>)>);

impl WaitingDeletions {
    /// Fails all of them, because this node no longer leads.
    pub(super) fn fail(&mut self) {
        self.0.clear();
    }

    fn push(&mut self, offset: Offset, reply: oneshot::Sender<()>) {
        // Requests that timed out would otherwise stay while a replica does not respond.
        self.0.retain(|(_, reply)| !reply.is_closed());
        self.0.push((offset, reply));
    }

    /// Responds to those whose offset the low watermark has reached.
    pub(super) fn complete(&mut self, leader: &Leader, storage: &ReplicaStorage) {
        if self.0.is_empty() {
            return;
        }
        let low_watermark = leader.low_watermark(&*storage.log());
        for (_, reply) in self.0.extract_if(.., |(offset, _)| *offset <= low_watermark) {
            // The request may have timed out.
            let _ = reply.send(());
        }
    }
}

/// The replicas in one log directory whose log start offset is to be checkpointed. A checkpoint file covers
/// the whole directory, so those that arrive during a write share the next one.
#[derive(Debug, Default)]
pub(crate) struct StartCheckpoints(Mutex<Queue>);

#[derive(Debug, Default)]
struct Queue {
    waiting: Vec<(Arc<Partition>, Waiter)>,
    is_writing: bool,
}

#[derive(Debug)]
pub(super) enum Waiter {
    Follower(LogStartCheckpoint),
    /// The leader of a mirror or of a tiered log, which retries on its own.
    Leader(oneshot::Sender<Result<(), LogError>>),
}

impl Partition {
    /// Deletes the records before `to`, or all committed records, and notifies the followers.
    /// Blocks. Returns the new log start offset, which is not durable yet.
    ///
    /// # Errors
    /// If this node does not lead, the partition is a read-only mirror, `to` is above the high
    /// watermark, or the log fails.
    pub fn delete_records(self: &Arc<Self>, to: Option<Offset>) -> Result<Offset, FetchError> {
        self.delete_checked(|inner| {
            let high_watermark = inner.role.leader().ok_or(FetchError::NotLeader)?.high_watermark();
            match inner.read_only_phase() {
                Some(_) => Err(FetchError::ReadOnlyMirror),
                None => Ok((to.unwrap_or(high_watermark), high_watermark)),
            }
        })
    }

    /// `check` returns the new log start offset and the high watermark. The log applies no other
    /// mirror state between the check and the deletion. Blocks.
    pub(super) fn delete_checked(
        self: &Arc<Self>,
        check: impl FnOnce(&Inner) -> Result<(Offset, Offset), FetchError>,
    ) -> Result<Offset, FetchError> {
        let _deleting = self.deleting.lock();
        // `state` is released before the deletion, which waits for the disk.
        let (to, high_watermark) = check(&self.state.lock())?;
        let start = self.storage.with_log(|log| log.delete_records(to, high_watermark));
        // It removes the active segment too, if all of its records are deleted.
        self.storage.request_retention(false);
        let start = start?;
        let mut inner = self.state.lock();
        if let Role::Leading(leading) = &mut inner.role {
            // Before the caller waits for the low watermark, so that no follower joins the ISR
            // without the deletion after it was acknowledged.
            leading.core.handle_log_start(self.log().log_start_offset());
        }
        self.lead_on(&mut inner);
        Ok(start)
    }

    /// Makes the log start offsets of `partitions` durable on this node. Returns a result for each,
    /// in order. Blocks.
    pub fn checkpoint_log_starts(partitions: &[Arc<Self>]) -> Vec<Result<(), LogError>> {
        let logs: Vec<_> = partitions.iter().map(|partition| partition.log()).collect();
        let results =
            ottla_log::checkpoint_log_starts(&logs).into_iter().zip(partitions.iter().zip(&logs));
        let retry_moved = |(result, (partition, log)): (_, (&Arc<Self>, _))| match result {
            Err(LogError::Closed(_)) if !Arc::ptr_eq(log, &partition.log()) => {
                Self::checkpoint_log_starts(std::slice::from_ref(partition)).remove(0)
            }
            result => result,
        };
        results.map(retry_moved).collect()
    }

    /// The lowest log start offset among the live replicas, if this node leads.
    pub fn low_watermark(&self) -> Option<Offset> {
        self.state.lock().role.leader().map(|leader| leader.low_watermark(&*self.log()))
    }

    /// Completes when the low watermark reaches `offset`, a result of [`Self::delete_records`]. The
    /// channel closes if this node stops leading first.
    pub fn low_watermark_reaches(self: &Arc<Self>, offset: Offset) -> oneshot::Receiver<()> {
        let (reply, reached) = oneshot::channel();
        let mut inner = self.state.lock();
        if inner.role.leader().is_some() {
            inner.deletions.push(offset, reply);
            // The low watermark may have reached the offset already.
            self.lead_on(&mut inner);
        }
        reached
    }

    /// A follower reports the log start offset that it has stored.
    pub(crate) fn log_start_reported(
        self: &Arc<Self>,
        node: NodeId,
        session: Session,
        offset: Offset,
    ) {
        let mut inner = self.state.lock();
        let Role::Leading(leading) = &mut inner.role else { return };
        leading.core.handle_log_start_report(node, session, offset);
        self.lead_on(&mut inner);
    }

    /// Makes the log start offset durable on this node. The channel closes if the node stops first.
    pub(super) fn checkpoint_for_leader(
        self: &Arc<Self>,
    ) -> oneshot::Receiver<Result<(), LogError>> {
        let (reply, stored) = oneshot::channel();
        self.queue_checkpoint(Waiter::Leader(reply));
        stored
    }

    /// Writes a checkpoint of the log start offset in the background.
    pub(super) fn queue_checkpoint(self: &Arc<Self>, waiter: Waiter) {
        let io = self.io();
        let mut queue = io.start_checkpoints.0.lock();
        queue.waiting.push((Arc::clone(self), waiter));
        if !std::mem::replace(&mut queue.is_writing, true) {
            tokio::spawn(write_checkpoints(Arc::clone(io)));
        }
    }

    fn handle_checkpointed(self: &Arc<Self>, checkpoint: LogStartCheckpoint) {
        let mut inner = self.state.lock();
        if let Role::Following(following) = &mut inner.role {
            following.core.handle_checkpointed(checkpoint);
        }
        self.follow_on(inner);
    }
}

/// Runs until no replica in the directory waits for a checkpoint.
async fn write_checkpoints(io: Arc<DirectoryIo>) {
    let queue = &io.start_checkpoints.0;
    loop {
        let waiting = {
            let mut queue = queue.lock();
            // Cleared under the lock that found the queue empty, so the next waiter starts a new
            // task.
            queue.is_writing = !queue.waiting.is_empty();
            std::mem::take(&mut queue.waiting)
        };
        if waiting.is_empty() {
            return;
        }
        let partitions: Vec<_> = waiting.iter().map(|(one, _)| Arc::clone(one)).collect();
        let write = move || Partition::checkpoint_log_starts(&partitions);
        // The pool stops only with the node.
        let results = io.background.run(write).await.unwrap_or_default();
        let mut failed = Vec::new();
        for ((partition, waiter), result) in waiting.into_iter().zip(results) {
            match (waiter, result) {
                (Waiter::Leader(reply), result) => drop(reply.send(result)),
                (Waiter::Follower(checkpoint), Ok(())) => partition.handle_checkpointed(checkpoint),
                // The replica is deleted or offline, so its leader stops waiting for it.
                (_, Err(LogError::Closed(_))) => {}
                (_, Err(_)) if partition.storage.is_offline() => {}
                (waiter, Err(_)) => failed.push((partition, waiter)),
            }
        }
        if !failed.is_empty() {
            time::sleep(RETRY).await;
            queue.lock().waiting.append(&mut failed);
        }
    }
}
