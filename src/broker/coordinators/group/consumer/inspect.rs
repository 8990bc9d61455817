//! The records of consumer groups as JSON. See [`crate::group::inspect`].

use serde::Serialize;

use super::state::{Change, Current, Held, Member, by_topic};
use crate::{
    coordinator::{Record, ReplayError},
    group::{
        assignor::Assignment,
        inspect::{Embedded, Key, Text, to_json},
        managed::Progress,
    },
};

/// `None` for other types of records.
pub(crate) fn key(record: &Record) -> Result<Option<Key>, ReplayError> {
    let Some((group, change)) = Change::decode(record)? else { return Ok(None) };
    let (kind, member_id, regex) = match change {
        Change::GroupEpoch(_) => ("consumer_group_metadata", None, None),
        Change::TargetEpoch(_) => ("consumer_group_target_assignment_metadata", None, None),
        Change::Member(id, _) => ("consumer_group_member_metadata", Some(id), None),
        Change::Target(id, _) => ("consumer_group_target_assignment_member", Some(id), None),
        Change::Current(id, _) => ("consumer_group_current_member_assignment", Some(id), None),
        Change::Detail((regex, _)) => ("consumer_group_regular_expression", None, Some(regex)),
    };
    Ok(Some(Key {
        member_id: member_id.map(Text),
        regex: regex.map(Text),
        ..Key::new(group, kind)
    }))
}

/// `None` for tombstones and for other types of records.
pub(crate) fn value(record: &Record, version: i16) -> Result<Option<String>, ReplayError> {
    let Some((_, change)) = Change::decode(record)? else { return Ok(None) };
    let value = match change {
        Change::GroupEpoch(group) => {
            group.map(|it| Value::GroupEpoch { epoch: it.epoch, metadata_hash: it.inputs })
        }
        Change::TargetEpoch(target) => target.map(|it| Value::TargetEpoch {
            assignment_epoch: it.epoch,
            assignment_timestamp_ms: it.timestamp_ms,
        }),
        Change::Member(_, metadata) => metadata.map(member),
        Change::Target(_, assignment) => assignment.map(target),
        Change::Current(_, assignment) => assignment.as_ref().map(current),
        Change::Detail((_, resolved)) => resolved.map(|it| Value::Regex {
            topics: it.topics.into_iter().map(Text).collect(),
            metadata_version: it.version,
            timestamp_ms: it.timestamp_ms,
        }),
    };
    Ok(value.map(|value| to_json(version, value)))
}

#[derive(Serialize)]
#[serde(untagged)]
enum Value {
    GroupEpoch {
        epoch: i32,
        metadata_hash: i64,
    },
    TargetEpoch {
        assignment_epoch: i32,
        assignment_timestamp_ms: i64,
    },
    Member {
        client_id: Text,
        client_host: Text,
        instance_id: Option<Text>,
        rack_id: Option<Text>,
        subscribed_topics: Vec<Text>,
        subscribed_regex: Option<Text>,
        rebalance_timeout_ms: i32,
        server_assignor: Option<Text>,
        classic_member: Option<Classic>,
    },
    Target {
        assigned: Vec<TopicPartitions>,
    },
    Current {
        member_epoch: i32,
        previous_member_epoch: i32,
        state: &'static str,
        assigned: Vec<TopicPartitions>,
        pending_revocation: Vec<TopicPartitions>,
    },
    Regex {
        topics: Vec<Text>,
        metadata_version: i64,
        timestamp_ms: i64,
    },
}

#[derive(Serialize)]
struct Classic {
    session_timeout_ms: i32,
    protocols: Vec<Protocol>,
}

#[derive(Serialize)]
struct Protocol {
    name: Text,
    subscription: Embedded,
}

#[derive(Serialize)]
struct TopicPartitions {
    topic_id: String,
    partitions: Vec<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    assignment_epochs: Option<Vec<i32>>,
}

