//! The encoding of a link [`Change`] and of its result between nodes.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError;
use ottla_core::{
    base::{LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition},
    link::{Change, ChangeError, LinkId, NewMirror, Released},
    security::acl::Acl,
};
use ottla_metadata::records::{AccessControlEntryRecord, LinkSettings, Uuid};

use crate::Refusal;

/// A change to a link or to its mirror topics.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LinkChangeRequest {
    /// 0 for a change that names no link.
    #[prost(uint64, tag = "1")]
    link_id: u64,
    #[prost(oneof = "Body", tags = "2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13")]
    body: Option<Body>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum Body {
    #[prost(message, tag = "2")]
    CreateLink(Box<CreateLink>),
    #[prost(message, tag = "3")]
    AlterLink(Box<AlterLink>),
    #[prost(bool, tag = "4")]
    SetPaused(bool),
    #[prost(message, tag = "5")]
    DeleteLink(()),
    #[prost(message, tag = "6")]
    CreateMirrors(CreateMirrors),
    #[prost(message, tag = "7")]
    Adopt(Adopt),
    #[prost(message, tag = "8")]
    Follow(Follow),
    #[prost(message, tag = "9")]
    Truncate(Truncate),
    #[prost(message, tag = "10")]
    SetAcls(SetAcls),
    #[prost(message, tag = "11")]
    Promote(Promote),
    #[prost(message, tag = "12")]
    CutOver(()),
    #[prost(message, tag = "13")]
    Release(Release),
}

