//! Encodes the outcome of a handler for the connection, with its throttle time, and counts its
//! error codes.

use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::{ResponseError, messages::ResponseKind};
use ottla_access::net::{CloseReason, Origin, Part, RecordSource, Reply, Response};
use ottla_channels::share_leader::Piece;
use ottla_core::protocol::{
    api::{self, Body},
    fetch_response::{self, FetchResponse},
    frame, generated, share_fetch_response,
};
use ottla_limits::{quota::throttle_time_ms, stall::RecordReader};
use ottla_replication::Records;
use tracing::error;

use super::{meter::Meter, request::RequestContext, table};
use crate::{records::fetch::FileRecords, share::delivery::FilePiece};

/// The result of a request, before it is encoded.
pub(crate) enum Outcome {
    Response(ResponseKind),
    /// The response of a handler that uses the generated types.
    Generated(generated::ResponseKind),
    /// A Fetch response, whose records stay in their files.
    Fetch(FetchResponse<Records>),
    /// A ShareFetch response, and the records of each of its partitions.
    ShareFetch(generated::ShareFetchResponse, Vec<Vec<Piece>>),
    /// No response: Produce with `acks=0`.
    Silent,
    Close(CloseReason),
}

impl RequestContext {
    pub(crate) fn reply(&self, mut outcome: Outcome) -> Reply {
        // A fetch that waited may hold records that were written after its session ended.
        if matches!(outcome, Outcome::Fetch(_) | Outcome::ShareFetch(..))
            && self.caller.is_revoked(&self.shared)
        {
            return Reply::Close(CloseReason::NotAuthenticated);
        }
        if let Some(meter) = &self.meter {
            throttle(meter, &mut outcome);
        }
        let Self { key, version, correlation_id, .. } = *self;
        let is_poll = self.is_poll_for_missing_state_topic(&outcome);
        let encode = |body| {
            api::encode_response_body(key, version, correlation_id, &body).map(|frame| {
                let response = without_length(frame);
                if !is_poll {
                    self.error_counts.count_response(key, version, &response);
                }
                response.into()
            })
        };
        let encoded = match outcome {
            Outcome::Response(response) => encode(Body::Codec(response)),
            Outcome::Generated(response) => encode(Body::Generated(response)),
            Outcome::Fetch(response) => {
                self.error_counts.count_fetch(key, &response);
                fetch_response::encode(version, correlation_id, response)
                    .map(|parts| from_parts(parts, FileRecords, Records::reader))
            }
            Outcome::ShareFetch(response, records) => {
                for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
                    self.error_counts.count(Some(key), partition.error_code);
                    self.error_counts.count(Some(key), partition.acknowledge_error_code);
                }
                share_fetch_response::encode(version, correlation_id, &response, records)
                    .map(|parts| from_parts(parts, FilePiece, |piece| piece.records.reader()))
            }
            Outcome::Silent => return Reply::Silent,
            Outcome::Close(reason) => return Reply::Close(reason),
        };
        encoded.map_or_else(
            |error| {
                error!(api = ?key, version, %error, "cannot encode a response");
                Reply::Close(CloseReason::UnencodableResponse)
            },
            Reply::Send,
        )
    }

    /// A service's state topic does not exist until the first write, which is not an error.
    fn is_poll_for_missing_state_topic(&self, outcome: &Outcome) -> bool {
        let (Origin::Service(service), Outcome::Response(ResponseKind::Metadata(response))) =
            (&self.caller.origin, outcome)
        else {
            return false;
        };
        matches!(&response.topics[..], [topic]
            if topic.error_code == ResponseError::UnknownTopicOrPartition.code()
                && topic.name.as_ref().is_some_and(|name| name.as_str() == service.state_topic()))
    }
}

/// Charges what the outcome has cost, and sets its throttle time.
fn throttle(meter: &Meter, outcome: &mut Outcome) {
    let field = match outcome {
        Outcome::Response(response) => table::throttle_time_field(response),
        Outcome::Generated(response) => table::generated_throttle_time_field(response),
        Outcome::Fetch(response) => {
            meter.charge_fetch(response);
            Some(&mut response.throttle_time_ms)
        }
        Outcome::ShareFetch(response, records) => {
            let bytes = |pieces: &Vec<Piece>| pieces.iter().map(|it| it.len_bytes as usize).sum();
            meter.charge_acquired(records.iter().map(bytes));
            Some(&mut response.throttle_time_ms)
        }
        Outcome::Silent | Outcome::Close(_) => None,
    };
    if let Some(from_controller) = field.as_deref() {
        meter.apply_controller_throttle(*from_controller);
    }
    let throttle_ms = throttle_time_ms(meter.finish());
    if let Some(field) = field {
        *field = throttle_ms.max(*field);
    }
}

fn from_parts<R, S: RecordSource>(
    parts: Vec<fetch_response::Part<R>>,
    source: fn(R) -> S,
    reader: fn(&R) -> &Arc<RecordReader>,
) -> Response {
    let mut readers = Vec::new();
    for part in &parts {
        if let fetch_response::Part::Records(records) = part
            && !readers.iter().any(|known| Arc::ptr_eq(known, reader(records)))
        {
            readers.push(Arc::clone(reader(records)));
        }
    }
    let parts = parts.into_iter().enumerate().map(|(index, part)| match part {
        fetch_response::Part::Bytes(bytes) if index == 0 => Part::Bytes(without_length(bytes)),
        fetch_response::Part::Bytes(bytes) => Part::Bytes(bytes),
        fetch_response::Part::Records(records) => Part::Records(Arc::new(source(records))),
    });
    Response::with_readers(parts.collect(), readers)
}

/// Removes the length prefix, which the connection adds.
pub(crate) fn without_length(frame: Bytes) -> Bytes {
    frame.slice(frame::LENGTH_BYTES..)
}
