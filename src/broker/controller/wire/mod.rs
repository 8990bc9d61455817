//! The encoding of controller requests and responses between nodes.
//!
//! A request starts with an envelope. Its first byte is the envelope's version:
//!
//! | Byte | Followed by |
//! |---|---|
//! | 0 | nothing |
//! | 1 | the request id, 16 bytes |
//! | 2 | a length-delimited protobuf with the id and the requester |
//!
//! Kafka's request follows, from its header on. A response is its API key and version (big-endian
//! `i16` each) and Kafka's response from its header on. Each API uses one version, which all releases
//! of a rolling upgrade know; it is on the wire so that it can be raised. Ottla's own messages have a
//! negative key, version 0, no header and a protobuf body, except for those in `tagged`.
//!
//! The shape guard checks every Kafka message before the codec decodes it.

pub mod former_resignations;
pub(super) mod tagged;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use kafka_protocol::{
    messages::{ApiKey, RequestHeader, ResponseHeader, delete_topics_request::DeleteTopicState},
    protocol::{Decodable, Encodable},
};
use ottla_core::protocol::shape::{ShapeError, check_request, check_response};
use ottla_limits::quota::Enforcement;
use ottla_metadata::RequestId;
use ottla_metadata::records;
use prost::Message as _;
use uuid::Uuid;

use super::{Request, Requester, Response, request::Kind};

const ENVELOPE_EMPTY: u8 = 0;
const ENVELOPE_WITH_ID: u8 = 1;
const ENVELOPE_WITH_REQUESTER: u8 = 2;
/// The version of Ottla's own messages.
const OWN_VERSION: i16 = 0;

/// Bytes that are no request or response of the controller, or one that has no bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The bytes end too early.
    #[error("the controller request is truncated")]
    Truncated,
    /// No such request is known here.
    #[error("this node does not support controller request type {0}: upgrade it")]
    UnknownApi(i16),
    /// The shape is wrong.
    #[error("malformed controller request or response")]
    Shape(#[from] ShapeError),
    /// The codec refuses it.
    #[error("cannot encode or decode a controller request or response")]
    Codec,
}

impl From<prost::DecodeError> for WireError {
    fn from(_: prost::DecodeError) -> Self {
        Self::Codec
    }
}

#[derive(prost::Message)]
struct Envelope {
    #[prost(message, optional, tag = "1")]
    id: Option<records::Uuid>,
    #[prost(string, tag = "2")]
    principal: String,
    #[prost(string, tag = "3")]
    client_id: String,
    #[prost(bool, tag = "4")]
    is_quota_permissive: bool,
}

/// Encodes a request.
///
/// # Errors
/// If the codec cannot express it.
pub fn encode_request(request: &Request, id: Option<RequestId>) -> Result<Bytes, WireError> {
    let mut bytes = BytesMut::new();
    match (request, id) {
        (Request::Forwarded(outer), id) => {
            bytes.put_u8(ENVELOPE_WITH_REQUESTER);
            let envelope = Envelope {
                id: id.map(|id| id.0.into()),
                principal: outer.requester.principal.to_string(),
                client_id: outer.requester.client_id.to_string(),
                is_quota_permissive: outer.requester.enforcement == Enforcement::Permissive,
            };
            envelope.encode_length_delimited(&mut bytes).map_err(|_| WireError::Codec)?;
        }
        (_, Some(RequestId(id))) => {
            bytes.put_u8(ENVELOPE_WITH_ID);
            bytes.put_slice(id.as_bytes());
        }
        (_, None) => bytes.put_u8(ENVELOPE_EMPTY),
    }
    match request.kind() {
        Kind::Kafka(api, version) => RequestHeader::default()
            .with_request_api_key(api as i16)
            .with_request_api_version(version)
            .encode(&mut bytes, api.request_header_version(version))
            .map_err(|_| WireError::Codec)?,
        own @ Kind::Own(_) => put_kind(own, &mut bytes),
    }
    match request.inner() {
        // Before version 6, clients name topics in a field that this version lacks.
        Request::DeleteTopics(body) if !body.topic_names.is_empty() => {
            let mut body = body.clone();
            let names = std::mem::take(&mut body.topic_names).into_iter();
            let states = names.map(|name| DeleteTopicState::default().with_name(Some(name)));
            body.topics.extend(states);
            Request::DeleteTopics(body).encode_body(&mut bytes)?;
        }
        request => request.encode_body(&mut bytes)?,
    }
    Ok(bytes.freeze())
}

