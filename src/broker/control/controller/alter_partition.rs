//! Decodes what an AlterPartition request is for.
//!
//! The released [`Request`](super::Request) enum cannot gain a variant, so three of Ottla's own
//! requests travel as private tagged fields of an AlterPartition request without topics.

use kafka_protocol::messages::AlterPartitionRequest;
use ottla_core::protocol::tags;
use prost::{DecodeError, Message as _};

use crate::control::metadata::{LogReports, RemoteRequest, restore::RestoreRequest};

/// The purpose of an AlterPartition request.
///
/// A field that cannot be decoded keeps its variant, because each has its own error response.
pub(super) enum Purpose {
    /// Kafka's own: a leader changes the ISRs of the request's partitions.
    ChangeIsr,
    ReportLogs(Result<LogReports, DecodeError>),
    Tiering(Result<RemoteRequest, DecodeError>),
    Restore(Result<RestoreRequest, DecodeError>),
}

impl Purpose {
    /// No node sets more than one of the fields. Of several, the lowest tag counts.
    pub(super) fn decode(request: &AlterPartitionRequest) -> Self {
        let field = |tag: i32| request.unknown_tagged_fields.get(&tag).cloned();
        if let Some(bytes) = field(tags::LOG_REPORTS) {
            Self::ReportLogs(LogReports::decode(bytes))
        } else if let Some(bytes) = field(tags::TIERING_REQUEST) {
            Self::Tiering(RemoteRequest::decode(bytes))
        } else if let Some(bytes) = field(tags::RESTORE_REQUEST) {
            Self::Restore(RestoreRequest::decode(bytes))
        } else {
            Self::ChangeIsr
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn purpose(tag: i32, field: &'static [u8]) -> Purpose {
        let request = AlterPartitionRequest::default();
        Purpose::decode(&request.with_unknown_tagged_field(tag, Bytes::from_static(field)))
    }

    #[test]
    fn the_tag_selects_the_purpose() {
        assert!(matches!(purpose(tags::LOG_REPORTS, b""), Purpose::ReportLogs(Ok(_))));
        assert!(matches!(purpose(tags::TIERING_REQUEST, b""), Purpose::Tiering(Ok(_))));
        assert!(matches!(purpose(tags::RESTORE_REQUEST, b""), Purpose::Restore(Ok(_))));
        assert!(matches!(purpose(99, b""), Purpose::ChangeIsr));
    }

    #[test]
    fn a_malformed_field_is_not_taken_for_an_isr_change() {
        // A varint without its last byte.
        let field = b"\x80";
        assert!(matches!(purpose(tags::LOG_REPORTS, field), Purpose::ReportLogs(Err(_))));
        assert!(matches!(purpose(tags::TIERING_REQUEST, field), Purpose::Tiering(Err(_))));
        assert!(matches!(purpose(tags::RESTORE_REQUEST, field), Purpose::Restore(Err(_))));
    }
}
