//! The commit record of one Kafka partition, and the decisions that change it. No I/O.
//!
//! A manifest is only ever replaced by a conditional put, so its versions form one sequence.
//!
//! - Every record below `next_offset` that the sink accepted is in exactly one committed object,
//!   and no later record is in any.
//! - Only a committed object is copied to its final name, so repeating a copy is harmless.
//! - `pending` lists every committed object that may lack its copy.
//! - No two versions are equal, so an ETag never matches a later version.

use ottla_connect_api::{Mark, Position};
use ottla_core::base::TopicId;
use serde::{Deserialize, Serialize};

const VERSION: u32 = 1;
/// How many incarnations of a topic are remembered, for tasks with outdated metadata.
const MAX_INCARNATIONS: usize = 16;

/// The name of an object in the staging area. It is never used twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StagedId {
    pub(super) epoch: u64,
    pub(super) sequence: u64,
}

impl StagedId {
    pub(super) fn name(self) -> String {
        format!("staged-{}-{}", self.epoch, self.sequence)
    }

    pub(super) fn parse(name: &str) -> Option<Self> {
        let (epoch, sequence) = name.strip_prefix("staged-")?.split_once('-')?;
        let id = Self { epoch: epoch.parse().ok()?, sequence: sequence.parse().ok()? };
        (id.name() == name).then_some(id)
    }
}

/// A staged object with its final name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Object {
    pub(super) staged: StagedId,
    pub(super) target: String,
}

/// The progress in one incarnation of the topic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Progress {
    topic_id: Option<String>,
    /// Distinguishes the names of objects if offsets are stored for a second time.
    generation: u64,
    next_offset: Option<i64>,
    /// The epoch of `next_offset`. Release 0.4.0 removes it when it writes a manifest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    leader_epoch: Option<i32>,
    /// A record below `next_offset`. That release removes it too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    mark: Option<Mark>,
    /// A committed offset of the group that belongs to an earlier generation.
    stale_offset: Option<i64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    version: u32,
    /// Increases with each new owner.
    epoch: u64,
    current: Progress,
    earlier: Vec<Progress>,
    pending: Vec<Object>,
}

impl Default for Manifest {
    fn default() -> Self {
        let (current, earlier, pending) = Default::default();
        Self { version: VERSION, epoch: 0, current, earlier, pending }
    }
}

