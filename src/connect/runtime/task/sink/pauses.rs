//! Decides when a sink retries a topic that has failed, and where that topic resumes. No I/O.
//!
//! A topic is *paused* from its failure on: the sink has closed its partitions, and the consumer only
//! scans them for a repair's `Begin` marker. It is *on trial* from a retry until the sink has stored what
//! had failed, and still counts as failed meanwhile.
//!
//! Invariants: a retry skips records only up to a `Begin`, which supersedes them. The scan covers every
//! offset that is not durable, and each only once. Only a new `Begin` or a user shortens the back-off.

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use ottla_client::Partition;
use ottla_connect_api::{Error, Origin, SinkOffsets};
use ottla_core::base::Backoff;
use tokio::time::Instant;

/// It also lets the scan find a `Begin` in the topic's other partitions.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// A topic that works for this long starts its back-off again.
const STABLE_PERIOD: Duration = Duration::from_secs(300);

/// What the sink must store to show that a failure is over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum FailedAt {
    Record(Origin),
    /// All that it had received.
    Pending,
}

#[derive(Debug, Clone)]
pub(super) struct TopicFailure {
    pub(super) error: Error,
    pub(super) at: FailedAt,
}

/// Each offset is that of the next record.
#[derive(Debug, Default)]
struct Cursor {
    durable: i64,
    /// A trial must get this far.
    target: i64,
    scanned: i64,
    /// The offset of the last `Begin` that the scan has found.
    begin: Option<i64>,
    /// Whether the trial starts at `begin`, and has not fetched it yet.
    is_skipping: bool,
}

#[derive(Debug)]
struct Pause {
    failure: TopicFailure,
    backoff: Backoff,
    /// `None` during a trial.
    retry_at: Option<Instant>,
    cursors: BTreeMap<Partition, Cursor>,
}

impl Pause {
    /// Whether it is on trial, and the sink has accepted what had failed.
    fn is_accepted(&self, consumed: &SinkOffsets) -> bool {
        let has_passed = |(partition, cursor): (&Partition, &Cursor)| {
            !cursor.is_skipping && consumed.get(partition) >= Some(&cursor.target)
        };
        self.retry_at.is_none() && self.cursors.iter().all(has_passed)
    }

    fn hasten(&mut self, now: Instant) {
        self.retry_at = self.retry_at.map(|at| at.min(now + MIN_BACKOFF));
    }
}

/// The failed topics of one assignment.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    failed: BTreeMap<Arc<str>, Pause>,
    /// With the time at which each passed its trial. A sink can find the same failure again later.
    passed: BTreeMap<Arc<str>, (Instant, Pause)>,
}

impl Pauses {
    pub(super) fn is_empty(&self) -> bool {
        self.failed.is_empty()
    }

    /// Whether the topic is paused or on trial.
    pub(super) fn has_failed(&self, topic: &str) -> bool {
        self.failed.contains_key(topic)
    }

    pub(super) fn is_paused(&self, topic: &str) -> bool {
        self.failed.get(topic).is_some_and(|pause| pause.retry_at.is_some())
    }

    pub(super) fn is_skipping(&self, partition: &Partition) -> bool {
        let cursor =
            self.failed.get(&partition.topic).and_then(|pause| pause.cursors.get(partition));
        cursor.is_some_and(|cursor| cursor.is_skipping)
    }

    /// The offset of the record that has failed, if it is in this partition.
    pub(super) fn failed_offset(&self, partition: &Partition) -> Option<i64> {
        match &self.failed.get(&partition.topic)?.failure.at {
            FailedAt::Record(origin) if origin.partition == *partition => Some(origin.offset),
            _ => None,
        }
    }

    /// Each error, with its record or else the first offset that is not durable.
    pub(super) fn failures(&self) -> impl Iterator<Item = (Origin, &Error)> {
        self.failed.values().filter_map(|Pause { failure, cursors, .. }| {
            let origin = if let FailedAt::Record(origin) = &failure.at {
                origin.clone()
            } else {
                let pending = cursors.iter().find(|(_, cursor)| cursor.durable < cursor.target);
                let (partition, cursor) = pending.or(cursors.first_key_value())?;
                Origin { partition: partition.clone(), offset: cursor.durable }
            };
            Some((origin, &failure.error))
        })
    }

