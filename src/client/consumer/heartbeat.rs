//! Membership of a group that uses the consumer protocol (KIP-848).
//!
//! A [`Session`] lasts from a join until the member is fenced, its lease expires or an error occurs.
//! Its task sends heartbeats and stores the coordinator's assignment, from which the consumer claims
//! partitions. Only the consumer starts the next session, after the application has learned of the
//! loss, so offsets of lost partitions are never committed with a newer epoch.
//!
//! Invariant: a heartbeat reports the claimed partitions plus the whole assignment as owned. The
//! coordinator hands over any partition that is not reported, and the consumer may claim an assigned
//! one while that heartbeat is in flight.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use kafka_protocol::{
    messages::{
        ApiKey, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, GroupId, TopicName,
        consumer_group_heartbeat_request::TopicPartitions,
    },
    protocol::{StrBytes, VersionRange},
};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    task::AbortHandle,
    time::{Instant, sleep, timeout, timeout_at},
};

use crate::{
    admin::words,
    base::TopicId,
    cluster::{Client, Lane, Retry, Target},
    coordinator::{Coordinator, KeyType},
    error::ClientError,
    membership::GroupConfig,
    network::codec::{millis, text},
    offsets::GroupMetadata,
    retrying,
    wire::Error as WireError,
};

/// Version 1 added client-generated member ids and regular expressions.
const VERSIONS: VersionRange = VersionRange { min: 1, max: 1 };
const LEAVE_EPOCH: i32 = -1;
/// Keeps a static member's assignment until its session times out.
const STATIC_LEAVE_EPOCH: i32 = -2;
/// Guards against a coordinator that returns an interval of zero.
const MIN_INTERVAL: Duration = Duration::from_millis(10);

/// The topics that a member of a consumer group reads.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Subscription {
    /// These topics.
    Topics(Vec<String>),
    /// Every topic whose whole name matches this RE2 expression. The coordinator evaluates it.
    Pattern(String),
}

/// A partition as the protocol names it.
pub(super) type PartitionId = (TopicId, i32);

/// The settings of a member, which outlive its sessions.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) client: Client,
    pub(super) config: GroupConfig,
    pub(super) subscription: Subscription,
    pub(super) assignor: Option<String>,
    pub(super) id: StrBytes,
    pub(super) lane: Lane,
}

impl Member {
    fn request(&self, epoch: i32) -> ConsumerGroupHeartbeatRequest {
        ConsumerGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(&self.config.group)))
            .with_member_id(self.id.clone())
            .with_member_epoch(epoch)
            .with_instance_id(self.config.instance.as_deref().map(text))
    }

    /// A heartbeat with every field set, which makes the coordinator repeat the assignment.
    fn full_request(&self, epoch: i32) -> ConsumerGroupHeartbeatRequest {
        let (names, pattern) = match &self.subscription {
            Subscription::Topics(names) => (&names[..], None),
            Subscription::Pattern(pattern) => (&[][..], Some(text(pattern))),
        };
        self.request(epoch)
            .with_rebalance_timeout_ms(millis(self.config.rebalance_timeout))
            .with_subscribed_topic_names(Some(names.iter().map(|n| TopicName(text(n))).collect()))
            .with_subscribed_topic_regex(pattern)
            .with_server_assignor(self.assignor.as_deref().map(text))
    }

    async fn send(
        &self,
        coordinator: &mut Coordinator,
        request: &ConsumerGroupHeartbeatRequest,
    ) -> Result<ConsumerGroupHeartbeatResponse, ClientError> {
        // Leaves time to find another coordinator before the session expires.
        let within = self.client.config().request_timeout.min(self.config.session_timeout / 3);
        let node = Target::Node(coordinator.node().await?);
        let called = self.client.call_within::<ConsumerGroupHeartbeatRequest, _>(
            node,
            self.lane,
            VERSIONS,
            within,
            |_| Ok(request),
        );
        let result = called.await.and_then(|response| {
            let (api, message) = (ApiKey::ConsumerGroupHeartbeat, words(&response.error_message));
            ClientError::check(api, response.error_code, message, || self.config.group.clone())?;
            Ok(response)
        });
        result.inspect_err(|_| coordinator.forget())
    }

    fn coordinator(&self) -> Coordinator {
        Coordinator::new(&self.client, self.lane, KeyType::Group, &self.config.group)
    }

    /// Leaves the group. The caller must have dropped its session.
    pub(super) async fn leave(&self) -> Result<(), ClientError> {
        let is_static = self.config.instance.is_some();
        let request = self.request(if is_static { STATIC_LEAVE_EPOCH } else { LEAVE_EPOCH });
        let (client, mut coordinator) = (&self.client, self.coordinator());
        match retrying!(client, client.deadline(), self.send(&mut coordinator, &request)) {
            Err(error) if !is_fencing(&error) => Err(error),
            _ => Ok(()),
        }
    }
}

