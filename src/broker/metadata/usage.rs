//! Estimates the memory of the metadata that clients create.
//!
//! Delegation tokens are charged to the principal that requested them, and the configs of topics and
//! groups to their `owners`. Only administrators create the other records, so each family of them is an
//! owner: quotas cannot use up the share of ACLs.

use ottla_core::{
    base::NodeId,
    security::{quota::Entity, scram::ScramHash},
};
use ottla_limits::budget::{Owner, Usage};

use super::{ConfigResource, ConfigResourceType, MetadataImage, Record};
use crate::records::DelegationTokenRecord;

pub const ACLS: Owner = Owner(1);
const USERS: Owner = Owner(2);
const QUOTAS: Owner = Owner(3);

/// An ACL, a credential, a quota or a token, without its text.
pub const ENTRY_BYTES: usize = 512;
const CONFIG_BYTES: usize = 192;
/// A renewer or a group of a token, without its text.
const NAME_BYTES: usize = 64;

/// What a topic, a partition and a replica cost every node.
pub const TOPIC_BYTES: u64 = 1024;
pub const PARTITION_BYTES: u64 = 384;
/// What an open replica costs its own node.
pub const REPLICA_BYTES: u64 = 12 << 10;

/// How a record changes the memory of its owner.
#[derive(Debug, Clone, Copy)]
pub struct Resize {
    pub owner: Owner,
    pub before: u64,
    pub after: u64,
}

impl MetadataImage {
    /// The memory of ACLs, users, quotas, configs and delegation tokens.
    pub const fn usage(&self) -> &Usage {
        &self.usage
    }

    /// The memory of topics, partitions and replicas on `node`.
    pub fn partition_bytes(&self, node: NodeId) -> u64 {
        TOPIC_BYTES * self.topic_count() as u64
            + PARTITION_BYTES * self.partition_count() as u64
            + REPLICA_BYTES * self.replica_count(node) as u64
    }

    /// How `record` would change [`Self::usage`].
    pub fn resize_by(&self, record: &Record) -> Option<Resize> {
        let (owner, before, after) = match record {
            Record::AccessControlEntry(record) => {
                let acl = record.acl().ok()?;
                let bytes = ENTRY_BYTES + acl.text_bytes();
                (
                    ACLS,
                    self.acls.contains(&acl).then_some(bytes),
                    (!record.removed).then_some(bytes),
                )
            }
            Record::UserScramCredential(record) => {
                let hash = ScramHash::from_code(i8::try_from(record.mechanism).ok()?)?;
                let bytes = |salt: &[u8]| ENTRY_BYTES + record.name.len() + salt.len();
                let before = self.scram_credential(&record.name, hash).map(|it| bytes(&it.salt));
                (USERS, before, (!record.removed).then(|| bytes(&record.salt)))
            }
            Record::ClientQuota(record) => {
                let parts = record.entity.iter();
                let parts = parts.map(|one| (&*one.entity_type, one.entity_name.as_deref()));
                let entity = Entity::from_parts(parts).ok()?;
                let names = entity.parts().into_iter().filter_map(|(_, name)| name);
                let bytes = ENTRY_BYTES + names.map(|name| name.len()).sum::<usize>();
                let before = self.quotas.get(&entity, entity.kind(&record.key).ok()?);
                (QUOTAS, before.map(|_| bytes), record.value.map(|_| bytes))
            }
            Record::DelegationToken(record) => {
                let before = self.delegation_tokens.get(record.token_id.as_str());
                let requester = before.map_or(&record.requester, |token| &token.requester);
                let after = (!record.removed).then(|| token_bytes(record));
                (Owner::named(requester), before.map(|token| token_bytes(token)), after)
            }
            Record::Config(record) => {
                let resource = ConfigResource::of(record);
                let bytes = |value: &str| config_bytes(&resource, &record.name, value);
                let before = self.config_value(&resource, &record.name).map(bytes);
                (self.config_owner(&resource), before, record.value.as_deref().map(bytes))
            }
            Record::RemoveTopic(record) => {
                let resource = ConfigResource::topic(&self.topic(record.topic_id.into())?.name);
                let (owner, before) = self.config_charge(&resource)?;
                return Some(Resize { owner, before, after: 0 });
            }
            _ => return None,
        };
        Some(Resize { owner, before: before.unwrap_or(0) as u64, after: after.unwrap_or(0) as u64 })
    }

    /// Accounts for a record that is about to be applied.
    pub(super) fn charge(&mut self, record: &Record) {
        if let Some(Resize { owner, before, after }) = self.resize_by(record) {
            self.usage.resize(owner, before, after);
        }
    }

    /// The owner and the memory of all configs of `resource`.
    pub(super) fn config_charge(&self, resource: &ConfigResource) -> Option<(Owner, u64)> {
        let configs = self.config(resource)?.iter();
        let bytes: usize = configs.map(|(key, value)| config_bytes(resource, key, value)).sum();
        Some((self.config_owner(resource), bytes as u64))
    }

    fn config_owner(&self, resource: &ConfigResource) -> Owner {
        let family = Owner(0x100 + u64::from(resource.kind.wire().unsigned_abs()));
        self.owner(resource).unwrap_or(family)
    }
}

fn config_bytes(resource: &ConfigResource, key: &str, value: &str) -> usize {
    let has_patterns = resource.kind == ConfigResourceType::ClientMetrics && key == "match";
    let patterns = if has_patterns { value.split(',').map(pattern_bytes).sum() } else { 0 };
    CONFIG_BYTES + resource.name.len() + key.len() + value.len() + patterns
}

/// Every node compiles a subscription's patterns. Only a counted repetition makes a short one large.
fn pattern_bytes(pattern: &str) -> usize {
    if pattern.contains('{') { 512 << 10 } else { (16 << 10) + 64 * pattern.len() }
}

fn token_bytes(token: &DelegationTokenRecord) -> usize {
    let names = token.renewers.iter().chain(&token.groups);
    let names: usize = names.map(|name| NAME_BYTES + name.len()).sum();
    ENTRY_BYTES + token.owner.len() + token.requester.len() + names
}
