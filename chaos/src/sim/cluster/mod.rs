//! Whole clusters under a simulated network, simulated disks and virtual time, with the scenarios,
//! clients and rules of [`crate::run`].
//!
//! Every node is [`ottla_node::Node`] as a process starts it, with QUIC over simulated UDP.
//! All clients share one simulated host, so that their histories have one clock. The seed and the
//! scenario decide everything.

mod course;
pub(crate) mod damage;
mod links;
mod machines;
pub(crate) mod pair;
mod seat;
pub(crate) mod zones;

use std::{
    collections::{BTreeMap, VecDeque},
    path::Path,
    sync::Arc,
    time::Duration,
};

use ottla_log::SimDir;
use ottla_metadata::{Release, records::Uuid};
use ottla_tiering::bucket::SimulatedBucket;
use ottla_transport::cert;

use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use self::{
    course::{Course, Result as CourseResult},
    links::Links,
    seat::{Life, Seat, Site},
};
use super::{EPOCH_MS, Trace};
use crate::{
    check::{Anomaly, Kind},
    drive::{REPLACED_AFTER_MS, Topology},
    history::{Op, Summary},
    load::{Workload, queue, registry, tiered, transactions},
    report::{Report, leaders_told, slices},
    scenario::{Fault, Scenario},
    store::{self, Conditions, Store},
};

/// A run that takes longer, in virtual time, hangs.
const LONGEST: Duration = Duration::from_secs(900);
const TICK: Duration = Duration::from_millis(1);
const DAY_MS: i64 = 86_400_000;
/// When the first certificates were made, and the CA: the day before any run.
const MADE_MS: i64 = EPOCH_MS as i64 - DAY_MS;

/// What to run.
#[derive(Debug, Clone)]
pub struct ClusterConfig {
    /// Decides everything that the scenario leaves open.
    pub seed: u64,
    /// How many nodes, all of them voters.
    pub nodes: u32,
    /// How many of them hold each partition.
    pub replication_factor: i16,
    /// Whether a write is flushed before it is acknowledged.
    pub flush: bool,
    /// What is done to them.
    pub scenario: Scenario,
    /// Whether to keep the trace's lines, not only its digest.
    pub keep_trace: bool,
    /// What repeats this run.
    pub repeat: String,
}

impl ClusterConfig {
    /// Three nodes, for a course that injects its own faults.
    const fn without_scenario(seed: u64) -> Self {
        let scenario = Scenario {
            name: String::new(),
            description: String::new(),
            seconds: 0.0,
            steps: Vec::new(),
        };
        Self {
            seed,
            nodes: 3,
            replication_factor: 3,
            flush: true,
            scenario,
            keep_trace: false,
            repeat: String::new(),
        }
    }
}

/// What came of a run, and all that clients did.
#[derive(Debug)]
pub struct Outcome {
    /// The verdict and the figures, with virtual times.
    pub report: Report,
    /// The history.
    pub ops: Vec<Op>,
    /// Everything that happened.
    pub trace: Trace,
}

/// What is asked of the simulation from within, done between two of its steps.
type Commands = Arc<Mutex<VecDeque<Command>>>;

/// See [`Commands`].
#[derive(Debug, Clone, Copy)]
enum Command {
    /// The node is gone; what it had written is written.
    Crash(u32),
    /// Its machine is switched on.
    Start(u32),
}

/// All machines, and what is between them.
struct World {
    site: Site,
    seats: Vec<Arc<Seat>>,
    links: Links,
    commands: Commands,
    /// Set for the tiered workload.
    store: Option<Store>,
}

impl World {
    fn new(
        site: Site,
        config: &ClusterConfig,
        workload: Workload,
        overrides: impl IntoIterator<Item = (String, String)>,
        pki: &Path,
        rng: &mut StdRng,
    ) -> anyhow::Result<Arc<Self>> {
        let topology = Topology::uniform(config.nodes);
        Self::with_topology(site, config, &topology, workload, overrides, pki, rng)
    }

