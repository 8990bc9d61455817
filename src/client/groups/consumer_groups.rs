//! Describes groups that use the consumer protocol (KIP-848).

use kafka_protocol::{
    messages::{
        ApiKey, ConsumerGroupDescribeRequest, GroupId,
        consumer_group_describe_response::{Assignment, Member},
    },
    protocol::StrBytes,
};

use super::{GroupDescription, GroupMember};
use crate::{
    admin::words,
    cluster::{Client, Lane, Target},
    error::ClientError,
    network::codec::text,
    offsets::Partition,
    retrying,
};

/// A group that uses the consumer protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerGroupDescription {
    /// The group id.
    pub group: String,
    /// `Empty`, `Assigning`, `Reconciling` or `Stable`.
    pub state: String,
    /// The group epoch, which rises with each change of members, subscriptions or topics.
    pub group_epoch: i32,
    /// The group epoch for which the target assignment was computed.
    pub assignment_epoch: i32,
    /// The server-side assignor.
    pub assignor: String,
    /// The coordinator's node id.
    pub coordinator: i32,
    /// The members.
    pub members: Vec<ConsumerGroupMember>,
}

/// A member of a group that uses the consumer protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerGroupMember {
    /// The member's identity and current assignment.
    pub member: GroupMember,
    /// The member epoch.
    pub epoch: i32,
    /// Whether the member still uses the classic protocol, during a migration.
    pub is_classic: bool,
    /// The topics that it subscribed to by name.
    pub topics: Vec<String>,
    /// The regular expression that it subscribed to.
    pub pattern: Option<String>,
    /// The assignment that it converges to.
    pub target_assignment: Vec<Partition>,
}

impl From<ConsumerGroupDescription> for GroupDescription {
    fn from(described: ConsumerGroupDescription) -> Self {
        Self {
            group: described.group,
            state: described.state,
            protocol_type: "consumer".to_owned(),
            assignor: described.assignor,
            coordinator: described.coordinator,
            members: described.members.into_iter().map(|member| member.member).collect(),
        }
    }
}

impl Client {
    /// Describes a group that uses the consumer protocol.
    ///
    /// # Errors
    /// `GroupIdNotFound` if the group does not exist or is a classic group, or the failure to reach
    /// its coordinator.
    pub async fn describe_consumer_group(
        &self,
        group: &str,
    ) -> Result<ConsumerGroupDescription, ClientError> {
        let api = ApiKey::ConsumerGroupDescribe;
        let request =
            ConsumerGroupDescribeRequest::default().with_group_ids(vec![GroupId(text(group))]);
        retrying!(self, self.deadline(), async {
            let coordinator = self.coordinator(group).await?;
            let response = self.call(Target::Node(coordinator), Lane::GENERAL, &request).await?;
            let Some(found) = response.groups.first() else {
                return Err(ClientError::Missing { api: api.into(), subject: group.into() });
            };
            let message = words(&found.error_message);
            ClientError::check(api, found.error_code, message, || group.to_owned())?;
            Ok(ConsumerGroupDescription {
                group: group.to_owned(),
                state: found.group_state.to_string(),
                group_epoch: found.group_epoch,
                assignment_epoch: found.assignment_epoch,
                assignor: found.assignor_name.to_string(),
                coordinator,
                members: found.members.iter().map(member).collect(),
            })
        })
    }
}

pub(crate) fn member(found: &Member) -> ConsumerGroupMember {
    let non_empty =
        |text: &Option<StrBytes>| words(text).filter(|text| !text.is_empty()).map(str::to_owned);
    ConsumerGroupMember {
        member: GroupMember {
            member: found.member_id.to_string(),
            instance: non_empty(&found.instance_id),
            client_id: found.client_id.to_string(),
            host: found.client_host.to_string(),
            assignment: Some(partitions(&found.assignment)),
        },
        epoch: found.member_epoch,
        is_classic: found.member_type == 0,
        topics: found.subscribed_topic_names.iter().map(|name| name.to_string()).collect(),
        pattern: non_empty(&found.subscribed_topic_regex),
        target_assignment: partitions(&found.target_assignment),
    }
}

fn partitions(assignment: &Assignment) -> Vec<Partition> {
    let all = assignment.topic_partitions.iter().flat_map(|topic| {
        topic.partitions.iter().map(|index| Partition::new(topic.topic_name.as_str(), *index))
    });
    let mut all: Vec<_> = all.collect();
    all.sort_unstable();
    all
}
