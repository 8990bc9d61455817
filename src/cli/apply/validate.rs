//! Has the cluster check every request of a plan, without changing anything.

use std::{cmp::Reverse, collections::BTreeMap};

use ottla_client::{
    Client, ClientError, Lane, NewTopic, Resource, Target, WireError, bulk, retrying,
};
use ottla_core::{
    base::error_text::names_budget,
    protocol::messages::{
        AlterClientQuotasRequest, ApiKey, CreatePartitionsRequest, CreateTopicsRequest, TopicName,
        alter_client_quotas_request::{EntityData, EntryData, OpData},
        create_partitions_request::CreatePartitionsTopic,
        create_topics_request::{CreatableTopic, CreatableTopicConfig},
    },
    security::{Operation, quota::Entity},
};

use super::{
    error::Problem,
    plan::{FACTOR, PARTITIONS, Plan, Request, Step},
};
use crate::{
    common::{
        failure::{Failure, next_step, with_causes},
        requests::{check, text},
    },
    placement::{
        min_isr,
        replication_factor::{self, MIN_ISR, Wanted},
    },
};

/// The metadata records that one request may stand for. A controller accepts at least twice as many.
const BATCH_RECORDS: usize = 5_000;
/// The estimate for a topic that leaves its partitions to `num.partitions`.
const ASSUMED_PARTITIONS: i32 = 50;

/// Adds the cluster's objections to the plan's problems. Fails if the cluster is unavailable.
///
/// Returns those of the current budgets instead, because the plan may raise a budget or free a part.
pub(super) async fn run(client: &Client, plan: &mut Plan) -> Result<Vec<Problem>, Failure> {
    let mut over_budget = Vec::new();
    resolve_min_isr(client, plan).await?;
    let mut created = new_topics(client, &plan.steps).await?;
    for step in &plan.steps {
        let result = match &step.request {
            Request::AlterConfigs(holder, changes) => {
                client.alter_configs(&holder.resource(), changes, true).await
            }
            Request::CreateTopic(topic) => match created.remove(&topic.name) {
                Some(result) => result,
                None => client.create_topic(topic, true).await.map(drop),
            },
            Request::AddPartitions(topic, count) => partitions(client, topic, *count).await,
            Request::AlterQuotas(entity, values) => quotas(client, entity, values).await,
            Request::ChangeFactors(wanted) => {
                match replication_factor::plan(client, wanted).await {
                    Ok(moves) => plan.warnings.extend(moves.warnings),
                    Err(failure) if failure.exit_code() == 3 => return Err(failure),
                    Err(failure) => {
                        plan.problems.push(factor_problem(client, step, wanted, failure).await);
                    }
                }
                Ok(())
            }
            // These APIs have no dry run. `deletions` and `rights` predict their result.
            Request::DeleteTopic(_) | Request::CreateAcls(_) | Request::DeleteAcls(_) => Ok(()),
        };
        match result {
            Ok(()) => {}
            Err(error) if error.is_unreachable() => return Err(error.into()),
            Err(error) if exceeds_budget(&error) => {
                over_budget.push(Problem::new(line_of(step, &error), error));
            }
            Err(error) => plan.problems.push(Problem::new(line_of(step, &error), error)),
        }
    }
    deletions(client, plan).await?;
    Ok(over_budget)
}

/// Other limits have the same error code.
pub(super) fn exceeds_budget(error: &ClientError) -> bool {
    error.wire() == Some(WireError::PolicyViolation) && names_budget(&error.to_string())
}

/// If the plan unsets a topic's `min.insync.replicas`, its new factor must suit the inherited value.
async fn resolve_min_isr(client: &Client, plan: &mut Plan) -> Result<(), ClientError> {
    let unset =
        plan.changes().filter(|one| one.to.is_none() && one.key.as_deref() == Some(MIN_ISR));
    let topics: Vec<String> = unset.map(|one| one.name.clone()).collect();
    for step in &mut plan.steps {
        let Request::ChangeFactors(factors) = &mut step.request else { continue };
        for topic in &topics {
            if let Some(wanted) = factors.get_mut(topic).filter(|one| one.min_isr.is_none()) {
                wanted.min_isr = min_isr::inherited(client, topic, wanted.factor).await?;
            }
        }
    }
    Ok(())
}

fn line_of(step: &Step, error: &ClientError) -> Option<usize> {
    let message: &str = match error {
        ClientError::Refused { error: WireError::InvalidPartitions, .. } => PARTITIONS,
        ClientError::Refused { error: WireError::InvalidReplicationFactor, .. } => FACTOR,
        ClientError::Refused { message: Some(message), .. } => message,
        _ => "",
    };
    line_named(step, message)
}

/// The line of the key that the message names first, or else the step's first line.
pub(super) fn line_named(step: &Step, message: &str) -> Option<usize> {
    let named = step.changes.iter().filter_map(|change| {
        let key = change.key.as_deref()?;
        Some((message.find(key)?, Reverse(key.len()), change.line?))
    });
    let first = step.changes.iter().find_map(|change| change.line);
    named.min().map(|(.., line)| line).or(first)
}

