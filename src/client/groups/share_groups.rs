//! Administration of share groups (KIP-932). Not a stable API.
//!
//! A function whose name ends in `_at` sends one request to one node, without retries. A cluster
//! without share groups causes [`ClientError::FeatureDisabled`]. [`Client::delete_groups`] deletes
//! groups of every type.

use std::{collections::BTreeMap, sync::Arc};

use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, ApiKey, DeleteShareGroupOffsetsRequest, GroupId,
    ShareGroupDescribeRequest, TopicName,
    alter_share_group_offsets_request::{
        AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
    },
    delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic,
    describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup,
    share_group_describe_response::{DescribedGroup, Member},
};
use tokio::time::Instant;

use super::group_offsets::{Offsets, group_ids};
use crate::{
    Client, ClientError, GroupDescription, GroupMember, Lane, Partition, Target,
    admin::words,
    bulk::{Each, GROUPS_PER_REQUEST, Groups, at_coordinator, at_coordinators, match_results},
    network::codec::text,
    offsets::by_topic,
    protocol::generated::{
        DescribeShareGroupOffsetsRequest,
        describe_share_group_offsets_response::DescribeShareGroupOffsetsResponseGroup,
    },
    retrying,
};

/// The feature that enables share groups.
pub const FEATURE: &str = "share.version";

/// A share group and its members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareGroup {
    pub group: String,
    /// `Empty` or `Stable`.
    pub state: String,
    pub group_epoch: i32,
    /// The group epoch for which the assignment was computed.
    pub assignment_epoch: i32,
    pub assignor: String,
    /// The coordinator's node id.
    pub coordinator: i32,
    pub members: Vec<ShareMember>,
}

/// A member of a share group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareMember {
    /// The member's identity and assignment. Other members may have the same partitions.
    pub member: GroupMember,
    pub epoch: i32,
    pub rack: Option<String>,
    /// The subscribed topics.
    pub topics: Vec<String>,
}

/// A share group's progress in one partition.
#[derive(Debug, Clone)]
pub struct ShareOffset {
    /// Every record below this offset is finished. `None` before the group's first fetch.
    pub start_offset: Option<i64>,
    /// The unfinished records from the start offset on, including those in flight. `None` if the
    /// broker does not report it, as before Kafka 4.2.
    pub lag: Option<i64>,
    /// Why the partition's state could not be read.
    pub error: Option<ClientError>,
}

/// A share group's progress in each partition for which it has state.
pub type ShareOffsets = BTreeMap<Partition, ShareOffset>;

impl ShareGroup {
    /// What the group has in common with other types.
    #[must_use]
    pub fn summary(&self) -> GroupDescription {
        GroupDescription {
            group: self.group.clone(),
            state: self.state.clone(),
            protocol_type: "share".to_owned(),
            assignor: self.assignor.clone(),
            coordinator: self.coordinator,
            members: self.members.iter().map(|it| it.member.clone()).collect(),
        }
    }
}

/// Describes a share group.
///
/// # Errors
/// `GroupIdNotFound` if the group does not exist or has another type, or the failure to reach its
/// coordinator.
pub async fn describe(client: &Client, group: &str) -> Result<ShareGroup, ClientError> {
    let call = |node, groups: Vec<String>| async move { describe_at(client, node, &groups).await };
    at_coordinator(client, group, call).await
}

/// Describes the share groups of one coordinator.
pub async fn describe_at(client: &Client, coordinator: i32, groups: &[String]) -> Each<ShareGroup> {
    let api = ApiKey::ShareGroupDescribe;
    let request = ShareGroupDescribeRequest::default().with_group_ids(group_ids(groups));
    let response = client.call(Target::Node(coordinator), Lane::GENERAL, &request).await;
    let results = response.map_err(disabled).map(|response| {
        let results = response.groups.iter().map(|found| {
            let id = found.group_id.to_string();
            let checked = check(api, found.error_code, words(&found.error_message), &id);
            (id, checked.map(|()| group(found, coordinator)))
        });
        results.collect()
    });
    match_results(api, groups, results)
}

fn group(found: &DescribedGroup, coordinator: i32) -> ShareGroup {
    ShareGroup {
        group: found.group_id.to_string(),
        state: found.group_state.to_string(),
        group_epoch: found.group_epoch,
        assignment_epoch: found.assignment_epoch,
        assignor: found.assignor_name.to_string(),
        coordinator,
        members: found.members.iter().map(member).collect(),
    }
}

