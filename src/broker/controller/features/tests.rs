use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use ottla_core::{
    base::{ClusterId, NodeId, TopicId},
    security::acl::{Acl, ResourceType},
};
use ottla_metadata::{
    Batch, ConfigResourceType, Release,
    features::{GROUP_VERSION, METADATA_VERSION_MAX, METADATA_VERSION_MIN, STREAMS_VERSION},
    records::{
        AccessControlEntryRecord, BrokerFeature, ConfigRecord, PartitionRecord,
        RegisterBrokerRecord, TopicRecord,
    },
};
use uuid::Uuid;

use super::*;
use crate::{Config, Controller};

const DAY_MS: u64 = 86_400_000;
const CLUSTER: ClusterId = ClusterId(Uuid::from_u128(1));

/// Metadata and the parts of a controller that change its features.
struct Site {
    image: MetadataImage,
    config: Config,
    automatic: AutomaticUpgrade,
}

impl Site {
    /// A cluster that was bootstrapped by the release whose highest level is `level`.
    fn at(level: i32) -> Self {
        let (image, config) = (MetadataImage::default(), Config::defaults(NodeId(1), CLUSTER));
        let mut site = Self { image, config, automatic: AutomaticUpgrade::default() };
        site.apply(Release(level).bootstrap(CLUSTER));
        site
    }

    fn apply(&mut self, batch: Batch) {
        let batch = Batch::decode(&batch.encode()).unwrap();
        self.image = self.image.apply(self.image.applied_index() + 1, &batch).0;
    }

    fn add(&mut self, record: impl Into<Record>) {
        self.apply(Batch::new(vec![record.into()]));
    }

    fn set_level(&mut self, name: &str, feature_level: i32) {
        self.add(FeatureLevelRecord { name: name.to_owned(), feature_level });
    }

    fn create_topic(&mut self, name: &str) {
        let topic_id =
            TopicId(Uuid::from_u128(100 + u128::from(self.image.applied_index()))).into();
        self.add(TopicRecord { name: name.to_owned(), topic_id });
        self.add(PartitionRecord { topic_id, ..PartitionRecord::default() });
    }

    fn register(&mut self, broker_id: u32, max_supported_version: i32, fenced: bool) {
        let name = METADATA_VERSION.to_owned();
        let metadata = BrokerFeature { name, min_supported_version: 1, max_supported_version };
        let audit = BrokerFeature { name: AUDIT_TOPIC_VERSION.to_owned(), ..metadata };
        self.add(RegisterBrokerRecord {
            broker_id,
            broker_epoch: self.image.last_broker_epoch().0 + 1,
            features: vec![metadata, audit],
            fenced,
            ..RegisterBrokerRecord::default()
        });
    }

    fn activate_controller(&mut self) {
        let controller = Controller::activate(self.config.clone(), &self.image, 0);
        controller.begin(&self.image).into_iter().for_each(|batch| self.apply(batch));
    }

    /// Returns the metadata version afterwards.
    fn tick(&mut self, now_ms: u64) -> i32 {
        let mut draft = Draft::new(&self.image);
        self.automatic.tick(&self.config, &mut draft, now_ms);
        draft.decide(()).batches.into_iter().for_each(|batch| self.apply(batch));
        self.image.metadata_version()
    }

    fn request(&mut self, name: &'static str, level: i32) -> Result<(), String> {
        let is_downgrade = level < self.level(name);
        let key = FeatureUpdateKey::default()
            .with_feature(name.into())
            .with_max_version_level(level as i16)
            .with_upgrade_type(if is_downgrade { 2 } else { UPGRADE });
        let request = UpdateFeaturesRequest::default().with_feature_updates(vec![key]);
        let decision = update(&View { image: &self.image, config: &self.config }, request);
        decision.batches.into_iter().for_each(|batch| self.apply(batch));
        decision.response.error_message.map_or(Ok(()), |message| Err(message.to_string()))
    }

    fn level(&self, name: &str) -> i32 {
        self.image.feature(name).unwrap_or(0)
    }

    fn levels_below_maximum(&self) -> Vec<&'static str> {
        let behind = SUPPORTED.iter().filter(|feature| self.level(feature.name) < feature.max);
        behind.map(|feature| feature.name).collect()
    }
}

#[test]
fn a_migration_raises_every_feature_although_the_registrations_are_old() {
    for level in 1..METADATA_VERSION_MIN {
        let mut site = Site::at(level);
        site.register(1, level, false);
        site.activate_controller();
        assert_eq!(site.levels_below_maximum(), [""; 0], "from level {level}");
        assert_eq!(migration(&site.image, Release::THIS), None);
    }
}

#[test]
fn the_entry_of_a_migration_keeps_its_bytes() {
    const STORED: &str =
        include_str!("../../../../tests/release/fixtures/metadata-version-7-migration.txt");
    let bytes = migration(&Site::at(2).image, Release(7)).unwrap().encode();
    let text: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(text, STORED.trim());
}

