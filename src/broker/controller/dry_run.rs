//! Decides a sequence of changes on a draft that is then discarded, for `ottla apply`.
//!
//! Each step runs the code of its real request, after the earlier steps, so budgets and limits apply
//! to the sum. All steps share one draft, whose size limit bounds the work as for any request. ACLs
//! can be too many for a draft, so only their memory is counted.

use std::collections::BTreeSet;

use kafka_protocol::{
    ResponseError,
    messages::{
        AlterPartitionReassignmentsRequest, BrokerId, CreateTopicsRequest, CreateTopicsResponse,
        TopicName,
        alter_client_quotas_request::OpData,
        alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic},
        create_partitions_request::CreatePartitionsTopic,
        create_topics_request::{CreatableTopic, CreatableTopicConfig},
    },
};
use ottla_core::{
    config::{Alteration, Operation},
    protocol::{
        StrBytes,
        dry_run::{self, Rejection, Step},
    },
    security::quota::Entity,
};
use ottla_limits::{
    budget::{Exceeded, Kind, Need},
    quota::MutationQuota,
};
use ottla_metadata::{
    ConfigResourceType,
    records::RemoveTopicRecord,
    usage::{ACLS, ENTRY_BYTES},
};
use rand::Rng;

use super::{
    View,
    budget::Limits,
    configs::{self, Wanted},
    draft::{Draft, Refusal},
    placement::reassign,
    principals::{
        quotas,
        tenants::{Author, PartitionUsage},
    },
    topics,
};

/// The forwarding broker has authorized each step.
pub(super) fn run(
    view: &View<'_>,
    request: &CreateTopicsRequest,
    author: Author,
    rng: &mut dyn Rng,
) -> CreateTopicsResponse {
    let mut state = DryRun {
        view: *view,
        author,
        draft: Draft::within_budgets(view).charging(author),
        usage: PartitionUsage::default(),
        configured: BTreeSet::new(),
    };
    let outcome = dry_run::steps(request).and_then(|steps| {
        for (index, step) in steps.iter().enumerate() {
            state
                .add(step, rng)
                .map_err(|it| Rejection::new(Some(index), it.error, &it.message))?;
        }
        check_acl_memory(&view.at(state.draft.image()), &steps)
    });
    dry_run::response(outcome.err())
}

struct DryRun<'a> {
    view: View<'a>,
    author: Author,
    draft: Draft,
    usage: PartitionUsage,
    /// A config change can scan many partitions, so each resource may have only one.
    configured: BTreeSet<(i8, String)>,
}

