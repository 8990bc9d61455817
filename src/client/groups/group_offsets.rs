//! Lag, offset resets and batched reads of groups, for the CLI and the console. Not a stable API.
//!
//! Each function whose name ends in `_at` sends one request to one node, without retries, so that
//! its caller can report partial results while another node is offline.

use std::collections::BTreeMap;

use kafka_protocol::{
    messages::{
        ApiKey, ConsumerGroupDescribeRequest, DescribeGroupsRequest, GroupId, OffsetFetchRequest,
        offset_fetch_request::OffsetFetchRequestGroup,
    },
    protocol::VersionRange,
};

use super::consumer_groups;
use crate::{
    Client, ClientError, Committed, GroupMember, Lane, OffsetSpec, Partition, Target, groups,
    network::codec::text,
};

/// An offset for each partition.
pub type Offsets = BTreeMap<Partition, i64>;

/// The records that a group has yet to consume. Those below the log start offset do not count,
/// because they can no longer be consumed.
#[must_use]
pub fn lag(committed: i64, log_start_offset: Option<i64>, end_offset: i64) -> i64 {
    end_offset.saturating_sub(committed.max(log_start_offset.unwrap_or(0))).max(0)
}

/// Where a reset moves a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResetTarget {
    Earliest,
    Latest,
    /// The committed offset, or the end of a partition without one.
    Current,
    Offset(i64),
    /// This many records after [`ResetTarget::Current`].
    Shift(i64),
    /// The first record at or after this time in epoch milliseconds, or else the end.
    Timestamp(i64),
}

/// The result of a reset in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResetOffset {
    pub offset: i64,
    pub log_start_offset: i64,
    pub end_offset: i64,
    /// Whether the requested offset is outside the log, so that `offset` is the nearest one inside.
    pub is_clamped: bool,
}

/// The offsets that `target` means in `partitions`. Commits nothing.
///
/// # Errors
/// As [`Client::list_offsets`].
pub async fn plan_reset(
    client: &Client,
    target: ResetTarget,
    partitions: &[Partition],
    committed: &BTreeMap<Partition, Committed>,
) -> Result<BTreeMap<Partition, ResetOffset>, ClientError> {
    let starts = client.list_offsets(&specs(partitions, OffsetSpec::Earliest)).await?;
    let ends = client.list_offsets(&specs(partitions, OffsetSpec::Latest)).await?;
    let timed = match target {
        ResetTarget::Timestamp(ms) => {
            client.list_offsets(&specs(partitions, OffsetSpec::Timestamp(ms))).await?
        }
        _ => BTreeMap::new(),
    };
    let plan = partitions.iter().map(|partition| {
        let log_start_offset = starts.get(partition).copied().flatten().unwrap_or(0);
        let end_offset = ends.get(partition).copied().flatten().unwrap_or(0).max(log_start_offset);
        let current = committed.get(partition).map_or(end_offset, |committed| committed.offset);
        let requested = match target {
            ResetTarget::Earliest => log_start_offset,
            ResetTarget::Latest => end_offset,
            ResetTarget::Current => current,
            ResetTarget::Offset(offset) => offset,
            ResetTarget::Shift(count) => current.saturating_add(count),
            ResetTarget::Timestamp(_) => {
                timed.get(partition).copied().flatten().unwrap_or(end_offset)
            }
        };
        let offset = requested.clamp(log_start_offset, end_offset);
        let is_clamped = offset != requested;
        (partition.clone(), ResetOffset { offset, log_start_offset, end_offset, is_clamped })
    });
    Ok(plan.collect())
}

fn specs(partitions: &[Partition], spec: OffsetSpec) -> Vec<(Partition, OffsetSpec)> {
    partitions.iter().map(|partition| (partition.clone(), spec)).collect()
}

/// The offsets that `spec` means in `partitions`. Omits a partition that has an error.
///
/// # Errors
/// If `leader` is unreachable.
pub async fn offsets_at(
    client: &Client,
    leader: i32,
    partitions: &[Partition],
    spec: OffsetSpec,
) -> Result<Offsets, ClientError> {
    let found = client.ask_offsets(leader, specs(partitions, spec), false).await?;
    Ok(found.into_iter().filter_map(|(partition, it)| Some((partition, it.ok()??))).collect())
}

