//! Machines that nodes of one cluster run on.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    process::Output,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use ottla::{
    base::{Blocking, NodeId, SystemClock},
    cert::{self, Files, NewNode},
    client::{Client, ClientConfig, ClientError, NewTopic, TcpConnect},
    cluster::{BootstrapError, Cluster, Description, Founded, VotersChange, VotersError},
    config::NodeConfig,
    log::{Dir, SimDir},
    metadata::Release,
    net::{Listener as _, SocketBuffers, TcpListener},
    node::{Beginning, ClusterSeams, Node, Operator, READINESS, Seams, StartError},
    observability::{Readiness, Registry},
    quorum::MemStore,
    transport::{Socket, SystemResolver},
};
use tempfile::TempDir;
use tokio::{
    process::Command,
    task::JoinHandle,
    time::{Instant, timeout},
};

use crate::wait::{LONG, eventually, let_go};

/// No broker is fenced because it is silent, however busy the machine is.
pub(crate) const SUSPECT_NOBODY: (&str, &str) = ("ottla.cluster.failure.detector.timeout.ms", "0");

const LOOPBACK: &str = "127.0.0.1:0";
const LOG_THREADS: usize = 2;

/// A cluster's certificates, and where its nodes are.
pub(crate) struct World {
    pki: TempDir,
    /// Cluster addresses by node id. They stay a node's over its restarts.
    ports: BTreeMap<u32, u16>,
    /// No two starts draw the same random numbers.
    starts: AtomicU64,
}

/// What outlives a node.
#[derive(Clone, Default)]
pub(crate) struct Machine {
    dir: SimDir,
    /// A second log directory, where the machine has one.
    second: Option<SimDir>,
    store: Arc<MemStore>,
}

impl Machine {
    pub(crate) fn with_two_directories() -> Self {
        Self { second: Some(SimDir::named("-2")), ..Self::default() }
    }

    /// The same after its first disk was replaced.
    pub(crate) fn with_another_first_directory(&self) -> Self {
        Self { second: self.second.clone(), ..Self::default() }
    }

    pub(crate) fn second(&self) -> &SimDir {
        self.second.as_ref().expect("it has two directories")
    }

    pub(crate) const fn first(&self) -> &SimDir {
        &self.dir
    }

    /// The log directory with that path.
    pub(crate) fn at(&self, location: &str) -> &SimDir {
        let mut dirs = std::iter::once(&self.dir).chain(&self.second);
        dirs.find(|dir| dir.location() == location).expect("it has that directory")
    }

    fn locations(&self) -> String {
        let locations = self.directories().iter().map(|dir| dir.location()).collect::<Vec<_>>();
        locations.join(",")
    }

    fn directories(&self) -> Vec<Arc<dyn Dir>> {
        let dirs = std::iter::once(&self.dir).chain(&self.second);
        dirs.map(|dir| Arc::new(dir.clone()) as _).collect()
    }

    pub(crate) fn store(&self) -> &MemStore {
        &self.store
    }
}

/// A node that was started, and may still wait for a cluster.
pub(crate) struct Started {
    pub(crate) operator: Operator,
    pub(crate) readiness: Readiness,
    /// Where it is going to serve them.
    pub(crate) clients: SocketAddr,
    registry: Registry,
    log_io: Blocking,
    node: JoinHandle<Result<Node, StartError>>,
}

impl World {
    /// With room for nodes 1 to `nodes`.
    pub(crate) fn new(nodes: u32) -> Self {
        let pki = TempDir::new().unwrap();
        cert::new_ca(pki.path(), None, now_ms(), None).unwrap();
        // Taken all at once, so that they differ; free again when they are bound for good.
        let sockets = (1..=nodes).map(|_| std::net::UdpSocket::bind(LOOPBACK).unwrap());
        let sockets: Vec<_> = sockets.collect();
        let ports = (1..).zip(&sockets).map(|(id, s)| (id, s.local_addr().unwrap().port()));
        let ports = ports.collect();
        Self { pki, ports, starts: AtomicU64::new(1) }
    }

    pub(crate) fn port(&self, node: u32) -> u16 {
        self.ports[&node]
    }

    pub(crate) fn move_to(&mut self, node: u32, port: u16) {
        self.ports.insert(node, port);
    }

    fn credentials(&self, node: u32) -> cert::Credentials {
        let directory = self.pki.path().join(format!("node-{node}"));
        let files = Files::within(&directory);
        let files = if files.key.exists() {
            files
        } else {
            let new = NewNode {
                ca: self.pki.path().to_owned(),
                directory,
                node_id: NodeId(node),
                hosts: Vec::new(),
                days: 30,
                renew: false,
            };
            cert::new_node(&new, now_ms()).unwrap()
        };
        files.load(NodeId(node), now_ms()).unwrap()
    }

    /// Starts node `id` on `machine` with the nodes `seeds` as seeds.
    pub(crate) fn start(&self, id: u32, machine: &Machine, seeds: &[u32]) -> Started {
        self.start_with(id, machine, seeds, &[])
    }

