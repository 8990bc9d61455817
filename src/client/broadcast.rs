//! Sends one request to every broker.
//!
//! A broker that hangs must not hold the caller for a whole request timeout, because the controller
//! fences it much sooner, and other brokers then take over its state.

use std::time::Duration;

use futures::future::try_join_all;
use kafka_protocol::protocol::Request;
use tokio::time::{sleep, timeout};

use crate::{
    cluster::{Client, Lane, Target},
    error::ClientError,
};

/// How often the metadata is requested while a broker has not responded.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The response of each of `nodes`, in their order. Makes one attempt, which fails with a retriable
/// error if the metadata stops listing one of them.
pub(crate) async fn broadcast<R: Request>(
    client: &Client,
    nodes: &[i32],
    request: &R,
) -> Result<Vec<R::Response>, ClientError> {
    let calls = nodes.iter().map(|node| client.call(Target::Node(*node), Lane::GENERAL, request));
    let responses = try_join_all(calls.collect::<Vec<_>>());
    tokio::select! {
        biased;
        responses = responses => responses,
        node = first_unlisted(client, nodes) => Err(ClientError::UnknownBroker { node }),
    }
}

async fn first_unlisted(client: &Client, nodes: &[i32]) -> i32 {
    loop {
        sleep(CHECK_INTERVAL).await;
        // This request can reach the hung broker too. The next one then starts with another.
        if !matches!(timeout(CHECK_INTERVAL, client.refresh(&[], false)).await, Ok(Ok(()))) {
            client.invalidate();
        }
        let view = client.view();
        if let Some(node) = nodes.iter().find(|node| !view.brokers.contains_key(node)) {
            return *node;
        }
    }
}
