//! Changes the finalized levels of features on request. [`upgrade`] raises them without one.

mod upgrade;

use kafka_protocol::{
    ResponseError,
    messages::{
        UpdateFeaturesRequest, UpdateFeaturesResponse, update_features_request::FeatureUpdateKey,
        update_features_response::UpdatableFeatureResult,
    },
};
use ottla_core::{
    base::error_text::ROLE_ENABLE, protocol::tags::ROLES_REVIEWED, security::acl::ROLES_VERSION,
};
use ottla_metadata::{
    AUDIT_TOPIC, Broker, MetadataImage, Record, SHARE_STATE_TOPIC, TRANSACTION_TOPIC,
    features::{
        AUDIT_TOPIC_VERSION, ELIGIBLE_LEADER_REPLICAS_VERSION, METADATA_VERSION, SHARE_VERSION,
        SUPPORTED, TRANSACTION_VERSION,
    },
    records::FeatureLevelRecord,
};

pub(super) use self::upgrade::{AutomaticUpgrade, migration};
use crate::{
    Decision, View,
    draft::{Draft, Refusal, wire},
    state_topics,
};

/// The numbers of Kafka's `FeatureUpdate.UpgradeType`. Both kinds of downgrade are the same here:
/// what would lose something is refused either way.
const UPGRADE: i8 = 1;
const UPGRADE_TYPES: std::ops::RangeInclusive<i8> = UPGRADE..=3;

/// All or nothing, as in Kafka since version 2 of the request.
pub(super) fn update(
    view: &View<'_>,
    request: UpdateFeaturesRequest,
) -> Decision<UpdateFeaturesResponse> {
    let mut draft = Draft::new(view.image);
    let mut results = Vec::with_capacity(request.feature_updates.len());
    let mut failure = None;
    // Other features depend on the metadata version, so one request can raise them all.
    let mut updates: Vec<_> = request.feature_updates.iter().collect();
    updates.sort_by_key(|update| update.feature.as_str() != METADATA_VERSION);
    let is_reviewed = request.unknown_tagged_fields.contains_key(&ROLES_REVIEWED);
    for update in updates {
        let result =
            update_one(draft.image(), update, is_reviewed).and_then(|records| draft.add(records));
        let (code, message) = wire(&result);
        failure = failure.or_else(|| result.err());
        results.push(
            UpdatableFeatureResult::default()
                .with_feature(update.feature.clone())
                .with_error_code(code)
                .with_error_message(message),
        );
    }
    let response = UpdateFeaturesResponse::default().with_error_message(None);
    match failure {
        Some(refusal) => {
            let (code, message) = wire::<()>(&Err(refusal));
            let response = response.with_error_code(code).with_error_message(message);
            Decision::answer(response.with_results(results))
        }
        None if request.validate_only => Decision::answer(response.with_results(results)),
        None => draft.decide(response.with_results(results)),
    }
}

fn update_one(
    image: &MetadataImage,
    update: &FeatureUpdateKey,
    is_reviewed: bool,
) -> Result<Vec<Record>, Refusal> {
    let (name, level) = (update.feature.as_str(), i32::from(update.max_version_level));
    let refuse = |reason: String| {
        let message = format!("Invalid update version {level} for feature {name}. {reason}");
        Err(Refusal::new(ResponseError::InvalidUpdateVersion, message))
    };
    if !UPGRADE_TYPES.contains(&update.upgrade_type) {
        return refuse("The controller does not support this upgrade type.".to_owned());
    }
    let Some(supported) = SUPPORTED.iter().find(|feature| feature.name == name) else {
        return refuse("This controller does not support the feature.".to_owned());
    };
    if level < supported.min || level > supported.max {
        return refuse(format!(
            "This controller supports levels {} to {}.",
            supported.min, supported.max
        ));
    }
    if let Some(node) = image.nodes().find(|node| level != 0 && !supports(node, name, level)) {
        return refuse(format!(
            "Broker {} does not support this level. Start it with the new release, or unregister \
             it if it will not return.",
            node.id
        ));
    }
    let current = image.feature(name).unwrap_or(0);
    let upgrade = update.upgrade_type == UPGRADE;
    if level < current && upgrade {
        return refuse("Cannot downgrade the level without setting the upgrade type.".to_owned());
    }
    if level > current && !upgrade {
        return refuse("Cannot downgrade to a newer level.".to_owned());
    }
    if level == current {
        return Ok(Vec::new());
    }
    if image.metadata_version() < supported.since {
        return refuse(format!("Raise {METADATA_VERSION} to {} first.", supported.since));
    }
    if let Some(reason) = blocker(image, name, level, is_reviewed) {
        return refuse(reason);
    }
    Ok(match name {
        METADATA_VERSION => upgrade::raise(image, level),
        _ => vec![FeatureLevelRecord { name: name.to_owned(), feature_level: level }.into()],
    })
}

