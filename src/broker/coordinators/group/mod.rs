//! The group coordinator: classic groups, consumer groups (`consumer`), share groups (`share`),
//! Streams groups (`streams`) and committed offsets. `managed` is the base of those three types.
//!
//! [`GroupShard`] is the state machine of one partition of `__consumer_offsets`: it takes requests
//! and the time and returns records, answers and deadlines. It opens nothing, waits for nothing
//! and draws no random number that was not handed to it. The
//! [`coordinator`](crate::coordinator) runs it; [`Groups`] is how the rest of the
//! node asks.
//!
//! State: what records make up (`state`, the fold of the log, seen as committed or as decided)
//! and, over it, what only lives here: who awaits which answer, timers, members between two
//! generations. Invariants:
//! - A group exists here exactly if the decided records name it: by its metadata or by an offset.
//! - Replaying the log gives the committed state.
//! - Generations of a group only grow; a request with another generation changes nothing.
//! - Every request is answered once: now, after its records are committed, or when its group moves.
//!
//! References: KIP-62 (rebalance timeout), KIP-134 (initial delay), KIP-211 (expiry of offsets),
//! KIP-345 (static membership), KIP-394 (member id required), KIP-429 (cooperative rebalancing),
//! KIP-496 (OffsetDelete), KIP-814 (static leader skips the assignment).
#![cfg_attr(doc, doc = include_str!("groups.md"))]
#![cfg_attr(doc, doc = include_str!("offsets.md"))]

mod assignor;
mod budget;
mod classic;
mod consumer;
mod describe;
mod handle;
mod inspect;
mod managed;
mod metrics;
mod offsets;
mod records;
mod shard;
mod share;
mod size;
mod state;
pub mod streams;
mod subscription;
mod timers;
mod types;

#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use kafka_protocol::messages::{
    ConsumerGroupHeartbeatResponse, DeleteGroupsResponse, DescribeGroupsResponse, GroupId,
    HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest,
    LeaveGroupResponse, ListGroupsRequest, ListGroupsResponse, OffsetCommitRequest,
    OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse, ShareGroupHeartbeatResponse,
    SyncGroupRequest, SyncGroupResponse, TopicName,
    consumer_group_describe_response::DescribedGroup,
    offset_fetch_request::OffsetFetchRequestGroup, offset_fetch_response::OffsetFetchResponseGroup,
    share_group_describe_response,
};
use kafka_protocol::protocol::StrBytes;
use ottla_core::{base::TopicId, protocol::generated::streams_group_describe_response};

pub use self::metrics::{GROUP_STATES, GroupMetrics, GroupSummary};
pub use consumer::{Heartbeat as ConsumerHeartbeat, Settings as ConsumerSettings, TopicFilter};
pub use handle::Groups;
pub use inspect::{inspect_key, inspect_value};
pub use managed::Rejection;
pub(crate) use offsets::transactions::Ticket;
pub use offsets::{
    committed::CommittedOffsets, mirrors::set_from_link, restore::clamp_offset,
    transactions::TransactionalCommit,
};
pub use shard::GroupShard;
pub use share::{
    Heartbeat as ShareHeartbeat, KEPT_OFFSET, StartOffset, StateAction, StateFailure, StateWork,
    Unfinished, recheck_share_state,
};

/// The topic that the coordinator keeps its records in.
pub use ottla_metadata::OFFSETS_TOPIC;

/// A name or id within the state: never a slice of a request, which would keep its buffer alive.
type Str = Arc<str>;

/// What the group coordinator is configured with, under Kafka's names.
#[derive(Debug, Clone)]
pub struct Config {
    /// `group.initial.rebalance.delay.ms`
    pub initial_rebalance_delay_ms: i32,
    /// `group.min.session.timeout.ms`
    pub min_session_timeout_ms: i32,
    /// `group.max.session.timeout.ms`
    pub max_session_timeout_ms: i32,
    /// `group.max.size`
    pub max_size: i32,
    /// `offset.metadata.max.bytes`
    pub offset_metadata_max_bytes: usize,
    /// `offsets.retention.minutes`
    pub offsets_retention: Duration,
    /// `offsets.retention.check.interval.ms`
    pub offsets_retention_check_interval: Duration,
    /// `offsets.commit.timeout.ms`: how long a request waits for its records.
    pub commit_timeout: Duration,
    /// How long a new member may wait for its group without a sign of life. Kafka has it fixed.
    pub new_member_join_timeout: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            initial_rebalance_delay_ms: 3_000,
            min_session_timeout_ms: 6_000,
            max_session_timeout_ms: 1_800_000,
            max_size: i32::MAX,
            offset_metadata_max_bytes: 4_096,
            offsets_retention: Duration::from_secs(10_080 * 60),
            offsets_retention_check_interval: Duration::from_secs(600),
            commit_timeout: Duration::from_secs(5),
            new_member_join_timeout: Duration::from_secs(300),
        }
    }
}

