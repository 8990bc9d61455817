//! Raises `ottla.metadata.version`: immediately for metadata that needs a migration, and otherwise
//! once every node has run the new release for a while.
//!
//! # Invariants
//! - A feature rises only together with the level that introduces it, so a lowered one stays lowered.
//! - No raise gives a stored ACL an effect, or takes over a user's topic.

use ottla_core::base::BrokerEpoch;
use ottla_metadata::{
    AUDIT_TOPIC, Batch, MetadataImage, Record, Release, SHARE_STATE_TOPIC,
    features::{AUDIT_TOPIC_VERSION, METADATA_VERSION, SHARE_VERSION, SUPPORTED},
    records::FeatureLevelRecord,
};
use tracing::{info, warn};

use super::{blocker, supports};
use crate::{Config, View, draft::Draft};

/// The first level at which only the audit log could create a topic with its name.
const AUDIT_TOPIC_RESERVED: i32 = 3;

/// The records that raise the metadata version to `level`, with the features that it introduces.
pub(super) fn raise(image: &MetadataImage, level: i32) -> Vec<Record> {
    let record = |name: &str, feature_level: i32| -> Record {
        FeatureLevelRecord { name: name.to_owned(), feature_level }.into()
    };
    let introduced = image.metadata_version() + 1..=level;
    let mut records = vec![record(METADATA_VERSION, level)];
    for feature in SUPPORTED.iter().filter(|feature| introduced.contains(&feature.since)) {
        match introduction_blocker(image, feature.name, feature.max) {
            None => records.push(record(feature.name, feature.max)),
            Some(reason) => warn!(feature = feature.name, reason, "the feature stays at level 0"),
        }
    }
    records
}

/// Why a feature stays at level 0 when the metadata version that introduces it is reached.
fn introduction_blocker(image: &MetadataImage, name: &str, level: i32) -> Option<String> {
    let users_topic = |topic: &str| image.topic_by_name(topic).map(|_| super::name_is_taken(topic));
    match name {
        AUDIT_TOPIC_VERSION if image.metadata_version() >= AUDIT_TOPIC_RESERVED => None,
        AUDIT_TOPIC_VERSION => users_topic(AUDIT_TOPIC),
        // Whatever its configs are, no share coordinator has created it.
        SHARE_VERSION => users_topic(SHARE_STATE_TOPIC),
        _ => blocker(image, name, level, false),
    }
}

/// The entry that brings older metadata to the level of `release`. Being one entry, it is applied
/// whole or not at all. The stored registrations do not count, because they are those of the older
/// release: `cluster::membership::migration` has checked the running nodes instead.
pub(crate) fn migration(image: &MetadataImage, release: Release) -> Option<Batch> {
    image.needs_migration().then(|| {
        info!(from = image.metadata_version(), to = release.0, "migrating the metadata");
        Batch { metadata_version: release.0, records: raise(image, release.0) }
    })
}

/// Times how long all nodes have been ready for the next level. A new controller starts from zero.
#[derive(Debug, Default)]
pub(crate) struct AutomaticUpgrade {
    /// The newest registration when the period started, and that time.
    ready_since: Option<(BrokerEpoch, u64)>,
}

impl AutomaticUpgrade {
    /// Adds the raise to `draft` once it is due.
    pub(crate) fn tick(&mut self, config: &Config, draft: &mut Draft, now_ms: u64) {
        let (image, level) = (draft.image(), config.release.0);
        let is_ready = image.metadata_version() < level
            && image.nodes().next().is_some()
            && image.nodes().all(|node| !node.fenced && supports(node, METADATA_VERSION, level));
        if !is_ready {
            self.ready_since = None;
            return;
        }
        // A node can restart between two ticks, but only with a new registration.
        let epoch = image.last_broker_epoch();
        self.ready_since.take_if(|(known, _)| *known != epoch);
        let (_, since_ms) = *self.ready_since.get_or_insert((epoch, now_ms));

        let delay_ms = View { image, config }.broker_number("ottla.feature.upgrade.delay.ms");
        if u64::try_from(delay_ms).is_ok_and(|delay_ms| now_ms.saturating_sub(since_ms) >= delay_ms)
        {
            info!(level, delay_ms, "raising {METADATA_VERSION}, because every node supports it");
            let records = raise(image, level);
            draft.add_together(records);
        }
    }
}
