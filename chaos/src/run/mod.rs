//! A run: a cluster of real processes, clients that work, and a scenario that is done to it.
//!
//! First there are faults, then they end: from then on the cluster must serve again, and all
//! replicas must get in sync. What clients saw is held to [`mod@crate::check`]; the replicas are
//! compared to the byte; what the nodes say of themselves is looked through.

mod cluster;
pub(crate) mod damage;
mod gray;
mod joining;
mod monitor;
pub(crate) mod pair;
mod store;
mod work;
pub(crate) mod zones;

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use ottla_client::{Client, ClientConfig, ClientError, Connect, TcpConnect};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep, sleep_until},
};

use self::{cluster::Processes, monitor::Monitor};
use crate::{
    check::{Anomaly, Kind, WRITTEN_AGAIN, check, undecided, unwritten},
    clock::Clocks,
    disk::Disks,
    drive::{Done, Driver, REPLACED_AFTER_MS},
    gray::{Plan, await_brokers},
    history::{Op, Summary, What},
    live::{self, LiveScenario, TOPIC},
    load::{
        Asked, Clients, Load, Shared, Workload,
        queue::{self, Queue},
        registry::RegistryClients,
        tiered::{self, LIVE_INTERVAL_MS, Tiered},
        transactions::{self, OPERATION_TIMEOUT, Transactions},
    },
    network::{Network, NetworkError, NetworkKind},
    nodes::{LOOK, Nodes, NodesError, PATIENCE},
    replicas::ReplicasError,
    report::{Report, slices},
    scenario::Scenario,
    store::Store,
};

/// The partition count of the topic.
const PARTITIONS: i32 = 6;
/// How long clients work before the first fault.
const BEFORE: Duration = Duration::from_secs(2);
/// How long a client waits for an answer before it asks elsewhere.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Who reads everything in the end, in the history.
const LAST_READER: u32 = 100;

/// What to run.
#[derive(Debug, Clone)]
pub struct RunConfig {
    /// The program; see [`crate::kill::binary`].
    pub binary: PathBuf,
    /// Where the nodes keep their data and output.
    pub directory: PathBuf,
    /// How many nodes there are, all of them voters.
    pub nodes: u32,
    /// How many hold each partition.
    pub replication_factor: i16,
    /// Whether each write is flushed before it is acknowledged.
    pub flush: bool,
    /// How many records are written per second, whatever becomes of those before.
    pub rate: u32,
    /// What joins the nodes; where none, namespaces if they can be had, or else a proxy.
    pub network: Option<NetworkKind>,
    /// Whose clients work.
    pub clients: Clients,
    /// A program of an older version, which nodes begin with.
    pub old_binary: Option<PathBuf>,
    /// What is done.
    pub scenario: Scenario,
    /// Decides who is hit, and the load.
    pub seed: u64,
    /// What repeats this run.
    pub repeat: String,
}

