//! The four requests of every member of a classic group. Not a stable API.
//!
//! Each call makes one attempt. The caller finds the coordinator, and decides when to send
//! heartbeats and what to stop if they fail.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::{
    messages::{
        ApiKey, GroupId, HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest, SyncGroupRequest,
        join_group_request::JoinGroupRequestProtocol, leave_group_request::MemberIdentity,
        sync_group_request::SyncGroupRequestAssignment,
    },
    protocol::{Request, StrBytes},
};

use super::{
    classic_member::{JoinOutcome, Joined, Protocol},
    cluster::{Client, Lane, Target},
    error::ClientError,
    network::codec::{millis, text},
    wire::Error as WireError,
};

/// The connection to the coordinator, and the timeout of one request.
#[derive(Debug)]
pub struct Route {
    client: Client,
    target: Target,
    lane: Lane,
    within: Duration,
}

impl Route {
    #[must_use]
    pub fn new(client: &Client, target: Target, lane: Lane, within: Duration) -> Self {
        Self { client: client.clone(), target, lane, within }
    }

    async fn call<R: Request>(
        self,
        build: impl FnOnce(i16) -> R,
    ) -> Result<R::Response, ClientError> {
        let Self { client, target, lane, within } = self;
        client.call_within::<R, R>(target, lane, R::VERSIONS, within, |it| Ok(build(it))).await
    }
}

#[derive(Debug, Clone)]
pub struct Requests {
    pub protocol: Protocol,
    /// The instance ID of a static member (KIP-345).
    instance: Option<StrBytes>,
}

impl Requests {
    #[must_use]
    pub fn new(protocol: Protocol, instance: Option<&str>) -> Self {
        Self { protocol, instance: instance.map(text) }
    }

    /// `member` is empty for a new member.
    pub async fn join(
        &self,
        route: Route,
        member: &str,
        metadata: Bytes,
    ) -> Result<JoinOutcome, ClientError> {
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(text(self.protocol.name))
            .with_metadata(metadata);
        let build = |version| {
            let rebalance_timeout_ms = millis(self.protocol.rebalance_timeout);
            JoinGroupRequest::default()
                .with_group_id(self.group())
                .with_session_timeout_ms(millis(self.protocol.session_timeout))
                .with_rebalance_timeout_ms(if version >= 1 { rebalance_timeout_ms } else { -1 })
                .with_member_id(text(member))
                .with_group_instance_id(self.instance.clone().filter(|_| version >= 5))
                .with_protocol_type(text(self.protocol.protocol_type))
                .with_protocols(vec![protocol])
        };
        let response = route.call(build).await?;
        let member = response.member_id.to_string();
        if response.error_code == WireError::MemberIdRequired.code() {
            return Ok(JoinOutcome::MemberIdRequired(member));
        }
        self.check(ApiKey::JoinGroup, response.error_code)?;
        // A static leader that returns keeps the assignment (KIP-814).
        let members = response.members.into_iter().filter(|_| !response.skip_assignment);
        Ok(JoinOutcome::Joined(Joined {
            member,
            generation: response.generation_id,
            leader: response.leader.to_string(),
            members: members.map(|one| (one.member_id.to_string(), one.metadata)).collect(),
        }))
    }

    /// Returns this member's assignment. Only the leader passes `assignments`, by member ID.
    pub async fn sync(
        &self,
        route: Route,
        joined: &Joined,
        assignments: Vec<(String, Bytes)>,
    ) -> Result<Bytes, ClientError> {
        let assignments = assignments.into_iter().map(|(member, assignment)| {
            SyncGroupRequestAssignment::default()
                .with_member_id(text(&member))
                .with_assignment(assignment)
        });
        let assignments = assignments.collect();
        let build = |version| {
            SyncGroupRequest::default()
                .with_group_id(self.group())
                .with_generation_id(joined.generation)
                .with_member_id(text(&joined.member))
                .with_group_instance_id(self.instance.clone().filter(|_| version >= 3))
                .with_protocol_type((version >= 5).then(|| text(self.protocol.protocol_type)))
                .with_protocol_name((version >= 5).then(|| text(self.protocol.name)))
                .with_assignments(assignments)
        };
        let response = route.call(build).await?;
        self.check(ApiKey::SyncGroup, response.error_code)?;
        Ok(response.assignment)
    }

    pub async fn heartbeat(
        &self,
        route: Route,
        member: &str,
        generation: i32,
    ) -> Result<(), ClientError> {
        let build = |version| {
            HeartbeatRequest::default()
                .with_group_id(self.group())
                .with_generation_id(generation)
                .with_member_id(text(member))
                .with_group_instance_id(self.instance.clone().filter(|_| version >= 3))
        };
        self.check(ApiKey::Heartbeat, route.call(build).await?.error_code)
    }

    /// A static member may pass an empty `member`.
    pub async fn leave(&self, route: Route, member: &str) -> Result<(), ClientError> {
        let request = LeaveGroupRequest::default().with_group_id(self.group());
        let identity = MemberIdentity::default().with_group_instance_id(self.instance.clone());
        let build = |version| match version {
            3.. => request.with_members(vec![identity.with_member_id(text(member))]),
            _ => request.with_member_id(text(member)),
        };
        self.check(ApiKey::LeaveGroup, route.call(build).await?.error_code)
    }

    fn group(&self) -> GroupId {
        GroupId(text(&self.protocol.group))
    }

    fn check(&self, api: ApiKey, code: i16) -> Result<(), ClientError> {
        ClientError::check(api, code, None, || self.protocol.group.clone())
    }
}
