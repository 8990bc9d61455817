//! StreamsGroupHeartbeat: joining, staying in and leaving a Streams group.
//!
//! The heartbeat of a reconciled member costs a few map lookups and writes no record.

use std::{sync::Arc, time::Duration};

use kafka_protocol::{error::ResponseError, messages::create_topics_request::CreatableTopic};
use ottla_core::protocol::generated::StreamsGroupHeartbeatResponse;

use super::{
    Rejection, STATIC_LEAVE_EPOCH, reconcile,
    request::{Heartbeat, task_offsets},
    response::{Responder, leave_response},
    state::{Change, Held, Member, Role, Streams, StreamsGroup, Tasks},
    status::{Code, Status},
    timeouts::Timeout,
    transient::{ReportedOffsets, View},
    update::Update,
};
use crate::{
    coordinator::{Effects, Now, Token},
    group::{
        GroupShard, Response, Str, classic::GroupState, managed::LEAVE_EPOCH, millis, own, own_opt,
        state,
    },
};

/// How long one member has to send the topology's description before another is asked.
const DESCRIPTION_INTERVAL: Duration = Duration::from_secs(30);

/// The outcome of a valid heartbeat.
#[derive(Debug, Clone, PartialEq)]
pub struct HeartbeatResult {
    pub response: StreamsGroupHeartbeatResponse,
    /// The internal topics to create with the sender's rights.
    pub missing_topics: Vec<CreatableTopic>,
}

impl GroupShard {
    pub(crate) fn streams_heartbeat(
        &mut self,
        token: Token,
        heartbeat: &Heartbeat,
        now: Now,
        out: &mut Effects<Self>,
    ) {
        let result = self.apply_streams_heartbeat(heartbeat, now, out);
        let (group, member) = (heartbeat.group_id(), &heartbeat.request.member_id);
        let is_committed = self.is_member_committed::<Streams>(group, member);
        if result.is_ok() && !out.has_records() && is_committed {
            out.reply_now(token, Response::StreamsHeartbeat(result));
        } else {
            out.reply(token, Response::StreamsHeartbeat(result));
        }
    }

    fn apply_streams_heartbeat(
        &mut self,
        heartbeat: &Heartbeat,
        now: Now,
        out: &mut Effects<Self>,
    ) -> Result<HeartbeatResult, Rejection> {
        self.check_streams_enabled()?;
        match heartbeat.request.member_epoch {
            LEAVE_EPOCH | STATIC_LEAVE_EPOCH => self.leave_streams_group(heartbeat, now, out),
            _ => self.join_or_stay_in_streams_group(heartbeat, now, out),
        }
    }

    fn join_or_stay_in_streams_group(
        &mut self,
        heartbeat: &Heartbeat,
        now: Now,
        out: &mut Effects<Self>,
    ) -> Result<HeartbeatResult, Rejection> {
        let is_joining = heartbeat.topology.is_some();
        let owned = heartbeat.owned();
        let mut update = self.open_streams_group(heartbeat.group_id(), is_joining)?;
        let before = Arc::clone(&update.group);
        let (id, replaced) = self.admit_streams_member(&mut update, heartbeat, owned.as_ref())?;
        let needs_epoch = update.set_member(&id, updated_member(&update.group, &id, heartbeat));
        heartbeat.topology.iter().try_for_each(|topology| update.set_topology(topology))?;
        let view = self.streams_view(&update)?;
        owned.iter().try_for_each(|owned| check_tasks(owned, &view))?;

        let offsets = self.reported_offsets(&update.id, &id, heartbeat);
        let starts_delay = before.is_empty() && view.config.initial_rebalance_delay_ms > 0;
        update.update_epoch(needs_epoch, &view.inputs);
        let mut delay = if starts_delay {
            Some(initial_delay())
        } else {
            self.assign_if_due(&mut update, &view, (&id, offsets.as_ref()), now)
        };
        let transient_bytes = self.streams.bytes(&update.id);
        if let Some(error) =
            self.admit_heartbeat(&mut update, &before, &id, is_joining, transient_bytes)?
        {
            delay = Some(Status::new(Code::AssignmentDelayed, error.to_string()));
        }
        let next = reconcile::step(&update.group, &id, owned.as_ref());
        let has_moved = next.is_some();
        let has_new_tasks = next.as_ref().is_some_and(|next| {
            !next.assigned.keys().eq(update.group.current(&id).assigned.keys())
        });
        next.into_iter().for_each(|next| update.push(Change::Current(id.clone(), Some(next))));

        let (group_id, group) = (update.id.clone(), Arc::clone(&update.group));
        if self.groups.contains_key(&group_id) {
            self.decided.apply(&classic_tombstone(&group_id));
            self.drop_group(&group_id, ResponseError::UnknownMemberId, now, out);
        }
        self.write_streams_update(update, out);
        replaced.into_iter().for_each(|old| self.forget_streams_member(&group_id, &old));
        if has_moved || is_joining {
            self.reset_revocation_timeout(&group_id, &group, &id, now);
        }
        let after = |ms| now.monotonic + millis(ms);
        let session = Timeout::Session(id.clone()).of(&group_id);
        self.timers.set(session, after(view.config.session_timeout_ms));
        if starts_delay {
            let timer = Timeout::InitialDelay.of(&group_id);
            self.timers.set(timer, after(view.config.initial_rebalance_delay_ms));
        }
        offsets.into_iter().for_each(|it| self.store_offsets(&group_id, &group, &id, it));

        let transient = self.streams.entry(&group_id);
        // The processors of a restarted application may have changed, although its topics have not.
        transient.set_view(&view, group.description().is_some() && !before.is_empty());
        if heartbeat.request.shutdown_application {
            transient.shutdown_by.get_or_insert_with(|| id.clone());
        }
        let responder =
            Responder { heartbeat, group: &group, id: &id, view: &view, image: &self.topics.image };
        // Differs from Kafka, where a member that missed a response may never receive its tasks.
        let is_behind =
            owned.is_some_and(|owned| !owned.iter().eq(group.current(&id).assigned.keys()));
        let statuses = responder.statuses(delay, transient.shutdown_by.as_ref());
        let mut response = responder.respond(is_joining || has_new_tasks || is_behind, &statuses);
        if responder.can_describe_topology()
            && transient.description_due.is_some_and(|due| due <= now.monotonic)
        {
            response.topology_description_required = true;
            transient.description_due = Some(now.monotonic + DESCRIPTION_INTERVAL);
        }
        Ok(HeartbeatResult { response, missing_topics: view.configured.missing.clone() })
    }

