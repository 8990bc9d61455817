//! Client quotas in the metadata: their record, and their keys in the store.

use ottla_core::security::{
    quota::{Entity, QuotaKind, Quotas},
    tenant,
};
use prost::Message as _;

use crate::{MetadataDelta, MetadataImage, Write, records::encode_record, store};

/// Sets or removes one quota of an entity.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ClientQuotaRecord {
    #[prost(message, repeated, tag = "1")]
    pub entity: Vec<QuotaEntityPart>,
    /// Kafka's configuration key, such as `producer_byte_rate`.
    #[prost(string, tag = "2")]
    pub key: String,
    /// `None` removes the quota.
    #[prost(double, optional, tag = "3")]
    pub value: Option<f64>,
}

/// The user, client id or address of a quota entity.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct QuotaEntityPart {
    #[prost(string, tag = "1")]
    pub entity_type: String,
    /// `None` for the default.
    #[prost(string, optional, tag = "2")]
    pub entity_name: Option<String>,
}

impl ClientQuotaRecord {
    pub fn new(entity: &Entity, kind: QuotaKind, value: Option<f64>) -> Self {
        Self::with_key(entity, kind.key(), value)
    }

    /// Needs metadata level 4.
    pub fn storage_limit(tenant: &str, bytes: Option<u64>) -> Self {
        Self::with_key(&tenant::entity(tenant), tenant::STORAGE_LIMIT, bytes.map(|it| it as f64))
    }

    fn with_key(entity: &Entity, key: &str, value: Option<f64>) -> Self {
        let parts = entity.parts().into_iter().map(|(entity_type, entity_name)| QuotaEntityPart {
            entity_type: entity_type.to_owned(),
            entity_name,
        });
        Self { entity: parts.collect(), key: key.to_owned(), value }
    }

    /// The key is the encoded record without its value.
    fn into_write(mut self) -> Write {
        let value = self.value.take();
        let key = [&[store::CLIENT_QUOTA][..], &self.encode_to_vec()].concat();
        (key, value.map(|_| encode_record(Self { value, ..self }.into())))
    }
}

impl MetadataImage {
    pub const fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    pub(crate) fn write_quota(&self, entity: &Entity, kind: QuotaKind) -> Write {
        ClientQuotaRecord::new(entity, kind, self.quotas.get(entity, kind)).into_write()
    }

    pub(crate) fn write_storage_limit(&self, tenant: &str) -> Write {
        ClientQuotaRecord::storage_limit(tenant, self.quotas.storage_limit(tenant)).into_write()
    }
}

impl MetadataDelta {
    pub(crate) fn change_quota(&mut self, record: &ClientQuotaRecord) {
        let parts = record.entity.iter().map(|one| (&*one.entity_type, one.entity_name.as_deref()));
        let entity = Entity::from_parts(parts).expect("the controller writes only valid entities");
        if let Some(name) = tenant::name_of(&entity).filter(|_| record.key == tenant::STORAGE_LIMIT)
        {
            self.after.quotas.set_storage_limit(name, record.value.map(|bytes| bytes as u64));
            self.storage_limits.insert(name.to_owned());
            return;
        }
        let kind = entity.kind(&record.key).expect("the controller writes only valid quota keys");
        self.after.quotas.set(&entity, kind, record.value);
        self.quotas.insert((entity, kind));
    }
}
