//! ConsumerGroupHeartbeat: joining, staying in and leaving a consumer group.
//!
//! The heartbeat of a reconciled member costs a few map lookups and writes no record.

use std::{collections::BTreeSet, sync::Arc};

use kafka_protocol::{
    error::ResponseError,
    messages::{
        ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
        consumer_group_heartbeat_response::{Assignment, TopicPartitions},
    },
};
use ottla_core::base::TopicId;

use super::{
    embedded::Partitions,
    request::Heartbeat,
    state::{Consumer, ConsumerGroup, Held, Member, by_topic},
    timeouts::Timeout,
    update::Update,
};
use crate::{
    coordinator::{Effects, Now, Token},
    group::{
        Client, GroupShard, Rejection, Response,
        managed::{LEAVE_EPOCH, STATIC_LEAVE_EPOCH},
        own, own_opt, wire,
    },
};

type Outcome = Result<ConsumerGroupHeartbeatResponse, Rejection>;

impl GroupShard {
    pub(crate) fn consumer_heartbeat(
        &mut self,
        token: Token,
        heartbeat: &Heartbeat,
        now: Now,
        out: &mut Effects<Self>,
    ) {
        let request = &heartbeat.request;
        let outcome = self.check_settings(request).and_then(|()| match request.member_epoch {
            LEAVE_EPOCH | STATIC_LEAVE_EPOCH => self.consumer_leave(request, now, out),
            _ => self.join_or_stay(heartbeat, now, out),
        });
        let is_settled = outcome.is_ok()
            && !out.has_records()
            && self.is_member_committed::<Consumer>(&request.group_id, &request.member_id);
        let response = outcome.unwrap_or_else(Rejection::into_response);
        if is_settled {
            out.reply_now(token, Response::ConsumerHeartbeat(response));
        } else {
            out.reply(token, Response::ConsumerHeartbeat(response));
        }
    }

