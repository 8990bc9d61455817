//! A simulated machine and the lives of the node on it.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

use ottla_cluster::{VotersChange, VotersError, view::Published};
use ottla_log::{Dir, SimDir};
use ottla_metadata::{MetadataImage, Release};
use ottla_node::{Beginning, ClusterSeams, Node, Operator, READINESS, Seams};
use ottla_observability::{Readiness, Registry};
use ottla_quorum::MemStore;
use ottla_replication::Partitions;
use ottla_tiering::bucket::SimulatedBucket;
use ottla_transport::cert::{self, CertError, NewNode};

use ottla_core::tls::FileValues;
use ottla_core::{
    base::{Blocking, Clock, FurtherDelay, NodeId, Runtimes, TokioClock},
    config::NodeConfig,
    service::ServiceName,
};
use ottla_link::LinkService;
use ottla_registry::service::Registry as SchemaRegistry;
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep, timeout},
};
use tracing::{info, warn};

use super::{
    Command, Commands, DAY_MS, MADE_MS,
    links::{Links, SimResolver, SimUdp},
};
use crate::{
    disk::{Operation, Stall, Stalls},
    drive::{Topology, VoterChange},
    scenario::Which,
    sim::{SimConnect, SimListener, now_ms},
};

/// Where each node listens to clients, and to other nodes.
pub(super) const KAFKA_PORT: u16 = 9092;
pub(super) const CLUSTER_PORT: u16 = 9192;
pub(super) const REGISTRY_PORT: u16 = 8081;
/// The slowest simulated access to a disk, before and after the access itself.
const SLOWEST_DISK: Duration = Duration::from_millis(4);
/// How often a node looks for a new certificate.
const RENEWED: Duration = Duration::from_secs(1);
/// How often whoever founds the cluster tries.
const FOUNDING: Duration = Duration::from_millis(100);

/// Distinguishes the clusters of one simulation.
#[derive(Debug, Clone, Copy)]
pub(super) struct Site {
    /// The prefix of its host names.
    pub(super) name: &'static str,
    /// Whether its nodes run the link service.
    pub(super) has_links: bool,
}

impl Site {
    /// The site of a simulation with one cluster.
    pub(super) const SINGLE: Self = Self { name: "node", has_links: false };

    pub(super) fn host(self, node: u32) -> String {
        format!("{}-{node}", self.name)
    }
}

/// How a node does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Life {
    /// Its machine is off.
    Off,
    /// It starts, or serves.
    Up,
    /// It ended, in order or because it gave up.
    Ended,
}

/// What of a node can be looked at from outside.
#[derive(Clone)]
struct Window {
    published: Published,
    registry: Registry,
    partitions: Arc<Partitions>,
    quorum: ottla_quorum::Handle<MetadataImage>,
}

/// A machine, what is on its disks, and the node that lives on it.
pub(super) struct Seat {
    pub(super) node: u32,
    /// Its client of the object store, if the cluster has one.
    pub(super) bucket: Option<SimulatedBucket>,
    site: Site,
    /// False for a dedicated voter.
    serves_clients: bool,
    config: Arc<NodeConfig>,
    certificate: Certificate,
    links: Links,
    disks: Mutex<Disks>,
    /// The real disks, while empty mount points hide some of them.
    unmounted: Mutex<Option<Disks>>,
    /// Seeds of the node's lives, one after another.
    seeds: Mutex<StdRng>,
    life: Mutex<Life>,
    /// How many lives have begun.
    lives: AtomicU64,
    /// Why it gave up, where nothing excused it.
    endings: Mutex<Vec<String>>,
    excused: AtomicBool,
    commands: Commands,
    window: Mutex<Option<Window>>,
    stop: watch::Sender<bool>,
    /// Who votes first, where this node names them.
    founds: Option<BTreeSet<NodeId>>,
    wiped: AtomicBool,
    /// How much longer each disk takes, and the pools that wait for them.
    delays: Mutex<[Duration; 2]>,
    log_further: FurtherDelay,
    quorum_further: FurtherDelay,
    /// Of the metadata store, and of both log directories.
    stalls: Arc<[Stalls; 2]>,
    skew_ms: Arc<AtomicI64>,
    /// What is installed on it.
    release: Mutex<Release>,
    /// What the node is asked to ask its cluster for, while it lives.
    asks: Mutex<Option<mpsc::UnboundedSender<Ask>>>,
}

/// A machine's certificate, and how it gets another.
struct Certificate {
    new: NewNode,
    files: cert::Files,
}

impl Certificate {
    /// How long one lasts that is not about to end.
    const DAYS: u32 = 30;

