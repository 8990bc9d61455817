//! The reader against the simulated store, in virtual time.

mod by_offset;
mod by_time;
mod faults;
mod limits;
mod transactions;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::FutureExt as _;
use ottla_core::{
    base::{
        LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicId, TopicPartition,
    },
    protocol::batch::{Attributes, BatchBuilder, BatchOptions, Batches, NewRecord, Producer},
};
use ottla_log::{AbortedTxn, EpochStart, ReadLimits};
use tokio::time::sleep;

use super::{
    ReadError, RemoteBatches, RemoteRead, Replica, TierReader, cache::BACKOFF, error::Reason,
    simulated::SimulatedStore as Store,
};
use crate::{
    bucket::{Bucket, Condition},
    tier::{Chunk, Manifest, PageRef, Trailer},
};

const MIB: u64 = 1 << 20;
/// Four batches with a value of this size fill a block.
const LARGE: usize = 64 << 10;

impl Store {
    fn reads(&self) -> usize {
        self.state.lock().reads.len()
    }

    fn downloaded(&self) -> u64 {
        self.state.lock().reads.iter().map(|(_, bytes)| bytes).sum()
    }
}

/// A batch in `epoch` with a record for each timestamp.
fn batch(base: i64, epoch: i32, timestamps: &[i64], value_bytes: usize) -> Bytes {
    let (base_offset, leader_epoch) = (Offset(base), LeaderEpoch(epoch));
    let mut builder =
        BatchBuilder::new(BatchOptions { base_offset, leader_epoch, ..Default::default() });
    let value = vec![base as u8; value_bytes];
    for &timestamp_ms in timestamps {
        builder.push(&NewRecord { timestamp_ms, value: Some(&value), ..NewRecord::default() });
    }
    builder.build().unwrap().bytes().clone()
}

/// A batch with one record in a transaction of `producer`.
fn transactional(base: i64, producer: i64) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        base_offset: Offset(base),
        leader_epoch: LeaderEpoch(0),
        attributes: Attributes::default().with_transactional(true),
        producer: Producer { id: ProducerId(producer), epoch: ProducerEpoch(0), base_sequence: 0 },
        ..Default::default()
    });
    builder.push(&NewRecord::default());
    builder.build().unwrap().bytes().clone()
}

/// A partition whose uploaded records are all evicted.
struct Tiered {
    store: Store,
    manifest: Manifest,
    replica: Replica,
}

impl Tiered {
    fn new(store: &Store, index: i32) -> Self {
        let topic = TopicId(uuid::Uuid::from_u128(7));
        let manifest = Store::manifest(TopicPartition { topic, partition: PartitionIndex(index) });
        let replica = Replica {
            place: manifest.place,
            topic: "t".into(),
            evicted: Offset::ZERO..Offset::ZERO,
            log_end_offset: Offset(1_000_000),
            epochs: manifest.epochs.clone(),
        };
        Self { store: store.clone(), manifest, replica }
    }

    /// `chunks` chunks of `batches` batches. Each has one record, whose timestamp is its offset.
    async fn filled(store: &Store, index: i32, chunks: i64, batches: i64, value: usize) -> Self {
        let mut tiered = Self::new(store, index);
        for _ in 0..chunks {
            tiered.append(batches, value, &[]).await;
        }
        tiered
    }

    async fn append(&mut self, count: i64, value_bytes: usize, aborted: &[AbortedTxn]) -> Chunk {
        let start = self.manifest.end_offset.0;
        let batches: Vec<_> =
            (start..start + count).map(|at| batch(at, 0, &[at], value_bytes)).collect();
        self.upload(&batches, start + count, aborted).await
    }

    async fn upload(&mut self, batches: &[Bytes], end: i64, aborted: &[AbortedTxn]) -> Chunk {
        self.replica.evicted.end = Offset(end);
        self.store.upload(&mut self.manifest, batches.concat(), Offset(end), aborted).await
    }

    /// Moves the head's chunks to a page, and returns its key.
    async fn fill_page(&mut self) -> String {
        let (page, bytes) = PageRef::encode(self.store.object(), &self.manifest.chunks);
        let key = page.object.page_key(self.manifest.place);
        self.store.bucket.put(&key, vec![bytes], Condition::Absent).await.unwrap();
        self.manifest.chunks.clear();
        self.manifest.pages.push(page);
        self.commit().await;
        key
    }

    async fn commit(&self) {
        self.store.commit(&self.manifest).await;
    }

    fn key(&self, chunk: &Chunk) -> String {
        chunk.object.chunk_key(self.manifest.place)
    }

    /// The base offsets of the batches that a read of up to 1 MiB returns.
    async fn read(&self, reader: &TierReader, from: i64) -> Result<Vec<i64>, Reason> {
        self.read_with(reader, request(from, MIB as u32)).await
    }

    async fn read_with(&self, reader: &TierReader, read: RemoteRead) -> Result<Vec<i64>, Reason> {
        let found = reader.read(&self.replica, read).await;
        found.map(|found| offsets(&found)).map_err(|error| error.reason().unwrap())
    }

    /// Reads every offset in order, and returns the size of the batches.
    async fn consume(&self, reader: &TierReader, max_bytes: u32) -> u64 {
        let (mut from, mut bytes) = (self.replica.evicted.start.0, 0);
        while from < self.replica.evicted.end.0 {
            let found = reader.read(&self.replica, request(from, max_bytes)).await.unwrap();
            assert!(found.end_offset.0 > from);
            assert_eq!(offsets(&found), Vec::from_iter(from..found.end_offset.0));
            (from, bytes) = (found.end_offset.0, bytes + u64::from(found.len_bytes()));
        }
        bytes
    }
}

fn reader(store: &Store) -> TierReader {
    TierReader::new(store.clone(), 256 * MIB, 100)
}

fn request(from: i64, max_bytes: u32) -> RemoteRead {
    let limits = ReadLimits { upper_bound: Offset(i64::MAX), max_bytes, at_least_one: true };
    RemoteRead { from: Offset(from), limits, needs_aborted: false, may_download: true }
}

fn committed(from: i64) -> RemoteRead {
    RemoteRead { needs_aborted: true, ..request(from, MIB as u32) }
}

/// Also checks the batches' CRCs.
fn offsets(found: &RemoteBatches) -> Vec<i64> {
    let mut bytes = vec![0; found.len_bytes() as usize];
    // In two parts, like a response writer with a small buffer.
    let (front, back) = bytes.split_at_mut(found.len_bytes() as usize / 3);
    assert!(found.read_at(0, front) && found.read_at(front.len() as u64, back));
    assert!(!found.read_at(found.len_bytes().into(), &mut [0]));
    let batches = Batches::parse_stored(bytes.into()).unwrap();
    assert_eq!(batches.iter().map(|it| it.size_bytes() as u32).sum::<u32>(), found.len_bytes());
    batches.iter().map(|batch| batch.base_offset().0).collect()
}
