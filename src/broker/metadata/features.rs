//! The features that a cluster agrees on, and the levels that this release supports.
//!
//! `ottla.metadata.version` gates stored formats. A build runs at two levels: that of the previous
//! release, so that a rolling upgrade can go back, and its own. A format of the higher level is written
//! only once that level is finalized. The controller raises the level, and migrates older metadata in
//! its first entry (`controller::features`). The features without the prefix `ottla.` are Kafka's own.

use kafka_protocol::{messages::broker_registration_request::Feature, protocol::StrBytes};
use ottla_core::{base::ClusterId, security::acl::ROLES_VERSION};

use crate::{
    Batch, MetadataImage,
    records::{ClusterRecord, FeatureLevelRecord, Record},
};

/// Gates the metadata records.
pub const METADATA_VERSION: &str = "ottla.metadata.version";
/// The level of the previous release. Levels up to this one are closed, and lower ones are migrated.
pub const METADATA_VERSION_MIN: i32 = 6;
/// The level of this release. A new record, field or file format needs it.
pub const METADATA_VERSION_MAX: i32 = 7;

/// Kafka's feature for transactions. Level 2 is the protocol of KIP-890.
// Differs from Kafka: level 0 means no transactions at all.
pub const TRANSACTION_VERSION: &str = "transaction.version";
/// Kafka's feature for groups. Level 1 adds the consumer protocol of KIP-848.
pub const GROUP_VERSION: &str = "group.version";
/// Kafka's feature for share groups (KIP-932). Level 2 adds dead-letter topics (KIP-1191).
pub const SHARE_VERSION: &str = "share.version";
/// Kafka's feature for Streams groups (KIP-1071).
pub const STREAMS_VERSION: &str = "streams.version";

/// Kafka's feature for eligible leader replicas (KIP-966).
// Differs from Kafka: it is always at level 1, because every election depends on it.
pub const ELIGIBLE_LEADER_REPLICAS_VERSION: &str = "eligible.leader.replicas.version";
/// Level 1 reserves the name of the audit topic. It stays at 0 while a user's topic has that name.
pub const AUDIT_TOPIC_VERSION: &str = "ottla.audit.topic.version";
/// The first level of [`METADATA_VERSION`] at which [`AUDIT_TOPIC_VERSION`] counts. Before, the name
/// is always reserved.
const OPTIONAL_AUDIT_TOPIC: i32 = 7;

/// What this release knows of a feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SupportedFeature {
    /// Its name.
    pub name: &'static str,
    /// The lowest level supported.
    pub min: i32,
    /// The highest level supported.
    pub max: i32,
    /// The first level of [`METADATA_VERSION`] with the feature.
    pub since: i32,
}

/// Every feature of this release, sorted by name. A new cluster starts at the highest levels.
pub const SUPPORTED: &[SupportedFeature] = &[
    SupportedFeature { name: ELIGIBLE_LEADER_REPLICAS_VERSION, min: 0, max: 1, since: 1 },
    SupportedFeature { name: GROUP_VERSION, min: 0, max: 1, since: 3 },
    // Kafka's own level. Its tools map the numbers to its releases (30 is 4.3-IV0), so it cannot
    // carry levels of ours.
    SupportedFeature { name: "metadata.version", min: 30, max: 30, since: 1 },
    SupportedFeature { name: AUDIT_TOPIC_VERSION, min: 0, max: 1, since: OPTIONAL_AUDIT_TOPIC },
    SupportedFeature {
        name: METADATA_VERSION,
        min: METADATA_VERSION_MIN,
        max: METADATA_VERSION_MAX,
        since: 1,
    },
    SupportedFeature { name: ROLES_VERSION, min: 0, max: 1, since: 6 },
    SupportedFeature { name: SHARE_VERSION, min: 0, max: 2, since: 4 },
    SupportedFeature { name: STREAMS_VERSION, min: 0, max: 1, since: 4 },
    SupportedFeature { name: TRANSACTION_VERSION, min: 0, max: 2, since: 3 },
];

/// A release, by the newest level of `ottla.metadata.version` that it reads.
///
/// A node is of [`Release::THIS`], unless a test runs it as the previous release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Release(pub i32);

impl Release {
    /// This one.
    pub const THIS: Self = Self(METADATA_VERSION_MAX);
    /// The previous one, from which a rolling upgrade starts.
    pub const OLDEST: Self = Self(METADATA_VERSION_MIN);

    /// What a broker of it registers.
    #[must_use]
    pub fn registered(self) -> Vec<Feature> {
        let level = |level: i32| i16::try_from(level).unwrap_or(i16::MAX);
        let registered = self.supported().map(|feature| {
            Feature::default()
                .with_name(StrBytes::from_static_str(feature.name))
                .with_min_supported_version(level(feature.min))
                .with_max_supported_version(level(feature.max))
        });
        registered.collect()
    }

    /// What it knows of each feature.
    fn supported(self) -> impl Iterator<Item = SupportedFeature> {
        let known = SUPPORTED.iter().filter(move |feature| feature.since <= self.0);
        known.map(move |feature| match feature.name {
            METADATA_VERSION => SupportedFeature { max: self.0, ..*feature },
            _ => *feature,
        })
    }

    /// The first batch of a cluster's log.
    #[must_use]
    pub fn bootstrap(self, cluster_id: ClusterId) -> Batch {
        let mut records: Vec<Record> = vec![ClusterRecord { cluster_id: cluster_id.into() }.into()];
        records.extend(self.supported().map(|feature| {
            let name = feature.name.to_owned();
            FeatureLevelRecord { name, feature_level: feature.max }.into()
        }));
        Batch::new(records)
    }
}

impl MetadataImage {
    /// The finalized level of `ottla.metadata.version`, under which batches are written.
    #[must_use]
    pub fn metadata_version(&self) -> i32 {
        self.feature(METADATA_VERSION).unwrap_or(METADATA_VERSION_MIN)
    }

    /// Whether an older release wrote this metadata, and the controller has not migrated it yet.
    pub fn needs_migration(&self) -> bool {
        self.metadata_version() < METADATA_VERSION_MIN
    }

    /// Whether the name of the audit topic is reserved for the audit log.
    pub fn has_audit_topic(&self) -> bool {
        self.metadata_version() < OPTIONAL_AUDIT_TOPIC
            || self.feature(AUDIT_TOPIC_VERSION).is_some()
    }

    /// The finalized level of `transaction.version`; 0 if transactions are disabled.
    #[must_use]
    pub fn transaction_version(&self) -> i32 {
        self.feature(TRANSACTION_VERSION).unwrap_or(0)
    }

    /// Whether groups may use the consumer protocol of KIP-848.
    #[must_use]
    pub fn supports_consumer_groups(&self) -> bool {
        self.feature(GROUP_VERSION).unwrap_or(0) >= 1
    }

    /// Whether logs store and replicate when their records arrived.
    pub fn tracks_arrivals(&self) -> bool {
        self.metadata_version() >= 7
    }

    /// Whether every controller knows [`ResignRequest`](crate::ResignRequest).
    pub fn supports_resign_request(&self) -> bool {
        self.metadata_version() >= 7
    }

    pub fn supports_share_groups(&self) -> bool {
        self.feature(SHARE_VERSION).unwrap_or(0) >= 1
    }

    pub fn supports_dead_letters(&self) -> bool {
        self.feature(SHARE_VERSION).unwrap_or(0) >= 2
    }

    pub fn supports_streams_groups(&self) -> bool {
        self.feature(STREAMS_VERSION).unwrap_or(0) >= 1
    }
}
