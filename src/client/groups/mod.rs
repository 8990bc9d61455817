//! Administration of consumer groups.

pub(crate) mod consumer_groups;
pub mod group_offsets;
pub mod group_types;
pub mod share_groups;
pub mod streams_groups;

use std::collections::BTreeMap;

use futures::future::join_all;
use kafka_protocol::messages::{
    ApiKey, DeleteGroupsRequest, DescribeGroupsRequest, GroupId, ListGroupsRequest,
    describe_groups_response::DescribedGroup,
};

use self::consumer_groups::ConsumerGroupDescription;
use super::{
    admin::{PerElement, words},
    assignment::decode_assignment,
    broadcast::broadcast,
    cluster::{Client, Lane, Target},
    error::ClientError,
    network::codec::text,
    offsets::Partition,
    retrying,
    wire::Error as WireError,
};

/// The topic whose partition leaders are the group coordinators.
const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// The groups whose coordinators are online.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AvailableGroups {
    /// The groups, sorted by ID.
    pub groups: Vec<GroupListing>,
    /// The leaderless partitions of `__consumer_offsets`. Their groups are missing from `groups`.
    pub leaderless: Vec<Partition>,
}

/// A group in a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupListing {
    /// Its name.
    pub group: String,
    /// What its members do with it; `consumer` for consumers.
    pub protocol_type: String,
    /// Its state; empty where the broker does not say.
    pub state: String,
    /// `classic` or another; empty where the broker does not say.
    pub kind: String,
    /// The node that coordinates it.
    pub coordinator: i32,
}

/// A group and its members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupDescription {
    /// Its name.
    pub group: String,
    /// Its state.
    pub state: String,
    /// What its members do with it.
    pub protocol_type: String,
    /// The assignor they agreed on.
    pub assignor: String,
    /// The node that coordinates it.
    pub coordinator: i32,
    /// Its members.
    pub members: Vec<GroupMember>,
}

/// A member of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMember {
    /// The id that the coordinator gave it.
    pub member: String,
    /// The name that it gave itself, where it is a static member.
    pub instance: Option<String>,
    /// The client's name.
    pub client_id: String,
    /// Where it connected from.
    pub host: String,
    /// What it was given; none where that is not in the consumer protocol.
    pub assignment: Option<Vec<Partition>>,
}

impl Client {
    /// All groups of all brokers.
    ///
    /// # Errors
    /// The first broker's failure, or [`ClientError::NoLeader`] if a coordinator is offline.
    pub async fn list_groups(&self) -> Result<Vec<GroupListing>, ClientError> {
        retrying!(self, self.deadline(), async {
            let AvailableGroups { groups, leaderless } = self.list_groups_once().await?;
            match leaderless.into_iter().next() {
                None => Ok(groups),
                Some(Partition { topic, partition }) => {
                    Err(ClientError::NoLeader { topic, partition })
                }
            }
        })
    }

    /// Like [`Client::list_groups`], but reports offline coordinators instead of waiting for them.
    ///
    /// # Errors
    /// The first broker's failure.
    pub async fn list_available_groups(&self) -> Result<AvailableGroups, ClientError> {
        retrying!(self, self.deadline(), self.list_groups_once())
    }

    async fn list_groups_once(&self) -> Result<AvailableGroups, ClientError> {
        let api = ApiKey::ListGroups;
        self.refresh(&[OFFSETS_TOPIC], false).await?;
        let view = self.view();
        let nodes: Vec<i32> = view.brokers.keys().copied().collect();
        // Metadata omits fenced brokers, so no request fails on behalf of their groups.
        let partitions = view.topic(OFFSETS_TOPIC).into_iter().flat_map(|t| &t.partitions);
        let leaderless = partitions
            .filter(|partition| !view.brokers.contains_key(&partition.leader))
            .map(|partition| Partition::new(OFFSETS_TOPIC, partition.partition))
            .collect();
        let responses = broadcast(self, &nodes, &ListGroupsRequest::default()).await?;
        let mut groups = BTreeMap::new();
        for (node, response) in nodes.into_iter().zip(responses) {
            ClientError::check(api, response.error_code, None, || format!("broker {node}"))?;
            for group in response.groups {
                let listing = GroupListing {
                    group: group.group_id.to_string(),
                    protocol_type: group.protocol_type.to_string(),
                    state: group.group_state.to_string(),
                    kind: group.group_type.to_string(),
                    coordinator: node,
                };
                groups.insert(listing.group.clone(), listing);
            }
        }
        Ok(AvailableGroups { groups: groups.into_values().collect(), leaderless })
    }

