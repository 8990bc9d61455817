//! Stops a sink at records that were deleted before it read them, until a user accepts their loss.

use std::ops::Range;

use ottla_client::{Client, OffsetSpec, Partition};
use ottla_connect_api::{Report, Result};
use ottla_core::base::TopicId;
use ottla_service::topic_log::client_error;

use super::{inputs::TopicIds, progress::Progress};

/// The most partitions in a problem's message.
const MAX_LISTED: usize = 50;

/// Offsets of one partition that its log no longer has.
pub(super) type Gap = (Partition, Range<i64>);

fn key(topic: &str) -> String {
    format!("expired {topic}")
}

/// It leaves out the end, which retention keeps moving while the task is stopped.
fn identity((partition, offsets): &Gap, topics: &TopicIds) -> String {
    let id = topics.get(&partition.topic).unwrap_or(&TopicId::NONE);
    format!("{id} {} {}", partition.partition, offsets.start)
}

pub(super) fn is_accepted(report: &Report, gap: &Gap, topics: &TopicIds) -> bool {
    report.is_accepted(&key(&gap.0.topic), &identity(gap, topics))
}

/// Withdraws the problem of a topic's expired offsets, because a repair supersedes them.
pub(super) fn resolve_expired(report: &Report, topic: &str) {
    report.resolve_past_problem(&key(topic));
}

/// Returns `first` and the gaps of the task's other partitions, so that one acceptance covers all.
pub(super) async fn find_all(client: &Client, progress: &Progress, first: Gap) -> Result<Vec<Gap>> {
    let others = progress.partitions().into_iter().filter(|partition| *partition != first.0);
    let specs = Vec::from_iter(others.map(|partition| (partition, OffsetSpec::Earliest)));
    let starts = client.list_offsets(&specs).await;
    let starts = starts.map_err(|error| client_error(&error).context("cannot find log starts"))?;
    let gaps = starts.into_iter().filter_map(|(partition, start)| {
        let offsets = progress.gap(&partition, start?)?;
        (!progress.is_committed(&partition, offsets.end)).then_some((partition, offsets))
    });
    let mut gaps = Vec::from_iter(gaps.chain([first]));
    gaps.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(gaps)
}

/// Raises a problem for each topic of `gaps`, which are sorted. Fails unless all are accepted.
pub(super) fn stop_at_expired(report: &Report, gaps: &[Gap], topics: &TopicIds) -> Result<()> {
    let mut outcome = Ok(());
    for gaps in gaps.chunk_by(|a, b| a.0.topic == b.0.topic) {
        let topic = &gaps[0].0.topic;
        let count: i64 = gaps.iter().map(|(_, offsets)| offsets.end - offsets.start).sum();
        let mut listed =
            Vec::from_iter(gaps.iter().take(MAX_LISTED).map(|(partition, offsets)| {
                format!(
                    "{} (offsets {} to {})",
                    partition.partition,
                    offsets.start,
                    offsets.end - 1
                )
            }));
        if gaps.len() > MAX_LISTED {
            listed.push(format!("and {} more", gaps.len() - MAX_LISTED));
        }
        let message = format!(
            "in topic '{topic}', {count} offset(s) were deleted before the sink read them, so its \
             destination lacks their records. Raise the topic's retention, and send that data again. \
             Partitions: {}",
            listed.join(", ")
        );
        let identities = Vec::from_iter(gaps.iter().map(|gap| identity(gap, topics)));
        outcome = outcome.and(report.stop_at_gaps(&key(topic), &identities, message));
    }
    outcome
}

fn recreated_key(topic: &str) -> String {
    format!("recreated {topic}")
}

/// The key of a deleted topic's problem, for a sink that replaces tables.
pub(super) fn deleted_key(topic: &str) -> String {
    format!("deleted {topic}")
}

/// Whether the topic was created again, and neither a user nor a repair has let the sink read it.
pub(super) fn is_recreated(report: &Report, topic: &str) -> bool {
    report.is_stopped_at(&recreated_key(topic))
}

/// Withdraws the problems of a topic's deletion, because a repair supersedes the old topic's records.
pub(super) fn resolve_deleted(report: &Report, topic: &str) {
    report.resolve_past_problem(&recreated_key(topic));
    report.resolve_past_problem(&deleted_key(topic));
}

/// Raises a problem for each of the `recreated` topics. Fails unless all are accepted.
pub(super) fn stop_at_recreated<'a>(
    report: &Report,
    recreated: impl IntoIterator<Item = &'a str>,
    topics: &TopicIds,
) -> Result<()> {
    let mut outcome = Ok(());
    for topic in recreated {
        let new_id = topics.get(topic).unwrap_or(&TopicId::NONE).to_string();
        let message = format!(
            "topic '{topic}' was deleted and created again, so any records of the old one that the \
             sink had not stored are missing. The sink will read the new one from its start, and keys \
             that are made from offsets can replace those of the old one"
        );
        outcome = outcome.and(report.stop_at_gaps(&recreated_key(topic), &[new_id], message));
    }
    outcome
}
