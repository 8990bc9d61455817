//! Remembers the IDs of a sink's topics, to recognize one that was deleted, created again or restored.
//! No I/O.

use std::collections::BTreeMap;

use ottla_connect_api::{KnownTopic, KnownTopics, TopicChanges};

use crate::task::stamp::Stamp;

/// The deleted topics that are remembered.
const MAX_DELETED: usize = 10_000;
const EPOCH_ROUNDING: i32 = 100;
/// A restore from the object store and a quorum recovery raise each leader epoch to at least 1,000
/// above that of their metadata, which may be older than the status topic.
const RESTORE_EPOCHS: i32 = 600;

#[derive(Debug, Default)]
pub(in crate::task) struct Incarnations(pub(super) KnownTopics);

/// How the existing topics differ from the known ones.
#[derive(Debug, Default)]
pub(super) struct Observed {
    pub(super) recreated: Vec<String>,
    pub(super) deleted: Vec<String>,
    pub(super) restored: Vec<String>,
    pub(super) changes: TopicChanges,
}

impl Incarnations {
    /// Takes the selected topics that exist now, each with the leader epoch of partition 0.
    pub(super) fn compare(
        &self,
        existing: &BTreeMap<&str, (Option<Stamp>, Option<i32>)>,
        is_selected: impl Fn(&str) -> bool,
    ) -> Observed {
        let mut observed = Observed::default();
        for (name, (stamp, epoch)) in existing {
            let known = self.0.get(*name);
            let is_other = stamp
                .as_ref()
                .zip(known)
                .is_some_and(|(stamp, known)| stamp.contradicts(&known.stamp));
            let before = known.filter(|_| !is_other).and_then(|known| known.leader_epoch);
            let now = epoch.map(|epoch| epoch - epoch % EPOCH_ROUNDING);
            if is_other {
                observed.recreated.push((*name).to_owned());
            } else if now.zip(before).is_some_and(|(now, before)| now - before >= RESTORE_EPOCHS) {
                observed.restored.push((*name).to_owned());
            }
            let current = KnownTopic {
                stamp: stamp.as_ref().map(Stamp::metadata).unwrap_or_default(),
                is_recreated: is_other || self.is_recreated(name),
                is_deleted: false,
                leader_epoch: now.or(before),
                is_output: false,
            };
            if known != Some(&current) {
                observed.changes.insert((*name).to_owned(), Some(current));
            }
        }
        let is_full = self.0.len() > existing.len() + MAX_DELETED;
        for (name, known) in self.0.iter().filter(|it| !existing.contains_key(it.0.as_str())) {
            if !known.is_deleted && is_selected(name) {
                observed.deleted.push(name.clone());
                let deleted = KnownTopic { is_deleted: true, ..known.clone() };
                observed.changes.insert(name.clone(), Some(deleted));
            } else if is_full {
                observed.changes.insert(name.clone(), None);
            }
        }
        observed
    }

    pub(super) fn apply(&mut self, changes: TopicChanges) {
        for (name, change) in changes {
            match change {
                Some(known) => self.0.insert(name, known),
                None => self.0.remove(&name),
            };
        }
    }

    pub(super) fn has_existed(&self, topic: &str) -> bool {
        self.0.contains_key(topic)
    }

    pub(super) fn is_recreated(&self, topic: &str) -> bool {
        self.0.get(topic).is_some_and(|known| known.is_recreated)
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::base::TopicId;

    use super::*;

    #[test]
    fn only_a_leap_of_a_known_topics_leader_epoch_is_a_restore() {
        let mut known = Incarnations::default();
        for (id, epoch, is_restored, is_stored) in [
            (1, None, false, true),
            (1, Some(1001), false, true),
            (1, Some(1099), false, false),
            (1, None, false, false),
            (1, Some(1599), false, true),
            (1, Some(2590), true, true),
            (1, Some(2591), false, false),
            (2, Some(9000), false, true),
        ] {
            let stamp = Stamp::new(Some("c"), TopicId(uuid::Uuid::from_u128(id)));
            let observed = known.compare(&[("t", (stamp, epoch))].into(), |_| false);
            let found = (observed.restored == ["t"], !observed.changes.is_empty());
            assert_eq!(found, (is_restored, is_stored), "{epoch:?}");
            known.apply(observed.changes);
        }
    }
}
