//! Kafka's formats of share group records in `__consumer_offsets`.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use ottla_core::{
    base::TopicId,
    protocol::{
        generated::records::{
            ShareGroupCurrentMemberAssignmentKey as CurrentKey,
            ShareGroupCurrentMemberAssignmentValue as CurrentValue,
            ShareGroupMemberMetadataKey as MemberKey, ShareGroupMemberMetadataValue as MemberValue,
            ShareGroupMetadataKey as GroupKey, ShareGroupMetadataValue as GroupValue,
            ShareGroupStatePartitionMetadataKey as PartitionsKey,
            ShareGroupStatePartitionMetadataValue as PartitionsValue,
            ShareGroupTargetAssignmentMemberKey as TargetKey,
            ShareGroupTargetAssignmentMemberValue as TargetValue,
            ShareGroupTargetAssignmentMetadataKey as TargetEpochKey,
            ShareGroupTargetAssignmentMetadataValue as TargetEpochValue,
            share_group_current_member_assignment_value::TopicPartitions,
            share_group_state_partition_metadata_value::{TopicInfo, TopicPartitionsInfo},
            share_group_target_assignment_member_value::TopicPartition,
        },
        tags,
    },
};
use ottla_limits::budget::Owner;

use super::{
    partitions::{Deleting, KEPT_OFFSET, Partitions, Topic, UNSET_OFFSET},
    state::{Change, Current, Member, ShareGroups},
};
use crate::{
    coordinator::{Record, ReplayError},
    group::{
        Str,
        managed::{GroupEpoch, MetadataHash, TargetEpoch},
        own, own_opt,
        records::{OWNER_TAG, Reader, put_string},
        wire, wire_opt,
    },
};

// Differs from Kafka, which skips these tags. They let a new coordinator resume the work exactly.
const STATE_EPOCH_TAG: i32 = tags::SHARE_GROUP_STATE_EPOCH;
const START_OFFSETS_TAG: i32 = tags::SHARE_GROUP_START_OFFSETS;
const PARTITION_COUNT_TAG: i32 = tags::SHARE_GROUP_PARTITION_COUNT;

type Tags = BTreeMap<i32, Bytes>;
type Decoded<T> = Result<T, ReplayError>;

impl Change {
    pub(super) fn encode(&self, group: &str) -> Record {
        let (kind, member, value) = match self {
            Self::GroupEpoch(it) => (GroupKey::TYPE, None, it.map(|it| group_value(it).to_bytes())),
            Self::TargetEpoch(it) => {
                let value = it.map(|it| {
                    let value = TargetEpochValue::default().with_assignment_epoch(it.epoch);
                    value.with_assignment_timestamp(it.timestamp_ms).to_bytes()
                });
                (TargetEpochKey::TYPE, None, value)
            }
            Self::Detail(it) => {
                (PartitionsKey::TYPE, None, it.as_ref().map(|it| partitions_value(it).to_bytes()))
            }
            Self::Member(id, it) => {
                (MemberKey::TYPE, Some(id), it.as_ref().map(|it| member_value(it).to_bytes()))
            }
            Self::Target(id, it) => {
                let value = it.as_ref().map(|target| {
                    let topics = target.iter().map(|(id, partitions)| {
                        let topic = TopicPartition::default().with_topic_id(id.0);
                        topic.with_partitions(partitions.iter().copied().collect())
                    });
                    TargetValue::default().with_topic_partitions(topics.collect()).to_bytes()
                });
                (TargetKey::TYPE, Some(id), value)
            }
            Self::Current(id, it) => {
                (CurrentKey::TYPE, Some(id), it.as_ref().map(|it| current_value(it).to_bytes()))
            }
        };
        let mut key = bytes::BytesMut::from(&kind.to_be_bytes()[..]);
        put_string(&mut key, group);
        if let Some(member) = member {
            put_string(&mut key, member);
        }
        let value = value.map(|value| value.expect("requests bound the strings and arrays"));
        Record { key: key.freeze(), value }
    }

