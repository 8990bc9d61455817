//! Lists the client connections of all brokers.

use axum::Json;
use ottla_client::ClientError;
use ottla_core::protocol::connections::{Listing, Query};

use crate::{
    ApiError,
    call::{Call, Params},
};

pub(super) async fn list(
    call: Call,
    Params(query): Params<Query>,
) -> Result<Json<Listing>, ApiError> {
    query.validate().map_err(ApiError::bad_request)?;
    let client = call.new_client()?;
    match client.list_connections(&query).await {
        Err(error @ ClientError::UnknownBroker { .. }) => Err(ApiError::not_found(error)),
        listing => Ok(Json(listing?)),
    }
}
