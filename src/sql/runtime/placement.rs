//! Finds the keys that a join's sources have in other partitions than their matches.

use ottla_client::partition_for_key;

use super::{compute::Worker, processing_log::Logger, tasks::shuffle::Partitioner};
use crate::{
    format::{Encoder, Registry},
    model::{
        Event, Result,
        plan::{Input, Stage},
    },
};

/// Where one task expects the keys of the sources that it reads.
pub(super) enum Placement {
    /// Where the query sends the keys of its repartitioned input.
    Repartitioned(Partitioner),
    /// Where the sources' producers agree to put them. The encoder has the sources' key format.
    Produced(Producers, Box<Encoder>),
}

impl Placement {
    /// `None` if the stage's results do not depend on how its sources are partitioned.
    pub(super) fn new(stage: &Stage, registry: &Registry) -> Result<Option<Self>> {
        if stage.inputs.len() < 2 || stage.partitions < 2 {
            return Ok(None);
        }
        let partitions = stage.partitions;
        let shuffle = stage.inputs.iter().find_map(|input| match input {
            Input::Shuffle { partitioning, .. } => Some(partitioning),
            Input::Source(_) => None,
        });
        Ok(Some(match (shuffle, &stage.inputs[0]) {
            (Some(shuffle), _) | (None, Input::Shuffle { partitioning: shuffle, .. }) => {
                Self::Repartitioned(Partitioner::new(shuffle, partitions, registry)?)
            }
            (None, Input::Source(source)) => Self::Produced(
                Producers { partitions, is_java: true, is_librdkafka: true },
                Encoder::new(source.clone(), registry)?.into(),
            ),
        }))
    }

    /// Whether the event of a record with this `key` belongs in `partition`.
    pub(super) fn expects(
        &mut self,
        partition: i32,
        (key, event): (&[u8], &Event),
        log: &Logger,
        worker: &mut Worker,
    ) -> Result<bool> {
        Ok(match self {
            Self::Repartitioned(partitioner) => {
                partitioner.partition(event, log, worker)?.is_none_or(|it| it == partition)
            }
            Self::Produced(producers, encoder) => {
                let is_java =
                    |key: &[u8]| partition_for_key(key, producers.partitions) == partition;
                // A query partitions a key that it copies by the encoding of its columns.
                let encoded = (producers.is_java && !is_java(key))
                    .then(|| worker.wait(encoder.encode_key(&event.key)).ok()?)
                    .flatten()
                    .filter(|encoded| is_java(encoded));
                producers.agree(encoded.as_deref().unwrap_or(key), partition)
            }
        })
    }
}

/// The default partitioners that explain every key so far.
pub(super) struct Producers {
    partitions: i32,
    is_java: bool,
    is_librdkafka: bool,
}

impl Producers {
    fn agree(&mut self, key: &[u8], partition: i32) -> bool {
        let is_java = self.is_java && partition_for_key(key, self.partitions) == partition;
        // librdkafka sends an empty key to a random partition.
        let crc = || crc32(key) % self.partitions as u32;
        let is_librdkafka = self.is_librdkafka && !key.is_empty() && crc() == partition as u32;
        if is_java || is_librdkafka {
            (self.is_java, self.is_librdkafka) = (is_java, is_librdkafka);
        }
        is_java || is_librdkafka
    }
}

/// zlib's CRC-32, with which librdkafka hashes keys.
fn crc32(key: &[u8]) -> u32 {
    let bit = |crc: u32, _| (crc >> 1) ^ (0xedb8_8320 * (crc & 1));
    !key.iter().fold(u32::MAX, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), bit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_keys_select_the_partitioner() {
        // CRC-32's check value is 0xcbf43926.
        let (key, partitions) = (b"123456789", 1 << 16);
        let both = [partition_for_key(key, partitions), 0x3926];
        for [first, second] in [both, [both[1], both[0]]] {
            let mut producers = Producers { partitions, is_java: true, is_librdkafka: true };
            let agreed = [0, first, second, first].map(|it| producers.agree(key, it));
            assert_eq!(agreed, [false, true, false, true]);
        }
    }
}