impl DryRun<'_> {
    fn add(&mut self, step: &Step, rng: &mut dyn Rng) -> Result<(), Refusal> {
        let quota = &mut MutationQuota::default();
        match step {
            Step::AlterConfigs { kind, name, values } => self.alter_configs(*kind, name, values),
            Step::CreateTopic { name, partitions, factor, configs } => {
                let configs = configs.iter().map(|(key, value)| {
                    CreatableTopicConfig::default()
                        .with_name(text(key))
                        .with_value(Some(text(value)))
                });
                let topic = CreatableTopic::default()
                    .with_name(TopicName(text(name)))
                    .with_num_partitions(*partitions)
                    .with_replication_factor(*factor)
                    .with_configs(configs.collect());
                let view = self.view.at(self.draft.image());
                let planned =
                    topics::plan_topic(&view, &topic, self.author, &mut self.usage, quota, rng)?;
                self.usage.record(name, planned.partitions as usize);
                self.draft.add(planned.records)
            }
            Step::AddPartitions { name, count } => {
                let wanted = CreatePartitionsTopic::default()
                    .with_name(TopicName(text(name)))
                    .with_count(*count)
                    .with_assignments(None);
                let Self { view, author, draft, usage, .. } = self;
                topics::grow(view, draft, &wanted, *author, usage, quota, rng)
            }
            Step::Reassign(moves) => {
                self.reassign(moves);
                Ok(())
            }
            Step::DeleteTopic(name) => {
                let Some(topic) = self.draft.image().topic_by_name(name) else { return Ok(()) };
                let record = RemoveTopicRecord { topic_id: topic.id.into() };
                self.draft.add(vec![record.into()])
            }
            Step::AlterQuotas { entity, values } => {
                let parts = entity.iter().map(|(kind, name)| (kind.as_str(), name.as_deref()));
                let entity = Entity::from_parts(parts).map_err(|error| {
                    Refusal::new(ResponseError::InvalidRequest, error.to_string())
                })?;
                let ops = values.iter().map(|(key, value)| {
                    OpData::default()
                        .with_key(text(key))
                        .with_value(value.unwrap_or_default())
                        .with_remove(value.is_none())
                });
                quotas::alter_entity(&mut self.draft, &entity, &ops.collect::<Vec<_>>())
            }
            Step::CreateAcls(_) | Step::DeleteAcls(_) => Ok(()),
        }
    }

    fn alter_configs(
        &mut self,
        kind: i8,
        name: &str,
        values: &[(String, Option<String>)],
    ) -> Result<(), Refusal> {
        if !self.configured.insert((kind, name.to_owned())) {
            let message = "The plan alters this resource twice. Merge the steps.";
            return Err(Refusal::new(ResponseError::InvalidRequest, message));
        }
        let alterations = values.iter().map(|(key, value)| Alteration {
            name: key.as_str(),
            operation: if value.is_some() { Operation::Set } else { Operation::Delete },
            value: value.as_deref(),
        });
        let alterations: Vec<_> = alterations.collect();
        let wanted = Wanted::Alterations(&alterations);
        configs::alter_one(&self.view, &mut self.draft, self.author, kind, name, &wanted)?;
        if kind == ConfigResourceType::Broker.wire() {
            self.draft.reload_limits(&self.view);
        }
        Ok(())
    }

    /// No budget rejects a move, but its replicas count against the later steps. The client plans
    /// the moves again before it starts them, so their own results do not matter.
    fn reassign(&mut self, moves: &[(String, i32, Vec<i32>)]) {
        let topics = moves.iter().map(|(topic, index, replicas)| {
            let partition = ReassignablePartition::default()
                .with_partition_index(*index)
                .with_replicas(Some(replicas.iter().copied().map(BrokerId).collect()));
            ReassignableTopic::default()
                .with_name(TopicName(text(topic)))
                .with_partitions(vec![partition])
        });
        let request = AlterPartitionReassignmentsRequest::default()
            .with_allow_replication_factor_change(true)
            .with_topics(topics.collect());
        let decision = reassign::alter(&self.view.at(self.draft.image()), &request);
        for batch in decision.batches {
            self.draft.add_together(batch.records);
        }
    }
}

fn check_acl_memory(view: &View<'_>, steps: &[Step]) -> Result<(), Rejection> {
    let (limit, mut usage) = (Limits::of(view).metadata, view.image.usage().clone());
    let bytes = |text_bytes: &u32| ENTRY_BYTES as u64 + u64::from(*text_bytes);
    for (index, step) in steps.iter().enumerate() {
        match step {
            Step::CreateAcls(sizes) => {
                let (available, mut added) = (usage.available(limit, ACLS, Need::New), 0);
                for (acl, size) in sizes.iter().enumerate() {
                    added += bytes(size);
                    if added > available {
                        let message = Exceeded(Kind::Metadata).to_string();
                        let rejection = Rejection::new(Some(index), Exceeded::CODE, &message);
                        return Err(Rejection { acl: Some(acl), ..rejection });
                    }
                }
                usage.resize(ACLS, 0, added);
            }
            Step::DeleteAcls(sizes) => {
                let released = sizes.iter().map(bytes).sum::<u64>().min(usage.of(ACLS));
                usage.resize(ACLS, released, 0);
            }
            _ => {}
        }
    }
    Ok(())
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}
