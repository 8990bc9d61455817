//! Decides what a table's repair markers mean for its records. No I/O.
//!
//! Invariants: a repair is published only after every partition has passed its `End`. A record that
//! precedes its partition's last `Begin` is never written again, because it could restore a row that
//! the repair has deleted. A replayed marker changes nothing.

use std::collections::BTreeMap;

use ottla_connect_api::Marker;
use serde::{Deserialize, Serialize};

/// Where a record is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::sink) enum Route {
    Copy,
    Staging,
    /// Nowhere, because a snapshot follows it.
    Superseded,
}

/// What the caller does after a marker, besides storing the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    None,
    /// A repair has started, and the staged rows of any earlier one are obsolete.
    Start,
    /// Replace the copy's rows, and store the state in the same transaction.
    Publish,
    /// Drop the staging table, which a crash may have left.
    CleanUp,
    /// The marker's repair cannot be applied, so the copy may have rows that the source lacks.
    Missed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Step {
    Begun,
    Ended,
    Published,
}

/// A partition's last `Begin`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Cursor {
    id: i64,
    offset: i64,
    /// What shows whether the log still has that marker.
    history: Option<String>,
    step: Step,
}

/// The latest repair of one source table. A stored format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Repair {
    pub(super) id: i64,
    pub(super) partitions: i32,
    is_published: bool,
    /// Whether it was published without a row, and so without the table's present key and types.
    /// The next rows are then staged and published too.
    #[serde(default)]
    pub(super) lacks_shape: bool,
    cursors: BTreeMap<i32, Cursor>,
}

impl Repair {
    /// Only a `Begin` in `partition` changes a result other than [`Route::Staging`] to that one, so a
    /// partition's owner needs the current state only for staged records.
    pub(super) fn route(&self, partition: i32, offset: i64) -> Route {
        match self.cursors.get(&partition) {
            None => Route::Copy,
            Some(cursor) if offset < cursor.offset => Route::Superseded,
            Some(cursor) if cursor.step == Step::Published && !self.lacks_shape => Route::Copy,
            Some(cursor) if cursor.id == self.id => Route::Staging,
            Some(_) => Route::Superseded,
        }
    }

    /// Whether the copy lacks the partition's latest records until a repair is published.
    pub(super) fn withholds(&self, partition: i32) -> bool {
        self.cursors.get(&partition).is_some_and(|cursor| cursor.step != Step::Published)
    }

    /// The partitions that have not reached the latest repair's `End`.
    pub(super) fn awaited(&self) -> impl Iterator<Item = i32> {
        (0..self.partitions).filter(|partition| {
            let cursor = self.cursors.get(partition);
            cursor.is_none_or(|cursor| cursor.id != self.id || cursor.step == Step::Begun)
        })
    }

    /// Whether the latest repair cannot be published before `partition` delivers more of it.
    pub(super) fn awaits(&self, partition: i32) -> bool {
        !self.is_published && self.awaited().any(|awaited| awaited == partition)
    }

    /// Whether some partition has not reached the latest repair's `Begin`.
    pub(super) fn lacks_begin(&self) -> bool {
        let has_begun = |partition| self.cursors.get(&partition).is_some_and(|it| it.id == self.id);
        !self.is_published && !(0..self.partitions).all(has_begun)
    }

    /// The offset of the partition's last `Begin`, and the history that was stored with it.
    pub(super) fn last_begin(&self, partition: i32) -> Option<(i64, Option<&str>)> {
        self.cursors.get(&partition).map(|cursor| (cursor.offset, cursor.history.as_deref()))
    }

    pub(super) fn handle_begin(
        &mut self,
        marker: &Marker,
        (partition, offset): (i32, i64),
        history: Option<String>,
    ) -> Effect {
        let is_known = |cursor: &Cursor| offset <= cursor.offset || marker.id <= cursor.id;
        if self.cursors.get(&partition).is_some_and(is_known) || partition >= marker.partitions {
            return Effect::None;
        }
        let (step, effect) = if marker.id > self.id {
            (self.id, self.partitions) = (marker.id, marker.partitions);
            (self.is_published, self.lacks_shape) = (false, false);
            (Step::Begun, Effect::Start)
        } else if self.is_published {
            // A user has moved only this partition back, and the records before the marker are written.
            (Step::Published, Effect::Missed)
        } else {
            (Step::Begun, Effect::None)
        };
        self.cursors.insert(partition, Cursor { id: marker.id, offset, history, step });
        effect
    }

