//! Encodes ShareFetch responses without copying records into them, as [`super::fetch_response`] does
//! for Fetch.

use bytes::{BufMut, BytesMut};
use kafka_protocol::{
    messages::{ApiKey, share_fetch_response::PartitionData},
    protocol::{Encodable, StrBytes},
};

use super::{
    api::{EncodeError, put_response_header},
    fetch_response::{Part, RecordSource},
    frame::LENGTH_BYTES,
    generated::ShareFetchResponse,
};
use crate::base::varint;

/// The version that nested structs are encoded in. The crate has no other, and they have not changed.
const NESTED_VERSION: i16 = 1;

/// Encodes a whole frame. `records` has one entry for each partition of `response`, in its order, and
/// replaces the partition's own `records`. The pieces of an entry are sent one after the other.
///
/// # Errors
/// If the response is larger than a frame can be.
pub fn encode<R: RecordSource>(
    version: i16,
    correlation_id: i32,
    response: &ShareFetchResponse,
    records: Vec<Vec<R>>,
) -> Result<Vec<Part<R>>, EncodeError> {
    let codec = || EncodeError::codec(ApiKey::ShareFetch, version);
    let (mut out, mut parts) = (BytesMut::with_capacity(256), Vec::new());
    let mut records = records.into_iter();
    out.put_i32(0);
    put_response_header(&mut out, ApiKey::ShareFetch, version, correlation_id);
    out.put_i32(response.throttle_time_ms);
    put_error(&mut out, response.error_code, response.error_message.as_ref());
    out.put_i32(response.acquisition_lock_timeout_ms);
    put_length(&mut out, response.responses.len());
    for topic in &response.responses {
        out.put_slice(topic.topic_id.as_bytes());
        put_length(&mut out, topic.partitions.len());
        for partition in &topic.partitions {
            let pieces = records.next().unwrap_or_default();
            put_partition(&mut out, &mut parts, partition, pieces).map_err(codec())?;
        }
        out.put_u8(0);
    }
    put_structs(&mut out, &response.node_endpoints).map_err(codec())?;
    out.put_u8(0);
    parts.push(Part::Bytes(out.freeze()));

    let size = |part: &Part<R>| match part {
        Part::Bytes(bytes) => bytes.len(),
        Part::Records(records) => records.size_bytes(),
    };
    let bytes = parts.iter().map(size).sum::<usize>() - LENGTH_BYTES;
    let length = i32::try_from(bytes).map_err(|_| EncodeError::TooLarge { bytes })?;
    if let Some(Part::Bytes(first)) = parts.first_mut() {
        let mut head = BytesMut::from(std::mem::take(first));
        head[..LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
        *first = head.freeze();
    }
    Ok(parts)
}

fn put_partition<R: RecordSource>(
    out: &mut BytesMut,
    parts: &mut Vec<Part<R>>,
    partition: &PartitionData,
    mut pieces: Vec<R>,
) -> anyhow::Result<()> {
    out.put_i32(partition.partition_index);
    put_error(out, partition.error_code, partition.error_message.as_ref());
    put_error(out, partition.acknowledge_error_code, partition.acknowledge_error_message.as_ref());
    partition.current_leader.encode(out, NESTED_VERSION)?;
    pieces.retain(|piece| piece.size_bytes() > 0);
    put_length(out, pieces.iter().map(RecordSource::size_bytes).sum());
    if !pieces.is_empty() {
        parts.push(Part::Bytes(out.split().freeze()));
        parts.extend(pieces.into_iter().map(Part::Records));
    }
    put_structs(out, &partition.acquired_records)?;
    out.put_u8(0);
    Ok(())
}

fn put_error(out: &mut BytesMut, code: i16, message: Option<&StrBytes>) {
    out.put_i16(code);
    let Some(message) = message else { return out.put_u8(0) };
    put_length(out, message.len());
    out.put_slice(message.as_bytes());
}

fn put_structs(out: &mut BytesMut, items: &[impl Encodable]) -> anyhow::Result<()> {
    put_length(out, items.len());
    items.iter().try_for_each(|item| item.encode(out, NESTED_VERSION))
}

/// A length that does not fit makes the frame too large.
fn put_length(out: &mut BytesMut, length: usize) {
    varint::write(out, length as u64 + 1);
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::protocol::{
        api::{Body, encode_response_body},
        messages::share_fetch_response::{
            AcquiredRecords, LeaderIdAndEpoch, NodeEndpoint, ShareFetchableTopicResponse,
        },
    };

    #[test]
    fn the_parts_equal_the_codecs_encoding() {
        let long = Bytes::from(vec![7; 300]);
        let records =
            vec![vec![long.clone(), Bytes::new(), "tail".into()], vec![], vec![long], vec![]];
        let partitions = records.iter().zip(1..).map(|(pieces, index)| {
            let acquired = AcquiredRecords::default().with_last_offset(9).with_delivery_count(2);
            PartitionData::default()
                .with_partition_index(index)
                .with_error_code(6)
                .with_acknowledge_error_code(121)
                .with_acknowledge_error_message(Some("late".into()))
                .with_current_leader(LeaderIdAndEpoch::default().with_leader_epoch(index))
                .with_records(Some(pieces.concat().into()))
                .with_acquired_records(vec![acquired; pieces.len()])
        });
        let partitions: Vec<_> = partitions.collect();
        let topics = partitions.chunks(3).map(|partitions| {
            ShareFetchableTopicResponse::default()
                .with_topic_id(uuid::Uuid::from_u128(5))
                .with_partitions(partitions.to_vec())
        });
        let response = ShareFetchResponse::default()
            .with_throttle_time_ms(3)
            .with_error_message(Some("text".into()))
            .with_acquisition_lock_timeout_ms(30_000)
            .with_responses(topics.collect())
            .with_node_endpoints(vec![NodeEndpoint::default().with_host("host".into())]);
        for version in 1..=2 {
            let parts = encode(version, 42, &response, records.clone()).unwrap();
            let bytes = parts.into_iter().flat_map(|(Part::Bytes(it) | Part::Records(it))| it);
            let body = Body::Generated(response.clone().into());
            let expected = encode_response_body(ApiKey::ShareFetch.into(), version, 42, &body);
            assert_eq!(bytes.collect::<Bytes>(), expected.unwrap());
        }
    }
}
