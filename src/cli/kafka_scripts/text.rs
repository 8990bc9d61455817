//! Tables and error messages in the form of Kafka's tools.

use std::io::{self, Write as _};

use ottla_client::{ClientError, WireError};

use crate::common::{
    failure::{Failure, with_causes},
    output::{printable, printable_text},
};

pub(super) fn to_stderr(line: &str) {
    // There is nowhere to report a failure to write to standard error.
    drop(writeln!(io::stderr(), "{}", printable_text(line)));
}

/// Left-aligned columns, each with a title and a minimum width. A width of 0 turns padding off.
pub(super) fn table(columns: &[(&str, usize)], rows: &[Vec<String>], separator: &str) -> String {
    let titles: Vec<String> = columns.iter().map(|column| column.0.to_owned()).collect();
    let mut lines = vec![titles];
    lines.extend(rows.iter().map(|row| row.iter().map(|it| printable(it)).collect::<Vec<_>>()));
    for (index, (_, minimum)) in columns.iter().enumerate().filter(|(_, column)| column.1 > 0) {
        let width = lines.iter().map(|line| line[index].chars().count()).fold(*minimum, usize::max);
        for line in &mut lines {
            let padding = " ".repeat(width - line[index].chars().count());
            line[index].push_str(&padding);
        }
    }
    lines.iter().map(|line| line.join(separator)).collect::<Vec<_>>().join("\n")
}

/// The message of the exception that Kafka's tool would catch: the broker's, if it sent one.
pub(super) fn message(failure: &Failure) -> String {
    match failure {
        Failure::Client(ClientError::Refused { message: Some(message), .. }) => message.to_string(),
        Failure::Client(error) => match error.wire() {
            Some(WireError::GroupIdNotFound) => "The group id does not exist.".to_owned(),
            Some(WireError::NonEmptyGroup) => "The group is not empty.".to_owned(),
            _ => with_causes(failure),
        },
        _ => with_causes(failure),
    }
}

/// The first line of Java's stack trace, for the exceptions that callers search for.
pub(super) fn exception(failure: &Failure) -> Option<String> {
    let error = match failure {
        Failure::Client(error) => error,
        Failure::Produce { cause, .. } => return exception(cause),
        _ => return None,
    };
    let class = match error.wire() {
        Some(WireError::ClusterAuthorizationFailed) => "ClusterAuthorization",
        Some(WireError::GroupAuthorizationFailed) => "GroupAuthorization",
        Some(WireError::GroupIdNotFound) => "GroupIdNotFound",
        Some(WireError::InvalidConfig) => "InvalidConfiguration",
        Some(WireError::InvalidPartitions) => "InvalidPartitions",
        Some(WireError::InvalidReplicationFactor) => "InvalidReplicationFactor",
        Some(WireError::NonEmptyGroup) => "GroupNotEmpty",
        Some(WireError::SecurityDisabled) => "SecurityDisabled",
        Some(WireError::TopicAlreadyExists) => "TopicExists",
        Some(WireError::TopicAuthorizationFailed) => "TopicAuthorization",
        Some(WireError::UnknownTopicOrPartition) => "UnknownTopicOrPartition",
        _ if matches!(error, ClientError::DeadlineExceeded { .. }) => "Timeout",
        _ => return None,
    };
    Some(format!("org.apache.kafka.common.errors.{class}Exception: {}", message(failure)))
}
