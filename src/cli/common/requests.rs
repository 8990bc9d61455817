//! Helpers for the Kafka requests that the client has no method for.

use bytes::Bytes;
use ottla_client::{Client, ClientError, Lane, Target, WireError};
use ottla_core::protocol::{
    StrBytes,
    messages::{ApiKey, DescribeLogDirsRequest},
    nodes, tags,
};

pub(crate) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Converts the error code of a response.
pub(crate) fn check(
    api: ApiKey,
    subject: &str,
    code: i16,
    message: Option<&str>,
) -> Result<(), ClientError> {
    let Some(error) = WireError::try_from_code(code) else { return Ok(()) };
    let message = message.filter(|text| !text.is_empty()).map(Into::into);
    Err(ClientError::Refused { api: api.into(), subject: subject.into(), error, message })
}

/// Requests `log`, `metrics` or `caller` from any broker, once. `node` must be that broker or a
/// controller-only node. The inner error is the reason why the node did not return the item.
pub(crate) async fn diagnostic(
    client: &Client,
    item: &'static str,
    node: Option<i32>,
) -> Result<Result<String, String>, ClientError> {
    let mut request = DescribeLogDirsRequest::default()
        .with_topics(Some(Vec::new()))
        .with_unknown_tagged_field(tags::DIAGNOSTICS, Bytes::from_static(item.as_bytes()));
    let target = node.map(|node| (nodes::TAG, Bytes::copy_from_slice(&node.to_be_bytes())));
    request.unknown_tagged_fields.extend(target);
    let response = client.call(Target::Any, Lane::GENERAL, &request).await?;
    check(ApiKey::DescribeLogDirs, "the node", response.error_code, None)?;
    let field = response.unknown_tagged_fields.get(&tags::DIAGNOSTICS);
    Ok(match field.and_then(|field| field.split_first()) {
        Some((0, text)) => Ok(String::from_utf8_lossy(text).into_owned()),
        Some((_, reason)) => Err(String::from_utf8_lossy(reason).into_owned()),
        None => Err(format!("the node's release does not send its {item} over the Kafka protocol")),
    })
}
