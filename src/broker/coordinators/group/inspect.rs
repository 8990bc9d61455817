//! The records of `__consumer_offsets` as JSON, for operators who read the topic.
//!
//! It uses the coordinator's own decoders, so it shows what a replay would load.

use bytes::Bytes;
use serde::{Serialize, Serializer};

use super::{
    Str, consumer,
    records::Reader,
    share,
    state::{Change, CommittedOffset, GroupMetadata, MemberMetadata, OffsetTopic},
    streams, subscription,
};
use crate::coordinator::{Record, ReplayError};

type View<T> = Result<Option<T>, ReplayError>;

// One entry per type of managed group. Each returns `None` for the records of the others.
const KEY_VIEWS: &[fn(&Record) -> View<Key>] =
    &[consumer::inspect::key, share::inspect::key, streams::inspect::key];
const VALUE_VIEWS: &[fn(&Record, i16) -> View<String>] =
    &[consumer::inspect::value, share::inspect::value, streams::inspect::value];

/// Why a record cannot be shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InspectError {
    #[error("record type {0} is unknown to this release")]
    UnknownType(i16),
    #[error("the key is malformed")]
    MalformedKey,
    #[error("the value is malformed")]
    MalformedValue,
}

/// The key of a record as JSON.
///
/// # Errors
/// If its type is unknown, or it is malformed.
pub fn inspect_key(key: &Bytes) -> Result<String, InspectError> {
    let tombstone = Record { key: key.clone(), value: None };
    let malformed = |_: ReplayError| InspectError::MalformedKey;
    let view = match Change::decode(&tombstone).map_err(malformed)? {
        Some(Change::Offset { group, topic, partition, .. }) => Key {
            topic: Some(Text(topic)),
            partition: Some(partition),
            ..Key::new(group, "offset_commit")
        },
        Some(Change::Group { group, .. }) => Key::new(group, "group_metadata"),
        None => {
            let mut views = KEY_VIEWS.iter().filter_map(|view| view(&tombstone).transpose());
            let unknown = InspectError::UnknownType(first_i16(key).map_err(malformed)?);
            views.next().ok_or(unknown)?.map_err(malformed)?
        }
    };
    Ok(serde_json::to_string(&view).unwrap_or_default())
}

/// The value of a record as JSON. The key determines its format.
///
/// # Errors
/// If the type is unknown, or the key or the value is malformed.
pub fn inspect_value(key: &Bytes, value: &Bytes) -> Result<String, InspectError> {
    inspect_key(key)?;
    let record = Record { key: key.clone(), value: Some(value.clone()) };
    let malformed = |_: ReplayError| InspectError::MalformedValue;
    let version = first_i16(value).map_err(malformed)?;
    let json = match Change::decode(&record).map_err(malformed)? {
        Some(Change::Offset { offset, .. }) => offset.map(|it| to_json(version, offset_value(it))),
        Some(Change::Group { metadata, .. }) => metadata.map(|it| to_json(version, group(it))),
        None => {
            let mut views =
                VALUE_VIEWS.iter().filter_map(|view| view(&record, version).transpose());
            views.next().transpose().map_err(malformed)?
        }
    };
    json.ok_or(InspectError::MalformedValue)
}

fn first_i16(bytes: &Bytes) -> Result<i16, ReplayError> {
    Reader { bytes: bytes.clone(), flexible: false }.i16()
}

pub(crate) struct Text(pub(super) Str);

impl Serialize for Text {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

/// The group comes first, because a list of records shows only the start of each key.
#[derive(Serialize)]
pub(crate) struct Key {
    pub(super) group: Text,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) topic: Option<Text>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) partition: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) member_id: Option<Text>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) regex: Option<Text>,
    #[serde(rename = "type")]
    pub(super) kind: &'static str,
}

impl Key {
    pub(super) const fn new(group: Str, kind: &'static str) -> Self {
        Self {
            group: Text(group),
            topic: None,
            partition: None,
            member_id: None,
            regex: None,
            kind,
        }
    }
}

