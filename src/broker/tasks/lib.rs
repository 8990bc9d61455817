//! A broker's background tasks: registration and heartbeats, listener changes, applying metadata, log
//! maintenance and metrics collection.
//!
//! Each task takes the handles that it uses, and `node` starts it.

pub mod assignments;
pub mod audit;
pub mod audit_topic;
pub mod budgets;
pub mod clock;
mod config_report;
pub mod lifecycle;
pub mod limits;
pub mod listeners;
pub mod log_reports;
pub mod metadata_publisher;
pub mod monitoring;
pub mod replicate;
pub mod serving;
mod shards;
pub mod sizes;
pub mod storage;
pub mod storage_limits;
pub mod tier_writer;
pub mod tls;
pub mod token_expiry;
pub mod watchdog;
