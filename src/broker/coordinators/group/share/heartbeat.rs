//! ShareGroupHeartbeat: joining, staying in and leaving a share group, and the members' sessions.

use std::sync::Arc;

use kafka_protocol::{
    error::ResponseError,
    messages::{
        ShareGroupHeartbeatResponse,
        share_group_heartbeat_response::{self as response, TopicPartitions},
    },
};
use tracing::info;

use super::{
    request::Heartbeat,
    state::{Change, Current, Member, Share, ShareGroup},
    update::Update,
};
use crate::{
    coordinator::{Effects, Now, Token},
    group::{
        GroupShard, Rejection, Response, Str,
        assignor::Assignment,
        managed::LEAVE_EPOCH,
        millis, own, own_opt,
        timers::{Kind, Timer},
        wire,
    },
};

type Outcome = Result<ShareGroupHeartbeatResponse, Rejection>;

fn session(group: &Str, member: &Str) -> Timer {
    Timer { group: group.clone(), kind: Kind::ShareSession(member.clone()) }
}

impl GroupShard {
    pub(crate) fn share_heartbeat(
        &mut self,
        token: Token,
        heartbeat: &Heartbeat,
        now: Now,
        out: &mut Effects<Self>,
    ) {
        let outcome = self.apply_share_heartbeat(heartbeat, now, out);
        let (id, member) = (&heartbeat.request.group_id, heartbeat.request.member_id.as_str());
        let is_committed = self.is_member_committed::<Share>(id, member);
        if outcome.is_ok() && is_committed && !out.has_records() {
            out.reply_now(token, Response::ShareHeartbeat(outcome));
        } else {
            out.reply(token, Response::ShareHeartbeat(outcome));
        }
    }

    fn apply_share_heartbeat(
        &mut self,
        heartbeat: &Heartbeat,
        now: Now,
        out: &mut Effects<Self>,
    ) -> Outcome {
        let request = &heartbeat.request;
        let (group, epoch) = (request.group_id.as_str(), request.member_epoch);
        let update = match self.open_share_group(group)? {
            Some(update) => update,
            None if epoch == 0 => Update::new(group.into(), Arc::default()),
            None if epoch == LEAVE_EPOCH => return Err(self.no_such_group::<Share>(group)),
            None => return Err(Rejection::no_group(format!("Share group {group} not found."))),
        };
        let member = request.member_id.as_str();
        let id = match update.find_member(member, None) {
            Ok(id) => id,
            Err(unknown) if epoch == LEAVE_EPOCH => return Err(unknown),
            Err(unknown) => {
                let max_size = self.settings.share(&self.topics.image).max_size;
                update.check_capacity(member, None, max_size)?;
                if epoch == 0 { member.into() } else { return Err(unknown) }
            }
        };
        if epoch == LEAVE_EPOCH {
            self.remove_share_member(update, &id, out);
            let response = ShareGroupHeartbeatResponse::default().with_member_id(Some(wire(&id)));
            return Ok(response.with_member_epoch(epoch));
        }
        check_epoch(update.group.current(&id), epoch)?;
        self.keep_share_member(update, &id, heartbeat, now, out)
    }

