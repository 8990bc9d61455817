//! Runs the real stages of a source against a model of a cluster, with seeded faults and crashes.

use futures::future::BoxFuture;
use ottla_connect_api::{
    KnownTopics, LossChanges, LossStore, Losses, Report, StoredConfig, TopicChanges, loss_id,
};
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use crate::task::source::*;
use crate::task::{
    supervisor::{Command, Reporter},
    tests::support::{self, Probe, next_of, position, raw, record},
};

const RECORDS: i64 = 120;
/// The length of the external system's transactions.
const TRANSACTION: i64 = 10;
/// The source reports a loss at each multiple of this.
const LOSS_INTERVAL: i64 = 7;

struct World {
    random: SmallRng,
    log: Vec<i64>,
    offset: i64,
    commits: Vec<i64>,
    unknown_outcomes: u32,
    losses: Losses,
}

#[derive(Clone)]
struct Shared(Arc<Mutex<World>>);

impl Shared {
    /// Takes a random time, and sometimes fails.
    async fn step(&self, max_ms: u64, one_in: u32) -> Result<()> {
        let delay_ms = self.0.lock().random.random_range(0..=max_ms);
        sleep(Duration::from_millis(delay_ms)).await;
        let fails = self.0.lock().random.random_ratio(1, one_in);
        if fails { Err(Error::retriable("injected")) } else { Ok(()) }
    }
}

impl LossStore for Shared {
    fn known_topics(&self) -> BoxFuture<'_, Result<KnownTopics>> {
        unreachable!("only a sink has them")
    }

    fn store_topics<'a>(&'a self, _: &'a TopicChanges) -> BoxFuture<'a, Result<()>> {
        unreachable!("only a sink has them")
    }

    fn losses(&self) -> Losses {
        self.0.lock().losses.clone()
    }

    fn store<'a>(&'a self, changes: &'a LossChanges) -> BoxFuture<'a, Result<()>> {
        Box::pin(async {
            self.step(10, 20).await?;
            changes.apply(&mut self.0.lock().losses, 0, 0);
            self.step(10, 20).await
        })
    }
}

struct Numbers(Shared, i64, Report);

impl SourceTask for Numbers {
    fn poll(&mut self) -> BoxFuture<'_, Result<SourceBatch>> {
        Box::pin(async {
            self.0.step(20, 25).await?;
            let limit = RECORDS.min((self.1 / TRANSACTION + 1) * TRANSACTION);
            let end = limit.min(self.1 + self.0.0.lock().random.random_range(0..6));
            let records = (self.1..end).map(|number| record("t", &number.to_string())).collect();
            for number in (self.1..end).filter(|number| number % LOSS_INTERVAL == 0) {
                self.2.set_past_problem(&number.to_string(), "lost".into());
            }
            self.1 = end;
            let is_inside_transaction = end % TRANSACTION != 0;
            let offsets = position(end);
            Ok(SourceBatch { records, offsets, is_inside_transaction, ..SourceBatch::default() })
        })
    }

    fn committed<'a>(&'a mut self, offsets: &'a SourceOffsets) -> BoxFuture<'a, Result<()>> {
        assert!(next_of(offsets) <= self.0.0.lock().offset, "acknowledged before the commit");
        Box::pin(self.0.step(2, 50))
    }
}

struct Transaction(Shared, Vec<i64>);

impl Output for Transaction {
    async fn send(&mut self, outgoing: Outgoing) -> Result<()> {
        self.0.step(3, 100).await?;
        self.1.push(str::from_utf8(&outgoing.record.value.unwrap()).unwrap().parse().unwrap());
        Ok(())
    }

    async fn send_marker(&mut self, _: RoutedMarker) -> Result<()> {
        unreachable!("the source repairs nothing")
    }

    fn check(&mut self) -> Result<()> {
        Ok(())
    }

