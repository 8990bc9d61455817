//! Configurations of topics, brokers, groups and metrics subscriptions. The rules are those of
//! [`ottla_core::config`]; here they meet the image.

use std::collections::BTreeMap;

use kafka_protocol::{
    ResponseError,
    messages::{
        AlterConfigsRequest, AlterConfigsResponse, IncrementalAlterConfigsRequest,
        IncrementalAlterConfigsResponse,
        alter_configs_response::AlterConfigsResourceResponse as ReplaceResult,
        incremental_alter_configs_response::AlterConfigsResourceResponse as AlterResult,
    },
};
use ottla_core::{
    base::{NodeId, TopicPartition},
    config::{self, AlterError, Alteration, BrokerLayers, Change, ListenerSet, Operation, Target},
    security::masking::{VISIBLE_FIELDS, Visible},
};
use ottla_metadata::{
    ConfigResource, ConfigResourceType, MetadataImage, Record,
    records::{ConfigRecord, PartitionChangeRecord},
};

use crate::{
    Decision, View,
    draft::{Draft, Refusal, wire},
    leadership::zones,
    links,
    principals::tenants::{self, Author},
    remote::{self, is_followed_config},
    state_topics::StateTopic,
};

pub(super) fn alter_incrementally(
    view: &View<'_>,
    request: IncrementalAlterConfigsRequest,
    author: Author,
) -> Decision<IncrementalAlterConfigsResponse> {
    let mut draft = Draft::within_budgets(view).charging(author);
    let named = request.resources.iter().map(|r| (r.resource_type, r.resource_name.as_str()));
    let times = count(named);
    let mut responses = Vec::with_capacity(request.resources.len());
    for resource in &request.resources {
        let (kind, name) = (resource.resource_type, resource.resource_name.as_str());
        let result = once(&times, kind, name).and_then(|()| {
            let alterations =
                resource.configs.iter().map(alteration).collect::<Result<Vec<_>, _>>()?;
            alter_one(view, &mut draft, author, kind, name, &Wanted::Alterations(&alterations))
        });
        let (code, message) = wire(&result);
        responses.push(
            AlterResult::default()
                .with_error_code(code)
                .with_error_message(message)
                .with_resource_type(kind)
                .with_resource_name(resource.resource_name.clone()),
        );
    }
    let response = IncrementalAlterConfigsResponse::default().with_responses(responses);
    if request.validate_only { Decision::answer(response) } else { draft.decide(response) }
}

pub(super) fn alter(
    view: &View<'_>,
    request: AlterConfigsRequest,
    author: Author,
) -> Decision<AlterConfigsResponse> {
    let mut draft = Draft::within_budgets(view).charging(author);
    let named = request.resources.iter().map(|r| (r.resource_type, r.resource_name.as_str()));
    let times = count(named);
    let mut responses = Vec::with_capacity(request.resources.len());
    for resource in &request.resources {
        let (kind, name) = (resource.resource_type, resource.resource_name.as_str());
        let values: Vec<(&str, Option<&str>)> =
            resource.configs.iter().map(|c| (c.name.as_str(), c.value.as_deref())).collect();
        let result = once(&times, kind, name).and_then(|()| {
            alter_one(view, &mut draft, author, kind, name, &Wanted::Whole(&values))
        });
        let (code, message) = wire(&result);
        responses.push(
            ReplaceResult::default()
                .with_error_code(code)
                .with_error_message(message)
                .with_resource_type(kind)
                .with_resource_name(resource.resource_name.clone()),
        );
    }
    let response = AlterConfigsResponse::default().with_responses(responses);
    if request.validate_only { Decision::answer(response) } else { draft.decide(response) }
}

/// The config records of a new topic.
pub(super) fn of_new_topic(
    view: &View<'_>,
    author: Author,
    topic: &str,
    values: &[(&str, Option<&str>)],
) -> Result<Vec<Record>, Refusal> {
    let nulls: Vec<&str> =
        values.iter().filter(|(_, value)| value.is_none()).map(|(name, _)| *name).collect();
    if !nulls.is_empty() {
        let message = format!("Null value not supported for topic configs: {}", nulls.join(","));
        return Err(Refusal::new(ResponseError::InvalidConfig, message));
    }
    let values = view
        .with_broker_layers(|layers| config::new_topic(layers, values))
        .map_err(|error| refuse(&error, Target::Topic))?;
    for (key, value) in &values {
        zones::check_config(Target::Topic, key, Some(value))?;
        check_visible_fields(key, Some(value))?;
        tenants::check_config(view, author, topic, key, Some(value))?;
    }
    remote::check_new_topic(view, topic, &values)?;
    let resource = ConfigResource::topic(topic);
    Ok(values.into_iter().map(|(name, value)| record(&resource, name, Some(value))).collect())
}

