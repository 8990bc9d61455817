//! The changes that one request or timeout makes to a group.
//!
//! An [`Update`] applies its records to a copy-on-write view of the group, so later steps see earlier
//! ones. Dropping it changes nothing; [`GroupShard::write_update`] writes it as one batch.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use kafka_protocol::error::ResponseError;

use super::{
    embedded::Partitions,
    environment::{Environment, Settings},
    membership,
    reconcile::Reconciliation,
    request::{Rejection, TopicFilter},
    state::{Change, ConsumerGroup, Counts, Current, GroupEpoch, Member, Resolved, TargetEpoch},
};
use crate::{
    base::{Pattern, TopicId},
    coordinator::{Effects, Now, Record},
    group::{
        GroupShard, Str,
        assignor::{Assignor, MemberSpec},
        shard::Checkpoint,
    },
    metadata::MetadataImage,
};

/// The least time between two resolutions of one regular expression.
const REGEX_BACKOFF_MS: u64 = 1_000;

/// See the module.
pub(super) struct Update {
    pub(super) id: Str,
    pub(super) group: Arc<ConsumerGroup>,
    pub(super) records: Vec<Record>,
    /// Whether the metadata hash was recomputed.
    has_checked_metadata: bool,
}

/// How a member's new metadata affects its group.
#[derive(Default)]
pub(super) struct Impact {
    pub(super) has_new_subscription: bool,
    pub(super) needs_epoch: bool,
}

impl Update {
    pub(super) const fn new(id: Str, group: Arc<ConsumerGroup>) -> Self {
        Self { id, group, records: vec![], has_checked_metadata: false }
    }

    pub(super) fn push(&mut self, change: Change) {
        self.records.push(change.encode(&self.id));
        Arc::make_mut(&mut self.group).apply(change);
    }

    /// Rejects a new member of a full group.
    pub(super) fn check_capacity(
        &self,
        member: &str,
        instance: Option<&str>,
        settings: &Settings,
    ) -> Result<(), Rejection> {
        let max = settings.max_size();
        if self.group.members.len() < max
            || self.group.members.contains_key(member)
            || instance.is_some_and(|instance| self.group.instances.contains_key(instance))
        {
            return Ok(());
        }
        let message =
            format!("The consumer group has reached its maximum capacity of {max} members.");
        Err(Rejection::new(ResponseError::GroupMaxSizeReached, message))
    }

    /// The member that a request names. An instance id must belong to that member.
    pub(super) fn find_member(
        &self,
        member: &str,
        instance: Option<&str>,
    ) -> Result<(Str, Arc<Member>), Rejection> {
        let id = membership::find(
            &self.group.members,
            &self.group.instances,
            &self.id,
            member,
            instance,
        )?;
        Ok((id.clone(), Arc::clone(&self.group.members[id])))
    }

    /// Moves a static member's metadata and partitions to its new id, with epoch 0.
    pub(super) fn replace_member(&mut self, old: &Str, new: &Str) {
        let member = self.group.members.get(old).map(|member| Member::clone(member));
        let target = self.group.target(old).clone();
        let current = Current { epoch: 0, previous_epoch: 0, ..self.group.current(old).clone() };
        self.remove_member(old);
        self.push(Change::Member(new.clone(), member));
        self.push(Change::Target(new.clone(), Some(target)));
        self.push(Change::Current(new.clone(), Some(current)));
    }

    pub(super) fn remove_member(&mut self, id: &Str) {
        self.push(Change::Current(id.clone(), None));
        self.push(Change::Target(id.clone(), None));
        self.push(Change::Member(id.clone(), None));
    }

    /// Stores a member's metadata, if it is new or has changed.
    pub(super) fn set_member(&mut self, id: &Str, member: Member, settings: &Settings) -> Impact {
        let before = self.group.members.get(id);
        if before.is_some_and(|before| **before == member) {
            return Impact::default();
        }
        let before = before.cloned().unwrap_or_default();
        let has_new_subscription = before.topics != member.topics || before.regex != member.regex;
        let assignor = self.group.assignor(settings);
        self.push(Change::Member(id.clone(), Some(member)));
        self.remove_unused_regexes();
        let has_new_assignor = self.group.assignor(settings) != assignor;
        Impact { has_new_subscription, needs_epoch: has_new_subscription || has_new_assignor }
    }

    pub(super) fn remove_unused_regexes(&mut self) {
        let resolved = self.group.resolved.keys();
        let unused = resolved.filter(|regex| !self.group.regexes.contains_key(*regex));
        for regex in unused.cloned().collect::<Vec<_>>() {
            self.push(Change::Regex(regex, None));
        }
    }

