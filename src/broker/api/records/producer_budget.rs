//! Admits the producer state that batches and transaction markers create.
//!
//! A marker cannot be rejected, and it gives its producer an entry in the partition even if the
//! producer wrote nothing there. So the entry is admitted when the partition joins the transaction.

use ottla_coordinators::coordinator::partition_for;
use ottla_core::{
    base::{PartitionIndex, ProducerId, TopicPartition},
    protocol::batch::Header,
};
use ottla_limits::budget::Exceeded;
use ottla_log::Admission;
use ottla_metadata::{MetadataImage, TRANSACTION_TOPIC};
use ottla_replication::Partition;

use super::produce_transaction::is_verified;
use crate::pipeline::request::RequestContext;

impl RequestContext {
    /// Admits the producer of a batch, if it has one.
    pub(crate) fn admit_batch(&self, replica: &Partition, header: &Header) -> Result<(), Exceeded> {
        if !header.has_producer() {
            return Ok(());
        }
        replica.log().producers().admit_batch(
            header,
            || is_verified(self),
            || self.admission(replica.id()),
        )
    }

    /// Admits the entry that a marker of `producer` creates in a partition.
    ///
    /// The replicas of a remote partition see only the marker. The coordinator therefore reserves its
    /// own budget, in the log that has the transactional ID. This bounds the total of such entries.
    pub(crate) fn admit_marker(
        &self,
        (transactional_id, producer): (&str, ProducerId),
        topic: &str,
        index: i32,
    ) -> Result<(), Exceeded> {
        let image = self.image();
        let Some(found) = image.topic_by_name(topic) else { return Ok(()) };
        let at = TopicPartition { topic: found.id, partition: PartitionIndex(index) };
        if let Some(replica) = self.partitions.lookup(at) {
            return replica.log().producers().admit(producer, self.admission(at));
        }
        match shard_of(&image, transactional_id).and_then(|shard| self.partitions.lookup(shard)) {
            Some(shard) => {
                shard.log().producers().reserve(producer, (topic, at), self.admission(at))
            }
            // This node is not the coordinator, so the request fails.
            None => Ok(()),
        }
    }

    fn admission(&self, at: TopicPartition) -> Admission<'_> {
        let replicas = self.image().partition(at).map_or(1, |partition| partition.replicas.len());
        Admission { principal: &self.caller.principal, replicas, now_ms: self.clock.wall_ms() }
    }
}

fn shard_of(image: &MetadataImage, transactional_id: &str) -> Option<TopicPartition> {
    let topic = image.topic_by_name(TRANSACTION_TOPIC)?;
    let count = i32::try_from(topic.partitions.len()).ok().filter(|count| *count > 0)?;
    let partition = PartitionIndex(partition_for(transactional_id, count));
    Some(TopicPartition { topic: topic.id, partition })
}