    async fn commit(&mut self, offsets: &SourceOffsets) -> Result<()> {
        self.0.step(30, 10).await?;
        {
            let mut world = self.0.0.lock();
            world.log.append(&mut self.1);
            world.offset = next_of(offsets);
            world.commits.push(next_of(offsets));
        }
        self.0.step(30, 10).await.inspect_err(|_| self.0.0.lock().unknown_outcomes += 1)
    }

    async fn close(&mut self) {}
}

/// A run with these further keys, and the sender of its commands.
pub(super) async fn new_run(
    keys: &str,
    probe: Probe,
    store: Option<Arc<dyn LossStore>>,
) -> (Arc<Run>, watch::Sender<Command>) {
    let runtime = support::runtime(&[], "group", &probe);
    let properties = raw(&format!("connector.class=ListSource {keys}"));
    let stored = StoredConfig { properties, ..Default::default() };
    let prepared = runtime.0.preparer.prepare("c", &stored).await.unwrap();
    let (stop, commands) = watch::channel(Command::Run);
    let id = TaskId { connector: "c".into(), task: 0 };
    let run = Run {
        config: runtime.parse("c", prepared.config.clone()).unwrap().1,
        reporter: Arc::new(Reporter::new(id, Arc::new(probe), store)),
        runtime,
        prepared,
        commands,
        started: Instant::now(),
        is_first: true,
        is_retry: false,
    };
    (Arc::new(run), stop)
}

/// Runs a task until it fails, stops or crashes.
async fn incarnation(world: &Shared, boundary: Boundary) {
    let (run, stop) = new_run("", Probe::default(), Some(Arc::new(world.clone()))).await;
    let task = Box::new(Numbers(world.clone(), world.0.lock().offset, Report::default()));
    run.reporter.watch(Some(task.2.clone()));
    let output = Transaction(world.clone(), Vec::new());
    let pipeline = Pipeline::new(&run).unwrap();
    let stream = stream(&run, task, pipeline, Rejections::default(), output, boundary, 1000);
    let [stop_after, crash_after] =
        [(); 2].map(|()| Duration::from_millis(world.0.lock().random.random_range(0..800)));
    let _stopper = Spawned::new(async move {
        sleep(stop_after).await;
        stop.send_replace(Command::Stop);
    });
    let result = timeout(crash_after, stream).await;
    assert!(matches!(result, Err(_) | Ok(Ok(()) | Err(Error::Retriable(_)))), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn every_record_is_committed_once_and_in_order_despite_crashes() {
    let interval = Boundary::Interval(Duration::from_millis(100));
    let mut unknown_outcomes = 0;
    for seed in 0..45 {
        let boundary = [Boundary::Poll, interval, Boundary::Connector][seed as usize % 3];
        let world = Shared(Arc::new(Mutex::new(World {
            random: SmallRng::seed_from_u64(seed),
            log: Vec::new(),
            offset: 0,
            commits: Vec::new(),
            unknown_outcomes: 0,
            losses: Losses::new(),
        })));
        for attempt in 0.. {
            assert!(attempt < 500, "seed {seed} makes no progress");
            incarnation(&world, boundary).await;
            let world = world.0.lock();
            assert_eq!(world.log, Vec::from_iter(0..world.offset), "seed {seed}");
            for number in (0..world.offset).filter(|number| number % LOSS_INTERVAL == 0) {
                let is_stored = world.losses.contains_key(&loss_id(&number.to_string()));
                assert!(is_stored, "seed {seed} has committed past the loss at {number}");
            }
            if world.offset == RECORDS {
                break;
            }
        }
        let world = world.0.lock();
        let keeps_transactions = world.commits.iter().all(|offset| offset % TRANSACTION == 0);
        assert!(keeps_transactions || boundary != Boundary::Connector, "seed {seed}");
        unknown_outcomes += world.unknown_outcomes;
    }
    assert!(unknown_outcomes > 10, "the faults must include commits with an unknown outcome");
}
