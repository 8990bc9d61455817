//! The APIs that write, read and delete records, and that look up their offsets.

pub(super) mod delete_records;
pub(super) mod fetch;
pub(super) mod fetch_poll;
mod fetch_remote;
pub(super) mod fetch_session;
pub(super) mod fetch_table;
pub(super) mod leadership;
pub(super) mod mirrors;
pub(super) mod offsets;
pub(super) mod produce;
pub(super) mod produce_transaction;
pub(super) mod producer_budget;
pub(super) mod schema_validation;
#[cfg(test)]
mod tests;
pub(super) mod timestamps;
pub(super) mod topics;
pub mod traffic;
mod unknown_topics;
pub(super) mod validate;
