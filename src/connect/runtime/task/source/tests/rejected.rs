//! Runs the real stages with a model of an exact capture, some of whose records the converter rejects.

use std::collections::BTreeSet;

use futures::future::BoxFuture;
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};
use tokio::time::{sleep, timeout};

use super::simulation::new_run;
use crate::task::{
    source::{rejections::CleanupPolicies, *},
    supervisor::Command,
    tests::support::{Probe, next_of, position, record},
};

const RECORDS: i64 = 120;
/// The tables take turns, and each has the topic of its name.
const TABLES: [&str; 3] = ["a", "b", "c"];
/// The records of `b` and of `c` that the converter rejects.
const REJECTED: [i64; 2] = [40, 44];

fn table_of(number: i64) -> &'static str {
    TABLES[number as usize % TABLES.len()]
}

struct World {
    random: SmallRng,
    /// The records that a consumer can read.
    log: Vec<i64>,
    offsets: SourceOffsets,
}

#[derive(Clone)]
struct Shared(Arc<Mutex<World>>);

impl Shared {
    fn new(seed: u64) -> Self {
        let random = SmallRng::seed_from_u64(seed);
        Self(Arc::new(Mutex::new(World { random, log: Vec::new(), offsets: position(0) })))
    }

    fn draw(&self, limit: u64) -> u64 {
        self.0.lock().random.random_range(0..limit)
    }

    async fn delay(&self, limit_ms: u64) {
        sleep(Duration::from_millis(self.draw(limit_ms))).await;
    }
}

fn withheld_tables(offsets: &SourceOffsets) -> BTreeSet<&'static str> {
    let is_withheld = |table: &&str| offsets.values().any(|offset| offset.contains_key(*table));
    TABLES.into_iter().filter(is_withheld).collect()
}

#[derive(Default)]
struct Case {
    tolerates_errors: bool,
    is_at_least_once: bool,
    is_compacted: bool,
    has_other_source: bool,
    /// Whether the capture cannot repair its tables.
    refuses: bool,
}

struct Capture {
    world: Shared,
    outputs: OutputTopics,
    refuses: bool,
    next: i64,
    withheld: BTreeSet<&'static str>,
}

impl SourceTask for Capture {
    fn poll(&mut self) -> BoxFuture<'_, Result<SourceBatch>> {
        Box::pin(async {
            // Whether this poll sees a rejection in the last batch is a race.
            if self.world.draw(2) == 0 {
                tokio::task::yield_now().await;
            }
            let withheld = self.outputs.accept_rejections(|topic, error| {
                assert!(!error.to_string().contains("hunter2"), "an offset would have the secret");
                self.withheld.extend(TABLES.into_iter().find(|table| *table == topic));
                if self.refuses { Err(error) } else { Ok(()) }
            })?;
            self.world.delay(10).await;
            let count = if withheld.is_empty() { self.world.draw(6) as i64 } else { 0 };
            let numbers = self.next..RECORDS.min(self.next + count);
            self.next = numbers.end;
            let to_record = |number: i64| match REJECTED.contains(&number) {
                true => record(table_of(number), "bad"),
                false => record(table_of(number), &number.to_string()),
            };
            let published = numbers.filter(|number| !self.withheld.contains(table_of(*number)));
            let (records, mut offsets) = (published.map(to_record).collect(), position(self.next));
            for offset in offsets.values_mut() {
                offset.extend(self.withheld.iter().map(|table| ((*table).to_owned(), true.into())));
            }
            Ok(SourceBatch { records, offsets, withheld, ..SourceBatch::default() })
        })
    }
}

struct Cluster {
    world: Shared,
    is_at_least_once: bool,
    uncommitted: Vec<i64>,
}

impl Output for Cluster {
    async fn send(&mut self, outgoing: Outgoing) -> Result<()> {
        self.world.delay(3).await;
        let number = str::from_utf8(&outgoing.record.value.unwrap()).unwrap().parse().unwrap();
        if self.is_at_least_once {
            self.world.0.lock().log.push(number);
        } else {
            self.uncommitted.push(number);
        }
        Ok(())
    }

    async fn send_marker(&mut self, _: RoutedMarker) -> Result<()> {
        unreachable!("the capture repairs nothing")
    }

    fn check(&mut self) -> Result<()> {
        Ok(())
    }

    async fn commit(&mut self, offsets: &SourceOffsets) -> Result<()> {
        self.world.delay(30).await;
        let mut world = self.world.0.lock();
        world.log.append(&mut self.uncommitted);
        world.offsets.clone_from(offsets);
        Ok(())
    }