    /// Matches `regex` against the topics if it is new or its result may be stale. Returns whether
    /// the result changed.
    ///
    /// Differs from Kafka, which resolves every expression of the group in the background, with the
    /// rights of any member. Here only a member that uses the expression resolves it.
    pub(super) fn resolve_regex(
        &mut self,
        regex: &Str,
        may_describe: Option<&TopicFilter>,
        environment: &Environment,
        now: Now,
    ) -> Result<bool, Rejection> {
        let as_version = |index: u64| i64::try_from(index).unwrap_or(i64::MAX);
        let before = self.group.resolved.get(regex);
        if let Some(before) = before {
            let is_stale = before.version < as_version(environment.topics_version.unwrap_or(0));
            let interval_ms = environment.settings.config.regex_refresh_interval_ms.unsigned_abs();
            let wait_ms = if is_stale { REGEX_BACKOFF_MS } else { interval_ms.into() };
            if now.wall_ms.abs_diff(before.timestamp_ms) < wait_ms {
                return Ok(false);
            }
        }
        let pattern = compile(regex)?;
        let names = environment.image.topics().map(|topic| &topic.name);
        let topics: BTreeSet<Str> = names
            .filter(|name| pattern.matches(name) && may_describe.is_none_or(|may| may(name)))
            .cloned()
            .collect();
        let has_changed = before.is_none_or(|before| before.topics != topics);
        let version = as_version(environment.image.applied_index());
        let resolved = Resolved { topics, version, timestamp_ms: now.wall_ms };
        self.push(Change::Regex(regex.clone(), Some(resolved)));
        Ok(has_changed)
    }

    /// Raises the group epoch if `is_needed` or if the subscribed topics have changed.
    pub(super) fn update_epoch(&mut self, is_needed: bool, environment: &Environment) {
        // Without records, this cannot be a group that is being created or converted.
        if !is_needed && self.records.is_empty() && environment.up_to_date.contains(&self.id) {
            return;
        }
        self.has_checked_metadata = true;
        let metadata_hash = self.group.metadata_hash(&environment.image);
        let stored_hash = self.group.group_epoch.map_or(0, |group| group.metadata_hash);
        if is_needed || metadata_hash != stored_hash {
            let (epoch, owner) = (self.group.epoch().saturating_add(1), self.group.owner());
            self.push(Change::GroupEpoch(Some(GroupEpoch { epoch, metadata_hash, owner })));
        }
    }

    /// Computes the target of the group epoch, unless it exists or the last one is too recent.
    pub(super) fn update_target(&mut self, environment: &Environment, now: Now) {
        let epoch = self.group.epoch();
        if self.group.assignment_epoch() >= epoch {
            return;
        }
        let interval_ms = environment.assignment_interval_ms(&self.id);
        if self.group.target_epoch.is_some_and(|target| target.is_recent(interval_ms, now)) {
            return;
        }
        for change in self.group.changed_targets(environment) {
            self.push(change);
        }
        self.push(Change::TargetEpoch(Some(TargetEpoch { epoch, timestamp_ms: now.wall_ms })));
    }

    /// Moves a member one step towards its target. Returns whether its assignment record changed.
    pub(super) fn reconcile(
        &mut self,
        id: &Str,
        owned: Option<&Partitions>,
        has_new_subscription: bool,
        image: &MetadataImage,
    ) -> bool {
        let Some(member) = self.group.members.get(id) else { return false };
        let reconciliation = Reconciliation { group: &self.group, image, id, member, owned };
        let Some(next) = reconciliation.step(has_new_subscription) else { return false };
        self.push(Change::Current(id.clone(), Some(next)));
        true
    }

    /// Writes a tombstone for every record of the group.
    pub(super) fn delete_group(&mut self) {
        let group = Arc::clone(&self.group);
        group.currents.keys().for_each(|id| self.push(Change::Current(id.clone(), None)));
        group.targets.keys().for_each(|id| self.push(Change::Target(id.clone(), None)));
        self.push(Change::TargetEpoch(None));
        group.members.keys().for_each(|id| self.push(Change::Member(id.clone(), None)));
        group.resolved.keys().for_each(|regex| self.push(Change::Regex(regex.clone(), None)));
        self.push(Change::GroupEpoch(None));
    }
}

