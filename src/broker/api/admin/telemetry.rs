//! GetTelemetrySubscriptions and PushTelemetry (KIP-714). As in Kafka, they need no ACL.
//!
//! Differs from Kafka: both are always advertised, because the node needs no plugin to export the
//! metrics. A client that found them missing would never learn of a later subscription.

use kafka_protocol::messages::{
    GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse, PushTelemetryRequest,
    PushTelemetryResponse,
};
use ottla_observability::telemetry::Client;

use crate::pipeline::request::RequestContext;

/// GetTelemetrySubscriptions 0.
pub(crate) async fn get_subscriptions(
    context: &RequestContext,
    request: GetTelemetrySubscriptionsRequest,
) -> GetTelemetrySubscriptionsResponse {
    let (image, id) = (context.image(), request.client_instance_id);
    context.telemetry.subscribe(&image, client(context), id).unwrap_or_else(|error| {
        GetTelemetrySubscriptionsResponse::default().with_error_code(error.code())
    })
}

/// PushTelemetry 0.
pub(crate) async fn push(
    context: &RequestContext,
    request: PushTelemetryRequest,
) -> PushTelemetryResponse {
    let result = context.telemetry.push(&context.image(), client(context), request).await;
    PushTelemetryResponse::default().with_error_code(result.err().map_or(0, |error| error.code()))
}

fn client(context: &RequestContext) -> Client<'_> {
    Client {
        principal: &context.caller.principal,
        id: &context.client_id,
        address: context.caller.address,
        software: &context.caller.software,
    }
}