    async fn close(&mut self) {}
}

struct Policies {
    is_compacted: bool,
}

impl CleanupPolicies for Policies {
    fn is_compacted<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<bool>> {
        // The next poll starts meanwhile, as it does during a request to the cluster.
        Box::pin(async {
            tokio::task::yield_now().await;
            Ok(self.is_compacted)
        })
    }
}

/// Runs a task until it fails, stops or crashes.
async fn incarnation(world: &Shared, case: &Case, boundary: Boundary) -> Result<()> {
    let Case { tolerates_errors, is_at_least_once, is_compacted, has_other_source, refuses } =
        *case;
    let probe = Probe::default();
    probe.state.lock().other_source = has_other_source.then(|| "other".to_owned());
    let keys = if tolerates_errors { "errors.tolerance=all" } else { "" };
    let (run, stop) = new_run(keys, probe, None).await;
    let (offsets, outputs) = (world.0.lock().offsets.clone(), OutputTopics::default());
    let rejections = Rejections::for_capture(outputs.clone(), Policies { is_compacted });
    let (next, withheld) = (next_of(&offsets), withheld_tables(&offsets));
    let task = Box::new(Capture { world: world.clone(), outputs, refuses, next, withheld });
    let output = Cluster { world: world.clone(), is_at_least_once, uncommitted: Vec::new() };
    let pipeline = Pipeline::new(&run).unwrap();
    let stream = stream(&run, task, pipeline, rejections, output, boundary, 1000);
    let [stop_after, crash_after] = [(); 2].map(|()| Duration::from_millis(world.draw(80)));
    let _stopper = Spawned::new(async move {
        sleep(stop_after).await;
        stop.send_replace(Command::Stop);
    });
    timeout(crash_after, stream).await.unwrap_or(Ok(()))
}

/// Restarts the task until it fails or has committed all records, and checks the commits after each run.
async fn simulate(seed: u64, case: &Case) -> (Shared, Result<()>) {
    let interval = Boundary::Interval(Duration::from_millis(20));
    let boundary = [Boundary::Poll, interval, Boundary::Connector][seed as usize % 3];
    let shared = Shared::new(seed);
    for _ in 0..1000 {
        let result = incarnation(&shared, case, boundary).await;
        let world = shared.0.lock();
        let (end, withheld) = (next_of(&world.offsets), withheld_tables(&world.offsets));
        let is_skipped = |number: &i64| {
            if case.tolerates_errors {
                return REJECTED.contains(number);
            }
            REJECTED.iter().any(|first| first <= number && table_of(*first) == table_of(*number))
        };
        assert!(!world.log.iter().any(is_skipped), "seed {seed}: a row overtook a rejected one");
        let (skipped, written): (Vec<_>, Vec<_>) = (0..end).partition(is_skipped);
        if case.is_at_least_once {
            assert!(written.iter().all(|number| world.log.contains(number)), "seed {seed}");
        } else {
            assert_eq!(world.log, written, "seed {seed}");
        }
        let expected = skipped.into_iter().map(table_of).filter(|_| !case.tolerates_errors);
        assert_eq!(withheld, BTreeSet::from_iter(expected), "seed {seed} at {end}");
        if result.is_err() || end == RECORDS {
            return (shared.clone(), result);
        }
    }
    panic!("seed {seed} makes no progress");
}

#[tokio::test(start_paused = true)]
async fn no_offset_passes_a_rejected_record_without_its_withheld_table() {
    for seed in 0..60 {
        let case = Case { is_at_least_once: seed % 2 == 0, ..Case::default() };
        assert_eq!(simulate(seed, &case).await.1, Ok(()), "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_tolerated_record_is_skipped_and_withholds_no_table() {
    let case = Case { tolerates_errors: true, ..Case::default() };
    assert_eq!(simulate(0, &case).await.1, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn the_task_fails_before_a_rejected_record_that_no_repair_can_replace() {
    for (seed, case) in (0..).zip([
        Case { refuses: true, ..Case::default() },
        Case { refuses: true, is_at_least_once: true, ..Case::default() },
        Case { is_compacted: true, ..Case::default() },
        Case { has_other_source: true, ..Case::default() },
    ]) {
        let (world, result) = simulate(seed, &case).await;
        let Err(Error::Data(message)) = result else { panic!("seed {seed}: {result:?}") };
        assert!(message.contains("record for 'b'") && message.contains("restart"), "{message}");
        assert!(next_of(&world.0.lock().offsets) <= REJECTED[0]);
    }
}
