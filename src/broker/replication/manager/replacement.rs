//! Re-creates the replicas of a failed log directory in another directory of the node.
//!
//! # Goals
//! A partition has as many replicas again as it should, also where nobody repairs the disk.
//!
//! # Constraints
//! - The only replica, or the last one known to be in sync, is never re-created: the leader must be
//!   another, active node, and this replica must be outside the ISR.
//! - The node and with it the racks stay as they are: only the directory changes.
//! - A directory is not filled: 5 % of its volume stay free ([`Space::room_bytes`]).
//! - A volume that reports no size gets only the replicas that fit nowhere else.
//! - The controller knows before the empty log exists, so that it is never taken for the one that
//!   was lost (`controller::placement::directories`).
//!
//! # Algorithm
//! The largest replica first, each goes to the working directory whose volume has the most room left,
//! what was planned before counted in. Once the image names that directory, the replica that is
//! offline makes way and its log is begun there; it catches up from the leader as any other.
//!
//! # Example
//! Of `/a`, `/b` with 100 GiB of room and `/c` with 300, `/a` fails with replicas of 150, 100 and 50
//! GiB: to `/c` (150 left), `/c` (50 left), and `/b`.
//!
//! What comes back with the failed directory is set aside (`-stray`).

use std::{collections::BTreeMap, sync::Arc};

use ottla_core::base::{BlockingStopped, DirectoryId, TopicPartition};
use ottla_log::{LogDirectory, Space};
use ottla_metadata::MetadataImage;

use crate::Partitions;

/// A replica whose log directory has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lost {
    /// Which.
    pub id: TopicPartition,
    /// How large it was, as far as that is known.
    pub bytes: u64,
    /// The directory, as far as that is known.
    pub directory: Option<String>,
}

/// A working directory that may take replicas.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Room {
    pub(crate) directory: DirectoryId,
    pub(crate) bytes: u64,
    /// The volume, which several directories may share.
    pub(crate) volume: Space,
}

/// Takes the room away that replicas need which are placed already, and have yet to arrive.
fn reserve(rooms: &mut [Room], coming: impl Iterator<Item = (DirectoryId, u64)>) {
    for (directory, bytes) in coming {
        let volume = rooms.iter().find(|room| room.directory == directory).map(|room| room.volume);
        for room in rooms.iter_mut().filter(|room| Some(room.volume) == volume) {
            room.bytes = room.bytes.saturating_sub(bytes);
        }
    }
}

/// Which replica goes where; those for which there is no room are left out.
pub(crate) fn plan(
    mut lost: Vec<Lost>,
    mut rooms: Vec<Room>,
) -> Vec<(TopicPartition, DirectoryId)> {
    lost.sort_by_key(|one| (std::cmp::Reverse(one.bytes), one.id));
    let mut planned = Vec::new();
    let mut counts = BTreeMap::<_, usize>::new();
    for one in lost {
        let fits = |room: &&Room| one.bytes.max(1) <= room.bytes;
        // Directories on one volume have equal free space, so the replicas alternate among them.
        let rank = |room: &&Room| {
            let count = counts.get(&room.directory.0).copied().unwrap_or(0);
            (room.volume.is_measured(), room.bytes, std::cmp::Reverse(count), room.directory.0)
        };
        let most = rooms.iter().filter(fits).max_by_key(rank);
        let Some(Room { directory, volume, .. }) = most.cloned() else { continue };
        for room in rooms.iter_mut().filter(|room| room.volume == volume) {
            room.bytes -= one.bytes;
        }
        *counts.entry(directory.0).or_default() += 1;
        planned.push((one.id, directory));
    }
    planned
}

