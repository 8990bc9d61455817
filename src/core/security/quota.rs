//! Client quotas: their kinds, the entities that they are set for, and which one applies to a client.
//!
//! References: KIP-13, KIP-55 (users), KIP-124 (request time), KIP-546 (the APIs), KIP-599
//! (controller mutations), KIP-612 (connection rate).

use std::{collections::BTreeMap, fmt, net::IpAddr, sync::Arc};

use imbl::OrdMap;

use super::tenant;

/// The entity type of a user.
pub const USER: &str = "user";
/// The entity type of a client id.
pub const CLIENT_ID: &str = "client-id";
/// The entity type of a client address.
pub const IP: &str = "ip";
/// The longest user name or client id in an entity.
pub const NAME_MAX_BYTES: usize = 4096;

/// What a quota limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum QuotaKind {
    /// Bytes per second in Produce requests.
    ProducerByteRate,
    /// Bytes per second in Fetch responses.
    ConsumerByteRate,
    /// CPU time, in percent of one core.
    RequestPercentage,
    /// Partitions created or deleted per second.
    ControllerMutationRate,
    /// New connections per second from one address.
    ConnectionCreationRate,
    /// Partitions in all topics of a [tenant]. Setting it makes a user a tenant.
    // Differs from Kafka: it has no such quota.
    PartitionLimit,
}

impl QuotaKind {
    /// Every kind, in the order of its discriminant.
    pub const VARIANTS: [Self; 6] = [
        Self::ProducerByteRate,
        Self::ConsumerByteRate,
        Self::RequestPercentage,
        Self::ControllerMutationRate,
        Self::ConnectionCreationRate,
        Self::PartitionLimit,
    ];

    /// The kinds that throttle clients, in the same order.
    pub const RATES: [Self; 5] = [
        Self::ProducerByteRate,
        Self::ConsumerByteRate,
        Self::RequestPercentage,
        Self::ControllerMutationRate,
        Self::ConnectionCreationRate,
    ];

    /// Kafka's configuration key.
    #[must_use]
    pub const fn key(self) -> &'static str {
        match self {
            Self::ProducerByteRate => "producer_byte_rate",
            Self::ConsumerByteRate => "consumer_byte_rate",
            Self::RequestPercentage => "request_percentage",
            Self::ControllerMutationRate => "controller_mutation_rate",
            Self::ConnectionCreationRate => "connection_creation_rate",
            Self::PartitionLimit => "ottla.partition.limit",
        }
    }

    /// The kind with this configuration key.
    #[must_use]
    pub fn from_key(key: &str) -> Option<Self> {
        Self::VARIANTS.into_iter().find(|kind| kind.key() == key)
    }

    /// Checks a value as Kafka does.
    ///
    /// # Errors
    /// If it is not positive and finite, or does not fit the key's integer type.
    pub fn check(self, value: f64) -> Result<(), QuotaError> {
        if !value.is_finite() || value <= 0.0 {
            return Err(QuotaError::NotPositive(self));
        }
        let max = match self {
            Self::ProducerByteRate | Self::ConsumerByteRate => i64::MAX,
            Self::ConnectionCreationRate | Self::PartitionLimit => i32::MAX.into(),
            Self::RequestPercentage | Self::ControllerMutationRate => return Ok(()),
        };
        let is_whole = (value - value.round()).abs() <= 1e-6 && value.round() >= 1.0;
        if is_whole && value <= max as f64 { Ok(()) } else { Err(QuotaError::NotWhole(self, max)) }
    }
}

impl fmt::Display for QuotaKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.key())
    }
}

