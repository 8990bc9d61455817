//! Decisions about partition leaders and in-sync replicas.
#![cfg_attr(doc, doc = include_str!("elections.md"))]

pub(super) mod election;
pub(super) mod evidence;
pub(super) mod isr;
pub(super) mod log_reports;
mod rebalance;
pub(super) mod resignation;
pub(super) mod upkeep;
pub(super) mod zones;