    /// The same, with further settings.
    pub(crate) fn start_with(
        &self,
        id: u32,
        machine: &Machine,
        seeds: &[u32],
        settings: &[(&str, &str)],
    ) -> Started {
        self.start_node(id, Some(self.ports[&id]), machine, seeds, settings)
    }

    /// Nodes 1 to 3, all of them voters, once they serve.
    pub(crate) async fn three(&self, settings: &[(&str, &str)]) -> Vec<Served> {
        self.all(&[(); 3].map(|()| Machine::default()), settings).await
    }

    /// A node on each machine, from 1 on, all of them voters, once they serve.
    pub(crate) async fn all(&self, machines: &[Machine], settings: &[(&str, &str)]) -> Vec<Served> {
        let ids: Vec<u32> = (1..).take(machines.len()).collect();
        let start = |(id, machine): (&u32, _)| self.start_with(*id, machine, &ids, settings);
        let started: Vec<_> = ids.iter().zip(machines).map(start).collect();
        // A bootstrap does not wait for nodes that are slow to start.
        let named: Vec<_> = ids.iter().map(u32::to_string).collect();
        started[0].waits_for(&format!("Waiting: {}. Run", named.join(", "))).await;
        started[0].bootstrap(&ids).await.unwrap();
        let mut nodes = Vec::new();
        for node in started {
            nodes.push(node.serves().await);
        }
        nodes
    }

    /// As [`Self::start`], at the port of another.
    pub(crate) fn start_at(&self, id: u32, port: u16, machine: &Machine, seeds: &[u32]) -> Started {
        self.start_node(id, Some(port), machine, seeds, &[])
    }

    /// As [`Self::start`], without certificates and so without other nodes.
    pub(crate) fn start_alone(&self, id: u32, machine: &Machine) -> Started {
        self.start_node(id, None, machine, &[], &[])
    }

    fn start_node(
        &self,
        id: u32,
        port: Option<u16>,
        machine: &Machine,
        seeds: &[u32],
        further: &[(&str, &str)],
    ) -> Started {
        let seeds: Vec<String> =
            seeds.iter().map(|seed| format!("127.0.0.1:{}", self.ports[seed])).collect();
        let settings = [
            ("node.id", id.to_string()),
            ("log.dirs", machine.locations()),
            ("listeners", "PLAINTEXT://127.0.0.1:0".to_owned()),
            ("ottla.cluster.listener", format!("127.0.0.1:{}", port.unwrap_or(0))),
            ("ottla.seeds", seeds.join(",")),
            ("offsets.topic.replication.factor", "1".to_owned()),
            ("offsets.topic.num.partitions", "1".to_owned()),
        ];
        let further = further.iter().map(|(name, value)| (*name, (*value).to_owned()));
        let settings = settings.into_iter().chain(further);
        let settings = settings.map(|(name, value)| (name.to_owned(), value));
        let config = Arc::new(NodeConfig::from_settings(settings.collect()).unwrap());
        let (readiness, operator) = (Readiness::new(READINESS), Operator::default());
        let registry = Registry::new();
        let log_io = Blocking::threads("log", LOG_THREADS, 64).unwrap();
        let cluster = port.map(|port| ClusterSeams {
            credentials: self.credentials(id),
            socket: Socket::bind(format!("127.0.0.1:{port}").parse().unwrap()).unwrap(),
            resolver: Arc::new(SystemResolver),
            watch: None,
        });
        let seams = Seams {
            clock: Arc::new(SystemClock),
            directories: machine.directories(),
            metadata: None,
            store: Arc::clone(&machine.store) as _,
            log_io: log_io.clone(),
            quorum_io: Blocking::threads("quorum", 3, 64).unwrap(),
            seed: self.starts.fetch_add(1, Ordering::Relaxed),
            registry: registry.clone(),
            readiness: readiness.clone(),
            operator: operator.clone(),
            cluster,
            beginning: Beginning::Waits,
            release: Release::THIS,
            fatal: Arc::new(|fatal| panic!("the quorum cannot go on: {fatal}")),
        };
        let listener =
            TcpListener::reserve(LOOPBACK.parse().unwrap(), SocketBuffers::default()).unwrap();
        let clients = listener.local_addr().unwrap();
        let listeners = vec![("PLAINTEXT".to_owned(), listener)];
        let directories = machine.directories();
        let node = tokio::spawn(async move {
            let_go(directories).await;
            Node::start(config, seams, listeners).await
        });
        Started { operator, readiness, clients, registry, log_io, node }
    }
}

impl Started {
    /// The node's part in the cluster, once it knows who it is.
    pub(crate) async fn cluster(&self) -> Cluster {
        eventually("the node knows who it is", || self.operator.cluster()).await
    }

    pub(crate) async fn bootstrap(&self, voters: &[u32]) -> Result<Founded, BootstrapError> {
        let voters = voters.iter().copied().map(NodeId).collect();
        timeout(LONG, self.cluster().await.bootstrap(&voters)).await.unwrap()
    }

    /// The reason why the quorum's condition does not hold.
    pub(crate) async fn waits_for(&self, text: &str) -> String {
        let said = || {
            let conditions = self.readiness.conditions();
            let found = conditions.into_iter().find(|condition| condition.name == "quorum");
            found.and_then(|condition| condition.reason).filter(|reason| reason.contains(text))
        };
        eventually(text, said).await
    }