/// Decodes a request.
///
/// # Errors
/// See [`WireError`].
pub fn decode_request(mut bytes: Bytes) -> Result<(Request, Option<RequestId>), WireError> {
    let (id, requester) = match bytes.try_get_u8().map_err(|_| WireError::Truncated)? {
        ENVELOPE_EMPTY => (None, None),
        ENVELOPE_WITH_ID => {
            let id = bytes.try_get_u128().map_err(|_| WireError::Truncated)?;
            (Some(Uuid::from_u128(id)), None)
        }
        ENVELOPE_WITH_REQUESTER => {
            let envelope = Envelope::decode_length_delimited(&mut bytes)?;
            let principal = envelope.principal.parse().map_err(|_| WireError::Codec)?;
            let enforcement = if envelope.is_quota_permissive {
                Enforcement::Permissive
            } else {
                Enforcement::Strict
            };
            let requester =
                Requester { principal, client_id: envelope.client_id.into(), enforcement };
            (envelope.id.map(Into::into), Some(requester))
        }
        _ => return Err(WireError::Codec),
    };
    let kind = peek_kind(&bytes)?;
    match kind {
        Kind::Kafka(api, version) => {
            check_request(api, version, &bytes)?;
            RequestHeader::decode(&mut bytes, api.request_header_version(version))
                .map_err(|_| WireError::Codec)?;
        }
        Kind::Own(_) => bytes.advance(4),
    }
    let request = match Request::decode_body(kind, bytes)? {
        Request::AlterPartition(carrier) => tagged::unpack_request(carrier)?,
        request => request,
    };
    let request = requester.into_iter().fold(request, Request::on_behalf_of);
    Ok((request, id.map(RequestId)))
}

/// Encodes a response.
///
/// # Errors
/// If the codec cannot express it.
pub fn encode_response(response: &Response) -> Result<Bytes, WireError> {
    let mut bytes = BytesMut::new();
    put_kind(response.kind(), &mut bytes);
    if let Kind::Kafka(api, version) = response.kind() {
        ResponseHeader::default()
            .encode(&mut bytes, api.response_header_version(version))
            .map_err(|_| WireError::Codec)?;
    }
    response.encode_body(&mut bytes)?;
    Ok(bytes.freeze())
}

/// Decodes the response to `request`.
///
/// # Errors
/// See [`WireError`].
pub fn decode_response(request: &Request, mut bytes: Bytes) -> Result<Response, WireError> {
    let kind = peek_kind(&bytes)?;
    bytes.advance(4);
    if let Kind::Kafka(api, version) = kind {
        check_response(api, version, &bytes)?;
        ResponseHeader::decode(&mut bytes, api.response_header_version(version))
            .map_err(|_| WireError::Codec)?;
    }
    Ok(match Response::decode_body(kind, bytes)? {
        Response::AlterPartition(carrier) => tagged::unpack_response(request, carrier),
        response => response,
    })
}

fn put_kind(kind: Kind, into: &mut BytesMut) {
    let (key, version) = match kind {
        Kind::Kafka(api, version) => (api as i16, version),
        Kind::Own(key) => (key, OWN_VERSION),
    };
    into.put_i16(key);
    into.put_i16(version);
}