/// The record that enables eligible leader replicas, if an earlier release ran without them.
pub(super) fn enable_eligible_leader_replicas(image: &MetadataImage) -> Option<Record> {
    let name = ELIGIBLE_LEADER_REPLICAS_VERSION;
    let record = || FeatureLevelRecord { name: name.to_owned(), feature_level: 1 }.into();
    image.feature(name).is_none().then(record)
}

/// Whether a node has registered support for this level of a feature.
fn supports(node: &Broker, name: &str, level: i32) -> bool {
    let range = node.features.iter().find(|feature| feature.name == name);
    range.is_some_and(|it| (it.min_supported_version..=it.max_supported_version).contains(&level))
}

/// Why a feature cannot change to `level`, which differs from its current one.
fn blocker(image: &MetadataImage, name: &str, level: i32, is_reviewed: bool) -> Option<String> {
    let current = image.feature(name).unwrap_or(0);
    let exists = |topic: &str| image.topic_by_name(topic).is_some();
    let reason = match name {
        METADATA_VERSION if level < current => {
            "The metadata may contain records that require the current level."
        }
        ELIGIBLE_LEADER_REPLICAS_VERSION if level == 0 => "Every leader election depends on it.",
        AUDIT_TOPIC_VERSION if level == 0 => "Clients could then change the audit log.",
        AUDIT_TOPIC_VERSION if exists(AUDIT_TOPIC) => return Some(name_is_taken(AUDIT_TOPIC)),
        SHARE_VERSION if current == 0 && state_topics::has_hand_made_share_state(image) => {
            return Some(name_is_taken(SHARE_STATE_TOPIC));
        }
        // No coordinator has created it, so it lacks the coordinator's configs.
        TRANSACTION_VERSION if current == 0 && exists(TRANSACTION_TOPIC) => {
            return Some(name_is_taken(TRANSACTION_TOPIC));
        }
        TRANSACTION_VERSION if level == 0 && exists(TRANSACTION_TOPIC) => {
            "Transactions are in use, and level 0 would disable them."
        }
        ROLES_VERSION => return roles_blocker(image, level, is_reviewed),
        _ => return None,
    };
    Some(reason.to_owned())
}

fn name_is_taken(topic: &str) -> String {
    format!(
        "The topic {topic} already exists; copy its records if you need them, and delete it first."
    )
}

/// Why groups and roles cannot be switched to `level`. At level 0 their ACLs are stored without
/// effect, so only a review may activate those.
fn roles_blocker(image: &MetadataImage, level: i32, is_reviewed: bool) -> Option<String> {
    let count = image.acls().iter().filter(|acl| acl.is_shared()).count();
    match (count, level) {
        (0, _) => None,
        (_, 0) => Some(format!("{count} ACL(s) name a group or a role; delete them first.")),
        _ if is_reviewed => None,
        _ => Some(format!(
            "{count} stored ACL(s) of groups and roles would take effect; run '{ROLE_ENABLE}'."
        )),
    }
}

#[cfg(test)]
mod tests {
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
            include_str!("../../../tests/release/fixtures/metadata-version-7-migration.txt");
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
}