/// The records that make the followed configs of a mirror topic equal to those in `source`.
pub(super) fn of_mirror(
    view: &View<'_>,
    topic: &str,
    source: &BTreeMap<String, String>,
) -> Result<Vec<Record>, Refusal> {
    let resource = ConfigResource::topic(topic);
    let (current, own) = (view.image.config(&resource), view.image.config_map(&resource));
    let local = own.iter().filter(|(key, _)| !is_followed_config(key));
    let wanted = local.chain(source.iter().filter(|(key, _)| is_followed_config(key)));
    let values: Vec<_> = wanted.map(|(key, value)| (key.as_str(), Some(value.as_str()))).collect();
    let changes = view
        .with_broker_layers(|layers| config::replace(Target::Topic, &current, layers, &values))
        .map_err(|error| refuse(&error, Target::Topic))?;
    remote::check_mirror(view, &resource, &changes)?;
    let ended = remote::end_copies(view, &resource, Target::Topic, &changes);
    let records = changes.into_iter().map(|Change { name, value }| record(&resource, name, value));
    Ok(records.chain(ended).collect())
}

/// The records that delete all dynamic configs of one node.
pub(super) fn removals_of_node(image: &MetadataImage, node: NodeId) -> Vec<Record> {
    let resource = ConfigResource::broker(node);
    image.config_map(&resource).into_keys().map(|key| record(&resource, key, None)).collect()
}

pub(super) const MIN_ISR: &str = "min.insync.replicas";

const SUBSCRIPTIONS_MAX: usize = 256;

pub(super) enum Wanted<'a> {
    Alterations(&'a [Alteration<'a>]),
    Whole(&'a [(&'a str, Option<&'a str>)]),
}

pub(super) fn alter_one(
    view: &View<'_>,
    draft: &mut Draft,
    author: Author,
    kind: i8,
    name: &str,
    wanted: &Wanted<'_>,
) -> Result<(), Refusal> {
    let (target, mut records) = {
        let view = view.at(draft.image());
        let (resource, target) = resolve(&view, kind, name)?;
        let current = view.image.config(&resource);
        let changes = view.with_broker_layers(|layers| match wanted {
            Wanted::Alterations(list) => config::incremental(target, &current, layers, list),
            Wanted::Whole(values) => config::replace(target, &current, layers, values),
        });
        let changes = changes.map_err(|error| refuse(&error, target))?;
        check_rules(&view, &resource, target, &changes)?;
        for change in &changes {
            zones::check_config(target, &change.name, change.value.as_deref())?;
        }
        if target == Target::Topic {
            for change in &changes {
                check_visible_fields(&change.name, change.value.as_deref())?;
                links::check_config(view.image, name, &change.name)?;
                tenants::check_config(&view, author, name, &change.name, change.value.as_deref())?;
            }
            if let Some(topic) = StateTopic::named(view.image, name) {
                topic.check_changes(view.image, &changes)?;
            }
        }
        remote::check_changes(&view, &resource, target, &changes)?;
        if target == Target::ClientMetrics && current.is_none() && !changes.is_empty() {
            check_subscription_count(view.image)?;
        }
        if let Some(change) = changes.iter().find(|change| change.name == MIN_ISR) {
            check_one_min_isr(target, change)?;
        }
        let ended = remote::end_copies(&view, &resource, target, &changes);
        let changes = changes.into_iter();
        let records = changes.map(|Change { name, value }| record(&resource, name, value));
        (target, records.chain(ended).collect::<Vec<_>>())
    };
    let is_min_isr = |record: &Record| matches!(record, Record::Config(c) if c.name == MIN_ISR);
    if records.iter().any(is_min_isr) {
        let changes = ineligible(view, draft, &records, (target == Target::Topic).then_some(name))?;
        records.extend(changes);
    }
    draft.add(records)
}

/// Checks the list of fields that a topic shows in a masked view.
fn check_visible_fields(key: &str, value: Option<&str>) -> Result<(), Refusal> {
    let Some(list) = value.filter(|_| key == VISIBLE_FIELDS) else { return Ok(()) };
    Visible::parse(list).map(drop).map_err(|cause| {
        Refusal::new(ResponseError::InvalidConfig, format!("invalid value for {key}: {cause}"))
    })
}