    pub(crate) async fn serves(self) -> Served {
        let node = timeout(LONG, self.node).await.expect("the node serves in time");
        let node = node.unwrap().unwrap();
        let Self { operator, registry, log_io, .. } = self;
        Served { node, registry, log_io, operator }
    }
}

/// A node that serves clients.
pub(crate) struct Served {
    pub(crate) node: Node,
    pub(crate) registry: Registry,
    log_io: Blocking,
    operator: Operator,
}

impl Served {
    pub(crate) fn cluster(&self) -> Cluster {
        self.operator.cluster().expect("it takes part")
    }

    /// What the node shows under that name.
    pub(crate) fn figure(&self, name: &str) -> Option<f64> {
        let text = self.registry.render();
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.map(|value| value.parse().unwrap())
    }

    /// Changes the voters, asked of this node.
    pub(crate) async fn voters(&self, change: VotersChange, node: u32) -> Result<(), VotersError> {
        let deadline = Instant::now() + LONG / 2;
        self.cluster().change_voters(change, NodeId(node), None, deadline).await
    }

    pub(crate) async fn describe(&self) -> Description {
        self.cluster().describe(Instant::now() + LONG).await.unwrap()
    }

    pub(crate) fn client(&self) -> Client {
        let config = ClientConfig {
            bootstrap: self.node.bootstrap_servers().collect(),
            operation_timeout: LONG / 2,
            ..ClientConfig::default()
        };
        Client::new(config, Arc::new(TcpConnect)).unwrap()
    }

    /// Runs `ottla` with these words against this node, as an operator does.
    pub(crate) async fn command(&self, words: &str) -> Ran {
        let servers: Vec<_> = self.node.bootstrap_servers().collect();
        let mut command = Command::new(env!("CARGO_BIN_EXE_ottla"));
        command.args(["--bootstrap-server", &servers.join(",")]).args(words.split(' '));
        let ran = timeout(LONG, command.kill_on_drop(true).output()).await;
        let Output { status, stdout, stderr } = ran.expect("it ends by itself").unwrap();
        Ran { code: status.code(), said: String::from_utf8([stdout, stderr].concat()).unwrap() }
    }

    /// Waits until this node knows of a topic that was created through another.
    pub(crate) async fn hears_of(&self, topic: &str) {
        let context = self.node.context();
        eventually(topic, || context.image().topic_by_name(topic).map(drop)).await;
        self.client().topic(topic).await.unwrap();
    }

    pub(crate) async fn create_topic(&self, name: &str) {
        self.try_create_topic(name).await.unwrap();
    }

    pub(crate) async fn try_create_topic(&self, name: &str) -> Result<(), ClientError> {
        let topic = NewTopic {
            name: name.to_owned(),
            partitions: Some(1),
            replication_factor: Some(1),
            configs: Vec::new(),
        };
        self.client().create_topic(&topic, false).await.map(drop)
    }

    /// Whatever needs the node's logs waits until what this returns is dropped.
    pub(crate) async fn hold_logs(&self) -> std::sync::mpsc::Sender<()> {
        let (held, until) = std::sync::mpsc::channel::<()>();
        let until = Arc::new(std::sync::Mutex::new(until));
        let (started, mut starts) = tokio::sync::mpsc::unbounded_channel();
        for _ in 0..LOG_THREADS {
            let (log_io, started, until) =
                (self.log_io.clone(), started.clone(), Arc::clone(&until));
            let hold = move || {
                started.send(()).unwrap();
                until.lock().unwrap().recv()
            };
            tokio::spawn(async move { log_io.run(hold).await });
            starts.recv().await.unwrap();
        }
        held
    }

    pub(crate) async fn stop(self) {
        let Self { node, operator, registry, log_io } = self;
        let transport = operator.cluster().and_then(|cluster| cluster.transport().cloned());
        let address = transport.expect("it has one").local_addr().unwrap();
        // What it shows holds the node.
        drop((operator, registry, log_io));
        timeout(LONG, node.stop()).await.expect("the node stops").unwrap();
        // What still runs of it holds the socket for a moment.
        eventually("the port is free", || std::net::UdpSocket::bind(address).ok()).await;
    }
}

/// What came of a command.
#[must_use]
pub(crate) struct Ran {
    code: Option<i32>,
    /// Standard output, and then standard error.
    pub(crate) said: String,
}

impl Ran {
    #[track_caller]
    pub(crate) fn assert(&self, code: i32, says: &str) {
        assert!(
            self.code == Some(code) && self.said.contains(says),
            "{:?}: {}",
            self.code,
            self.said
        );
    }
}

/// The nodes that vote.
pub(crate) fn voters(description: &Description) -> Vec<u32> {
    let voters = description.replicas.iter().filter(|replica| replica.is_voter);
    let mut voters: Vec<u32> = voters.map(|replica| replica.node).collect();
    voters.sort_unstable();
    voters
}

fn now_ms() -> i64 {
    use ottla::base::Clock as _;
    SystemClock.wall_ms()
}