    /// Pauses a topic. `pending` has each of its partitions, with the offsets that the sink has received
    /// and that are not durable. Returns where the scan continues.
    pub(super) fn handle_failure(
        &mut self,
        topic: Arc<str>,
        failure: TopicFailure,
        pending: Vec<(Partition, Range<i64>)>,
        now: Instant,
    ) -> SinkOffsets {
        let recent = self.passed.remove(&topic).filter(|(at, _)| now - *at < STABLE_PERIOD);
        let (mut backoff, mut cursors) =
            match self.failed.remove(&topic).or(recent.map(|(_, pause)| pause)) {
                Some(earlier) => (earlier.backoff, earlier.cursors),
                None => (Backoff::new(MIN_BACKOFF, MAX_BACKOFF), BTreeMap::new()),
            };
        for (partition, offsets) in pending {
            let target = match &failure.at {
                FailedAt::Record(origin) if origin.partition == partition => origin.offset + 1,
                _ => offsets.end,
            };
            let cursor = cursors.entry(partition).or_default();
            let scanned = cursor.scanned.max(offsets.start);
            *cursor =
                Cursor { durable: offsets.start, target, scanned, is_skipping: false, ..*cursor };
        }
        let scans = cursors.iter().map(|(partition, it)| (partition.clone(), it.scanned)).collect();
        let retry_at = Some(now + backoff.next_pause());
        self.failed.insert(topic, Pause { failure, backoff, retry_at, cursors });
        scans
    }

    /// The scan has reached `next`. `begin` is the last such marker in the part that it has just read.
    pub(super) fn handle_scan(
        &mut self,
        partition: &Partition,
        next: i64,
        begin: Option<i64>,
        now: Instant,
    ) {
        let Some(pause) = self.failed.get_mut(&partition.topic) else { return };
        let Some(cursor) = pause.cursors.get_mut(partition) else { return };
        cursor.scanned = next;
        if begin > cursor.begin {
            cursor.begin = begin;
            pause.hasten(now);
        }
    }

    /// A user has accepted a gap, at which a topic may have paused.
    pub(super) fn handle_acceptance(&mut self, now: Instant) {
        self.failed.values_mut().for_each(|pause| pause.hasten(now));
    }

    /// Whether the sink has accepted the records of a trial, so that a commit may end it.
    pub(super) fn awaits_commit(&self, consumed: &SinkOffsets) -> bool {
        self.failed.values().any(|pause| pause.is_accepted(consumed))
    }

    /// Ends the trials whose records the sink has stored. It may hold back an accepted record and fail
    /// it later. `durable` lacks a partition whose offset the sink withholds, as during a repair.
    pub(super) fn handle_commit(
        &mut self,
        consumed: &SinkOffsets,
        durable: &SinkOffsets,
        now: Instant,
    ) {
        let is_stored = |(partition, cursor): (&Partition, &Cursor)| {
            durable.get(partition).is_none_or(|offset| *offset >= cursor.target)
        };
        let passed = (self.failed).extract_if(.., |_, pause| {
            pause.is_accepted(consumed) && pause.cursors.iter().all(is_stored)
        });
        self.passed.extend(passed.map(|(topic, pause)| (topic, (now, pause))));
    }

    /// Starts the trials that are due. Returns the partitions to open, with their durable offsets.
    pub(super) fn take_due(&mut self, now: Instant) -> SinkOffsets {
        let mut due = SinkOffsets::new();
        for Pause { retry_at, cursors, .. } in self.failed.values_mut() {
            if retry_at.take_if(|at| *at <= now).is_some() {
                due.extend(cursors.iter().map(|(partition, it)| (partition.clone(), it.durable)));
            }
        }
        due
    }

    /// Returns where to fetch a partition that the sink would read from `start`.
    pub(super) fn resume(&mut self, partition: &Partition, start: i64) -> i64 {
        let pause = self.failed.get_mut(&partition.topic);
        let Some(cursor) = pause.and_then(|it| it.cursors.get_mut(partition)) else { return start };
        let begin = cursor.begin.filter(|begin| *begin > start);
        cursor.is_skipping = begin.is_some();
        begin.unwrap_or(start)
    }

