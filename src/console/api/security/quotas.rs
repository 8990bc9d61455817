//! Client quotas. A tenant's partition limit is listed here, but only the tenant routes change it.

use std::collections::BTreeMap;

use axum::Json;
use ottla_core::security::quota::{CLIENT_ID, Entity, IP, QuotaKind, USER};
use serde::{Deserialize, Serialize};

use super::Listing;
use crate::{
    ApiError,
    call::{self, Call, Input, Params},
};

/// An entity. Each of its parts has a name, is the default, or is absent.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Selector {
    user: Option<String>,
    default_user: bool,
    client_id: Option<String>,
    default_client_id: bool,
    ip: Option<String>,
    default_ip: bool,
    /// Only for a deletion.
    #[serde(skip_serializing)]
    confirm: Option<String>,
}

impl Selector {
    fn entity(&self) -> Result<Entity, ApiError> {
        let mut parts = Vec::new();
        for (kind, name, is_default) in [
            (USER, &self.user, self.default_user),
            (CLIENT_ID, &self.client_id, self.default_client_id),
            (IP, &self.ip, self.default_ip),
        ] {
            parts.extend(name.as_deref().map(|name| (kind, Some(name))));
            parts.extend(is_default.then_some((kind, None)));
        }
        Entity::from_parts(parts).map_err(ApiError::bad_request)
    }
}

impl From<&Entity> for Selector {
    fn from(entity: &Entity) -> Self {
        let mut selector = Self::default();
        for (kind, name) in entity.parts() {
            let (part, is_default) = match kind {
                USER => (&mut selector.user, &mut selector.default_user),
                CLIENT_ID => (&mut selector.client_id, &mut selector.default_client_id),
                _ => (&mut selector.ip, &mut selector.default_ip),
            };
            *is_default = name.is_none();
            *part = name;
        }
        selector
    }
}

/// The name that confirms a deletion, such as `alice/backfill` or `default`.
fn name_of(entity: &Entity) -> String {
    let names =
        entity.parts().into_iter().map(|(_, name)| name.unwrap_or_else(|| "default".into()));
    names.collect::<Vec<_>>().join("/")
}

#[derive(Debug, Serialize)]
pub(super) struct Quotas {
    quotas: Vec<Row>,
    total: usize,
}

#[derive(Debug, Serialize)]
pub(super) struct Row {
    name: String,
    entity: Selector,
    values: BTreeMap<&'static str, Option<f64>>,
}

impl Row {
    fn new(entity: &Entity, values: impl IntoIterator<Item = (QuotaKind, Option<f64>)>) -> Self {
        let values = values.into_iter().map(|(kind, value)| (kind.key(), value)).collect();
        Self { name: name_of(entity), entity: entity.into(), values }
    }
}

pub(super) async fn list(
    call: Call,
    Params(listing): Params<Listing>,
) -> Result<Json<Quotas>, ApiError> {
    let quotas = call.client()?.describe_quotas().await?;
    let mut entities = quotas.by_entity();
    entities.retain(|entity, _| listing.search.matches(&name_of(entity)));
    let (page, total) = listing.page(entities.into_iter().collect())?;
    let rows = page.into_iter().map(|(entity, values)| {
        Row::new(entity, values.into_iter().map(|(kind, value)| (kind, Some(value))))
    });
    Ok(Json(Quotas { quotas: rows.collect(), total }))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Change {
    entity: Selector,
    /// `None` removes a quota. One that is not named keeps its value.
    values: BTreeMap<String, Option<f64>>,
}

impl Change {
    fn values(&self, entity: &Entity) -> Result<Vec<(QuotaKind, Option<f64>)>, ApiError> {
        let mut values = Vec::new();
        for (key, value) in &self.values {
            if key == QuotaKind::PartitionLimit.key() {
                return Err(ApiError::bad_request("change the tenant to set its partition limit"));
            }
            let kind = entity.kind(key).map_err(ApiError::bad_request)?;
            value.map_or(Ok(()), |value| kind.check(value)).map_err(ApiError::bad_request)?;
            values.push((kind, *value));
        }
        if values.is_empty() {
            return Err(ApiError::bad_request("nothing to change: give at least one quota"));
        }
        Ok(values)
    }
}

pub(super) async fn set(call: Call, Input(change): Input<Change>) -> Result<Json<Row>, ApiError> {
    let entity = change.entity.entity()?;
    entity.check_names().map_err(ApiError::bad_request)?;
    let values = change.values(&entity)?;
    call.client()?.alter_quotas(&entity, &values).await?;
    Ok(Json(Row::new(&entity, values)))
}

pub(super) async fn delete(
    call: Call,
    Params(selector): Params<Selector>,
) -> Result<Json<Row>, ApiError> {
    let entity = selector.entity()?;
    call::confirm(&name_of(&entity), selector.confirm.as_deref())?;
    let client = call.client()?;
    let quotas = client.describe_quotas().await?;
    let mut removals: Vec<_> = entity.kinds().iter().map(|kind| (*kind, None)).collect();
    removals.retain(|(kind, _)| quotas.get(&entity, *kind).is_some());
    if removals.is_empty() {
        return Err(ApiError::not_found(format!("{entity} has no rate quota")));
    }
    client.alter_quotas(&entity, &removals).await?;
    Ok(Json(Row::new(&entity, removals)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selector_names_each_part_once() {
        let user = || Selector { user: Some("alice".to_owned()), ..Selector::default() };
        let selector = Selector { default_client_id: true, ..user() };
        let entity = selector.entity().unwrap();
        assert_eq!(name_of(&entity), "alice/default");
        assert_eq!(Selector::from(&entity), selector);
        assert!(Selector { default_user: true, ..user() }.entity().is_err());
        assert!(Selector { default_ip: true, ..user() }.entity().is_err());
    }

    #[test]
    fn a_change_cannot_remove_a_tenant() {
        let body = r#"{"entity":{"user":"shop"},"values":{"ottla.partition.limit":null}}"#;
        let change: Change = serde_json::from_str(body).unwrap();
        assert!(change.values(&change.entity.entity().unwrap()).is_err());
    }
}
