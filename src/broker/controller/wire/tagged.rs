//! The requests that travel as a tagged field of an AlterPartition request without topics.
//!
//! That is how release 0.5.0 sends and reads them, so a rolling upgrade from it needs these bytes.
//! Their responses are AlterPartition responses, which only the request tells apart.

use kafka_protocol::{
    ResponseError,
    messages::{AlterPartitionRequest, AlterPartitionResponse, BrokerId},
};
use ottla_core::{
    base::{BrokerEpoch, NodeId},
    protocol::tags,
};
use ottla_metadata::{LogReports, RemoteRequest, restore::RestoreRequest};
use prost::Message;

use super::WireError;
use crate::{LogReportsRequest, Refusal, Request, Response, RestoreStep};

/// A request or response that is sent as AlterPartition's.
pub(crate) trait Tagged {
    type Carrier;

    fn to_carrier(&self) -> Self::Carrier;
}

impl Tagged for LogReportsRequest {
    type Carrier = AlterPartitionRequest;

    fn to_carrier(&self) -> AlterPartitionRequest {
        with_sender(carrier(tags::LOG_REPORTS, &self.reports), self.node, self.epoch)
    }
}

impl Tagged for RemoteRequest {
    type Carrier = AlterPartitionRequest;

    fn to_carrier(&self) -> AlterPartitionRequest {
        carrier(tags::TIERING_REQUEST, self)
    }
}

impl Tagged for RestoreStep {
    type Carrier = AlterPartitionRequest;

    fn to_carrier(&self) -> AlterPartitionRequest {
        let mut message = RestoreRequest::default();
        match self {
            Self::Create { topic, validate_only } => {
                (message.create, message.validate_only) = (Some(topic.clone()), *validate_only);
            }
            Self::AcceptLoss { topic, validate_only } => {
                message.accept_loss = Some((*topic).into());
                message.validate_only = *validate_only;
            }
            Self::Installed { node, epoch, partitions } => {
                message.installed = partitions.iter().copied().map(Into::into).collect();
                return with_sender(carrier(tags::RESTORE_REQUEST, &message), *node, *epoch);
            }
        }
        carrier(tags::RESTORE_REQUEST, &message)
    }
}

impl Tagged for Result<(), ResponseError> {
    type Carrier = AlterPartitionResponse;

    fn to_carrier(&self) -> AlterPartitionResponse {
        AlterPartitionResponse::default()
            .with_error_code(self.err().map_or(0, |error| error.code()))
    }
}

impl Tagged for Result<(), Refusal> {
    type Carrier = AlterPartitionResponse;

    fn to_carrier(&self) -> AlterPartitionResponse {
        let response = AlterPartitionResponse::default();
        let Err(Refusal { error, message }) = self else { return response };
        response
            .with_error_code(error.code())
            .with_unknown_tagged_field(tags::RESTORE_REQUEST, message.clone().into())
    }
}

/// The request in a tagged field of `carrier`, or else the ISR change that `carrier` is itself.
pub(super) fn unpack_request(carrier: AlterPartitionRequest) -> Result<Request, WireError> {
    let field = |tag: i32| carrier.unknown_tagged_fields.get(&tag).cloned();
    if let Some(bytes) = field(tags::LOG_REPORTS) {
        let ((node, epoch), reports) = (sender(&carrier)?, LogReports::decode(bytes)?);
        Ok(Request::LogReports(LogReportsRequest { node, epoch, reports }))
    } else if let Some(bytes) = field(tags::TIERING_REQUEST) {
        Ok(Request::Remote(RemoteRequest::decode(bytes)?))
    } else if let Some(bytes) = field(tags::RESTORE_REQUEST) {
        Ok(Request::Restore(restore_step(RestoreRequest::decode(bytes)?, &carrier)?))
    } else {
        Ok(Request::AlterPartition(carrier))
    }
}

/// The response to `request` that was sent as `carrier`.
pub(super) fn unpack_response(request: &Request, carrier: AlterPartitionResponse) -> Response {
    let result = ResponseError::try_from_code(carrier.error_code).map_or(Ok(()), Err);
    match request.inner() {
        Request::LogReports(_) => Response::LogReports(result),
        Request::Remote(_) => Response::Remote(result),
        Request::Restore(_) => {
            let message = carrier.unknown_tagged_fields.get(&tags::RESTORE_REQUEST);
            let message = message.map(|bytes| String::from_utf8_lossy(bytes)).unwrap_or_default();
            Response::Restore(result.map_err(|error| Refusal::new(error, message)))
        }
        _ => Response::AlterPartition(carrier),
    }
}

fn restore_step(
    message: RestoreRequest,
    carrier: &AlterPartitionRequest,
) -> Result<RestoreStep, WireError> {
    let RestoreRequest { installed, create, accept_loss, validate_only } = message;
    if let Some(topic) = create {
        return Ok(RestoreStep::Create { topic, validate_only });
    }
    if let Some(topic) = accept_loss {
        return Ok(RestoreStep::AcceptLoss { topic: topic.into(), validate_only });
    }
    let (node, epoch) = sender(carrier)?;
    let partitions = installed.into_iter().map(Into::into).collect();
    Ok(RestoreStep::Installed { node, epoch, partitions })
}

fn carrier(tag: i32, message: &impl Message) -> AlterPartitionRequest {
    AlterPartitionRequest::default().with_unknown_tagged_field(tag, message.encode_to_vec().into())
}

