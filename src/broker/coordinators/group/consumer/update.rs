//! The steps of an update that only consumer groups have.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use kafka_protocol::error::ResponseError;
use ottla_core::base::{Pattern, TopicId};
use ottla_metadata::MetadataImage;

use super::{
    embedded::Partitions,
    environment::{Environment, Settings},
    reconcile::Reconciliation,
    request::TopicFilter,
    state::{Change, Consumer, ConsumerGroup, Member, Resolved},
};
use crate::{
    coordinator::{Effects, Now},
    group::{
        GroupShard, Rejection, Str,
        assignor::{Assignment, Assignor, MemberSpec},
        managed::{self, MetadataHash, metadata_hash},
    },
};

/// The least time between two resolutions of one regular expression.
const REGEX_BACKOFF_MS: u64 = 1_000;

pub(super) type Update = managed::Update<Consumer>;

/// How a member's new metadata affects its group.
#[derive(Default)]
pub(super) struct Impact {
    pub(super) has_new_subscription: bool,
    pub(super) needs_epoch: bool,
}

impl Update {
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
        let resolved = self.group.details.resolved.keys();
        let unused = resolved.filter(|regex| !self.group.details.regexes.contains_key(*regex));
        for regex in unused.cloned().collect::<Vec<_>>() {
            self.push(Change::Detail((regex, None)));
        }
    }

    /// Matches `regex` against the topics if it is new or its result may be stale. Returns whether
    /// the result changed.
    ///
    /// After a change of topics, only their names are matched. All are matched once per refresh
    /// interval, because the member's rights may have changed.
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
        let Environment { image, topic_changes, topics_version, settings, .. } = environment;
        let age_ms = |since_ms: i64| now.wall_ms.abs_diff(since_ms);
        let interval_ms = u64::from(settings.config.regex_refresh_interval_ms.unsigned_abs());
        let before = self.group.details.resolved.get(regex);
        let mut partial = None;
        if let Some(before) = before.filter(|it| age_ms(it.timestamp_ms) < interval_ms) {
            let version = u64::try_from(before.version).unwrap_or(0);
            let is_recent = |since_ms: i64| age_ms(since_ms) < REGEX_BACKOFF_MS;
            if version >= topics_version.unwrap_or(0)
                || is_recent(before.timestamp_ms)
                || topic_changes.last_seen_ms(version).is_some_and(is_recent)
            {
                return Ok(false);
            }
            partial = topic_changes.after(version).map(|names| (before, names));
        }
        let pattern = compile(regex)?;
        let matches =
            |name: &Str| pattern.matches(name) && may_describe.is_none_or(|may| may(name));
        let (topics, timestamp_ms) = if let Some((before, names)) = partial {
            let mut topics = before.topics.clone();
            for name in names {
                if image.topic_by_name(name).is_some() && matches(name) {
                    topics.insert(name.clone());
                } else {
                    topics.remove(name);
                }
            }
            (topics, before.timestamp_ms)
        } else {
            let names = image.topics().map(|topic| &topic.name);
            (names.filter(|name| matches(name)).cloned().collect(), now.wall_ms)
        };
        let has_changed = before.is_none_or(|before| before.topics != topics);
        let version = i64::try_from(image.applied_index()).unwrap_or(i64::MAX);
        let resolved = Resolved { topics, version, timestamp_ms };
        self.push(Change::Detail((regex.clone(), Some(resolved))));
        Ok(has_changed)
    }

    /// Raises the group epoch if `is_needed` or if the subscribed topics have changed.
    pub(super) fn update_epoch(&mut self, is_needed: bool, environment: &Environment) {
        // Without records, this cannot be a group that is being created or converted.
        if !is_needed && self.records.is_empty() && environment.up_to_date.contains(&self.id) {
            return;
        }
        self.flags.has_checked_metadata = true;
        let metadata_hash = self.group.metadata_hash(&environment.image);
        if is_needed || metadata_hash != self.group.inputs().copied().unwrap_or(0) {
            self.raise_epoch(metadata_hash);
        }
    }

    /// Computes the target of the group epoch, unless it exists or the last one is too recent.
    pub(super) fn update_target(&mut self, environment: &Environment, now: Now) {
        // Most heartbeats need no target, and so no config lookups.
        if self.group.assignment_epoch() < self.group.epoch() {
            let interval_ms = environment.assignment_interval_ms(&self.id);
            self.assign(interval_ms, now, |group| group.run_assignor(environment));
        }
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
        self.delete_assignments();
        group.members.keys().for_each(|id| self.push(Change::Member(id.clone(), None)));
        for regex in group.details.resolved.keys() {
            self.push(Change::Detail((regex.clone(), None)));
        }
        self.push(Change::GroupEpoch(None));
    }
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
        let votes = self.details.assignors.iter();
        let votes = votes.filter_map(|(name, count)| Some((settings.assignor(name)?, *count)));
        votes.max_by_key(|(_, count)| *count).map_or(settings.assignors[0], |(winner, _)| winner)
    }

    pub(super) fn metadata_hash(&self, image: &MetadataImage) -> MetadataHash {
        metadata_hash(&self.details.topics, image)
    }

    /// Runs the assignor, and returns a target for each member.
    fn run_assignor(&self, environment: &Environment) -> Vec<Assignment> {
        let image = &environment.image;
        // Members usually share one subscription, so each distinct one is resolved once.
        let mut subscriptions = BTreeMap::<_, BTreeSet<TopicId>>::new();
        for member in self.members.values() {
            subscriptions.entry((&member.topics, &member.regex)).or_insert_with(|| {
                let names = member.topics.iter().chain(self.matched(member).into_iter().flatten());
                names.filter_map(|name| Some(image.topic_by_name(name)?.id)).collect()
            });
        }
        let topics = self.details.topics.keys().filter_map(|name| image.topic_by_name(name));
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
        self.assignor(&environment.settings).assign(&specs, &partition_counts)
    }
}

impl GroupShard {
    /// Makes the update the decided state and appends its records in one batch.
    pub(super) fn write_update(&mut self, update: Update, out: &mut Effects<Self>) {
        let has_members = !update.group.is_empty();
        if !has_members {
            self.environment.up_to_date.remove(&update.id);
        } else if update.flags.has_checked_metadata {
            self.environment.up_to_date.insert(update.id.clone());
        }
        self.write_records(update, has_members, out);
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
        update.assign_if_empty();
        self.write_update(update, out);
    }

    /// Deletes the records of a consumer group, if `id` names one. Its offsets remain.
    pub(crate) fn delete_consumer_group(&mut self, id: &str, out: &mut Effects<Self>) {
        if let Some(mut update) = self.decided.consumers.begin_update(id) {
            update.delete_group();
            self.timers.cancel_group(&update.id);
            self.write_update(update, out);
        }
    }
}