    fn new(site: Site, node: u32, pki: &Path) -> Result<Self, CertError> {
        let new = NewNode {
            ca: PathBuf::from(pki),
            directory: pki.join(site.host(node)),
            node_id: NodeId(node),
            hosts: Vec::new(),
            days: Self::DAYS,
            renew: false,
        };
        let files = cert::new_node(&new, MADE_MS)?;
        Ok(Self { new, files })
    }

    /// One that lasts, or ends after a while.
    fn renew(&self, ends: Option<Duration>) -> Result<(), CertError> {
        let mut new = NewNode { renew: true, ..self.new.clone() };
        let mut made_ms = now_ms();
        if let Some(after) = ends {
            new.days = 1;
            made_ms += i64::try_from(after.as_millis()).unwrap_or(DAY_MS) - DAY_MS;
        }
        cert::new_node(&new, made_ms).map(drop)
    }

    /// Has the node look for another, as a process does.
    fn watch(&self, clock: Arc<SkewedClock>) -> cert::Watch {
        let (files, node_id) = (self.files.clone(), self.new.node_id);
        let config = cert::WatchConfig { files, node_id, every: RENEWED };
        cert::Watch::new(config, clock, Blocking::inline())
    }
}

/// A change of the voters that is asked for.
struct Ask {
    node: u32,
    change: VoterChange,
    within: Duration,
    answer: oneshot::Sender<Result<(), VotersError>>,
}

/// Why the voters do not change.
#[derive(Debug, thiserror::Error)]
pub(super) enum VoterChangeError {
    /// Whoever was asked does not run.
    #[error("the node is not running")]
    Down,
    /// Whoever was asked does not answer.
    #[error("the request timed out")]
    TooLate,
    /// The cluster refuses.
    #[error(transparent)]
    Refused(#[from] VotersError),
}

/// The wall clock of a machine, which may be off.
#[derive(Debug)]
struct SkewedClock {
    right: Arc<TokioClock>,
    skew_ms: Arc<AtomicI64>,
}

impl Clock for SkewedClock {
    fn wall_ms(&self) -> i64 {
        self.right.wall_ms() + self.skew_ms.load(Ordering::Relaxed)
    }
}

/// What outlives a node.
#[derive(Clone)]
pub(super) struct Disks {
    pub(super) logs: Vec<SimDir>,
    pub(super) store: Arc<MemStore>,
}

impl Disks {
    fn new() -> Self {
        let logs = vec![SimDir::named("-1"), SimDir::named("-2")];
        Self { logs, store: Arc::new(MemStore::new()) }
    }
}

impl Seat {
    pub(super) fn new(
        site: Site,
        node: u32,
        topology: &Topology,
        pki: &Path,
        (links, commands): (Links, Commands),
        settings: &BTreeMap<String, String>,
        seed: u64,
    ) -> anyhow::Result<Self> {
        let disks = Disks::new();
        let seeds: Vec<_> =
            topology.seeds.iter().map(|it| format!("{}:{CLUSTER_PORT}", site.host(*it))).collect();
        let locations: Vec<_> = disks.logs.iter().map(|dir| dir.location()).collect();
        let own = [
            ("node.id", node.to_string()),
            ("log.dirs", locations.join(",")),
            ("listeners", format!("PLAINTEXT://0.0.0.0:{KAFKA_PORT}")),
            ("advertised.listeners", format!("PLAINTEXT://{}:{KAFKA_PORT}", site.host(node))),
            ("ottla.cluster.listener", format!("0.0.0.0:{CLUSTER_PORT}")),
            ("ottla.cluster.advertised.listener", format!("{}:{CLUSTER_PORT}", site.host(node))),
            // Nodes differ, so that every run covers both one connection and several.
            ("ottla.cluster.replica.connections", (1 + node % 3).to_string()),
            ("ottla.seeds", seeds.join(",")),
        ];
        let mut all = settings.clone();
        // Small, so that its files are reused many times in a run.
        all.entry("ottla.log.journal.bytes".to_owned()).or_insert_with(|| (128 << 10).to_string());
        all.extend(own.map(|(name, value)| (name.to_owned(), value)));
        topology.apply(node, &mut all);
        let founds =
            (node == 1).then(|| topology.initial_voters.iter().copied().map(NodeId).collect());
        Ok(Self {
            node,
            bucket: None,
            site,
            serves_clients: all.contains_key("advertised.listeners"),
            config: Arc::new(NodeConfig::from_settings(all)?),
            certificate: Certificate::new(site, node, pki)?,
            links,
            disks: Mutex::new(disks),
            unmounted: Mutex::default(),
            seeds: Mutex::new(StdRng::seed_from_u64(seed)),
            life: Mutex::new(Life::Off),
            lives: AtomicU64::new(0),
            endings: Mutex::default(),
            excused: AtomicBool::new(false),
            commands,
            window: Mutex::default(),
            stop: watch::Sender::new(false),
            founds,
            wiped: AtomicBool::new(false),
            delays: Mutex::default(),
            log_further: FurtherDelay::default(),
            quorum_further: FurtherDelay::default(),
            stalls: Arc::default(),
            skew_ms: Arc::default(),
            release: Mutex::new(Release::THIS),
            asks: Mutex::default(),
        })
    }

