//! Tiered storage: the rules for topic configs, the cluster's store, and the progress of purges.

use std::{collections::BTreeMap, sync::Arc};

use kafka_protocol::ResponseError;
use ottla_core::{
    config::{
        BrokerLayers, Change, REMOTE_STORAGE_ENABLE, REMOTE_URL, RemoteTopicConfig, Target,
        TopicConfig, TopicLayers,
    },
    link,
};
use ottla_metadata::{
    ConfigResource, Deletion, MetadataImage, OFFSETS_TOPIC, Purge, Record, RemoteRequest,
    TRANSACTION_TOPIC, Topic,
    remote::{heartbeat_record, incarnation_record, store_record},
};
use rand::{Rng, RngExt};

use super::{
    Decision, View,
    draft::{Draft, Refusal},
};

const CLEANUP_POLICY: &str = "cleanup.policy";
const STORE_ID_MAX_BYTES: usize = 128;

type Configs = BTreeMap<String, String>;

pub(super) fn decide(
    image: &MetadataImage,
    request: &RemoteRequest,
    rng: &mut dyn Rng,
) -> Decision<Result<(), ResponseError>> {
    let (mut draft, generation) = (Draft::new(image), image.remote_generation());
    if request.needs_token && image.remote_token().is_none() {
        draft.add_alone(store_record(&format!("{:016x}", rng.random::<u64>()), generation));
    }
    if let Some(id) = request.store_id.as_deref().filter(|id| Some(*id) != image.remote_store_id())
    {
        let has_token = id.split_once('.').is_some_and(|it| Some(it.0) == image.remote_token());
        let previous = image.remote_store_id();
        let may_replace = previous == request.previous_store_id.as_deref()
            && (previous.is_none() || image.tiered_topics().next().is_none());
        if !has_token || !may_replace || id.len() > STORE_ID_MAX_BYTES {
            return Decision::answer(Err(ResponseError::InvalidUpdateVersion));
        }
        draft.add_alone(store_record(id, generation));
    }
    if let Some(raised) = request.generation.filter(|it| *it > generation)
        && let Some(id) = image.remote_store_id()
    {
        draft.add_alone(store_record(id, raised));
    }
    if let Some(token) = request.heartbeat_token {
        let previous = image.heartbeat_token();
        if previous != request.previous_heartbeat_token || token <= previous {
            return Decision::answer(Err(ResponseError::InvalidUpdateVersion));
        }
        draft.add_alone(heartbeat_record(token));
    }
    for purge in request.purges() {
        let Some(before) = draft.image().remote_deletion(purge).cloned() else { continue };
        let after = Deletion {
            since_ms: before.since_ms.or(request.since_ms),
            is_purging: before.is_purging || request.is_purging,
            ..before.clone()
        };
        if request.is_finished && before.is_purging {
            let incarnation =
                purge.incarnation.is_none().then(|| incarnation_record(purge.topic, 0));
            draft.add_together(incarnation.into_iter().chain([purge.to_record(None)]).collect());
        } else if after != before {
            draft.add_alone(purge.to_record(Some(&after)));
        }
    }
    draft.decide(Ok(()))
}

/// Whether a mirror topic takes this config from its source. Each cluster tiers for itself.
pub(super) fn is_followed_config(key: &str) -> bool {
    link::is_followed_config(key) && !RemoteTopicConfig::KEYS.contains(&key)
}

/// Checks the configs of a new topic.
pub(super) fn check_new_topic(
    view: &View<'_>,
    name: &str,
    configs: &Configs,
) -> Result<(), Refusal> {
    check_transition(view, name, &Configs::new(), configs)?;
    check_retention(view, configs)
}

/// Checks a client's changes to the configs of a topic or of brokers.
pub(super) fn check_changes(
    view: &View<'_>,
    resource: &ConfigResource,
    target: Target,
    changes: &[Change],
) -> Result<(), Refusal> {
    let is_default_policy = changes.iter().any(|change| change.name == "log.cleanup.policy");
    if target != Target::Topic && !is_default_policy {
        return Ok(());
    }
    let (before, after) = before_and_after(view.image, resource, changes);
    match target {
        Target::Topic => {
            check_transition(view, &resource.name, &before, &after)?;
            check_retention(view, &after)
        }
        Target::Broker | Target::ClusterDefault => {
            check_default_policy(view, target, &before, &after)
        }
        Target::Group | Target::ClientMetrics => Ok(()),
    }
}

/// Checks the changes that a mirror topic takes from its source. A total retention below the local
/// one is accepted, because the source's administrator cannot know the local one.
pub(super) fn check_mirror(
    view: &View<'_>,
    resource: &ConfigResource,
    changes: &[Change],
) -> Result<(), Refusal> {
    let (before, after) = before_and_after(view.image, resource, changes);
    check_transition(view, &resource.name, &before, &after)
}

