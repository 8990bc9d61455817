//! `topic alter`: changes a topic's configs, replication factor and partition count, in that order.
//!
//! The replication factor is planned first, so an impossible one changes nothing. New partitions get
//! the new factor.

use std::collections::BTreeMap;

use clap::Args;
use ottla_client::{Client, ConfigChange, Resource, retrying};
use ottla_core::config::Scope;

use super::per_element;
use crate::{
    cluster::config::warn_of_unused,
    common::{
        failure::Failure,
        output::{Out, warn},
        units,
    },
    placement::{
        min_isr, reassign,
        replication_factor::{self, FactorPlan, MIN_ISR, Wanted},
    },
};

#[derive(Debug, Args)]
pub(crate) struct Alter {
    /// Topic name
    topic: String,
    /// New total number of partitions; must be greater than the current number
    #[arg(short, long)]
    partitions: Option<i32>,
    /// New number of replicas per partition; starts the reassignments and pins nothing
    #[arg(short, long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    replication_factor: Option<u16>,
    /// Limit the traffic to new replicas per node, in bytes per second such as 20MiB, until 'topic
    /// reassign --verify --remove-throttles' is run
    #[arg(long, value_name = "RATE", value_parser = units::rate, requires = "replication_factor")]
    throttle: Option<u64>,
    /// Topic config to set, such as retention.ms=7d or segment.bytes=1GiB (repeatable)
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = units::config)]
    config: Vec<(String, String)>,
    /// Topic config to reset to its default (repeatable)
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
}

pub(super) async fn run(args: Alter, client: &Client, out: &mut Out) -> Result<(), Failure> {
    let set = args.config.iter().cloned().map(|(key, value)| ConfigChange::Set(key, value));
    let changes: Vec<_> = set.chain(args.unset.iter().cloned().map(ConfigChange::Unset)).collect();
    if changes.is_empty() && args.partitions.is_none() && args.replication_factor.is_none() {
        return Err(Failure::usage(
            "nothing to change: pass --partitions, --replication-factor, --config or --unset",
        ));
    }
    let plan = plan(&args, client).await?;
    if !changes.is_empty() {
        client.alter_configs(&Resource::Topic(args.topic.clone()), &changes, false).await?;
        warn_of_unused(Scope::Topic, &args.config);
    }
    if let Some(plan) = &plan {
        plan.warnings.iter().for_each(|warning| warn(warning));
        let outcomes = plan.execute(client, args.throttle).await?;
        if outcomes.iter().any(|(_, outcome)| outcome.is_err()) {
            if args.partitions.is_some() {
                warn("no partitions were added, because a reassignment did not start");
            }
            return per_element(outcomes, "partition", "begun", |_| false, out);
        }
        if !out.is_json() && !plan.moves.is_empty() {
            reassign::print(&plan.moves, out)?;
            out.note("")?;
        }
    }
    if let Some(count) = args.partitions {
        client.create_partitions(&args.topic, count).await?;
    }
    per_element(vec![(args.topic, Ok(()))], "topic", "altered", |_| false, out)?;
    plan.map_or(Ok(()), |plan| out.note(plan.outlook(args.throttle)))
}

async fn plan(args: &Alter, client: &Client) -> Result<Option<FactorPlan>, Failure> {
    let Some(factor) = args.replication_factor else { return Ok(None) };
    let topic = retrying!(client, client.deadline(), client.topic(&args.topic))?;
    let current = topic.partitions.len();
    // The broker would reject it only after the replicas have changed.
    if args.partitions.is_some_and(|count| usize::try_from(count).unwrap_or(0) <= current) {
        return Err(Failure::usage(format!(
            "--partitions must be greater than the topic's {current} partition(s)"
        )));
    }
    let factor = usize::from(factor);
    let wanted = Wanted { factor, min_isr: new_min_isr(args, factor, client).await? };
    let wanted = BTreeMap::from([(args.topic.clone(), wanted)]);
    replication_factor::plan(client, &wanted).await.map(Some)
}

/// The minimum ISR that results from `--config` or `--unset`. The broker rejects an invalid one.
async fn new_min_isr(
    args: &Alter,
    factor: usize,
    client: &Client,
) -> Result<Option<usize>, Failure> {
    if args.unset.iter().any(|key| key == MIN_ISR) {
        return Ok(min_isr::inherited(client, &args.topic, factor).await?);
    }
    let stated = args.config.iter().find(|(key, _)| key == MIN_ISR);
    Ok(stated.and_then(|(_, value)| value.trim().parse().ok()))
}