fn with_sender(
    carrier: AlterPartitionRequest,
    node: NodeId,
    epoch: BrokerEpoch,
) -> AlterPartitionRequest {
    carrier.with_broker_id(BrokerId(node.wire())).with_broker_epoch(epoch.0)
}

fn sender(carrier: &AlterPartitionRequest) -> Result<(NodeId, BrokerEpoch), WireError> {
    let node = u32::try_from(carrier.broker_id.0).map_err(|_| WireError::Codec)?;
    Ok((NodeId(node), BrokerEpoch(carrier.broker_epoch)))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ottla_core::base::{PartitionIndex, TopicId, TopicPartition};
    use ottla_metadata::restore::RestoredTopic;
    use uuid::Uuid;

    use super::*;
    use crate::wire::{decode_request, decode_response, encode_request, encode_response};

    const TOPIC: TopicId = TopicId(Uuid::from_u128(7));
    const PARTITION: TopicPartition = TopicPartition { topic: TOPIC, partition: PartitionIndex(1) };
    const TOPIC_HEX: &str = "09 110700000000000000";
    /// The envelope, and the header of AlterPartition version 3.
    const REQUEST: &str = "00 0038 0003 00000000 0000 00";
    /// The key and version, the header, and the throttle time.
    const RESPONSE: &str = "0038 0003 00000000 00 00000000";
    /// The broker's ID and epoch, no topics, and the count of one tagged field.
    const BROKER_2: &str = "00000002 0000000000000009 01 01";
    const NO_BROKER: &str = "00000000 ffffffffffffffff 01 01";

    fn hex(text: &str) -> Bytes {
        let digits = text.replace(' ', "");
        let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
        (0..digits.len()).step_by(2).map(byte).collect()
    }

    fn log_reports() -> Request {
        let resignations = vec![PARTITION.into()];
        let reports = LogReports { resignations, keeps_majority: true, ..LogReports::default() };
        Request::LogReports(LogReportsRequest { node: NodeId(2), epoch: BrokerEpoch(9), reports })
    }

    fn heartbeat() -> Request {
        Request::Remote(RemoteRequest::heartbeat(3, 5))
    }

    fn accept_loss() -> Request {
        Request::Restore(RestoreStep::AcceptLoss { topic: TOPIC, validate_only: true })
    }

    #[test]
    fn requests_have_the_bytes_of_release_0_5() {
        let (node, epoch, partitions) = (NodeId(2), BrokerEpoch(9), vec![PARTITION]);
        let installed = Request::Restore(RestoreStep::Installed { node, epoch, partitions });
        let (name, id) = ("t".to_owned(), TOPIC.into());
        let topic = RestoredTopic { name, id, partitions: 2, ..RestoredTopic::default() };
        let create = Request::Restore(RestoreStep::Create { topic, validate_only: false });
        let cases = [
            (log_reports(), format!("{BROKER_2} 904e 11 120d 0a{TOPIC_HEX} 1001 2001")),
            (heartbeat(), format!("{NO_BROKER} 914e 06 a80105 b00103")),
            (installed, format!("{BROKER_2} 9a4e 0f 0a0d 0a{TOPIC_HEX} 1001")),
            (create, format!("{NO_BROKER} 9a4e 12 1210 0a0174 12{TOPIC_HEX} 2002")),
            (accept_loss(), format!("{NO_BROKER} 9a4e 0d 1a{TOPIC_HEX} 2001")),
        ];
        for (request, body) in cases {
            let bytes = hex(&format!("{REQUEST} {body}"));
            assert_eq!(encode_request(&request, None).unwrap(), bytes, "{request:?}");
            assert_eq!(decode_request(bytes).unwrap(), (request, None));
        }
    }

    #[test]
    fn responses_have_the_bytes_of_release_0_5() {
        let (stale, lost) = (ResponseError::StaleBrokerEpoch, ResponseError::InvalidUpdateVersion);
        let exists = Refusal::new(ResponseError::TopicAlreadyExists, "no");
        let cases = [
            (log_reports(), Response::LogReports(Ok(())), "0000 01 00"),
            (log_reports(), Response::LogReports(Err(stale)), "004d 01 00"),
            (heartbeat(), Response::Remote(Ok(())), "0000 01 00"),
            (heartbeat(), Response::Remote(Err(lost)), "005f 01 00"),
            (accept_loss(), Response::Restore(Ok(())), "0000 01 00"),
            (accept_loss(), Response::Restore(Err(exists)), "0024 01 01 9a4e 02 6e6f"),
        ];
        for (request, response, body) in cases {
            let bytes = hex(&format!("{RESPONSE} {body}"));
            assert_eq!(encode_response(&response).unwrap(), bytes, "{response:?}");
            assert_eq!(decode_response(&request, bytes).unwrap(), response);
        }
    }

    #[test]
    fn a_malformed_field_is_not_taken_for_an_isr_change() {
        // A varint without its last byte.
        let with_tag = |tag| {
            let field = Bytes::from_static(b"\x80");
            unpack_request(AlterPartitionRequest::default().with_unknown_tagged_field(tag, field))
        };
        for tag in [tags::LOG_REPORTS, tags::TIERING_REQUEST, tags::RESTORE_REQUEST] {
            assert_eq!(with_tag(tag), Err(WireError::Codec));
        }
        assert!(matches!(with_tag(99), Ok(Request::AlterPartition(_))));
    }
}
