//! Applies change events to tables whose rows depend on each other.
//!
//! `dependencies` describes a table's foreign keys, indexes and triggers. `moves` finds the deletes
//! that must not cause `ON DELETE` actions. Records are `held` until the rest of their source
//! transaction arrives, and `late_inserts` detects a move that outlasts that wait. `integrity` suspends
//! and verifies the foreign keys that still reject a transaction.

pub(super) mod dependencies;
pub(super) mod held;
pub(super) mod integrity;
pub(super) mod late_inserts;
pub(super) mod moves;
