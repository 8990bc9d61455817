//! Kafka's formats of consumer group records in `__consumer_offsets`.
//!
//! A key is its type, the group id and, for some types, a member id or a regular expression. Every
//! value has version 0 and uses the flexible encoding.

use std::{collections::BTreeSet, sync::Arc};

use bytes::{BufMut, Bytes, BytesMut};
use ottla_core::base::varint;
use ottla_limits::budget::Owner;

use super::state::{Change, ClassicMember, Current, Held, Member, Resolved, by_topic};
use crate::{
    coordinator::{Record, ReplayError},
    group::{
        Str,
        assignor::Assignment,
        classic::member::Protocol,
        managed::{GroupEpoch, MetadataHash, Progress, TargetEpoch},
        records::{OWNER_TAG, Reader, put_string, put_tagged_field},
    },
};

const GROUP_EPOCH: i16 = 3;
const MEMBER: i16 = 5;
const TARGET_EPOCH: i16 = 6;
const TARGET: i16 = 7;
const CURRENT: i16 = 8;
const REGEX: i16 = 16;

const NULL_ARRAY: &[u8] = &[0];

type Decoded<T> = Result<T, ReplayError>;

impl Change {
    pub(super) fn encode(&self, group: &str) -> Record {
        let (kind, name, value) = match self {
            Self::GroupEpoch(epoch) => (GROUP_EPOCH, None, value(epoch, Writer::group_epoch)),
            Self::TargetEpoch(epoch) => (TARGET_EPOCH, None, value(epoch, Writer::target_epoch)),
            Self::Member(id, member) => (MEMBER, Some(id), value(member, Writer::member)),
            Self::Target(id, target) => (TARGET, Some(id), value(target, Writer::target)),
            Self::Current(id, current) => (CURRENT, Some(id), value(current, Writer::current)),
            Self::Detail((regex, topics)) => (REGEX, Some(regex), value(topics, Writer::resolved)),
        };
        let mut key = BytesMut::with_capacity(6 + group.len() + name.map_or(0, |name| name.len()));
        key.put_i16(kind);
        put_string(&mut key, group);
        if let Some(name) = name {
            put_string(&mut key, name);
        }
        Record { key: key.freeze(), value }
    }

    /// The group and the change in a record. `None` for other types of records.
    pub(super) fn decode(record: &Record) -> Decoded<Option<(Str, Self)>> {
        let mut key = Reader { bytes: record.key.clone(), flexible: false };
        let kind = key.i16()?;
        if ![GROUP_EPOCH, MEMBER, TARGET_EPOCH, TARGET, CURRENT, REGEX].contains(&kind) {
            return Ok(None);
        }
        let group = key.string()?;
        let change = match kind {
            GROUP_EPOCH => Self::GroupEpoch(read(record, group_epoch)?),
            TARGET_EPOCH => Self::TargetEpoch(read(record, target_epoch)?),
            MEMBER => Self::Member(key.string()?, read(record, member)?),
            TARGET => Self::Target(key.string()?, read(record, target)?),
            CURRENT => Self::Current(key.string()?, read(record, current)?),
            _ => Self::Detail((key.string()?, read(record, resolved)?)),
        };
        Ok(Some((group, change)))
    }
}

fn value<T>(value: &Option<T>, write: fn(&mut Writer, &T)) -> Option<Bytes> {
    let value = value.as_ref()?;
    let mut writer = Writer(Vec::with_capacity(64));
    writer.0.put_i16(0);
    write(&mut writer, value);
    Some(writer.0.into())
}

/// Writes the flexible encoding.
struct Writer(Vec<u8>);

impl Writer {
    fn group_epoch(&mut self, group: &GroupEpoch<MetadataHash>) {
        self.0.put_i32(group.epoch);
        let Some(owner) = group.owner.stored() else { return self.tagged_i64(group.inputs) };
        self.varint(2);
        put_tagged_field(&mut self.0, 0, &group.inputs.to_be_bytes());
        put_tagged_field(&mut self.0, OWNER_TAG, &owner);
    }

