//! The tasks that compute metrics.

pub mod collector;
pub mod lag;
pub mod listener_metrics;
mod membership;
mod partition_metrics;
pub mod remote_store;
mod slow_followers;
pub mod threads;
pub(crate) mod topic_metrics;
mod zone_traffic;
