//! The loop's state of snapshot transfers, in both directions.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{
    apply::{Received, ToApply},
    snapshot::{Position, Receive, SnapshotError, SnapshotId, SnapshotSource},
    tasks,
    turn::{Event, Turn},
};
use crate::{
    core::SnapshotWanted,
    machine::{Loader as _, Machine},
    raftpb::Message,
    store::{ImageReader, Pairs, StoreError},
};

/// The most snapshots that are read concurrently. Each keeps the store from freeing old data.
const READERS_MAX: usize = 4;

/// What the loop knows of snapshots.
pub(super) struct Transfers<M: Machine> {
    /// Images that were opened for a peer and whose header has not come yet.
    prepared: BTreeMap<u64, Box<dyn ImageReader>>,
    preparing: usize,
    sending: usize,
    receiving: Option<Receiving<M>>,
}

struct Receiving<M: Machine> {
    id: SnapshotId,
    position: Position,
    is_staging: bool,
    /// Builds the image from the staged pairs while the rest is in flight.
    loader: Arc<Mutex<M::Loader>>,
}

impl<M: Machine> Default for Transfers<M> {
    fn default() -> Self {
        Self { prepared: BTreeMap::new(), preparing: 0, sending: 0, receiving: None }
    }
}

impl<M: Machine> Transfers<M> {
    /// Forgets a snapshot that broke off, once this node has got as far without it.
    pub(super) fn applied(&mut self, index: u64) {
        self.receiving.take_if(|receiving| !receiving.is_staging && receiving.id.index() <= index);
    }
}

impl<M: Machine> Turn<M> {
    /// Opens the image for a peer.
    pub(super) fn prepare(&mut self, wanted: SnapshotWanted) {
        let transfers = &mut self.transfers;
        let to = wanted.to;
        transfers.prepared.remove(&to);
        if transfers.prepared.len() + transfers.preparing + transfers.sending >= READERS_MAX {
            return self.core.snapshot_prepared(to, None); // Raft asks again.
        }
        transfers.preparing += 1;
        tasks::job(&self.environment, &self.events, move |store| match store.open_image() {
            Ok(reader) => Ok(Event::Prepared { to, reader: Some(reader) }),
            // The store is intact, so this is not fatal. Raft requests the snapshot again.
            Err(StoreError::NoThread(error)) => {
                tracing::warn!(%error, "no metadata snapshot is available for peer {to} yet");
                Ok(Event::Prepared { to, reader: None })
            }
            Err(error) => Err(error.into()),
        });
    }

    pub(super) fn prepared(&mut self, to: u64, reader: Option<Box<dyn ImageReader>>) {
        assert!(self.transfers.preparing > 0, "each opened image was requested once");
        self.transfers.preparing -= 1;
        let point = reader.as_ref().map(|reader| reader.point().clone());
        // Kept until `send_snapshot`, so that the streamed image is the one that the header names.
        self.transfers.prepared.extend(reader.map(|reader| (to, reader)));
        self.core.snapshot_prepared(to, point.as_ref());
    }

    /// Raft wants a snapshot sent.
    pub(super) fn send_snapshot(&mut self, header: Message) {
        let to = header.to;
        let index = header.get_snapshot().get_metadata().index;
        let reader = self.transfers.prepared.remove(&to);
        let Some(reader) = reader.filter(|reader| reader.point().index == index) else {
            // Raft pauses replication to the peer until it learns the transfer's outcome.
            return self.core.snapshot_sent(to, false);
        };
        self.transfers.sending += 1;
        let status = self.shared.status.subscribe();
        let blocking = self.environment.blocking.clone();
        let source = SnapshotSource::new(header, reader, blocking, status, self.events.clone());
        self.environment.peers.send_snapshot(source);
    }

    pub(super) fn snapshot_sent(&mut self, to: u64, arrived: bool) {
        assert!(self.transfers.sending > 0, "each snapshot transfer reports its outcome once");
        self.transfers.sending -= 1;
        self.core.snapshot_sent(to, arrived);
    }

    /// This node leads no more: what was opened for others is closed.
    pub(super) fn forget_prepared(&mut self) {
        self.transfers.prepared.clear();
    }

    pub(super) fn receive(&mut self, request: Receive) {
        match request {
            Receive::Begin { header, reply } => {
                let _ = reply.send(self.begin(&header));
            }
            Receive::Put { id, after, pairs, reply } => self.put(id, &after, pairs, reply),
            Receive::Finish { id, header, reply } => self.finish(id, header, reply),
        }
    }

