//! Which partitions are read-only mirrors.

use ottla_core::{
    base::{PartitionIndex, TopicId},
    link::{MirrorTopic, Phase},
};

use super::MetadataImage;

impl MetadataImage {
    /// The mirror topic and the partition's phase, unless clients may write to the partition.
    pub fn read_only_mirror(
        &self,
        topic: TopicId,
        partition: PartitionIndex,
    ) -> Option<(&MirrorTopic, Phase)> {
        let mirror = self.links().mirrors.get(&topic)?;
        let phase = mirror.partitions.get(usize::try_from(partition.0).ok()?)?.phase;
        (!matches!(phase, Phase::Writable { .. })).then_some((mirror, phase))
    }
}