    /// One group of either type, with its members.
    ///
    /// # Errors
    /// The group's error, or the failure to reach its coordinator.
    pub async fn describe_group(&self, group: &str) -> Result<GroupDescription, ClientError> {
        Ok(self.describe_group_with_details(group).await?.0)
    }

    /// Like [`Client::describe_group`], plus the details of a group that uses the consumer protocol.
    ///
    /// # Errors
    /// As [`Client::describe_group`].
    pub async fn describe_group_with_details(
        &self,
        group: &str,
    ) -> Result<(GroupDescription, Option<ConsumerGroupDescription>), ClientError> {
        use WireError::{GroupIdNotFound, UnsupportedVersion};
        // DescribeGroups reports a consumer group as missing, or as Dead before version 6.
        let classic = self.describe_classic_group(group).await;
        let is_missing = match &classic {
            Ok(described) => described.state == "Dead",
            Err(error) => error.wire() == Some(GroupIdNotFound),
        };
        if is_missing {
            match self.describe_consumer_group(group).await {
                Ok(details) => return Ok((details.clone().into(), Some(details))),
                Err(ClientError::UnsupportedVersion { .. }) => {}
                Err(error)
                    if matches!(error.wire(), Some(GroupIdNotFound | UnsupportedVersion)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok((classic?, None))
    }

    async fn describe_classic_group(&self, group: &str) -> Result<GroupDescription, ClientError> {
        let api = ApiKey::DescribeGroups;
        let request = DescribeGroupsRequest::default().with_groups(vec![GroupId(text(group))]);
        retrying!(self, self.deadline(), async {
            let node = self.coordinator(group).await?;
            let response = self.call(Target::Node(node), Lane::GENERAL, &request).await?;
            let Some(found) = response.groups.into_iter().next() else {
                return Err(ClientError::Missing { api: api.into(), subject: group.into() });
            };
            let message = words(&found.error_message);
            ClientError::check(api, found.error_code, message, || group.to_owned())?;
            Ok(description(found, node))
        })
    }

    /// Deletes groups, their offsets included.
    ///
    /// # Errors
    /// None of its own: each group has one.
    pub async fn delete_groups(&self, groups: &[String]) -> PerElement<()> {
        let deletions = groups
            .iter()
            .map(|group| async move { (group.clone(), self.delete_group(group).await) });
        join_all(deletions).await
    }

    async fn delete_group(&self, group: &str) -> Result<(), ClientError> {
        let api = ApiKey::DeleteGroups;
        let names = vec![GroupId(text(group))];
        let request = DeleteGroupsRequest::default().with_groups_names(names);
        retrying!(self, self.deadline(), async {
            let node = self.coordinator(group).await?;
            let response = self.call(Target::Node(node), Lane::GENERAL, &request).await?;
            let Some(result) = response.results.into_iter().next() else {
                return Err(ClientError::Missing { api: api.into(), subject: group.into() });
            };
            ClientError::check(api, result.error_code, None, || group.to_owned())
        })
    }
}

pub(crate) fn description(found: DescribedGroup, coordinator: i32) -> GroupDescription {
    let members = found.members.into_iter().map(|member| GroupMember {
        member: member.member_id.to_string(),
        instance: member.group_instance_id.map(|instance| instance.to_string()),
        client_id: member.client_id.to_string(),
        host: member.client_host.to_string(),
        assignment: decode_assignment(&member.member_assignment),
    });
    GroupDescription {
        group: found.group_id.to_string(),
        state: found.group_state.to_string(),
        protocol_type: found.protocol_type.to_string(),
        assignor: found.protocol_data.to_string(),
        coordinator,
        members: members.collect(),
    }
}