    pub(super) fn handle_end(
        &mut self,
        marker: &Marker,
        (partition, offset): (i32, i64),
    ) -> Effect {
        let Some(cursor) = self.cursors.get_mut(&partition) else { return Effect::Missed };
        if offset < cursor.offset {
            return Effect::None;
        }
        if marker.id != cursor.id {
            return Effect::Missed;
        }
        if cursor.step == Step::Published {
            let is_complete = self.is_published && !self.lacks_shape;
            return if is_complete { Effect::CleanUp } else { Effect::None };
        }
        cursor.step = Step::Ended;
        if self.awaited().next().is_some() {
            return Effect::None;
        }
        self.is_published = true;
        self.cursors.values_mut().for_each(|cursor| cursor.step = Step::Published);
        Effect::Publish
    }

    /// Forgets a partition whose offsets no longer mean what they did. Once all are forgotten, a
    /// replay runs the repair again.
    pub(super) fn forget(&mut self, partition: i32) {
        self.cursors.remove(&partition);
        if self.cursors.is_empty() {
            *self = Self::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use ottla_connect_api::Phase;
    use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

    use super::*;

    const KEYS: usize = 9;

    /// A version by key. Each write of the source has a higher one.
    type Rows = BTreeMap<usize, i64>;

    #[derive(Clone)]
    enum Event {
        Row { key: usize, version: Option<i64>, snapshot: Option<i64> },
        Marker(Marker),
    }

    fn marker(id: i64, phase: Phase, partitions: usize) -> Marker {
        Marker { id, phase, table: "t".into(), partitions: partitions.try_into().unwrap() }
    }

    /// A source that loses changes, and whose capture crashes during some repairs.
    struct Capture {
        rows: Rows,
        clock: i64,
        logs: Vec<Vec<Event>>,
        /// The rows of each finished snapshot.
        snapshots: BTreeMap<i64, Rows>,
    }

    impl Capture {
        fn change(&mut self, random: &mut SmallRng, is_lost: bool) {
            self.clock += 1;
            let key = random.random_range(0..KEYS);
            let version = random.random_bool(0.6).then_some(self.clock);
            apply(&mut self.rows, key, version);
            if !is_lost {
                let partition = key % self.logs.len();
                self.logs[partition].push(Event::Row { key, version, snapshot: None });
            }
        }

        /// Returns whether the repair has finished.
        fn repair(&mut self, random: &mut SmallRng) -> bool {
            self.clock += 1;
            let (id, count) = (self.clock, self.logs.len());
            let markers =
                |phase| (0..count).map(move |to| (to, Event::Marker(marker(id, phase, count))));
            let rows = self.rows.iter().map(|(&key, &version)| {
                (key % count, Event::Row { key, version: Some(version), snapshot: Some(id) })
            });
            let mut events =
                Vec::from_iter(markers(Phase::Begin).chain(rows).chain(markers(Phase::End)));
            let is_finished = random.random_bool(0.6);
            if is_finished {
                self.snapshots.insert(id, self.rows.clone());
            } else {
                events.truncate(random.random_range(0..events.len()));
            }
            events.into_iter().for_each(|(to, event)| self.logs[to].push(event));
            is_finished
        }
    }

    fn apply(rows: &mut Rows, key: usize, version: Option<i64>) {
        match version {
            Some(version) => rows.insert(key, version),
            None => rows.remove(&key),
        };
    }

    fn generate(random: &mut SmallRng) -> Capture {
        let logs = vec![Vec::new(); random.random_range(1..=3)];
        let mut capture = Capture { rows: Rows::new(), clock: 0, logs, snapshots: BTreeMap::new() };
        for _ in 0..40 {
            let is_lost = random.random_bool(0.1);
            capture.change(random, is_lost);
            while is_lost && !capture.repair(random) {
                capture.change(random, true);
            }
        }
        capture
    }

    /// Each partition has a task of its own, with a copy of the state that it reloads only if it must.
    fn simulate(seed: u64) {
        let random = &mut SmallRng::seed_from_u64(seed);
        let Capture { rows, logs, snapshots, .. } = generate(random);
        let (mut stored, mut copy, mut staging) = (Repair::default(), Rows::new(), Rows::new());
        let (mut positions, mut cached) = (vec![0; logs.len()], vec![stored.clone(); logs.len()]);
        let mut published = BTreeSet::new();
        while (0..logs.len()).any(|task| positions[task] < logs[task].len()) {
            let task = random.random_range(0..logs.len());
            if random.random_bool(0.02) {
                positions[task] = random.random_range(0..=positions[task]);
                cached[task] = stored.clone();
            }
            let Some(event) = logs[task].get(positions[task]) else { continue };
            let at = (task.try_into().unwrap(), positions[task].try_into().unwrap());
            positions[task] += 1;
            let last_published = published.last().copied().unwrap_or(0);
            match *event {
                Event::Row { key, version, snapshot } => {
                    if cached[task].route(at.0, at.1) == Route::Staging {
                        cached[task] = stored.clone();
                    }
                    match cached[task].route(at.0, at.1) {
                        Route::Copy => {
                            assert!(snapshot.is_none_or(|id| id == last_published), "seed {seed}");
                            let is_older = snapshot.is_none() && version < Some(last_published);
                            assert!(version.is_none() || !is_older, "seed {seed}");
                            apply(&mut copy, key, version);
                        }
                        Route::Staging => apply(&mut staging, key, version),
                        Route::Superseded => {}
                    }
                }
                Event::Marker(ref marker) => {
                    let effect = match marker.phase {
                        Phase::Begin => stored.handle_begin(marker, at, None),
                        Phase::End => stored.handle_end(marker, at),
                    };
                    match effect {
                        Effect::Start | Effect::CleanUp => staging.clear(),
                        Effect::Publish => {
                            let snapshot = &snapshots[&marker.id];
                            let is_current = |(key, version): (&usize, &i64)| {
                                *version > marker.id || snapshot.get(key) == Some(version)
                            };
                            assert!(staging.iter().all(is_current), "seed {seed}");
                            assert!(published.insert(marker.id), "seed {seed}");
                            copy = std::mem::take(&mut staging);
                        }
                        Effect::Missed => panic!("seed {seed}: no marker was lost"),
                        Effect::None => {}
                    }
                    cached[task] = stored.clone();
                }
            }
        }
        assert_eq!(copy, rows, "seed {seed}");
        assert_eq!(published.last(), snapshots.keys().next_back(), "seed {seed}");
        assert!(!(0..3).any(|partition| stored.withholds(partition)), "seed {seed}");
    }

    #[test]
    fn the_copy_equals_its_source_after_gaps_crashes_and_replays() {
        (0..2000).for_each(simulate);
    }

    #[test]
    fn a_repair_that_a_partition_has_missed_or_forgotten_is_reported() {
        let (begin, end) = (marker(7, Phase::Begin, 2), marker(7, Phase::End, 2));
        let mut repair = Repair::default();
        assert_eq!(repair.handle_end(&end, (0, 9)), Effect::Missed);
        for partition in [0, 1] {
            repair.handle_begin(&begin, (partition, 5), None);
        }
        assert_eq!(repair.handle_end(&end, (0, 9)), Effect::None);
        assert_eq!(repair.handle_end(&end, (1, 9)), Effect::Publish);
        assert_eq!(repair.handle_end(&marker(8, Phase::End, 2), (1, 20)), Effect::Missed);

        repair.forget(0);
        assert_eq!(repair.handle_begin(&begin, (0, 5), None), Effect::Missed);
        assert_eq!(repair.route(0, 6), Route::Copy);
        repair.forget(0);
        repair.forget(1);
        assert_eq!(repair.handle_begin(&begin, (0, 5), None), Effect::Start);
    }
}