    /// The `Begin` that this fetch must start with, if [`resume`](Self::resume) has skipped to it.
    pub(super) fn take_skip(&mut self, partition: &Partition) -> Option<i64> {
        let pause = self.failed.get_mut(&partition.topic)?;
        let cursor = pause.cursors.get_mut(partition).filter(|cursor| cursor.is_skipping)?;
        cursor.is_skipping = false;
        cursor.begin
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

    use super::*;

    const TICK: Duration = Duration::from_millis(250);

    fn failure(at: FailedAt) -> TopicFailure {
        TopicFailure { error: Error::data("bad"), at }
    }

    #[test]
    fn the_back_off_doubles_until_the_topic_has_worked_for_a_while() {
        let (partition, mut pauses, mut now) =
            (Partition::new("t", 0), Pauses::default(), Instant::now());
        for seconds in [1, 2, 4, 8, 16, 32, 60, 60] {
            let pending = vec![(partition.clone(), 3..5)];
            pauses.handle_failure("t".into(), failure(FailedAt::Pending), pending, now);
            now += Duration::from_secs(seconds);
            assert!(pauses.take_due(now - TICK).is_empty());
            assert_eq!(pauses.take_due(now), [(partition.clone(), 3)].into());
        }
        let at = |offset| SinkOffsets::from([(partition.clone(), offset)]);
        // In the second case, the sink holds the last record back.
        for (consumed, durable, is_over) in [(4, 4, false), (5, 4, false), (5, 5, true)] {
            assert_eq!(pauses.awaits_commit(&at(consumed)), consumed == 5);
            pauses.handle_commit(&at(consumed), &at(durable), now);
            assert_eq!(pauses.is_empty(), is_over);
        }
        for (later, backoff) in [(TICK, MAX_BACKOFF), (STABLE_PERIOD, MIN_BACKOFF)] {
            now += later;
            let pending = vec![(partition.clone(), 5..5)];
            pauses.handle_failure("t".into(), failure(FailedAt::Pending), pending, now);
            now += backoff;
            assert!(pauses.take_due(now - TICK).is_empty() && !pauses.take_due(now).is_empty());
            pauses.handle_commit(&at(5), &SinkOffsets::new(), now);
        }
    }

    #[derive(Clone, Copy, PartialEq)]
    enum Entry {
        Good,
        Bad,
        Begin,
    }

    /// A partition of a sink that buffers, and discards its buffer when its topic fails.
    struct Model {
        id: Partition,
        log: Vec<Entry>,
        durable: i64,
        consumed: i64,
        position: i64,
    }

    #[test]
    fn a_topic_skips_only_to_a_begin_and_passes_every_failure_that_one_follows() {
        for seed in 0..200 {
            let mut random = SmallRng::seed_from_u64(seed);
            let (mut pauses, mut now) = (Pauses::default(), Instant::now());
            let is_repaired = random.random_bool(0.7);
            let mut models = Vec::from_iter((0..random.random_range(1..4)).map(|index| {
                let kinds = [Entry::Bad, Entry::Begin];
                let mut entry = || *kinds.get(random.random_range(0..12)).unwrap_or(&Entry::Good);
                let mut log = Vec::from_iter((0..30).map(|_| entry()));
                log.extend([Entry::Bad, if is_repaired { Entry::Begin } else { Entry::Good }]);
                Model { id: Partition::new("t", index), log, durable: 0, consumed: 0, position: 0 }
            }));
            let mut retries = 0;
            for _ in 0..4000 {
                now += TICK;
                let due = pauses.take_due(now);
                retries += usize::from(!due.is_empty());
                for model in models.iter_mut().filter(|model| due.contains_key(&model.id)) {
                    assert_eq!(due[&model.id], model.durable, "seed {seed}");
                    model.consumed = model.durable;
                    model.position = pauses.resume(&model.id, model.durable);
                }
                let index = random.random_range(0..models.len());
                if let Some(origin) = step(&mut models[index], &mut pauses, &mut random, now) {
                    let pending = models.iter().map(|it| (it.id.clone(), it.durable..it.consumed));
                    let failure = failure(FailedAt::Record(origin));
                    let scans = pauses.handle_failure("t".into(), failure, pending.collect(), now);
                    models.iter_mut().for_each(|model| model.position = scans[&model.id]);
                }
                let consumed = models.iter().map(|it| (it.id.clone(), it.consumed)).collect();
                pauses.handle_commit(&consumed, &consumed, now);
            }
            let is_read = models.iter().all(|model| model.consumed == model.log.len() as i64);
            assert_eq!((is_read, pauses.is_empty()), (is_repaired, is_repaired), "seed {seed}");
            assert!(retries < 100, "seed {seed}: {retries} retries");
        }
    }

    /// Fetches one record, and returns it if it fails.
    fn step(
        model: &mut Model,
        pauses: &mut Pauses,
        random: &mut SmallRng,
        now: Instant,
    ) -> Option<Origin> {
        let (offset, entry) = (model.position, *model.log.get(model.position as usize)?);
        model.position += 1;
        if pauses.is_paused("t") {
            pauses.handle_scan(
                &model.id,
                offset + 1,
                (entry == Entry::Begin).then_some(offset),
                now,
            );
            return None;
        }
        match pauses.take_skip(&model.id) {
            Some(begin) => assert!(begin == offset && entry == Entry::Begin),
            None => assert_eq!(offset, model.consumed),
        }
        if entry == Entry::Bad {
            return Some(Origin { partition: model.id.clone(), offset });
        }
        model.consumed = offset + 1;
        if random.random_ratio(1, 5) {
            model.durable = model.consumed;
        }
        None
    }
}