/// Whether `error` means that the member is no longer in the group.
fn is_fencing(error: &ClientError) -> bool {
    use WireError::{FencedMemberEpoch, GroupIdNotFound, UnknownMemberId};
    matches!(error.wire(), Some(FencedMemberEpoch | UnknownMemberId | GroupIdNotFound))
}

#[derive(Debug, Default)]
struct State {
    /// 0 until the member has joined.
    epoch: i32,
    /// The coordinator's latest assignment.
    assigned: BTreeSet<PartitionId>,
    /// The partitions that the consumer uses or prepares to use.
    claimed: BTreeSet<PartitionId>,
    /// The earliest time at which the coordinator may expire the member.
    lease: Option<Instant>,
    /// How the session ended. `Ok` means that the member should rejoin.
    ended: Option<Result<(), ClientError>>,
}

impl State {
    /// Ends the session if its lease has expired, and reports whether it has ended.
    fn has_ended(&mut self) -> bool {
        if self.lease.is_some_and(|lease| Instant::now() >= lease) {
            self.ended.get_or_insert(Ok(()));
        }
        self.ended.is_some()
    }

    fn owned(&self) -> BTreeSet<PartitionId> {
        &self.claimed | &self.assigned
    }
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    wake_consumer: Notify,
    wake_task: Notify,
}

