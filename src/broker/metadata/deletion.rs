//! What the nodes' files set for the keys that delete data, and the values that apply.
//!
//! A node lists its values among the features of its registration, as it does its `roles`. A fenced
//! node counts until it is unregistered: otherwise a restart of the node that keeps most would let
//! the others delete.

use std::sync::Arc;

use kafka_protocol::{messages::broker_registration_request::Feature, protocol::StrBytes};
use ottla_core::{
    base::NodeId,
    config::{DeletionSettings, EffectiveFile, Layer, NodeConfig},
};

use super::MetadataImage;

/// The encoded values follow it in the feature's name.
const PREFIX: &str = "ottla.deletion:";
/// The first metadata level at which every node reports its values, and applies the others'.
const FIRST_LEVEL: i32 = 7;

/// The feature with which a node registers its values.
pub fn deletion_feature(config: &NodeConfig) -> Feature {
    let settings = DeletionSettings::of_file(&config.settings, config.is_controller_only());
    let name = StrBytes::from_string(format!("{PREFIX}{}", settings.encode()));
    Feature::default().with_name(name).with_max_supported_version(1)
}

impl MetadataImage {
    /// The values that keep most among all registered nodes. `None` while each applies its own.
    pub fn deletion_settings(&self) -> Option<&DeletionSettings> {
        (self.metadata_version() >= FIRST_LEVEL).then_some(&*self.deletion)
    }

    /// The layer to use in place of the `file` of `node`, for any key that may delete data.
    pub fn effective_file<'a>(&'a self, node: NodeId, file: &'a dyn Layer) -> EffectiveFile<'a> {
        let is_controller_only = self.is_controller_only(node);
        EffectiveFile { file, is_controller_only, cluster: self.deletion_settings() }
    }

    /// The longer of `own_ms` and the cluster's value of a read-only key, whose unit is `unit_ms`.
    pub fn longest_retention(&self, key: &str, unit_ms: i64, own_ms: i64) -> i64 {
        let longest = self.deletion_settings().and_then(|settings| settings.number(key));
        longest.map_or(own_ms, |number| number.saturating_mul(unit_ms).max(own_ms))
    }

    /// Must follow each registration and unregistration.
    pub(super) fn merge_deletion_settings(&mut self) {
        let mut merged = DeletionSettings::default();
        let features = self.nodes().flat_map(|node| &node.features);
        for encoded in features.filter_map(|feature| feature.name.strip_prefix(PREFIX)) {
            merged.merge(encoded);
        }
        self.deletion = Arc::new(merged);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Batch, Record,
        features::METADATA_VERSION,
        records::{
            BrokerFeature, FeatureLevelRecord, RegisterBrokerRecord, UnregisterBrokerRecord,
        },
    };

    fn registration(broker_id: u32, minutes: u32) -> Record {
        // Stored registrations have this text, so it must stay readable.
        let name =
            format!("ottla.deletion:log.cleanup.policy=;offsets.retention.minutes={minutes}");
        let features = vec![BrokerFeature { name, ..BrokerFeature::default() }];
        RegisterBrokerRecord { broker_id, features, fenced: true, ..Default::default() }.into()
    }

    #[test]
    fn from_level_7_every_registered_node_counts_with_its_latest_file() {
        let mut image = MetadataImage::default();
        let mut after = |record: Record| {
            image = image.apply(image.applied_index() + 1, &Batch::new(vec![record])).0;
            image.longest_retention("offsets.retention.minutes", 60_000, 120_000) / 60_000
        };
        assert_eq!(after(registration(1, 1)), 2);
        assert_eq!(after(registration(2, 9)), 2);
        let level = FeatureLevelRecord { name: METADATA_VERSION.to_owned(), feature_level: 7 };
        assert_eq!(after(level.into()), 9);
        assert_eq!(after(registration(2, 5)), 5);
        assert_eq!(after(UnregisterBrokerRecord { broker_id: 2, broker_epoch: 0 }.into()), 2);
    }
}