    fn with_topology(
        site: Site,
        config: &ClusterConfig,
        topology: &Topology,
        workload: Workload,
        overrides: impl IntoIterator<Item = (String, String)>,
        pki: &Path,
        rng: &mut StdRng,
    ) -> anyhow::Result<Arc<Self>> {
        let cluster_id = Uuid { high: rng.random(), low: rng.random() };
        cert::new_ca(pki, Some(cluster_id.into()), MADE_MS, None)?;
        let (links, commands) = (Links::new(rng.random()), Commands::default());
        let flush = if config.flush { 1 } else { i64::MAX };
        let factor = config.replication_factor.to_string();
        let settings = [
            ("offsets.topic.replication.factor", factor),
            ("default.replication.factor", "1".to_owned()),
            ("min.insync.replicas", "1".to_owned()),
            ("offsets.topic.num.partitions", "2".to_owned()),
            ("log.flush.interval.messages", flush.to_string()),
            ("ottla.log.dir.replacement.grace.ms", REPLACED_AFTER_MS.to_owned()),
            // It is the balancer that empties nodes here.
            ("ottla.balancer.check.interval.seconds", "5".to_owned()),
        ];
        let mut settings: BTreeMap<_, _> =
            settings.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        if workload == Workload::Transactions {
            settings.extend(transactions::settings(config.replication_factor));
        }
        if workload == Workload::Registry {
            settings.extend(registry::settings());
        }
        if workload == Workload::Queue {
            settings.extend(queue::settings(config.replication_factor));
        }
        let bucket = (workload == Workload::Tiered).then(|| SimulatedBucket::new(rng.random()));
        if bucket.is_some() {
            settings
                .extend(tiered::settings(config.replication_factor, tiered::SIMULATED_INTERVAL_MS));
            // The simulated bucket replaces the store that this names.
            settings.insert("ottla.remote.url".to_owned(), "file:///simulated".to_owned());
        }
        settings.extend(overrides);
        let mut seats = Vec::new();
        for node in 1..=config.nodes {
            let shared = (links.clone(), Arc::clone(&commands));
            let mut seat = Seat::new(site, node, topology, pki, shared, &settings, rng.random())?;
            seat.bucket = bucket.as_ref().map(SimulatedBucket::client);
            if config.scenario.has(Fault::ChangeVersion) {
                seat.install(Release::OLDEST);
            }
            seats.push(Arc::new(seat));
        }
        let clients = seats.iter().filter_map(|seat| seat.bucket.clone()).map(|client| {
            Box::new(move |conditions: Conditions| {
                client.set_faults(conditions.faults);
                client.set_down(conditions.is_down);
            }) as store::Client
        });
        let store = bucket.map(|bucket| Store::new(Arc::new(bucket), clients));
        Ok(Arc::new(Self { site, seats, links, commands, store }))
    }

    /// Adds a host for each node and starts it.
    fn install(&self, sim: &mut turmoil::Sim<'_>) {
        for seat in &self.seats {
            seat.begin();
            let (host, host_seat) = (self.site.host(seat.node), Arc::clone(seat));
            sim.host(host.as_str(), move || Arc::clone(&host_seat).live());
            self.links.know(seat.node, sim.lookup(host));
        }
    }

    fn seat(&self, node: u32) -> &Seat {
        &self.seats[node as usize - 1]
    }

    /// The exits of nodes that no fault explains.
    fn exits(&self) -> impl Iterator<Item = Anomaly> {
        self.seats.iter().flat_map(|seat| {
            let exits =
                seat.endings().into_iter().map(|why| format!("node {} exited: {why}", seat.node));
            exits.map(|message| Anomaly::of_cluster(Kind::NodeFailed, message))
        })
    }

    fn ask(&self, command: Command) {
        self.commands.lock().push_back(command);
    }

    /// Does what was asked for, between two steps of the simulation.
    fn obey(&self, sim: &mut turmoil::Sim<'_>) {
        loop {
            let Some(command) = self.commands.lock().pop_front() else { return };
            match command {
                Command::Crash(node) if self.seat(node).life() == Life::Off => {}
                Command::Crash(node) => {
                    let seat = self.seat(node);
                    seat.end();
                    sim.crash(self.site.host(node));
                    seat.disks().logs.iter().for_each(SimDir::kill);
                }
                Command::Start(node) => {
                    let seat = self.seat(node);
                    // No power failed: what the last life wrote is there.
                    let store = seat.disks().store;
                    store.crash(store.unsynced());
                    seat.begin();
                    sim.bounce(self.site.host(node));
                }
            }
        }
    }
}

/// Runs one seed to its end, with certificates in the directory `pki`.
///
/// # Errors
/// Where certificates cannot be made, or the nodes' configuration is refused: faults of this suite.
pub fn run(config: &ClusterConfig, pki: &Path) -> anyhow::Result<Outcome> {
    run_workload(config, Workload::Records, pki)
}