#[test]
fn a_lowered_feature_stays_lowered_except_for_eligible_leader_replicas() {
    for level in [4, METADATA_VERSION_MIN] {
        let mut site = Site::at(level);
        let lowered = [(GROUP_VERSION, 0), (SHARE_VERSION, 1), (STREAMS_VERSION, 0)];
        lowered.into_iter().for_each(|(name, level)| site.set_level(name, level));
        site.set_level(ELIGIBLE_LEADER_REPLICAS_VERSION, 0);
        site.register(1, METADATA_VERSION_MAX, false);
        site.activate_controller();
        site.tick(0);
        assert_eq!(site.tick(DAY_MS), METADATA_VERSION_MAX);
        assert_eq!(site.levels_below_maximum(), lowered.map(|(name, _)| name));
        let rejection = site.request(ELIGIBLE_LEADER_REPLICAS_VERSION, 0).unwrap_err();
        assert!(rejection.contains("Every leader election"), "{rejection}");
    }
}

#[test]
fn a_migration_leaves_topics_with_internal_names_to_their_user() {
    let mut site = Site::at(2);
    let topics = [AUDIT_TOPIC, SHARE_STATE_TOPIC, TRANSACTION_TOPIC];
    topics.into_iter().for_each(|name| site.create_topic(name));
    site.activate_controller();
    let features = [AUDIT_TOPIC_VERSION, SHARE_VERSION, TRANSACTION_VERSION];
    assert_eq!(site.levels_below_maximum(), features);
    for (feature, topic) in features.into_iter().zip(topics) {
        // No release let clients write to a topic with a coordinator's name.
        assert_eq!(site.image.is_reserved(topic), topic != AUDIT_TOPIC);
        assert!(site.request(feature, 1).unwrap_err().contains(topic), "{feature}");
    }
}

#[test]
fn stored_acls_of_groups_and_roles_wait_for_their_review() {
    for principal in ["Group:staff", "Role:admin"] {
        let mut site = Site::at(3);
        let acl = Acl {
            resource_type: ResourceType::Topic,
            ..Acl::membership("t", principal.parse().unwrap())
        };
        site.add(AccessControlEntryRecord::new(&acl, false));
        site.activate_controller();
        assert_eq!(site.levels_below_maximum(), [ROLES_VERSION]);
        assert!(site.image.acls().contains(&acl) && !site.image.acls().has_roles());
        assert!(site.request(ROLES_VERSION, 1).unwrap_err().contains(ROLE_ENABLE));
    }
}

#[test]
fn the_audit_logs_own_topic_stays_reserved() {
    for level in [3, METADATA_VERSION_MIN] {
        let mut site = Site::at(level);
        site.create_topic(AUDIT_TOPIC);
        site.activate_controller();
        assert!(site.image.is_reserved(AUDIT_TOPIC));
        site.request(METADATA_VERSION, METADATA_VERSION_MAX).unwrap();
        assert!(site.image.is_reserved(AUDIT_TOPIC));
        assert!(site.request(AUDIT_TOPIC_VERSION, 0).unwrap_err().contains("the audit log"));
    }
}

#[test]
fn the_level_rises_a_day_after_the_last_node_is_ready() {
    let (old, new) = (METADATA_VERSION_MIN, METADATA_VERSION_MAX);
    let mut site = Site::at(old);
    site.register(1, new, false);
    // Node 2 has the previous release, and then is fenced.
    for (day, max_level, fenced) in [(0, old, false), (2, new, true)] {
        site.register(2, max_level, fenced);
        assert_eq!([day, day + 1].map(|day| site.tick(day * DAY_MS)), [old; 2]);
    }
    site.register(2, new, false);
    assert_eq!(site.tick(4 * DAY_MS), old);
    // It restarts between two ticks.
    site.register(2, new, false);
    assert_eq!([5 * DAY_MS, 6 * DAY_MS - 1].map(|now_ms| site.tick(now_ms)), [old; 2]);
    assert_eq!(site.tick(6 * DAY_MS), new);
    assert_eq!(site.levels_below_maximum(), [""; 0]);
}

#[test]
fn one_key_prevents_the_automatic_raise_but_not_a_request() {
    let mut site = Site::at(METADATA_VERSION_MIN);
    site.register(1, METADATA_VERSION_MAX, false);
    site.add(ConfigRecord {
        resource_type: ConfigResourceType::Broker.wire().into(),
        resource_name: String::new(),
        name: "ottla.feature.upgrade.delay.ms".to_owned(),
        value: Some("-1".to_owned()),
    });
    assert_eq!([0, u64::MAX].map(|now_ms| site.tick(now_ms)), [METADATA_VERSION_MIN; 2]);
    site.request(METADATA_VERSION, METADATA_VERSION_MAX).unwrap();
    assert_eq!(site.levels_below_maximum(), [""; 0]);
}

#[test]
fn a_node_of_the_previous_release_blocks_a_request_and_the_level_is_never_lowered() {
    let mut site = Site::at(METADATA_VERSION_MIN);
    site.register(3, METADATA_VERSION_MIN, true);
    let rejection = site.request(METADATA_VERSION, METADATA_VERSION_MAX).unwrap_err();
    assert!(rejection.contains("Broker 3 does not support"), "{rejection}");
    site.register(3, METADATA_VERSION_MAX, true);
    site.request(METADATA_VERSION, METADATA_VERSION_MAX).unwrap();
    let rejection = site.request(METADATA_VERSION, METADATA_VERSION_MIN).unwrap_err();
    assert!(rejection.contains("require the current level"), "{rejection}");
}
