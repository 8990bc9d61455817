//! Raw Kafka requests over a TCP connection, for tests that choose the exact bytes or version.

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::{
    messages::{RequestHeader, ResponseHeader},
    protocol::{Decodable, Encodable, HeaderVersion, Request},
};
use ottla_client::Stream;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::timeout,
};

use super::LONG;

/// Encodes a request with its header and length prefix.
pub(crate) fn frame<R: Request>(request: &R, version: i16) -> Vec<u8> {
    let mut body = BytesMut::new();
    RequestHeader::default()
        .with_request_api_key(R::KEY)
        .with_request_api_version(version)
        .with_correlation_id(1)
        .encode(&mut body, R::header_version(version))
        .unwrap();
    request.encode(&mut body, version).unwrap();
    let mut framed = Vec::new();
    framed.put_u32(u32::try_from(body.len()).unwrap());
    framed.extend_from_slice(&body);
    framed
}

/// Sends a request and waits for its response.
pub(crate) async fn call<R: Request>(
    stream: &mut impl Stream,
    request: &R,
    version: i16,
) -> R::Response {
    stream.write_all(&frame(request, version)).await.unwrap();
    stream.flush().await.unwrap();
    let mut bytes = receive(stream).await.expect("the connection was closed");
    let header = R::Response::header_version(version);
    ResponseHeader::decode(&mut bytes, header).unwrap();
    R::Response::decode(&mut bytes, version).unwrap()
}

/// The next response, or `None` if the node closed the connection.
pub(crate) async fn receive(stream: &mut impl Stream) -> Option<Bytes> {
    let read = async {
        let length = stream.read_u32().await.ok()?;
        let mut bytes = vec![0; length as usize];
        stream.read_exact(&mut bytes).await.ok()?;
        Some(Bytes::from(bytes))
    };
    timeout(LONG, read).await.expect("the node neither responded nor closed the connection")
}
