//! The streams of services on the cluster plane.
//!
//! Each starts with a [`Header`] frame. A connection then carries the Kafka protocol. A call carries
//! one request frame and one response frame, and ends without a response if the service does not run
//! on the node.
//!
//! The receiver trusts the header, because only nodes of the cluster can open a stream.

use std::{io, net::SocketAddr, sync::Weak, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use ottla_api::Delegate;
use ottla_core::{
    base::NodeId,
    http::Caller,
    security::{CallerIdentity, acl::Groups},
    service::{Actor, Duplex, HostError, ServiceName},
};
use ottla_transport::{OpenError, Stream, StreamClass, StreamError, Transport};
use prost::Message as _;
use tokio::time::{Instant, timeout};

use super::Services;

const HEADER_MAX_BYTES: usize = 64 << 10;
/// The largest request or response of a call.
const CALL_MAX_BYTES: usize = 16 << 20;
/// How long the transfer of a header, a request or a response may take.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, PartialEq, prost::Message)]
struct Header {
    #[prost(string, tag = "1")]
    service: String,
    /// Absent if the service acts for itself.
    #[prost(message, optional, tag = "2")]
    caller: Option<WireCaller>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireCaller {
    #[prost(string, tag = "1")]
    principal: String,
    #[prost(string, tag = "2")]
    address: String,
    #[prost(string, repeated, tag = "3")]
    groups: Vec<String>,
    #[prost(bool, tag = "4")]
    is_masked: bool,
}

fn encode_header(service: ServiceName, actor: &Actor) -> Bytes {
    let caller = match actor {
        Actor::Service => None,
        Actor::Caller(Caller {
            identity: CallerIdentity { principal, groups, is_masked },
            address,
        }) => Some(WireCaller {
            principal: principal.to_string(),
            address: address.to_string(),
            groups: groups.names(),
            is_masked: *is_masked,
        }),
    };
    Header { service: service.as_str().to_owned(), caller }.encode_to_vec().into()
}

fn decode_header(frame: Bytes) -> Option<(ServiceName, Actor)> {
    let header = Header::decode(frame).ok()?;
    let service = ServiceName::ALL.into_iter().find(|one| one.as_str() == header.service)?;
    let Some(WireCaller { principal, address, groups, is_masked }) = header.caller else {
        return Some((service, Actor::Service));
    };
    let (principal, groups) = (principal.parse().ok()?, Groups::new(groups).ok()?);
    let identity = CallerIdentity { principal, groups, is_masked };
    let caller = Caller { identity, address: address.parse().ok()? };
    Some((service, Actor::Caller(caller)))
}

/// The streams that one service opens.
#[derive(Debug)]
pub(super) struct Dialer {
    pub(super) service: ServiceName,
    pub(super) transport: Transport,
}

impl Dialer {
    pub(super) async fn open(
        &self,
        node: NodeId,
        class: StreamClass,
        actor: &Actor,
        deadline: Instant,
    ) -> Result<Stream, OpenError> {
        let mut stream = self.transport.open(node, class, deadline).await?;
        stream.sender.write_frame(&mut [encode_header(self.service, actor)]).await?;
        Ok(stream)
    }

    /// The caller enforces `deadline`.
    pub(super) async fn call(
        &self,
        node: NodeId,
        request: Bytes,
        deadline: Instant,
    ) -> Result<Bytes, HostError> {
        let exchange = async {
            let class = StreamClass::ServiceCall;
            let mut stream = self.open(node, class, &Actor::Service, deadline).await?;
            stream.sender.write_frame(&mut [request]).await?;
            stream.sender.finish();
            Ok::<_, OpenError>(stream.receiver.read_frame(CALL_MAX_BYTES).await?)
        };
        exchange.await.map_err(|_| HostError::NoResponse(node))?.ok_or(HostError::NotServed(node))
    }
}

impl Delegate for Dialer {
    fn connect(
        &self,
        node: NodeId,
        identity: CallerIdentity,
        address: SocketAddr,
        deadline: Instant,
    ) -> BoxFuture<'_, io::Result<Box<dyn Duplex>>> {
        Box::pin(async move {
            let actor = Actor::Caller(Caller { identity, address });
            let opened = self.open(node, StreamClass::ServiceConnection, &actor, deadline).await;
            let stream: Box<dyn Duplex> =
                Box::new(opened.map_err(io::Error::other)?.into_byte_stream(()));
            Ok(stream)
        })
    }
}

/// Serves a peer's stream. If it is malformed or the node has stopped, the peer sees it cancelled.
pub(super) async fn accept(services: Weak<Services>, class: StreamClass, mut stream: Stream) {
    let header = read_frame(&mut stream, HEADER_MAX_BYTES).await.and_then(decode_header);
    let Some((name, actor)) = header else { return };
    if class == StreamClass::ServiceCall {
        let _ = serve_call(&services, name, stream).await;
        return;
    }
    let stream = stream.into_byte_stream(());
    let connection = services.upgrade().map(|services| services.serve(name, actor, stream));
    if let Some(connection) = connection {
        connection.await;
    }
}

async fn serve_call(
    services: &Weak<Services>,
    name: ServiceName,
    mut stream: Stream,
) -> Result<(), StreamError> {
    let request = read_frame(&mut stream, CALL_MAX_BYTES).await.ok_or(StreamError::Truncated)?;
    let service = services.upgrade().and_then(|all| all.running.lock().get(&name).cloned());
    if let Some(service) = service {
        let mut response = [service.handle_call(request).await];
        let written = timeout(TRANSFER_TIMEOUT, stream.sender.write_frame(&mut response)).await;
        written.map_err(|_| StreamError::Busy)??;
    }
    stream.sender.finish();
    Ok(())
}

async fn read_frame(stream: &mut Stream, max_bytes: usize) -> Option<Bytes> {
    timeout(TRANSFER_TIMEOUT, stream.receiver.read_frame(max_bytes)).await.ok()?.ok()?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_callers_groups_and_mark_reach_the_other_node() {
        let groups = Groups::new(["/eng/pay", "b"]).unwrap();
        let identity = CallerIdentity { groups, is_masked: true, ..CallerIdentity::user("a") };
        let actor = Actor::Caller(Caller { identity, address: "[::1]:5".parse().unwrap() });
        let decoded = decode_header(encode_header(ServiceName::Console, &actor));
        assert_eq!(decoded, Some((ServiceName::Console, actor)));
    }

    #[test]
    fn a_malformed_caller_never_becomes_the_service() {
        let service = ServiceName::Registry;
        let caller =
            Caller { identity: CallerIdentity::user("a"), address: "[::1]:5".parse().unwrap() };
        for actor in [Actor::Service, Actor::Caller(caller)] {
            assert_eq!(decode_header(encode_header(service, &actor)), Some((service, actor)));
        }
        let header = Header { service: "registry".into(), caller: Some(WireCaller::default()) };
        assert_eq!(decode_header(header.encode_to_vec().into()), None);
        assert_eq!(decode_header(Bytes::new()), None);
    }
}