/// FNV-1a over the ids and partition counts of the subscribed topics; 0 if none exists.
///
/// Differs from Kafka: racks are left out, because no assignor uses them.
pub(in crate::coordinators::group) fn metadata_hash(
    topics: &Counts<Str>,
    image: &MetadataImage,
) -> i64 {
    let mut hash = None;
    for topic in topics.keys().filter_map(|name| image.topic_by_name(name)) {
        let count = (topic.partitions.len() as u64).to_be_bytes();
        let hash = hash.get_or_insert(0xcbf2_9ce4_8422_2325_u64);
        for byte in topic.id.0.as_bytes().iter().chain(&count) {
            *hash = (*hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
    hash.unwrap_or(0).cast_signed()
}

fn compile(regex: &str) -> Result<Pattern, Rejection> {
    Pattern::new(regex).map_err(|error| {
        let message = format!(
            "SubscribedTopicRegex `{regex:.1000}` is not a valid regular expression: {error}."
        );
        Rejection::new(ResponseError::InvalidRegularExpression, message)
    })
}

impl ConsumerGroup {
    /// The assignor that most members request, or the default.
    pub(super) fn assignor(&self, settings: &Settings) -> Assignor {
        let votes = self.assignors.iter();
        let votes = votes.filter_map(|(name, count)| Some((settings.assignor(name)?, *count)));
        votes.max_by_key(|(_, count)| *count).map_or(settings.assignors[0], |(winner, _)| winner)
    }

    pub(super) fn metadata_hash(&self, image: &MetadataImage) -> i64 {
        metadata_hash(&self.topics, image)
    }

    /// Runs the assignor, and returns a record for each member whose target changes.
    fn changed_targets(&self, environment: &Environment) -> Vec<Change> {
        let image = &environment.image;
        // Members usually share one subscription, so each distinct one is resolved once.
        let mut subscriptions = BTreeMap::<_, BTreeSet<TopicId>>::new();
        for member in self.members.values() {
            subscriptions.entry((&member.topics, &member.regex)).or_insert_with(|| {
                let names = member.topics.iter().chain(self.matched(member).into_iter().flatten());
                names.filter_map(|name| Some(image.topic_by_name(name)?.id)).collect()
            });
        }
        let topics = self.topics.keys().filter_map(|name| image.topic_by_name(name));
        let partition_counts = topics
            .map(|topic| (topic.id, i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX)))
            .collect();
        let specs = self.members.iter().map(|(id, member)| MemberSpec {
            id,
            instance_id: member.instance.as_deref(),
            topics: &subscriptions[&(&member.topics, &member.regex)],
            current: self.target(id),
        });
        let specs: Vec<_> = specs.collect();
        let targets = self.assignor(&environment.settings).assign(&specs, &partition_counts);
        let targets = self.members.keys().zip(targets);
        targets
            .filter(|(id, target)| self.targets.get(*id).is_none_or(|before| **before != *target))
            .map(|(id, target)| Change::Target(id.clone(), Some(target)))
            .collect()
    }
}

impl GroupShard {
    /// Starts an update of an existing consumer group.
    pub(super) fn begin_update(&self, id: &str) -> Option<Update> {
        let (id, group) = self.decided.consumers.entry(id)?;
        Some(Update::new(id.clone(), Arc::clone(group)))
    }

    /// Makes the update the decided state and appends its records in one batch.
    pub(super) fn write_update(&mut self, mut update: Update, out: &mut Effects<Self>) {
        if !update.records.is_empty()
            && !update.group.is_empty()
            && let Some(owner) = self.accounts.owner_to_store(&update.id)
            && owner != update.group.owner()
        {
            let epoch = update.group.epoch();
            let metadata_hash = update.group.group_epoch.map_or(0, |group| group.metadata_hash);
            update.push(Change::GroupEpoch(Some(GroupEpoch { epoch, metadata_hash, owner })));
        }
        let Update { id, group, records, has_checked_metadata } = update;
        if group.is_empty() {
            self.environment.up_to_date.remove(&id);
        } else if has_checked_metadata {
            self.environment.up_to_date.insert(id.clone());
        }
        if !records.is_empty() {
            self.decided.consumers.store(&id, group);
            out.write(records, Checkpoint(self.decided.clone()));
        }
    }

    /// Removes members, which frees their partitions. Downgrades the group if only classic members
    /// remain.
    pub(super) fn remove_members(
        &mut self,
        mut update: Update,
        members: &BTreeSet<Str>,
        now: Now,
        out: &mut Effects<Self>,
    ) {
        if members.is_empty() {
            return;
        }
        for member in members {
            update.remove_member(member);
            self.cancel_timeouts(&update.id, member);
        }
        if self.can_downgrade(&update.group) {
            return self.downgrade(update, true, now, out);
        }
        update.remove_unused_regexes();
        update.update_epoch(true, &self.environment);
        if update.group.is_empty() {
            let epoch = update.group.epoch();
            update.push(Change::TargetEpoch(Some(TargetEpoch { epoch, timestamp_ms: 0 })));
        }
        self.write_update(update, out);
    }

    /// Deletes the records of a consumer group, if `id` names one. Its offsets remain.
    pub(in crate::coordinators::group) fn delete_consumer_group(
        &mut self,
        id: &str,
        out: &mut Effects<Self>,
    ) {
        if let Some(mut update) = self.begin_update(id) {
            update.delete_group();
            self.timers.cancel_group(&update.id);
            self.write_update(update, out);
        }
    }
}
