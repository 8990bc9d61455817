//! Changes the finalized levels of features on request. [`upgrade`] raises them without one.

mod upgrade;

#[cfg(test)]
mod tests;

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
