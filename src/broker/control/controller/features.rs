//! Finalized levels of features: raised while every broker supports them.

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

use crate::control::{
    controller::{
        Decision, View, configs,
        draft::{Draft, Refusal, wire},
        share_topic,
    },
    metadata::{
        AUDIT_TOPIC, MetadataImage, SHARE_STATE_TOPIC, TRANSACTION_TOPIC, features,
        records::FeatureLevelRecord,
    },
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
    updates.sort_by_key(|update| update.feature.as_str() != features::METADATA_VERSION);
    let is_reviewed = request.unknown_tagged_fields.contains_key(&ROLES_REVIEWED);
    for update in updates {
        let result =
            update_one(draft.image(), update, is_reviewed).and_then(|record| match record {
                Some(record) => draft.add(vec![record.into()]),
                None => Ok(()),
            });
        let (code, message) = wire(&result);
        failure = failure.or_else(|| result.err());
        results.push(
            UpdatableFeatureResult::default()
                .with_feature(update.feature.clone())
                .with_error_code(code)
                .with_error_message(message),
        );
    }
    let agreed = configs::agree_on_min_isr(&view.at(&draft.image().clone()));
    failure = failure.or_else(|| draft.add(agreed).err());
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
) -> Result<Option<FeatureLevelRecord>, Refusal> {
    let (name, level) = (update.feature.as_str(), i32::from(update.max_version_level));
    let refuse = |reason: String| {
        let message = format!("Invalid update version {level} for feature {name}. {reason}");
        Err(Refusal::new(ResponseError::InvalidUpdateVersion, message))
    };
    if !UPGRADE_TYPES.contains(&update.upgrade_type) {
        return refuse("The controller does not support this upgrade type.".to_owned());
    }
    let Some(supported) = features::SUPPORTED.iter().find(|feature| feature.name == name) else {
        return refuse("This controller does not support the feature.".to_owned());
    };
    if level < supported.min || level > supported.max {
        return refuse(format!(
            "This controller supports levels {} to {}.",
            supported.min, supported.max
        ));
    }
    for broker in image.nodes() {
        let range = broker.features.iter().find(|feature| feature.name == name);
        let holds = range
            .is_some_and(|r| (r.min_supported_version..=r.max_supported_version).contains(&level));
        if !holds && level != 0 {
            return refuse(format!("Broker {} does not support this level.", broker.id));
        }
    }
    let current = image.feature(name).unwrap_or(0);
    let upgrade = update.upgrade_type == UPGRADE;
    if level < current && upgrade {
        return refuse("Cannot downgrade the level without setting the upgrade type.".to_owned());
    }
    if level > current && !upgrade {
        return refuse("Cannot downgrade to a newer level.".to_owned());
    }
    if level < current && name == features::METADATA_VERSION {
        return refuse(
            "The metadata may contain records that require the current level.".to_owned(),
        );
    }
    let reserves_name =
        name == features::METADATA_VERSION && (current + 1..=level).contains(&features::SECURITY);
    if reserves_name && image.topic_by_name(AUDIT_TOPIC).is_some() {
        return refuse(format!(
            "This level reserves the name {AUDIT_TOPIC}; copy that topic's records and delete it."
        ));
    }
    if let Some(reason) = coordinator_blocker(image, name, current, level) {
        return refuse(reason);
    }
    if name == ROLES_VERSION
        && level != current
        && let Some(reason) = roles_blocker(image, level, is_reviewed)
    {
        return refuse(reason);
    }
    let record = FeatureLevelRecord { name: name.to_owned(), feature_level: level };
    Ok((level != current).then_some(record))
}

/// Why groups and roles cannot be switched to `level`. Earlier releases store their ACLs without
/// effect, so a tool that raises every feature must not activate those.
fn roles_blocker(image: &MetadataImage, level: i32, is_reviewed: bool) -> Option<String> {
    let count = image.acls().iter().filter(|acl| acl.is_shared()).count();
    if level == 0 {
        (count > 0).then(|| format!("{count} ACL(s) name a group or a role; delete them first."))
    } else if image.metadata_version() < features::ROLES {
        Some(format!("Raise {} to {} first.", features::METADATA_VERSION, features::ROLES))
    } else {
        (count > 0 && !is_reviewed).then(|| {
            format!(
                "{count} stored ACL(s) of groups and roles would take effect; run '{ROLE_ENABLE}'."
            )
        })
    }
}

/// Why a feature of the coordinators cannot go from `current` to `level`.
fn coordinator_blocker(
    image: &MetadataImage,
    name: &str,
    current: i32,
    level: i32,
) -> Option<String> {
    use features::{
        GROUP_VERSION, METADATA_VERSION, SHARE_VERSION, STREAMS_VERSION, TRANSACTION_VERSION,
    };
    let needed = match name {
        _ if level == current => return None,
        TRANSACTION_VERSION | GROUP_VERSION => features::COORDINATOR_FEATURES,
        SHARE_VERSION | STREAMS_VERSION => features::SHARE_AND_STREAMS,
        _ => return None,
    };
    if level > 0 && image.metadata_version() < needed {
        return Some(format!("Raise {METADATA_VERSION} to {needed} first."));
    }
    if name == SHARE_VERSION && current == 0 && share_topic::is_hand_made(image) {
        return Some(format!("The topic {SHARE_STATE_TOPIC} already exists; delete it first."));
    }
    if name != TRANSACTION_VERSION || image.topic_by_name(TRANSACTION_TOPIC).is_none() {
        return None;
    }
    match (current, level) {
        // Created by hand, so it lacks the coordinator's configs. Clients could never write to it.
        (0, _) => Some(format!("The topic {TRANSACTION_TOPIC} already exists; delete it first.")),
        (_, 0) => Some("Transactions are in use, and level 0 would disable them.".to_owned()),
        _ => None,
    }
}
