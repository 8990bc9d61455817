//! AlterClientQuotas, and the controller mutation quota (KIP-599).
//!
//! The changes to one entity are atomic. The controller enforces the mutation quota, so it holds for
//! the whole cluster, whichever nodes a client sends its requests to. A failover resets the usage.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use kafka_protocol::{
    ResponseError,
    messages::{
        AlterClientQuotasRequest, AlterClientQuotasResponse,
        alter_client_quotas_request::{EntryData, OpData},
        alter_client_quotas_response as response,
    },
};
use ottla_core::{
    protocol,
    security::{
        quota::{Entity, QuotaError, QuotaKind},
        tenant,
    },
};
use ottla_limits::quota::{Client, Limit, MutationQuota, Windows, throttle_time_ms};
use ottla_metadata::{MetadataImage, records::ClientQuotaRecord};
use rand::Rng;

use super::tenants::{Author, change_storage_limit};
use crate::{
    Controller, Decision, Refusal, Request, Requester, Response, View, configs,
    draft::{Draft, wire},
    dry_run, topics,
};

fn invalid(error: &QuotaError) -> Refusal {
    Refusal::new(ResponseError::InvalidRequest, error.to_string())
}

pub(crate) fn alter(
    view: &View<'_>,
    request: &AlterClientQuotasRequest,
) -> Decision<AlterClientQuotasResponse> {
    let entities: Vec<_> = request.entries.iter().map(entity).collect();
    let mut counts = BTreeMap::<&Entity, usize>::new();
    for entity in entities.iter().flatten() {
        *counts.entry(entity).or_default() += 1;
    }
    let mut draft = Draft::within_budgets(view);
    let results = request.entries.iter().zip(&entities).map(|(entry, entity)| {
        let altered = entity.as_ref().map_err(invalid).and_then(|entity| {
            // Differs from Kafka: it reports the same error, but applies the first entry.
            if counts[entity] > 1 {
                let message = "The request names this entity more than once. Merge its entries.";
                return Err(Refusal::new(ResponseError::InvalidRequest, message));
            }
            alter_entity(&mut draft, entity, &entry.ops)
        });
        entry_result(entry, &altered)
    });
    let response = AlterClientQuotasResponse::default().with_entries(results.collect());
    if request.validate_only { Decision::answer(response) } else { draft.decide(response) }
}

fn entity(entry: &EntryData) -> Result<Entity, QuotaError> {
    let parts = entry.entity.iter().map(|one| (&*one.entity_type, one.entity_name.as_deref()));
    Entity::from_parts(parts)
}

/// The result for an entry. It repeats the entity as the client wrote it.
fn entry_result(entry: &EntryData, result: &Result<(), Refusal>) -> response::EntryData {
    let entity = entry.entity.iter().map(|part| {
        response::EntityData::default()
            .with_entity_type(part.entity_type.clone())
            .with_entity_name(part.entity_name.clone())
    });
    let (code, message) = wire(result);
    response::EntryData::default()
        .with_entity(entity.collect())
        .with_error_code(code)
        .with_error_message(message)
}

pub(crate) fn alter_entity(
    draft: &mut Draft,
    entity: &Entity,
    ops: &[OpData],
) -> Result<(), Refusal> {
    let (mut records, mut keys) = (Vec::new(), BTreeSet::new());
    for op in ops {
        let key = op.key.as_str();
        if !keys.insert(key) {
            let message = format!("The entry names the key '{key:.100}' more than once.");
            return Err(Refusal::new(ResponseError::InvalidRequest, message));
        }
        if key == tenant::STORAGE_LIMIT {
            let value = (!op.remove).then_some(op.value);
            records.extend(change_storage_limit(draft.image(), entity, value)?.map(Into::into));
            continue;
        }
        let kind = match entity.kind(key) {
            Ok(kind) => kind,
            // As in Kafka, removing a key that is not set succeeds, whatever its name.
            Err(_) if op.remove => continue,
            Err(error) => return Err(invalid(&error)),
        };
        let value = (!op.remove).then_some(op.value);
        value.map_or(Ok(()), |value| kind.check(value)).map_err(|error| invalid(&error))?;
        if draft.image().quotas().get(entity, kind) != value {
            records.push(ClientQuotaRecord::new(entity, kind, value).into());
        }
    }
    draft.add(records)
}

impl Controller {
    /// Decides a client's request within its mutation quota and, for a tenant, its restrictions.
    pub(crate) fn decide_within_quota(
        &mut self,
        image: &MetadataImage,
        requester: &Requester,
        request: Request,
        now_ms: u64,
        rng: &mut dyn Rng,
    ) -> Decision {
        let view = View { image, config: &self.config };
        let client = Client { user: requester.principal.name(), id: &requester.client_id };
        let windows = view.with_broker_layers(Windows::read);
        let kind = QuotaKind::ControllerMutationRate;
        let now = Duration::from_millis(now_ms);
        let mut quota = match Limit::for_client(image.quotas(), windows, kind, client) {
            Some(limit) if !request.is_dry_run() => {
                MutationQuota::new(&mut self.mutations, limit, requester.enforcement, now)
            }
            _ => MutationQuota::default(),
        };
        let author = Author::of(image, &requester.principal);
        macro_rules! throttled {
            ($name:ident, $decision:expr) => {
                $decision.map(|response| {
                    let throttle_ms = throttle_time_ms(quota.throttle_time());
                    Response::$name(response.with_throttle_time_ms(throttle_ms))
                })
            };
        }
        match request {
            Request::CreateTopics(r) if protocol::dry_run::is_requested(&r) => {
                Decision::answer(Response::CreateTopics(dry_run::run(&view, &r, author, rng)))
            }
            Request::CreateTopics(r) => {
                throttled!(CreateTopics, topics::create(&view, r, author, &mut quota, rng))
            }
            Request::CreatePartitions(r) => {
                let decision = topics::create_partitions(&view, r, author, &mut quota, rng);
                throttled!(CreatePartitions, decision)
            }
            Request::DeleteTopics(r) => {
                throttled!(DeleteTopics, topics::delete(&view, r, &mut quota))
            }
            Request::AlterConfigs(r) => {
                configs::alter(&view, r, author).map(Response::AlterConfigs)
            }
            Request::IncrementalAlterConfigs(r) => configs::alter_incrementally(&view, r, author)
                .map(Response::IncrementalAlterConfigs),
            other => self.decide(image, other, now_ms, rng),
        }
    }
}

/// Rejects a mutation if the client has used up its quota and can handle the error.
pub(crate) fn admit(quota: &mut MutationQuota<'_>) -> Result<(), Refusal> {
    if quota.admits() {
        return Ok(());
    }
    let message = format!(
        "The controller_mutation_rate quota is exceeded. Retry in {} ms.",
        throttle_time_ms(quota.throttle_time())
    );
    Err(Refusal::new(ResponseError::ThrottlingQuotaExceeded, message))
}
