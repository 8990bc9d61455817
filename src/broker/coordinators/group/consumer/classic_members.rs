//! JoinGroup, SyncGroup, Heartbeat and LeaveGroup for classic members of a consumer group.
//!
//! The coordinator is the leader. A member's generation is its member epoch, each JoinGroup is one
//! step of its reconciliation, and REBALANCE_IN_PROGRESS asks it for the next step.

use std::{collections::BTreeSet, sync::Arc};

use kafka_protocol::{
    error::ResponseError,
    messages::{
        HeartbeatRequest, JoinGroupResponse, SyncGroupRequest, SyncGroupResponse,
        leave_group_request::MemberIdentity, leave_group_response::MemberResponse,
    },
};

use super::{
    embedded::Subscription,
    state::{ClassicMember, ConsumerGroup, Member, flatten},
    timeouts::Timeout,
    update::Update,
};
use crate::{
    coordinator::{Effects, Now},
    group::{
        GroupShard, Str,
        classic::{
            join::{Join, MAX_NAME_BYTES, REQUIRES_KNOWN_MEMBER_ID, error_response},
            leave,
        },
        managed::{MAX_SUBSCRIBED_TOPICS, Progress},
        subscription::CONSUMER,
        wire, wire_opt,
    },
};

/// A classic member that a request has identified.
struct Identified {
    group_id: Str,
    group: Arc<ConsumerGroup>,
    id: Str,
    classic: ClassicMember,
    rebalance_timeout_ms: i32,
}

impl GroupShard {
    /// Handles a JoinGroup for a consumer group that has members.
    pub(crate) fn join_consumer_group(
        &mut self,
        group: &str,
        join: Join,
        now: Now,
        out: &mut Effects<Self>,
    ) -> Result<JoinGroupResponse, ResponseError> {
        let mut update =
            self.decided.consumers.begin_update(group).ok_or(ResponseError::UnknownMemberId)?;
        self.check_classic_join(&update, &join)?;
        let is_new = join.member.is_empty();
        let id = if is_new { self.random_member_id() } else { join.member.clone() };
        if is_new && join.instance.is_none() && join.version >= REQUIRES_KNOWN_MEMBER_ID {
            return Ok(error_response(&id, ResponseError::MemberIdRequired));
        }
        let instance = join.instance.as_deref();
        let predecessor = instance.and_then(|name| update.group.instances.get(name)).cloned();
        if !is_new && instance.is_some() {
            update.find_member(&id, instance).map_err(|rejection| rejection.code)?;
        } else if let Some(old) = &predecessor {
            update.replace_member(old, &id);
        }

        let environment = &self.environment;
        let preferred = join.protocols.first().ok_or(ResponseError::InconsistentGroupProtocol)?;
        let protocol = preferred.name.clone();
        let Subscription { topics, owned, rack } =
            Subscription::decode(&preferred.metadata, &environment.image)
                .map_err(|_| ResponseError::InconsistentGroupProtocol)?;
        if topics.len() > MAX_SUBSCRIBED_TOPICS {
            return Err(ResponseError::InvalidRequest);
        }
        let Join { session_timeout_ms, rebalance_timeout_ms, protocols, .. } = join;
        let before = update.group.members.get(&id).cloned().unwrap_or_default();
        let member = Member {
            instance: join.instance.or_else(|| before.instance.clone()),
            rack: rack.or_else(|| before.rack.clone()),
            client_id: join.client.id.into(),
            client_host: join.client.host.into(),
            topics: Arc::new(topics),
            regex: None,
            rebalance_timeout_ms,
            assignor: before.assignor.clone(),
            classic: Some(ClassicMember { session_timeout_ms, protocols }),
        };
        let impact = update.set_member(&id, member, &environment.settings);
        update.update_epoch(impact.needs_epoch, environment);
        let downgrades = predecessor.is_some() && self.can_downgrade(&update.group);
        if !downgrades {
            update.update_target(environment, now);
        }
        self.accounts.admit_managed_group(&update.id, update.group.bytes())?;
        update.reconcile(&id, Some(&owned), impact.has_new_subscription, &environment.image);

        let mut response = JoinGroupResponse::default()
            .with_member_id(wire(&id))
            .with_generation_id(update.group.current(&id).epoch)
            .with_protocol_type(Some(wire(CONSUMER)))
            .with_protocol_name(Some(wire(&protocol)));
        let group = update.id.clone();
        if downgrades {
            let needs_rebalance = !update.group.is_stable();
            self.downgrade(update, needs_rebalance, now, out);
            // The member's SyncGroup must name the protocol that the classic group selected.
            if let Some(selected) = self.groups.get(&group).and_then(|new| new.protocol.as_ref()) {
                response.protocol_name = wire_opt(Some(selected));
            }
        } else {
            self.write_update(update, out);
            self.cancel_timeouts(&group, predecessor.as_ref().unwrap_or(&id));
            self.set_timeout(&group, &id, Timeout::Session, session_timeout_ms, now);
            self.set_timeout(&group, &id, Timeout::Sync, rebalance_timeout_ms, now);
        }
        Ok(response)
    }

