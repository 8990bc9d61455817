//! The records of cluster links, and their conversion from and to the types of the image.

use std::{collections::BTreeMap, fmt};

use bytes::Bytes;
use ottla_core::{
    base::{LeaderEpoch, Offset, PartitionIndex, TopicId},
    link::{
        Filter, Link, LinkId, LinkSpec, MirrorPartition, MirrorTopic, Phase, SealedSecrets,
        Truncation,
    },
    security::acl::Acl,
};

use crate::records::{AccessControlEntryRecord, Uuid};

/// Creates, replaces or removes a link. A removal leaves its topics and ACLs in place.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct LinkRecord {
    #[prost(uint64, tag = "1")]
    pub(crate) link_id: u64,
    /// Absent if the link is removed.
    #[prost(message, optional, boxed, tag = "2")]
    pub(crate) settings: Option<Box<LinkSettings>>,
    #[prost(uint64, tag = "3")]
    version: u64,
    #[prost(string, tag = "4")]
    source_cluster_id: String,
    #[prost(bool, tag = "5")]
    paused: bool,
    #[prost(bool, tag = "6")]
    cut_over: bool,
    #[prost(int64, tag = "7")]
    created_ms: i64,
}

impl LinkRecord {
    pub fn new(link: &Link) -> Self {
        let Link { spec, secret_keys, secrets, .. } = link.clone();
        Self {
            link_id: link.id.0,
            settings: Some(Box::new(LinkSettings::new(spec, secret_keys, secrets))),
            version: link.version,
            source_cluster_id: link.source_cluster_id.clone(),
            paused: link.is_paused,
            cut_over: link.is_cut_over,
            created_ms: link.created_ms,
        }
    }

    pub fn removal(link: LinkId) -> Self {
        Self { link_id: link.0, ..Self::default() }
    }

    pub(super) fn link(&self) -> Option<Link> {
        let (spec, secret_keys, secrets) = self.settings.clone()?.into_parts();
        Some(Link {
            id: LinkId(self.link_id),
            version: self.version,
            spec,
            source_cluster_id: self.source_cluster_id.clone(),
            secret_keys,
            secrets,
            is_paused: self.paused,
            is_cut_over: self.cut_over,
            created_ms: self.created_ms,
        })
    }
}

/// A [`LinkSpec`] with the link's sealed secrets. `Debug` shows only the name.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct LinkSettings {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, repeated, tag = "2")]
    bootstrap_servers: Vec<String>,
    #[prost(btree_map = "string, string", tag = "3")]
    properties: BTreeMap<String, String>,
    #[prost(string, repeated, tag = "4")]
    included_topics: Vec<String>,
    #[prost(string, repeated, tag = "5")]
    excluded_topics: Vec<String>,
    #[prost(string, repeated, tag = "6")]
    included_groups: Vec<String>,
    #[prost(string, repeated, tag = "7")]
    excluded_groups: Vec<String>,
    #[prost(string, tag = "8")]
    prefix: String,
    #[prost(uint64, optional, tag = "9")]
    throttle_bytes_per_second: Option<u64>,
    #[prost(bool, tag = "10")]
    sync_acls: bool,
    #[prost(string, optional, tag = "11")]
    schemas_topic: Option<String>,
    #[prost(uint32, tag = "12")]
    sync_interval_ms: u32,
    #[prost(string, repeated, tag = "13")]
    secret_keys: Vec<String>,
    /// A `Vec`, so that the image does not retain the buffer that it was decoded from.
    #[prost(bytes = "vec", tag = "14")]
    sealed_secrets: Vec<u8>,
}

impl fmt::Debug for LinkSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LinkSettings").field("name", &self.name).finish_non_exhaustive()
    }
}

impl LinkSettings {
    pub fn new(spec: LinkSpec, secret_keys: Vec<String>, secrets: SealedSecrets) -> Self {
        Self {
            name: spec.name,
            bootstrap_servers: spec.bootstrap_servers,
            properties: spec.properties,
            included_topics: spec.topics.include,
            excluded_topics: spec.topics.exclude,
            included_groups: spec.groups.include,
            excluded_groups: spec.groups.exclude,
            prefix: spec.prefix,
            throttle_bytes_per_second: spec.throttle_bytes_per_second,
            sync_acls: spec.sync_acls,
            schemas_topic: spec.schemas_topic,
            sync_interval_ms: spec.sync_interval_ms,
            secret_keys,
            sealed_secrets: secrets.0.into(),
        }
    }

    /// The spec, the keys of the secrets, and the secrets.
    pub fn into_parts(self) -> (LinkSpec, Vec<String>, SealedSecrets) {
        let spec = LinkSpec {
            name: self.name,
            bootstrap_servers: self.bootstrap_servers,
            properties: self.properties,
            topics: Filter { include: self.included_topics, exclude: self.excluded_topics },
            groups: Filter { include: self.included_groups, exclude: self.excluded_groups },
            prefix: self.prefix,
            throttle_bytes_per_second: self.throttle_bytes_per_second,
            sync_acls: self.sync_acls,
            schemas_topic: self.schemas_topic,
            sync_interval_ms: self.sync_interval_ms,
        };
        (spec, self.secret_keys, SealedSecrets(Bytes::from(self.sealed_secrets)))
    }
}