/// One period of membership. Dropping it stops the heartbeats.
#[derive(Debug)]
pub(super) struct Session {
    shared: Arc<Shared>,
    task: AbortHandle,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Session {
    /// Joins the group in the background. `is_rejoin` is true if the member had an earlier session.
    pub(super) fn start(member: Arc<Member>, is_rejoin: bool) -> Self {
        let shared = Arc::<Shared>::default();
        let own = Arc::clone(&shared);
        let task = tokio::spawn(async move {
            let ended = run(&member, &own, is_rejoin).await;
            own.state.lock().ended.get_or_insert(ended);
            own.wake_consumer.notify_one();
        });
        Self { shared, task: task.abort_handle() }
    }

    /// How the session ended, if it has. `Ok` means that the member should rejoin.
    pub(super) fn ended(&self) -> Option<Result<(), ClientError>> {
        let mut state = self.shared.state.lock();
        state.has_ended();
        state.ended.clone()
    }

    /// The member's identity, while it is in the group.
    pub(super) fn metadata(&self, member: &Member) -> Option<GroupMetadata> {
        let mut state = self.shared.state.lock();
        (!state.has_ended() && state.epoch > 0).then(|| GroupMetadata {
            group: member.config.group.clone(),
            generation: state.epoch,
            member: member.id.to_string(),
            instance: member.config.instance.clone(),
        })
    }

    /// Whether the member is in the group and has claimed exactly its assignment.
    pub(super) fn is_settled(&self) -> bool {
        let mut state = self.shared.state.lock();
        !state.has_ended() && state.epoch > 0 && state.claimed == state.assigned
    }

    /// The claimed partitions that the coordinator wants back.
    pub(super) fn revoked(&self) -> BTreeSet<PartitionId> {
        let state = self.shared.state.lock();
        &state.claimed - &state.assigned
    }

    /// Claims and returns the newly assigned partitions.
    pub(super) fn claim(&self) -> BTreeSet<PartitionId> {
        let mut state = self.shared.state.lock();
        let new = &state.assigned - &state.claimed;
        state.claimed.extend(&new);
        new
    }

    /// Gives up claimed partitions. The next heartbeat acknowledges their revocation.
    pub(super) fn release(&self, partitions: &BTreeSet<PartitionId>) {
        self.shared.state.lock().claimed.retain(|id| !partitions.contains(id));
        self.shared.wake_task.notify_one();
    }

    /// Returns after the assignment has changed or the session has ended.
    pub(super) async fn changed(&self) {
        self.shared.wake_consumer.notified().await;
    }
}

/// Sends heartbeats until the session ends.
async fn run(member: &Member, shared: &Shared, is_rejoin: bool) -> Result<(), ClientError> {
    let client = &member.client;
    client.require_consumer_groups().await?;
    let mut coordinator = member.coordinator();
    let mut retry = Retry::new(client, client.deadline());
    // The owned partitions that the coordinator last received; `None` after a failure.
    let mut reported = None;
    loop {
        let (epoch, owned, lease) = {
            let state = shared.state.lock();
            (state.epoch, state.owned(), state.lease)
        };
        let mut request =
            if reported.is_some() { member.request(epoch) } else { member.full_request(epoch) };
        if reported.take().as_ref() != Some(&owned) {
            request.topic_partitions = Some(by_topic(&owned));
        }
        let sent_at = Instant::now();
        let sending = member.send(&mut coordinator, &request);
        let sent = match lease {
            None => sending.await,
            Some(lease) => match timeout_at(lease, sending).await {
                Ok(sent) => sent,
                Err(_expired) => return Ok(()),
            },
        };
        let response = match sent {
            Ok(response) => response,
            Err(error) if epoch > 0 && is_fencing(&error) => return Ok(()),
            // The coordinator may not have expired this member's previous session yet.
            Err(error) if is_rejoin && error.wire() == Some(WireError::UnreleasedInstanceId) => {
                let api = ApiKey::ConsumerGroupHeartbeat;
                let subject = member.config.group.as_str().into();
                retry
                    .again(ClientError::Missing { api: api.into(), subject })
                    .await
                    .map_err(|_| error)?;
                continue;
            }
            Err(error) => {
                retry.again(error).await?;
                continue;
            }
        };
        let must_acknowledge = {
            let mut state = shared.state.lock();
            if state.has_ended() {
                return Ok(());
            }
            state.epoch = response.member_epoch;
            state.lease = Some(sent_at + member.config.session_timeout);
            if let Some(assignment) = &response.assignment {
                let topics = assignment.topic_partitions.iter();
                state.assigned = topics
                    .flat_map(|t| t.partitions.iter().map(|index| (TopicId(t.topic_id), *index)))
                    .collect();
                shared.wake_consumer.notify_one();
            }
            state.owned() != owned
        };
        reported = Some(owned);
        if must_acknowledge {
            sleep(MIN_INTERVAL).await;
        } else {
            let interval =
                Duration::from_millis(response.heartbeat_interval_ms.try_into().unwrap_or(0));
            let interval = interval.min(member.config.session_timeout / 3).max(MIN_INTERVAL);
            // Either outcome means that the next heartbeat is due.
            let _ = timeout(interval, shared.wake_task.notified()).await;
        }
        retry = Retry::new(client, client.deadline() + member.config.session_timeout);
    }
}

fn by_topic(partitions: &BTreeSet<PartitionId>) -> Vec<TopicPartitions> {
    let sorted: Vec<_> = partitions.iter().collect();
    let topics = sorted.chunk_by(|a, b| a.0 == b.0).map(|topic| {
        TopicPartitions::default()
            .with_topic_id(topic[0].0.0)
            .with_partitions(topic.iter().map(|(_, index)| *index).collect())
    });
    topics.collect()
}
