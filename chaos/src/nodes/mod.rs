//! Real processes of one cluster, each with a directory of its own, on loopback or joined by a
//! network of the suite.

mod operator;
mod ports;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io,
    os::unix::process::ExitStatusExt as _,
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    sync::Arc,
    time::Duration,
};

use ottla_transport::cert::CertError;

use ottla_client::{Client, ClientConfig, ClientError, TcpConnect};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::{
    process::{Child, Command},
    time::timeout,
};

pub(crate) use self::operator::Watcher;
use self::ports::PortBlock;
use crate::{
    certificates::Certificates,
    clock::Clocks,
    disk::{DiskError, Disks, PER_NODE},
    drive::Topology,
    gray::LogPipe,
    hangup,
    load::registry::{self, Endpoint},
    network::{Network, Place, buffers},
};

/// How long a start, an orderly end or a change of voters may take.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
/// How often something is looked at again.
pub(crate) const LOOK: Duration = Duration::from_millis(20);
/// The subject of [`NodesError::TooLate`] when a node ignores SIGTERM.
pub(crate) const SHUTDOWN: &str = "a node to shut down";

/// Why the nodes cannot be run.
#[derive(Debug, thiserror::Error)]
pub enum NodesError {
    /// Files, ports or processes cannot be had.
    #[error("cannot prepare or run the nodes")]
    Io(#[from] io::Error),
    /// Certificates cannot be made.
    #[error("cannot create the nodes' certificates")]
    Certificates(#[from] CertError),
    /// What the nodes' disks hold cannot be kept.
    #[error(transparent)]
    Disks(#[from] DiskError),
    /// A node ended though nobody ended it.
    #[error("node {node} exited unexpectedly ({status}); see {}", log.display())]
    Ended {
        /// Which.
        node: u32,
        /// How.
        status: ExitStatus,
        /// What it said.
        log: PathBuf,
    },
    /// A node refused what an operator may ask.
    #[error("node {node} rejected {path}: {answer}")]
    Refused {
        /// Which.
        node: u32,
        /// What was asked.
        path: String,
        /// What it said.
        answer: Value,
    },
    /// A command of an operator failed.
    #[error("`ottla {command}` failed: {said}")]
    Command {
        /// Which.
        command: String,
        /// What it said.
        said: String,
    },
    /// Something does not come about.
    #[error("timed out waiting for {0}")]
    TooLate(&'static str),
}

/// The nodes of a cluster; what runs is killed when this is dropped.
pub(crate) struct Nodes {
    binary: PathBuf,
    directory: PathBuf,
    places: BTreeMap<u32, Place>,
    running: BTreeMap<u32, Child>,
    /// Empty if the network assigns the ports.
    _ports: Vec<PortBlock>,
    /// None where nothing is between them.
    network: Option<Network>,
    /// None where they use directories of this machine.
    disks: Option<Disks>,
    has_two_directories: bool,
    /// Whether the first disk holds only the metadata.
    has_metadata_disk: bool,
    /// Empty if the nodes write their logs directly.
    log_pipes: BTreeMap<u32, LogPipe>,
    certificates: Certificates,
    /// None where they have the time of this machine.
    clocks: Option<Clocks>,
    /// The program of an older version, and who runs it.
    older: Option<PathBuf>,
    run_older: BTreeSet<u32>,
    /// Those that may end by themselves, for what was done to them.
    excused: BTreeSet<u32>,
    /// Whether dying from SIGTERM, without handling it, counts as a failure.
    clean_exit_required: bool,
    /// Whether the nodes run the Schema Registry.
    serve_registry: bool,
    /// What all nodes are told besides.
    further: Vec<(String, String)>,
    /// Replaces the seeds once the cluster exists, because a bootstrap needs every seed to respond.
    pub(crate) later_seeds: Option<String>,
    /// Set if the nodes differ. Its seeds replace those that a node is started with.
    topology: Option<Topology>,
}

impl Nodes {
    /// With room for nodes 1 to `count`, none of which runs yet.
    pub(crate) fn prepare(binary: &Path, directory: &Path, count: u32) -> io::Result<Self> {
        let blocks = ports::reserve(count as usize)?;
        let places = (1..=count).zip(blocks.iter().map(PortBlock::place)).collect();
        Ok(Self { _ports: blocks, ..Self::at(places, None, binary, directory) })
    }

    /// The same, each node in its place of `network`, which has room for `count`.
    pub(crate) fn prepare_in(
        network: Network,
        binary: &Path,
        directory: &Path,
        count: u32,
    ) -> Self {
        let places = (1..=count).map(|node| (node, network.place(node))).collect();
        Self::at(places, Some(network), binary, directory)
    }

    fn at(
        places: BTreeMap<u32, Place>,
        network: Option<Network>,
        binary: &Path,
        directory: &Path,
    ) -> Self {
        Self {
            binary: binary.to_owned(),
            directory: directory.to_owned(),
            places,
            running: BTreeMap::new(),
            _ports: Vec::new(),
            network,
            disks: None,
            has_two_directories: false,
            has_metadata_disk: false,
            log_pipes: BTreeMap::new(),
            certificates: Certificates::within(directory),
            clocks: None,
            older: None,
            run_older: BTreeSet::new(),
            excused: BTreeSet::new(),
            clean_exit_required: false,
            serve_registry: false,
            further: Vec::new(),
            later_seeds: None,
            topology: None,
        }
    }

    /// Has nodes begin with a program of an older version.
    pub(crate) fn begin_with(&mut self, older: &Path) {
        self.older = Some(older.to_owned());
        self.run_older = self.places.keys().copied().collect();
    }

    /// Whether there are two versions.
    pub(crate) const fn has_other_version(&self) -> bool {
        self.older.is_some()
    }

    /// Whether the other version is another binary. Tests use one binary for both.
    pub(crate) fn has_older_build(&self) -> bool {
        self.older.as_ref().is_some_and(|older| *older != self.binary)
    }

    /// Whether a node runs the older one.
    pub(crate) fn runs_older(&self, node: u32) -> bool {
        self.run_older.contains(&node)
    }

    /// Has a node, which does not run, run the other version from its next start on. Says which.
    pub(crate) fn change_version(&mut self, node: u32) -> Option<&Path> {
        let older = self.older.as_deref()?;
        if self.run_older.remove(&node) {
            return Some(&self.binary);
        }
        self.run_older.insert(node);
        Some(older)
    }

    /// Has nodes go by clocks of the suite, from their first start on.
    pub(crate) fn go_by(&mut self, clocks: Clocks) {
        self.clocks = Some(clocks);
    }

    /// How far off a node's clock is from now on.
    pub(crate) fn skew(&self, node: u32, skew_ms: i64) -> Result<(), NodesError> {
        Ok(self.clocks.as_ref().map_or(Ok(()), |clocks| clocks.set(node, skew_ms))?)
    }

    /// Gives a node a certificate that ends after a moment.
    pub(crate) fn let_certificate_end(&self, node: u32, lasts: Duration) -> Result<(), NodesError> {
        self.certificates.end_after(node, lasts)?;
        self.have_certificate_read(node)
    }

    /// Gives a node a certificate that lasts.
    pub(crate) fn rotate_certificate(&self, node: u32) -> Result<(), NodesError> {
        self.certificates.rotate(node)?;
        self.have_certificate_read(node)
    }

    fn have_certificate_read(&self, node: u32) -> Result<(), NodesError> {
        // Before it awaits the signal it would end of it, and has yet to read the files.
        if self.pid(node).is_some_and(|pid| hangup::is_in("SigCgt", pid)) {
            self.signal(node, Signal::HUP)?;
        }
        Ok(())
    }

    /// Runs the program as an operator would.
    pub(crate) async fn command(&self, words: &[&str]) -> Result<(), NodesError> {
        let addresses: Vec<_> = self.running().map(|node| self.kafka_address(node)).collect();
        let running = Command::new(&self.binary)
            .args(words)
            .env("OTTLA_BOOTSTRAP", addresses.join(","))
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output();
        let output = timeout(PATIENCE, running).await;
        let output = output.map_err(|_| NodesError::TooLate("an `ottla` command to finish"))??;
        if output.status.success() {
            return Ok(());
        }
        let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        Err(NodesError::Command { command: words.join(" "), said })
    }

    /// Has nodes keep their data on disks of the suite, from their first start on.
    pub(crate) fn put_on(&mut self, disks: Disks) {
        self.disks = Some(disks);
    }

    /// Gives each node two log directories, even without disks of the suite.
    pub(crate) const fn use_two_directories(&mut self) {
        self.has_two_directories = true;
    }

    /// Keeps the metadata on the first disk and all logs on the second, from the first start on.
    pub(crate) const fn separate_metadata(&mut self) {
        self.has_metadata_disk = true;
    }

    /// Passes the logs through pipes that [`Self::block_log`] can stall, from the first start on.
    pub(crate) fn pipe_logs(&mut self) -> io::Result<()> {
        let pipes =
            self.places.keys().map(|node| Ok((*node, LogPipe::new(self.open_log(*node)?)?)));
        self.log_pipes = pipes.collect::<io::Result<_>>()?;
        Ok(())
    }

    pub(crate) fn block_log(&self, node: u32, is_blocked: bool) {
        self.log_pipes[&node].block(is_blocked);
    }

    fn open_log(&self, node: u32) -> io::Result<File> {
        File::options().create(true).append(true).open(self.log(node))
    }

    /// Their disks, where they have some of the suite.
    pub(crate) fn disks(&self) -> Option<&Disks> {
        self.disks.as_ref()
    }

    /// Empties the disks of a node, which does not run.
    pub(crate) fn wipe(&self, node: u32) -> Result<(), NodesError> {
        match &self.disks {
            Some(disks) => Ok(disks.wipe(node)?),
            None => match fs::remove_dir_all(self.data(node)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
                _ => Ok(()),
            },
        }
    }

    /// Takes their disks away, once no node runs; what they hold lies where nodes had it.
    pub(crate) fn unmount(&mut self) -> Result<(), NodesError> {
        Ok(self.disks.take().map_or(Ok(()), Disks::finish)?)
    }

    /// Says whether a node may end by itself.
    pub(crate) fn excuse(&mut self, node: u32, excused: bool) {
        if excused {
            self.excused.insert(node);
        } else {
            self.excused.remove(&node);
        }
    }

    /// Requires exit code 0 after SIGTERM. For scenarios that never stop a node during startup.
    pub(crate) const fn require_clean_exit(&mut self) {
        self.clean_exit_required = true;
    }

    /// What their network is, where they have one of their own.
    pub(crate) fn network(&self) -> Option<&Network> {
        self.network.as_ref()
    }

    /// Tells all nodes that start from now on.
    pub(crate) fn set(&mut self, name: &str, value: &str) {
        self.further.push((name.to_owned(), value.to_owned()));
    }

    /// Applies to all nodes that start from now on.
    pub(crate) fn set_topology(&mut self, topology: Topology) {
        self.topology = Some(topology);
    }

    /// Enables the Schema Registry on all nodes that start from now on.
    pub(crate) fn enable_registry(&mut self) {
        self.serve_registry = true;
        self.further.extend(registry::settings());
    }

    pub(crate) fn registry_endpoints(&self) -> Vec<Endpoint> {
        let endpoint = |(node, place): (&u32, &Place)| Endpoint {
            node: *node,
            host: place.host.to_string(),
            port: place.registry,
        };
        self.places.iter().map(endpoint).collect()
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = u32> {
        self.running.keys().copied()
    }

    /// Where clients find a node.
    pub(crate) fn kafka_address(&self, node: u32) -> String {
        let Place { told, kafka, .. } = self.places[&node];
        format!("{told}:{kafka}")
    }

    /// A client that bootstraps from `known` nodes and takes its timeouts from `base`.
    pub(crate) fn client(
        &self,
        known: impl IntoIterator<Item = u32>,
        seed: u64,
        base: ClientConfig,
    ) -> Result<Client, ClientError> {
        let bootstrap = known.into_iter().map(|node| self.kafka_address(node)).collect();
        let config = ClientConfig { bootstrap, client_id: "chaos".to_owned(), seed, ..base };
        Client::new(config, Arc::new(TcpConnect))
    }

    /// Where a node keeps its logs.
    pub(crate) fn data(&self, node: u32) -> PathBuf {
        self.directory.join(format!("node-{node}"))
    }

    /// A node's log directories.
    pub(crate) fn log_directories(&self, node: u32) -> Vec<PathBuf> {
        match self.disks {
            _ if self.has_metadata_disk => vec![Disks::place(&self.directory, node, 2)],
            None if !self.has_two_directories => vec![self.data(node)],
            _ => (1..=PER_NODE).map(|disk| Disks::place(&self.directory, node, disk)).collect(),
        }
    }

    /// The file that a node was last started with.
    pub(crate) fn config(&self, node: u32) -> PathBuf {
        self.directory.join(format!("node-{node}.toml"))
    }

    /// What a node says.
    pub(crate) fn log(&self, node: u32) -> PathBuf {
        self.directory.join(format!("node-{node}.log"))
    }

    fn settings(&self, node: u32, seeds: &[u32]) -> Result<String, NodesError> {
        let tls = self.certificates.of(node)?;
        let file = |path: &Path| path.display().to_string();
        let directories: Vec<_> = self.log_directories(node).iter().map(|it| file(it)).collect();
        let place = self.places[&node];
        let Place { host, told, .. } = place;
        let seeds = self.topology.as_ref().map_or(seeds, |it| it.seeds.as_slice());
        let seeds = seeds.iter().map(|seed| self.places[seed]);
        let seeds = seeds.map(|Place { told, cluster, .. }| format!("{told}:{cluster}"));
        // All else is as it is by default.
        let settings = [
            ("node.id", node.to_string()),
            ("log.dirs", directories.join(",")),
            ("listeners", format!("PLAINTEXT://{host}:{}", place.kafka)),
            ("advertised.listeners", format!("PLAINTEXT://{told}:{}", place.kafka)),
            ("ottla.cluster.listener", format!("{host}:{}", place.cluster)),
            ("ottla.cluster.advertised.listener", format!("{told}:{}", place.cluster)),
            ("ottla.cluster.tls.ca", file(&tls.ca)),
            ("ottla.cluster.tls.cert", file(&tls.certificate)),
            ("ottla.cluster.tls.key", file(&tls.key)),
            ("ottla.http.listener", format!("{host}:{}", place.http)),
            ("ottla.seeds", seeds.collect::<Vec<_>>().join(",")),
            ("offsets.topic.replication.factor", "1".to_owned()),
            ("default.replication.factor", "1".to_owned()),
            ("min.insync.replicas", "1".to_owned()),
        ];
        let registry = format!("{host}:{}", place.registry);
        let mut all = BTreeMap::from(settings.map(|(name, value)| (name.to_owned(), value)));
        // An older version rejects the key.
        all.extend(self.serve_registry.then(|| ("ottla.registry.listener".to_owned(), registry)));
        if self.has_metadata_disk {
            all.insert(
                "metadata.log.dir".to_owned(),
                file(&Disks::place(&self.directory, node, 1)),
            );
        }
        all.extend(self.further.iter().cloned());
        if let Some(topology) = &self.topology {
            topology.apply(node, &mut all);
        }
        Ok(all.iter().map(|(name, value)| format!("{name:?} = {value:?}\n")).collect())
    }

    /// Starts a node. Its data stay those of its former lives.
    pub(crate) fn start(&mut self, node: u32, seeds: &[u32]) -> Result<(), NodesError> {
        let config = self.config(node);
        fs::write(&config, self.settings(node, seeds)?)?;
        let log = match self.log_pipes.get(&node) {
            Some(pipe) => Stdio::from(pipe.writer()?),
            None => Stdio::from(self.open_log(node)?),
        };
        let mut words = self.network.as_ref().map_or_else(Vec::new, |it| it.entering(node));
        words.extend(self.disks.as_ref().map_or_else(Vec::new, Disks::entering));
        let older = self.older.as_ref().filter(|_| self.runs_older(node));
        // One that stands still would not mind another signal.
        words.extend(["setpriv", "--pdeathsig", "KILL"].map(str::to_owned));
        words.push(older.unwrap_or(&self.binary).display().to_string());
        let clock = self.clocks.as_ref().map(|clocks| clocks.environment(node));
        let mut command = Command::new(&words[0]);
        command
            .args(&words[1..])
            .args(["server", "--config"])
            .arg(&config)
            .envs(clock.into_iter().flatten())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .kill_on_drop(true);
        if self.network.is_some() {
            buffers::limit(command.as_std_mut(), &self.directory)?;
        }
        self.running.insert(node, command.spawn()?);
        Ok(())
    }

    fn pid(&self, node: u32) -> Option<Pid> {
        let id = self.running.get(&node)?.id()?;
        Pid::from_raw(i32::try_from(id).ok()?)
    }

    /// The user and system time of a running node.
    pub(crate) fn cpu_time(&self, node: u32) -> Option<Duration> {
        let pid = self.running.get(&node)?.id()?;
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // Fields 14 and 15, in ticks of 10 ms. Field 2 is the name, which may contain spaces.
        let times = stat.rsplit_once(") ")?.1.split(' ').skip(11).take(2);
        let ticks = times.map(|ticks| ticks.parse::<u64>().ok()).sum::<Option<u64>>()?;
        Some(Duration::from_millis(10 * ticks))
    }

    /// Kills a node that must still be alive.
    pub(crate) async fn kill(&mut self, node: u32) -> Result<(), NodesError> {
        self.kill_all(&[node]).await
    }

    /// Kills nodes that must still be alive, all at once.
    pub(crate) async fn kill_all(&mut self, nodes: &[u32]) -> Result<(), NodesError> {
        self.are_alive()?;
        let mut killed = Vec::new();
        for node in nodes {
            if let Some(mut child) = self.running.remove(node) {
                child.start_kill()?;
                killed.push(child);
            }
        }
        for mut child in killed {
            child.wait().await?;
        }
        Ok(())
    }

    /// Stops a node where it is, or has it go on.
    pub(crate) fn signal(&self, node: u32, signal: Signal) -> Result<(), NodesError> {
        if let Some(pid) = self.pid(node) {
            kill_process(pid, signal).map_err(io::Error::from)?;
        }
        Ok(())
    }

    /// Kills all that run and keeps what is on their disks.
    pub(crate) async fn abandon(&mut self) {
        for (_, mut child) in std::mem::take(&mut self.running) {
            // One that cannot be killed keeps its disks busy, which then are not kept.
            let _ = child.kill().await;
        }
        if let Err(error) = self.unmount() {
            tracing::warn!(%error, "what is on the disks is lost");
        }
    }

    /// Ends a node in order.
    pub(crate) async fn stop(&mut self, node: u32) -> Result<(), NodesError> {
        self.stop_together(&[node]).await
    }

    /// Ends nodes in order, all at the same time.
    pub(crate) async fn stop_together(&mut self, nodes: &[u32]) -> Result<(), NodesError> {
        for node in nodes {
            self.signal(*node, Signal::TERM)?;
        }
        for node in nodes {
            self.ended(*node).await?;
        }
        Ok(())
    }

    /// Waits for the end of a node that was told to.
    async fn ended(&mut self, node: u32) -> Result<(), NodesError> {
        let Some(mut child) = self.running.remove(&node) else { return Ok(()) };
        let ended = timeout(PATIENCE, child.wait()).await;
        let status = ended.map_err(|_| NodesError::TooLate(SHUTDOWN))??;
        if let Some(disks) = &self.disks {
            disks.settle(node)?;
        }
        // A node that has just started may not have installed its signal handler yet.
        let too_early = !self.clean_exit_required && status.signal() == Some(Signal::TERM.as_raw());
        if status.success() || too_early || self.excused.contains(&node) {
            return Ok(());
        }
        Err(NodesError::Ended { node, status, log: self.log(node) })
    }

    /// Ends all of them.
    pub(crate) async fn stop_all(&mut self) -> Result<(), NodesError> {
        let running: Vec<_> = self.running().collect();
        self.stop_together(&running).await
    }

    /// Notices nodes that have ended.
    pub(crate) fn are_alive(&mut self) -> Result<(), NodesError> {
        let mut ended = Vec::new();
        for (node, child) in &mut self.running {
            if let Some(status) = child.try_wait()? {
                if self.excused.contains(node) {
                    ended.push(*node);
                    continue;
                }
                let log = self.directory.join(format!("node-{node}.log"));
                return Err(NodesError::Ended { node: *node, status, log });
            }
        }
        self.running.retain(|node, _| !ended.contains(node));
        Ok(())
    }
}
