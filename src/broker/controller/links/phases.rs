//! Changes the phase and the truncation of mirror partitions.
//!
//! Each change starts a leader epoch in the same entry. The leader, the ISR and any reassignment stay
//! as they are, so a leaderless partition changes like any other.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError;
use ottla_core::{
    base::{Epoch, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition},
    link::{MirrorPartition, MirrorState, MirrorTopic, Phase, Released, Truncation},
};
use ottla_metadata::{
    MetadataImage, Record,
    records::{LeaderChange, MirrorPartitionsRecord, PartitionChangeRecord},
};

use super::invalid;
use crate::{Refusal, draft::Draft};

/// The records that raise the leader epoch of each listed partition of `topic`, and set its mirror
/// state to what `state` returns for the new epoch. `changes` names only partitions that exist.
pub(super) fn in_next_epoch<T>(
    image: &MetadataImage,
    topic: TopicId,
    changes: BTreeMap<PartitionIndex, T>,
    state: impl Fn(T, LeaderEpoch) -> MirrorPartition,
) -> Vec<Record> {
    let mut records = Vec::with_capacity(changes.len() + 1);
    let mut states = Vec::with_capacity(changes.len());
    for (index, change) in changes {
        let at = TopicPartition { topic, partition: index };
        let partition = image.partition(at).expect("the caller checked the partition");
        let mut record = PartitionChangeRecord::new(at);
        record.leader = Some(LeaderChange { leader: partition.leader.map(|leader| leader.0) });
        records.push(record.into());
        states.push((index, state(change, partition.leader_epoch.next())));
    }
    if !states.is_empty() {
        records.push(MirrorPartitionsRecord::new(topic, states).into());
    }
    records
}

pub(super) fn truncate(
    draft: &mut Draft,
    mirror: &MirrorTopic,
    offsets: &[(PartitionIndex, Offset)],
    leader_epoch: Option<LeaderEpoch>,
) -> Result<(), Refusal> {
    let mut changes = BTreeMap::new();
    for (index, offset) in offsets {
        let current = state_of(mirror, *index).filter(|_| offset.0 >= 0);
        if current.is_none_or(|current| changes.insert(*index, (current, *offset)).is_some()) {
            return Err(invalid(format!(
                "cannot truncate partition {index} of topic '{}' at offset {offset}; specify each \
                 existing partition once, with an offset of at least 0",
                mirror.name
            )));
        }
        let at = TopicPartition { topic: mirror.id, partition: *index };
        let current_epoch = draft.image().partition(at).map(|partition| partition.leader_epoch);
        if leader_epoch.is_some() && leader_epoch != current_epoch {
            let message = format!(
                "cannot truncate partition {index} of topic '{}', because its leader epoch has \
                 changed; the current leader compares the logs again",
                mirror.name
            );
            return Err(Refusal::new(ResponseError::FencedLeaderEpoch, message));
        }
    }
    draft.add(in_next_epoch(draft.image(), mirror.id, changes, |(current, offset), epoch| {
        MirrorPartition { truncation: Some(Truncation { offset, epoch }), ..current }
    }))
}

/// Stops all partitions of a topic in one entry, if it is mirroring. A failover must not fail
/// because the link is large, so the limit on a request's entries does not apply.
pub(super) fn stop(draft: &mut Draft, topic: TopicId) {
    let image = draft.image();
    let mirror = image.links().mirrors.get(&topic);
    let Some(mirror) = mirror.filter(|mirror| mirror.state == MirrorState::Mirroring) else {
        return;
    };
    let changes = (0..).map(PartitionIndex).zip(mirror.partitions.iter().copied()).collect();
    draft.add_together(in_next_epoch(image, topic, changes, |current, stop_epoch| {
        MirrorPartition { phase: Phase::Stopping { stop_epoch }, ..current }
    }));
}

pub(super) fn release(draft: &mut Draft, partitions: &[Released]) -> Result<(), Refusal> {
    let image = draft.image();
    let mut by_topic = BTreeMap::<TopicId, BTreeMap<_, _>>::new();
    for released in partitions {
        let at @ TopicPartition { topic, partition: index } = released.partition;
        if released.copied_end.0 < 0 {
            let message = format!("partition {index} of topic {topic} has a negative end offset");
            return Err(invalid(message));
        }
        let is_current = image.partition(at).is_some_and(|partition| {
            partition.leader.is_some() && partition.leader_epoch == released.leader_epoch
        });
        if let Some(current) = image.links().mirrors.get(&topic).and_then(|m| state_of(m, index))
            && is_current
            && matches!(current.phase, Phase::Stopping { .. })
        {
            by_topic.entry(topic).or_default().insert(index, (current, *released));
        }
    }
    let writable = |(current, released): (MirrorPartition, Released), writable_epoch| {
        let Released { copied_end, aborted_transactions, .. } = released;
        let phase = Phase::Writable { writable_epoch, copied_end, aborted_transactions };
        MirrorPartition { phase, ..current }
    };
    for (topic, changes) in by_topic {
        draft.add_together(in_next_epoch(draft.image(), topic, changes, writable));
    }
    Ok(())
}

fn state_of(mirror: &MirrorTopic, index: PartitionIndex) -> Option<MirrorPartition> {
    mirror.partitions.get(usize::try_from(index.0).ok()?).copied()
}
