//! Starts nodes in the test's process.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
};

use ottla_access::net::{Listener as _, SocketBuffers, TcpListener};
use ottla_metadata::Release;
use ottla_node::{Beginning, ClusterSeams, Node, Operator, READINESS, Seams, StartError};
use ottla_observability::{Readiness, Registry};
use ottla_transport::cert::{self, Credentials, Files, NewNode};

use ottla_client::TcpConnect;
use ottla_core::tls::FileValues;
use ottla_core::{
    base::{Blocking, Clock, NodeId, Runtimes, SystemClock},
    config::NodeConfig,
};
use ottla_link::LinkService;
use tempfile::TempDir;
use tokio::runtime::Handle;

use super::{
    Machine, TestNode, eventually, node::StartingNode, port::Port, resolver::TestResolver,
    runtimes::NodeRuntimes,
};

/// Enables the failure detector with its production timeout. Test clusters run without it by
/// default, because a CPU stall would fence a healthy broker.
pub(crate) const FAILURE_DETECTOR: (&str, &str) =
    ("ottla.cluster.failure.detector.timeout.ms", "500");

/// The settings of a controller-only node. Its `address` and its clients lead nowhere.
pub(crate) const CONTROLLER_ONLY: &[(&str, &str)] =
    &[("process.roles", "controller"), ("listeners", "CONTROLLER://127.0.0.1:0")];

/// The value that removes a setting of the harness.
const UNSET: &str = "(unset)";

/// Restores the product's defaults for replication. Other tests run with Kafka's, so that a topic
/// stays writable while they stop nodes, and stays where they put it.
pub(crate) const DEFAULT_REPLICATION: &[(&str, &str)] = &[
    ("default.replication.factor", UNSET),
    ("min.insync.replicas", UNSET),
    ("offsets.topic.replication.factor", UNSET),
];

/// A small offsets topic, which is faster to create than the default of 50 partitions.
const ONE_OFFSETS_PARTITION: (&str, &str) = ("offsets.topic.num.partitions", "1");

/// The certificate authority and the cluster ports of a set of nodes.
pub(crate) struct TestCluster {
    pki: TempDir,
    /// By node id. A node keeps its port across restarts.
    ports: BTreeMap<u32, Port>,
    /// By node id. Empty if the nodes run on the test's runtime.
    runtimes: BTreeMap<u32, NodeRuntimes>,
    /// Gives each start a different random seed.
    starts: AtomicU64,
    release: Release,
}

impl TestCluster {
    /// Binds ports for nodes 1 to `nodes`, but starts no node.
    pub(crate) fn new(nodes: u32) -> Self {
        let pki = TempDir::new().unwrap();
        cert::new_ca(pki.path(), None, SystemClock.wall_ms(), None).unwrap();
        let ports = (1..=nodes).map(|id| (id, Port::bind())).collect();
        let runtimes = BTreeMap::new();
        Self { pki, ports, runtimes, starts: AtomicU64::new(1), release: Release::THIS }
    }

    /// Gives each node its own control and data runtimes, and a system socket in place of its port.
    /// Such a node cannot be restarted.
    pub(crate) fn with_separate_runtimes(self) -> Self {
        let runtimes = self.ports.keys().map(|id| (*id, NodeRuntimes::new())).collect();
        Self { runtimes, ..self }
    }

    pub(crate) fn data_runtime(&self, node: u32) -> &Handle {
        &self.runtimes[&node].data
    }

    /// Makes the nodes that start from now on run as `release`.
    pub(crate) fn of_release(self, release: Release) -> Self {
        Self { release, ..self }
    }

    /// Starts node 1 as a self-bootstrapping cluster of one, and waits until it serves clients.
    pub(crate) async fn standalone(machine: &Machine, settings: &[(&str, &str)]) -> TestNode {
        Self::try_standalone(Release::THIS, machine, settings).await.unwrap()
    }

    /// Like [`Self::standalone`], but runs as `release` and returns a startup error.
    pub(crate) async fn try_standalone(
        release: Release,
        machine: &Machine,
        settings: &[(&str, &str)],
    ) -> Result<TestNode, StartError> {
        let settings = [&[ONE_OFFSETS_PARTITION], settings].concat();
        Launch { release, ..Launch::standalone(machine) }.start(&settings).try_serves().await
    }

    pub(crate) fn port(&self, node: u32) -> Port {
        self.ports[&node].clone()
    }

    pub(crate) fn set_port(&mut self, node: u32, port: Port) {
        self.ports.insert(node, port);
    }

