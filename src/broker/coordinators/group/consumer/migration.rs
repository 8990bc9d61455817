//! Converts a group between the classic and the consumer protocol while it has members.
//!
//! One batch deletes the records of the old type and writes those of the new one. The generation
//! and the group epoch continue each other, and committed offsets are not touched.

use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use ottla_metadata::MetadataImage;

use super::{
    embedded::{self, Subscription},
    state::{Change, ClassicMember, ConsumerGroup, Current, Held, Member, by_topic},
    update::Update,
};
use crate::{
    coordinator::{Effects, Now},
    group::{
        GroupShard, Rejection, Str,
        classic::{Group, GroupState, member},
        managed::{GroupEpoch, INITIAL_EPOCH, Progress, TargetEpoch},
        shard::{Continuation, Step},
        state,
        subscription::CONSUMER,
    },
};

fn classic_tombstone(id: &Str) -> state::Change {
    state::Change::Group { group: id.clone(), metadata: None }
}

impl GroupShard {
    /// An update that replaces `classic` with a consumer group that has the same members.
    pub(super) fn begin_upgrade(&self, classic: &Group) -> Result<Update, Rejection> {
        let mut update = Update::new(classic.id.clone(), Arc::default());
        update.records.push(classic_tombstone(&classic.id).encode());
        if classic.state == GroupState::Empty {
            return Ok(update);
        }
        match self.convert_members(classic, &mut update) {
            Ok(()) => Ok(update),
            Err(reason) => Err(Rejection::no_group(format!(
                "Cannot upgrade classic group {} to consumer group because {reason}.",
                classic.id
            ))),
        }
    }

    fn convert_members(&self, classic: &Group, update: &mut Update) -> Result<(), &'static str> {
        let (settings, image) = (&self.environment.settings, &self.environment.image);
        if !settings.allows_upgrade {
            return Err("online upgrade is disabled");
        }
        if !classic.is_consumer_group() {
            return Err("the group does not use the consumer embedded protocol");
        }
        if classic.members.len() > settings.max_size() {
            return Err("the group size exceeds the consumer group maximum size");
        }
        let epoch = classic.generation.max(INITIAL_EPOCH);
        let mut is_stable = classic.state == GroupState::Stable;
        for (id, member) in &classic.members {
            let (member, current) = upgraded_member(classic, member, epoch, image)?;
            is_stable &= current.revoking.is_empty();
            update.push(Change::Member(id.clone(), Some(member)));
            update.push(Change::Target(id.clone(), Some(by_topic(&current.assigned))));
            update.push(Change::Current(id.clone(), Some(current)));
        }
        // A rebalance leaves an incomplete assignment. A hash that does not match has it recomputed.
        let inputs = if is_stable { update.group.metadata_hash(image) } else { 0 };
        let owner = update.group.owner();
        update.push(Change::GroupEpoch(Some(GroupEpoch { epoch, inputs, owner })));
        update.push(Change::TargetEpoch(Some(TargetEpoch { epoch, timestamp_ms: 0 })));
        Ok(())
    }

    /// Writes an update from [`begin_upgrade`](Self::begin_upgrade). Classic members that are
    /// waiting for a response must rejoin.
    pub(super) fn finish_upgrade(&mut self, update: Update, now: Now, out: &mut Effects<Self>) {
        self.decided.apply(&classic_tombstone(&update.id));
        self.drop_group(&update.id, ResponseError::RebalanceInProgress, now, out);
        self.start_timeouts(&update.id, &update.group, now);
        self.write_update(update, out);
    }

    /// Whether only classic members are left, and the settings allow a classic group of them.
    pub(super) fn can_downgrade(&self, group: &ConsumerGroup) -> bool {
        let size = group.members.len();
        self.environment.settings.allows_downgrade
            && group.details.classic_members == size
            && (1..=usize::try_from(self.config.max_size).unwrap_or(0)).contains(&size)
    }

    /// Writes `update` and replaces its group with a classic group.
    pub(super) fn downgrade(
        &mut self,
        mut update: Update,
        needs_rebalance: bool,
        now: Now,
        out: &mut Effects<Self>,
    ) {
        let id = update.id.clone();
        let mut classic = downgraded_group(&id, &update.group, &self.environment.image, now);
        if needs_rebalance {
            // A group that is loaded without a leader rebalances, so a failover cannot leave the
            // partitions of a departed member unassigned.
            classic.leader = None;
        }
        let mut record = classic.record(|member| member.assignment.clone());
        self.accounts.set_owner(&mut record);
        update.delete_group();
        update.records.push(record.encode());
        self.decided.apply(&record);
        self.write_update(update, out);
        out.then(Continuation(Step::Downgraded(id.clone())));
        self.timers.cancel_group(&id);
        self.install_group(classic, now, out);
    }
}

