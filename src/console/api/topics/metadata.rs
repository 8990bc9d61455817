//! Reads topic metadata within a bounded time, and falls back to the last known state.

use std::{sync::Arc, time::Duration};

use axum::http::StatusCode;
use kafka_protocol::{messages::TopicName, protocol::StrBytes};
use ottla_client::{Client, ClusterView, TopicView, WireError};
use tokio::time::timeout;

use crate::ApiError;

/// The timeout of each attempt. Each goes to another broker.
const ATTEMPTS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(2)];
/// Kafka's limit.
const NAME_BYTES: usize = 249;

pub(super) fn wire_name(topic: &str) -> TopicName {
    TopicName(StrBytes::from_string(topic.to_owned()))
}

pub(in crate::api) fn check_name(topic: &str) -> Result<(), ApiError> {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let has_legal_form = (1..=NAME_BYTES).contains(&topic.len()) && topic.bytes().all(is_legal);
    if has_legal_form && topic != "." && topic != ".." {
        return Ok(());
    }
    Err(ApiError::bad_request(format!(
        "invalid topic name: use 1 to {NAME_BYTES} ASCII letters, digits, '.', '_' and '-', \
         other than \".\" and \"..\""
    )))
}

/// Refreshes one topic, or all. The error is the cause.
async fn refresh(client: &Client, topic: Option<&str>) -> Result<(), String> {
    let mut cause = String::new();
    for limit in ATTEMPTS {
        let attempt = async {
            match topic {
                Some(topic) => client.refresh(&[topic], false).await,
                None => client.refresh_all().await,
            }
        };
        cause = match timeout(limit, attempt).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the request timed out".to_owned(),
        };
        client.invalidate();
    }
    Err(cause)
}

fn unavailable(cause: &str) -> ApiError {
    ApiError::unavailable(format!("no broker returned metadata ({cause}): check the nodes"))
}

fn stale(cause: &str) -> String {
    format!("No broker returned metadata ({cause}). This is the last known state.")
}

/// The topics that the caller may describe.
pub(super) async fn all(
    client: &Client,
    warnings: &mut Vec<String>,
) -> Result<Arc<ClusterView>, ApiError> {
    if let Err(cause) = refresh(client, None).await {
        if client.view().topics.is_empty() {
            return Err(unavailable(&cause));
        }
        warnings.push(stale(&cause));
    }
    Ok(client.view())
}

pub(in crate::api) async fn one(
    client: &Client,
    topic: &str,
    warnings: &mut Vec<String>,
) -> Result<Arc<TopicView>, ApiError> {
    check_name(topic)?;
    let refreshed = refresh(client, Some(topic)).await;
    let view = client.view();
    if let Some(found) = view.topic(topic) {
        warnings.extend(refreshed.err().map(|cause| stale(&cause)));
        return Ok(Arc::clone(found));
    }
    refreshed.map_err(|cause| unavailable(&cause))?;
    Err(match view.errors.get(topic) {
        Some(WireError::TopicAuthorizationFailed) => ApiError::new(
            StatusCode::FORBIDDEN,
            format!("you need Describe on topic {topic}: ask an administrator for an ACL"),
        ),
        None | Some(WireError::UnknownTopicOrPartition) => {
            ApiError::not_found(format!("topic {topic} does not exist: check the list of topics"))
        }
        Some(error) => {
            ApiError::unavailable(format!("cannot describe topic {topic} ({error:?}): try again"))
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_kafkas_rules() {
        for name in ["a", "A.b_c-9", "...", &"x".repeat(NAME_BYTES)] {
            assert_eq!(check_name(name), Ok(()));
        }
        for name in ["", ".", "..", "a b", "é", "<script>", &"x".repeat(NAME_BYTES + 1)] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }
}