/// The members of `fields`, followed by the version of the value's format.
pub(super) fn to_json(version: i16, fields: impl Serialize) -> String {
    #[derive(Serialize)]
    struct Versioned<T> {
        #[serde(flatten)]
        fields: T,
        version: i16,
    }
    serde_json::to_string(&Versioned { fields, version }).unwrap_or_default()
}

#[derive(Serialize)]
struct OffsetValue {
    offset: i64,
    leader_epoch: i32,
    metadata: Text,
    commit_timestamp_ms: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    expire_timestamp_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    topic_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mirror_leader_epoch: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mirror_copied_offset: Option<i64>,
}

fn offset_value(committed: CommittedOffset) -> OffsetValue {
    OffsetValue {
        offset: committed.offset,
        leader_epoch: committed.leader_epoch,
        metadata: Text(committed.metadata),
        commit_timestamp_ms: committed.commit_timestamp_ms,
        expire_timestamp_ms: committed.expire_timestamp_ms,
        topic_id: match committed.topic {
            OffsetTopic::Stored(id) => Some(id.to_string()),
            OffsetTopic::Unknown => None,
        },
        mirror_leader_epoch: committed.mirror.map(|it| it.leader_epoch),
        mirror_copied_offset: committed.mirror.map(|it| it.copied_offset),
    }
}

#[derive(Serialize)]
struct GroupValue {
    generation: i32,
    protocol_type: Text,
    protocol: Option<Text>,
    leader: Option<Text>,
    state_timestamp_ms: i64,
    members: Vec<MemberValue>,
}

#[derive(Serialize)]
struct MemberValue {
    member_id: Text,
    instance_id: Option<Text>,
    client_id: Text,
    client_host: Text,
    rebalance_timeout_ms: i32,
    session_timeout_ms: i32,
    subscription: Embedded,
    assignment: Embedded,
}

fn group(group: GroupMetadata) -> GroupValue {
    let is_consumer = &*group.protocol_type == subscription::CONSUMER;
    let embedded = |bytes: &Bytes, decode: fn(&Bytes) -> Embedded| {
        if is_consumer { decode(bytes) } else { Embedded::opaque(bytes) }
    };
    let member = |member: MemberMetadata| MemberValue {
        member_id: Text(member.id),
        instance_id: member.instance.map(Text),
        client_id: Text(member.client_id),
        client_host: Text(member.client_host),
        rebalance_timeout_ms: member.rebalance_timeout_ms,
        session_timeout_ms: member.session_timeout_ms,
        subscription: embedded(&member.subscription, Embedded::subscription),
        assignment: embedded(&member.assignment, Embedded::assignment),
    };
    GroupValue {
        generation: group.generation,
        protocol_type: Text(group.protocol_type),
        protocol: group.protocol.map(Text),
        leader: group.leader.map(Text),
        state_timestamp_ms: group.state_timestamp_ms,
        members: group.members.into_iter().map(member).collect(),
    }
}

/// Bytes whose format the group's clients choose. Only the consumer protocol is decoded.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Embedded {
    Topics(Vec<Text>),
    Assigned(Vec<TopicPartitions>),
    Hex(String),
}

#[derive(Serialize)]
pub(crate) struct TopicPartitions {
    topic: Text,
    partitions: Vec<i32>,
}

impl Embedded {
    pub(super) fn subscription(bytes: &Bytes) -> Self {
        let Some(topics) = subscription::topics(bytes) else { return Self::opaque(bytes) };
        Self::Topics(topics.into_iter().map(Text).collect())
    }

    fn assignment(bytes: &Bytes) -> Self {
        let Ok(topics) = consumer::assigned_by_name(bytes) else { return Self::opaque(bytes) };
        let named = |(topic, partitions)| TopicPartitions { topic: Text(topic), partitions };
        Self::Assigned(topics.into_iter().map(named).collect())
    }

