//! `topic raise`: gives existing topics the replicas and the minimum ISR that a new one gets by default.
//!
//! It lowers nothing. The minimum is raised first. Writes do not wait for the new replicas, because
//! those that are being added do not count towards it.

use std::{collections::BTreeMap, sync::Arc};

use clap::Args;
use ottla_client::{Client, ConfigChange, ConfigSource, Partition, PerElement, Resource};
use ottla_core::config::{DEFAULT_REPLICAS, default_min_isr};

use super::per_element;
use crate::{
    common::{
        failure::Failure,
        output::{Out, warn},
        units,
    },
    placement::{
        min_isr, reassign,
        replication_factor::{self, MIN_ISR, Wanted},
    },
};

#[derive(Debug, Args)]
pub(crate) struct Raise {
    /// Topics to raise (default: all, and the cluster-wide min.insync.replicas)
    topics: Vec<String>,
    /// Make the changes; without it, only list them
    #[arg(long)]
    execute: bool,
    /// Limit the traffic to new replicas per node, in bytes per second such as 20MiB, until 'topic
    /// reassign --verify --remove-throttles' is run
    #[arg(long, value_name = "RATE", value_parser = units::rate)]
    throttle: Option<u64>,
}

/// What is below the defaults.
#[derive(Debug, Default)]
struct Shortfalls {
    factors: BTreeMap<String, Wanted>,
    minimums: Vec<(Resource, usize)>,
    /// One line for each change.
    descriptions: Vec<String>,
}

pub(super) async fn run(args: &Raise, client: &Client, out: &mut Out) -> Result<(), Failure> {
    let Shortfalls { factors, minimums, descriptions } = survey(&args.topics, client).await?;
    let plan = replication_factor::plan(client, &factors).await?;
    plan.warnings.iter().for_each(|warning| warn(warning));
    if descriptions.is_empty() && !out.is_json() {
        return out.note("Nothing is below the defaults.");
    }
    if !out.is_json() && !plan.moves.is_empty() {
        reassign::print(&plan.moves, out)?;
        out.note("")?;
    }
    let changes: PerElement<()> = descriptions.into_iter().map(|it| (it, Ok(()))).collect();
    if !args.execute {
        per_element(changes, "change", "planned", |_| false, out)?;
        return out.note("Nothing was changed. Add --execute to make these changes.");
    }
    for (resource, minimum) in minimums {
        let change = ConfigChange::Set(MIN_ISR.to_owned(), minimum.to_string());
        client.alter_configs(&resource, &[change], false).await?;
    }
    if plan.moves.is_empty() {
        return per_element(changes, "change", "made", |_| false, out);
    }
    let outcomes = plan.execute(client, args.throttle).await?;
    if outcomes.iter().any(|(_, outcome)| outcome.is_err()) {
        return per_element(outcomes, "partition", "begun", |_| false, out);
    }
    per_element(changes, "change", "made", |_| false, out)?;
    out.note(plan.outlook(args.throttle))
}

async fn survey(names: &[String], client: &Client) -> Result<Shortfalls, Failure> {
    let brokers = client.describe_brokers().await?.len();
    let factor = brokers.clamp(1, DEFAULT_REPLICAS);
    let mut found = Shortfalls::default();
    // The cluster-wide minimum, if this command raises it.
    let mut inherited = 0;
    if names.is_empty()
        && let Some(stored) = min_isr::of_cluster(client).await?
        && stored < default_min_isr(factor)
    {
        inherited = default_min_isr(factor);
        found.minimums.push((Resource::BrokerDefaults, inherited));
        found.descriptions.push(format!("all brokers: {MIN_ISR}={inherited}"));
    }
    let topics = client.describe_topics(names).await?;
    // A partition that is being reassigned lists its old and its new replicas.
    let running = client.list_reassignments().await?;
    let targets: BTreeMap<_, _> =
        running.iter().map(|one| (one.partition.clone(), one.target().len())).collect();
    let described: Vec<&str> = topics.iter().map(|topic| &*topic.name).collect();
    let current = min_isr::of_topics(client, &described).await?;
    for topic in &topics {
        let name = topic.name.to_string();
        let counts = topic.partitions.iter().map(|one| {
            let at = Partition { topic: Arc::clone(&topic.name), partition: one.partition };
            targets.get(&at).copied().unwrap_or(one.replicas.len())
        });
        let (Some(fewest), Some(most)) = (counts.clone().min(), counts.max()) else { continue };
        // A plan gives all partitions the same factor, so it must not be below that of any.
        let replicas = if fewest < factor { factor.max(most) } else { fewest };
        let half = default_min_isr(replicas);
        let minimum = match current.get(&name).copied() {
            None | Some((_, ConfigSource::Default)) => half,
            Some((own, ConfigSource::Topic)) => own,
            Some((of_cluster, _)) => of_cluster.max(inherited),
        };
        if minimum < half {
            found.minimums.push((Resource::Topic(name.clone()), half));
            found.descriptions.push(format!("{name}: {MIN_ISR}={half}"));
        }
        if fewest < replicas {
            found.descriptions.push(format!("{name}: {replicas} replicas"));
            let wanted = Wanted { factor: replicas, min_isr: Some(minimum.max(half)) };
            found.factors.insert(name, wanted);
        }
    }
    Ok(found)
}
