//! The consumer protocol that classic members embed in JoinGroup and SyncGroup.

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes, BytesMut};
use ottla_core::base::TopicId;
use ottla_metadata::MetadataImage;

use super::{
    records::array,
    state::{Held, by_topic},
};
use crate::{
    coordinator::ReplayError,
    group::{
        Str,
        records::{Reader, put_string},
    },
};

/// The newest version of both messages. Later ones may only append fields.
const MAX_VERSION: i16 = 3;

/// Partitions of existing topics.
pub(super) type Partitions = BTreeSet<(TopicId, i32)>;

/// A `ConsumerProtocolSubscription`.
pub(super) struct Subscription {
    pub(super) topics: BTreeSet<Str>,
    pub(super) owned: Partitions,
    pub(super) rack: Option<Str>,
}

/// A `ConsumerProtocolAssignment`.
#[derive(Default)]
pub(super) struct Assignment {
    pub(super) partitions: Partitions,
    pub(super) has_user_data: bool,
}

impl Subscription {
    pub(super) fn decode(bytes: &Bytes, image: &MetadataImage) -> Result<Self, ReplayError> {
        let (mut reader, version) = start(bytes)?;
        let topics = array(&mut reader, Reader::string)?;
        skip_user_data(&mut reader)?;
        let owned = if version >= 1 { partitions(&mut reader, image)? } else { Partitions::new() };
        if version >= 2 {
            let _generation = reader.i32()?;
        }
        let rack = if version >= 3 { reader.nullable()? } else { None };
        Ok(Self { topics, owned, rack: rack.filter(|rack| !rack.is_empty()) })
    }
}

impl Assignment {
    /// No bytes mean that the member has no assignment yet.
    pub(super) fn decode(bytes: &Bytes, image: &MetadataImage) -> Result<Self, ReplayError> {
        if bytes.is_empty() {
            return Ok(Self::default());
        }
        let (mut reader, _) = start(bytes)?;
        let partitions = partitions(&mut reader, image)?;
        Ok(Self { partitions, has_user_data: skip_user_data(&mut reader)? > 0 })
    }

    /// Encodes `held` in the version of the member's `subscription`.
    pub(super) fn encode(held: &Held, subscription: &Bytes, image: &MetadataImage) -> Bytes {
        let length = |length: usize| i32::try_from(length).expect("partition counts are int32");
        let topics = by_topic(held).into_iter();
        let topics: Vec<_> =
            topics.filter_map(|(id, partitions)| Some((image.topic(id)?, partitions))).collect();
        let mut bytes = BytesMut::new();
        bytes.put_i16(start(subscription).map_or(0, |(_, version)| version.min(MAX_VERSION)));
        bytes.put_i32(length(topics.len()));
        for (topic, partitions) in topics {
            put_string(&mut bytes, &topic.name);
            bytes.put_i32(length(partitions.len()));
            partitions.into_iter().for_each(|partition| bytes.put_i32(partition));
        }
        // Null user data.
        bytes.put_i32(-1);
        bytes.freeze()
    }
}

/// The partitions in a `ConsumerProtocolAssignment`, including those of deleted topics.
pub(crate) fn assigned_by_name(bytes: &Bytes) -> Result<Vec<(Str, Vec<i32>)>, ReplayError> {
    array(&mut start(bytes)?.0, topic_partitions)
}

fn topic_partitions(reader: &mut Reader) -> Result<(Str, Vec<i32>), ReplayError> {
    Ok((reader.string()?, array(reader, Reader::i32)?))
}

fn start(bytes: &Bytes) -> Result<(Reader, i16), ReplayError> {
    let mut reader = Reader { bytes: bytes.clone(), flexible: false };
    let version = reader.i16()?;
    if version < 0 { Err(ReplayError::Malformed) } else { Ok((reader, version)) }
}

/// Returns the length of the user data.
fn skip_user_data(reader: &mut Reader) -> Result<usize, ReplayError> {
    let length = reader.i32()?.max(0);
    reader.take(length.into()).map(|bytes| bytes.len())
}

fn partitions(reader: &mut Reader, image: &MetadataImage) -> Result<Partitions, ReplayError> {
    let mut all = Partitions::new();
    for _ in 0..reader.count()? {
        let (name, indexes) = topic_partitions(reader)?;
        if let Some(topic) = image.topic_by_name(&name) {
            all.extend(indexes.into_iter().map(|index| (topic.id, index)));
        }
    }
    Ok(all)
}
