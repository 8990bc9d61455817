//! Reads the configs under which a source broker cleans its topics.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use kafka_protocol::{
    messages::{
        DescribeConfigsRequest, describe_configs_request::DescribeConfigsResource,
        describe_configs_response::DescribeConfigsResult,
    },
    protocol::StrBytes,
};
use ottla_client::{ClientError, DedicatedConnection};
use ottla_core::protocol::ResponseError;

use crate::mirror::machine::Cleaning;

const TOPIC_RESOURCE: i8 = 2;
const CLEANUP_POLICY: &str = "cleanup.policy";
const DELETE_RETENTION: &str = "delete.retention.ms";

/// The configs of each topic, or why they are unknown.
type Cleanings = BTreeMap<Arc<str>, Result<Cleaning, Arc<str>>>;

/// Sends no request if `topics` is empty.
pub(super) async fn read(
    connection: &DedicatedConnection,
    topics: BTreeSet<Arc<str>>,
    has_delete_horizons: bool,
) -> Result<Cleanings, ClientError> {
    if topics.is_empty() {
        return Ok(BTreeMap::new());
    }
    let keys = [CLEANUP_POLICY, DELETE_RETENTION].map(StrBytes::from_static_str);
    let resources = topics.iter().map(|topic| {
        DescribeConfigsResource::default()
            .with_resource_type(TOPIC_RESOURCE)
            .with_resource_name(StrBytes::from_string(topic.to_string()))
            .with_configuration_keys(Some(keys.to_vec()))
    });
    let request = DescribeConfigsRequest::default().with_resources(resources.collect());
    let version = connection.version::<DescribeConfigsRequest>(1)?;
    let response = connection.call(&request, version, Duration::ZERO).await?;
    let results: BTreeMap<_, _> =
        response.results.iter().map(|result| (result.resource_name.as_str(), result)).collect();
    let cleanings = topics.into_iter().map(|topic| {
        let result = results.get(&*topic).copied();
        let cleaning = result.and_then(|result| parse(result, has_delete_horizons));
        (topic, cleaning.ok_or_else(|| explain(result)))
    });
    Ok(cleanings.collect())
}

fn parse(result: &DescribeConfigsResult, has_delete_horizons: bool) -> Option<Cleaning> {
    if result.error_code != 0 {
        return None;
    }
    let value = |key: &str| {
        let config = result.configs.iter().find(|config| config.name.as_str() == key)?;
        config.value.as_deref()
    };
    let retention_ms = value(DELETE_RETENTION).and_then(|text| text.parse::<i64>().ok());
    Some(Cleaning {
        is_compacted: value(CLEANUP_POLICY)?.contains("compact"),
        // Without a valid value, the mirror topic's decides alone.
        delete_retention_ms: retention_ms.filter(|ms| *ms >= 0).unwrap_or(i64::MAX),
        has_delete_horizons,
    })
}

fn explain(result: Option<&DescribeConfigsResult>) -> Arc<str> {
    let error = result.and_then(|result| ResponseError::try_from_code(result.error_code));
    let cause = match error {
        Some(ResponseError::TopicAuthorizationFailed) => {
            "grant the link's principal DescribeConfigs on it".to_owned()
        }
        Some(error) => format!("the source responded with {error:?}; retrying"),
        None => "the source did not report cleanup.policy; retrying".to_owned(),
    };
    format!("cannot check for removed tombstones without the source topic's configs; {cause}")
        .into()
}