    /// One life of the node. Returns only where the suite itself fails.
    pub(super) async fn live(self: Arc<Self>) -> turmoil::Result {
        let draw = || self.seeds.lock().random::<u64>();
        let (seed, log_io, quorum_io) = (draw(), draw(), draw());
        let disks = self.disks.lock().clone();
        let right = TokioClock::starting_at(now_ms());
        let clock = Arc::new(SkewedClock { right, skew_ms: Arc::clone(&self.skew_ms) });
        let now_ms = clock.wall_ms();
        let credentials = match self.certificate.files.load(NodeId(self.node), now_ms) {
            Ok(credentials) => credentials,
            Err(error) => {
                self.ends(format!("failed to start: {}", with_causes(&error)));
                return std::future::pending().await;
            }
        };
        let watch = self.certificate.watch(Arc::clone(&clock));
        let operator = Operator::default();
        let fatal = Arc::clone(&self);
        let (socket, _bound) = SimUdp::bind(self.node, CLUSTER_PORT, self.links.clone()).await?;
        let registry = Registry::new();
        let seams = Seams {
            clock,
            directories: disks.logs.iter().map(|dir| Arc::new(dir.clone()) as _).collect(),
            metadata: None,
            store: disks.store,
            log_io: self.pool(log_io, &self.log_further, |disks, pool| {
                disks[1].delay(log_operations(pool), crate::sim::now_ms)
            }),
            quorum_io: self.pool(quorum_io, &self.quorum_further, |disks, _| {
                disks[0].delay(&[Operation::Write, Operation::Sync], crate::sim::now_ms)
            }),
            seed,
            registry: registry.clone(),
            readiness: Readiness::new(READINESS),
            operator: operator.clone(),
            cluster: Some(ClusterSeams {
                credentials,
                socket,
                resolver: Arc::new(SimResolver),
                watch: Some(watch),
            }),
            beginning: Beginning::Waits,
            release: self.release(),
            tls_files: FileValues::default(),
            bucket: self.bucket.clone().map(|bucket| Arc::new(bucket) as _),
            first_users: None,
            fatal: Arc::new(move |error| fatal.ends(error.to_string())),
        };
        let (asks, asked) = mpsc::unbounded_channel();
        *self.asks.lock() = Some(asks);
        tokio::spawn(answer(operator.clone(), asked));
        let founds = self.founds.clone().filter(|_| !self.wiped.load(Ordering::Relaxed));
        if let Some(voters) = founds {
            tokio::spawn(found(operator, voters));
        }
        let mut listeners = Vec::new();
        if self.serves_clients {
            listeners.push(("PLAINTEXT".to_owned(), SimListener::bind(KAFKA_PORT).await?));
        }
        let mut stop = self.stop.subscribe();
        let (config, runtimes) = (Arc::clone(&self.config), Runtimes::default());
        tokio::select! {
            started = Node::start(config, seams, listeners, &runtimes) => match started {
                Ok(node) => self.serve(node, registry).await,
                Err(error) => self.ends(format!("failed to start: {}", with_causes(&error))),
            },
            // A process that is told to stop while it starts may do so without a word.
            _ = stop.wait_for(|stop| *stop) => *self.life.lock() = Life::Ended,
        }
        std::future::pending().await
    }

    /// A simulated pool. `stalled` gives the extra delay of a job, by the name of its sibling pool.
    fn pool(
        &self,
        seed: u64,
        further: &FurtherDelay,
        stalled: fn(&[Stalls; 2], &str) -> Duration,
    ) -> Blocking {
        let disks = Arc::clone(&self.stalls);
        let stall = Arc::new(move |pool: &str| stalled(&disks, pool));
        Blocking::stalled(seed, SLOWEST_DISK, further.clone(), stall)
    }

