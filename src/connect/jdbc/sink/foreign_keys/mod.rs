//! Applies change events to tables whose rows depend on each other.
//!
//! `dependencies` describes a table's foreign keys, indexes and triggers. `actions` verifies what the
//! copy's referential actions do in a source transaction, and `balance` counts the rows that they change.
//! Until that transaction ends, its records are `held`, or its rows stay `uncommitted`. If it is rejected,
//! `reorder` postpones its deletes, and `integrity` suspends and verifies the foreign keys.

pub(super) mod actions;
pub(super) mod balance;
pub(super) mod dependencies;
pub(super) mod held;
pub(super) mod integrity;
pub(super) mod reorder;
pub(super) mod uncommitted;
