//! Membership of a share group.
//!
//! The assignment only selects the partitions to fetch. Locks belong to share sessions, so a member
//! that is fenced joins again under the same id and can still acknowledge its records.

use std::{collections::BTreeSet, time::Duration};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use kafka_protocol::{
    messages::{
        ApiKey, GroupId, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse, TopicName,
    },
    protocol::{Message as _, StrBytes},
};
use tokio::{sync::watch, time::sleep};

use super::types::{PartitionId, ShareConfig};
use crate::{
    Client, ClientError, Lane, Retry, Target, WireError,
    admin::words,
    base::TopicId,
    coordinator::{Coordinator, KeyType},
    network::codec::text,
    retrying,
    share_groups::disabled,
};

const LEAVE_EPOCH: i32 = -1;
/// Guards against a coordinator that returns an interval of zero.
const MIN_INTERVAL: Duration = Duration::from_millis(10);
/// The interval without an assignment. A new group's first one follows shortly after the join.
const UNASSIGNED_INTERVAL: Duration = Duration::from_millis(100);
/// Leaves time to find another coordinator within the default session timeout of 45 s.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(10);

/// The assigned partitions, or `None` while the member is not in the group.
pub(super) type Assignment = Option<BTreeSet<PartitionId>>;

#[derive(Debug)]
pub(super) struct Member {
    pub(super) client: Client,
    pub(super) group: GroupId,
    pub(super) id: StrBytes,
    topics: Vec<TopicName>,
    lane: Lane,
}

impl Member {
    pub(super) fn new(client: Client, config: &ShareConfig) -> Self {
        Self {
            group: GroupId(text(&config.group)),
            // Kafka 4.1 parses the id as one of its UUIDs.
            id: text(&URL_SAFE_NO_PAD.encode(client.new_uuid().as_bytes())),
            topics: config.topics.iter().map(|topic| TopicName(text(topic))).collect(),
            lane: client.lane(),
            client,
        }
    }

    /// Joins the group, and sends heartbeats until an error is permanent or has lasted for the
    /// operation timeout.
    pub(super) async fn run(&self, assignment: &watch::Sender<Assignment>) -> ClientError {
        let (client, mut coordinator) = (&self.client, self.coordinator());
        let mut retry = Retry::new(client, client.deadline());
        let (mut epoch, mut is_full, mut unassigned_interval) = (0, true, UNASSIGNED_INTERVAL);
        loop {
            let topics = is_full.then(|| self.topics.clone());
            let request = self.request(epoch).with_subscribed_topic_names(topics);
            let sent = self.send(&mut coordinator, &request).await;
            is_full = sent.is_err();
            let response = match sent {
                Ok(response) => response,
                Err(error) if epoch > 0 && is_fencing(&error) => {
                    (epoch, unassigned_interval) = (0, UNASSIGNED_INTERVAL);
                    assignment.send_replace(None);
                    continue;
                }
                Err(error) => match retry.again(error).await {
                    Ok(()) => continue,
                    Err(error) => return error,
                },
            };
            if response.assignment.is_some() || epoch == 0 {
                let topics = response.assignment.iter().flat_map(|it| &it.topic_partitions);
                let ids = topics.flat_map(|topic| {
                    topic.partitions.iter().map(|index| (TopicId(topic.topic_id), *index))
                });
                assignment.send_replace(Some(ids.collect()));
            }
            epoch = response.member_epoch;
            let mut interval =
                Duration::from_millis(response.heartbeat_interval_ms.try_into().unwrap_or(0));
            if assignment.borrow().as_ref().is_none_or(BTreeSet::is_empty) {
                interval = interval.min(unassigned_interval);
                unassigned_interval = unassigned_interval.saturating_mul(2);
            }
            sleep(interval.max(MIN_INTERVAL)).await;
            retry = Retry::new(client, client.deadline());
        }
    }

    /// Leaves the group. The caller must have stopped [`Member::run`].
    pub(super) async fn leave(&self) -> Result<(), ClientError> {
        let (client, mut coordinator) = (&self.client, self.coordinator());
        let request = self.request(LEAVE_EPOCH);
        match retrying!(client, client.deadline(), self.send(&mut coordinator, &request)) {
            Err(error) if !is_fencing(&error) => Err(error),
            _ => Ok(()),
        }
    }

    fn coordinator(&self) -> Coordinator {
        Coordinator::new(&self.client, self.lane, KeyType::Group, &self.group)
    }

    fn request(&self, epoch: i32) -> ShareGroupHeartbeatRequest {
        ShareGroupHeartbeatRequest::default()
            .with_group_id(self.group.clone())
            .with_member_id(self.id.clone())
            .with_member_epoch(epoch)
    }

    async fn send(
        &self,
        coordinator: &mut Coordinator,
        request: &ShareGroupHeartbeatRequest,
    ) -> Result<ShareGroupHeartbeatResponse, ClientError> {
        let called = self.client.call_within::<ShareGroupHeartbeatRequest, _>(
            Target::Node(coordinator.node().await?),
            self.lane,
            ShareGroupHeartbeatRequest::VERSIONS,
            self.client.config().request_timeout.min(HEARTBEAT_TIMEOUT),
            |_| Ok(request),
        );
        let result = called.await.and_then(|response| {
            let (api, message) = (ApiKey::ShareGroupHeartbeat, words(&response.error_message));
            ClientError::check(api, response.error_code, message, || self.group.to_string())?;
            Ok(response)
        });
        result.map_err(disabled).inspect_err(|_| coordinator.forget())
    }
}

/// Whether `error` means that the member is no longer in the group.
fn is_fencing(error: &ClientError) -> bool {
    use WireError::{FencedMemberEpoch, GroupIdNotFound, UnknownMemberId};
    matches!(error.wire(), Some(FencedMemberEpoch | UnknownMemberId | GroupIdNotFound))
}
