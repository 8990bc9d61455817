//! The parts of error messages that one crate writes and another one recognizes.
//!
//! Most of these messages cross the wire with an error code that has other causes too. Other
//! releases write and read the same text, so it must not change.

use std::fmt::Display;

/// Precedes the budget's config key, which ends a rejection by a memory budget.
pub const BEFORE_BUDGET_KEY: &str = ", or raise ";
/// The flag that a rejection by a tenant's partition limit names.
pub const PARTITION_LIMIT_FLAG: &str = "--partition-limit";
/// The command that the controller names if stored ACLs keep it from enabling roles.
pub const ROLE_ENABLE: &str = "ottla role enable";
/// The key that every rejection of a token's groups names.
pub const GROUPS_CLAIM: &str = "ottla.sasl.oauthbearer.groups.claim";
/// Why the listing of connections lacks a broker that ignores the request, as Kafka's do.
pub const CANNOT_LIST_CONNECTIONS: &str = "it cannot list connections";
/// The state of a directory that is locked.
pub const DIRECTORY_IN_USE: &str = "in use by another process";

/// Kafka Connect's words for a duplicate connector name. A rebalance also has status 409.
pub const CONNECTOR_EXISTS: &str = "already exists";
/// Kafka Connect's words for an unknown connector class.
pub const UNKNOWN_CONNECTOR_CLASS: &str = "Failed to find any class";
/// Precedes the status in a message of Kafka Connect's HTTP server, as for an unknown route.
pub const BEFORE_HTTP_STATUS: &str = "HTTP ";
/// The key that a worker names if it rejects a host name. A missing right also has status 403.
pub const CONNECT_ALLOWED_HOSTS: &str = "ottla.connect.rest.allowed.hosts";

/// A codec's advice, which each caller replaces with its own option.
pub const USE_PLAIN_JSON: &str = "use plain JSON";
/// A converter's advice, which the SQL server replaces.
pub const SCRUB_NAMES: &str = "set the converter's scrub.invalid.names=true";
/// Precedes the warning in the final message of a query.
pub const BEFORE_QUERY_WARNING: &str = ". Warning: ";

/// Whether the message is a rejection by a memory budget.
#[must_use]
pub fn names_budget(message: &str) -> bool {
    message.split(BEFORE_BUDGET_KEY).skip(1).any(|rest| rest.starts_with("ottla.budget."))
}

/// Starts the message of an error at this position of an SQL statement.
#[must_use]
pub fn position_prefix(line: impl Display, column: impl Display) -> String {
    format!("line {line}:{column}: ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_budget_is_recognized_in_the_words_of_older_releases() {
        assert!(names_budget("delete topics, or raise ottla.budget.partitions.bytes"));
        assert!(!names_budget("send less, or raise max.message.bytes"));
        assert!(!names_budget("ottla.budget.groups.bytes is invalid"));
    }
}
