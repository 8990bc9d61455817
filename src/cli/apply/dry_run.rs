//! Has the controller run the whole plan without storing it, so that budgets apply to its sum.

use bytes::Bytes;
use ottla_client::{Client, ClientError, ConfigChange, Lane, Target, retrying};
use ottla_core::{
    protocol::{
        dry_run::{MAX_BYTES, Rejection, Step, TAG},
        messages::{ApiKey, CreateTopicsRequest},
    },
    security::acl::Acl,
};
use ottla_metadata::ConfigResourceType;

use super::{
    error::Problem,
    model::Holder,
    plan::{Plan, Request},
    validate,
};
use crate::{
    common::{failure::Failure, requests::check},
    placement::replication_factor,
};

enum Outcome {
    Accepted,
    Rejected(usize, Rejection),
    Unsupported,
}

/// Adds the first step that would fail to the plan's problems. If the cluster cannot run a plan,
/// adds `over_budget`, the steps that exceed the current budgets.
pub(super) async fn run(
    client: &Client,
    plan: &mut Plan,
    over_budget: Vec<Problem>,
) -> Result<(), Failure> {
    let mut steps = Vec::with_capacity(plan.steps.len());
    for step in &plan.steps {
        steps.push(describe(client, &step.request).await?);
    }
    let json = serde_json::to_vec(&steps).expect("a step has only lists, numbers and text");
    if json.len() > MAX_BYTES {
        let message = format!("the plan exceeds {} MiB; apply the file in parts", MAX_BYTES >> 20);
        plan.problems.push(Problem::new(None, message));
        return Ok(());
    }
    let request = CreateTopicsRequest::default()
        .with_timeout_ms(validate::timeout_ms(client))
        .with_validate_only(true)
        .with_unknown_tagged_field(TAG, Bytes::from(json));
    match retrying!(client, client.deadline(), send(client, &request))? {
        Outcome::Accepted => {}
        Outcome::Rejected(index, Rejection { acl, message, .. }) => {
            let line = plan.steps.get(index).and_then(|step| match acl {
                Some(acl) => step.changes.get(acl)?.line,
                None => validate::line_named(step, &message),
            });
            plan.problems.push(Problem::new(line, format!("the plan would stop here: {message}")));
        }
        Outcome::Unsupported => {
            plan.problems.extend(over_budget);
            let warning = "the cluster's release cannot check a whole plan, so a plan that \
                           exceeds a memory budget is partly applied";
            plan.warnings.push(warning.to_owned());
        }
    }
    Ok(())
}

async fn send(client: &Client, request: &CreateTopicsRequest) -> Result<Outcome, ClientError> {
    let response = client.call(Target::Controller, Lane::GENERAL, request).await?;
    let field = response.unknown_tagged_fields.get(&TAG);
    match field.and_then(|field| serde_json::from_slice::<Option<Rejection>>(field).ok()) {
        None => Ok(Outcome::Unsupported),
        Some(None) => Ok(Outcome::Accepted),
        Some(Some(rejection)) => match rejection.step {
            Some(index) => Ok(Outcome::Rejected(index, rejection)),
            None => {
                check(ApiKey::CreateTopics, "the plan", rejection.code, Some(&rejection.message))
                    .map(|()| Outcome::Unsupported)
            }
        },
    }
}

async fn describe(client: &Client, request: &Request) -> Result<Step, Failure> {
    Ok(match request {
        Request::AlterConfigs(holder, changes) => config_step(holder, changes),
        Request::CreateTopic(topic) => Step::CreateTopic {
            name: topic.name.clone(),
            partitions: topic.partitions.unwrap_or(-1),
            factor: topic.replication_factor.unwrap_or(-1),
            configs: topic.configs.clone(),
        },
        Request::AddPartitions(name, count) => {
            Step::AddPartitions { name: name.clone(), count: *count }
        }
        Request::ChangeFactors(wanted) => {
            let planned = replication_factor::plan(client, wanted).await?;
            let moves = planned.moves.iter().filter_map(|one| {
                let (at, replicas) = one.wanted();
                Some((at.topic.to_string(), at.partition, replicas?))
            });
            Step::Reassign(moves.collect())
        }
        Request::AlterQuotas(entity, values) => Step::AlterQuotas {
            entity: entity
                .parts()
                .into_iter()
                .map(|(kind, name)| (kind.to_owned(), name))
                .collect(),
            values: values.iter().map(|&(key, value)| (key.to_owned(), value)).collect(),
        },
        Request::DeleteTopic(name) => Step::DeleteTopic(name.clone()),
        Request::CreateAcls(acls) => Step::CreateAcls(sizes(acls)),
        Request::DeleteAcls(acls) => Step::DeleteAcls(sizes(acls)),
    })
}

fn config_step(holder: &Holder, changes: &[ConfigChange]) -> Step {
    let kind = match holder {
        Holder::Cluster | Holder::Broker(_) => ConfigResourceType::Broker,
        Holder::Topic(_) => ConfigResourceType::Topic,
        Holder::Group(_) => ConfigResourceType::Group,
        Holder::ClientMetrics(_) => ConfigResourceType::ClientMetrics,
    };
    let values = changes.iter().filter_map(|change| match change {
        ConfigChange::Set(key, value) => Some((key.clone(), Some(value.clone()))),
        ConfigChange::Unset(key) => Some((key.clone(), None)),
        _ => None,
    });
    Step::AlterConfigs {
        kind: kind.wire(),
        name: holder.resource().name(),
        values: values.collect(),
    }
}

fn sizes(acls: &[Acl]) -> Vec<u32> {
    acls.iter().map(|acl| u32::try_from(acl.text_bytes()).unwrap_or(u32::MAX)).collect()
}