    fn check_classic_join(&self, update: &Update, join: &Join) -> Result<(), ResponseError> {
        let (settings, group) = (&self.environment.settings, &update.group);
        if !settings.allows_upgrade && !settings.allows_downgrade {
            return Err(ResponseError::InconsistentGroupProtocol);
        }
        if join.member.len() > MAX_NAME_BYTES {
            return Err(ResponseError::UnknownMemberId);
        }
        let (instance, max_size) = (join.instance.as_deref(), settings.config.max_size);
        let capacity = update.check_capacity(&join.member, instance, max_size);
        capacity.map_err(|rejection| rejection.code)?;
        // A downgrade needs a protocol that all classic members support.
        let has_common_protocol = join.protocols.iter().any(|protocol| {
            let supporters = group.details.classic_protocols.get(&protocol.name);
            supporters.copied().unwrap_or(0) == group.details.classic_members
        });
        if *join.protocol_type == *CONSUMER && has_common_protocol {
            Ok(())
        } else {
            Err(ResponseError::InconsistentGroupProtocol)
        }
    }

    pub(crate) fn sync_consumer_group(
        &mut self,
        request: &SyncGroupRequest,
        now: Now,
    ) -> Result<SyncGroupResponse, ResponseError> {
        let instance = request.group_instance_id.as_deref();
        let Identified { group_id, group, id, classic, rebalance_timeout_ms } =
            self.identify(&request.group_id, &request.member_id, instance, request.generation_id)?;
        let protocol = classic.protocols.first().map(|protocol| &*protocol.name);
        if request.protocol_type.as_deref().is_some_and(|kind| kind != CONSUMER)
            || request.protocol_name.as_deref().is_some_and(|name| Some(name) != protocol)
        {
            return Err(ResponseError::InconsistentGroupProtocol);
        }
        let current = group.current(&id);
        // A member that must revoke partitions needs this response to learn which.
        if current.epoch < group.assignment_epoch() && current.progress != Progress::Unrevoked {
            self.start_timeout(&group_id, &id, Timeout::Join, rebalance_timeout_ms, now);
            return Err(ResponseError::RebalanceInProgress);
        }
        self.cancel_timeout(&group_id, &id, Timeout::Sync);
        self.set_timeout(&group_id, &id, Timeout::Session, classic.session_timeout_ms, now);
        Ok(SyncGroupResponse::default()
            .with_protocol_type(request.protocol_type.clone())
            .with_protocol_name(request.protocol_name.clone())
            .with_assignment(classic.encode(&current.assigned, &self.environment.image)))
    }

    pub(crate) fn heartbeat_consumer_group(
        &mut self,
        request: &HeartbeatRequest,
        now: Now,
    ) -> Result<(), ResponseError> {
        let instance = request.group_instance_id.as_deref();
        let Identified { group_id, group, id, classic, rebalance_timeout_ms } =
            self.identify(&request.group_id, &request.member_id, instance, request.generation_id)?;
        self.set_timeout(&group_id, &id, Timeout::Session, classic.session_timeout_ms, now);
        let current = group.current(&id);
        let is_held_by_other = |partition| {
            !current.assigned.contains_key(&partition)
                && group.details.owned.contains_key(&partition)
        };
        let can_advance = match current.progress {
            Progress::Stable => false,
            Progress::Unrevoked => true,
            Progress::Unreleased => !flatten(group.target(&id)).any(is_held_by_other),
        };
        // Differs from Kafka: only a join or a consumer's heartbeat computes a target, so a group of
        // classic members alone would otherwise never reassign the partitions of one that left.
        let needs_target = group.details.classic_members == group.members.len()
            && group.assignment_epoch() < group.epoch();
        if can_advance || needs_target || current.epoch < group.assignment_epoch() {
            self.start_timeout(&group_id, &id, Timeout::Join, rebalance_timeout_ms, now);
            return Err(ResponseError::RebalanceInProgress);
        }
        Ok(())
    }

    /// Removes members of either protocol: administrators use LeaveGroup for both.
    pub(crate) fn leave_consumer_group(
        &mut self,
        group: &str,
        members: &[MemberIdentity],
        now: Now,
        out: &mut Effects<Self>,
    ) -> Option<Vec<MemberResponse>> {
        let update = self.decided.consumers.begin_update(group)?;
        let mut leaving = BTreeSet::new();
        let responses = members.iter().map(|member| {
            let instance = member.group_instance_id.as_deref();
            let owner = instance.and_then(|instance| update.group.instances.get(instance));
            let id = match owner {
                Some(owner) if member.member_id.is_empty() => &**owner,
                _ => member.member_id.as_str(),
            };
            let found = update.find_member(id, instance).map_err(|rejection| rejection.code);
            let result = found.map(|id| {
                leaving.insert(id);
            });
            leave::answer(member, result)
        });
        let responses = responses.collect();
        self.remove_members(update, &leaving, now, out);
        Some(responses)
    }

    fn identify(
        &self,
        group: &str,
        member: &str,
        instance: Option<&str>,
        generation: i32,
    ) -> Result<Identified, ResponseError> {
        let update =
            self.decided.consumers.begin_update(group).ok_or(ResponseError::UnknownMemberId)?;
        let id = update.find_member(member, instance).map_err(|error| error.code)?;
        let member = Arc::clone(&update.group.members[&id]);
        let classic = member.classic.clone().ok_or(ResponseError::UnknownMemberId)?;
        if update.group.current(&id).epoch != generation {
            return Err(ResponseError::IllegalGeneration);
        }
        let rebalance_timeout_ms = member.rebalance_timeout_ms;
        Ok(Identified {
            group_id: update.id,
            group: update.group,
            id,
            classic,
            rebalance_timeout_ms,
        })
    }
}
