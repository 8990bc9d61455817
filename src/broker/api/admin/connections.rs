//! Authorizes and serves the requests of [`ottla_core::protocol::connections`].
//!
//! A listing needs Describe on the cluster, as the list of users does.

use ottla_access::net::Origin;
use ottla_core::{
    base::run_blocking_inline,
    protocol::{
        ResponseError,
        connections::{Connection, MissingNode, Query},
    },
};
use tokio::time::Instant;

use super::command;
use crate::pipeline::{connections::OpenConnection, error::WireError, request::RequestContext};

const REQUEST_MAX_BYTES: usize = 32 << 10;
/// A node with more connections moves its other tasks off the thread that lists them.
const INLINE_MAX: usize = 1_000;

/// Serves the tagged field of a DescribeQuorum request, and returns the result as JSON.
pub(super) fn list(context: &RequestContext, field: &[u8]) -> Result<Vec<u8>, WireError> {
    let query: Query = command::decode(context, field, REQUEST_MAX_BYTES)?;
    query
        .validate()
        .map_err(|error| WireError::new(ResponseError::InvalidRequest, error.to_string()))?;
    let (open, node, now) = (context.connections.all(), context.node_id().wire(), Instant::now());
    let list = || {
        let clients = open.iter().filter(|it| it.origin == Origin::Client);
        let mut listing = query.select(clients.map(|it| describe(it, node, now)));
        if query.node.is_none() {
            listing.missing_nodes = without_listener(context);
        }
        command::encode(&listing)
    };
    if open.len() > INLINE_MAX { run_blocking_inline(list) } else { list() }
}

/// The brokers that the caller does not know of, because they lack its listener.
fn without_listener(context: &RequestContext) -> Vec<MissingNode> {
    let (image, listener) = (context.image(), context.listener());
    let mut nodes = Vec::new();
    for broker in image.brokers().filter(|broker| broker.endpoint(listener).is_none()) {
        let reason = format!("it lacks the listener {listener}; connect to another listener");
        nodes.push(MissingNode { node: broker.id.wire(), reason });
    }
    nodes
}

fn describe(open: &OpenConnection, node: i32, now: Instant) -> Connection {
    let sample = open.activity.sample(now);
    let mut row = Connection::new(node, open.socket.listener.to_string(), open.socket.peer);
    row.user = open.principal.lock().as_ref().map(ToString::to_string);
    row.client_id = open.client_id.lock().to_string();
    [row.software_name, row.software_version] = open.software.name_and_version().map(str::to_owned);
    row.age_ms = sample.age.as_millis() as u64;
    row.idle_ms = sample.idle.as_millis() as u64;
    row.requests = sample.requests;
    row.received_bytes = sample.received_bytes;
    row.sent_bytes = sample.sent_bytes;
    row
}