    /// Starts an update. Only a joining member creates a group, or replaces an empty classic one.
    fn open_streams_group(&self, id: &str, is_joining: bool) -> Result<Update, Rejection> {
        if let Some(update) = self.decided.streams.begin_update(id) {
            return Ok(update);
        }
        let mut update = Update::new(id.into(), Arc::default());
        let is_empty_classic = self.groups.get(id).is_some_and(|it| it.state == GroupState::Empty);
        if is_joining && is_empty_classic {
            update.records.push(classic_tombstone(&update.id).encode());
        } else if self.decided.names(id) {
            return Err(self.no_such_group::<Streams>(id));
        } else if !is_joining {
            return Err(Rejection::no_group(format!("Streams group {id} not found.")));
        }
        Ok(update)
    }

    /// Returns the sender's id, and that of the static member that it replaces.
    fn admit_streams_member(
        &self,
        update: &mut Update,
        heartbeat: &Heartbeat,
        owned: Option<&Tasks>,
    ) -> Result<(Str, Option<Str>), Rejection> {
        let request = &heartbeat.request;
        let instance = request.instance_id.as_deref();
        if request.member_epoch != 0 {
            let id = update.find_member(&request.member_id, instance)?;
            update.group.check_epoch(&id, request.member_epoch, |assigned| {
                owned.is_some_and(|owned| is_within(owned, assigned))
            })?;
            return Ok((id, None));
        }
        update.check_capacity(&request.member_id, instance, self.streams.config.max_size)?;
        let id = own(&request.member_id);
        let replaced = update.take_over_instance(&id, instance, |_| false)?;
        Ok((id, replaced))
    }

    /// Computes a missing target, or returns why it must wait. `sender` has the offsets in the
    /// current request, which are not stored yet.
    fn assign_if_due(
        &self,
        update: &mut Update,
        view: &View,
        sender: (&str, Option<&ReportedOffsets>),
        now: Now,
    ) -> Option<Status> {
        if self.timers.is_set(&Timeout::InitialDelay.of(&update.id)) {
            return Some(initial_delay());
        }
        let transient = self.streams.get(&update.id);
        let offsets = |member: &str| {
            let reported = sender.1.filter(|_| member == sender.0);
            Some(&reported.or_else(|| transient?.offsets(member))?.current)
        };
        let detail = "Assignment delayed due to the configured assignment interval.";
        let is_assigned = update.update_target(view, offsets, now);
        (!is_assigned).then(|| Status::new(Code::AssignmentDelayed, detail))
    }

    /// The member's task offsets, if the request changes them.
    fn reported_offsets(
        &self,
        group: &str,
        member: &str,
        heartbeat: &Heartbeat,
    ) -> Option<ReportedOffsets> {
        let (current, end) = (&heartbeat.request.task_offsets, &heartbeat.request.task_end_offsets);
        current.as_ref().or(end.as_ref())?;
        let none = ReportedOffsets::default();
        let known = self.streams.get(group).and_then(|it| it.offsets(member)).unwrap_or(&none);
        Some(ReportedOffsets {
            current: current.as_deref().map_or_else(|| known.current.clone(), task_offsets),
            end: end.as_deref().map_or_else(|| known.end.clone(), task_offsets),
        })
    }