/// Like [`run`], with the given workload.
///
/// # Errors
/// As for [`run`].
pub fn run_workload(
    config: &ClusterConfig,
    workload: Workload,
    pki: &Path,
) -> anyhow::Result<Outcome> {
    run_at_rate(config, workload, None, pki)
}

/// Like [`run_workload`]. `rate` replaces the default workload's 100 records per second.
///
/// # Errors
/// As for [`run`].
pub fn run_at_rate(
    config: &ClusterConfig,
    workload: Workload,
    rate: Option<u32>,
    pki: &Path,
) -> anyhow::Result<Outcome> {
    let trace = Trace::without(pki, config.keep_trace);
    trace.clone().capture_nodes(|| run_captured(config, workload, rate, pki, trace))
}

fn simulation<'a>(seed: u64, tick: Duration) -> turmoil::Sim<'a> {
    turmoil::Builder::new()
        .rng_seed(seed)
        .epoch(std::time::SystemTime::UNIX_EPOCH + Duration::from_millis(EPOCH_MS))
        // The run times out first, and reports what it has found.
        .simulation_duration(LONGEST + Duration::from_secs(1))
        .tick_duration(tick)
        .min_message_latency(Duration::from_micros(200))
        .max_message_latency(Duration::from_micros(900))
        .tcp_capacity(4096)
        .udp_capacity(16_384)
        .enable_random_order()
        .build()
}

/// Steps the simulation until its client returns. Returns the error that ended it earlier.
fn run_to_end(sim: &mut turmoil::Sim<'_>, worlds: &[Arc<World>]) -> Option<String> {
    let broken = loop {
        match sim.step() {
            Ok(true) => break None,
            Ok(false) => worlds.iter().for_each(|world| world.obey(sim)),
            Err(error) => break Some(error.to_string()),
        }
    };
    worlds.iter().flat_map(|world| &world.seats).for_each(|seat| seat.end());
    broken
}

fn run_captured(
    config: &ClusterConfig,
    workload: Workload,
    rate: Option<u32>,
    pki: &Path,
    trace: Trace,
) -> anyhow::Result<Outcome> {
    let mut rng = StdRng::seed_from_u64(config.seed);
    let settings = config.scenario.settings();
    let world = World::new(Site::SINGLE, config, workload, settings, pki, &mut rng)?;
    // A tiered run is longer, and each tick has a cost.
    let tick = if workload == Workload::Tiered { 2 * TICK } else { TICK };
    let mut sim = simulation(rng.random(), tick);
    world.install(&mut sim);
    let course = Course::new(config, rate.unwrap_or(100), Arc::clone(&world), &mut rng)?;
    let result: Arc<Mutex<CourseResult>> = Arc::default();
    let kept = Arc::clone(&result);
    sim.client(course::HOST, async move {
        course.run(workload, &kept).await;
        Ok(())
    });
    let broken = run_to_end(&mut sim, &[world]);
    let took = sim.elapsed();
    drop(sim);
    let mut result = std::mem::take(&mut *result.lock());
    let broken = broken.map(|says| Anomaly::of_cluster(Kind::Unavailable, says));
    result.anomalies.extend(broken);
    Ok(outcome(config, result, took, trace))
}

/// What is known of a run whose process ended by itself, and how that did.
#[must_use]
pub fn broken_off(config: &ClusterConfig, says: String) -> Outcome {
    let anomalies = vec![Anomaly::of_cluster(Kind::NodeFailed, says)];
    let result = CourseResult { anomalies, ..CourseResult::default() };
    outcome(config, result, Duration::ZERO, Trace::default())
}

fn outcome(config: &ClusterConfig, result: CourseResult, took: Duration, trace: Trace) -> Outcome {
    let CourseResult { ops, done, anomalies, longest_gap, written, in_sync } = result;
    let as_ms = |time: Duration| time.as_millis() as u64;
    let report = Report {
        scenario: config.scenario.clone(),
        seed: config.seed,
        simulated: true,
        nodes: config.nodes,
        replication_factor: config.replication_factor,
        flush: config.flush,
        repeat: config.repeat.clone(),
        seconds: took.as_secs_f64(),
        events: done.events,
        left_out: done.left_out,
        leaders: leaders_told(&ops),
        slices: slices(&ops),
        summary: Summary::of(&ops),
        longest_gap_ms: as_ms(longest_gap),
        written_after_ms: written.map(as_ms),
        in_sync_after_ms: in_sync.map(as_ms),
        packets_passed: 0,
        packets_lost: 0,
        anomalies,
    };
    Outcome { report, ops, trace }
}
