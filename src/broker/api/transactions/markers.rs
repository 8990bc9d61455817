//! WriteTxnMarkers, with which an operator aborts a hanging transaction (KIP-664).
//!
//! The coordinator sends its own markers over the cluster plane.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use kafka_protocol::messages::{
    TopicName,
    write_txn_markers_response::{
        WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
    },
};
use ottla_channels::txn_channel::TxnChannel;
use ottla_core::{
    base::{ProducerEpoch, ProducerId},
    protocol::{
        ResponseError,
        batch::Marker,
        generated::{
            WriteTxnMarkersRequest, WriteTxnMarkersResponse,
            write_txn_markers_request::WritableTxnMarker,
        },
    },
};
use tokio::time::Instant;

use crate::pipeline::{reject::Reject, request::RequestContext};

/// After this time, the remaining markers of a request are not written.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The partitions that are written concurrently.
const MAX_CONCURRENT_WRITES: usize = 1_000;

/// Error codes by topic and partition.
type Codes = BTreeMap<TopicName, BTreeMap<i32, i16>>;

/// Writes the markers in order. The response has one result per producer and partition.
pub(crate) async fn write_txn_markers(
    context: &RequestContext,
    request: WriteTxnMarkersRequest,
) -> WriteTxnMarkersResponse {
    let channel = match context.transactions() {
        Ok(channel) => channel,
        Err(error) => return request.reject(context.version, &error),
    };
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    let mut producers = BTreeMap::<i64, Codes>::new();
    for entry in &request.markers {
        let marker = marker_of(entry);
        let mut targets = Vec::new();
        for topic in &entry.topics {
            targets.extend(topic.partition_indexes.iter().map(|index| (&topic.name, *index)));
        }
        for chunk in targets.chunks(MAX_CONCURRENT_WRITES) {
            let mut writes = Vec::with_capacity(chunk.len());
            for &(topic, index) in chunk {
                writes.push(write(channel, topic, index, marker, deadline));
            }
            let results = join_all(writes).await;
            let codes = producers.entry(entry.producer_id.0).or_default();
            for (&(topic, index), result) in chunk.iter().zip(results) {
                let code = result.err().map_or(0, |error| error.code());
                codes.entry(topic.clone()).or_default().insert(index, code);
            }
        }
    }
    WriteTxnMarkersResponse::default().with_markers(producers.into_iter().map(result).collect())
}

fn marker_of(entry: &WritableTxnMarker) -> Marker {
    Marker {
        producer_id: ProducerId(entry.producer_id.0),
        producer_epoch: ProducerEpoch(entry.producer_epoch),
        committed: entry.transaction_result,
        coordinator_epoch: entry.coordinator_epoch,
        transaction_version: entry.transaction_version,
    }
}

async fn write(
    channel: &TxnChannel,
    topic: &str,
    index: i32,
    marker: Marker,
    deadline: Instant,
) -> Result<(), ResponseError> {
    if marker.producer_id.0 < 0 || marker.producer_epoch.0 < 0 {
        // Differs from Kafka, which returns UNKNOWN_SERVER_ERROR.
        return Err(ResponseError::InvalidRequest);
    }
    if Instant::now() >= deadline {
        return Err(ResponseError::RequestTimedOut);
    }
    channel.write_marker(topic, index, marker).await
}

fn result((producer_id, codes): (i64, Codes)) -> WritableTxnMarkerResult {
    let topics = codes.into_iter().map(|(name, codes)| {
        let partitions = codes.into_iter().map(|(index, code)| {
            let result = WritableTxnMarkerPartitionResult::default();
            result.with_partition_index(index).with_error_code(code)
        });
        let result = WritableTxnMarkerTopicResult::default();
        result.with_name(name).with_partitions(partitions.collect())
    });
    let result = WritableTxnMarkerResult::default();
    result.with_producer_id(producer_id.into()).with_topics(topics.collect())
}
