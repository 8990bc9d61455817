//! Finds requests that are valid in the current state, but fail after earlier steps of the plan.
//!
//! Unlike `dry_run`, these checks work with every release and use each broker's own config file.

use std::collections::BTreeMap;

use ottla_client::{Client, ClientError, ConfigChange, ConfigSource, NewTopic, Resource};
use ottla_core::{
    base::error_text::PARTITION_LIMIT_FLAG,
    config::{
        Alteration, BrokerLayers, Operation, RemoteTopicConfig, Target, TopicLayers, Violation,
        check_change, check_ranges, incremental,
    },
    security::tenant,
};

use super::{
    error::Problem,
    model::Holder,
    plan::{Plan, Request, Step},
    state::{State, broker_config},
    validate,
};
use crate::placement::replication_factor::MIN_ISR;

type Settings = BTreeMap<String, String>;

/// Adds the conflicts to the problems of a plan whose requests the cluster has validated.
pub(super) async fn check(
    client: &Client,
    state: &State,
    plan: &mut Plan,
) -> Result<(), ClientError> {
    topic_names(plan);
    partition_limits(client, state, plan).await?;
    warn_of_min_isr(client, plan).await?;
    inherited_configs(client, state, plan).await
}

/// The cluster accepts a new topic with fewer replicas than its `min.insync.replicas`.
async fn warn_of_min_isr(client: &Client, plan: &mut Plan) -> Result<(), ClientError> {
    if !plan.steps.iter().any(|step| matches!(step.request, Request::CreateTopic(_))) {
        return Ok(());
    }
    let first = &plan.steps[0];
    let inherited = match (&first.request, min_isr_set_by(first)) {
        (Request::AlterConfigs(Holder::Cluster, _), Some(planned)) => Some(planned),
        _ => current_min_isr(client).await,
    };
    let mut default_factor: Option<i16> = None;
    for step in &plan.steps {
        let Request::CreateTopic(topic) = &step.request else { continue };
        let Some(min_isr @ 2..) = min_isr_set_by(step).or(inherited) else { continue };
        if topic.replication_factor.is_none() && default_factor.is_none() {
            default_factor = resolved_counts(client, topic).await?.map(|(_, factor)| factor);
        }
        if let Some(factor) = topic.replication_factor.or(default_factor)
            && (1..min_isr).contains(&i32::from(factor))
        {
            plan.warnings.push(format!(
                "topic {}: {MIN_ISR} ({min_isr}) exceeds the replication factor ({factor}), so an \
                 acks=all write needs every replica and gets no more copies than that",
                topic.name
            ));
        }
    }
    Ok(())
}