impl Partitions {
    /// The replicas of failed directories that may begin anew.
    #[must_use]
    pub fn lost(&self, image: &MetadataImage) -> Vec<Lost> {
        let node = self.config.node.node_id;
        let gone = self.offline_ids().into_iter().map(|id| (id, None));
        let failed = self.all().into_iter().filter(|one| one.storage().is_offline());
        let lost = gone.chain(failed.map(|one| (one.id(), Some(one))));
        let lost = lost.filter(|(id, _)| {
            image.partition(*id).is_some_and(|known| {
                let leads = |leader| {
                    leader != node && image.broker(leader).is_some_and(|broker| broker.is_active())
                };
                known.replicas.contains(&node)
                    && known.leader.is_some_and(leads)
                    && !known.isr.contains(&node)
                    // Otherwise it is about to be created there.
                    && self.working_directory(known.directory(node)).is_none()
            })
        });
        let directory_of = |log: &Arc<ottla_log::Log>| {
            let mut directories = self.directories().iter();
            let holds = |one: &&Arc<LogDirectory>| one.stores(log);
            directories.find(holds).map(|one| one.location())
        };
        let describe = |(id, partition): (TopicPartition, Option<Arc<crate::Partition>>)| {
            let log = partition.map(|partition| partition.log());
            let bytes = log.as_ref().map_or(0, |log| log.segments().size_bytes());
            Lost { id, bytes, directory: log.as_ref().and_then(directory_of) }
        };
        lost.map(describe).collect()
    }

    /// Assigns these replicas to other directories, which is then reported to the controller. Returns
    /// how many fit. A stalled directory gets no replicas.
    pub async fn replace_lost(
        &self,
        image: &MetadataImage,
        lost: Vec<Lost>,
    ) -> Result<usize, BlockingStopped> {
        let planned = self.plan_replacements(lost, self.space_limits().await);
        self.remove_moved(self.stale_copies(image, &planned)).await?;
        Ok(self.report_replacements(planned))
    }

    fn plan_replacements(
        &self,
        lost: Vec<Lost>,
        spaces: Vec<(Arc<LogDirectory>, Option<Space>)>,
    ) -> Vec<(TopicPartition, DirectoryId)> {
        let room = |(directory, volume): (Arc<LogDirectory>, Option<Space>)| {
            let volume = volume?;
            let meta = directory.ownership().meta()?;
            Some(Room { directory: meta.directory_id, bytes: volume.room_bytes(), volume })
        };
        let mut rooms: Vec<Room> = spaces.into_iter().filter_map(room).collect();
        let mut placed = self.placed.lock();
        for one in &lost {
            placed.remove(&one.id);
        }
        placed.retain(|id, (_, bytes)| {
            self.lookup(*id).is_some_and(|one| one.log().segments().size_bytes() < *bytes)
        });
        let coming = placed.iter().map(|(id, (directory, bytes))| {
            let arrived = self.lookup(*id).map_or(0, |one| one.log().segments().size_bytes());
            (*directory, bytes.saturating_sub(arrived))
        });
        reserve(&mut rooms, coming);
        let sizes: BTreeMap<_, _> = lost.iter().map(|one| (one.id, one.bytes)).collect();
        let planned = plan(lost, rooms);
        placed.extend(planned.iter().map(|(id, to)| (*id, (*to, sizes[id]))));
        planned
    }

    /// The names under which the target directories may have files left by an earlier move. Unless
    /// they are deleted, the replica appears to have moved to the failed directory.
    fn stale_copies(
        &self,
        image: &MetadataImage,
        planned: &[(TopicPartition, DirectoryId)],
    ) -> Vec<(Arc<LogDirectory>, String)> {
        let copy = |(id, to): &(TopicPartition, DirectoryId)| {
            let name = format!("{}-{}", image.topic(id.topic)?.name, id.partition);
            Some((Arc::clone(self.working_directory(Some(*to))?), name))
        };
        planned.iter().filter_map(copy).collect()
    }

    fn report_replacements(&self, planned: Vec<(TopicPartition, DirectoryId)>) -> usize {
        let count = planned.len();
        self.shared.metrics.replaced_replicas.increment(count as u64);
        self.misplaced.send_if_modified(|misplaced| {
            misplaced.extend(planned);
            count > 0
        });
        count
    }

