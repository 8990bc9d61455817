//! Kafka's `TransactionLogKey` (version 0) and `TransactionLogValue` (version 1).

use bytes::{Buf as _, BufMut as _};
use ottla_core::{
    base::{ProducerId, varint},
    protocol::tags,
};
use ottla_limits::budget::Owner;

use super::{Entry, Id, Partitions, Producer, Protocol, State};
use crate::coordinator::{Record, ReplayError};

const KEY_VERSION: i16 = 0;
const VALUE_VERSION: i16 = 1;

const PREVIOUS_PRODUCER_ID: usize = 0;
const NEXT_PRODUCER_ID: usize = 1;
const CLIENT_TRANSACTION_VERSION: usize = 2;
// Differs from Kafka, which keeps this epoch in memory and so fences a producer that retries
// InitProducerId across a failover. Kafka's tools skip the tag.
const PREVIOUS_PRODUCER_EPOCH: usize = tags::TRANSACTION_PREVIOUS_EPOCH as usize;
const OWNER: usize = tags::TRANSACTION_OWNER as usize;

/// The record for `id`, which has at most `MAX_ID_BYTES`. `None` is a tombstone.
pub(super) fn encode(id: &str, entry: Option<&Entry>) -> Record {
    let mut key = Vec::with_capacity(4 + id.len());
    key.put_i16(KEY_VERSION);
    key.put_i16(i16::try_from(id.len()).expect("the shard rejects longer ids"));
    key.put_slice(id.as_bytes());
    Record { key: key.into(), value: entry.map(|entry| encode_value(entry).into()) }
}

fn encode_value(entry: &Entry) -> Vec<u8> {
    let mut value = Vec::with_capacity(128);
    value.put_i16(VALUE_VERSION);
    value.put_i64(entry.producer.id.0);
    value.put_i16(entry.producer.epoch.0);
    value.put_i32(entry.timeout_ms);
    value.put_u8(entry.state as u8);
    // Compact lengths count from 1; 0 is null.
    varint::write(
        &mut value,
        if entry.state == State::Empty { 0 } else { entry.partitions.len() + 1 } as u64,
    );
    for (topic, indexes) in &entry.partitions {
        varint::write(&mut value, topic.len() as u64 + 1);
        value.put_slice(topic.as_bytes());
        varint::write(&mut value, indexes.len() as u64 + 1);
        indexes.iter().for_each(|index| value.put_i32(*index));
        varint::write(&mut value, 0);
    }
    value.put_i64(entry.updated_ms);
    value.put_i64(entry.started_ms);
    let tagged = [
        (PREVIOUS_PRODUCER_ID, entry.previous.map(|it| it.id.0.to_be_bytes().to_vec())),
        (NEXT_PRODUCER_ID, entry.next_id.map(|id| id.0.to_be_bytes().to_vec())),
        (CLIENT_TRANSACTION_VERSION, (entry.protocol == Protocol::V2).then(|| vec![0, 2])),
        (PREVIOUS_PRODUCER_EPOCH, entry.previous.map(|it| it.epoch.0.to_be_bytes().to_vec())),
        (OWNER, entry.owner.stored().map(Vec::from)),
    ];
    varint::write(&mut value, tagged.iter().filter(|(_, field)| field.is_some()).count() as u64);
    for (tag, field) in tagged {
        let Some(field) = field else { continue };
        varint::write(&mut value, tag as u64);
        varint::write(&mut value, field.len() as u64);
        value.put_slice(&field);
    }
    value
}

pub(super) fn decode(record: &Record) -> Result<(Id, Option<Entry>), ReplayError> {
    let id = decode_key(&record.key).ok_or(ReplayError::Malformed)?;
    let entry =
        record.value.as_ref().map(|value| decode_value(value).ok_or(ReplayError::Malformed));
    Ok((id, entry.transpose()?))
}

fn decode_key(mut key: &[u8]) -> Option<Id> {
    key.try_get_i16().ok().filter(|version| *version == KEY_VERSION)?;
    let length = usize::try_from(key.try_get_i16().ok()?).ok()?;
    text(&mut key, length)
}

fn decode_value(mut value: &[u8]) -> Option<Entry> {
    let value = &mut value;
    value.try_get_i16().ok().filter(|version| *version == VALUE_VERSION)?;
    let producer = Producer::new(value.try_get_i64().ok()?, value.try_get_i16().ok()?);
    let timeout_ms = value.try_get_i32().ok()?;
    let state = *State::ALL.get(usize::from(value.try_get_u8().ok()?))?;
    let mut partitions = Partitions::new();
    for _ in 1..unsigned(value)? {
        let length = unsigned(value)?.checked_sub(1)?;
        let indexes = partitions.entry(text(value, length)?).or_default();
        for _ in 1..unsigned(value)? {
            indexes.insert(value.try_get_i32().ok()?);
        }
        tagged_fields(value)?;
    }
    let (updated_ms, started_ms) = (value.try_get_i64().ok()?, value.try_get_i64().ok()?);
    let (mut previous_id, mut previous_epoch, mut next_id, mut version) = (None, None, None, 0);
    let mut owner = Owner::UNKNOWN;
    for (tag, mut field) in tagged_fields(value)? {
        match tag {
            PREVIOUS_PRODUCER_ID => previous_id = Some(field.try_get_i64().ok()?),
            PREVIOUS_PRODUCER_EPOCH => previous_epoch = Some(field.try_get_i16().ok()?),
            NEXT_PRODUCER_ID => next_id = Some(ProducerId(field.try_get_i64().ok()?)),
            CLIENT_TRANSACTION_VERSION => version = field.try_get_i16().ok()?,
            OWNER => owner = Owner(field.try_get_u64().ok()?),
            _ => {}
        }
    }
    Some(Entry {
        producer,
        previous: previous_id.zip(previous_epoch).map(|(id, epoch)| Producer::new(id, epoch)),
        next_id,
        timeout_ms,
        state,
        partitions,
        started_ms,
        updated_ms,
        protocol: if version >= 2 { Protocol::V2 } else { Protocol::Classic },
        owner,
    })
}

fn unsigned(bytes: &mut &[u8]) -> Option<usize> {
    usize::try_from(varint::read(bytes).ok()?).ok()
}

fn text(bytes: &mut &[u8], length: usize) -> Option<Id> {
    str::from_utf8(bytes.split_off(..length)?).ok().map(Id::from)
}

fn tagged_fields<'a>(bytes: &mut &'a [u8]) -> Option<Vec<(usize, &'a [u8])>> {
    let mut fields = Vec::new();
    for _ in 0..unsigned(bytes)? {
        let (tag, length) = (unsigned(bytes)?, unsigned(bytes)?);
        fields.push((tag, bytes.split_off(..length)?));
    }
    Some(fields)
}
