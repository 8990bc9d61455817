//! Bytes by owner, and the rule that divides a budget between owners.

use imbl::{OrdMap, ordmap::DiffItem};
use ring::digest;

/// Who state is charged to: a hash of a principal, short enough to store in every record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner(pub u64);

impl Owner {
    /// For state that was loaded or replicated without its principal.
    pub const UNKNOWN: Self = Self(0);

    /// The result is stored, so it must never change. The hash is cryptographic so that a client
    /// cannot choose a name with another principal's hash.
    pub fn named(name: &str) -> Self {
        let mut bytes = [0; 8];
        bytes.copy_from_slice(&digest::digest(&digest::SHA256, name.as_bytes()).as_ref()[..8]);
        Self(u64::from_be_bytes(bytes))
    }

    /// The value of a record's tagged field. An unknown owner has none.
    pub fn stored(self) -> Option<[u8; 8]> {
        (self != Self::UNKNOWN).then(|| self.0.to_be_bytes())
    }
}

/// What an owner needs memory for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// A new object. The owner may hold three quarters of what the other owners leave.
    New,
    /// An existing object. The owner may hold seven eighths, so its objects can still grow when it
    /// can create no more.
    Growth,
}

impl Need {
    pub(super) const fn share(self, left_bytes: u64) -> u64 {
        match self {
            Self::New => left_bytes / 4 * 3,
            Self::Growth => left_bytes / 8 * 7,
        }
    }
}

/// Bytes by owner. A clone shares its structure, so state that is checkpointed can contain one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    /// Holds no zero.
    owners: OrdMap<Owner, u64>,
    total: u64,
}

impl Usage {
    pub const fn total(&self) -> u64 {
        self.total
    }

    pub fn of(&self, owner: Owner) -> u64 {
        self.owners.get(&owner).copied().unwrap_or(0)
    }

    /// Records that something of `owner` has changed its size.
    pub fn resize(&mut self, owner: Owner, before: u64, after: u64) {
        if before == after {
            return;
        }
        let held = self.of(owner);
        debug_assert!(before <= held, "{before} bytes are released, but {held} were charged");
        let now = held.saturating_sub(before) + after;
        self.total = self.total - held + now;
        match now {
            0 => self.owners.remove(&owner),
            _ => self.owners.insert(owner, now),
        };
    }

    /// Records that an object was created, replaced or removed.
    pub fn replace(&mut self, before: Option<(Owner, u64)>, after: Option<(Owner, u64)>) {
        if before != after {
            before.into_iter().for_each(|(owner, bytes)| self.resize(owner, bytes, 0));
            after.into_iter().for_each(|(owner, bytes)| self.resize(owner, 0, bytes));
        }
    }

    pub fn add(&mut self, other: &Self) {
        other.owners.iter().for_each(|(owner, bytes)| self.resize(*owner, 0, *bytes));
    }

    /// How many more bytes `owner` may hold under `limit`.
    ///
    /// The largest other owner and the state of unknown owners together count as at most seven
    /// eighths of the limit. They can exceed that after an upgrade, a restart or a failover, and
    /// must not lock out everyone else.
    pub fn available(&self, limit: u64, owner: Owner, need: Need) -> u64 {
        let (own, counted_max) = (self.of(owner), limit / 8 * 7);
        let mut others = self.total - own;
        if others > counted_max {
            let is_other = |other: Owner| other != owner && other != Owner::UNKNOWN;
            let known = self.owners.iter().filter(|(other, _)| is_other(**other));
            let largest = known.map(|(_, bytes)| *bytes).max().unwrap_or(0);
            let unknown = if owner == Owner::UNKNOWN { 0 } else { self.of(Owner::UNKNOWN) };
            others -= (largest + unknown).saturating_sub(counted_max);
        }
        need.share(limit.saturating_sub(others)).saturating_sub(own)
    }

    /// Whether `other` is an unchanged clone.
    pub(super) fn is_clone_of(&self, other: &Self) -> bool {
        self.owners.ptr_eq(&other.owners) || (self.total == 0 && other.total == 0)
    }

    /// Updates a sum of usages after one of them has changed from `before` to `after`.
    pub(super) fn replace_part(&mut self, before: &Self, after: &Self) {
        for item in before.owners.diff(&after.owners) {
            let (DiffItem::Add(owner, _)
            | DiffItem::Remove(owner, _)
            | DiffItem::Update { new: (owner, _), .. }) = item;
            self.resize(*owner, before.of(*owner), after.of(*owner));
        }
    }
}
