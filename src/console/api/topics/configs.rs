//! The configs of a topic, with each key's definition.

use std::time::Duration;

use axum::Json;
use ottla_client::Resource;
use ottla_core::config::{Scope, definitions};
use serde::Serialize;
use tokio::time::timeout;

use super::{changes::Changed, metadata::check_name};
use crate::{
    ApiError,
    api::configs::{Changes, Config, Configs, Key},
    call::{Call, Input, Segment},
};

const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Serialize)]
pub(super) struct Keys {
    keys: Vec<Key>,
}

pub(super) async fn keys(_: Call) -> Result<Json<Keys>, ApiError> {
    let listed = definitions(Scope::Topic).filter(|definition| !definition.internal);
    Ok(Json(Keys { keys: listed.map(Key::new).collect() }))
}

pub(super) async fn list(
    call: Call,
    Segment(topic): Segment<String>,
) -> Result<Json<Configs>, ApiError> {
    check_name(&topic)?;
    let (client, resource) = (call.client()?, Resource::Topic(topic));
    let Ok(entries) = timeout(TIMEOUT, client.describe_configs(&resource, None, true)).await else {
        // The next request goes to another broker.
        client.invalidate();
        return Err(ApiError::unavailable("no broker returned the configs in time: try again"));
    };
    Ok(Json(Configs::new(entries?.into_iter().map(|entry| Config::new(Scope::Topic, entry)))))
}

pub(super) async fn change(
    call: Call,
    Segment(name): Segment<String>,
    Input(changes): Input<Changes>,
) -> Result<Json<Changed>, ApiError> {
    check_name(&name)?;
    let changes = changes.checked(Scope::Topic, &name)?;
    call.client()?.alter_configs(&Resource::Topic(name.clone()), &changes, false).await?;
    Ok(Json(Changed { name }))
}
