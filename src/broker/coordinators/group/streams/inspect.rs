//! The records of Streams groups as JSON. See [`crate::group::inspect`].

use ottla_core::protocol::{StrBytes, generated::records::streams_group_topology_value::TopicInfo};
use serde_json::{Map, Value, json};

use super::{
    Progress,
    state::{Change, Current, Held, Member, Role, StoredTopology, Tasks, by_subtopology},
};
use crate::{
    coordinator::{Record, ReplayError},
    group::inspect::{Key, Text, to_json},
};

/// `None` for other types of records.
pub(crate) fn key(record: &Record) -> Result<Option<Key>, ReplayError> {
    let Some((group, change)) = Change::decode(record)? else { return Ok(None) };
    let (kind, member_id) = match change {
        Change::GroupEpoch(_) => ("streams_group_metadata", None),
        Change::TargetEpoch(_) => ("streams_group_target_assignment_metadata", None),
        Change::Detail(_) => ("streams_group_topology", None),
        Change::Member(id, _) => ("streams_group_member_metadata", Some(id)),
        Change::Target(id, _) => ("streams_group_target_assignment_member", Some(id)),
        Change::Current(id, _) => ("streams_group_current_member_assignment", Some(id)),
    };
    Ok(Some(Key { member_id: member_id.map(Text), ..Key::new(group, kind) }))
}

/// `None` for tombstones and for other types of records.
pub(crate) fn value(record: &Record, version: i16) -> Result<Option<String>, ReplayError> {
    let Some((_, change)) = Change::decode(record)? else { return Ok(None) };
    let value = match change {
        Change::GroupEpoch(group) => group.map(|it| {
            json!({
                "epoch": it.epoch,
                "metadata_hash": it.inputs.metadata_hash,
                "validated_topology_epoch": it.inputs.validated_topology_epoch,
                "assignment_configs": object(it.inputs.configs.iter().map(|(k, v)| (&**k, &**v))),
            })
        }),
        Change::TargetEpoch(target) => target.map(
            |it| json!({"assignment_epoch": it.epoch, "assignment_timestamp_ms": it.timestamp_ms}),
        ),
        Change::Detail(stored) => stored.as_ref().map(topology),
        Change::Member(_, metadata) => metadata.as_ref().map(member),
        Change::Target(_, target) => target.as_ref().map(tasks),
        Change::Current(_, assignment) => assignment.as_ref().map(current),
    };
    Ok(value.map(|value| to_json(version, value)))
}

fn object<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> Map<String, Value> {
    pairs.map(|(key, value)| (key.to_owned(), value.into())).collect()
}

fn topology(stored: &StoredTopology) -> Value {
    let names = |names: &[StrBytes]| -> Value { names.iter().map(StrBytes::as_str).collect() };
    let topic = |topic: &TopicInfo| {
        let configs = topic.topic_configs.iter().map(|it| (it.key.as_str(), it.value.as_str()));
        json!({
            "name": topic.name.as_str(),
            "partitions": topic.partitions,
            "replication_factor": topic.replication_factor,
            "configs": object(configs),
        })
    };
    let topics = |topics: &[TopicInfo]| -> Value { topics.iter().map(topic).collect() };
    let subtopologies = stored.topology.subtopologies().iter().map(|it| {
        let groups = it.copartition_groups.iter().map(|group| {
            json!({
                "source_topics": group.source_topics,
                "repartition_source_topics": group.repartition_source_topics,
            })
        });
        json!({
            "subtopology_id": it.subtopology_id.as_str(),
            "source_topics": names(&it.source_topics),
            "repartition_sink_topics": names(&it.repartition_sink_topics),
            "repartition_source_topics": topics(&it.repartition_source_topics),
            "state_changelog_topics": topics(&it.state_changelog_topics),
            "copartition_groups": groups.collect::<Value>(),
        })
    });
    json!({
        "epoch": stored.topology.epoch(),
        "subtopologies": subtopologies.collect::<Value>(),
        "has_description": stored.description.is_some(),
    })
}

fn member(member: &Member) -> Value {
    json!({
        "client_id": &*member.client_id,
        "client_host": &*member.client_host,
        "instance_id": member.instance.as_deref(),
        "rack_id": member.rack.as_deref(),
        "rebalance_timeout_ms": member.rebalance_timeout_ms,
        "topology_epoch": member.topology_epoch,
        "process_id": &*member.process,
        "user_endpoint": member.endpoint.as_ref().map(|(host, port)| format!("{host}:{port}")),
        "client_tags": object(member.tags.iter().map(|(key, value)| (&**key, &**value))),
    })
}

fn tasks(tasks: &Tasks) -> Value {
    let list = |role| -> Value {
        let lists = by_subtopology(tasks, role).into_iter();
        lists.map(|(id, it)| json!({"subtopology_id": &**id, "partitions": it})).collect()
    };
    json!({"active": list(Role::Active), "standby": list(Role::Standby)})
}

fn current(current: &Current) -> Value {
    let held = |held: &Held| {
        let mut value = tasks(&held.keys().cloned().collect());
        let epochs = held.iter().filter(|((role, _), _)| *role == Role::Active);
        value["assignment_epochs"] = epochs.map(|(_, epoch)| *epoch).collect();
        value
    };
    let state = match current.progress {
        Progress::Stable => "stable",
        Progress::Unrevoked => "unrevoked_tasks",
        Progress::Unreleased => "unreleased_tasks",
    };
    json!({
        "member_epoch": current.epoch,
        "previous_member_epoch": current.previous_epoch,
        "state": state,
        "assigned": held(&current.assigned),
        "pending_revocation": held(&current.revoking),
    })
}
