//! Decides which partitions are pinned.
//!
//! | Change | Pin |
//! |---|---|
//! | Creation or reassignment with explicit replicas | Set |
//! | Move by the balancer, a rebalance plan or a drain | Unchanged |
//! | Cancellation | As before the reassignment, unless a user pinned or unpinned since |
//!
//! A pin is written in the same entry as the change that causes it, so no controller sees one
//! without the other.

use std::ops::Range;

use kafka_protocol::ResponseError;
use ottla_core::base::{TopicId, TopicPartition};
use ottla_metadata::{MetadataImage, Partition, Pin, Record, records::PinRecord};

use crate::draft::{Draft, Refusal};

/// Why the replicas of a partition change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// A user named the replicas.
    Explicit,
    /// The planner chose them, in the controller or in the CLI.
    Planned,
    /// A reassignment is cancelled.
    Cancellation,
}

/// Pins partitions that are created with explicit replicas.
pub(crate) fn pin_new(topic: TopicId, partitions: Range<i32>) -> Record {
    Record::Pin(PinRecord {
        topic_id: topic.into(),
        partition_ids: partitions.collect(),
        pinned: true,
        previous_replicas: Vec::new(),
    })
}

/// The record that must follow the change of a partition from its state in `image` to `after`.
pub(crate) fn after_change(
    image: &MetadataImage,
    at: TopicPartition,
    after: &Partition,
    cause: Cause,
) -> Option<Record> {
    let before = image.partition(at)?;
    let pin = match (image.pin(at), cause) {
        (Some(pin), Cause::Cancellation) => (!pin.previous_replicas.is_empty()).then(Pin::default),
        (Some(_), _) if !after.is_reassigning() => Some(Pin::default()),
        // One reassignment replaces another: a cancellation undoes both.
        (Some(pin), _) if before.is_reassigning() => Some(pin.clone()),
        (Some(_), _) => Some(Pin { previous_replicas: before.replicas.clone() }),
        (None, Cause::Explicit) => Some(Pin::default()),
        (None, Cause::Planned | Cause::Cancellation) => None,
    };
    record(image, at, pin.as_ref())
}

/// Pins or unpins a partition at a user's request. The result outlasts a running reassignment,
/// whether that completes or is cancelled.
pub(crate) fn set(draft: &mut Draft, at: TopicPartition, pinned: bool) -> Result<(), Refusal> {
    let image = draft.image();
    let partition = image.partition(at).ok_or(ResponseError::UnknownTopicOrPartition)?;
    let pin = pinned.then(|| match image.pin(at) {
        Some(pin) if !pin.previous_replicas.is_empty() => pin.clone(),
        _ if partition.is_reassigning() => {
            let replicas = partition.replicas.iter().copied();
            let original = replicas.filter(|node| !partition.adding_replicas.contains(node));
            Pin { previous_replicas: original.collect() }
        }
        _ => Pin::default(),
    });
    let record = record(image, at, pin.as_ref());
    draft.add(record.into_iter().collect())
}

fn record(image: &MetadataImage, at: TopicPartition, pin: Option<&Pin>) -> Option<Record> {
    (image.pin(at) != pin).then(|| PinRecord::new(at, pin).into())
}