    fn check_settings(&self, request: &ConsumerGroupHeartbeatRequest) -> Result<(), Rejection> {
        self.check_enabled()?;
        let settings = &self.environment.settings;
        match request.server_assignor.as_deref() {
            Some(name) if settings.assignor(name).is_none() => {
                let known: Vec<_> = settings.assignors.iter().map(|known| known.name()).collect();
                let message = format!(
                    "ServerAssignor {name:.255} is not supported. Supported assignors: {}.",
                    known.join(", ")
                );
                Err(Rejection::new(ResponseError::UnsupportedAssignor, message))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn check_enabled(&self) -> Result<(), Rejection> {
        if self.environment.settings.is_enabled {
            return Ok(());
        }
        let message = "The consumer protocol is disabled. Add consumer to \
                       group.coordinator.rebalance.protocols, or use group.protocol=classic.";
        Err(Rejection::new(ResponseError::UnsupportedVersion, message))
    }

    fn join_or_stay(
        &mut self,
        heartbeat: &Heartbeat,
        now: Now,
        out: &mut Effects<Self>,
    ) -> Outcome {
        let Heartbeat { request, client, may_describe } = heartbeat;
        let is_joining = request.member_epoch == 0;
        let (mut update, replaces_classic) = self.open_group(&request.group_id, is_joining)?;
        let instance = request.instance_id.as_deref();
        let max_size = self.environment.settings.config.max_size;
        update.check_capacity(&request.member_id, instance, max_size)?;
        let owned: Option<Partitions> = request.topic_partitions.as_ref().map(|topics| {
            let partitions = topics.iter().flat_map(|topic| {
                topic.partitions.iter().map(|index| (TopicId(topic.topic_id), *index))
            });
            partitions.collect()
        });
        let (id, replaced) = if is_joining {
            let is_unnamed = request.member_id.is_empty();
            let id = if is_unnamed { self.random_member_id() } else { own(&request.member_id) };
            // A classic static member never announces that it leaves.
            let replaced = update.take_over_instance(&id, instance, |old| old.classic.is_some())?;
            (id, replaced)
        } else {
            let id = update.find_member(&request.member_id, instance)?;
            update.group.check_epoch(&id, request.member_epoch, |assigned| {
                owned.as_ref().is_some_and(|owned| owned.iter().all(|it| assigned.contains_key(it)))
            })?;
            (id, None)
        };

        let environment = &self.environment;
        let before = Arc::clone(&update.group);
        let member = updated_member(&before, &id, request, client);
        let regex = member.regex.clone();
        let mut impact = update.set_member(&id, member, &environment.settings);
        if let Some(regex) = &regex {
            impact.needs_epoch |=
                update.resolve_regex(regex, may_describe.as_ref(), environment, now)?;
        }
        update.update_epoch(impact.needs_epoch, environment);
        update.update_target(environment, now);
        self.admit_heartbeat(&mut update, &before, &id, is_joining, 0)?;
        let has_moved =
            update.reconcile(&id, owned.as_ref(), impact.has_new_subscription, &environment.image);

        let current = update.group.current(&id);
        // A client sends every field after an error, when it may have missed an assignment.
        let is_full_request = request.rebalance_timeout_ms != -1
            && owned.is_some()
            && (request.subscribed_topic_names.is_some()
                || request.subscribed_topic_regex.is_some());
        let sends_assignment = is_joining
            || is_full_request
            || (has_moved && before.current(&id).assigned != current.assigned);
        let response = ConsumerGroupHeartbeatResponse::default()
            .with_member_id(Some(wire(&id)))
            .with_member_epoch(current.epoch)
            .with_heartbeat_interval_ms(environment.heartbeat_interval_ms(&update.id))
            .with_assignment(sends_assignment.then(|| assignment(&current.assigned)));

        let (group_id, group) = (update.id.clone(), Arc::clone(&update.group));
        if replaces_classic {
            self.finish_upgrade(update, now, out);
        } else {
            self.write_update(update, out);
        }
        if is_joining {
            // The member, or the one that it replaces, may have used the classic protocol.
            self.cancel_timeouts(&group_id, replaced.as_ref().unwrap_or(&id));
        }
        if has_moved || is_joining {
            self.cancel_timeout(&group_id, &id, Timeout::Revocation);
            self.start_revocation_timeout(&group_id, &group, &id, now);
        }
        let session_timeout_ms = self.environment.session_timeout_ms(&group_id);
        self.set_timeout(&group_id, &id, Timeout::Session, session_timeout_ms, now);
        Ok(response)
    }

    /// Starts an update, and reports whether it replaces a classic group. Only a joining member
    /// creates or converts a group.
    fn open_group(&self, id: &str, is_joining: bool) -> Result<(Update, bool), Rejection> {
        if let Some(update) = self.decided.consumers.begin_update(id) {
            return Ok((update, false));
        }
        match (self.groups.get(id), is_joining) {
            (Some(classic), true) => Ok((self.begin_upgrade(classic)?, true)),
            (None, _) if self.decided.names(id) => Err(self.no_such_group::<Consumer>(id)),
            (None, true) => Ok((Update::new(id.into(), Arc::default()), false)),
            (Some(_), false) => Err(self.no_such_group::<Consumer>(id)),
            (None, false) => Err(Rejection::no_group(format!("Consumer group {id} not found."))),
        }
    }

    fn consumer_leave(
        &mut self,
        request: &ConsumerGroupHeartbeatRequest,
        now: Now,
        out: &mut Effects<Self>,
    ) -> Outcome {
        let update = self.decided.consumers.begin_update(&request.group_id);
        let mut update = update.ok_or_else(|| self.no_such_group::<Consumer>(&request.group_id))?;
        let id = update.find_member(&request.member_id, request.instance_id.as_deref())?;
        let response = ConsumerGroupHeartbeatResponse::default()
            .with_member_id(Some(wire(&id)))
            .with_member_epoch(request.member_epoch);
        if request.member_epoch == LEAVE_EPOCH {
            self.remove_members(update, &BTreeSet::from([id]), now, out);
            return Ok(response);
        }
        self.cancel_timeout(&update.id, &id, Timeout::Revocation);
        update.reserve_for_successor(&id);
        self.write_update(update, out);
        Ok(response)
    }
}

/// The member's metadata with the fields that the request sets.
fn updated_member(
    group: &ConsumerGroup,
    id: &str,
    request: &ConsumerGroupHeartbeatRequest,
    client: &Client,
) -> Member {
    let mut member = group.members.get(id).map_or_else(Member::default, |old| Member::clone(old));
    member.classic = None;
    if request.member_epoch == 0 {
        // Differs from Kafka, where a restarted static member inherits what its join omits.
        (member.topics, member.regex, member.assignor) = Default::default();
    }
    member.instance = own_opt(request.instance_id.as_ref()).or(member.instance);
    member.rack = own_opt(request.rack_id.as_ref()).or(member.rack);
    member.assignor = own_opt(request.server_assignor.as_ref()).or(member.assignor);
    if *member.client_id != client.id || *member.client_host != client.host {
        member.client_id = client.id.as_str().into();
        member.client_host = client.host.as_str().into();
    }
    if request.rebalance_timeout_ms != -1 {
        member.rebalance_timeout_ms = request.rebalance_timeout_ms;
    }
    if let Some(topics) = &request.subscribed_topic_names {
        member.topics = Arc::new(topics.iter().map(|topic| own(topic)).collect());
    }
    if let Some(regex) = &request.subscribed_topic_regex {
        member.regex = (!regex.is_empty()).then(|| own(regex));
    }
    member
}

fn assignment(held: &Held) -> Assignment {
    let topics = by_topic(held).into_iter().map(|(topic, partitions)| {
        TopicPartitions::default()
            .with_topic_id(topic.0)
            .with_partitions(partitions.into_iter().collect())
    });
    Assignment::default().with_topic_partitions(topics.collect())
}