    /// Starts node `id` on `machine`, with the nodes `seeds` as its seed nodes.
    pub(crate) fn start(&self, id: u32, machine: &Machine, seeds: &[u32]) -> StartingNode {
        self.start_with(id, machine, seeds, &[])
    }

    /// Like [`Self::start`], with additional settings.
    pub(crate) fn start_with(
        &self,
        id: u32,
        machine: &Machine,
        seeds: &[u32],
        settings: &[(&str, &str)],
    ) -> StartingNode {
        self.start_node(id, Some(self.port(id)), machine, seeds, settings)
    }

    /// Like [`Self::start`], on another node's port.
    pub(crate) fn start_at(
        &self,
        id: u32,
        port: Port,
        machine: &Machine,
        seeds: &[u32],
    ) -> StartingNode {
        self.start_node(id, Some(port), machine, seeds, &[])
    }

    /// Like [`Self::start`], without certificates and therefore without peers.
    pub(crate) fn start_alone(&self, id: u32, machine: &Machine) -> StartingNode {
        self.start_node(id, None, machine, &[], &[])
    }

    /// Bootstraps nodes 1 to 3 as voters and waits until they serve clients.
    pub(crate) async fn three(&self, settings: &[(&str, &str)]) -> Vec<TestNode> {
        self.all(&[(); 3].map(|()| Machine::default()), settings).await
    }

    /// Bootstraps one voter per machine, with ids from 1, and waits until they serve clients.
    pub(crate) async fn all(
        &self,
        machines: &[Machine],
        settings: &[(&str, &str)],
    ) -> Vec<TestNode> {
        let ids: Vec<u32> = (1..).take(machines.len()).collect();
        let start = |(id, machine): (&u32, _)| self.start_with(*id, machine, &ids, settings);
        let started: Vec<_> = ids.iter().zip(machines).map(start).collect();
        // Bootstrap fails rather than wait for a node that is slow to start.
        let names: Vec<_> = ids.iter().map(u32::to_string).collect();
        started[0].waits_for(&format!("Waiting: {}. Run", names.join(", "))).await;
        started[0].bootstrap(&ids).await.unwrap();
        let mut nodes = Vec::new();
        for node in started {
            nodes.push(node.serves().await);
        }
        nodes
    }

    fn start_node(
        &self,
        id: u32,
        port: Option<Port>,
        machine: &Machine,
        seeds: &[u32],
        settings: &[(&str, &str)],
    ) -> StartingNode {
        let address = |id: &u32, port: &Port| match self.runtimes.get(id) {
            Some(own) => own.socket.local_addr().unwrap().to_string(),
            None => port.to_string(),
        };
        let seeds: Vec<_> = seeds.iter().map(|seed| address(seed, &self.ports[seed])).collect();
        let seeds = seeds.join(",");
        let listener =
            port.as_ref().map_or_else(|| "127.0.0.1:0".to_owned(), |port| address(&id, port));
        let defaults = [
            ("ottla.cluster.listener", &*listener),
            ("ottla.seeds", &*seeds),
            (FAILURE_DETECTOR.0, "0"),
            ONE_OFFSETS_PARTITION,
        ];
        let launch = Launch {
            id,
            machine,
            transport: port.map(|port| (port, self.credentials(id, settings))),
            runtimes: self.runtimes.get(&id),
            beginning: Beginning::Waits,
            release: self.release,
            seed: self.starts.fetch_add(1, Ordering::Relaxed),
        };
        launch.start(&[&defaults, settings].concat())
    }

    /// Issues a node's certificate from the cluster secret in `settings`. Without one, loads it from
    /// files, which are created on first use.
    fn credentials(&self, node: u32, settings: &[(&str, &str)]) -> Credentials {
        let now_ms = SystemClock.wall_ms();
        if let Some((_, text)) = settings.iter().find(|(name, _)| *name == "ottla.cluster.secret") {
            return Credentials::from_secrets(&text.parse().unwrap(), NodeId(node), now_ms)
                .unwrap();
        }
        let directory = self.pki.path().join(format!("node-{node}"));
        let mut files = Files::within(&directory);
        if !files.key.exists() {
            let new = NewNode {
                ca: self.pki.path().to_owned(),
                directory,
                node_id: NodeId(node),
                hosts: Vec::new(),
                days: 30,
                renew: false,
            };
            files = cert::new_node(&new, now_ms).unwrap();
        }
        files.load(NodeId(node), now_ms).unwrap()
    }
}

/// Starts a standalone node with default settings on the real file system.
pub(crate) async fn serve() -> TestNode {
    serve_with(&[]).await
}