    /// The group and the change in a record. `None` for other types of records.
    pub(super) fn decode(record: &Record) -> Decoded<Option<(Str, Self)>> {
        let mut key = Reader { bytes: record.key.clone(), flexible: false };
        let kind = key.i16()?;
        if !(MemberKey::TYPE..=PartitionsKey::TYPE).contains(&kind) {
            return Ok(None);
        }
        let group = key.string()?;
        let change = match kind {
            GroupKey::TYPE => Self::GroupEpoch(read(record, GroupValue::from_bytes, group_epoch)?),
            TargetEpochKey::TYPE => {
                Self::TargetEpoch(read(record, TargetEpochValue::from_bytes, |value| {
                    let timestamp_ms = value.assignment_timestamp;
                    Ok(TargetEpoch { epoch: value.assignment_epoch, timestamp_ms })
                })?)
            }
            MemberKey::TYPE => {
                Self::Member(key.string()?, read(record, MemberValue::from_bytes, member)?)
            }
            TargetKey::TYPE => {
                let target = read(record, TargetValue::from_bytes, |value| {
                    let topics = value.topic_partitions.iter();
                    Ok(topics.map(|it| (TopicId(it.topic_id), indexes(&it.partitions))).collect())
                })?;
                Self::Target(key.string()?, target)
            }
            CurrentKey::TYPE => {
                Self::Current(key.string()?, read(record, CurrentValue::from_bytes, current)?)
            }
            _ => Self::Detail(read(record, PartitionsValue::from_bytes, partitions)?),
        };
        Ok(Some((group, change)))
    }
}

impl ShareGroups {
    /// Applies a record of the log. Ignores other types of records.
    pub(crate) fn replay(&mut self, record: &Record) -> Decoded<()> {
        if let Some((group, change)) = Change::decode(record)? {
            self.apply(&group, change);
        }
        Ok(())
    }
}

/// The record to append after `record`, the latest of its key, in a restored cluster. The copy of
/// `__share_group_state` may be older, so the group has to create the state that is missing.
pub fn recheck_share_state(record: &Record) -> Option<Record> {
    let Ok(Some((group, Change::Detail(Some(mut partitions))))) = Change::decode(record) else {
        return None;
    };
    for Topic { initializing, initialized, .. } in partitions.topics.values_mut() {
        initializing.extend(std::mem::take(initialized).into_iter().map(|it| (it, KEPT_OFFSET)));
    }
    partitions.has_work().then(|| Change::Detail(Some(partitions)).encode(&group))
}

fn tag(tag: i32, bytes: &[u8]) -> Tags {
    Tags::from([(tag, Bytes::copy_from_slice(bytes))])
}

fn group_value(group: GroupEpoch<MetadataHash>) -> GroupValue {
    let mut value = GroupValue::default().with_epoch(group.epoch).with_metadata_hash(group.inputs);
    if let Some(owner) = group.owner.stored() {
        value.unknown_tagged_fields = tag(OWNER_TAG.cast_signed(), &owner);
    }
    value
}

fn member_value(member: &Member) -> MemberValue {
    MemberValue::default()
        .with_rack_id(wire_opt(member.rack.as_ref()))
        .with_client_id(wire(&member.client_id))
        .with_client_host(wire(&member.client_host))
        .with_subscribed_topic_names(member.topics.iter().map(|name| wire(name)).collect())
}

fn current_value(current: &Current) -> CurrentValue {
    let topics = current.assigned.iter().map(|(id, partitions)| {
        let topic = TopicPartitions::default().with_topic_id(id.0);
        topic.with_partitions(partitions.iter().copied().collect())
    });
    CurrentValue::default()
        .with_member_epoch(current.epoch)
        .with_previous_member_epoch(current.previous_epoch)
        .with_assigned_partitions(topics.collect())
}