/// A new topic's partition count and replication factor. The cluster reports neither for a topic
/// that exceeds a current budget, which `dry_run` decides on.
async fn resolved_counts(
    client: &Client,
    topic: &NewTopic,
) -> Result<Option<(i32, i16)>, ClientError> {
    match client.create_topic(topic, true).await {
        Ok(created) => Ok(Some((created.partitions, created.replication_factor))),
        Err(error) if validate::exceeds_budget(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

fn min_isr_set_by(step: &Step) -> Option<i32> {
    let change = step.changes.iter().find(|change| change.key.as_deref() == Some(MIN_ISR))?;
    change.to.as_deref()?.trim().parse().ok()
}

/// A caller may have the right to create topics without the right to read this key.
async fn current_min_isr(client: &Client) -> Option<i32> {
    let entry = broker_config(client, MIN_ISR).await?;
    // The default never exceeds a topic's replicas.
    entry.value.filter(|_| entry.source != ConfigSource::Default)?.parse().ok()
}

/// The cluster compares only the new names within one request.
fn topic_names(plan: &mut Plan) {
    let mut names = BTreeMap::new();
    for step in &plan.steps {
        if let Request::CreateTopic(NewTopic { name, .. }) = &step.request
            && let Some(other) = names.insert(name.replace('.', "_"), name)
        {
            let message = format!("{name} and {other} differ only in '.' and '_'; rename one");
            plan.problems.push(Problem::new(step.changes[0].line, message));
        }
    }
}

/// Validates each of a tenant's steps as if it also added the partitions of the earlier ones. The
/// cluster must decide, because a tenant cannot read its own limit.
async fn partition_limits(
    client: &Client,
    state: &State,
    plan: &mut Plan,
) -> Result<(), ClientError> {
    let mut totals = BTreeMap::<&str, i32>::new();
    for step in &plan.steps {
        let Some(owner) = tenant::owner(&step.changes[0].name) else { continue };
        if !state.owners.is_incomplete && !state.owners.tenants.contains(owner) {
            continue;
        }
        let total = totals.entry(owner).or_default();
        let result = match &step.request {
            Request::CreateTopic(topic) => {
                let Some((partitions, _)) = resolved_counts(client, topic).await? else { continue };
                *total += partitions;
                let all = NewTopic { partitions: Some(*total), ..topic.clone() };
                client.create_topic(&all, true).await.map(drop)
            }
            Request::AddPartitions(name, count) => {
                let current = state.topics[name].partitions as i32;
                *total += *count - current;
                validate::partitions(client, name, current + *total).await
            }
            _ => continue,
        };
        match result {
            Err(error) if error.is_unreachable() => return Err(error),
            Err(error) if error.to_string().contains(PARTITION_LIMIT_FLAG) => {
                let message = format!("with the file's other new partitions, {error}");
                plan.problems.push(Problem::new(step.changes[0].line, message));
            }
            // The limit on the size of one request does not apply to the sum.
            _ => {}
        }
    }
    Ok(())
}

/// Runs the broker's config rules on each later step, with the cluster configs that the plan sets.
async fn inherited_configs(
    client: &Client,
    state: &State,
    plan: &mut Plan,
) -> Result<(), ClientError> {
    let Some((first, later)) = plan.steps.split_first() else { return Ok(()) };
    if !matches!(first.request, Request::AlterConfigs(Holder::Cluster, _)) {
        return Ok(());
    }
    let before = current_settings(state, &Holder::Cluster);
    let after = altered(&before, first);
    let brokers = client.describe_brokers().await?;
    let Some(online) = brokers.iter().find(|broker| !broker.fenced) else { return Ok(()) };
    let mut files = BTreeMap::<i32, Settings>::new();
    for step in later {
        let holder = match &step.request {
            Request::AlterConfigs(holder, _) => holder.clone(),
            Request::CreateTopic(topic) => Holder::Topic(topic.name.clone()),
            _ => continue,
        };
        let (target, node) = match &holder {
            Holder::Broker(node) => (Target::Broker, *node),
            Holder::Topic(_) => (Target::Topic, online.node),
            Holder::Group(_) => (Target::Group, online.node),
            Holder::Cluster | Holder::ClientMetrics(_) => continue,
        };
        let file = match files.remove(&node) {
            Some(file) => file,
            None => static_settings(client, node).await?,
        };
        let (own, wanted) = (current_settings(state, &holder), alterations(step));
        let errors_with = |defaults: &Settings| {
            let layers = BrokerLayers { broker: &(), cluster_default: defaults, file: &file };
            let tiering = match target {
                Target::Topic => RemoteTopicConfig::retention_conflict(TopicLayers {
                    topic: &altered(&own, step),
                    broker: layers,
                }),
                _ => None,
            };
            [violation(target, &own, layers, &wanted).map(|error| error.to_string()), tiering]
        };
        // The cluster accepted the step, so an error before the change is a false one: secrets are
        // hidden here, and the brokers can have another release.
        for errors in errors_with(&before).into_iter().zip(errors_with(&after)) {
            let (None, Some(error)) = errors else { continue };
            let message = format!("{holder} conflicts with the new cluster configs: {error}");
            plan.problems.push(Problem::new(validate::line_named(step, &message), message));
        }
        files.insert(node, file);
    }
    Ok(())
}

fn violation(
    target: Target,
    own: &Settings,
    inherited: BrokerLayers<'_>,
    wanted: &[Alteration<'_>],
) -> Option<Violation> {
    let changes = match incremental(target, own, inherited, wanted) {
        Ok(changes) => changes,
        Err(error) => return Some(Violation::Value(error)),
    };
    // The remaining rules apply only if the target is a broker.
    let layers = BrokerLayers {
        broker: own,
        cluster_default: inherited.cluster_default,
        file: inherited.file,
    };
    check_change(target, layers, &changes)
        .pop()
        .or_else(|| check_ranges(target, layers, &changes).err())
}

fn altered(before: &Settings, step: &Step) -> Settings {
    let mut after = before.clone();
    for Alteration { name, value, .. } in alterations(step) {
        after.remove(name);
        after.extend(value.map(|value| (name.to_owned(), value.to_owned())));
    }
    after
}

fn alterations(step: &Step) -> Vec<Alteration<'_>> {
    let values: Vec<(&String, Option<&String>)> = match &step.request {
        Request::CreateTopic(topic) => {
            topic.configs.iter().map(|(key, value)| (key, Some(value))).collect()
        }
        Request::AlterConfigs(_, changes) => changes
            .iter()
            .filter_map(|change| match change {
                ConfigChange::Set(key, value) => Some((key, Some(value))),
                ConfigChange::Unset(key) => Some((key, None)),
                _ => None,
            })
            .collect(),
        _ => Vec::new(),
    };
    values
        .into_iter()
        .map(|(key, value)| Alteration {
            name: key.as_str(),
            operation: if value.is_some() { Operation::Set } else { Operation::Delete },
            value: value.map(String::as_str),
        })
        .collect()
}

fn current_settings(state: &State, holder: &Holder) -> Settings {
    let Some(Ok(values)) = state.configs.get(holder) else { return Settings::new() };
    values.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?))).collect()
}

/// The values of a broker's config file, including those that a dynamic config overrides.
async fn static_settings(client: &Client, node: i32) -> Result<Settings, ClientError> {
    let configs = client.describe_configs_with_synonyms(&Resource::Broker(node)).await?;
    let entries = configs.into_iter().flat_map(|(_, synonyms)| synonyms);
    let of_file = entries.filter(|entry| entry.source == ConfigSource::File);
    Ok(of_file.filter_map(|entry| Some((entry.name, entry.value?))).collect())
}
