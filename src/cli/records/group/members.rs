//! The members of a share group or a Streams group, and a Streams group's topology.
//!
//! Clients choose most of these names, so tables escape their control characters.

use std::collections::BTreeMap;

use ottla_client::{
    GroupMember,
    group_types::GroupDetails,
    share_groups,
    streams_groups::{self, StreamsGroup, Task},
};
use serde::Serialize;

use crate::common::{
    failure::Failure,
    output::{Out, or_dash},
};

/// The JSON fields that only one type of group has.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum Details {
    Share { member_details: Vec<ShareMember> },
    Streams { member_details: Vec<StreamsMember>, topology: Option<Topology> },
}

#[derive(Serialize)]
struct Identity {
    member: String,
    client_id: String,
    host: String,
    rack: Option<String>,
    epoch: i32,
}

#[derive(Serialize)]
pub(super) struct ShareMember {
    #[serde(flatten)]
    identity: Identity,
    topics: Vec<String>,
    /// Partition numbers by topic.
    assignment: BTreeMap<String, Vec<i32>>,
}

#[derive(Serialize)]
pub(super) struct StreamsMember {
    #[serde(flatten)]
    identity: Identity,
    instance: Option<String>,
    process_id: String,
    endpoint: Option<String>,
    client_tags: BTreeMap<String, String>,
    topology_epoch: i32,
    tasks: Tasks,
    target_tasks: Tasks,
}

#[derive(Serialize, PartialEq)]
struct Tasks {
    active: Vec<String>,
    standby: Vec<String>,
    warmup: Vec<String>,
}

#[derive(Serialize)]
pub(super) struct Topology {
    epoch: i32,
    subtopologies: Vec<Subtopology>,
}

#[derive(Serialize)]
struct Subtopology {
    id: String,
    source_topics: Vec<String>,
    repartition_source_topics: Vec<String>,
    repartition_sink_topics: Vec<String>,
    changelog_topics: Vec<String>,
}

impl Details {
    pub(super) fn of(details: GroupDetails) -> Option<Self> {
        match details {
            GroupDetails::Share(group) => {
                let member_details = group.members.into_iter().map(share_member).collect();
                Some(Self::Share { member_details })
            }
            GroupDetails::Streams(StreamsGroup {
                members, topology_epoch, subtopologies, ..
            }) => {
                let subtopologies = subtopologies.into_iter().map(subtopology).collect();
                Some(Self::Streams {
                    member_details: members.into_iter().map(streams_member).collect(),
                    topology: topology_epoch.map(|epoch| Topology { epoch, subtopologies }),
                })
            }
            _ => None,
        }
    }

    pub(super) fn print(&self, out: &mut Out) -> Result<(), Failure> {
        match self {
            Self::Share { member_details } => {
                table(member_details, ["member", "client", "host", "assignment"], out, |row| {
                    let Identity { member, client_id, host, .. } = &row.identity;
                    let topics = row.assignment.iter().map(|(topic, numbers)| {
                        let numbers: Vec<_> = numbers.iter().map(i32::to_string).collect();
                        format!("{topic}:{}", numbers.join(","))
                    });
                    let assignment = topics.collect::<Vec<_>>().join(" ");
                    [member.clone(), client_id.clone(), host.clone(), assignment]
                })
            }
            Self::Streams { member_details, topology } => {
                print_streams_members(member_details, out)?;
                let subtopologies = topology.as_ref().map_or(&[][..], |it| &it.subtopologies);
                let columns = ["subtopology", "sources", "repartitions to", "changelogs"];
                table(subtopologies, columns, out, |row| {
                    let sources = [&row.source_topics[..], &row.repartition_source_topics].concat();
                    let (sinks, changelogs) = (&row.repartition_sink_topics, &row.changelog_topics);
                    [row.id.clone(), sources.join(","), sinks.join(","), changelogs.join(",")]
                })
            }
        }
    }
}

fn print_streams_members(members: &[StreamsMember], out: &mut Out) -> Result<(), Failure> {
    let columns = ["member", "process", "host", "endpoint", "active", "standby"];
    table(members, columns, out, |row| {
        let Tasks { active, standby, warmup } = &row.tasks;
        [
            row.identity.member.clone(),
            row.process_id.clone(),
            row.identity.host.clone(),
            or_dash(row.endpoint.as_ref()),
            active.join(","),
            [&standby[..], warmup].concat().join(","),
        ]
    })?;
    match members.iter().filter(|member| member.tasks != member.target_tasks).count() {
        0 => Ok(()),
        count => out.note(&format!("{count} member(s) do not have their target tasks yet.")),
    }
}

/// Prints a table after an empty line, unless it has no rows.
fn table<T: Serialize, const N: usize>(
    rows: &[T],
    columns: [&str; N],
    out: &mut Out,
    cells: impl Fn(&T) -> [String; N],
) -> Result<(), Failure> {
    if rows.is_empty() {
        return Ok(());
    }
    out.note("")?;
    let shown = |cell: String| if cell.is_empty() { "-".to_owned() } else { cell };
    out.rows(rows, &columns, |row| cells(row).map(shown).into())
}

fn identity(member: GroupMember, rack: Option<String>, epoch: i32) -> Identity {
    Identity { member: member.member, client_id: member.client_id, host: member.host, rack, epoch }
}

fn share_member(found: share_groups::ShareMember) -> ShareMember {
    let mut assignment = BTreeMap::<_, Vec<_>>::new();
    for partition in found.member.assignment.iter().flatten() {
        assignment.entry(partition.topic.to_string()).or_default().push(partition.partition);
    }
    let identity = identity(found.member, found.rack, found.epoch);
    ShareMember { identity, topics: found.topics, assignment }
}

fn streams_member(found: streams_groups::StreamsMember) -> StreamsMember {
    let names = |tasks: &[Task]| tasks.iter().map(Task::to_string).collect();
    let tasks = |tasks: &streams_groups::Tasks| Tasks {
        active: names(&tasks.active),
        standby: names(&tasks.standby),
        warmup: names(&tasks.warmup),
    };
    StreamsMember {
        instance: found.member.instance.clone(),
        identity: identity(found.member, found.rack, found.epoch),
        process_id: found.process_id,
        endpoint: found.endpoint,
        client_tags: found.client_tags,
        topology_epoch: found.topology_epoch,
        tasks: tasks(&found.tasks),
        target_tasks: tasks(&found.target_tasks),
    }
}

fn subtopology(found: streams_groups::Subtopology) -> Subtopology {
    let names = |topics: Vec<streams_groups::InternalTopic>| {
        topics.into_iter().map(|topic| topic.name).collect()
    };
    Subtopology {
        id: found.id,
        source_topics: found.source_topics,
        repartition_source_topics: names(found.repartition_source_topics),
        repartition_sink_topics: found.repartition_sink_topics,
        changelog_topics: names(found.changelog_topics),
    }
}
