//! The records of share groups as JSON. See [`crate::group::inspect`].

use serde_json::{Value, json};

use super::{partitions::Partitions, state::Change};
use crate::{
    coordinator::{Record, ReplayError},
    group::{
        assignor::Assignment,
        inspect::{Key, Text, to_json},
    },
};

/// `None` for other types of records.
pub(crate) fn key(record: &Record) -> Result<Option<Key>, ReplayError> {
    let Some((group, change)) = Change::decode(record)? else { return Ok(None) };
    let (kind, member_id) = match change {
        Change::GroupEpoch(_) => ("share_group_metadata", None),
        Change::TargetEpoch(_) => ("share_group_target_assignment_metadata", None),
        Change::Detail(_) => ("share_group_state_partition_metadata", None),
        Change::Member(id, _) => ("share_group_member_metadata", Some(id)),
        Change::Target(id, _) => ("share_group_target_assignment_member", Some(id)),
        Change::Current(id, _) => ("share_group_current_member_assignment", Some(id)),
    };
    Ok(Some(Key { member_id: member_id.map(Text), ..Key::new(group, kind) }))
}

/// `None` for tombstones and for other types of records.
pub(crate) fn value(record: &Record, version: i16) -> Result<Option<String>, ReplayError> {
    let Some((_, change)) = Change::decode(record)? else { return Ok(None) };
    let value = match change {
        Change::GroupEpoch(group) => {
            group.map(|it| json!({"epoch": it.epoch, "metadata_hash": it.inputs}))
        }
        Change::TargetEpoch(target) => target.map(
            |it| json!({"assignment_epoch": it.epoch, "assignment_timestamp_ms": it.timestamp_ms}),
        ),
        Change::Detail(listed) => listed.as_ref().map(partitions),
        Change::Member(_, member) => member.map(|it| {
            json!({
                "client_id": *it.client_id,
                "client_host": *it.client_host,
                "rack_id": it.rack.as_deref(),
                "subscribed_topics": it.topics.iter().map(|name| &**name).collect::<Vec<_>>(),
            })
        }),
        Change::Target(_, target) => target.map(|it| json!({"assigned": assigned(&it)})),
        Change::Current(_, current) => current.map(|it| {
            json!({
                "member_epoch": it.epoch,
                "previous_member_epoch": it.previous_epoch,
                "assigned": assigned(&it.assigned),
            })
        }),
    };
    Ok(value.map(|value| to_json(version, value)))
}

fn assigned(assignment: &Assignment) -> Value {
    let topics = assignment.iter();
    topics.map(|(id, indexes)| json!({"topic_id": id.to_string(), "partitions": indexes})).collect()
}

fn partitions(partitions: &Partitions) -> Value {
    let topics = partitions.topics.iter().map(|(id, topic)| {
        let initializing = topic.initializing.iter();
        let initializing =
            initializing.map(|(index, offset)| json!({"partition": index, "start_offset": offset}));
        json!({
            "topic": *topic.name,
            "topic_id": id.to_string(),
            "initialized": topic.initialized,
            "initializing": initializing.collect::<Value>(),
        })
    });
    let deleting = partitions.deleting.iter();
    let deleting = deleting.map(|(id, it)| json!({"topic": *it.name, "topic_id": id.to_string()}));
    json!({
        "state_epoch": partitions.state_epoch,
        "topics": topics.collect::<Value>(),
        "deleting": deleting.collect::<Value>(),
    })
}