fn partitions_value(partitions: &Partitions) -> PartitionsValue {
    let mut value = PartitionsValue::default();
    value.unknown_tagged_fields = tag(STATE_EPOCH_TAG, &partitions.state_epoch.to_be_bytes());
    for (id, Topic { name, initializing, initialized }) in &partitions.topics {
        let info =
            || TopicPartitionsInfo::default().with_topic_id(id.0).with_topic_name(wire(name));
        if !initializing.is_empty() {
            let mut info = info().with_partitions(initializing.keys().copied().collect());
            if initializing.values().any(|offset| *offset != UNSET_OFFSET) {
                let offsets = initializing.values().flat_map(|offset| offset.to_be_bytes());
                info.unknown_tagged_fields.insert(START_OFFSETS_TAG, offsets.collect());
            }
            value.initializing_topics.push(info);
        }
        if !initialized.is_empty() {
            let info = info().with_partitions(initialized.iter().copied().collect());
            value.initialized_topics.push(info);
        }
    }
    for (id, Deleting { name, partition_count }) in &partitions.deleting {
        let mut info = TopicInfo::default().with_topic_id(id.0).with_topic_name(wire(name));
        info.unknown_tagged_fields = tag(PARTITION_COUNT_TAG, &partition_count.to_be_bytes());
        value.deleting_topics.push(info);
    }
    value
}

fn read<V, T, E>(
    record: &Record,
    decode: fn(&[u8]) -> Result<V, E>,
    convert: fn(&V) -> Decoded<T>,
) -> Decoded<Option<T>> {
    let Some(bytes) = &record.value else { return Ok(None) };
    convert(&decode(bytes).map_err(|_| ReplayError::Malformed)?).map(Some)
}

fn field(tags: &Tags, tag: i32) -> Option<Reader> {
    Some(Reader { bytes: tags.get(&tag)?.clone(), flexible: true })
}

fn indexes<C: FromIterator<i32>>(partitions: &[i32]) -> C {
    partitions.iter().copied().collect()
}

fn group_epoch(value: &GroupValue) -> Decoded<GroupEpoch<MetadataHash>> {
    let owner = match field(&value.unknown_tagged_fields, OWNER_TAG.cast_signed()) {
        Some(mut field) => Owner(field.i64()?.cast_unsigned()),
        None => Owner::UNKNOWN,
    };
    Ok(GroupEpoch { epoch: value.epoch, inputs: value.metadata_hash, owner })
}

fn member(value: &MemberValue) -> Decoded<Member> {
    Ok(Member {
        rack: own_opt(value.rack_id.as_ref()),
        client_id: own(&value.client_id),
        client_host: own(&value.client_host),
        topics: Arc::new(value.subscribed_topic_names.iter().map(own).collect()),
    })
}

fn current(value: &CurrentValue) -> Decoded<Current> {
    let topics = value.assigned_partitions.iter();
    Ok(Current {
        epoch: value.member_epoch,
        previous_epoch: value.previous_member_epoch,
        assigned: topics.map(|it| (TopicId(it.topic_id), indexes(&it.partitions))).collect(),
    })
}

fn partitions(value: &PartitionsValue) -> Decoded<Partitions> {
    let number = |tags, tag| field(tags, tag).map_or(Ok(0), |mut field| field.i32());
    let state_epoch = number(&value.unknown_tagged_fields, STATE_EPOCH_TAG)?;
    let mut partitions = Partitions { state_epoch, ..Partitions::NONE };
    for info in &value.initialized_topics {
        let (name, initialized) = (own(&info.topic_name), indexes(&info.partitions));
        let topic = Topic { name, initialized, ..Topic::default() };
        partitions.topics.insert(TopicId(info.topic_id), topic);
    }
    for info in &value.initializing_topics {
        let mut offsets = field(&info.unknown_tagged_fields, START_OFFSETS_TAG);
        let name = own(&info.topic_name);
        for partition in &info.partitions {
            let offset = offsets.as_mut().map_or(Ok(UNSET_OFFSET), Reader::i64)?;
            partitions.initialize(TopicId(info.topic_id), &name, *partition, offset);
        }
    }
    for info in &value.deleting_topics {
        let partition_count = number(&info.unknown_tagged_fields, PARTITION_COUNT_TAG)?;
        let topic = Deleting { name: own(&info.topic_name), partition_count };
        partitions.deleting.insert(TopicId(info.topic_id), topic);
    }
    Ok(partitions)
}