/// Allocates a link ID. It outlasts the link, so that no ID is used twice.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct LastLinkIdRecord {
    #[prost(uint64, tag = "1")]
    pub link_id: u64,
}

/// Makes a topic a mirror, and discards any earlier mirror state of it. A
/// [`MirrorPartitionsRecord`] with all its partitions follows in the same entry.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct MirrorTopicRecord {
    #[prost(message, required, tag = "1")]
    pub topic_id: Uuid,
    #[prost(uint64, tag = "2")]
    pub link_id: u64,
    #[prost(string, tag = "3")]
    pub source_cluster_id: String,
    #[prost(string, tag = "4")]
    pub source_name: String,
    #[prost(message, required, tag = "5")]
    pub source_topic_id: Uuid,
}

impl MirrorTopicRecord {
    pub(super) fn new(mirror: &MirrorTopic) -> Self {
        Self {
            topic_id: mirror.id.into(),
            link_id: mirror.link.0,
            source_cluster_id: mirror.source_cluster_id.clone(),
            source_name: mirror.source_name.to_string(),
            source_topic_id: mirror.source_id.into(),
        }
    }
}

/// Sets the mirror state of some partitions of one topic. New partitions are in ascending order.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct MirrorPartitionsRecord {
    #[prost(message, required, tag = "1")]
    pub(super) topic_id: Uuid,
    #[prost(message, repeated, tag = "2")]
    partitions: Vec<PartitionState>,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
struct PartitionState {
    #[prost(int32, tag = "1")]
    partition_id: i32,
    #[prost(int32, tag = "2")]
    since_epoch: i32,
    /// Set in [`Phase::Stopping`].
    #[prost(int32, optional, tag = "3")]
    stop_epoch: Option<i32>,
    /// Set in [`Phase::Writable`], to which the next two fields belong.
    #[prost(int32, optional, tag = "4")]
    writable_epoch: Option<i32>,
    #[prost(int64, tag = "5")]
    copied_end: i64,
    #[prost(uint32, tag = "6")]
    aborted_transactions: u32,
    /// Set if there is a [`Truncation`].
    #[prost(int32, optional, tag = "7")]
    truncation_epoch: Option<i32>,
    #[prost(int64, tag = "8")]
    truncation_offset: i64,
}

impl MirrorPartitionsRecord {
    pub fn new(
        topic: TopicId,
        partitions: impl IntoIterator<Item = (PartitionIndex, MirrorPartition)>,
    ) -> Self {
        let encode = |(index, partition): (PartitionIndex, MirrorPartition)| {
            let mut state = PartitionState {
                partition_id: index.0,
                since_epoch: partition.since_epoch.0,
                truncation_epoch: partition.truncation.map(|truncation| truncation.epoch.0),
                truncation_offset: partition.truncation.map_or(0, |truncation| truncation.offset.0),
                ..PartitionState::default()
            };
            match partition.phase {
                Phase::Copying => {}
                Phase::Stopping { stop_epoch } => state.stop_epoch = Some(stop_epoch.0),
                Phase::Writable { writable_epoch, copied_end, aborted_transactions } => {
                    state.writable_epoch = Some(writable_epoch.0);
                    state.copied_end = copied_end.0;
                    state.aborted_transactions = aborted_transactions;
                }
            }
            state
        };
        Self { topic_id: topic.into(), partitions: partitions.into_iter().map(encode).collect() }
    }

    pub(super) fn partitions(&self) -> impl Iterator<Item = (PartitionIndex, MirrorPartition)> {
        self.partitions.iter().map(|state| {
            let phase = match (state.writable_epoch, state.stop_epoch) {
                (Some(epoch), _) => Phase::Writable {
                    writable_epoch: LeaderEpoch(epoch),
                    copied_end: Offset(state.copied_end),
                    aborted_transactions: state.aborted_transactions,
                },
                (None, Some(epoch)) => Phase::Stopping { stop_epoch: LeaderEpoch(epoch) },
                (None, None) => Phase::Copying,
            };
            let truncation = state.truncation_epoch.map(|epoch| Truncation {
                offset: Offset(state.truncation_offset),
                epoch: LeaderEpoch(epoch),
            });
            let since_epoch = LeaderEpoch(state.since_epoch);
            (PartitionIndex(state.partition_id), MirrorPartition { since_epoch, phase, truncation })
        })
    }
}

/// Records that a link created an ACL. The ownership ends when the ACL or the link is deleted.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct LinkAclRecord {
    #[prost(uint64, tag = "1")]
    pub(super) link_id: u64,
    #[prost(message, required, tag = "2")]
    pub(super) acl: AccessControlEntryRecord,
}

impl LinkAclRecord {
    pub fn new(link: LinkId, acl: &Acl) -> Self {
        Self { link_id: link.0, acl: AccessControlEntryRecord::new(acl, false) }
    }
}