    async fn serve(&self, node: Node, registry: Registry) {
        if let Err(error) = self.start_registry(&node).await {
            return self.ends(format!("failed to start the registry: {error}"));
        }
        if self.site.has_links {
            node.start_links(|host, node| LinkService::start(host, node, Arc::new(SimConnect)));
        }
        info!(node = self.node, "serves");
        let context = node.context();
        let window = Window {
            registry,
            published: context.published.clone(),
            partitions: Arc::clone(&context.partitions),
            quorum: context.quorum.clone(),
        };
        *self.window.lock() = Some(window);
        let mut stop = self.stop.subscribe();
        let (published, release) = (context.published.clone(), self.release());
        tokio::select! {
            failure = node.failed() => self.ends(failure.to_string()),
            () = published.wait_until(|image| image.metadata_version() > release.0) => {
                self.ends("its release cannot read the current metadata version".to_owned());
            }
            _ = stop.wait_for(|stop| *stop) => {
                let ended = node.stop().await;
                info!(node = self.node, "has stopped");
                match ended {
                    Ok(()) => *self.life.lock() = Life::Ended,
                    Err(error) => self.ends(format!("failed to stop: {}", with_causes(&error))),
                }
            }
        }
    }

    /// Starts the Schema Registry if it is enabled. The node stops it.
    async fn start_registry(&self, node: &Node) -> io::Result<()> {
        if self.config.registry_listener().is_some() {
            let listener = SimListener::bind(REGISTRY_PORT).await?;
            let start = |host| SchemaRegistry::start(host, listener, None, false);
            node.start_service(ServiceName::Registry, start);
        }
        Ok(())
    }

    /// The node gives up, as a process would: nothing of it goes on.
    fn ends(&self, why: String) {
        warn!(node = self.node, why, "ends");
        if !self.excused.load(Ordering::Relaxed) {
            self.endings.lock().push(why);
        }
        *self.life.lock() = Life::Ended;
        self.commands.lock().push_back(Command::Crash(self.node));
    }

    pub(super) fn life(&self) -> Life {
        *self.life.lock()
    }

    /// How many lives have begun.
    pub(super) fn lives(&self) -> u64 {
        self.lives.load(Ordering::Relaxed)
    }

    /// Why it gave up, each time.
    pub(super) fn endings(&self) -> Vec<String> {
        self.endings.lock().clone()
    }

    /// Whether it may give up from now on.
    pub(super) fn excuse(&self, excused: bool) {
        self.excused.store(excused, Ordering::Relaxed);
    }

    /// Its disks are empty, as if new. Whoever founded a cluster does not do so again.
    pub(super) fn wipe(&self) {
        *self.disks.lock() = Disks::new();
        self.disable_bootstrap();
    }

    /// Keeps the node from bootstrapping a second cluster after it has lost its metadata.
    pub(super) fn disable_bootstrap(&self) {
        self.wiped.store(true, Ordering::Relaxed);
    }

    /// Replaces disks with empty ones until [`Self::mount`].
    pub(super) fn unmount(&self, which: Which) {
        let real = self.disks();
        self.wipe();
        let mut disks = self.disks.lock();
        match which {
            Which::First => disks.logs[1] = real.logs[1].clone(),
            Which::Second => {
                disks.logs[0] = real.logs[0].clone();
                disks.store = Arc::clone(&real.store);
            }
            Which::All => {}
        }
        *self.unmounted.lock() = Some(real);
    }

    pub(super) fn mount(&self) {
        if let Some(real) = self.unmounted.lock().take() {
            *self.disks.lock() = real;
        }
    }

    /// How much longer the first or second disk takes. The first holds the quorum's store, too; logs
    /// share one pool, which goes by the slower disk.
    pub(super) fn slow_disk(&self, number: u32, delay: Duration) {
        let mut delays = self.delays.lock();
        delays[number as usize - 1] = delay;
        self.quorum_further.set(delays[0]);
        self.log_further.set(delays[0].max(delays[1]));
    }

    /// Stalls the metadata store (1) or the log directories (2).
    pub(super) fn stall_disk(&self, number: u32, stall: Stall) {
        self.stalls[number as usize - 1].add(stall, now_ms());
    }

    /// How far its wall clock is off from now on.
    pub(super) fn skew(&self, by_ms: i64) {
        self.skew_ms.store(by_ms, Ordering::Relaxed);
    }

    /// What the node takes part as, from its next life on.
    pub(super) fn install(&self, release: Release) {
        *self.release.lock() = release;
    }

    pub(super) fn release(&self) -> Release {
        *self.release.lock()
    }

