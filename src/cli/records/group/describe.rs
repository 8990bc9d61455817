//! `group describe`.

use std::collections::BTreeSet;

use ottla_client::{
    Client, WireError,
    group_types::{self, GroupDetails, GroupType},
    streams_groups::StreamsGroup,
};
use serde::Serialize;

use super::{
    members::Details,
    progress::{Gaps, Progress},
};
use crate::common::{
    failure::Failure,
    output::{Out, or_dash, warn},
};

#[derive(Serialize)]
struct Described {
    group: String,
    state: String,
    kind: &'static str,
    assignor: String,
    coordinator: i32,
    members: usize,
    /// `None` for a classic group, like the assignment epoch.
    group_epoch: Option<i32>,
    assignment_epoch: Option<i32>,
    total_lag: Option<i64>,
    partitions: Progress,
    #[serde(flatten)]
    details: Option<Details>,
}

pub(super) async fn run(groups: &[String], client: &Client, out: &mut Out) -> Result<(), Failure> {
    let (mut all, mut gaps) = (Vec::new(), Gaps::default());
    for group in groups {
        let (summary, details) = group_types::describe(client, group).await?;
        if let GroupDetails::Streams(streams) = &details
            && summary.state == "NotReady"
        {
            warn_not_ready(group, streams, client).await;
        }
        let is_share = details.group_type() == GroupType::Share;
        let partitions =
            Progress::read(group, is_share, &summary.members, client, &mut gaps).await?;
        let (group_epoch, assignment_epoch) = epochs(&details).unzip();
        all.push(Described {
            group: summary.group,
            state: summary.state,
            kind: details.group_type().name(),
            assignor: summary.assignor,
            coordinator: summary.coordinator,
            members: summary.members.len(),
            group_epoch,
            assignment_epoch,
            total_lag: partitions.total_lag(),
            partitions,
            details: Details::of(details),
        });
    }
    if out.is_json() {
        out.json(&all)?;
    } else {
        all.iter().try_for_each(|group| print(group, out))?;
    }
    gaps.check()
}

/// Only heartbeats return the cause, so this shows what it usually follows from: the source topics.
async fn warn_not_ready(group: &str, streams: &StreamsGroup, client: &Client) {
    let sources = streams.subtopologies.iter().flat_map(|it| &it.source_topics);
    let mut shown = Vec::new();
    for name in BTreeSet::from_iter(sources) {
        shown.push(match client.topic(name).await {
            Ok(topic) => format!("{name} has {} partition(s)", topic.partitions.len()),
            Err(error) if error.wire() == Some(WireError::UnknownTopicOrPartition) => {
                format!("{name} is missing")
            }
            Err(error) => error.to_string(),
        });
    }
    warn(&format!(
        "group {group} has no tasks, because a topic is missing or partition counts do not match \
         (source topics: {}); the application's log has the cause",
        shown.join(", ")
    ));
}

/// The group epoch and the assignment epoch.
const fn epochs(details: &GroupDetails) -> Option<(i32, i32)> {
    match details {
        GroupDetails::Consumer(group) => Some((group.group_epoch, group.assignment_epoch)),
        GroupDetails::Share(group) => Some((group.group_epoch, group.assignment_epoch)),
        GroupDetails::Streams(group) => Some((group.group_epoch, group.assignment_epoch)),
        _ => None,
    }
}

fn print(group: &Described, out: &mut Out) -> Result<(), Failure> {
    let assignor = if group.assignor.is_empty() { "-" } else { &group.assignor };
    out.note(&format!(
        "Group {}  state {}  members {}  assignor {assignor}  coordinator {}  type {}  total lag {}",
        group.group,
        group.state,
        group.members,
        group.coordinator,
        group.kind,
        or_dash(group.total_lag)
    ))?;
    group.partitions.print(out)?;
    group.details.as_ref().map_or(Ok(()), |details| details.print(out))
}
