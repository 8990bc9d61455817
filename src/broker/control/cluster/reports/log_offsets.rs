//! Requests the log start offset and high watermark of a peer's replicas, for the lag metric.
//!
//! Unlike the calls in `replicas`, this works at every metadata level: an older node rejects the
//! request as unknown, and the caller tries another replica.

use std::ops::Range;

use tokio::time::Instant;
use tracing::debug;

use crate::{
    base::{NodeId, Offset, TopicPartition},
    cluster::{
        Cluster,
        partition_message::partition_message,
        wire::{Answer, Ask},
    },
};

/// The most partitions in one request: about 250 KiB.
const PARTITIONS_MAX: usize = 10_000;

/// Returns the offsets of a local replica if it is in sync. It must not hold the cluster.
pub(crate) type ServeLogOffsets =
    Box<dyn Fn(TopicPartition) -> Option<Range<Offset>> + Send + Sync>;

/// A request, or a response that lists only the partitions whose offsets are known.
#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::control::cluster) struct LogOffsets {
    #[prost(message, repeated, tag = "1")]
    partitions: Vec<Entry>,
}

partition_message! {
    struct Entry {
        #[prost(int64, tag = "4")]
        log_start_offset: i64,
        #[prost(int64, tag = "5")]
        high_watermark: i64,
    }
}

impl Cluster {
    /// Sets the handler for the requests of peers. Only the first call has an effect.
    pub(crate) fn serve_log_offsets(&self, serve: ServeLogOffsets) {
        drop(self.0.log_offsets.set(serve));
    }

    /// The offsets of those `partitions` that have an in-sync replica on `node`, or `None` if the
    /// node does not respond by `deadline`.
    pub(crate) async fn log_offsets(
        &self,
        node: NodeId,
        partitions: &[TopicPartition],
        deadline: Instant,
    ) -> Option<Vec<(TopicPartition, Range<Offset>)>> {
        let mut found = Vec::new();
        for chunk in partitions.chunks(PARTITIONS_MAX) {
            let request =
                LogOffsets { partitions: chunk.iter().copied().map(Entry::from).collect() };
            let response = self.ask(node, Ask::LogOffsets(request), deadline).await;
            let response = response
                .inspect_err(|error| debug!(%node, %error, "cannot request log offsets"))
                .ok()?;
            let Answer::LogOffsets(response) = response else { return None };
            found.extend(response.partitions.iter().map(|entry| {
                (entry.id(), Offset(entry.log_start_offset)..Offset(entry.high_watermark))
            }));
        }
        Some(found)
    }

    pub(in crate::control::cluster) fn log_offsets_here(&self, mut request: LogOffsets) -> Answer {
        let Some(serve) = self.0.log_offsets.get() else {
            return Answer::refused("it is starting");
        };
        request.partitions.truncate(PARTITIONS_MAX);
        request.partitions.retain_mut(|entry| {
            let Some(offsets) = serve(entry.id()) else { return false };
            (entry.log_start_offset, entry.high_watermark) = (offsets.start.0, offsets.end.0);
            true
        });
        Answer::LogOffsets(request)
    }
}