fn member(found: &Member) -> ShareMember {
    let assigned = found.assignment.topic_partitions.iter().flat_map(|topic| {
        topic.partitions.iter().map(|index| Partition::new(topic.topic_name.as_str(), *index))
    });
    let mut assigned: Vec<_> = assigned.collect();
    assigned.sort_unstable();
    ShareMember {
        member: GroupMember {
            member: found.member_id.to_string(),
            instance: None,
            client_id: found.client_id.to_string(),
            host: found.client_host.to_string(),
            assignment: Some(assigned),
        },
        epoch: found.member_epoch,
        rack: words(&found.rack_id).map(str::to_owned),
        topics: found.subscribed_topic_names.iter().map(|name| name.to_string()).collect(),
    }
}

/// The start offsets and lag of a group. Empty if the group does not exist.
///
/// # Errors
/// The group's error. A partition's error is in its entry, and is not retried.
pub async fn offsets(client: &Client, group: &str) -> Result<ShareOffsets, ClientError> {
    let call = |node, groups: Vec<String>| async move { offsets_at(client, node, &groups).await };
    at_coordinator(client, group, call).await
}

/// Like [`offsets`] for many groups. Retries a group's temporary error until `deadline`.
pub async fn offsets_of_each(
    client: &Client,
    groups: Groups,
    deadline: Instant,
) -> Each<ShareOffsets> {
    let call = |node, groups: Vec<String>| async move { offsets_at(client, node, &groups).await };
    at_coordinators(client, groups, GROUPS_PER_REQUEST, deadline, call).await
}

/// Like [`offsets`] for the groups of one coordinator.
pub async fn offsets_at(
    client: &Client,
    coordinator: i32,
    groups: &[String],
) -> Each<ShareOffsets> {
    let wanted = group_ids(groups).into_iter().map(|id| {
        DescribeShareGroupOffsetsRequestGroup::default().with_group_id(id).with_topics(None)
    });
    let request = DescribeShareGroupOffsetsRequest::default().with_groups(wanted.collect());
    let response = client.call(Target::Node(coordinator), Lane::GENERAL, &request).await;
    let results = response.map_err(disabled).map(|response| {
        response.groups.iter().map(|it| (it.group_id.to_string(), read_offsets(it))).collect()
    });
    match_results(ApiKey::DescribeShareGroupOffsets, groups, results)
}

fn read_offsets(
    found: &DescribeShareGroupOffsetsResponseGroup,
) -> Result<ShareOffsets, ClientError> {
    let (api, group) = (ApiKey::DescribeShareGroupOffsets, found.group_id.as_str());
    check(api, found.error_code, words(&found.error_message), group)?;
    let mut offsets = ShareOffsets::new();
    for topic in &found.topics {
        let name: Arc<str> = topic.topic_name.as_str().into();
        for it in &topic.partitions {
            let partition = Partition::new(Arc::clone(&name), it.partition_index);
            let subject = || format!("{group} at {partition}");
            let error =
                ClientError::check(api, it.error_code, words(&it.error_message), subject).err();
            let known = |value: i64| (value >= 0 && error.is_none()).then_some(value);
            let (start_offset, lag) = (known(it.start_offset), known(it.lag));
            offsets.insert(partition, ShareOffset { start_offset, lag, error });
        }
    }
    Ok(offsets)
}

/// Sets start offsets of a group without members, and creates the group if it does not exist. This
/// discards the acknowledgements and delivery counts of those partitions.
///
/// # Errors
/// `NonEmptyGroup`, `GroupIdNotFound` for a group of another type, or the first partition's error.
/// After a partition's error, other partitions may have changed.
pub async fn alter_offsets(
    client: &Client,
    group: &str,
    offsets: &Offsets,
) -> Result<(), ClientError> {
    retrying!(client, client.deadline(), async {
        alter_at(client, client.coordinator(group).await?, group, offsets).await
    })
}

/// Like [`alter_offsets`] for many groups. Retries temporary errors until `deadline`.
pub async fn alter_offsets_of_each(
    client: &Client,
    offsets: &BTreeMap<String, Offsets>,
    deadline: Instant,
) -> Each<()> {
    let groups = offsets.keys().map(|group| (group.clone(), None)).collect();
    let alter = |node, groups: Vec<String>| async move {
        let mut results = BTreeMap::new();
        for group in groups {
            let result = alter_at(client, node, &group, &offsets[&group]).await;
            results.insert(group, result);
        }
        results
    };
    at_coordinators(client, groups, 1, deadline, alter).await
}

