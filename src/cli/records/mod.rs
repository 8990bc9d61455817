//! The commands of a Kafka client: producing, consuming, groups, transactions and benchmarks.

pub(super) mod bench;
pub(super) mod consume;
pub(super) mod group;
pub(super) mod lines;
pub(super) mod printer;
pub(super) mod produce;
pub(super) mod produce_report;
pub(super) mod produce_transaction;
pub(super) mod record_format;
pub(super) mod tail;
pub(super) mod txn;
pub(super) mod whole;
