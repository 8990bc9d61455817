//! Checks the invariants that the parent module lists.

use std::collections::BTreeSet;

use ottla_core::{
    base::{LeaderEpoch, TopicId},
    link::{LinkId, MirrorPartition, MirrorState, MirrorTopic, Phase},
};

use super::state_of;
use crate::{MetadataImage, Record, Violation};

impl MetadataImage {
    pub(crate) fn check_links(&self) -> Result<(), Violation> {
        let violation = |link: LinkId, rule| Err(Violation::Link { link: link.0, rule });
        let mut names = BTreeSet::new();
        for link in self.links.links.values() {
            if !names.insert(&link.spec.name) {
                return violation(link.id, "its name is unique");
            }
            if link.id.0 > self.last_link_id {
                return violation(link.id, "its ID was allocated");
            }
            if link.is_cut_over && link.is_paused {
                return violation(link.id, "a link that is cut over is not paused");
            }
        }
        for (link, acl) in &self.links.acls {
            if !self.links.links.contains_key(link) || !self.acls.contains(acl) {
                return violation(*link, "an owned ACL and its link exist");
            }
        }
        self.links.mirrors.values().try_for_each(|mirror| {
            self.check_mirror(mirror).map_err(|rule| Violation::Mirror { topic: mirror.id, rule })
        })
    }

    fn check_mirror(&self, mirror: &MirrorTopic) -> Result<(), &'static str> {
        let topic = self.topic(mirror.id).ok_or("the topic exists")?;
        let link = self.links.links.get(&mirror.link);
        let is_promoted = mirror.state == MirrorState::Promoted;
        let is_mirroring = mirror.state == MirrorState::Mirroring;
        let (count, topic_count) = (mirror.partitions.len(), topic.partitions.len());
        let mut pairs = mirror.partitions.iter().zip(topic.partitions.values());
        let mut phases = mirror.partitions.iter().map(|partition| partition.phase);
        let rules = [
            (mirror.link.0 <= self.last_link_id, "its link ID was allocated"),
            (is_promoted || link.is_some(), "its link exists until it is promoted"),
            (
                !is_mirroring || link.is_none_or(|link| !link.is_cut_over),
                "a link that is cut over has no mirroring topic",
            ),
            (
                count == topic_count || (is_promoted && count < topic_count),
                "it has an entry for every partition",
            ),
            (mirror.state == state_of(&mirror.partitions), "its state matches its partitions"),
            (
                is_mirroring || phases.all(|phase| phase != Phase::Copying),
                "all partitions stop copying together",
            ),
            (
                pairs.all(|(state, partition)| has_ordered_epochs(state, partition.leader_epoch)),
                "its epochs are ordered and do not exceed the leader epoch",
            ),
        ];
        rules.iter().find(|(holds, _)| !holds).map_or(Ok(()), |(_, rule)| Err(rule))
    }

    /// Checks that a stored record can be applied, so that a damaged store causes an error and not a
    /// panic.
    pub(crate) fn check_stored_link(&self, record: &Record) -> Result<(), Violation> {
        let require = |holds: bool, topic: TopicId, rule| {
            holds.then_some(()).ok_or(Violation::Mirror { topic, rule })
        };
        match record {
            Record::MirrorTopic(record) => {
                let topic = record.topic_id.into();
                require(self.topic(topic).is_some(), topic, "the topic exists")
            }
            Record::MirrorPartitions(record) => {
                let topic = record.topic_id.into();
                let is_next = self.links.mirrors.get(&topic).is_some_and(|mirror| {
                    let mut pairs = (mirror.partitions.len() as i32..).zip(record.partitions());
                    pairs.all(|(expected, (index, _))| index.0 == expected)
                });
                require(is_next, topic, "it has an entry for every partition")
            }
            _ => Ok(()),
        }
    }
}

fn has_ordered_epochs(state: &MirrorPartition, leader_epoch: LeaderEpoch) -> bool {
    let truncated = state.truncation.map_or(state.since_epoch, |truncation| truncation.epoch);
    let is_phase_in_order = match state.phase {
        Phase::Copying => truncated <= leader_epoch,
        Phase::Stopping { stop_epoch: epoch } | Phase::Writable { writable_epoch: epoch, .. } => {
            truncated < epoch && epoch <= leader_epoch
        }
    };
    state.since_epoch <= truncated && is_phase_in_order
}