/// Like [`serve`], with additional settings.
pub(crate) async fn serve_with(settings: &[(&str, &str)]) -> TestNode {
    Launch::standalone(&Machine::with_real_directory()).start(settings).serves().await
}

/// The system clock plus a number of milliseconds.
#[derive(Debug)]
struct OffsetClock(Arc<AtomicI64>);

impl Clock for OffsetClock {
    fn wall_ms(&self) -> i64 {
        SystemClock.wall_ms() + self.0.load(Ordering::Relaxed)
    }
}

/// The parameters of one start of a node.
struct Launch<'a> {
    id: u32,
    machine: &'a Machine,
    transport: Option<(Port, Credentials)>,
    runtimes: Option<&'a NodeRuntimes>,
    beginning: Beginning,
    release: Release,
    seed: u64,
}

impl<'a> Launch<'a> {
    fn standalone(machine: &'a Machine) -> Self {
        Self {
            id: 1,
            machine,
            transport: None,
            runtimes: None,
            beginning: Beginning::Alone,
            release: Release::THIS,
            seed: machine.next_seed(),
        }
    }

    /// Starts the node in a background task. Later `settings` override earlier ones.
    fn start(self, settings: &[(&str, &str)]) -> StartingNode {
        let Self { id, machine, transport, runtimes, beginning, release, seed } = self;
        let (directories, metadata) = (machine.log_directories(), machine.metadata_directory());
        let locations: Vec<_> = directories.iter().map(|dir| dir.location()).collect();
        let (id, locations) = (id.to_string(), locations.join(","));
        let defaults = [
            ("node.id", &*id),
            ("log.dirs", &*locations),
            ("listeners", "PLAINTEXT://127.0.0.1:0"),
            ("offsets.topic.replication.factor", "1"),
            ("default.replication.factor", if transport.is_some() { "1" } else { UNSET }),
            ("min.insync.replicas", "1"),
        ];
        let settings = defaults.iter().chain(settings);
        let settings = settings.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let mut settings: BTreeMap<String, String> = settings.collect();
        settings.retain(|_, value| value != UNSET);
        let config = Arc::new(NodeConfig::from_settings(settings).unwrap());

        let port = transport.as_ref().map(|(port, _)| port.clone());
        let (readiness, operator) = (Readiness::new(READINESS), Operator::default());
        let registry = Registry::new();
        let seams = Seams {
            clock: Arc::new(OffsetClock(Arc::clone(&machine.clock_offset_ms))),
            directories,
            metadata,
            store: Arc::clone(&machine.store) as _,
            log_io: Blocking::threads("log", 2, 64).unwrap(),
            quorum_io: Blocking::threads("quorum", 3, 64).unwrap(),
            seed,
            registry: registry.clone(),
            readiness: readiness.clone(),
            operator: operator.clone(),
            cluster: transport.map(|(port, credentials)| ClusterSeams {
                credentials,
                socket: runtimes.map_or_else(|| port.lease(), |own| own.socket.clone()),
                resolver: Arc::new(TestResolver),
                watch: None,
            }),
            beginning,
            release,
            tls_files: FileValues::default(),
            bucket: None,
            first_users: None,
            fatal: Arc::new(|fatal| panic!("fatal quorum error: {fatal}")),
        };
        let reserve = |name: &String| {
            let address = "127.0.0.1:0".parse().unwrap();
            (name.clone(), TcpListener::reserve(address, SocketBuffers::default()).unwrap())
        };
        let listeners: Vec<_> = config.listeners.iter().map(|one| reserve(&one.name)).collect();
        let addresses =
            listeners.iter().map(|(name, one)| (name.clone(), one.local_addr().unwrap()));
        let addresses: Vec<_> = addresses.collect();
        let address = addresses.first().map_or_else(|| ([127, 0, 0, 1], 0).into(), |first| first.1);
        let data = runtimes.map_or_else(Handle::current, |own| own.data.clone());
        let runtimes = runtimes.map_or_else(Runtimes::default, |own| own.handles.clone());
        let node = data.spawn(async move {
            // Tasks of the previous incarnation can hold a directory lock briefly after its stop.
            for directory in seams.directories.iter().chain(&seams.metadata) {
                eventually("the directory is unlocked", || directory.lock().ok().map(drop)).await;
            }
            let node = Node::start(config, seams, listeners, &runtimes).await?;
            node.start_links(|host, node| LinkService::start(host, node, Arc::new(TcpConnect)));
            Ok(node)
        });
        let machine = machine.clone();
        StartingNode { operator, readiness, address, addresses, registry, port, machine, node }
    }
}