/// The committed offsets of `groups`, by group ID. Omits a group that has an error.
///
/// # Errors
/// If `coordinator` is unreachable.
pub async fn committed_at(
    client: &Client,
    coordinator: i32,
    groups: &[String],
) -> Result<BTreeMap<String, Offsets>, ClientError> {
    let wanted = group_ids(groups)
        .into_iter()
        .map(|id| OffsetFetchRequestGroup::default().with_group_id(id).with_topics(None));
    let request = OffsetFetchRequest::default().with_groups(wanted.collect());
    // Version 8 added batches. Version 10 identifies topics only by ID.
    let versions = VersionRange { min: 8, max: 9 };
    let response = client
        .call_versioned::<OffsetFetchRequest, OffsetFetchRequest>(
            Target::Node(coordinator),
            Lane::GENERAL,
            versions,
            |_| Ok(request),
        )
        .await?;
    let mut found = BTreeMap::new();
    for group in response.groups.iter().filter(|group| group.error_code == 0) {
        let offsets = group.topics.iter().flat_map(|topic| {
            let name: std::sync::Arc<str> = topic.name.as_str().into();
            let committed = topic.partitions.iter().filter(|it| it.committed_offset >= 0);
            committed.map(move |it| {
                (Partition::new(name.clone(), it.partition_index), it.committed_offset)
            })
        });
        found.insert(group.group_id.to_string(), offsets.collect());
    }
    Ok(found)
}

/// The members of classic `groups`, by group ID. Omits a group that has an error.
///
/// # Errors
/// If `coordinator` is unreachable.
pub async fn classic_members_at(
    client: &Client,
    coordinator: i32,
    groups: &[String],
) -> Result<BTreeMap<String, Vec<GroupMember>>, ClientError> {
    let request = DescribeGroupsRequest::default().with_groups(group_ids(groups));
    let response = client.call(Target::Node(coordinator), Lane::GENERAL, &request).await?;
    let found = response.groups.into_iter().filter(|group| group.error_code == 0);
    let found = found.map(|group| groups::description(group, coordinator));
    Ok(found.map(|group| (group.group, group.members)).collect())
}

/// Like [`classic_members_at`], for groups that use the consumer protocol (KIP-848).
///
/// # Errors
/// If `coordinator` is unreachable.
pub async fn consumer_members_at(
    client: &Client,
    coordinator: i32,
    groups: &[String],
) -> Result<BTreeMap<String, Vec<GroupMember>>, ClientError> {
    let request = ConsumerGroupDescribeRequest::default().with_group_ids(group_ids(groups));
    let response = client.call(Target::Node(coordinator), Lane::GENERAL, &request).await?;
    let found = response.groups.iter().filter(|group| group.error_code == 0).map(|group| {
        let members = group.members.iter().map(|it| consumer_groups::member(it).member);
        (group.group_id.to_string(), members.collect())
    });
    Ok(found.collect())
}

/// Converts the error code in a response from `node`.
///
/// # Errors
/// Unless `code` is 0.
pub fn check_node(api: ApiKey, code: i16, node: i32) -> Result<(), ClientError> {
    ClientError::check(api, code, None, || format!("broker {node}"))
}

/// Removes a group's committed offsets of `partitions`.
///
/// # Errors
/// If the group does not exist, or a member subscribes to one of the topics.
pub async fn delete_offsets(
    client: &Client,
    group: &str,
    partitions: &[Partition],
) -> Result<(), ClientError> {
    use kafka_protocol::messages::{
        OffsetDeleteRequest, TopicName,
        offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic},
    };
    let topics = crate::offsets::by_topic(partitions.iter().map(|it| (it.clone(), ())));
    let topics = topics.into_iter().map(|(topic, partitions)| {
        let partitions = (partitions.into_iter())
            .map(|(index, ())| OffsetDeleteRequestPartition::default().with_partition_index(index));
        OffsetDeleteRequestTopic::default()
            .with_name(TopicName(text(&topic)))
            .with_partitions(partitions.collect())
    });
    let request = OffsetDeleteRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(topics.collect());
    crate::retrying!(client, client.deadline(), async {
        let node = client.coordinator(group).await?;
        let response = client.call(Target::Node(node), Lane::GENERAL, &request).await?;
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        let mut codes = partitions.map(|it| it.error_code).chain([response.error_code]);
        codes.try_for_each(|code| {
            ClientError::check(ApiKey::OffsetDelete, code, None, || group.to_owned())
        })
    })
}

pub(crate) fn group_ids(groups: &[String]) -> Vec<GroupId> {
    groups.iter().map(|group| GroupId(text(group))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_excludes_deleted_records_and_is_never_negative() {
        assert_eq!(lag(3, Some(0), 10), 7);
        assert_eq!(lag(3, None, 10), 7);
        assert_eq!(lag(3, Some(8), 10), 2);
        assert_eq!(lag(12, Some(0), 10), 0);
    }
}
