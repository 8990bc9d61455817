//! What a user of the log relies on, over the simulated directory.

mod arrivals;
mod buffering;
mod compaction;
mod conversion;
mod crash;
mod cut;
mod damage;
mod descriptors;
mod eviction;
mod export;
mod full;
mod journal;
mod kafka_tool;
mod lifecycle;
mod mirror;
mod moves;
mod padding;
mod patch;
mod positions;
mod producer_budget;
mod root_files;
mod rot;
pub(super) mod rw_lock;
mod sole_replica;
mod timestamps;
mod transactions;
mod undo;
mod verification;
mod volume_sync;

use std::sync::Arc;

use bytes::Bytes;
use ottla_core::{
    base::{LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicId},
    protocol::batch::{Attributes, BatchBuilder, BatchOptions, Batches, NewRecord, Producer},
};

use super::{
    fs::dir,
    integrity::{manifest, offline},
    *,
};

pub(super) const NOW_MS: i64 = 1_700_000_000_000;

pub(super) fn batch(values: &[Vec<u8>], producer: Option<(i64, i32)>) -> Bytes {
    let mut options = BatchOptions::default();
    if let Some((id, base_sequence)) = producer {
        options.producer = Producer { id: ProducerId(id), epoch: ProducerEpoch(0), base_sequence };
    }
    build(options, values, NOW_MS)
}

pub(super) fn build(options: BatchOptions, values: &[Vec<u8>], timestamp_ms: i64) -> Bytes {
    let mut builder = BatchBuilder::new(options);
    for value in values {
        let record = NewRecord { timestamp_ms, value: Some(value), ..NewRecord::default() };
        builder.push(&record);
    }
    builder.build().unwrap().bytes().clone()
}

/// The marker that ends a transaction.
pub(super) fn marker(producer_id: i64, committed: bool) -> Bytes {
    let options = BatchOptions {
        producer: Producer {
            id: ProducerId(producer_id),
            epoch: ProducerEpoch(0),
            base_sequence: -1,
        },
        attributes: Attributes(0).with_control(true).with_transactional(true),
        ..BatchOptions::default()
    };
    let mut builder = BatchBuilder::new(options);
    let key = [0, 0, 0, u8::from(committed)];
    builder.push(&NewRecord {
        timestamp_ms: NOW_MS,
        key: Some(&key),
        value: Some(&[0; 6]),
        ..NewRecord::default()
    });
    builder.build().unwrap().bytes().clone()
}

pub(super) fn client() -> Append {
    Append {
        origin: Origin::Client,
        leader_epoch: LeaderEpoch(1),
        log_append_time_ms: None,
        now_ms: NOW_MS,
    }
}

/// `batch` as a leader would send it to `log` next.
fn as_replicated(log: &Log, batch: &[u8], epoch: LeaderEpoch) -> Bytes {
    let mut stamped = batch.to_vec();
    stamped[..8].copy_from_slice(&log.log_end_offset().0.to_be_bytes());
    stamped[12..16].copy_from_slice(&epoch.0.to_be_bytes());
    stamped.into()
}

pub(super) fn small() -> Arc<LogConfig> {
    Arc::new(LogConfig { segment_bytes: 4096, index_interval_bytes: 256, ..LogConfig::default() })
}

pub(super) fn directory(dir: &SimDir) -> LogDirectory {
    LogDirectory::open(Arc::new(dir.clone())).unwrap()
}

/// No crash may look like damage.
#[track_caller]
fn assert_undamaged(directory: &LogDirectory) {
    Scrub::begin(directory).step(directory, u64::MAX, NOW_MS).unwrap();
    for log in directory.logs().into_iter().chain(directory.futures()) {
        assert_eq!((log.segments().damaged_ranges(), log.lost_tail()), (Vec::new(), None));
    }
    assert_eq!((directory.rebuilt_files(), directory.quarantined_bytes()), (0, 0));
}

pub(super) fn create(directory: &LogDirectory, config: Arc<LogConfig>) -> Arc<Log> {
    let topic = TopicId(uuid::Uuid::from_u128(7));
    directory.create("t", PartitionIndex(0), topic, config, NOW_MS).unwrap()
}

/// Flushes as a node does: through a small journal if possible.
fn commit(directory: &LogDirectory, log: &Arc<Log>) -> Result<(), LogError> {
    directory.enable_journal(32 << 10, 1)?;
    if directory.journal().has_retired() {
        directory.reclaim_journal()?;
    }
    if !directory.commit(std::slice::from_ref(log))?[0] {
        log.flush()?;
    }
    assert_eq!(log.flushed_offset(), log.log_end_offset());
    Ok(())
}

/// Switches the write buffers, as a node does when its load changes.
fn set_buffering(directory: &LogDirectory, log: &Log, buffers: bool) -> Result<(), LogError> {
    log.set_flushes_each_append(true);
    directory.set_buffering(buffers)
}

/// [`commit`], after which the next appends are mostly buffered.
fn commit_and_buffer(directory: &LogDirectory, log: &Arc<Log>) -> Result<(), LogError> {
    commit(directory, log)?;
    set_buffering(directory, log, log.log_end_offset().0 % 4 != 0)
}

/// Every record from the log start on, as a consumer reads them.
pub(super) fn read_all(log: &Log) -> Vec<(Offset, Vec<u8>)> {
    let (mut next, end) = (log.log_start_offset(), log.log_end_offset());
    let mut records = Vec::new();
    while next < end {
        let Some(slice) = log.read(next, end, 700, true).unwrap() else { break };
        let mut bytes = vec![0; slice.len_bytes as usize];
        assert_eq!(slice.file.read_at(slice.position, &mut bytes).unwrap(), bytes.len());
        for batch in Batches::parse_stored(bytes.into()).unwrap() {
            assert!(batch.last_offset() >= next, "a batch came twice");
            for record in batch.records(Default::default()).unwrap() {
                let record = record.unwrap();
                if record.offset >= next {
                    records.push((record.offset, record.value.unwrap_or_default().to_vec()));
                }
            }
            next = batch.last_offset().plus(1);
        }
    }
    records
}

/// The producers as all batches of the log make them. The log stays as it is.
fn replayed(log: &Log) -> producers::Producers {
    let nothing = producers::undo::Undo::new(Offset(i64::MAX));
    let undo = std::mem::replace(&mut log.state.write().undo, nothing);
    let before = log.state.read().producers.clone();
    log.appender().rebuild_producers(Vec::new()).unwrap();
    let mut state = log.state.write();
    state.undo = undo;
    std::mem::replace(&mut state.producers, before)
}