/// Why a run could not be finished.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The nodes do not do what they are told.
    #[error(transparent)]
    Nodes(#[from] NodesError),
    /// Nothing to join the nodes.
    #[error(transparent)]
    Network(#[from] NetworkError),
    /// The replicas cannot be compared, or the clients cannot be begun.
    #[error(transparent)]
    Replicas(#[from] ReplicasError),
    /// The client cannot go on.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A file cannot be read.
    #[error("cannot read {}", path.display())]
    Read {
        /// Which.
        path: PathBuf,
        /// The system's answer.
        source: io::Error,
    },
}

/// What came of a run, and all that clients did.
pub struct Outcome {
    /// The verdict and the figures.
    pub report: Report,
    /// The history.
    pub ops: Vec<Op>,
}

struct Run<'a> {
    config: &'a RunConfig,
    /// Replaces the scenario's steps.
    gray: Option<Plan>,
    cluster: Processes,
    load: Load,
    history: Shared,
    rng: StdRng,
    stop_writing: watch::Sender<bool>,
    stop_reading: watch::Sender<bool>,
    writers: Vec<JoinHandle<()>>,
    readers: Vec<JoinHandle<()>>,
    /// The clients of another workload, which replace the writers and readers.
    other: Option<OtherClients>,
    /// Set for the tiered workload.
    store: Option<Store>,
    /// Each node, for whoever asks it alone.
    asked: Vec<Asked>,
    done: Done,
    anomalies: Vec<Anomaly>,
    figures: Figures,
    /// Log directories that failed permanently; their replicas have moved elsewhere.
    failed_directories: BTreeSet<PathBuf>,
}

enum OtherClients {
    Transactions(Transactions),
    Registry(RegistryClients),
    Queue(Queue),
    Tiered(Tiered),
}

/// How the cluster fared, as far as the run got.
#[derive(Clone, Copy, Default)]
struct Figures {
    /// When writers were told to end; none where the run broke off before.
    written_until: Option<Instant>,
    /// After the last fault.
    written: Option<Duration>,
    in_sync: Option<Duration>,
    /// Of one client, during a gray fault.
    longest_stall: Duration,
}

/// Runs the fault schedule and reports each fault to `progress`.
///
/// Only the record workload uses `clients`, and only it and the tiered one use `rate`. The tiered one
/// always runs behind a proxy.
///
/// # Errors
/// If the cluster cannot be set up. Later failures of the cluster are anomalies in the report.
pub async fn run(
    config: &RunConfig,
    workload: Workload,
    mut progress: impl FnMut(String),
) -> Result<Outcome, RunError> {
    let mut rng = StdRng::seed_from_u64(config.seed);
    let mut done = Done::default();
    // A node in its own namespace cannot reach a store on loopback.
    let network =
        if workload == Workload::Tiered { Some(NetworkKind::Proxy) } else { config.network };
    let (mut nodes, no_disks) =
        prepare(config, network, &mut rng, &mut done.left_out, &mut progress).await?;
    if config.scenario.moves_clocks() {
        let clocks = Clocks::new(config.nodes, &config.directory).map_err(NodesError::from)?;
        nodes.go_by(clocks);
    }
    if let Some(older) = &config.old_binary {
        nodes.begin_with(older);
    }
    if !nodes.has_older_build() {
        config.scenario.settings().iter().for_each(|(name, value)| nodes.set(name, value));
    }
    nodes.set("offsets.topic.replication.factor", &config.replication_factor.to_string());
    if !config.flush {
        nodes.set("log.flush.interval.messages", &i64::MAX.to_string());
    }
    if workload == Workload::Transactions {
        nodes.set("offsets.topic.num.partitions", "3");
        for (name, value) in transactions::settings(config.replication_factor) {
            nodes.set(&name, &value);
        }
    }
    if workload == Workload::Registry {
        nodes.set("offsets.topic.num.partitions", "3");
        let factor = config.replication_factor.to_string();
        nodes.set("transaction.state.log.replication.factor", &factor);
        nodes.enable_registry();
    }
    if workload == Workload::Queue {
        nodes.set("offsets.topic.num.partitions", "3");
        for (name, value) in queue::settings(config.replication_factor) {
            nodes.set(&name, &value);
        }
    }
    let mut store = None;
    if workload == Workload::Tiered {
        for (name, value) in tiered::settings(config.replication_factor, LIVE_INTERVAL_MS) {
            nodes.set(&name, &value);
        }
        store = Some(store::attach(&mut nodes, rng.random()).await.map_err(NodesError::from)?);
    }
    let start = |nodes| Run::start(config, workload, nodes, rng, done, no_disks, store);
    live::run(nodes, config.nodes, start, progress).await
}

/// The longest time between two records of one writer, if `writers` share the rate: twice the mean.
pub(crate) fn pause(rate: u32, writers: u32) -> Duration {
    Duration::from_secs(2) * writers / rate.max(1)
}

/// What the cluster did wrong that a run cannot go on; an error that is none of its is returned.
fn fault_of_cluster(error: RunError) -> Result<Anomaly, RunError> {
    let kind = match &error {
        RunError::Nodes(NodesError::Ended { .. })
        | RunError::Replicas(ReplicasError::Nodes(NodesError::Ended { .. })) => Kind::NodeFailed,
        RunError::Network(_)
        | RunError::Read { .. }
        | RunError::Nodes(NodesError::Io(_) | NodesError::Certificates(_) | NodesError::Disks(_)) =>
        {
            return Err(error);
        }
        _ => Kind::Unavailable,
    };
    Ok(Anomaly::of_cluster(kind, with_causes(&error)))
}

impl<'a> Run<'a> {
    async fn start(
        config: &'a RunConfig,
        workload: Workload,
        nodes: Nodes,
        mut rng: StdRng,
        done: Done,
        no_disks: Option<String>,
        store: Option<Store>,
    ) -> Result<Self, RunError> {
        let client = connect(&nodes, config, REQUEST_TIMEOUT, PATIENCE, &mut rng)?;
        let gray = gray_plan(config)?;
        if gray.is_some() {
            await_brokers(&client, config.nodes).await;
        }
        let load = Load {
            pause: pause(config.rate, 1),
            ..live::default_load(PARTITIONS, config.replication_factor, rng.random())
        };
        match workload {
            Workload::Tiered => tiered::prepare(&load, &client, LIVE_INTERVAL_MS).await?,
            _ => live::create_topic(&load, &client).await?,
        }
        let history = Shared::default();
        let watching = connect(&nodes, config, LOOK * 25, LOOK * 25, &mut rng)?;
        let monitor = Monitor::start(watching, nodes.watcher(), TOPIC, Arc::clone(&history));
        let factor = config.replication_factor;
        let mut run = Self {
            config,
            gray,
            cluster: Processes {
                count: config.nodes,
                factor,
                nodes,
                client,
                monitor,
                emptied: Arc::clone(&load.emptied),
                no_disks,
            },
            load,
            history,
            rng,
            stop_writing: watch::Sender::new(false),
            stop_reading: watch::Sender::new(false),
            writers: Vec::new(),
            readers: Vec::new(),
            other: None,
            store,
            asked: Vec::new(),
            done,
            anomalies: Vec::new(),
            figures: Figures::default(),
            failed_directories: BTreeSet::new(),
        };
        match workload {
            Workload::Records => run.work()?,
            Workload::Transactions => {
                live::create_topic(&run.load.of_outputs(), &run.cluster.client).await?;
                let (nodes, rng) = (&run.cluster.nodes, &mut run.rng);
                let connect = || connect(nodes, config, REQUEST_TIMEOUT, OPERATION_TIMEOUT, rng);
                let clients = Transactions::start(&run.load, &run.history, connect)?;
                run.other = Some(OtherClients::Transactions(clients));
            }
            Workload::Registry => {
                let connect: Arc<dyn Connect> = Arc::new(TcpConnect);
                let endpoints = run.cluster.nodes.registry_endpoints();
                let clients = RegistryClients::start(&run.load, &run.history, &connect, &endpoints);
                run.other = Some(OtherClients::Registry(clients));
            }
            Workload::Queue => {
                queue::prepare(&run.load, &run.cluster.client).await?;
                let (nodes, rng) = (&run.cluster.nodes, &mut run.rng);
                let connect = || connect(nodes, config, REQUEST_TIMEOUT, OPERATION_TIMEOUT, rng);
                let ids: Vec<_> = (1..=config.nodes).collect();
                let clients = Queue::start(&run.load, &run.history, &ids, connect)?;
                run.other = Some(OtherClients::Queue(clients));
            }
            Workload::Tiered => {
                let (nodes, rng) = (&run.cluster.nodes, &mut run.rng);
                let connect = |timeout| connect(nodes, config, REQUEST_TIMEOUT, timeout, rng);
                let store = run.store.as_ref().expect("the tiered workload has a store");
                let clients = Tiered::start(&run.load, &run.history, store, connect)?;
                run.other = Some(OtherClients::Tiered(clients));
            }
        }
        run.written_since(Instant::now(), PATIENCE).await?;
        Ok(run)
    }

    /// Waits until a write to each partition is acknowledged that was sent after `since`. None
    /// where that does not come about.
    async fn written_since(
        &mut self,
        since: Instant,
        within: Duration,
    ) -> Result<Option<Duration>, RunError> {
        while since.elapsed() < within {
            let after: Option<Vec<_>> = {
                let history = self.history.lock();
                (0..PARTITIONS).map(|partition| history.first_after(partition, since)).collect()
            };
            if let Some(after) = after {
                return Ok(after.into_iter().max());
            }
            self.cluster.nodes.are_alive()?;
            sleep(LOOK).await;
        }
        Ok(None)
    }
}

impl LiveScenario for Run<'_> {
    type Report = Outcome;
    type Error = RunError;

    fn nodes(&mut self) -> &mut Nodes {
        &mut self.cluster.nodes
    }

    /// Applies the fault schedule, then waits for the cluster to recover under load.
    async fn steps(&mut self, progress: &mut impl FnMut(String)) -> Result<(), RunError> {
        sleep(BEFORE).await;
        let (scenario, history) = (&self.config.scenario, Arc::clone(&self.history));
        let until = Instant::now() + scenario.length();
        let over = if let Some(plan) = self.gray.clone() {
            self.run_gray(&plan, progress).await?;
            Instant::now()
        } else {
            let Self { cluster, rng, done, store, .. } = self;
            let driver = Driver::new(cluster, history, rng, done, progress);
            driver.with_store(store.clone(), PARTITIONS).run(scenario).await?
        };
        self.figures.written = self.written_since(over, WRITTEN_AGAIN).await?;
        self.anomalies.extend(unwritten(&self.history.lock(), PARTITIONS, over));
        let in_sync = live::in_sync(
            &mut self.cluster.nodes,
            &self.cluster.client,
            TOPIC,
            self.config.replication_factor,
        );
        match in_sync.await {
            Ok(()) => self.figures.in_sync = Some(over.elapsed()),
            Err(error @ ReplicasError::OutOfSync(_)) => {
                self.anomalies.push(Anomaly::of_cluster(Kind::Unavailable, error.to_string()));
            }
            Err(error) => return Err(error.into()),
        }
        sleep_until(until).await;
        // Only the record workload changes topics.
        if self.other.is_none() {
            while undecided(&self.history.lock(), over).is_some() && over.elapsed() < WRITTEN_AGAIN
            {
                sleep(LOOK * 10).await;
            }
            self.anomalies.extend(undecided(&self.history.lock(), over));
        }
        self.figures.written_until = Some(Instant::now());
        Ok(())
    }

    async fn check_running(&mut self, progress: &mut impl FnMut(String)) -> Result<(), RunError> {
        match self.other.take() {
            Some(OtherClients::Transactions(transactions)) => {
                progress("waiting for the group, then reading all records".to_owned());
                transactions.finish(&self.cluster.client, &mut self.anomalies).await?;
            }
            Some(OtherClients::Registry(registry)) => {
                progress("reading the registry of each node".to_owned());
                self.anomalies.extend(registry.finish().await);
            }
            Some(OtherClients::Queue(queue)) => {
                progress("draining the queue, then reading all records".to_owned());
                queue.finish(&self.cluster.client).await?;
            }
            Some(OtherClients::Tiered(tiered)) => {
                progress("restoring the damaged objects, then reading all records".to_owned());
                tiered.finish(&self.cluster.client, &mut self.anomalies).await?;
            }
            None => {
                self.end_work().await?;
                progress("reading all records".to_owned());
                self.load.committed(LAST_READER, &self.cluster.client, &self.history).await?;
                self.load.read(LAST_READER, &self.cluster.client, &self.history).await?;
                self.load.read_topics(LAST_READER, &self.asked, &self.history).await;
            }
        }
        self.arrived().await?;
        if !self.config.scenario.can_fail_disks() {
            for node in 1..=self.config.nodes {
                let offline = self.cluster.nodes.failed_directories(node).await;
                self.anomalies.extend(offline.into_iter().flatten().map(|directory| {
                    let message = format!("no disk failed, but {} is offline", directory.display());
                    Anomaly::of_cluster(Kind::NodeFailed, message)
                }));
            }
        }
        self.failed_directories = self.cluster.restart_failed(TOPIC, progress).await?;
        self.cluster.monitor.stop();
        Ok(())
    }

    async fn check_stopped(&mut self) -> Result<(), RunError> {
        let directories = (1..=self.config.nodes)
            .flat_map(|node| self.cluster.nodes.log_directories(node))
            .filter(|directory| !self.failed_directories.contains(directory))
            .collect();
        self.cluster.nodes.unmount()?;
        let RunConfig { binary, replication_factor, .. } = self.config;
        let compared =
            live::compare(binary, directories, TOPIC, PARTITIONS, *replication_factor).await?;
        let diverged = compared.problems.into_iter();
        let diverged = diverged.map(|says| Anomaly::of_cluster(Kind::Diverged, says));
        self.anomalies.extend(diverged);
        Ok(())
    }

    fn aborted(
        &mut self,
        error: RunError,
        progress: &mut impl FnMut(String),
    ) -> Result<(), RunError> {
        let anomaly = fault_of_cluster(error)?;
        progress(format!("run aborted: {anomaly}"));
        self.history.lock().did(0, What::BrokenOff { reason: anomaly.says.clone() });
        self.anomalies.push(anomaly);
        Ok(())
    }

    async fn report(mut self) -> Result<Outcome, RunError> {
        let leaders = self.cluster.monitor.finish().await;
        for node in 1..=self.config.nodes {
            self.anomalies.extend(panics(node, &self.cluster.nodes.log(node))?);
        }
        let history = self.history.lock();
        let ops = history.ops().to_vec();
        let seconds = history.began().elapsed().as_secs_f64();
        self.anomalies.extend(check(&ops));
        let until = self.figures.written_until.unwrap_or_else(Instant::now);
        let events = self.done.events.iter_mut();
        events.for_each(|event| event.measure(&history, PARTITIONS, until));
        let gaps = (0..PARTITIONS)
            .map(|partition| history.longest_gap(partition, history.began(), until).0);
        let longest_gap = gaps.fold(self.figures.longest_stall, Duration::max);
        let (packets_passed, packets_lost) =
            self.cluster.nodes.network().map_or((0, 0), Network::packets);
        let Figures { written, in_sync, .. } = self.figures;
        let report = Report {
            scenario: self.config.scenario.clone(),
            seed: self.config.seed,
            simulated: false,
            nodes: self.config.nodes,
            replication_factor: self.config.replication_factor,
            flush: self.config.flush,
            repeat: self.config.repeat.clone(),
            seconds,
            events: std::mem::take(&mut self.done.events),
            left_out: std::mem::take(&mut self.done.left_out),
            leaders,
            slices: slices(&ops),
            summary: Summary::of(&ops),
            longest_gap_ms: longest_gap.as_millis() as u64,
            written_after_ms: written.map(|it| it.as_millis() as u64),
            in_sync_after_ms: in_sync.map(|it| it.as_millis() as u64),
            packets_passed,
            packets_lost,
            anomalies: std::mem::take(&mut self.anomalies),
        };
        Ok(Outcome { report, ops })
    }
}