    fn opaque(bytes: &Bytes) -> Self {
        let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
        Self::Hex(digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect())
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::base::TopicId;
    use serde_json::{Value, json};
    use uuid::Uuid;

    use super::*;
    use crate::group::state::MirrorCommit;

    fn shown(change: &Change) -> (Value, Value) {
        let Record { key, value } = change.encode();
        let parse = |json: String| serde_json::from_str(&json).unwrap();
        (parse(inspect_key(&key).unwrap()), parse(inspect_value(&key, &value.unwrap()).unwrap()))
    }

    fn commit(offset: CommittedOffset) -> Change {
        Change::Offset { group: "g".into(), topic: "t".into(), partition: 2, offset: Some(offset) }
    }

    #[test]
    fn every_version_of_an_offset_commit_is_shown() {
        let plain = CommittedOffset { offset: i64::MAX, leader_epoch: 4, ..Default::default() };
        let (key, value) = shown(&commit(plain.clone()));
        assert_eq!(
            key,
            json!({"group": "g", "topic": "t", "partition": 2, "type": "offset_commit"})
        );
        let expected = json!({"offset": i64::MAX, "leader_epoch": 4, "metadata": "",
            "commit_timestamp_ms": 0, "version": 3});
        assert_eq!(value, expected);

        let expiring = CommittedOffset { expire_timestamp_ms: Some(9), ..plain };
        let (_, value) = shown(&commit(expiring.clone()));
        assert_eq!((&value["version"], &value["expire_timestamp_ms"]), (&json!(1), &json!(9)));

        let topic = OffsetTopic::Stored(TopicId(Uuid::from_u128(1)));
        let mirror = Some(MirrorCommit { leader_epoch: 1, copied_offset: 7 });
        let (_, value) = shown(&commit(CommittedOffset { topic, mirror, ..expiring }));
        assert_eq!(value["topic_id"], "AAAAAAAAAAAAAAAAAAAAAQ");
        assert_eq!((&value["version"], &value["mirror_copied_offset"]), (&json!(4), &json!(7)));
    }

    #[test]
    fn only_valid_bytes_of_the_consumer_protocol_are_decoded() {
        let member = |protocol_type: &str, assignment: &'static [u8]| {
            let member = MemberMetadata {
                id: "m".into(),
                instance: None,
                client_id: "c".into(),
                client_host: "/h".into(),
                rebalance_timeout_ms: 1,
                session_timeout_ms: 2,
                subscription: Bytes::from_static(b"\0\0\0\0\0\x01\0\x01t"),
                assignment: Bytes::from_static(assignment),
            };
            let metadata = Some(GroupMetadata {
                protocol_type: protocol_type.into(),
                generation: 3,
                protocol: None,
                leader: None,
                state_timestamp_ms: 0,
                members: vec![member],
                owner: Default::default(),
            });
            shown(&Change::Group { group: "g".into(), metadata }).1["members"][0].take()
        };
        let assignment = b"\0\0\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\x05";
        let consumer = member("consumer", assignment);
        assert_eq!(consumer["subscription"], json!({"topics": ["t"]}));
        assert_eq!(
            consumer["assignment"],
            json!({"assigned": [{"topic": "t", "partitions": [5]}]})
        );
        assert_eq!(member("consumer", b"\xfe")["assignment"], json!({"hex": "fe"}));
        assert_eq!(member("connect", b"")["subscription"], json!({"hex": "000000000001000174"}));
    }

    #[test]
    fn an_unknown_or_truncated_record_is_reported() {
        let unknown = Bytes::from_static(b"\0\x63\0\x01g");
        assert_eq!(inspect_key(&unknown), Err(InspectError::UnknownType(99)));
        assert_eq!(inspect_value(&unknown, &unknown), Err(InspectError::UnknownType(99)));
        let Record { key, value } = commit(CommittedOffset::default()).encode();
        let value = value.unwrap();
        for length in 0..key.len() {
            assert_eq!(inspect_key(&key.slice(..length)), Err(InspectError::MalformedKey));
        }
        for length in 0..value.len() {
            let result = inspect_value(&key, &value.slice(..length));
            assert_eq!(result, Err(InspectError::MalformedValue));
        }
    }
}
