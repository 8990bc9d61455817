//! A broker's background tasks: registration and heartbeats, listener changes, applying metadata, log
//! maintenance and metrics collection.
//!
//! Each task takes the handles that it uses, and `node` starts it. No task depends on the request
//! layer.

pub(crate) mod assignments;
pub(crate) mod audit;
pub(crate) mod audit_topic;
pub(crate) mod budgets;
pub(crate) mod cleaner;
pub(crate) mod clock;
pub(crate) mod collector;
mod config_report;
pub(crate) mod failure;
pub(crate) mod full_leaders;
pub(crate) mod lag;
pub(crate) mod lifecycle;
pub(crate) mod limits;
pub(crate) mod listeners;
pub(crate) mod log_reports;
pub(crate) mod maintenance;
pub(crate) mod metadata_publisher;
pub(crate) mod moves;
pub(crate) mod pace;
pub(crate) mod repair;
pub(crate) mod replacement;
pub(crate) mod replicate;
pub(crate) mod scrub;
mod shards;
pub(crate) mod sizes;
pub(crate) mod space;
pub(crate) mod storage_limits;
pub(crate) mod tls;
pub(crate) mod token_expiry;
pub(crate) mod tombstones;
pub(crate) mod topic_metrics;
pub(crate) mod volumes;
pub(crate) mod watchdog;