/// Nodes that do not run yet, on disks of the suite's own where the scenario needs them; and why they
/// have none, where rights do not suffice.
async fn prepare(
    config: &RunConfig,
    network: Option<NetworkKind>,
    rng: &mut StdRng,
    left_out: &mut Vec<String>,
    progress: &mut impl FnMut(String),
) -> Result<(Nodes, Option<String>), RunError> {
    let plan = gray_plan(config)?;
    let steps = config.scenario.steps.iter().map(|step| step.fault);
    let faults: Vec<_> = steps.chain(plan.iter().flat_map(Plan::faults)).collect();
    let has_arp = faults.iter().any(|fault| fault.needs_arp());
    let mut nodes =
        joining::join(config, network, has_arp, rng.random(), left_out, progress).await?;
    if plan.is_some() {
        nodes.separate_metadata();
    }
    gray::prepare(&faults, &mut nodes, config.nodes)?;
    if !faults.iter().any(|fault| fault.needs_disks()) {
        return Ok((nodes, None));
    }
    let no_disks = match Disks::new(config.nodes, &config.directory) {
        Ok(disks) => {
            nodes.put_on(disks);
            nodes.set("ottla.log.dir.replacement.grace.ms", REPLACED_AFTER_MS);
            None
        }
        Err(error) => Some(format!("disk faults: {}", with_causes(&error))),
    };
    Ok((nodes, no_disks))
}