    fn target_epoch(&mut self, target: &TargetEpoch) {
        self.0.put_i32(target.epoch);
        self.tagged_i64(target.timestamp_ms);
    }

    fn member(&mut self, member: &Member) {
        self.nullable(member.instance.as_deref());
        self.nullable(member.rack.as_deref());
        self.bytes(member.client_id.as_bytes());
        self.bytes(member.client_host.as_bytes());
        self.names(&member.topics);
        self.bytes(member.regex.as_deref().unwrap_or("").as_bytes());
        self.0.put_i32(member.rebalance_timeout_ms);
        self.nullable(member.assignor.as_deref());
        // Kafka reads a missing tag as an empty struct, so null is explicit: 0, or 1 and the struct.
        self.tagged(|field| {
            let Some(classic) = &member.classic else { return field.varint(0) };
            field.varint(1);
            field.0.put_i32(classic.session_timeout_ms);
            field.length(classic.protocols.len());
            for protocol in &classic.protocols {
                field.bytes(protocol.name.as_bytes());
                field.bytes(&protocol.metadata);
                field.no_tags();
            }
            field.no_tags();
        });
    }

    fn target(&mut self, target: &Assignment) {
        self.length(target.len());
        for (topic, partitions) in target {
            self.0.put_slice(topic.0.as_bytes());
            self.numbers(partitions.iter().copied());
            self.no_tags();
        }
        self.no_tags();
    }

    fn current(&mut self, current: &Current) {
        self.0.put_i32(current.epoch);
        self.0.put_i32(current.previous_epoch);
        self.0.put_i8(current.progress as i8);
        for held in [&current.assigned, &current.revoking] {
            let topics = by_topic(held);
            self.length(topics.len());
            for (topic, partitions) in topics {
                self.0.put_slice(topic.0.as_bytes());
                self.numbers(partitions.iter().copied());
                let epochs = partitions.iter().map(|partition| held[&(topic, *partition)]);
                self.tagged(|field| field.numbers(epochs));
            }
        }
        self.no_tags();
    }

    fn resolved(&mut self, resolved: &Resolved) {
        self.names(&resolved.topics);
        self.0.put_i64(resolved.version);
        self.0.put_i64(resolved.timestamp_ms);
        self.no_tags();
    }

    fn varint(&mut self, number: usize) {
        varint::write(&mut self.0, number as u64);
    }

    fn length(&mut self, length: usize) {
        self.varint(length + 1);
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.length(bytes.len());
        self.0.put_slice(bytes);
    }

    fn nullable(&mut self, text: Option<&str>) {
        match text {
            Some(text) => self.bytes(text.as_bytes()),
            None => self.varint(0),
        }
    }

    fn names(&mut self, names: &BTreeSet<Str>) {
        self.length(names.len());
        names.iter().for_each(|name| self.bytes(name.as_bytes()));
    }

    fn numbers(&mut self, numbers: impl ExactSizeIterator<Item = i32>) {
        self.length(numbers.len());
        numbers.for_each(|number| self.0.put_i32(number));
    }

    fn no_tags(&mut self) {
        self.varint(0);
    }

    /// Ends a struct with one tagged field, whose tag is 0.
    fn tagged(&mut self, write: impl FnOnce(&mut Self)) {
        let mut field = Self(vec![]);
        write(&mut field);
        self.0.put_slice(&[1, 0]);
        self.varint(field.0.len());
        self.0.put_slice(&field.0);
    }

    fn tagged_i64(&mut self, number: i64) {
        match number {
            0 => self.no_tags(),
            _ => self.tagged(|field| field.0.put_i64(number)),
        }
    }
}

fn read<T>(record: &Record, decode: fn(&mut Reader) -> Decoded<T>) -> Decoded<Option<T>> {
    let Some(bytes) = record.value.clone() else { return Ok(None) };
    let mut value = Reader { bytes, flexible: true };
    // Later versions may only add tagged fields (KIP-915).
    if value.i16()? < 0 {
        return Err(ReplayError::Malformed);
    }
    decode(&mut value).map(Some)
}