    fn begin(&mut self, header: &Message) -> Result<Position, SnapshotError> {
        let id = SnapshotId::of(header).ok_or(SnapshotError::Malformed)?;
        if id.index() <= self.core.commit() {
            // This node has these entries, but the leader does not know. Raft installs nothing, and
            // responds with its commit index.
            let _ = self.core.step(header.clone());
            return Err(SnapshotError::NotWanted);
        }
        let status = self.core.status();
        if header.to != status.peer_id || header.term < status.term {
            return Err(SnapshotError::NotWanted);
        }
        let receiving = self.transfers.receiving.as_ref();
        // The store has one staging area, which a running job or a pending install still uses.
        if self.core.is_installing() || receiving.is_some_and(|r| r.is_staging) {
            return Err(SnapshotError::Busy);
        }
        // The same snapshot resumes after a broken connection. Any other starts from scratch, and
        // its first chunk discards what is staged.
        if let Some(receiving) = receiving.filter(|receiving| receiving.id == id) {
            return Ok(receiving.position.clone());
        }
        let position = Position::default();
        let loader = Arc::default();
        self.transfers.receiving = Some(Receiving { id, position, is_staging: false, loader });
        Ok(Position::default())
    }

    fn put(
        &mut self,
        id: SnapshotId,
        after: &Position,
        pairs: Pairs,
        reply: oneshot::Sender<Result<Position, SnapshotError>>,
    ) {
        let is_installing = self.core.is_installing();
        let receiving = self.transfers.receiving.as_mut();
        // Two transfers of one snapshot can overlap if its leader was deposed and elected again.
        // The position admits each chunk only once.
        let receiving = receiving
            .filter(|r| r.id == id && r.position == *after && !r.is_staging && !is_installing);
        let Some(receiving) = receiving else {
            return drop(reply.send(Err(SnapshotError::NotWanted)));
        };
        let is_first = receiving.position.0.is_none();
        receiving.is_staging = true;
        let loader = Arc::clone(&receiving.loader);
        let mut reply = Some(reply);
        tasks::job_aside(&self.environment, &self.events, move |store| {
            // First, because the job is repeated if this lacks space, and the loader must get each
            // pair only once.
            store.stage(is_first, &pairs)?;
            let mut loader = loader.lock();
            for (key, value) in &pairs {
                loader.put(key, value)?;
            }
            let last = pairs.last().map(|(key, _)| key.clone());
            Ok(Event::Staged { last, reply: reply.take().expect("a job succeeds once") })
        });
    }

    pub(super) fn staged(
        &mut self,
        last: Option<Bytes>,
        reply: oneshot::Sender<Result<Position, SnapshotError>>,
    ) {
        if let Some(receiving) = &mut self.transfers.receiving {
            receiving.is_staging = false;
            receiving.position = Position(last);
            let _ = reply.send(Ok(receiving.position.clone()));
        }
    }

    fn finish(
        &mut self,
        id: SnapshotId,
        header: Message,
        reply: oneshot::Sender<Result<(), SnapshotError>>,
    ) {
        let is_whole = |receiving: &&mut Receiving<M>| receiving.id == id && !receiving.is_staging;
        let receiving = self.transfers.receiving.as_mut().filter(is_whole);
        let Some(receiving) = receiving.filter(|_| !self.core.is_installing()) else {
            return drop(reply.send(Err(SnapshotError::NotWanted)));
        };
        // Keeps other transfers out of the staging area until `hand_in`.
        receiving.is_staging = true;
        let loader = Arc::clone(&receiving.loader);
        let applier = self.applier.clone();
        let index = id.index();
        let is_empty = receiving.position.0.is_none();
        let mut received = Some(Event::Received { header, reply });
        tasks::job_aside(&self.environment, &self.events, move |store| {
            if is_empty {
                // No chunk has cleared the staging area, so an earlier snapshot's pairs could be
                // installed as this image.
                store.stage(true, &[])?;
            }
            let image = Arc::new(std::mem::take(&mut *loader.lock()).finish()?);
            // Before the event, so that the applier has the image when Raft installs it.
            let _ = applier.send(ToApply::Received(Received { index, image }));
            Ok(received.take().expect("a job succeeds once"))
        });
    }

    /// Passes the header of a fully staged snapshot to Raft, which decides whether to install it.
    pub(super) fn hand_in(
        &mut self,
        header: Message,
        reply: oneshot::Sender<Result<(), SnapshotError>>,
    ) {
        self.transfers.receiving = None;
        let _ = reply.send(self.core.step(header).map_err(|_| SnapshotError::NotWanted));
    }
}
