//! Fits committed offsets to the logs of a restored cluster.

use ottla_core::base::{Offset, PartitionIndex, TopicPartition};
use ottla_metadata::MetadataImage;

use crate::{
    coordinator::Record,
    group::state::{Change, OffsetTopic},
};

/// The records to append after `record`, the latest of its key, so that its group skips no record.
/// An offset is lowered to the restored end of its partition, and follows a topic that was renamed.
///
/// `end` returns `None` for a partition that was not restored.
pub fn clamp_offset(
    record: &Record,
    image: &MetadataImage,
    end: impl FnOnce(TopicPartition) -> Option<Offset>,
) -> Vec<Record> {
    let Ok(Some(Change::Offset { group, topic, partition, offset: Some(mut commit) })) =
        Change::decode(record)
    else {
        return Vec::new();
    };
    let change =
        |topic, offset| Change::Offset { group: group.clone(), topic, partition, offset }.encode();
    let restored = match commit.topic {
        OffsetTopic::Stored(id) => image.topic(id),
        OffsetTopic::Unknown => image.topic_by_name(&topic),
    };
    let end = restored
        .and_then(|it| end(TopicPartition { topic: it.id, partition: PartitionIndex(partition) }));
    let Some((restored, Offset(end))) = restored.zip(end) else {
        return vec![change(topic, None)];
    };
    let is_beyond = commit.offset > end;
    if is_beyond {
        (commit.offset, commit.leader_epoch) = (end, -1);
        if let Some(mirror) = &mut commit.mirror {
            mirror.copied_offset = mirror.copied_offset.min(end);
        }
    }
    if *restored.name != *topic {
        return vec![change(restored.name.clone(), Some(commit)), change(topic, None)];
    }
    Vec::from_iter(is_beyond.then(|| change(topic, Some(commit))))
}
