//! Creates and deletes topics, and adds partitions.

use std::{collections::BTreeMap, time::Duration};

use axum::Json;
use futures::future::join_all;
use kafka_protocol::messages::{MetadataRequest, metadata_request::MetadataRequestTopic};
use ottla_client::{Client, Lane, NewTopic, Target};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::metadata::{check_name, wire_name};
use crate::{
    ApiError,
    api::configs::without_units,
    call::{Call, Input, Params, Segment, confirm},
};

const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(2);
const PROPAGATION_POLL: Duration = Duration::from_millis(25);

/// The topic that a request changed.
#[derive(Debug, Serialize)]
pub(super) struct Changed {
    pub(super) name: String,
}

/// Waits until each reachable broker reports a number of partitions that `is_current` accepts, so
/// that the caller's next read shows the change. The change is committed even if this times out.
async fn await_propagation(client: &Client, topic: &str, is_current: impl Fn(usize) -> bool) {
    let wanted = MetadataRequestTopic::default().with_name(Some(wire_name(topic)));
    let request = MetadataRequest::default()
        .with_topics(Some(vec![wanted]))
        .with_allow_auto_topic_creation(false);
    let (request, is_current, view) = (&request, &is_current, client.view());
    let polls = view.brokers.keys().map(|&node| async move {
        while let Ok(response) = client.call(Target::Node(node), Lane::GENERAL, request).await
            && !is_current(response.topics.first().map_or(0, |topic| topic.partitions.len()))
        {
            sleep(PROPAGATION_POLL).await;
        }
    });
    drop(timeout(PROPAGATION_TIMEOUT, join_all(polls)).await);
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Creation {
    name: String,
    partitions: Option<i32>,
    replication_factor: Option<i16>,
    #[serde(default)]
    configs: BTreeMap<String, String>,
}

#[derive(Debug, Serialize)]
pub(super) struct Created {
    name: String,
    id: String,
    partitions: Option<i32>,
    replication_factor: Option<i16>,
}

pub(super) async fn create(
    call: Call,
    Input(Creation { name, partitions, replication_factor, configs }): Input<Creation>,
) -> Result<Json<Created>, ApiError> {
    check_name(&name)?;
    let topic = NewTopic { name, partitions, replication_factor, configs: without_units(configs)? };
    let client = call.client()?;
    let created = client.create_topic(&topic, false).await?;
    await_propagation(&client, &topic.name, |partitions| partitions > 0).await;
    // The broker reports the numbers only to a caller who may describe the topic's configs.
    Ok(Json(Created {
        name: topic.name,
        id: created.id.to_string(),
        partitions: Some(created.partitions).filter(|count| *count > 0),
        replication_factor: Some(created.replication_factor).filter(|count| *count > 0),
    }))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Growth {
    /// The new total.
    count: i32,
}

pub(super) async fn add_partitions(
    call: Call,
    Segment(name): Segment<String>,
    Input(Growth { count }): Input<Growth>,
) -> Result<Json<Changed>, ApiError> {
    check_name(&name)?;
    let client = call.client()?;
    client.create_partitions(&name, count).await?;
    let count = usize::try_from(count).unwrap_or(0);
    await_propagation(&client, &name, |partitions| partitions >= count).await;
    Ok(Json(Changed { name }))
}

#[derive(Debug, Deserialize)]
pub(super) struct Confirmation {
    confirm: Option<String>,
}

pub(super) async fn delete(
    call: Call,
    Segment(name): Segment<String>,
    Params(query): Params<Confirmation>,
) -> Result<Json<Changed>, ApiError> {
    check_name(&name)?;
    confirm(&name, query.confirm.as_deref())?;
    let client = call.client()?;
    for (_, outcome) in client.delete_topics(std::slice::from_ref(&name)).await? {
        outcome?;
    }
    await_propagation(&client, &name, |partitions| partitions == 0).await;
    Ok(Json(Changed { name }))
}