/// Why an entity or a quota is invalid. Messages shorten the client's text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QuotaError {
    #[error("the quota entity is empty; name a user, a client-id or an ip")]
    EmptyEntity,
    #[error("unknown quota entity type '{0:.100}'; use user, client-id or ip")]
    UnknownType(String),
    #[error("the quota entity has more than one {0}; name each type once")]
    RepeatedType(String),
    #[error("a {0} name must have 1 to {NAME_MAX_BYTES} bytes; use no name for the default")]
    NameLength(String),
    #[error("an ip cannot be combined with a user or client-id; use separate entities")]
    IpWithClient,
    #[error("'{0:.100}' is not an IP address; host names and CIDR blocks are not supported")]
    NotAnAddress(String),
    #[error("'{0:.100}' is not a quota of this entity type; use {1}")]
    UnknownKey(String, String),
    #[error("{0} must be a finite number greater than 0; remove the quota to lift the limit")]
    NotPositive(QuotaKind),
    #[error("{0} must be a whole number from 1 to {1}")]
    NotWhole(QuotaKind, i64),
    #[error(
        "{0} makes a user a tenant, so it needs a user name and no client id; {rule}",
        rule = tenant::NAME_RULE
    )]
    NotATenant(QuotaKind),
}

/// A user name or client id in an entity.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Name {
    /// Every name that has no quota of its own.
    Default,
    Exact(Arc<str>),
}

/// What quotas are set for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Entity {
    /// A user, a client id or both. A part that is `None` does not tell clients apart.
    Client { user: Option<Name>, client_id: Option<Name> },
    /// An address in canonical form, or the default for all addresses.
    Ip(Option<IpAddr>),
}

impl Entity {
    /// Parses Kafka's form: pairs of a type and a name, with no name for the default.
    ///
    /// # Errors
    /// If the pairs are not a valid entity.
    pub fn from_parts<'a>(
        parts: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
    ) -> Result<Self, QuotaError> {
        let (mut user, mut client_id, mut ip) = (None, None, None);
        for (kind, name) in parts {
            let part = match kind {
                USER => &mut user,
                CLIENT_ID => &mut client_id,
                IP => &mut ip,
                _ => return Err(QuotaError::UnknownType(kind.to_owned())),
            };
            if name.is_some_and(|name| name.is_empty() || name.len() > NAME_MAX_BYTES) {
                return Err(QuotaError::NameLength(kind.to_owned()));
            }
            if part.replace(name).is_some() {
                return Err(QuotaError::RepeatedType(kind.to_owned()));
            }
        }
        let name = |name: Option<&str>| name.map_or(Name::Default, |name| Name::Exact(name.into()));
        match (user.map(name), client_id.map(name), ip) {
            (None, None, None) => Err(QuotaError::EmptyEntity),
            (user, client_id, None) => Ok(Self::Client { user, client_id }),
            (None, None, Some(address)) => Ok(Self::Ip(address.map(parse_address).transpose()?)),
            _ => Err(QuotaError::IpWithClient),
        }
    }

    /// The entity in Kafka's form.
    #[must_use]
    pub fn parts(&self) -> Vec<(&'static str, Option<String>)> {
        let part = |(kind, name): (&'static str, &Option<Name>)| match name.as_ref()? {
            Name::Default => Some((kind, None)),
            Name::Exact(name) => Some((kind, Some(name.to_string()))),
        };
        match self {
            Self::Client { user, client_id } => {
                [(USER, user), (CLIENT_ID, client_id)].into_iter().filter_map(part).collect()
            }
            Self::Ip(address) => vec![(IP, address.map(|address| address.to_string()))],
        }
    }

    /// The [rates](QuotaKind::RATES) that can be set for it.
    #[must_use]
    pub fn kinds(&self) -> &'static [QuotaKind] {
        const KINDS: &[QuotaKind] = &QuotaKind::RATES;
        let (of_clients, of_addresses) = KINDS.split_at(QuotaKind::ConnectionCreationRate as usize);
        if matches!(self, Self::Ip(_)) { of_addresses } else { of_clients }
    }

    /// The kind with this configuration key.
    ///
    /// # Errors
    /// If the key is unknown or belongs to another type of entity.
    pub fn kind(&self, key: &str) -> Result<QuotaKind, QuotaError> {
        let limit = QuotaKind::PartitionLimit;
        if key == limit.key() {
            return tenant::name_of(self).map(|_| limit).ok_or(QuotaError::NotATenant(limit));
        }
        QuotaKind::from_key(key).filter(|kind| self.kinds().contains(kind)).ok_or_else(|| {
            let valid: Vec<_> = self.kinds().iter().map(|kind| kind.key()).collect();
            QuotaError::UnknownKey(key.to_owned(), valid.join(", "))
        })
    }
}

