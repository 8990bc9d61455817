//! The partitions that a client keeps fetching, and which of them may have something new.
//!
//! A table outlives its requests: it belongs to a fetch session or, for a client without one, to the
//! connection. Each partition is either *pending* or *idle*. A request reads only the pending ones.
//!
//! Invariant: an idle partition has been read to its visible end, its offsets were reported, and it
//! is watched. It becomes pending if the partition changes, if the client requests another position,
//! or if anything else that its last response depended on changes ([`Table::invalidate`]).

use std::sync::{Arc, Weak};

use kafka_protocol::messages::{FetchRequest, fetch_request::FetchPartition};
use ottla_core::{
    base::{HashMap, PartitionIndex, TopicId},
    protocol::StrBytes,
};
use ottla_replication::{FetchWait, Offsets, Partition, Watch};
use uuid::Uuid;

/// How a client names a topic: by ID from Fetch v13 on, by name before.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum TopicKey {
    Id(TopicId),
    Name(StrBytes),
}

impl TopicKey {
    fn new(by_id: bool, id: Uuid, name: &StrBytes) -> Self {
        if by_id { Self::Id(TopicId(id)) } else { Self::Name(name.clone()) }
    }

    /// A copy that does not keep the request's buffer in memory.
    fn detached(&self) -> Self {
        match self {
            Self::Id(id) => Self::Id(*id),
            Self::Name(name) => Self::Name(StrBytes::from_string(name.as_str().to_owned())),
        }
    }
}

/// What a client last requested of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) fetch_offset: i64,
    pub(crate) current_leader_epoch: i32,
    pub(crate) last_fetched_epoch: i32,
    pub(crate) max_bytes: i32,
}

impl From<&FetchPartition> for Position {
    fn from(partition: &FetchPartition) -> Self {
        Self {
            fetch_offset: partition.fetch_offset,
            current_leader_epoch: partition.current_leader_epoch,
            last_fetched_epoch: partition.last_fetched_epoch,
            max_bytes: partition.partition_max_bytes,
        }
    }
}

/// An entry's place in its table. A removed entry's slot is reused.
pub(crate) type Slot = u32;

/// One partition of a table.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) topic: Arc<TopicKey>,
    pub(crate) index: PartitionIndex,
    pub(crate) position: Position,
    /// Partitions are served in the order of their ranks.
    pub(crate) rank: u64,
    /// The offsets in the last response, unless that was an error.
    pub(crate) reported: Option<Offsets>,
    /// The replica that was last read. Weak, so that an abandoned session keeps no deleted log.
    pub(crate) replica: Weak<Partition>,
    is_watched: bool,
    is_pending: bool,
}

#[derive(Debug)]
struct Topic {
    key: Arc<TopicKey>,
    slots: HashMap<PartitionIndex, Slot>,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Table {
    entries: Vec<Option<Entry>>,
    free: Vec<Slot>,
    topics: HashMap<Arc<TopicKey>, Topic>,
    pending: Vec<Slot>,
    next_rank: u64,
    wait: Arc<FetchWait>,
}

impl Table {
    pub(crate) fn len(&self) -> usize {
        self.entries.len() - self.free.len()
    }

    /// The most partitions that it has held, which determines its memory.
    pub(crate) fn capacity(&self) -> usize {
        self.entries.len()
    }

    pub(crate) const fn wait(&self) -> &Arc<FetchWait> {
        &self.wait
    }

    pub(crate) fn entry(&self, slot: Slot) -> &Entry {
        self.entries[slot as usize].as_ref().expect("entries are removed only between requests")
    }

    fn entry_mut(&mut self, slot: Slot) -> &mut Entry {
        self.entries[slot as usize].as_mut().expect("entries are removed only between requests")
    }

    /// Applies a full request. Returns the slots of its partitions in its order, each once.
    pub(crate) fn replace(&mut self, request: &FetchRequest, by_id: bool) -> Vec<Slot> {
        let first_rank = self.next_rank;
        let mut listed =
            Vec::with_capacity(request.topics.iter().map(|topic| topic.partitions.len()).sum());
        let mut next_rank = first_rank;
        self.upsert(request, by_id, |slot, entry, is_new| {
            if is_new || entry.rank < first_rank {
                entry.rank = next_rank;
                next_rank += 1;
                listed.push(slot);
            }
        });
        self.next_rank = next_rank;
        if listed.len() < self.len() {
            let is_unlisted =
                |entry: &Option<Entry>| entry.as_ref().is_some_and(|entry| entry.rank < first_rank);
            let unlisted = (0..).zip(&self.entries).filter(|(_, entry)| is_unlisted(entry));
            self.remove(&unlisted.map(|(slot, _)| slot).collect::<Vec<_>>());
        }
        listed
    }

    /// Applies an incremental request.
    pub(crate) fn update(&mut self, request: &FetchRequest, by_id: bool) {
        let mut next_rank = self.next_rank;
        self.upsert(request, by_id, |_, entry, is_new| {
            if is_new {
                entry.rank = next_rank;
                next_rank += 1;
            }
        });
        self.next_rank = next_rank;
        let mut forgotten = Vec::new();
        for topic in &request.forgotten_topics_data {
            let key = TopicKey::new(by_id, topic.topic_id, &topic.topic.0);
            let Some(known) = self.topics.get(&key) else { continue };
            let slot = |index: &i32| known.slots.get(&PartitionIndex(*index)).copied();
            forgotten.extend(topic.partitions.iter().filter_map(slot));
        }
        if !forgotten.is_empty() {
            self.remove(&forgotten);
        }
    }

