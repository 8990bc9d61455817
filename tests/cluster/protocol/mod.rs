//! The Kafka protocol at a whole node.

pub(crate) mod config_resources;
pub(crate) mod delete_records;
pub(crate) mod idle;
pub(crate) mod kafka_parity;
pub(crate) mod kafka_traps;
pub(crate) mod new_topics;
pub(crate) mod newest_versions;
pub(crate) mod records;