fn gray_plan(config: &RunConfig) -> Result<Option<Plan>, NodesError> {
    Ok(Plan::of(&config.scenario, config.nodes)?)
}

fn connect(
    nodes: &Nodes,
    config: &RunConfig,
    request_timeout: Duration,
    operation_timeout: Duration,
    rng: &mut StdRng,
) -> Result<Client, ClientError> {
    let timeouts = ClientConfig {
        connect_timeout: Duration::from_secs(1),
        request_timeout,
        operation_timeout,
        ..ClientConfig::default()
    };
    nodes.client(1..=config.nodes, rng.random(), timeouts)
}

/// Panics that a node's output tells of.
fn panics(node: u32, log: &Path) -> Result<Vec<Anomaly>, RunError> {
    let failed = |source| RunError::Read { path: log.to_owned(), source };
    let said = String::from_utf8_lossy(&fs::read(log).map_err(failed)?).into_owned();
    let panics = said.lines().filter(|line| line.contains("panicked at"));
    Ok(panics
        .map(|line| Anomaly::of_cluster(Kind::NodeFailed, format!("node {node}: {line}")))
        .collect())
}

fn with_causes(error: &dyn std::error::Error) -> String {
    let mut says = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        says.push_str(": ");
        says.push_str(&error.to_string());
        cause = error.source();
    }
    says
}
