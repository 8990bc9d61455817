//! Tenants: users that own a name prefix.
//!
//! A tenant has no metadata record of its own. It is a user with the quota
//! [`QuotaKind::PartitionLimit`], and its prefix is its name followed by a dot.
//!
//! Invariant: a name contains neither `.` nor `_`. No prefix therefore contains another, and the
//! topics of two tenants never collide, although Kafka treats these characters as equal.

use super::quota::{Entity, Name, QuotaKind, Quotas};

const NAME_MAX_BYTES: usize = 63;
const SEPARATOR: char = '.';

/// The rule that [`is_valid_name`] checks, for error messages.
pub const NAME_RULE: &str =
    "a tenant name has 1 to 63 lower-case letters, digits and dashes, and starts without a dash";

/// The quota key for the bytes in all replicas of a tenant's topics.
// Differs from Kafka: it has no such quota.
pub const STORAGE_LIMIT: &str = "ottla.storage.limit";

/// Whether a tenant can have this name.
#[must_use]
pub fn is_valid_name(name: &str) -> bool {
    (1..=NAME_MAX_BYTES).contains(&name.len())
        && !name.starts_with('-')
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

/// The start of the tenant's topic names, group ids, transactional ids and subjects.
#[must_use]
pub fn prefix(tenant: &str) -> String {
    format!("{tenant}{SEPARATOR}")
}

/// The name of the only tenant that could own a resource with this name.
#[must_use]
pub fn owner(resource_name: &str) -> Option<&str> {
    resource_name.split_once(SEPARATOR).map(|(tenant, _)| tenant)
}

/// The entity that holds the tenant's quotas.
#[must_use]
pub fn entity(tenant: &str) -> Entity {
    Entity::Client { user: Some(Name::Exact(tenant.into())), client_id: None }
}

/// The inverse of [`entity`], for valid names.
#[must_use]
pub fn name_of(entity: &Entity) -> Option<&str> {
    match entity {
        Entity::Client { user: Some(Name::Exact(name)), client_id: None } => {
            is_valid_name(name).then_some(&**name)
        }
        _ => None,
    }
}

impl Quotas {
    /// The most partitions that the topics of `user` may have, or `None` if it is not a tenant.
    #[must_use]
    pub fn partition_limit(&self, user: &str) -> Option<usize> {
        // `QuotaKind::check` admits only whole numbers that fit.
        self.get(&entity(user), QuotaKind::PartitionLimit).map(|limit| limit.round() as usize)
    }

    /// The most bytes that all replicas of the tenant's topics may hold.
    #[must_use]
    pub fn storage_limit(&self, tenant: &str) -> Option<u64> {
        self.storage_limits.get(tenant).copied()
    }

    /// All storage limits, sorted by tenant.
    pub fn storage_limits(&self) -> impl Iterator<Item = (&str, u64)> {
        self.storage_limits.iter().map(|(tenant, bytes)| (&**tenant, *bytes))
    }

    /// Sets a storage limit, or removes it if `bytes` is `None`.
    pub fn set_storage_limit(&mut self, tenant: &str, bytes: Option<u64>) {
        match bytes {
            Some(bytes) => self.storage_limits.insert(tenant.into(), bytes),
            None => self.storage_limits.remove(tenant),
        };
    }

    /// The names of all tenants, sorted.
    pub fn tenants(&self) -> impl Iterator<Item = &str> {
        let limits = self.iter().filter(|(_, kind, _)| *kind == QuotaKind::PartitionLimit);
        limits.filter_map(|(entity, ..)| name_of(entity))
    }
}
