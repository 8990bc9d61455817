//! What the commands share: output, errors, connection settings, parsers and help.

pub(super) mod admin_error;
pub(super) mod failure;
pub(super) mod help;
pub(super) mod kafka_json;
pub(super) mod man;
pub(super) mod operator;
pub(super) mod output;
pub(super) mod partitions;
pub(super) mod private_file;
pub(super) mod profile;
pub(super) mod profile_store;
pub(super) mod quorum;
pub(super) mod requests;
pub(super) mod service_url;
pub(super) mod settings;
pub(super) mod signals;
pub(super) mod target;
#[cfg(test)]
mod tests;
pub(super) mod times;
pub(super) mod units;
pub(super) mod unreachable;