    /// Adds or updates the request's partitions, and calls `then` with whether each is new.
    fn upsert(
        &mut self,
        request: &FetchRequest,
        by_id: bool,
        mut then: impl FnMut(Slot, &mut Entry, bool),
    ) {
        let Self { entries, free, topics, pending, .. } = self;
        for requested in request.topics.iter().filter(|topic| !topic.partitions.is_empty()) {
            let key = TopicKey::new(by_id, requested.topic_id, &requested.topic.0);
            let key = topics
                .get(&key)
                .map_or_else(|| Arc::new(key.detached()), |known| Arc::clone(&known.key));
            let topic = topics
                .entry(Arc::clone(&key))
                .or_insert_with(|| Topic { key, slots: HashMap::default() });
            for partition in &requested.partitions {
                let (index, position) = (PartitionIndex(partition.partition), partition.into());
                let slot = *topic.slots.entry(index).or_insert_with(|| {
                    free.pop().unwrap_or_else(|| {
                        entries.push(None);
                        (entries.len() - 1) as Slot
                    })
                });
                let is_new = entries[slot as usize].is_none();
                let entry = entries[slot as usize].get_or_insert_with(|| Entry {
                    topic: Arc::clone(&topic.key),
                    index,
                    position,
                    rank: 0,
                    reported: None,
                    replica: Weak::new(),
                    is_watched: false,
                    is_pending: false,
                });
                if is_new || entry.position != position {
                    entry.position = position;
                    entry.set_pending(slot, pending);
                }
                then(slot, entry, is_new);
            }
        }
    }

    fn remove(&mut self, slots: &[Slot]) {
        for slot in slots {
            let Some(entry) = self.entries[*slot as usize].take() else { continue };
            entry.unwatch(Watch { wait: &self.wait, slot: *slot });
            self.free.push(*slot);
            let Some(topic) = self.topics.get_mut(&entry.topic) else { continue };
            topic.slots.remove(&entry.index);
            if topic.slots.is_empty() {
                self.topics.remove(&entry.topic);
            } else if topic.slots.len() < topic.slots.capacity() / 4 {
                topic.slots.shrink_to_fit();
            }
        }
        self.pending.retain(|slot| self.entries[*slot as usize].is_some());
    }

    /// Makes every partition pending.
    pub(crate) fn invalidate(&mut self) {
        for (slot, entry) in (0..).zip(&mut self.entries) {
            if let Some(entry) = entry {
                entry.set_pending(slot, &mut self.pending);
            }
        }
    }

    /// Makes the partitions that changed since the last call pending, and returns their slots.
    ///
    /// A request must call this before [`Self::watch`]. A change can stem from a slot's previous
    /// entry, and must not be taken for the end of the new entry's watch.
    pub(crate) fn take_changed(&mut self) -> Vec<Slot> {
        let changed = self.wait.take_changes().into_iter().filter_map(|change| {
            let entry = self.entries.get_mut(change.slot as usize)?.as_mut()?;
            entry.is_watched &= change.is_watched;
            entry.set_pending(change.slot, &mut self.pending);
            Some(change.slot)
        });
        changed.collect()
    }

    pub(crate) fn pending(&self) -> &[Slot] {
        &self.pending
    }

    /// Records that `replica` is about to be read for `slot`. Returns the watch that the read must
    /// register, unless one is in place.
    pub(crate) fn watch(&mut self, slot: Slot, replica: &Arc<Partition>) -> Option<Watch<'_>> {
        let watch = Watch { wait: &self.wait, slot };
        let entry = self.entries[slot as usize].as_mut()?;
        if !std::ptr::eq(entry.replica.as_ptr(), Arc::as_ptr(replica)) {
            entry.unwatch(watch);
            self.wait.forget_change(slot);
            (entry.replica, entry.is_watched) = (Arc::downgrade(replica), false);
        }
        (!std::mem::replace(&mut entry.is_watched, true)).then_some(watch)
    }

    /// Records the response for every pending partition.
    pub(crate) fn settle(&mut self, served: impl Iterator<Item = (Slot, Served)>) {
        self.pending.clear();
        for (slot, Served { offsets, has_records, is_idle }) in served {
            if has_records {
                // To the end, so that every partition gets its turn.
                self.entry_mut(slot).rank = self.next_rank;
                self.next_rank += 1;
            }
            let entry = self.entry_mut(slot);
            (entry.reported, entry.is_pending) = (offsets, !is_idle);
            if !is_idle {
                self.pending.push(slot);
            }
        }
    }
}

/// What a response had for one partition.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Served {
    /// `None` for an error.
    pub(crate) offsets: Option<Offsets>,
    pub(crate) has_records: bool,
    /// Whether the same request would get the same offsets and no records.
    pub(crate) is_idle: bool,
}

impl Entry {
    fn set_pending(&mut self, slot: Slot, pending: &mut Vec<Slot>) {
        if !std::mem::replace(&mut self.is_pending, true) {
            pending.push(slot);
        }
    }

    fn unwatch(&self, watch: Watch<'_>) {
        if self.is_watched
            && let Some(replica) = self.replica.upgrade()
        {
            replica.state().unwatch(watch);
        }
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        for (slot, entry) in (0..).zip(&self.entries) {
            if let Some(entry) = entry {
                entry.unwatch(Watch { wait: &self.wait, slot });
            }
        }
    }
}