/// Reads the tagged fields that end a struct, and returns the one with tag 0.
fn first_tag(value: &mut Reader) -> Decoded<Option<Reader>> {
    let mut first = None;
    value.each_tagged_field(|tag, field| {
        if tag == 0 {
            first = Some(field);
        }
        Ok(())
    })?;
    Ok(first)
}

fn tagged_i64(value: &mut Reader) -> Decoded<i64> {
    first_tag(value)?.map_or(Ok(0), |mut field| field.i64())
}

/// Reads an array. It allocates per element, because the count may be wrong.
pub(super) fn array<T, C: FromIterator<T>>(
    value: &mut Reader,
    mut element: impl FnMut(&mut Reader) -> Decoded<T>,
) -> Decoded<C> {
    (0..value.count()?).map(|_| element(value)).collect()
}

fn group_epoch(value: &mut Reader) -> Decoded<GroupEpoch<MetadataHash>> {
    let mut group = GroupEpoch { epoch: value.i32()?, inputs: 0, owner: Owner::UNKNOWN };
    value.each_tagged_field(|tag, mut field| {
        match tag {
            0 => group.inputs = field.i64()?,
            OWNER_TAG => group.owner = Owner(field.i64()?.cast_unsigned()),
            _ => {}
        }
        Ok(())
    })?;
    Ok(group)
}

fn target_epoch(value: &mut Reader) -> Decoded<TargetEpoch> {
    Ok(TargetEpoch { epoch: value.i32()?, timestamp_ms: tagged_i64(value)? })
}

fn member(value: &mut Reader) -> Decoded<Member> {
    Ok(Member {
        instance: value.nullable()?,
        rack: value.nullable()?,
        client_id: value.string()?,
        client_host: value.string()?,
        topics: Arc::new(array(value, Reader::string)?),
        regex: value.nullable()?.filter(|regex| !regex.is_empty()),
        rebalance_timeout_ms: value.i32()?,
        assignor: value.nullable()?,
        classic: first_tag(value)?.map_or(Ok(None), classic_member)?,
    })
}

fn classic_member(mut field: Reader) -> Decoded<Option<ClassicMember>> {
    if field.varint()? == 0 {
        return Ok(None);
    }
    let session_timeout_ms = field.i32()?;
    let protocols = array(&mut field, |field| {
        let protocol = Protocol { name: field.string()?, metadata: field.bytes()? };
        first_tag(field).map(|_| protocol)
    })?;
    Ok(Some(ClassicMember { session_timeout_ms, protocols }))
}

fn target(value: &mut Reader) -> Decoded<Assignment> {
    array(value, |value| {
        let topic: (_, BTreeSet<i32>) = (value.topic_id()?, array(value, Reader::i32)?);
        first_tag(value).map(|_| topic)
    })
}

fn current(value: &mut Reader) -> Decoded<Current> {
    let (epoch, previous_epoch) = (value.i32()?, value.i32()?);
    let progress = match value.take(1)?[..] {
        [0] => Progress::Stable,
        [1] => Progress::Unrevoked,
        [2] => Progress::Unreleased,
        _ => return Err(ReplayError::Malformed),
    };
    let (assigned, revoking) = (held(value, epoch)?, held(value, epoch)?);
    Ok(Current { epoch, previous_epoch, progress, assigned, revoking })
}

fn held(value: &mut Reader, member_epoch: i32) -> Decoded<Held> {
    let mut held = Held::new();
    for _ in 0..value.count()? {
        let topic = value.topic_id()?;
        let partitions: Vec<i32> = array(value, Reader::i32)?;
        let epochs: Vec<i32> = match first_tag(value)? {
            Some(mut field) if field.bytes != NULL_ARRAY => array(&mut field, Reader::i32)?,
            _ => vec![],
        };
        // Records from before KIP-1251 have no assignment epochs.
        let epochs = epochs.into_iter().chain(std::iter::repeat(member_epoch.max(0)));
        held.extend(partitions.into_iter().map(|partition| (topic, partition)).zip(epochs));
    }
    Ok(held)
}

fn resolved(value: &mut Reader) -> Decoded<Resolved> {
    let topics = array(value, Reader::string)?;
    Ok(Resolved { topics, version: value.i64()?, timestamp_ms: value.i64()? })
}
