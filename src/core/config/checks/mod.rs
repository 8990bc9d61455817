//! The checks that go beyond one key's type and range, and the search for settings without effect.

pub(super) mod audit;
pub(super) mod group_rules;
pub(super) mod ranges;
pub(super) mod rules;
pub(super) mod security;