/// Reads the key and version at the start of `bytes`.
fn peek_kind(mut bytes: &[u8]) -> Result<Kind, WireError> {
    let key = bytes.try_get_i16().map_err(|_| WireError::Truncated)?;
    let version = bytes.try_get_i16().map_err(|_| WireError::Truncated)?;
    if key < 0 && version == OWN_VERSION {
        return Ok(Kind::Own(key));
    }
    Ok(Kind::Kafka(ApiKey::try_from(key).map_err(|()| WireError::UnknownApi(key))?, version))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::{
        CreateTopicsRequest, CreateTopicsResponse, DeleteTopicsRequest, ElectLeadersRequest,
        create_topics_request::CreatableTopic, create_topics_response::CreatableTopicResult,
    };
    use ottla_core::{
        base::{DirectoryId, TopicId},
        protocol::StrBytes,
        security::Principal,
    };
    use proptest::prelude::*;

    use super::*;
    use crate::{
        DirectoryRoom, ExcludeVoterRequest, ExcludeVoterResponse, ReplicaSizesRequest, TopicSizes,
        request::defaults,
    };

    fn request() -> Request {
        let name = StrBytes::from_static_str("numbers").into();
        let topic = CreatableTopic::default().with_name(name).with_num_partitions(3);
        Request::CreateTopics(CreateTopicsRequest::default().with_topics(vec![topic]))
    }

    #[test]
    fn what_is_sent_is_what_arrives() {
        let named = Some(RequestId(Uuid::from_u128(7)));
        for id in [None, named] {
            let bytes = encode_request(&request(), id).unwrap();
            assert_eq!(decode_request(bytes).unwrap(), (request(), id));
        }
        let own = Request::ExcludeVoter(ExcludeVoterRequest { node_id: 7, excluded: true });
        let bytes = encode_request(&own, named).unwrap();
        assert_eq!(decode_request(bytes).unwrap(), (own.clone(), named));
        let response = Response::ExcludeVoter(ExcludeVoterResponse { error_code: 35 });
        assert_eq!(decode_response(&own, encode_response(&response).unwrap()).unwrap(), response);
        let sizes = TopicSizes {
            topic_id: TopicId(Uuid::from_u128(9)).into(),
            partitions: vec![0, 4],
            bytes: vec![7, 1 << 40],
        };
        let directory_id = DirectoryId(Uuid::from_u128(10)).into();
        let room = DirectoryRoom { directory_id, logs: 3, bytes: 1 << 40 };
        let sizes = ReplicaSizesRequest {
            broker_id: 1,
            broker_epoch: 2,
            topics: vec![sizes],
            directories: vec![room],
        };
        let sizes = Request::ReplicaSizes(sizes);
        let bytes = encode_request(&sizes, None).unwrap();
        assert_eq!(decode_request(bytes).unwrap(), (sizes, None));
        let name = StrBytes::from_static_str("numbers").into();
        let topic = CreatableTopicResult::default().with_name(name).with_num_partitions(3);
        let response = CreateTopicsResponse::default().with_topics(vec![topic]);
        let response = Response::CreateTopics(response);
        let bytes = encode_response(&response).unwrap();
        assert_eq!(decode_response(&request(), bytes).unwrap(), response);
    }

    #[test]
    fn every_kind_of_message_arrives() {
        let all_partitions = ElectLeadersRequest::default().with_topic_partitions(None);
        let null = Request::ElectLeaders(all_partitions);
        assert_eq!(decode_request(encode_request(&null, None).unwrap()).unwrap(), (null, None));
        for (request, response) in defaults() {
            let bytes = encode_request(&request, None).unwrap();
            assert_eq!(decode_request(bytes).unwrap(), (request.clone(), None));
            let bytes = encode_response(&response).unwrap();
            assert_eq!(decode_response(&request, bytes).unwrap(), response);
        }
    }

    #[test]
    fn topics_to_delete_arrive_however_the_client_named_them() {
        let names = vec![StrBytes::from_static_str("a").into()];
        let request = DeleteTopicsRequest::default().with_topic_names(names);
        let bytes = encode_request(&Request::DeleteTopics(request), None).unwrap();
        let Ok((Request::DeleteTopics(arrived), _)) = decode_request(bytes) else {
            panic!("another request");
        };
        assert_eq!(arrived.topics[0].name.as_ref().unwrap().as_str(), "a");
    }

    #[test]
    fn the_requester_arrives_with_the_request() {
        let requester = Requester {
            principal: Principal::user("alice"),
            client_id: "app".into(),
            enforcement: Enforcement::Permissive,
        };
        let forwarded = request().on_behalf_of(requester);
        for id in [None, Some(RequestId(Uuid::from_u128(7)))] {
            let bytes = encode_request(&forwarded, id).unwrap();
            assert_eq!(decode_request(bytes).unwrap(), (forwarded.clone(), id));
        }
    }

    #[test]
    fn a_request_without_a_requester_keeps_the_released_form() {
        let own = Request::ExcludeVoter(ExcludeVoterRequest { node_id: 7, excluded: true });
        let bytes = encode_request(&own, Some(RequestId(Uuid::from_u128(9)))).unwrap();
        assert_eq!(
            bytes,
            [&[1][..], &9_u128.to_be_bytes(), &[0xff, 0xff, 0, 0, 8, 7, 16, 1]].concat()
        );
    }

    #[test]
    fn every_version_has_a_shape() {
        for (request, _) in defaults() {
            let Kind::Kafka(api, version) = &request.kind() else { continue };
            let mut bytes = BytesMut::new();
            bytes.put_i16(*api as i16);
            bytes.put_i16(*version);
            for outcome in
                [check_request(*api, *version, &bytes), check_response(*api, *version, &bytes)]
            {
                assert_ne!(outcome, Err(ShapeError::Unknown), "{api:?}");
            }
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_no_harm(tail in proptest::collection::vec(any::<u8>(), 0..200)) {
            for (request, _) in defaults() {
                let mut bytes = BytesMut::new();
                bytes.put_u8(0);
                put_kind(request.kind(), &mut bytes);
                bytes.put_slice(&tail);
                let bytes = bytes.freeze();
                let _ = decode_request(bytes.clone());
                let _ = decode_response(&request, bytes.slice(1..));
            }
        }
    }
}