    /// Drops the replicas in failed directories that the image has in a working one, so that they
    /// are created again there. A replica that has just moved away from that one stays, because the
    /// image is merely behind.
    pub(crate) fn make_way(&self, image: &MetadataImage, ids: &[TopicPartition]) {
        let node = self.config.node.node_id;
        for id in ids {
            let Some(partition) =
                self.lookup(*id).filter(|partition| partition.storage().is_offline())
            else {
                continue;
            };
            let said = image.partition(*id).and_then(|partition| partition.directory(node));
            let named = self.working_directory(said);
            if named.is_some_and(|one| !one.moved().has(partition.topic(), id.partition)) {
                partition.rest();
                self.forget(*id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::base::{PartitionIndex, TopicId};
    use proptest::prelude::*;

    use super::*;

    fn lost(index: i32, bytes: u64) -> Lost {
        let topic = TopicId(uuid::Uuid::from_u128(1));
        let id = TopicPartition { topic, partition: PartitionIndex(index) };
        Lost { id, bytes, directory: None }
    }

    fn room(id: u128, usable_bytes: u64, total_bytes: u64, volume: u64) -> Room {
        let directory = DirectoryId(uuid::Uuid::from_u128(id));
        let bytes = Space { total_bytes, usable_bytes }.room_bytes();
        Room { directory, bytes, volume: Space { total_bytes: volume, usable_bytes: 0 } }
    }

    fn numbers(planned: &[(TopicPartition, DirectoryId)]) -> Vec<(i32, u128)> {
        planned.iter().map(|(id, to)| (id.partition.0, to.0.as_u128())).collect()
    }

    #[test]
    fn the_largest_goes_where_there_is_most_room() {
        let rooms = vec![room(1, 100, 1_000, 1), room(2, 300, 1_000, 2)];
        let planned = plan(vec![lost(0, 40), lost(1, 150), lost(2, 100)], rooms.clone());
        assert_eq!(numbers(&planned), [(1, 2), (2, 2), (0, 1)]);
        // Nothing is filled to the brim, nor is there room twice on one volume.
        assert!(plan(vec![lost(0, 260)], rooms).is_empty());
        let shared = vec![room(1, 300, 1_000, 1), room(2, 300, 1_000, 1)];
        let planned = plan(vec![lost(0, 150), lost(1, 150)], shared);
        assert_eq!(planned.len(), 1);
    }

    #[test]
    fn directories_with_equal_free_space_get_equally_many() {
        let rooms = vec![room(1, 300, 1_000, 1), room(2, 300, 1_000, 1)];
        let planned = plan((0..20).map(|index| lost(index, 1)).collect(), rooms);
        assert_eq!(numbers(&planned).iter().filter(|(_, to)| *to == 1).count(), 10);
    }

    #[test]
    fn a_volume_that_reports_no_size_is_the_last_choice() {
        let rooms = vec![room(1, 300, 1_000, 1), room(2, u64::MAX, u64::MAX, u64::MAX)];
        let planned = plan(vec![lost(0, 200), lost(1, 100)], rooms);
        assert_eq!(numbers(&planned), [(0, 1), (1, 2)]);
    }

    #[test]
    fn what_is_on_its_way_has_its_room() {
        let mut rooms =
            vec![room(1, 100, 1_000, 1), room(2, 300, 1_000, 2), room(3, 100, 1_000, 1)];
        let coming = [(rooms[0].directory, 40), (rooms[1].directory, 900)];
        reserve(&mut rooms, coming.into_iter());
        assert_eq!(rooms.iter().map(|room| room.bytes).collect::<Vec<_>>(), [10, 0, 10]);
    }

    proptest! {
        #[test]
        fn no_volume_is_filled(
            sizes in prop::collection::vec(0..500u64, 0..40),
            rooms in prop::collection::vec((0..2_000u64, 0..2_000u64), 0..5),
        ) {
            let all: Vec<_> = (0..).zip(&sizes).map(|(n, bytes)| lost(n, *bytes)).collect();
            let volumes: Vec<_> = (1..).zip(&rooms)
                .map(|(n, (usable, more))| room(n, *usable, usable + more, n as u64))
                .collect();
            let planned = plan(all.clone(), volumes.clone());
            for volume in &volumes {
                let goes = planned.iter().filter(|(_, to)| *to == volume.directory);
                let taken: u64 = goes.map(|(id, _)| sizes[id.partition.0 as usize]).sum();
                prop_assert!(taken <= volume.bytes);
                // What is left out fits nowhere.
                for one in &all {
                    let is_planned = planned.iter().any(|(id, _)| *id == one.id);
                    prop_assert!(is_planned || volume.bytes < taken + one.bytes.max(1));
                }
            }
        }
    }
}
