//! A store and a node for a reader, in virtual time. The tests of the crates above use them too.

use std::{ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use ottla_core::{
    base::{LeaderEpoch, Offset, TopicPartition},
    config::{BrokerLayers, RemoteConfig},
};
use ottla_log::{AbortedTxn, EpochStart};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::Environment;
use crate::{
    bucket::{
        Bucket, BucketError, Condition, Entry, Object, Reply, SharedBucket, SimulatedBucket,
        Version,
    },
    tier::{Chunk, ChunkBuilder, Fence, Manifest, ObjectId, Place, Trailer},
};

pub(super) const WRITER: Fence = Fence { generation: 1, leader_epoch: LeaderEpoch(0) };

/// A simulated store with a fixed speed, which records the reads. It is also the reader's node.
#[derive(Debug, Clone)]
pub struct SimulatedStore {
    pub bucket: SimulatedBucket,
    pub state: Arc<Mutex<StoreState>>,
}

#[derive(Debug)]
pub struct StoreState {
    pub config: RemoteConfig,
    pub latency: Duration,
    /// Of each request.
    pub(super) bytes_per_second: f64,
    pub(super) losses: Vec<Offset>,
    pub(super) archived: Option<Arc<Manifest>>,
    /// The key and the size of each read; 0 for a whole object.
    pub reads: Vec<(String, u64)>,
    running: usize,
    pub(super) most_running: usize,
    objects: u64,
}

impl SimulatedStore {
    pub fn new(seed: u64) -> Self {
        let state = StoreState {
            config: RemoteConfig::resolve(BrokerLayers::DEFAULTS),
            latency: Duration::from_millis(10),
            bytes_per_second: f64::INFINITY,
            losses: Vec::new(),
            archived: None,
            reads: Vec::new(),
            running: 0,
            most_running: 0,
            objects: 0,
        };
        Self { bucket: SimulatedBucket::new(seed), state: Arc::new(Mutex::new(state)) }
    }

    pub fn manifest(id: TopicPartition) -> Manifest {
        let mut manifest = Manifest::empty(Place { id, incarnation: 0 }, WRITER, Offset::ZERO);
        manifest.epochs.push(EpochStart { epoch: LeaderEpoch(0), start_offset: Offset::ZERO });
        manifest
    }

    pub(super) fn object(&self) -> ObjectId {
        let mut state = self.state.lock();
        state.objects += 1;
        ObjectId { writer: WRITER, random: state.objects }
    }

    /// Uploads a chunk that ends at `end`, and commits it.
    pub async fn upload(
        &self,
        manifest: &mut Manifest,
        batches: Vec<u8>,
        end: Offset,
        aborted: &[AbortedTxn],
    ) -> Chunk {
        let trailer = Trailer { end_offset: end, aborted: aborted.to_vec(), ..Trailer::default() };
        self.upload_with(manifest, batches, trailer).await
    }

    pub(super) async fn upload_with(
        &self,
        manifest: &mut Manifest,
        batches: Vec<u8>,
        trailer: Trailer,
    ) -> Chunk {
        let mut builder = ChunkBuilder::new(manifest.place.id, manifest.end_offset);
        builder.push(batches.into()).expect("whole batches in order");
        let end = trailer.end_offset;
        let sealed = builder.finish(self.object(), trailer, 0).expect("a valid trailer");
        let key = sealed.chunk.object.chunk_key(manifest.place);
        self.bucket.put(&key, sealed.body, Condition::Absent).await.expect("a store that is up");
        manifest.chunks.push(sealed.chunk);
        (manifest.end_offset, manifest.stable_offset, manifest.decided_offset) = (end, end, end);
        self.commit(manifest).await;
        sealed.chunk
    }

    pub(super) async fn commit(&self, manifest: &Manifest) {
        let key = manifest.place.manifest_key();
        self.bucket
            .put(&key, vec![manifest.encode()], Condition::Always)
            .await
            .expect("a store that is up");
    }
}

impl Environment for SimulatedStore {
    fn bucket(&self) -> Result<SharedBucket, BucketError> {
        Ok(Arc::new(self.clone()))
    }

    fn config(&self) -> RemoteConfig {
        self.state.lock().config.clone()
    }

    fn manifest(&self, _: Place) -> Option<Arc<Manifest>> {
        self.state.lock().archived.clone()
    }

    fn report_loss(&self, _: Place, offset: Offset) {
        self.state.lock().losses.push(offset);
    }
}

impl Bucket for SimulatedStore {
    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> Reply<'a, Object> {
        let bytes = range.as_ref().map_or(0, |range| range.end - range.start);
        let duration = {
            let state = &mut *self.state.lock();
            state.reads.push((key.to_owned(), bytes));
            state.running += 1;
            state.most_running = state.most_running.max(state.running);
            state.latency + Duration::from_secs_f64(bytes as f64 / state.bytes_per_second)
        };
        Box::pin(async move {
            sleep(duration).await;
            self.state.lock().running -= 1;
            self.bucket.get(key, range).await
        })
    }

    fn put<'a>(&'a self, key: &'a str, _: Vec<Bytes>, _: Condition) -> Reply<'a, Version> {
        panic!("the reader wrote {key}")
    }

    fn delete<'a>(&'a self, key: &'a str) -> Reply<'a, ()> {
        panic!("the reader deleted {key}")
    }

    fn list<'a>(&'a self, directory: &'a str, _: usize) -> Reply<'a, Vec<Entry>> {
        panic!("the reader listed {directory}")
    }

    fn directories<'a>(&'a self, directory: &'a str) -> Reply<'a, Vec<String>> {
        panic!("the reader listed {directory}")
    }
}