    /// Offsets only guide the assignor, so the member keeps running if they exceed the budget.
    fn store_offsets(
        &mut self,
        id: &Str,
        group: &StreamsGroup,
        member: &Str,
        offsets: ReportedOffsets,
    ) {
        self.streams.entry(id).take_offsets(member);
        let bytes = group.bytes() + self.streams.bytes(id) + offsets.bytes();
        if self.accounts.admit_managed_group(id, bytes).is_ok() {
            self.streams.entry(id).set_offsets(member, offsets);
        }
    }

    fn leave_streams_group(
        &mut self,
        heartbeat: &Heartbeat,
        now: Now,
        out: &mut Effects<Self>,
    ) -> Result<HeartbeatResult, Rejection> {
        let request = &heartbeat.request;
        let update = self.decided.streams.begin_update(&request.group_id);
        let mut update = update.ok_or_else(|| self.no_such_group::<Streams>(&request.group_id))?;
        let id = update.find_member(&request.member_id, request.instance_id.as_deref())?;
        if request.shutdown_application {
            self.streams.entry(&update.id).shutdown_by.get_or_insert_with(|| id.clone());
        }
        let response = leave_response(&id, request.member_epoch);
        if request.member_epoch == LEAVE_EPOCH {
            self.remove_streams_member(update, &id, out);
        } else {
            update.reserve_for_successor(&id);
            let group = update.id.clone();
            self.reset_revocation_timeout(&group, &update.group, &id, now);
            self.write_streams_update(update, out);
            self.finish_shutdown(&group);
        }
        Ok(HeartbeatResult { response, missing_topics: vec![] })
    }

    /// Ends a requested shutdown once only static members that have left remain.
    ///
    /// Differs from Kafka, which shuts their successors down too, until every session has expired.
    pub(super) fn finish_shutdown(&mut self, id: &Str) {
        let is_requested = self.streams.get(id).is_some_and(|it| it.shutdown_by.is_some());
        let Some(group) = self.decided.streams.get(id).filter(|_| is_requested) else { return };
        if group.currents.values().all(|current| current.epoch == STATIC_LEAVE_EPOCH) {
            self.streams.entry(id).shutdown_by = None;
        }
    }
}

fn classic_tombstone(id: &Str) -> state::Change {
    state::Change::Group { group: id.clone(), metadata: None }
}

fn initial_delay() -> Status {
    let detail = "Assignment delayed due to the configured initial rebalance delay.";
    Status::new(Code::AssignmentDelayed, detail)
}

/// Whether a member that owns these tasks has no more than its assignment.
fn is_within(owned: &Tasks, assigned: &Held) -> bool {
    // Differs from Kafka, which fences a member that missed the promotion of its standby.
    owned.iter().all(|copy| {
        assigned.contains_key(copy) || assigned.contains_key(&(Role::Active, copy.1.clone()))
    })
}

/// Rejects tasks that a ready topology does not have.
fn check_tasks(owned: &Tasks, view: &View) -> Result<(), Rejection> {
    for (_, (subtopology, partition)) in owned.iter().filter(|_| view.configured.is_ready()) {
        let message = match view.topology.position(subtopology).map(|at| view.configured.tasks[at])
        {
            Some(count) if (0..count).contains(partition) => continue,
            Some(count) => format!(
                "Task {partition} for subtopology {subtopology} is invalid. Number of tasks for \
                 this subtopology: {count}"
            ),
            None => format!("Subtopology {subtopology} does not exist in the topology."),
        };
        return Err(Rejection::new(ResponseError::InvalidRequest, message));
    }
    Ok(())
}

/// The member's metadata with the fields that the request sets.
fn updated_member(group: &StreamsGroup, id: &str, heartbeat: &Heartbeat) -> Member {
    let Heartbeat { request, client, topology, .. } = heartbeat;
    let mut member = group.members.get(id).map_or_else(Member::default, |old| Member::clone(old));
    if let Some(topology) = topology {
        (member.topology_epoch, member.endpoint) = (topology.epoch(), None);
    }
    member.instance = own_opt(request.instance_id.as_ref()).or(member.instance);
    member.rack = own_opt(request.rack_id.as_ref()).or(member.rack);
    member.process = own_opt(request.process_id.as_ref()).unwrap_or(member.process);
    let endpoint = request.user_endpoint.as_ref().map(|it| (own(&it.host), it.port));
    member.endpoint = endpoint.or(member.endpoint);
    if *member.client_id != client.id || *member.client_host != client.host {
        member.client_id = client.id.as_str().into();
        member.client_host = client.host.as_str().into();
    }
    if request.rebalance_timeout_ms != -1 {
        member.rebalance_timeout_ms = request.rebalance_timeout_ms;
    }
    if let Some(tags) = &request.client_tags {
        member.tags = Arc::new(tags.iter().map(|tag| (own(&tag.key), own(&tag.value))).collect());
    }
    member
}