fn member(member: Member) -> Value {
    let classic_member = member.classic.map(|classic| {
        let protocols = classic.protocols.into_iter().map(|it| Protocol {
            subscription: Embedded::subscription(&it.metadata),
            name: Text(it.name),
        });
        Classic { session_timeout_ms: classic.session_timeout_ms, protocols: protocols.collect() }
    });
    Value::Member {
        client_id: Text(member.client_id),
        client_host: Text(member.client_host),
        instance_id: member.instance.map(Text),
        rack_id: member.rack.map(Text),
        subscribed_topics: member.topics.iter().cloned().map(Text).collect(),
        subscribed_regex: member.regex.map(Text),
        rebalance_timeout_ms: member.rebalance_timeout_ms,
        server_assignor: member.assignor.map(Text),
        classic_member,
    }
}

fn target(assignment: Assignment) -> Value {
    let topics = assignment.into_iter().map(|(topic, partitions)| TopicPartitions {
        topic_id: topic.to_string(),
        partitions: partitions.into_iter().collect(),
        assignment_epochs: None,
    });
    Value::Target { assigned: topics.collect() }
}

fn current(current: &Current) -> Value {
    Value::Current {
        member_epoch: current.epoch,
        previous_member_epoch: current.previous_epoch,
        state: match current.progress {
            Progress::Stable => "stable",
            Progress::Unrevoked => "unrevoked_partitions",
            Progress::Unreleased => "unreleased_partitions",
        },
        assigned: held(&current.assigned),
        pending_revocation: held(&current.revoking),
    }
}

fn held(held: &Held) -> Vec<TopicPartitions> {
    let topics = by_topic(held).into_iter().map(|(topic, partitions)| TopicPartitions {
        topic_id: topic.to_string(),
        assignment_epochs: Some(partitions.iter().map(|it| held[&(topic, *it)]).collect()),
        partitions: partitions.into_iter().collect(),
    });
    topics.collect()
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, sync::Arc};

    use ottla_core::base::TopicId;
    use ottla_limits::budget::Owner;
    use serde_json::json;
    use uuid::Uuid;

    use super::*;
    use crate::group::{
        Str,
        consumer::state::Resolved,
        inspect_key, inspect_value,
        managed::{GroupEpoch, TargetEpoch},
    };

    #[test]
    fn every_type_of_record_is_shown() {
        let (topic, id) = (TopicId(Uuid::from_u128(1)), "AAAAAAAAAAAAAAAAAAAAAQ");
        let names = BTreeSet::from([Str::from("t")]);
        let metadata = Member { topics: Arc::new(names.clone()), ..Member::default() };
        let assignment = Current {
            epoch: 5,
            previous_epoch: 4,
            progress: Progress::Unrevoked,
            assigned: Held::new(),
            revoking: [((topic, 1), 3)].into(),
        };
        for (change, kind, field, expected) in [
            (
                Change::GroupEpoch(Some(GroupEpoch {
                    epoch: 2,
                    inputs: i64::MIN,
                    owner: Owner(7),
                })),
                "metadata",
                "metadata_hash",
                json!(i64::MIN),
            ),
            (
                Change::TargetEpoch(Some(TargetEpoch { epoch: 2, timestamp_ms: 8 })),
                "target_assignment_metadata",
                "assignment_epoch",
                json!(2),
            ),
            (
                Change::Member("m".into(), Some(metadata)),
                "member_metadata",
                "subscribed_topics",
                json!(["t"]),
            ),
            (
                Change::Target("m".into(), Some([(topic, [0, 1].into())].into())),
                "target_assignment_member",
                "assigned",
                json!([{"topic_id": id, "partitions": [0, 1]}]),
            ),
            (
                Change::Current("m".into(), Some(assignment)),
                "current_member_assignment",
                "pending_revocation",
                json!([{"topic_id": id, "partitions": [1], "assignment_epochs": [3]}]),
            ),
            (
                Change::Detail((
                    "t.*".into(),
                    Some(Resolved { topics: names, version: 1, timestamp_ms: 2 }),
                )),
                "regular_expression",
                "topics",
                json!(["t"]),
            ),
        ] {
            let record = change.encode("g");
            let parse = |json: String| serde_json::from_str::<serde_json::Value>(&json).unwrap();
            let key = parse(inspect_key(&record.key).unwrap());
            assert_eq!(key["type"], format!("consumer_group_{kind}"));
            assert_eq!(key["group"], "g");
            let value = parse(inspect_value(&record.key, &record.value.unwrap()).unwrap());
            assert_eq!((&value[field], &value["version"]), (&expected, &json!(0)), "{kind}");
        }
    }
}