/// Differs from Kafka, which has no limit: every node compiles every subscription's patterns.
fn check_subscription_count(image: &MetadataImage) -> Result<(), Refusal> {
    if image.configs_of(ConfigResourceType::ClientMetrics).count() < SUBSCRIPTIONS_MAX {
        return Ok(());
    }
    let message = format!(
        "The cluster has {SUBSCRIPTIONS_MAX} client metrics subscriptions: delete one first."
    );
    Err(Refusal::new(ResponseError::PolicyViolation, message))
}

/// Checks changes to broker settings against each broker that they affect, with the controller's
/// file in place of the broker's. Listeners differ between files, so only their broker checks them.
fn check_rules(
    view: &View<'_>,
    resource: &ConfigResource,
    target: Target,
    changes: &[Change],
) -> Result<(), Refusal> {
    let affected = match target {
        Target::Broker => vec![view.image.config(resource)],
        Target::ClusterDefault => {
            let own = |id| view.image.config(&ConfigResource::broker(id));
            let overrides = view.image.nodes().filter_map(|broker| own(broker.id));
            overrides.map(Some).chain([None]).collect()
        }
        Target::Topic | Target::Group | Target::ClientMetrics => return Ok(()),
    };
    let mut changes = changes.to_vec();
    changes.retain(|change| !ListenerSet::KEYS.contains(&change.name.as_str()));
    let cluster_default = view.image.config(&ConfigResource::all_brokers());
    for broker in affected {
        let file = &view.config.file;
        let layers = BrokerLayers { broker: &broker, cluster_default: &cluster_default, file };
        if let Some(violation) = config::check_change(target, layers, &changes).first() {
            return Err(Refusal::new(ResponseError::InvalidRequest, violation.to_string()));
        }
    }
    Ok(())
}

/// The records that make `min.insync.replicas` a cluster-wide setting. Eligible leader replicas
/// (KIP-966) need leaders and the controller to agree on it, whatever their config files say. The
/// first controller whose file states a value stores it. Metadata of an older release gets that
/// release's default otherwise.
pub(super) fn agree_on_min_isr(view: &View<'_>, is_of_older_release: bool) -> Vec<Record> {
    let image = view.image;
    let all = ConfigResource::all_brokers();
    let own = view.with_broker_layers(|layers| layers.find(MIN_ISR).value);
    let is_stored = view.config.file.contains_key(MIN_ISR)
        || is_of_older_release
        || !image.has_replica_defaults();
    let unset = own.filter(|_| is_stored && image.config_value(&all, MIN_ISR).is_none());
    let set = unset.map(|own| record(&all, MIN_ISR.to_owned(), Some(own.to_property())));
    let is_of_one = |resource: &&ConfigResource| {
        resource.kind == ConfigResourceType::Broker
            && **resource != all
            && image.config_value(resource, MIN_ISR).is_some()
    };
    let ones = image.configs().map(|(resource, _)| resource).filter(is_of_one);
    let removals = ones.map(|one| {
        let (broker, value) = (&*one.name, image.config_value(one, MIN_ISR));
        tracing::warn!(
            broker,
            value,
            "deleting one broker's {MIN_ISR}; set it for the cluster or for topics"
        );
        record(one, MIN_ISR.to_owned(), None)
    });
    let mut records: Vec<Record> = set.into_iter().chain(removals).collect();
    if !records.is_empty() && image.is_min_isr_unset() {
        // The stated value may be lower than the default that applied until now.
        let changes = ineligible(view, &Draft::new(image), &records, None);
        records.extend(changes.unwrap_or_default());
    }
    records
}

/// See [`agree_on_min_isr`].
fn check_one_min_isr(target: Target, change: &Change) -> Result<(), Refusal> {
    let why = match target {
        Target::Broker => "cannot be set for one broker: set it cluster-wide or per topic",
        Target::ClusterDefault if change.value.is_none() => {
            "cannot be removed cluster-wide, because the brokers' config files may differ: set \
             another value"
        }
        _ => return Ok(()),
    };
    Err(Refusal::new(ResponseError::InvalidConfig, format!("{MIN_ISR} {why}")))
}