/// The sender of a JoinGroup or a ConsumerGroupHeartbeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Client {
    /// The `client.id` of its request header.
    pub id: String,
    /// Its address as Kafka prints it, with a slash before it: `/10.0.0.1`.
    pub host: String,
}

/// What a shard is asked: Kafka's own requests, with what their headers add.
#[derive(Debug, Clone)]
pub enum Request {
    Join {
        request: JoinGroupRequest,
        version: i16,
        client: Client,
    },
    Sync(SyncGroupRequest),
    Heartbeat(HeartbeatRequest),
    Leave(LeaveGroupRequest),
    ConsumerHeartbeat(ConsumerHeartbeat),
    ConsumerDescribe(GroupId),
    ShareHeartbeat(ShareHeartbeat),
    ShareDescribe(GroupId),
    /// Lists the initialized partitions. An ID that names no share group has none.
    ListSharePartitions(GroupId),
    /// Starts to reset share partitions, and creates the group if necessary.
    AlterShareOffsets(GroupId, Vec<StartOffset>),
    /// Starts to delete the share partitions of topics, and returns the topics' IDs.
    DeleteShareOffsets(GroupId, Vec<TopicName>),
    /// Waits until the share coordinator has done the group's work, or an attempt has failed.
    AwaitShareState(GroupId),
    /// Reports the outcome of the share coordinator's work.
    ShareWorkFinished(share::Outcome),
    StreamsHeartbeat(Box<streams::Heartbeat>),
    StreamsDescribe {
        group: GroupId,
        with_description: bool,
    },
    UpdateStreamsDescription(streams::DescriptionUpdate),
    CommitOffsets {
        request: OffsetCommitRequest,
        version: i16,
    },
    /// Returns `VerifyTransaction` or `CommitOffsets`; with a ticket, only the latter.
    CommitInTransaction(TransactionalCommit),
    FetchOffsets {
        group: OffsetFetchRequestGroup,
        require_stable: bool,
    },
    DeleteOffsets(OffsetDeleteRequest),
    Describe {
        groups: Vec<GroupId>,
        version: i16,
    },
    List(ListGroupsRequest),
    Delete {
        groups: Vec<GroupId>,
    },
    /// Deletes the offsets of deleted topics with these names. The shard's image must be current.
    TopicsDeleted(Vec<TopicName>),
    /// What all groups have committed.
    Committed,
    /// Commits or aborts the pending offsets of a producer.
    EndTransaction(ottla_core::protocol::batch::Marker),
}

/// What a shard answers. Errors that Kafka puts into the response are in the response.
#[derive(Debug, Clone, PartialEq)]
pub enum Response {
    Join(JoinGroupResponse),
    Sync(SyncGroupResponse),
    Heartbeat(HeartbeatResponse),
    Leave(LeaveGroupResponse),
    CommitOffsets(OffsetCommitResponse),
    /// The transaction is not open here. Confirm it with its coordinator, then repeat the commit.
    VerifyTransaction(Ticket),
    FetchOffsets(OffsetFetchResponseGroup),
    DeleteOffsets(OffsetDeleteResponse),
    Describe(DescribeGroupsResponse),
    List(ListGroupsResponse),
    Delete(DeleteGroupsResponse),
    ConsumerHeartbeat(ConsumerGroupHeartbeatResponse),
    ConsumerDescribe(DescribedGroup),
    ShareHeartbeat(Result<ShareGroupHeartbeatResponse, Rejection>),
    ShareDescribe(Result<share_group_describe_response::DescribedGroup, Rejection>),
    ListSharePartitions(assignor::Assignment),
    AlterShareOffsets(Results<()>),
    DeleteShareOffsets(Results<TopicId>),
    AwaitShareState(Unfinished),
    ShareWorkFinished,
    StreamsHeartbeat(Result<streams::HeartbeatResult, Rejection>),
    StreamsDescribe(Result<streams_group_describe_response::DescribedGroup, Rejection>),
    UpdateStreamsDescription(Result<(), Rejection>),
    TopicsDeleted,
    Committed(CommittedOffsets),
    TransactionEnded,
}

/// The result for each entry of a request, or the rejection of all.
type Results<T> = Result<Vec<Result<T, Rejection>>, Rejection>;

/// Unwraps the variant `$kind` in a `Result<Response, _>`, which is the only one that its request has.
#[macro_export]
macro_rules! response_of {
    ($result:expr, $kind:ident) => {
        $result.map(|response| match response {
            $crate::group::Response::$kind(response) => response,
            other => unreachable!("expected a {} response, not {other:?}", stringify!($kind)),
        })
    };
}
pub use response_of;

fn wire(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

fn wire_opt(text: Option<&Str>) -> Option<StrBytes> {
    text.map(|text| wire(text))
}

fn own(text: &StrBytes) -> Str {
    Arc::from(text.as_str())
}

fn own_opt(text: Option<&StrBytes>) -> Option<Str> {
    text.map(own)
}

fn millis(ms: i32) -> Duration {
    Duration::from_millis(u64::try_from(ms).unwrap_or(0))
}