/// The records that purge the copies of the topics that `changes` stop compacting. No leader would
/// update such a copy, so a restore would bring back records that are deleted later.
pub(super) fn end_copies(
    view: &View<'_>,
    resource: &ConfigResource,
    target: Target,
    changes: &[Change],
) -> Vec<Record> {
    let (image, file) = (view.image, &view.file());
    let is_policy = |change: &Change| change.name.ends_with(CLEANUP_POLICY);
    if image.remote_store_id().is_none() || !changes.iter().any(is_policy) {
        return Vec::new();
    }
    let (before, after) = before_and_after(image, resource, changes);
    let (none, all) = (Configs::new(), image.config_map(&ConfigResource::all_brokers()));
    let ends = |topic: &&Topic| {
        let own = image.config_map(&ConfigResource::topic(&topic.name));
        let compacts = |changed: &Configs| {
            let (topic, cluster_default) =
                if target == Target::Topic { (changed, &all) } else { (&own, changed) };
            is_compacted(topic, BrokerLayers { broker: &none, cluster_default, file })
        };
        // A tiered topic's leaders replace its copy, and turning tiering off purges it.
        let is_tiered = image.is_tiered(&topic.name)
            || target == Target::Topic && resolve(view, &after).is_enabled;
        compacts(&before) && !compacts(&after) && !is_tiered && !image.is_always_copied(&topic.name)
    };
    let topics: Vec<_> = match target {
        Target::Topic => image.topic_by_name(&resource.name).into_iter().collect(),
        Target::ClusterDefault => image.topics().collect(),
        Target::Broker | Target::Group | Target::ClientMetrics => Vec::new(),
    };
    let records = topics.into_iter().filter(ends).flat_map(|topic| {
        let purge =
            Purge { topic: topic.id, incarnation: Some(image.remote_incarnation(topic.id)) };
        let deletion =
            Deletion { name: Arc::clone(&topic.name), since_ms: None, is_purging: false };
        let next = incarnation_record(topic.id, image.next_incarnation(topic.id));
        [next, purge.to_record(Some(&deletion))]
    });
    records.collect()
}

fn before_and_after(
    image: &MetadataImage,
    resource: &ConfigResource,
    changes: &[Change],
) -> (Configs, Configs) {
    let before = image.config_map(resource);
    let mut after = before.clone();
    for Change { name, value } in changes {
        match value {
            Some(value) => after.insert(name.clone(), value.clone()),
            None => after.remove(name),
        };
    }
    (before, after)
}

fn invalid(message: String) -> Result<(), Refusal> {
    Err(Refusal::new(ResponseError::InvalidConfig, message))
}

fn resolve(view: &View<'_>, topic: &Configs) -> RemoteTopicConfig {
    view.with_broker_layers(|broker| RemoteTopicConfig::resolve(TopicLayers { topic, broker }))
}

fn is_compacted(topic: &Configs, broker: BrokerLayers<'_>) -> bool {
    TopicConfig::resolve(TopicLayers { topic, broker }).cleanup_policy.compact
}

fn check_transition(
    view: &View<'_>,
    name: &str,
    before: &Configs,
    after: &Configs,
) -> Result<(), Refusal> {
    if ![before, after].iter().any(|configs| configs.contains_key(REMOTE_STORAGE_ENABLE)) {
        return Ok(());
    }
    let compacts = |topic| view.with_broker_layers(|broker| is_compacted(topic, broker));
    let config = resolve(view, after);
    match (resolve(view, before).is_enabled, config.is_enabled) {
        (false, true) if matches!(name, OFFSETS_TOPIC | TRANSACTION_TOPIC) => invalid(format!(
            "{name} cannot be tiered, because its coordinator reads only the local log. A restore \
             does not need {REMOTE_STORAGE_ENABLE} on it."
        )),
        (false, true) => check_cluster(view.image),
        (true, false) if !config.deletes_on_disable => invalid(format!(
            "Turning {REMOTE_STORAGE_ENABLE} off deletes the records in the object store. To \
             confirm that, set remote.log.delete.on.disable=true. To keep them and only stop \
             uploads, set remote.log.copy.disable=true instead."
        )),
        // Differs from Kafka, which rejects every compacted topic. An evicted value would outlive
        // its tombstone.
        (true, true) if compacts(after) && !compacts(before) => invalid(format!(
            "A tiered topic cannot become compacted, because records in the object store are not \
             compacted. Turn {REMOTE_STORAGE_ENABLE} off first, which deletes them."
        )),
        _ => Ok(()),
    }
}

/// Checks that every running node has the store, which the controller needs for backups and purges.
/// The others check when they start.
fn check_cluster(image: &MetadataImage) -> Result<(), Refusal> {
    let mut brokers = image.nodes().filter(|broker| !broker.fenced);
    let Some(first) = brokers.next() else { return Ok(()) };
    let Some(other) = brokers.find(|other| other.remote_location() != first.remote_location())
    else {
        return Ok(());
    };
    invalid(format!(
        "Nodes {} and {} differ in {REMOTE_URL}. Set the same URL on every node, and restart them.",
        first.id, other.id
    ))
}

fn check_retention(view: &View<'_>, topic: &Configs) -> Result<(), Refusal> {
    if !topic.contains_key(REMOTE_STORAGE_ENABLE) {
        return Ok(());
    }
    view.with_broker_layers(|broker| {
        RemoteTopicConfig::retention_conflict(TopicLayers { topic, broker })
    })
    .map_or(Ok(()), invalid)
}

/// Rejects a change of the brokers' default that would make a tiered topic compacted.
fn check_default_policy(
    view: &View<'_>,
    target: Target,
    before: &Configs,
    after: &Configs,
) -> Result<(), Refusal> {
    let (image, file) = (view.image, &view.file());
    let (none, all) = (Configs::new(), image.config_map(&ConfigResource::all_brokers()));
    let compacts = |own: &Configs| {
        let (broker, cluster_default) =
            if target == Target::Broker { (own, &all) } else { (&none, own) };
        is_compacted(&none, BrokerLayers { broker, cluster_default, file })
    };
    let inherits =
        |topic: &&str| image.config_value(&ConfigResource::topic(topic), CLEANUP_POLICY).is_none();
    match image.tiered_topics().find(inherits) {
        Some(topic) if compacts(after) && !compacts(before) => invalid(format!(
            "The tiered topic {topic} cannot become compacted. Set its {CLEANUP_POLICY} first."
        )),
        _ => Ok(()),
    }
}