/// A classic member as a member of a consumer group, and the partitions that it may be consuming.
fn upgraded_member(
    group: &Group,
    member: &member::Member,
    epoch: i32,
    image: &MetadataImage,
) -> Result<(Member, Current), &'static str> {
    let malformed = |_| "the embedded consumer protocol is malformed";
    let selected = member.protocols.iter().find(|one| Some(&one.name) == group.protocol.as_ref());
    let metadata = selected.or(member.protocols.first()).map(|one| one.metadata.clone());
    let subscription =
        Subscription::decode(&metadata.unwrap_or_default(), image).map_err(malformed)?;
    let assignment = embedded::Assignment::decode(&member.assignment, image).map_err(malformed)?;
    if assignment.has_user_data {
        return Err("an unsupported custom assignor is in use. Switch to a default assignor first");
    }
    // An interrupted rebalance clears the assignments, but a cooperative member keeps consuming.
    let is_cleared = member.assignment.is_empty() && group.state != GroupState::Stable;
    let kept = if is_cleared { &subscription.owned } else { &assignment.partitions };
    let held = |partition: &(_, i32)| (*partition, epoch);
    let assigned: Held = kept.iter().map(held).collect();
    // A cooperative member rejoins when it has revoked the partitions that it lost.
    let revoking: Held = subscription.owned.difference(kept).map(held).collect();
    let progress = if revoking.is_empty() { Progress::Stable } else { Progress::Unrevoked };
    let current = Current { epoch, previous_epoch: epoch, progress, assigned, revoking };
    let upgraded = Member {
        instance: member.instance.clone(),
        rack: subscription.rack,
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        topics: Arc::new(subscription.topics),
        regex: None,
        rebalance_timeout_ms: member.rebalance_timeout_ms,
        assignor: None,
        classic: Some(ClassicMember {
            session_timeout_ms: member.session_timeout_ms,
            protocols: member.protocols.clone(),
        }),
    };
    Ok((upgraded, current))
}

/// A stable classic group with the classic members of `group` and their current partitions.
fn downgraded_group(id: &Str, group: &ConsumerGroup, image: &MetadataImage, now: Now) -> Group {
    let mut classic = Group::new(id.clone(), now.wall_ms);
    classic.state = GroupState::Stable;
    classic.generation = group.epoch();
    classic.protocol_type = Some(CONSUMER.into());
    for (id, member) in &group.members {
        let Some(details) = &member.classic else { continue };
        classic.add(member::Member {
            id: id.clone(),
            instance: member.instance.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            session_timeout_ms: details.session_timeout_ms,
            protocols: details.protocols.clone(),
            assignment: details.encode(&group.current(id).assigned, image),
            is_new: false,
            awaiting_join: None,
            awaiting_sync: None,
        });
    }
    classic.protocol = classic.select_protocol();
    classic.subscribed_topics = classic.compute_subscribed_topics();
    classic
}

impl ClassicMember {
    /// `held` as this member expects it in a SyncGroup response.
    pub(super) fn encode(&self, held: &Held, image: &MetadataImage) -> Bytes {
        let subscription = self.protocols.first().map(|protocol| protocol.metadata.clone());
        embedded::Assignment::encode(held, &subscription.unwrap_or_default(), image)
    }
}