    /// Gives it a certificate that lasts, or that ends after a while.
    pub(super) fn renew_certificate(&self, ends: Option<Duration>) -> Result<(), CertError> {
        self.certificate.renew(ends)
    }

    /// Has the node ask for a change of the voters, on its own machine.
    pub(super) async fn change_voter(
        &self,
        node: u32,
        change: VoterChange,
        within: Duration,
    ) -> Result<(), VoterChangeError> {
        let (answer, answered) = oneshot::channel();
        let asks = self.asks.lock().clone().ok_or(VoterChangeError::Down)?;
        asks.send(Ask { node, change, within, answer }).map_err(|_| VoterChangeError::Down)?;
        let answer = timeout(within, answered).await.map_err(|_| VoterChangeError::TooLate)?;
        Ok(answer.map_err(|_| VoterChangeError::Down)??)
    }

    /// Whether the node is a member of its cluster, and knows its leader.
    pub(super) fn is_member(&self) -> bool {
        self.window.lock().as_ref().is_some_and(|it| it.quorum.status().leader().is_some())
    }

    /// The machine is on, and a new life begins.
    pub(super) fn begin(&self) {
        *self.life.lock() = Life::Up;
        self.lives.fetch_add(1, Ordering::Relaxed);
        self.stop.send_replace(false);
    }

    /// The machine is off: nothing of the node is left but its disks.
    pub(super) fn end(&self) {
        *self.life.lock() = Life::Off;
        *self.window.lock() = None;
        *self.asks.lock() = None;
    }

    /// Asks the node to end in order.
    pub(super) fn ask_to_stop(&self) {
        self.stop.send_replace(true);
    }

    /// The metadata that the node serves clients from.
    pub(super) fn image(&self) -> Option<Arc<MetadataImage>> {
        Some(self.window.lock().as_ref()?.published.image())
    }

    /// The metrics of a node that serves, in the Prometheus text format.
    pub(super) fn metrics(&self) -> Option<String> {
        Some(self.window.lock().as_ref()?.registry.render())
    }

    /// Whether the node leads the quorum, and in which term.
    pub(super) fn leads_quorum(&self) -> Option<u64> {
        let status = self.window.lock().as_ref()?.quorum.status();
        status.is_leader().then_some(status.raft.term)
    }

    /// The disks that hold the logs that the node goes by: those that it has not given up.
    pub(super) fn working_disks(&self) -> Vec<SimDir> {
        let mut logs = self.disks().logs;
        if let Some(window) = &*self.window.lock() {
            let working: BTreeSet<_> =
                window.partitions.working_directories().map(|it| it.location()).collect();
            logs.retain(|dir| working.contains(&dir.location()));
        }
        logs
    }

    pub(super) fn disks(&self) -> Disks {
        self.disks.lock().clone()
    }
}

/// What the jobs of a log directory's pool do. A simulated job cannot wait halfway, so all of it waits
/// for any of these. Appends share a pool with the journal's syncs, and a sync writes the buffer.
fn log_operations(pool: &str) -> &'static [Operation] {
    match pool.strip_prefix("dir").and_then(|rest| rest.split_once('-')) {
        None => &[],
        Some((_, "read")) => &[Operation::Read],
        Some((_, "write" | "flush")) => &[Operation::Write, Operation::Sync],
        Some(_) => &[Operation::Read, Operation::Write, Operation::Sync],
    }
}

/// Changes the voters as an operator of this node would.
async fn answer(operator: Operator, mut asked: mpsc::UnboundedReceiver<Ask>) {
    while let Some(Ask { node, change, within, answer }) = asked.recv().await {
        // Whoever asked is told that it does not run.
        let Some(cluster) = operator.cluster() else { continue };
        let change = match change {
            VoterChange::Add => VotersChange::Add,
            VoterChange::Remove => VotersChange::Remove,
        };
        let until = Instant::now() + within;
        let _ = answer.send(cluster.members.change_voters(change, NodeId(node), None, until).await);
    }
}

/// Names the first voters, once all of them answer.
async fn found(operator: Operator, voters: BTreeSet<NodeId>) {
    loop {
        sleep(FOUNDING).await;
        let Some(cluster) = operator.cluster() else { continue };
        match cluster.formation.bootstrap(&voters).await {
            Ok(_) | Err(ottla_cluster::BootstrapError::Exists { .. }) => return,
            Err(error) => info!(%error, "not bootstrapped yet"),
        }
    }
}

fn with_causes(error: &dyn std::error::Error) -> String {
    let mut says = error.to_string();
    let mut cause = error.source();
    while let Some(next) = cause {
        says = format!("{says}: {next}");
        cause = next.source();
    }
    says
}
