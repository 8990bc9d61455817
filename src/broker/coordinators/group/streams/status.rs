//! The statuses in a heartbeat's response: conditions that are not errors of the request.

use std::collections::BTreeMap;

use kafka_protocol::{
    error::ResponseError, messages::create_topics_response::CreatableTopicResult,
};
use ottla_core::protocol::generated::{
    StreamsGroupHeartbeatResponse, streams_group_heartbeat_response,
};

use crate::group::wire;

/// The most topics that a status names for one cause.
const MAX_NAMED_TOPICS: usize = 3;

/// Kafka's status codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Code {
    StaleTopology = 0,
    MissingSourceTopics = 1,
    IncorrectlyPartitionedTopics = 2,
    MissingInternalTopics = 3,
    ShutdownApplication = 4,
    AssignmentDelayed = 5,
    /// Clients of version 0 fail on it (KAFKA-20744).
    MissingClientTags = 6,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Status {
    code: Code,
    detail: String,
}

impl Status {
    pub(super) fn new(code: Code, detail: impl Into<String>) -> Self {
        Self { code, detail: detail.into() }
    }

    pub(super) fn to_wire(&self) -> streams_group_heartbeat_response::Status {
        streams_group_heartbeat_response::Status::default()
            .with_status_code(self.code as i8)
            .with_status_detail(wire(&self.detail))
    }
}

/// Adds the failures of a CreateTopics to the status that reports the missing internal topics.
pub fn report_creation(
    response: &mut StreamsGroupHeartbeatResponse,
    results: &[CreatableTopicResult],
) {
    let (mut denied, mut failed) = (vec![], BTreeMap::new());
    for topic in results {
        match ResponseError::try_from_code(topic.error_code) {
            // Another member was faster.
            None | Some(ResponseError::TopicAlreadyExists) => {}
            Some(ResponseError::TopicAuthorizationFailed) => denied.push(topic.name.as_str()),
            Some(error) => {
                let message = topic.error_message.as_deref().filter(|text| !text.is_empty());
                let message = message.map_or_else(|| error.to_string(), str::to_owned);
                failed.insert(topic.name.as_str(), message);
            }
        }
    }
    let mut statuses = response.status.iter_mut().flatten();
    let Some(status) = statuses.find(|it| it.status_code == Code::MissingInternalTopics as i8)
    else {
        return;
    };
    let mut detail = status.status_detail.to_string();
    if !denied.is_empty() {
        detail += &format!("; Unauthorized to CREATE on topics {}.", list(denied.into_iter(), ","));
    }
    if !failed.is_empty() {
        let failures = failed.iter().map(|(name, message)| format!("{name} ({message:.1000})"));
        detail += &format!("; Creation failed: {}.", list(failures, ", "));
    }
    status.status_detail = wire(&detail);
}

fn list(items: impl ExactSizeIterator<Item: Into<String>>, separator: &str) -> String {
    let others = items.len().saturating_sub(MAX_NAMED_TOPICS);
    let shown: Vec<String> = items.take(MAX_NAMED_TOPICS).map(Into::into).collect();
    let shown = shown.join(separator);
    if others == 0 { shown } else { format!("{shown} and {others} more") }
}