async fn alter_at(
    client: &Client,
    coordinator: i32,
    group: &str,
    offsets: &Offsets,
) -> Result<(), ClientError> {
    let api = ApiKey::AlterShareGroupOffsets;
    let topics = by_topic(offsets.clone()).into_iter().map(|(topic, partitions)| {
        let partitions = partitions.into_iter().map(|(index, offset)| {
            AlterShareGroupOffsetsRequestPartition::default()
                .with_partition_index(index)
                .with_start_offset(offset)
        });
        AlterShareGroupOffsetsRequestTopic::default()
            .with_topic_name(TopicName(text(&topic)))
            .with_partitions(partitions.collect())
    });
    let request = AlterShareGroupOffsetsRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(topics.collect());
    let response = client.call(Target::Node(coordinator), Lane::GENERAL, &request).await;
    let response = response.map_err(disabled)?;
    check(api, response.error_code, words(&response.error_message), group)?;
    for topic in &response.responses {
        for it in &topic.partitions {
            ClientError::check(api, it.error_code, words(&it.error_message), || {
                format!("{group} at {}-{}", *topic.topic_name, it.partition_index)
            })?;
        }
    }
    Ok(())
}

/// Deletes the state that a group without members has for `topics`. Returns each topic's result.
///
/// # Errors
/// `NonEmptyGroup`, `GroupIdNotFound`, or the failure to reach the coordinator.
pub async fn delete_offsets(
    client: &Client,
    group: &str,
    topics: &[String],
) -> Result<Each<()>, ClientError> {
    let api = ApiKey::DeleteShareGroupOffsets;
    let named = topics.iter().map(|topic| {
        DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(TopicName(text(topic)))
    });
    let request = DeleteShareGroupOffsetsRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(named.collect());
    retrying!(client, client.deadline(), async {
        let node = Target::Node(client.coordinator(group).await?);
        let response = client.call(node, Lane::GENERAL, &request).await.map_err(disabled)?;
        check(api, response.error_code, words(&response.error_message), group)?;
        let results = response.responses.iter().map(|it| {
            let topic = it.topic_name.to_string();
            let subject = || format!("{group} at {topic}");
            let result = ClientError::check(api, it.error_code, words(&it.error_message), subject);
            (topic, result)
        });
        Ok(match_results(api, topics, Ok(results.collect())))
    })
}

fn check(api: ApiKey, code: i16, message: Option<&str>, group: &str) -> Result<(), ClientError> {
    ClientError::check(api, code, message, || group.to_owned()).map_err(disabled)
}

pub(crate) fn disabled(error: ClientError) -> ClientError {
    error.or_disabled(FEATURE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        WireError,
        protocol::generated::describe_share_group_offsets_response::{
            DescribeShareGroupOffsetsResponsePartition, DescribeShareGroupOffsetsResponseTopic,
        },
    };

    #[test]
    fn an_unset_or_unreadable_start_offset_is_not_taken_for_zero() {
        let partition = |index, start_offset, lag, code| {
            DescribeShareGroupOffsetsResponsePartition::default()
                .with_partition_index(index)
                .with_start_offset(start_offset)
                .with_lag(lag)
                .with_error_code(code)
        };
        let offline = WireError::CoordinatorNotAvailable.code();
        let partitions =
            vec![partition(0, 7, 3, 0), partition(1, -1, -1, 0), partition(2, 0, 0, offline)];
        let topic = DescribeShareGroupOffsetsResponseTopic::default().with_partitions(partitions);
        let found = DescribeShareGroupOffsetsResponseGroup::default().with_topics(vec![topic]);
        let read = read_offsets(&found).unwrap().into_values();
        let read: Vec<_> = read.map(|it| (it.start_offset, it.lag, it.error.is_some())).collect();
        assert_eq!(read, [(Some(7), Some(3), false), (None, None, false), (None, None, true)]);

        let disabled = read_offsets(&found.with_error_code(WireError::UnsupportedVersion.code()));
        assert!(matches!(disabled, Err(ClientError::FeatureDisabled { feature: FEATURE })));
    }
}
