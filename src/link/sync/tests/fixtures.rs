//! Builders for the tests of this module.

use std::sync::Arc;

use ottla_client::{ClusterView, GroupListing, PartitionView, TopicView};
use ottla_core::{
    base::{LeaderEpoch, TopicId, random_uuid},
    link::{Filter, LinkId, MirrorPartition, MirrorState, MirrorTopic, Phase},
    security::{
        Operation, Principal, ResourceType,
        acl::{Acl, PatternType, Permission, WILDCARD},
    },
};

pub(crate) fn filter(include: &[&str], exclude: &[&str]) -> Filter {
    let owned = |patterns: &[&str]| patterns.iter().map(|it| (*it).to_owned()).collect();
    Filter { include: owned(include), exclude: owned(exclude) }
}

/// The same ID for the same name.
pub(crate) fn topic_id(name: &str) -> TopicId {
    let hash = name.bytes().fold(1_u128, |hash, byte| hash.wrapping_mul(131) ^ u128::from(byte));
    TopicId(random_uuid(hash.to_be_bytes()))
}

pub(crate) fn view(topics: &[&str], partitions: i32) -> ClusterView {
    let partition = |partition| PartitionView {
        partition,
        leader: 1,
        leader_epoch: 0,
        replicas: vec![1],
        isr: vec![1],
        offline: Vec::new(),
    };
    let topics = topics.iter().map(|name| {
        let partitions = (0..partitions).map(partition).collect();
        let topic =
            TopicView { name: (*name).into(), id: topic_id(name), internal: false, partitions };
        ((*name).into(), Arc::new(topic))
    });
    ClusterView { topics: topics.collect(), ..ClusterView::default() }
}

pub(crate) fn mirror(name: &str, partitions: usize) -> MirrorTopic {
    let partition =
        MirrorPartition { since_epoch: LeaderEpoch(0), phase: Phase::Copying, truncation: None };
    MirrorTopic {
        id: topic_id(&format!("local {name}")),
        name: name.into(),
        link: LinkId(1),
        source_cluster_id: "source".to_owned(),
        source_name: name.into(),
        source_id: topic_id(name),
        state: MirrorState::Mirroring,
        partitions: vec![partition; partitions],
    }
}

pub(crate) fn group(id: &str, state: &str) -> GroupListing {
    GroupListing {
        group: id.to_owned(),
        protocol_type: "consumer".to_owned(),
        state: state.to_owned(),
        kind: "classic".to_owned(),
        coordinator: 1,
    }
}

/// Parses `+t:app*`: allow (or `-`, deny) on the topics (or `g`, groups) with the prefix `app`.
pub(crate) fn acl(text: &str) -> Acl {
    let name = &text[3..];
    let start = name.strip_suffix('*').filter(|start| !start.is_empty());
    Acl {
        resource_type: if &text[1..2] == "t" { ResourceType::Topic } else { ResourceType::Group },
        pattern_type: if start.is_some() { PatternType::Prefixed } else { PatternType::Literal },
        resource_name: start.unwrap_or(name).into(),
        principal: Principal::user("alice"),
        hosts: WILDCARD.parse().unwrap(),
        operation: Operation::Read,
        permission: if text.starts_with('+') { Permission::Allow } else { Permission::Deny },
    }
}