    fn keep_share_member(
        &mut self,
        mut update: Update,
        id: &Str,
        heartbeat: &Heartbeat,
        now: Now,
        out: &mut Effects<Self>,
    ) -> Outcome {
        let (image, before) = (&self.topics.image, Arc::clone(&update.group));
        let config = self.settings.share_group(image, &update.id);
        let old = before.members.get(id).map(|old| &**old);
        let member = updated_member(old, heartbeat);
        let has_new_topics = old.is_none_or(|old| old.topics != member.topics);
        if old != Some(&member) {
            update.push(Change::Member(id.clone(), Some(member)));
        }
        if has_new_topics || !self.environment.up_to_date.contains(&update.id) {
            update.update_epoch(has_new_topics, image);
            update.add_partitions(image, self.decided.shares.min_epoch(now));
        }
        update.assign(config.assignment_interval_ms, now, |group| group.run_assignor(image));
        let is_up_to_date = self.admit_heartbeat(&mut update, &before, id, false, 0)?.is_none();
        update.reconcile(id, has_new_topics, image);

        let current = update.group.current(id);
        // A client sends its subscription when it joins, and after an error.
        let sends_assignment = heartbeat.request.subscribed_topic_names.is_some()
            || before.current(id).assigned != current.assigned;
        let response = ShareGroupHeartbeatResponse::default()
            .with_member_id(Some(wire(id)))
            .with_member_epoch(current.epoch)
            .with_heartbeat_interval_ms(config.heartbeat_interval_ms)
            .with_assignment(sends_assignment.then(|| assignment(&current.assigned)));
        let group = update.id.clone();
        self.write_share_update(update, out);
        self.timers.set(session(&group, id), now.monotonic + millis(config.session_timeout_ms));
        if is_up_to_date {
            self.environment.up_to_date.insert(group);
        }
        Ok(response)
    }

    fn remove_share_member(&mut self, mut update: Update, id: &Str, out: &mut Effects<Self>) {
        update.remove_member(id);
        update.update_epoch(true, &self.topics.image);
        update.assign_if_empty();
        self.timers.cancel(&session(&update.id, id));
        self.write_share_update(update, out);
    }

    pub(crate) fn share_session_expired(
        &mut self,
        group: &Str,
        member: &Str,
        out: &mut Effects<Self>,
    ) {
        // A rollback can leave the timer of a member that does not exist.
        if let Ok(Some(update)) = self.open_share_group(group)
            && update.group.members.contains_key(member)
        {
            info!(%group, %member, "removing a share group member whose session expired");
            self.remove_share_member(update, member, out);
        }
    }

    /// Starts the session timers that the group's members lack.
    pub(super) fn start_share_sessions(&mut self, id: &Str, group: &ShareGroup, now: Now) {
        let timeout_ms = self.settings.share_group(&self.topics.image, id).session_timeout_ms;
        for timer in group.members.keys().map(|member| session(id, member)) {
            if !self.timers.is_set(&timer) {
                self.timers.set(timer, now.monotonic + millis(timeout_ms));
            }
        }
    }
}

/// Accepts 0, the member's epoch, or its previous one, because a response may have been lost.
fn check_epoch(current: &Current, epoch: i32) -> Result<(), Rejection> {
    let Current { epoch: known, previous_epoch, .. } = *current;
    if epoch == 0 || epoch == known || (epoch < known && epoch == previous_epoch) {
        return Ok(());
    }
    let (relation, previous) = if epoch > known {
        ("greater", String::new())
    } else {
        ("smaller", format!(", and it does not match the previous member epoch ({previous_epoch})"))
    };
    let message = format!(
        "The share group member has a {relation} member epoch ({epoch}) than the one known by the \
         group coordinator ({known}){previous}. The member must abandon all its partitions and \
         rejoin."
    );
    Err(Rejection::new(ResponseError::FencedMemberEpoch, message))
}

/// The member's metadata with the fields that the request sets.
fn updated_member(old: Option<&Member>, Heartbeat { request, client }: &Heartbeat) -> Member {
    let mut member = old.cloned().unwrap_or_default();
    member.rack = own_opt(request.rack_id.as_ref()).or(member.rack);
    if *member.client_id != client.id || *member.client_host != client.host {
        member.client_id = client.id.as_str().into();
        member.client_host = client.host.as_str().into();
    }
    if let Some(topics) = &request.subscribed_topic_names {
        member.topics = Arc::new(topics.iter().map(|topic| own(topic)).collect());
    }
    member
}

fn assignment(assigned: &Assignment) -> response::Assignment {
    let topics = assigned.iter().map(|(topic, partitions)| {
        let entry = TopicPartitions::default().with_topic_id(topic.0);
        entry.with_partitions(partitions.iter().copied().collect())
    });
    response::Assignment::default().with_topic_partitions(topics.collect())
}
