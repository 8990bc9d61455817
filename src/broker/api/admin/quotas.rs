//! DescribeClientQuotas and AlterClientQuotas. The node serves the first from its image, and the
//! controller decides the second.
//!
//! References: KIP-546.

use std::collections::BTreeMap;

use kafka_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
    describe_client_quotas_request::ComponentData,
    describe_client_quotas_response::{EntityData, EntryData, ValueData},
};
use ottla_core::{
    protocol::{ResponseError, StrBytes},
    security::{
        quota::{CLIENT_ID, Entity, IP, USER, parse_address},
        tenant,
    },
};

use crate::pipeline::{error::WireError, reject::Reject, request::RequestContext};

const MATCH_EXACT: i8 = 0;
const MATCH_DEFAULT: i8 = 1;
const MATCH_ANY: i8 = 2;

/// One condition of a filter.
struct Component<'a> {
    entity_type: &'a str,
    /// The name that must match, with `Some(None)` for the default. `None` matches both.
    name: Option<Option<String>>,
}

impl<'a> Component<'a> {
    fn parse(component: &'a ComponentData) -> Result<Self, WireError> {
        let entity_type = component.entity_type.as_str();
        if ![USER, CLIENT_ID, IP].contains(&entity_type) {
            let code = match entity_type {
                "" => ResponseError::InvalidRequest,
                _ => ResponseError::UnsupportedVersion,
            };
            let message =
                format!("Unknown entity type '{entity_type:.100}'. Use user, client-id or ip.");
            return Err(WireError::new(code, message));
        }
        let name = match (component.match_type, component._match.as_deref()) {
            (MATCH_EXACT, Some(name)) => {
                let address = parse_address(name).ok().filter(|_| entity_type == IP);
                Some(Some(address.map_or_else(|| name.to_owned(), |address| address.to_string())))
            }
            (MATCH_DEFAULT, None) => Some(None),
            (MATCH_ANY, None) => None,
            _ => return Err(invalid("Use match type 0 with a name, or 1 or 2 without one.")),
        };
        Ok(Self { entity_type, name })
    }

    fn matches(&self, parts: &[(&str, Option<String>)]) -> bool {
        parts.iter().any(|(entity_type, name)| {
            *entity_type == self.entity_type && self.name.as_ref().is_none_or(|own| own == name)
        })
    }
}

fn invalid(message: &'static str) -> WireError {
    WireError::new(ResponseError::InvalidRequest, message)
}

fn filter(request: &DescribeClientQuotasRequest) -> Result<Vec<Component<'_>>, WireError> {
    let mut filter: Vec<Component<'_>> = Vec::new();
    for component in &request.components {
        let component = Component::parse(component)?;
        if filter.iter().any(|other| other.entity_type == component.entity_type) {
            return Err(invalid("A filter may name each entity type only once."));
        }
        filter.push(component);
    }
    if filter.len() > 1 && filter.iter().any(|component| component.entity_type == IP) {
        return Err(invalid("A filter cannot combine an ip with a user or client-id."));
    }
    Ok(filter)
}

/// DescribeClientQuotas 0–1. A strict filter excludes entities that have further parts.
pub(crate) async fn describe_client_quotas(
    context: &RequestContext,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let filter = match filter(&request) {
        Ok(filter) => filter,
        Err(error) => return request.reject(context.version, &error),
    };
    let image = context.image();
    let mut quotas = BTreeMap::<Entity, Vec<_>>::new();
    for (entity, kind, value) in image.quotas().iter() {
        quotas.entry(entity.clone()).or_default().push((kind.key(), value));
    }
    for (name, bytes) in image.quotas().storage_limits() {
        quotas.entry(tenant::entity(name)).or_default().push((tenant::STORAGE_LIMIT, bytes as f64));
    }
    let entries = quotas.into_iter().filter_map(|(entity, values)| {
        let parts = entity.parts();
        let has_further_parts = parts.len() > filter.len();
        if (request.strict && has_further_parts) || !filter.iter().all(|one| one.matches(&parts)) {
            return None;
        }
        let entity = parts.into_iter().map(|(entity_type, name)| {
            EntityData::default()
                .with_entity_type(StrBytes::from_static_str(entity_type))
                .with_entity_name(name.map(Into::into))
        });
        let values = values.into_iter().map(|(key, value)| {
            ValueData::default().with_key(StrBytes::from_static_str(key)).with_value(value)
        });
        Some(EntryData::default().with_entity(entity.collect()).with_values(values.collect()))
    });
    DescribeClientQuotasResponse::default().with_entries(Some(entries.collect()))
}

/// AlterClientQuotas 0–1.
pub(crate) async fn alter_client_quotas(
    context: &RequestContext,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    context.forward(request, context.broker_config().request_timeout_ms).await
}
