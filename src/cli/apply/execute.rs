//! Sends the requests of a plan in order, and stops at the first failure.

use std::collections::BTreeMap;

use ottla_client::{Client, WireError};

use super::{
    error::ApplyError,
    plan::{Plan, Request},
};
use crate::{
    common::{
        failure::Failure,
        output::{printable, progress},
    },
    placement::replication_factor::{self, Wanted},
};

/// Records the result of each change in the plan.
pub(super) async fn run(
    client: &Client,
    plan: &mut Plan,
    throttle: Option<u64>,
) -> Result<(), Failure> {
    let (total, mut applied, mut outcome) = (plan.changes().count(), 0, Ok(()));
    let bar = progress(Some(total as u64), "applying");
    for step in &mut plan.steps {
        let result = if outcome.is_err() {
            "skipped"
        } else if let Err(cause) = send(client, &step.request, throttle).await {
            let first = &step.changes[0];
            let line = first.line.map(|line| format!(" (line {line})")).unwrap_or_default();
            let object = printable(format!("{} {}", first.kind, first.name).trim_end()) + &line;
            outcome = Err(Failure::from(ApplyError::Stopped {
                applied,
                total,
                object,
                cause: Box::new(cause),
            }));
            "failed"
        } else {
            applied += step.changes.len();
            bar.set_position(applied as u64);
            if matches!(step.request, Request::ChangeFactors(_)) { "started" } else { "applied" }
        };
        for change in &mut step.changes {
            change.result = result;
        }
    }
    bar.finish_and_clear();
    outcome
}

async fn send(client: &Client, request: &Request, throttle: Option<u64>) -> Result<(), Failure> {
    match request {
        Request::AlterConfigs(holder, changes) => {
            client.alter_configs(&holder.resource(), changes, false).await?;
        }
        Request::CreateTopic(topic) => client.create_topic(topic, false).await.map(drop)?,
        Request::AddPartitions(topic, count) => client.create_partitions(topic, *count).await?,
        Request::ChangeFactors(wanted) => change_factors(client, wanted, throttle).await?,
        Request::AlterQuotas(entity, values) => client.alter_quota_keys(entity, values).await?,
        Request::DeleteTopic(topic) => {
            for (_, result) in client.delete_topics(std::slice::from_ref(topic)).await? {
                match result {
                    // A retry or another client has deleted it.
                    Err(error) if error.wire() == Some(WireError::UnknownTopicOrPartition) => {}
                    result => result?,
                }
            }
        }
        Request::CreateAcls(acls) => client.create_acls(acls).await?,
        Request::DeleteAcls(acls) => client.delete_acls(acls).await?,
    }
    Ok(())
}

/// Plans the moves again, because the earlier steps have changed the load of the nodes.
async fn change_factors(
    client: &Client,
    wanted: &BTreeMap<String, Wanted>,
    throttle: Option<u64>,
) -> Result<(), Failure> {
    let moves = replication_factor::plan(client, wanted).await?;
    for (_, result) in moves.execute(client, throttle).await? {
        result?;
    }
    Ok(())
}
