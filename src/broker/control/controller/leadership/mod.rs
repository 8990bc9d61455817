//! Decisions about partition leaders and in-sync replicas.

pub(super) mod election;
pub(super) mod evidence;
pub(super) mod isr;
pub(super) mod log_reports;
pub(super) mod upkeep;