impl fmt::Display for Entity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let part = |(kind, name): (&str, Option<String>)| match name {
            Some(name) => format!("{kind} '{}'", name.escape_debug()),
            None => format!("default {kind}"),
        };
        f.write_str(&self.parts().into_iter().map(part).collect::<Vec<_>>().join(", "))
    }
}

/// Parses the name of an `ip` entity into its canonical form.
///
/// # Errors
/// If it is not an IP address.
// Differs from Kafka: it also accepts host names, which each broker resolves once.
pub fn parse_address(text: &str) -> Result<IpAddr, QuotaError> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    let address: IpAddr = bare.parse().map_err(|_| QuotaError::NotAnAddress(text.to_owned()))?;
    Ok(address.to_canonical())
}

/// The quotas of a cluster. Cheap to clone.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Quotas {
    by_kind: [OrdMap<Entity, f64>; QuotaKind::VARIANTS.len()],
    /// Bytes, by tenant.
    pub(super) storage_limits: OrdMap<Arc<str>, u64>,
}

impl Quotas {
    /// Whether no quota is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_kind.iter().all(OrdMap::is_empty) && self.storage_limits.is_empty()
    }

    /// Whether any entity has a quota of this kind.
    #[must_use]
    pub fn has(&self, kind: QuotaKind) -> bool {
        !self.by_kind[kind as usize].is_empty()
    }

    /// The quota that is set for exactly this entity.
    #[must_use]
    pub fn get(&self, entity: &Entity, kind: QuotaKind) -> Option<f64> {
        self.by_kind[kind as usize].get(entity).copied()
    }

    /// Sets a quota, or removes it if `value` is `None`.
    pub fn set(&mut self, entity: &Entity, kind: QuotaKind, value: Option<f64>) {
        let quotas = &mut self.by_kind[kind as usize];
        match value {
            Some(value) => quotas.insert(entity.clone(), value),
            None => quotas.remove(entity),
        };
    }

    /// Every quota, ordered by kind.
    pub fn iter(&self) -> impl Iterator<Item = (&Entity, QuotaKind, f64)> {
        let by_kind = QuotaKind::VARIANTS.into_iter().zip(&self.by_kind);
        by_kind
            .flat_map(|(kind, all)| all.iter().map(move |(entity, value)| (entity, kind, *value)))
    }

    /// Every entity with its quotas.
    #[must_use]
    pub fn by_entity(&self) -> BTreeMap<&Entity, Vec<(QuotaKind, f64)>> {
        let mut entities = BTreeMap::<_, Vec<_>>::new();
        for (entity, kind, value) in self.iter() {
            entities.entry(entity).or_default().push((kind, value));
        }
        entities
    }

    /// The most specific quota for a client, with the entity that it is set for. A user's quota
    /// takes precedence over the default user's, and that over a client id's.
    // Differs from Kafka: the default client id also covers clients that send an empty one.
    #[must_use]
    pub fn for_client(
        &self,
        kind: QuotaKind,
        user: &str,
        client_id: &str,
    ) -> Option<(Entity, f64)> {
        if !self.has(kind) {
            return None;
        }
        let levels = |name: &str| [Some(Name::Exact(name.into())), Some(Name::Default), None];
        let client_ids = levels(client_id);
        levels(user).iter().find_map(|user| {
            client_ids.iter().find_map(|client_id| {
                let entity = Entity::Client { user: user.clone(), client_id: client_id.clone() };
                self.get(&entity, kind).map(|value| (entity, value))
            })
        })
    }

    /// The connection rate for an address, with the entity that it is set for.
    #[must_use]
    pub fn for_address(&self, address: IpAddr) -> Option<(Entity, f64)> {
        [Some(address.to_canonical()), None].into_iter().map(Entity::Ip).find_map(|entity| {
            self.get(&entity, QuotaKind::ConnectionCreationRate).map(|value| (entity, value))
        })
    }
}