/// Where as many are in sync as the new minimum asks for, a leader goes on committing without those
/// that were eligible, so they are no more: in the same entry as the setting, which is of `topic`, or
/// else of all.
fn ineligible(
    view: &View<'_>,
    draft: &Draft,
    settings: &[Record],
    topic: Option<&str>,
) -> Result<Vec<Record>, Refusal> {
    let mut after = Draft::new(draft.image());
    after.add(settings.to_vec())?;
    let view = view.at(after.image());
    let mut changes = Vec::new();
    let one = topic.and_then(|name| view.image.topic_by_name(name));
    let all = view.image.topics().filter(|_| topic.is_none());
    for topic in one.into_iter().chain(all) {
        for (index, partition) in &topic.partitions {
            if (partition.eligible_leader_replicas.is_empty()
                && partition.last_known_elr.is_empty())
                || partition.isr.len() < view.rules(&topic.name).min_isr.of(partition)
            {
                continue;
            }
            let at = TopicPartition { topic: topic.id, partition: *index };
            let mut change = PartitionChangeRecord::new(at);
            change.eligible_leader_replicas = Some(std::iter::empty().collect());
            change.last_known_elr = Some(std::iter::empty().collect());
            changes.push(change.into());
        }
    }
    Ok(changes)
}

fn alteration(
    config: &kafka_protocol::messages::incremental_alter_configs_request::AlterableConfig,
) -> Result<Alteration<'_>, Refusal> {
    let name = config.name.as_str();
    let Some(operation) = Operation::from_wire(config.config_operation) else {
        let message = format!("Unknown operation {} for {name}", config.config_operation);
        return Err(Refusal::new(ResponseError::InvalidRequest, message));
    };
    Ok(Alteration { name, operation, value: config.value.as_deref() })
}

/// The resource that a request names, where it exists.
fn resolve(view: &View<'_>, kind: i8, name: &str) -> Result<(ConfigResource, Target), Refusal> {
    let invalid = |message: String| Err(Refusal::new(ResponseError::InvalidRequest, message));
    let resource = |kind| ConfigResource { kind, name: name.into() };
    match ConfigResourceType::from_wire(kind) {
        Some(kind @ ConfigResourceType::Topic) => {
            if name.is_empty() {
                return invalid("A topic name is required; topics have no defaults.".to_owned());
            }
            if let Some(reason) = super::illegal_topic_name(name) {
                let message = format!("Topic name is invalid: {reason}");
                return Err(Refusal::new(ResponseError::InvalidTopicException, message));
            }
            if view.image.topic_by_name(name).is_none() {
                return Err(ResponseError::UnknownTopicOrPartition.into());
            }
            Ok((resource(kind), Target::Topic))
        }
        Some(ConfigResourceType::Broker) if name.is_empty() => {
            Ok((ConfigResource::all_brokers(), Target::ClusterDefault))
        }
        Some(ConfigResourceType::Broker) => {
            let Ok(id) = name.parse::<u32>() else {
                return invalid(format!("Invalid broker name '{name}': expected a node id"));
            };
            if view.image.broker(NodeId(id)).is_none() {
                return Err(Refusal::new(
                    ResponseError::BrokerIdNotRegistered,
                    format!("No broker with id {id} found."),
                ));
            }
            Ok((ConfigResource::broker(NodeId(id)), Target::Broker))
        }
        Some(kind @ (ConfigResourceType::Group | ConfigResourceType::ClientMetrics)) => {
            if name.is_empty() || name.contains('\0') {
                return invalid("A group or subscription needs a name without NUL.".to_owned());
            }
            let is_group = kind == ConfigResourceType::Group;
            Ok((resource(kind), if is_group { Target::Group } else { Target::ClientMetrics }))
        }
        Some(ConfigResourceType::BrokerLogger) => {
            invalid("Log levels can only be changed with IncrementalAlterConfigs.".to_owned())
        }
        None => invalid(format!("Unexpected resource type {kind}.")),
    }
}

fn record(resource: &ConfigResource, name: String, value: Option<String>) -> Record {
    ConfigRecord {
        resource_type: i32::from(resource.kind.wire()),
        resource_name: resource.name.to_string(),
        name,
        value,
    }
    .into()
}

fn refuse(error: &AlterError, target: Target) -> Refusal {
    Refusal::new(error.response_error(target), error.to_string())
}

fn count<'a>(named: impl Iterator<Item = (i8, &'a str)>) -> BTreeMap<(i8, &'a str), usize> {
    let mut times = BTreeMap::new();
    for resource in named {
        *times.entry(resource).or_default() += 1;
    }
    times
}

/// A resource that a request names twice is changed by neither mention.
fn once(times: &BTreeMap<(i8, &str), usize>, kind: i8, name: &str) -> Result<(), Refusal> {
    if times.get(&(kind, name)).is_some_and(|times| *times > 1) {
        let message = "Each resource must appear at most once.";
        return Err(Refusal::new(ResponseError::InvalidRequest, message));
    }
    Ok(())
}