#[derive(Clone, PartialEq, prost::Message)]
struct CreateLink {
    #[prost(message, required, tag = "1")]
    settings: LinkSettings,
    #[prost(string, tag = "2")]
    source_cluster_id: String,
    #[prost(int64, tag = "3")]
    now_ms: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct AlterLink {
    #[prost(message, required, tag = "1")]
    settings: LinkSettings,
    #[prost(uint64, tag = "2")]
    version: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct CreateMirrors {
    #[prost(message, repeated, tag = "1")]
    mirrors: Vec<Mirror>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Mirror {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    source_name: String,
    #[prost(message, required, tag = "3")]
    source_id: Uuid,
    #[prost(int32, tag = "4")]
    partitions: i32,
    #[prost(btree_map = "string, string", tag = "5")]
    configs: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Adopt {
    #[prost(message, required, tag = "1")]
    topic_id: Uuid,
    #[prost(message, required, tag = "2")]
    mirror: Mirror,
    #[prost(int64, repeated, tag = "3")]
    common_ends: Vec<i64>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Follow {
    #[prost(message, required, tag = "1")]
    topic_id: Uuid,
    #[prost(int32, tag = "2")]
    partitions: i32,
    #[prost(btree_map = "string, string", tag = "3")]
    configs: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Truncate {
    #[prost(message, required, tag = "1")]
    topic_id: Uuid,
    #[prost(message, repeated, tag = "2")]
    offsets: Vec<PartitionOffset>,
    #[prost(int32, optional, tag = "3")]
    leader_epoch: Option<i32>,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct PartitionOffset {
    #[prost(int32, tag = "1")]
    partition_id: i32,
    #[prost(int64, tag = "2")]
    offset: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct SetAcls {
    #[prost(message, repeated, tag = "1")]
    add: Vec<AccessControlEntryRecord>,
    #[prost(message, repeated, tag = "2")]
    remove: Vec<AccessControlEntryRecord>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Promote {
    #[prost(message, repeated, tag = "1")]
    topic_ids: Vec<Uuid>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Release {
    #[prost(message, repeated, tag = "1")]
    partitions: Vec<ReleasedPartition>,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct ReleasedPartition {
    #[prost(message, required, tag = "1")]
    topic_id: Uuid,
    #[prost(int32, tag = "2")]
    partition_id: i32,
    #[prost(int32, tag = "3")]
    leader_epoch: i32,
    #[prost(int64, tag = "4")]
    copied_end: i64,
    #[prost(uint32, tag = "5")]
    aborted_transactions: u32,
}

/// The response to a [`LinkChangeRequest`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct LinkChangeResponse {
    #[prost(int32, tag = "1")]
    error_code: i32,
    #[prost(string, tag = "2")]
    error_message: String,
}

impl LinkChangeResponse {
    pub(super) fn new(result: Result<(), Refusal>) -> Self {
        result.err().map_or_else(Self::default, |refusal| Self {
            error_code: refusal.error.code().into(),
            error_message: refusal.message,
        })
    }
}

impl From<LinkChangeResponse> for Result<(), ChangeError> {
    fn from(response: LinkChangeResponse) -> Self {
        let code = ResponseError::try_from_code(i16::try_from(response.error_code).unwrap_or(-1));
        code.map_or(Ok(()), |code| Err(ChangeError { code, message: response.error_message }))
    }
}

impl From<Change> for LinkChangeRequest {
    fn from(change: Change) -> Self {
        let (link, body) = match change {
            Change::CreateLink { spec, source_cluster_id, secret_keys, secrets, now_ms } => {
                let settings = LinkSettings::new(spec, secret_keys, secrets);
                let create = CreateLink { settings, source_cluster_id, now_ms };
                (LinkId(0), Body::CreateLink(Box::new(create)))
            }
            Change::AlterLink { link, version, spec, secret_keys, secrets } => {
                let settings = LinkSettings::new(spec, secret_keys, secrets);
                (link, Body::AlterLink(Box::new(AlterLink { settings, version })))
            }
            Change::SetPaused { link, is_paused } => (link, Body::SetPaused(is_paused)),
            Change::DeleteLink { link } => (link, Body::DeleteLink(())),
            Change::CreateMirrors { link, mirrors } => {
                (link, Body::CreateMirrors(CreateMirrors { mirrors: convert(mirrors) }))
            }
            Change::Adopt { link, topic, mirror, common_ends } => {
                let common_ends = common_ends.iter().map(|offset| offset.0).collect();
                let (topic_id, mirror) = (topic.into(), mirror.into());
                (link, Body::Adopt(Adopt { topic_id, mirror, common_ends }))
            }
            Change::Follow { link, topic, partitions, configs } => {
                (link, Body::Follow(Follow { topic_id: topic.into(), partitions, configs }))
            }
            Change::Truncate { link, topic, offsets, leader_epoch } => {
                let offsets = offsets.iter().map(|(index, offset)| PartitionOffset {
                    partition_id: index.0,
                    offset: offset.0,
                });
                let (offsets, leader_epoch) = (offsets.collect(), leader_epoch.map(|it| it.0));
                (link, Body::Truncate(Truncate { topic_id: topic.into(), offsets, leader_epoch }))
            }
            Change::SetAcls { link, add, remove } => {
                let encode = |acls: &[Acl]| {
                    acls.iter().map(|acl| AccessControlEntryRecord::new(acl, false)).collect()
                };
                (link, Body::SetAcls(SetAcls { add: encode(&add), remove: encode(&remove) }))
            }
            Change::Promote { link, topics: Some(topics) } => {
                (link, Body::Promote(Promote { topic_ids: convert(topics) }))
            }
            Change::Promote { link, topics: None } => (link, Body::CutOver(())),
            Change::Release { partitions } => {
                (LinkId(0), Body::Release(Release { partitions: convert(partitions) }))
            }
        };
        Self { link_id: link.0, body: Some(body) }
    }
}

impl LinkChangeRequest {
    /// `None` if the change or one of its ACLs has a form that this release does not support.
    pub(super) fn into_change(self) -> Option<Change> {
        let link = LinkId(self.link_id);
        Some(match self.body? {
            Body::CreateLink(create) => {
                let CreateLink { settings, source_cluster_id, now_ms } = *create;
                let (spec, secret_keys, secrets) = settings.into_parts();
                Change::CreateLink { spec, source_cluster_id, secret_keys, secrets, now_ms }
            }
            Body::AlterLink(alter) => {
                let (spec, secret_keys, secrets) = alter.settings.into_parts();
                Change::AlterLink { link, version: alter.version, spec, secret_keys, secrets }
            }
            Body::SetPaused(is_paused) => Change::SetPaused { link, is_paused },
            Body::DeleteLink(()) => Change::DeleteLink { link },
            Body::CreateMirrors(CreateMirrors { mirrors }) => {
                Change::CreateMirrors { link, mirrors: convert(mirrors) }
            }
            Body::Adopt(Adopt { topic_id, mirror, common_ends }) => {
                let common_ends = common_ends.into_iter().map(Offset).collect();
                Change::Adopt { link, topic: topic_id.into(), mirror: mirror.into(), common_ends }
            }
            Body::Follow(Follow { topic_id, partitions, configs }) => {
                Change::Follow { link, topic: topic_id.into(), partitions, configs }
            }
            Body::Truncate(Truncate { topic_id, offsets, leader_epoch }) => {
                let pair =
                    |at: &PartitionOffset| (PartitionIndex(at.partition_id), Offset(at.offset));
                let offsets = offsets.iter().map(pair).collect();
                let leader_epoch = leader_epoch.map(LeaderEpoch);
                Change::Truncate { link, topic: topic_id.into(), offsets, leader_epoch }
            }
            Body::SetAcls(SetAcls { add, remove }) => {
                let decode = |records: &[AccessControlEntryRecord]| {
                    records.iter().map(|record| record.acl().ok()).collect::<Option<_>>()
                };
                Change::SetAcls { link, add: decode(&add)?, remove: decode(&remove)? }
            }
            Body::Promote(Promote { topic_ids }) => {
                Change::Promote { link, topics: Some(convert(topic_ids)) }
            }
            Body::CutOver(()) => Change::Promote { link, topics: None },
            Body::Release(Release { partitions }) => {
                Change::Release { partitions: convert(partitions) }
            }
        })
    }
}

fn convert<A, B: From<A>>(items: Vec<A>) -> Vec<B> {
    items.into_iter().map(B::from).collect()
}

impl From<NewMirror> for Mirror {
    fn from(NewMirror { name, source_name, source_id, partitions, configs }: NewMirror) -> Self {
        Self { name, source_name, source_id: source_id.into(), partitions, configs }
    }
}

impl From<Mirror> for NewMirror {
    fn from(Mirror { name, source_name, source_id, partitions, configs }: Mirror) -> Self {
        Self { name, source_name, source_id: source_id.into(), partitions, configs }
    }
}

impl From<Released> for ReleasedPartition {
    fn from(released: Released) -> Self {
        Self {
            topic_id: released.partition.topic.into(),
            partition_id: released.partition.partition.0,
            leader_epoch: released.leader_epoch.0,
            copied_end: released.copied_end.0,
            aborted_transactions: released.aborted_transactions,
        }
    }
}

impl From<ReleasedPartition> for Released {
    fn from(released: ReleasedPartition) -> Self {
        let topic = TopicId::from(released.topic_id);
        Self {
            partition: TopicPartition { topic, partition: PartitionIndex(released.partition_id) },
            leader_epoch: LeaderEpoch(released.leader_epoch),
            copied_end: Offset(released.copied_end),
            aborted_transactions: released.aborted_transactions,
        }
    }
}
