//! Kafka's `ShareSnapshot` and `ShareUpdate` records.

use bytes::Bytes;
use ottla_core::{
    base::{Offset, PartitionIndex, TopicId},
    protocol::{
        StrBytes,
        generated::records::{
            ShareSnapshotKey, ShareSnapshotValue, ShareUpdateKey, ShareUpdateValue,
            share_snapshot_value, share_update_value,
        },
        tags,
    },
};
use ottla_limits::budget::Owner;

use super::{
    entry::{Entry, NO_LEADER, Origin},
    merge,
};
use crate::{
    coordinator::{Record, ReplayError},
    share::{DeliveryState, ShareKey, StateBatch, StoredState},
};

/// The longest group id that a key can store.
pub(super) const MAX_GROUP_BYTES: usize = i16::MAX as usize;

// Tagged fields of a snapshot, which Kafka's tools skip.
const OWNER: i32 = tags::SHARE_STATE_OWNER;
const INITIAL_OFFSET: i32 = tags::SHARE_STATE_INITIAL_OFFSET;
const FORMER_LEADER_EPOCH: i32 = tags::SHARE_STATE_FORMER_LEADER_EPOCH;

const FITS: &str = "the shard limits the group id and the number of batches";

/// What a record does to its key.
#[derive(Debug)]
pub(super) enum Change {
    Snapshot(Entry),
    Update(StoredState),
    Tombstone,
}

/// Snapshots and updates have separate types with the same fields.
macro_rules! encode_key {
    ($type:ty, $key:expr) => {
        <$type>::default()
            .with_group_id(StrBytes::from_string($key.group.to_string()))
            .with_topic_id($key.topic.0)
            .with_partition($key.partition.0)
            .to_bytes()
            .expect(FITS)
    };
}

macro_rules! decode_key {
    ($type:ty, $bytes:expr) => {
        <$type>::from_bytes($bytes).ok().map(|key| ShareKey {
            group: key.group_id.as_str().into(),
            topic: TopicId(key.topic_id),
            partition: PartitionIndex(key.partition),
        })
    };
}

macro_rules! encode_batches {
    ($type:ty, $batches:expr) => {
        Vec::from_iter($batches.iter().map(|batch| {
            <$type>::default()
                .with_first_offset(batch.first_offset)
                .with_last_offset(batch.last_offset)
                .with_delivery_state(batch.state as i8)
                .with_delivery_count(batch.delivery_count)
        }))
    };
}

macro_rules! decode_state {
    ($value:expr, $state_epoch:expr) => {{
        let batches = $value.state_batches.iter().map(|batch| {
            let batch = StateBatch {
                first_offset: batch.first_offset,
                last_offset: batch.last_offset,
                state: DeliveryState::from_wire(batch.delivery_state)?,
                delivery_count: batch.delivery_count,
            };
            Some(batch).filter(merge::is_valid)
        });
        batches.collect::<Option<Vec<_>>>().map(|batches| StoredState {
            state_epoch: $state_epoch,
            leader_epoch: $value.leader_epoch,
            start_offset: $value.start_offset,
            delivery_complete_count: $value.delivery_complete_count,
            batches,
        })
    }};
}

pub(super) fn snapshot(key: &ShareKey, entry: &Entry, now_ms: i64) -> Record {
    let Entry { state, origin, .. } = entry;
    let mut value = ShareSnapshotValue::default()
        .with_snapshot_epoch(entry.snapshot_epoch)
        .with_state_epoch(state.state_epoch)
        .with_leader_epoch(state.leader_epoch)
        .with_start_offset(state.start_offset)
        .with_delivery_complete_count(state.delivery_complete_count)
        .with_create_timestamp(origin.created_ms)
        .with_write_timestamp(now_ms)
        .with_state_batches(encode_batches!(share_snapshot_value::StateBatch, state.batches));
    let initial_offset = (origin.start_offset != -1).then(|| origin.start_offset.to_be_bytes());
    let leader_epoch = Some(origin.leader_epoch).filter(|epoch| *epoch != NO_LEADER);
    for (tag, bytes) in [
        (OWNER, origin.owner.stored()),
        (INITIAL_OFFSET, initial_offset),
        (FORMER_LEADER_EPOCH, leader_epoch.map(|epoch| i64::from(epoch).to_be_bytes())),
    ] {
        value.unknown_tagged_fields.extend(bytes.map(|it| (tag, Bytes::copy_from_slice(&it))));
    }
    Record { key: encode_key!(ShareSnapshotKey, key), value: Some(value.to_bytes().expect(FITS)) }
}

/// The record that turns the previous entry into `entry` by merging `batches`.
pub(super) fn update(key: &ShareKey, entry: &Entry, batches: &[StateBatch]) -> Record {
    let value = ShareUpdateValue::default()
        .with_snapshot_epoch(entry.snapshot_epoch)
        .with_leader_epoch(entry.state.leader_epoch)
        .with_start_offset(entry.state.start_offset)
        .with_delivery_complete_count(entry.state.delivery_complete_count)
        .with_state_batches(encode_batches!(share_update_value::StateBatch, batches));
    Record { key: encode_key!(ShareUpdateKey, key), value: Some(value.to_bytes().expect(FITS)) }
}

pub(super) fn tombstone(key: &ShareKey) -> Record {
    Record { key: encode_key!(ShareSnapshotKey, key), value: None }
}

/// Decodes the record at `offset`.
pub(super) fn decode(record: &Record, offset: Offset) -> Result<(ShareKey, Change), ReplayError> {
    let value = record.value.as_deref();
    let decoded = if record.key.starts_with(&ShareUpdateKey::TYPE.to_be_bytes()) {
        decode_key!(ShareUpdateKey, &record.key).zip(value.and_then(decode_update))
    } else {
        let change = value.map_or(Some(Change::Tombstone), |value| decode_snapshot(value, offset));
        decode_key!(ShareSnapshotKey, &record.key).zip(change)
    };
    decoded.ok_or(ReplayError::Malformed)
}

fn decode_update(bytes: &[u8]) -> Option<Change> {
    let value = ShareUpdateValue::from_bytes(bytes).ok()?;
    decode_state!(value, 0).map(Change::Update)
}

fn decode_snapshot(bytes: &[u8], snapshot_offset: Offset) -> Option<Change> {
    let value = ShareSnapshotValue::from_bytes(bytes).ok()?;
    let mut state = decode_state!(value, value.state_epoch)?;
    state.batches = merge::merge(&merge::normalize(&state.batches), &[], state.start_offset);
    state.batches.shrink_to_fit();
    let tagged = |tag| <[u8; 8]>::try_from(&value.unknown_tagged_fields.get(&tag)?[..]).ok();
    let origin = Origin {
        owner: tagged(OWNER).map_or(Owner::UNKNOWN, |bytes| Owner(u64::from_be_bytes(bytes))),
        start_offset: tagged(INITIAL_OFFSET).map_or(-1, i64::from_be_bytes),
        leader_epoch: tagged(FORMER_LEADER_EPOCH)
            .map_or(Some(NO_LEADER), |bytes| i64::from_be_bytes(bytes).try_into().ok())?,
        created_ms: value.create_timestamp,
    };
    let snapshot_epoch = value.snapshot_epoch;
    Some(Change::Snapshot(Entry { state, origin, snapshot_epoch, snapshot_offset, updates: 0 }))
}
