//! Relays an operator's read-only request to a controller-only node, which has no client listener.
//!
//! The request travels as the console's do: over the cluster plane, under the caller's name. Both
//! nodes therefore authorize it.

use std::{fmt, io, net::SocketAddr, sync::OnceLock, time::Duration};

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use kafka_protocol::{
    messages::{RequestHeader, ResponseHeader},
    protocol::{Decodable, Encodable, HeaderVersion, Request},
};
use ottla_core::{
    base::NodeId, protocol::ResponseError, security::CallerIdentity, service::Duplex,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::Semaphore,
    time::{Instant, timeout_at},
};

use crate::pipeline::{error::WireError, request::RequestContext};

const TIMEOUT: Duration = Duration::from_secs(10);
/// The most requests that a node relays concurrently.
const IN_FLIGHT_MAX: usize = 16;
/// The largest relayed request or response.
const MESSAGE_MAX_BYTES: usize = 1 << 20;

/// Opens connections to other nodes on behalf of a client.
pub trait Delegate: fmt::Debug + Send + Sync {
    fn connect(
        &self,
        node: NodeId,
        identity: CallerIdentity,
        address: SocketAddr,
        deadline: Instant,
    ) -> BoxFuture<'_, io::Result<Box<dyn Duplex>>>;
}

#[derive(Debug)]
pub struct Relay {
    /// Empty if the node has no cluster listener.
    delegate: OnceLock<Box<dyn Delegate>>,
    slots: Semaphore,
}

impl Default for Relay {
    fn default() -> Self {
        Self { delegate: OnceLock::new(), slots: Semaphore::new(IN_FLIGHT_MAX) }
    }
}

impl Relay {
    pub fn attach(&self, delegate: Box<dyn Delegate>) {
        drop(self.delegate.set(delegate));
    }
}

/// Whether requests for `node` are relayed.
pub(super) fn is_relayed(context: &RequestContext, node: NodeId) -> bool {
    node != context.node_id() && context.image().is_controller_only(node)
}

/// Returns the response of `node`.
pub(super) async fn call<R: Request>(
    context: &RequestContext,
    node: NodeId,
    request: R,
) -> Result<R::Response, WireError> {
    let (version, deadline) = (context.version.min(R::VERSIONS.max), Instant::now() + TIMEOUT);
    let failed = |cause: io::Error| {
        let message = format!(
            "Cannot relay the request to controller-only node {node}: {cause}. Check the node \
             with 'ottla node list'."
        );
        WireError::new(ResponseError::BrokerNotAvailable, message)
    };
    let request = encode(&request, version).map_err(failed)?;
    let response = timeout_at(deadline, exchange(context, node, request, deadline)).await;
    let response = response.unwrap_or_else(|elapsed| Err(elapsed.into()));
    response.and_then(|response| decode(response, version)).map_err(failed)
}

async fn exchange(
    context: &RequestContext,
    node: NodeId,
    request: Bytes,
    deadline: Instant,
) -> io::Result<Bytes> {
    if context.image().broker(node).is_none_or(|node| node.fenced) {
        return Err(io::Error::other("it is fenced"));
    }
    let (relay, caller) = (&context.relay, &context.caller);
    let delegate = relay.delegate.get().ok_or(io::ErrorKind::NotConnected)?;
    let _slot = relay.slots.acquire().await;
    let mut stream =
        delegate.connect(node, caller.identity.clone(), caller.address, deadline).await?;
    stream.write_u32(bounded(request.len())? as u32).await?;
    stream.write_all(&request).await?;
    let length = bounded(stream.read_u32().await? as usize)?;
    let mut response = vec![0; length];
    stream.read_exact(&mut response).await?;
    // The response is complete, even if the peer has closed the stream.
    let _ = stream.shutdown().await;
    Ok(response.into())
}

fn bounded(length: usize) -> io::Result<usize> {
    if length > MESSAGE_MAX_BYTES {
        return Err(io::Error::other(format!("a message exceeds {MESSAGE_MAX_BYTES} bytes")));
    }
    Ok(length)
}

fn encode<R: Request>(request: &R, version: i16) -> io::Result<Bytes> {
    let header =
        RequestHeader::default().with_request_api_key(R::KEY).with_request_api_version(version);
    let mut bytes = BytesMut::new();
    header.encode(&mut bytes, R::header_version(version)).map_err(io::Error::other)?;
    request.encode(&mut bytes, version).map_err(io::Error::other)?;
    Ok(bytes.freeze())
}

fn decode<T: Decodable + HeaderVersion>(mut bytes: Bytes, version: i16) -> io::Result<T> {
    ResponseHeader::decode(&mut bytes, T::header_version(version)).map_err(io::Error::other)?;
    T::decode(&mut bytes, version).map_err(io::Error::other)
}
