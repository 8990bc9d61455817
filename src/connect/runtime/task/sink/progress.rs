//! Tracks which offsets a sink task may commit. It does no I/O.
//!
//! A record is *staged* when it has been read, and *consumed* when the sink has accepted it or it
//! was dropped, and its dead letter is durable.
//!
//! Invariant: a commit is for an owned partition, and exceeds neither what is consumed nor what the
//! sink reports as durable.

use std::{collections::BTreeMap, ops::Range};

use ottla_client::Partition;
use ottla_connect_api::{Error, History, Result, SinkOffsets};

/// Each offset is that of the next record.
#[derive(Debug)]
struct Position {
    start: i64,
    /// Whether the sink has chosen `start`, because it stores its own offsets.
    is_own: bool,
    staged: i64,
    consumed: i64,
    committed: Option<i64>,
}

#[derive(Debug, Default)]
pub(super) struct Progress(BTreeMap<Partition, Position>);

impl Progress {
    /// Adds a partition that is read from `start`. An offset equal to `committed` is not committed.
    pub(super) fn assign(
        &mut self,
        partition: Partition,
        start: i64,
        committed: Option<i64>,
        is_own: bool,
    ) {
        self.0.insert(
            partition,
            Position { start, is_own, staged: start, consumed: start, committed },
        );
    }

    pub(super) fn remove(&mut self, partitions: &[Partition]) {
        for partition in partitions {
            self.0.remove(partition);
        }
    }

    pub(super) fn partitions(&self) -> Vec<Partition> {
        self.0.keys().cloned().collect()
    }

    /// Fails if `auto.offset.reset` has moved the consumer back, which only the group's offset may
    /// cause. A run that has read records restarts, and so finds out whose offset it is.
    pub(super) fn check_order(
        &self,
        partition: &Partition,
        from: i64,
        history: &History,
    ) -> Result<()> {
        match self.0.get(partition).filter(|at| from < at.staged) {
            Some(at) if at.staged > at.start => Err(Error::retriable(format!(
                "the log of {partition} no longer has offset {}, so the task restarts",
                at.staged
            ))),
            Some(at) if at.is_own => Err(history.report_lost(vec![(partition.clone(), at.start)])),
            Some(at) => {
                history.report_reset(partition, at.start);
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// The offsets that a consumer leaves out if it continues at `to`.
    pub(super) fn gap(&self, partition: &Partition, to: i64) -> Option<Range<i64>> {
        Some(self.0.get(partition)?.staged..to).filter(|offsets| !offsets.is_empty())
    }

    pub(super) fn is_committed(&self, partition: &Partition, offset: i64) -> bool {
        self.0.get(partition).is_some_and(|position| position.committed >= Some(offset))
    }

    pub(super) fn stage(&mut self, partition: &Partition, next: i64) {
        if let Some(position) = self.0.get_mut(partition) {
            position.staged = next;
        }
    }

    /// Forgets what is staged of a topic.
    pub(super) fn unstage(&mut self, topic: &str) {
        let own = self.0.iter_mut().filter(|(partition, _)| *partition.topic == *topic);
        own.for_each(|(_, position)| position.staged = position.consumed);
    }

    /// The partitions of a topic, each with the consumed offsets that are not committed.
    pub(super) fn pending(&self, topic: &str) -> Vec<(Partition, Range<i64>)> {
        let own = self.0.iter().filter(|(partition, _)| *partition.topic == *topic);
        own.map(|(it, at)| (it.clone(), at.committed.unwrap_or(at.start)..at.consumed)).collect()
    }

    pub(super) fn consume_staged(&mut self) {
        self.0.values_mut().for_each(|position| position.consumed = position.staged);
    }

    pub(super) fn consumed(&self) -> SinkOffsets {
        self.0.iter().map(|(partition, at)| (partition.clone(), at.consumed)).collect()
    }

    /// The offsets to commit, given the result of `pre_commit`.
    pub(super) fn committable(&self, durable: SinkOffsets) -> SinkOffsets {
        let limit = |(partition, offset): (Partition, i64)| {
            let position = self.0.get(&partition)?;
            let offset = offset.min(position.consumed);
            (offset >= 0 && position.committed != Some(offset)).then_some((partition, offset))
        };
        durable.into_iter().filter_map(limit).collect()
    }

    pub(super) fn set_committed(&mut self, offsets: &SinkOffsets) {
        for (partition, offset) in offsets {
            if let Some(position) = self.0.get_mut(partition) {
                position.committed = Some(*offset);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

    use super::*;

    #[test]
    fn a_commit_is_limited_to_owned_partitions_and_consumed_records() {
        let (owned, foreign) = (Partition::new("t", 0), Partition::new("t", 1));
        let mut progress = Progress::default();
        progress.assign(owned.clone(), 5, Some(5), false);
        let claimed = SinkOffsets::from([(owned.clone(), 99), (foreign, 99)]);
        progress.stage(&owned, 8);
        assert!(progress.committable(claimed.clone()).is_empty());
        progress.consume_staged();
        let offsets = progress.committable(claimed.clone());
        assert_eq!(offsets, SinkOffsets::from([(owned, 8)]));
        progress.set_committed(&offsets);
        assert!(progress.committable(claimed).is_empty());
    }

    #[test]
    fn only_the_offset_of_the_group_may_be_reset_to_an_earlier_one() {
        let (partition, history) = (Partition::new("t", 0), History::default());
        for is_own in [false, true] {
            let mut progress = Progress::default();
            progress.assign(partition.clone(), 5, None, is_own);
            assert_eq!(progress.check_order(&partition, 5, &history), Ok(()));
            assert_eq!(
                matches!(progress.check_order(&partition, 0, &history), Err(Error::Fatal(_))),
                is_own
            );
            progress.stage(&partition, 8);
            assert!(matches!(
                progress.check_order(&partition, 7, &history),
                Err(Error::Retriable(_))
            ));
        }
    }

    /// A sink that buffers, rejects records, and overstates its progress if its buffer is empty.
    #[test]
    fn no_crash_leaves_a_commit_past_a_record_that_is_not_durable() {
        let partition = Partition::new("t", 0);
        for seed in 0..200 {
            let mut random = SmallRng::seed_from_u64(seed);
            let (mut stored, mut committed) = (BTreeSet::new(), 0);
            while committed < 100 {
                let mut progress = Progress::default();
                progress.assign(partition.clone(), committed, Some(committed), false);
                let (mut next, mut staged, mut buffer) = (committed, Vec::new(), Vec::new());
                let mut has_failed = false;
                while !random.random_ratio(1, 40) {
                    match random.random_range(0..4) {
                        0 if !has_failed => {
                            staged.push(next);
                            next += 1;
                            progress.stage(&partition, next);
                        }
                        1 if !has_failed => {
                            has_failed = !staged.is_empty() && random.random_ratio(1, 10);
                            if has_failed {
                                staged.truncate(random.random_range(0..staged.len()));
                            } else {
                                progress.consume_staged();
                            }
                            buffer.append(&mut staged);
                        }
                        2 => stored.extend(buffer.drain(..)),
                        _ => {
                            let durable = buffer.first().copied().unwrap_or(i64::MAX);
                            let offsets =
                                progress.committable([(partition.clone(), durable)].into());
                            committed = offsets.get(&partition).copied().unwrap_or(committed);
                            progress.set_committed(&offsets);
                            let durable = stored.range(..committed).count();
                            assert_eq!(durable as i64, committed, "seed {seed}");
                        }
                    }
                }
            }
        }
    }
}