impl Manifest {
    /// Returns `None` for a damaged manifest, or one of a later release.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let manifest: Self = serde_json::from_slice(bytes).ok()?;
        (manifest.version == VERSION && manifest.epoch < u64::MAX).then_some(manifest)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a manifest has only strings as keys")
    }

    pub(super) const fn epoch(&self) -> u64 {
        self.epoch
    }

    pub(super) const fn generation(&self) -> u64 {
        self.current.generation
    }

    pub(super) const fn next_offset(&self) -> Option<i64> {
        self.current.next_offset
    }

    pub(super) fn position(&self) -> Option<Position> {
        let Progress { next_offset, leader_epoch, mark, .. } = self.current;
        Some(Position { offset: next_offset?, epoch: leader_epoch, mark })
    }

    pub(super) fn pending(&self) -> &[Object] {
        &self.pending
    }

    /// Where to consume from. The group's offset is behind after a crash, and ahead after records
    /// that were skipped.
    pub(super) fn start_offset(&self, committed: Option<i64>) -> Option<i64> {
        let committed = committed.filter(|_| committed != self.current.stale_offset);
        self.current.next_offset.max(committed)
    }

    /// Whether a staged object can be deleted: it is published, or can never be committed.
    pub(super) fn is_garbage(&self, id: StagedId) -> bool {
        id.epoch < self.epoch && self.pending.iter().all(|object| object.staged != id)
    }

    /// The version with which a task becomes the owner, and fences all earlier owners.
    pub(super) fn claimed(mut self, topic_id: Option<TopicId>, committed: Option<i64>) -> Self {
        self.epoch += 1;
        let topic_id = topic_id.map(|id| id.to_string());
        if self.current.topic_id.is_none() {
            self.current.topic_id = topic_id;
        } else if topic_id.is_some() && topic_id != self.current.topic_id {
            let known = self.earlier.iter().position(|progress| progress.topic_id == topic_id);
            let progress = match known {
                Some(index) => self.earlier.remove(index),
                None => Progress {
                    topic_id,
                    generation: self.unused_generation(),
                    next_offset: Some(0),
                    leader_epoch: None,
                    mark: None,
                    stale_offset: committed,
                },
            };
            self.earlier.push(std::mem::replace(&mut self.current, progress));
            self.earlier.drain(..self.earlier.len().saturating_sub(MAX_INCARNATIONS));
        }
        self
    }

    /// The version that commits `objects`, which hold the records up to `next`.
    pub(super) fn committed(&self, objects: Vec<Object>, next: Position) -> Self {
        assert!(Some(next.offset) > self.current.next_offset, "a commit must advance");
        Self { pending: objects, ..self.moved(next, self.current.generation) }
    }

    /// The version that stores offsets for a second time, because the log was rewritten from `next` on.
    pub(super) fn rewound(&self, next: Position) -> Self {
        self.moved(next, self.unused_generation())
    }

    fn moved(&self, next: Position, generation: u64) -> Self {
        assert!(self.pending.is_empty(), "the previous commit is not published");
        let (next_offset, leader_epoch, mark) = (Some(next.offset), next.epoch, next.mark);
        let current =
            Progress { generation, next_offset, leader_epoch, mark, ..self.current.clone() };
        Self { current, ..self.clone() }
    }

    /// The version after every pending object has been copied.
    pub(super) fn published(&self) -> Self {
        Self { pending: Vec::new(), ..self.clone() }
    }

    /// The version after a user set the partition's offset, or removed it.
    pub(super) fn altered(mut self, offset: Option<i64>) -> Self {
        self.epoch += 1;
        if offset < self.current.next_offset {
            self.current.generation = self.unused_generation();
        }
        // The offset refers to the present topic, whose ID the next owner supplies.
        let generation = self.current.generation;
        self.current = Progress { generation, next_offset: offset, ..Progress::default() };
        self
    }

    fn unused_generation(&self) -> u64 {
        let earlier = self.earlier.iter().map(|progress| progress.generation);
        earlier.fold(self.current.generation, u64::max).saturating_add(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u128) -> Option<TopicId> {
        Some(TopicId(uuid::Uuid::from_u128(number)))
    }

    #[test]
    fn the_stored_form_is_stable() {
        let object = Object { staged: StagedId { epoch: 1, sequence: 0 }, target: "a/b".into() };
        let manifest = Manifest::default().claimed(id(1), None).committed(vec![object], 7.into());
        let text = concat!(
            r#"{"version":1,"epoch":1,"current":{"topic_id":"AAAAAAAAAAAAAAAAAAAAAQ","#,
            r#""generation":0,"next_offset":7,"stale_offset":null},"earlier":[],"#,
            r#""pending":[{"staged":{"epoch":1,"sequence":0},"target":"a/b"}]}"#
        );
        assert_eq!(String::from_utf8(manifest.encode()).unwrap(), text);
        assert_eq!(Manifest::decode(text.as_bytes()), Some(manifest));
        assert_eq!(Manifest::decode(text.replace("on\":1", "on\":2").as_bytes()), None);
    }

    #[test]
    fn a_rewritten_log_gets_a_new_generation() {
        let text = concat!(
            r#"{"version":1,"epoch":1,"current":{"topic_id":null,"generation":1,"next_offset":5,"#,
            r#""leader_epoch":2,"mark":{"offset":4,"digest":9},"#,
            r#""stale_offset":null},"earlier":[],"pending":[]}"#
        );
        let manifest = Manifest::default().claimed(None, None).committed(Vec::new(), 7.into());
        let mark = Some(Mark { offset: 4, digest: 9 });
        let rewound = manifest.rewound(Position { offset: 5, epoch: Some(2), mark });
        assert_eq!(String::from_utf8(rewound.encode()).unwrap(), text);
        assert_eq!(Manifest::decode(text.as_bytes()), Some(rewound));
    }

    #[test]
    fn each_incarnation_of_a_topic_keeps_its_own_progress() {
        let old = Manifest::default().claimed(id(1), None).committed(Vec::new(), 70.into());
        let starts = [None, Some(5), Some(90)].map(|committed| old.start_offset(committed));
        assert_eq!(starts, [Some(70), Some(70), Some(90)]);
        assert_eq!(old.clone().claimed(None, None).start_offset(None), Some(70));

        let new = old.claimed(id(2), Some(70));
        assert_eq!((new.generation(), new.start_offset(Some(70))), (1, Some(0)));
        let zombie = new.committed(Vec::new(), 3.into()).claimed(id(1), None);
        assert_eq!((zombie.generation(), zombie.start_offset(None)), (0, Some(70)));
        let new = zombie.claimed(id(2), Some(70));
        assert_eq!((new.generation(), new.start_offset(Some(70))), (1, Some(3)));
    }

    #[test]
    fn only_a_rewind_starts_a_new_generation() {
        let manifest = Manifest::default().claimed(id(1), None).committed(Vec::new(), 70.into());
        for (offset, generation) in [(Some(80), 0), (Some(70), 0), (Some(5), 1), (None, 1)] {
            let altered = manifest.clone().altered(offset);
            assert_eq!((altered.generation(), altered.start_offset(offset)), (generation, offset));
        }
    }
}
