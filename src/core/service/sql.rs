//! The name of a SQL service's command topic, by which a node recognizes the service's state.

const PREFIX: &str = "_ottla-sql-";
const SUFFIX: &str = "-commands";

/// The topic that holds the service's streams, tables and queries.
#[must_use]
pub fn command_topic(service_id: &str) -> String {
    format!("{PREFIX}{service_id}{SUFFIX}")
}

/// Whether `topic` is the [`command_topic`] of some service.
#[must_use]
pub fn is_command_topic(topic: &str) -> bool {
    topic.strip_prefix(PREFIX).is_some_and(|rest| rest.ends_with(SUFFIX))
}
