//! The log reads of one stream, which run while the stream serves other partitions.
//!
//! Each log directory has its own limit and queue, so a slow disk delays only its own partitions.

use std::sync::Arc;

use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};

use super::queue::{Priority, SendQueue};
use crate::{
    io::DirectoryIo,
    partition::{FinishedRead, LogRead},
    subscription::Session,
};

/// Reads in flight per stream and log directory.
pub(super) const READS_MAX: usize = 4;

#[derive(Default)]
pub(super) struct Reads<'a> {
    /// Each yields the position of its entry in `directories`.
    running: FuturesUnordered<BoxFuture<'a, (usize, FinishedRead<'a>)>>,
    directories: Vec<Directory>,
}

struct Directory {
    io: Arc<DirectoryIo>,
    running: usize,
    waiting: SendQueue,
}

impl<'a> Reads<'a> {
    pub(super) fn has_capacity(&self, io: &Arc<DirectoryIo>) -> bool {
        self.position(io).is_none_or(|at| self.directories[at].running < READS_MAX)
    }

    /// The read is submitted by the next poll of [`Self::finished`].
    pub(super) fn start(&mut self, read: LogRead<'a>) {
        let at = self.position_or_insert(read.io());
        self.directories[at].running += 1;
        self.running.push(read.run().map(move |finished| (at, finished)).boxed());
    }

    /// Queues a subscription whose directory has no capacity.
    pub(super) fn defer(&mut self, io: &Arc<DirectoryIo>, session: Session, priority: Priority) {
        let at = self.position_or_insert(io);
        self.directories[at].waiting.push(session, priority);
    }

    /// A deferred subscription whose directory has capacity again.
    pub(super) fn resume(&mut self) -> Option<Session> {
        let available = self.directories.iter_mut().filter(|one| one.running < READS_MAX);
        available.map(|directory| &mut directory.waiting).find_map(SendQueue::pop)
    }

    /// Waits for a read, forever if none is in flight. Cancel-safe.
    pub(super) async fn finished(&mut self) -> FinishedRead<'a> {
        let Some((at, finished)) = self.running.next().await else {
            return std::future::pending().await;
        };
        self.directories[at].running -= 1;
        finished
    }

    fn position(&self, io: &Arc<DirectoryIo>) -> Option<usize> {
        self.directories.iter().position(|directory| Arc::ptr_eq(&directory.io, io))
    }

    fn position_or_insert(&mut self, io: &Arc<DirectoryIo>) -> usize {
        self.position(io).unwrap_or_else(|| {
            let waiting = SendQueue::default();
            self.directories.push(Directory { io: Arc::clone(io), running: 0, waiting });
            self.directories.len() - 1
        })
    }
}