/// Validates new topics together, which also finds colliding names and a limit that only their sum
/// exceeds. Omits the topics with a temporary error.
async fn new_topics(client: &Client, steps: &[Step]) -> Result<bulk::Each<()>, ClientError> {
    let (mut batches, mut records) = (Vec::<Vec<CreatableTopic>>::new(), 0);
    for step in steps {
        let Request::CreateTopic(topic) = &step.request else { continue };
        let own = 1
            + topic.configs.len()
            + topic.partitions.unwrap_or(ASSUMED_PARTITIONS).unsigned_abs() as usize;
        records += own;
        match batches.last_mut() {
            Some(batch) if records <= BATCH_RECORDS => batch.push(creatable(topic)),
            _ => {
                batches.push(vec![creatable(topic)]);
                records = own;
            }
        }
    }
    let mut results = BTreeMap::new();
    for batch in batches {
        let request = CreateTopicsRequest::default()
            .with_topics(batch)
            .with_timeout_ms(timeout_ms(client))
            .with_validate_only(true);
        let response = retrying!(
            client,
            client.deadline(),
            client.call(Target::Controller, Lane::GENERAL, &request)
        )?;
        for topic in response.topics {
            let name = topic.name.as_str();
            let result =
                check(ApiKey::CreateTopics, name, topic.error_code, topic.error_message.as_deref());
            if !result.as_ref().is_err_and(ClientError::is_retriable) {
                results.insert(name.to_owned(), result);
            }
        }
    }
    Ok(results)
}

fn creatable(topic: &NewTopic) -> CreatableTopic {
    let configs = topic.configs.iter().map(|(key, value)| {
        CreatableTopicConfig::default().with_name(text(key)).with_value(Some(text(value)))
    });
    CreatableTopic::default()
        .with_name(TopicName(text(&topic.name)))
        .with_num_partitions(topic.partitions.unwrap_or(-1))
        .with_replication_factor(topic.replication_factor.unwrap_or(-1))
        .with_configs(configs.collect())
}

pub(super) async fn partitions(
    client: &Client,
    topic: &str,
    count: i32,
) -> Result<(), ClientError> {
    let wanted = CreatePartitionsTopic::default()
        .with_name(TopicName(text(topic)))
        .with_count(count)
        .with_assignments(None);
    let request = CreatePartitionsRequest::default()
        .with_topics(vec![wanted])
        .with_timeout_ms(timeout_ms(client))
        .with_validate_only(true);
    retrying!(client, client.deadline(), async {
        let response = client.call(Target::Controller, Lane::GENERAL, &request).await?;
        response.results.iter().try_for_each(|one| {
            check(ApiKey::CreatePartitions, topic, one.error_code, one.error_message.as_deref())
        })
    })
}

async fn quotas(
    client: &Client,
    entity: &Entity,
    values: &[(&str, Option<f64>)],
) -> Result<(), ClientError> {
    let parts = entity.parts().into_iter().map(|(kind, name)| {
        EntityData::default()
            .with_entity_type(text(kind))
            .with_entity_name(name.as_deref().map(text))
    });
    let ops = values.iter().map(|(key, value)| {
        OpData::default()
            .with_key(text(key))
            .with_value(value.unwrap_or_default())
            .with_remove(value.is_none())
    });
    let entry = EntryData::default().with_entity(parts.collect()).with_ops(ops.collect());
    let request =
        AlterClientQuotasRequest::default().with_entries(vec![entry]).with_validate_only(true);
    let name = entity.to_string();
    retrying!(client, client.deadline(), async {
        let response = client.call(Target::Any, Lane::GENERAL, &request).await?;
        response.entries.iter().try_for_each(|one| {
            check(ApiKey::AlterClientQuotas, &name, one.error_code, one.error_message.as_deref())
        })
    })
}

/// Plans each topic alone, to find the line that caused the failure of all.
async fn factor_problem(
    client: &Client,
    step: &Step,
    wanted: &BTreeMap<String, Wanted>,
    mut failure: Failure,
) -> Problem {
    let mut line = step.changes[0].line;
    for change in &step.changes {
        let alone = BTreeMap::from([(change.name.clone(), wanted[&change.name])]);
        if let Err(own) = replication_factor::plan(client, &alone).await {
            (line, failure) = (change.line, own);
            break;
        }
    }
    let advice = next_step(&failure).map(|step| format!("; {step}")).unwrap_or_default();
    Problem::new(line, with_causes(&failure) + &advice)
}

async fn deletions(client: &Client, plan: &mut Plan) -> Result<(), Failure> {
    if !plan.steps.iter().any(|step| matches!(step.request, Request::DeleteTopic(_))) {
        return Ok(());
    }
    let allowed = retrying!(client, client.deadline(), bulk::topic_operations(client))?;
    for step in &plan.steps {
        if let Request::DeleteTopic(name) = &step.request
            && allowed.get(name).is_some_and(|bits| bits & (1 << Operation::Delete.code()) == 0)
        {
            plan.problems
                .push(Problem::new(None, format!("deleting topic {name} needs DELETE on it")));
        }
    }
    let brokers = client.describe_brokers().await?;
    if let Some(broker) = brokers.iter().find(|broker| !broker.fenced) {
        let keys = ["delete.topic.enable".to_owned()];
        // A caller may have the right to delete topics without the right to read this key.
        let entries =
            client.describe_configs(&Resource::Broker(broker.node), Some(&keys), false).await;
        if entries.unwrap_or_default().iter().any(|entry| entry.value.as_deref() == Some("false")) {
            plan.problems.push(Problem::new(None, "--prune topics needs delete.topic.enable=true"));
        }
    }
    Ok(())
}

/// The broker must give up before the client does.
pub(super) fn timeout_ms(client: &Client) -> i32 {
    i32::try_from(client.config().request_timeout.as_millis() * 9 / 10).unwrap_or(i32::MAX)
}
