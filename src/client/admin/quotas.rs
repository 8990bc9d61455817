//! Lists and changes client quotas. Both calls are idempotent, so they are retried.

use kafka_protocol::messages::{
    AlterClientQuotasRequest, ApiKey, DescribeClientQuotasRequest,
    alter_client_quotas_request::{EntityData, EntryData, OpData},
    describe_client_quotas_response,
};

use super::words;
use crate::{
    cluster::{Client, Lane, Target},
    error::ClientError,
    network::codec::text,
    retrying,
    security::{
        quota::{Entity, QuotaError, QuotaKind, Quotas},
        tenant,
    },
};

/// Fails rather than skip a quota that this client does not understand, such as one for a host name.
fn parse(entries: &[describe_client_quotas_response::EntryData]) -> Result<Quotas, QuotaError> {
    let mut quotas = Quotas::default();
    for entry in entries {
        let parts = entry.entity.iter().map(|one| (&*one.entity_type, one.entity_name.as_deref()));
        let entity = Entity::from_parts(parts)?;
        for value in &entry.values {
            match tenant::name_of(&entity).filter(|_| value.key.as_str() == tenant::STORAGE_LIMIT) {
                Some(name) => quotas.set_storage_limit(name, Some(value.value as u64)),
                None => quotas.set(&entity, entity.kind(&value.key)?, Some(value.value)),
            }
        }
    }
    Ok(quotas)
}

impl Client {
    /// Returns all quotas of the cluster.
    ///
    /// # Errors
    /// The broker's rejection, or the failure to reach it.
    pub async fn describe_quotas(&self) -> Result<Quotas, ClientError> {
        let (api, request) = (ApiKey::DescribeClientQuotas, DescribeClientQuotasRequest::default());
        retrying!(self, self.deadline(), async {
            let response = self.call(Target::Any, Lane::GENERAL, &request).await?;
            let message = words(&response.error_message);
            ClientError::check(api, response.error_code, message, || "quotas".to_owned())?;
            parse(response.entries.as_deref().unwrap_or_default()).map_err(|error| {
                let message = format!("this client cannot read a quota: {error}");
                let code = crate::WireError::UnsupportedVersion;
                ClientError::refused(api, "quotas", code, Some(&message))
            })
        })
    }

    /// Changes the quotas of one entity atomically. A value of `None` removes a quota.
    ///
    /// # Errors
    /// The broker's rejection, or the failure to reach it.
    pub async fn alter_quotas(
        &self,
        entity: &Entity,
        changes: &[(QuotaKind, Option<f64>)],
    ) -> Result<(), ClientError> {
        let changes: Vec<_> = changes.iter().map(|(kind, value)| (kind.key(), *value)).collect();
        self.alter_quota_keys(entity, &changes).await
    }

    /// Like [`Self::alter_quotas`], by configuration key.
    ///
    /// # Errors
    /// The broker's rejection, or the failure to reach it.
    pub async fn alter_quota_keys(
        &self,
        entity: &Entity,
        changes: &[(&str, Option<f64>)],
    ) -> Result<(), ClientError> {
        let parts = entity.parts().into_iter().map(|(entity_type, name)| {
            EntityData::default()
                .with_entity_type(text(entity_type))
                .with_entity_name(name.as_deref().map(text))
        });
        let ops = changes.iter().map(|(key, value)| {
            OpData::default()
                .with_key(text(key))
                .with_value(value.unwrap_or_default())
                .with_remove(value.is_none())
        });
        let entry = EntryData::default().with_entity(parts.collect()).with_ops(ops.collect());
        let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
        retrying!(self, self.deadline(), async {
            let response = self.call(Target::Any, Lane::GENERAL, &request).await?;
            response.entries.iter().try_for_each(|result| {
                let message = words(&result.error_message);
                ClientError::check(ApiKey::AlterClientQuotas, result.error_code, message, || {
                    entity.to_string()
                })
            })
        })
    }
}
