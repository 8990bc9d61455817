//! `topic damage`: lists damaged replicas and leaderless partitions.
//!
//! Invariant: a replica whose node did not respond is never reported as healthy.

pub(crate) mod accept;
pub(crate) mod evidence;
pub(crate) mod problem;
pub(crate) mod request;

use std::collections::BTreeMap;

use clap::Args;
use ottla_client::Client;
use ottla_cluster::damage::Report;

use crate::common::{
    admin_error::AdminError,
    failure::Failure,
    output::{Out, or_dash},
};

#[derive(Debug, Args)]
pub(crate) struct Damage {
    /// Topic name (default: all topics, including internal ones)
    topic: Option<String>,
}

pub(crate) async fn run(args: &Damage, client: &Client, out: &mut Out) -> Result<(), Failure> {
    if let Some(topic) = &args.topic {
        client.topic(topic).await?;
    }
    let limit = client.config().request_timeout;
    let report = request::problems(client, args.topic.as_deref(), limit).await?;
    let report = report.ok_or(AdminError::NoDamageReport)?;
    let omissions = problem::omissions(&report);
    if out.is_json() {
        out.json(&report)?;
    } else if !report.partitions.is_empty() {
        print(&report, out)?;
    } else if omissions.is_empty() {
        out.note("No replica reports damage, and every partition has a leader.")?;
    }
    if omissions.is_empty() {
        return Ok(());
    }
    Err(Failure::Incomplete { missing: omissions.join("; "), cause: None })
}

fn print(report: &Report, out: &mut Out) -> Result<(), Failure> {
    let (mut rows, mut steps) = (Vec::new(), BTreeMap::new());
    for problem::Problem { topic, partition, node, kind, detail } in problem::all(report) {
        steps.entry(kind).or_insert_with(|| kind.next_step(topic, partition));
        let status = kind.label().to_owned();
        rows.push(vec![topic.to_owned(), partition.to_string(), or_dash(node), status, detail]);
    }
    out.rows(&rows, &["topic", "partition", "node", "status", "detail"], Clone::clone)?;
    out.note("")?;
    let unelected = report.partitions.iter().filter(|it| it.leader.is_none() && !it.restoring);
    evidence::print(unelected, out)?;
    steps.iter().try_for_each(|(kind, step)| out.note(&format!("next ({}): {step}", kind.label())))
}
