//! A node as a process: `ottla server` and `ottla dev`.

use std::{collections::BTreeMap, io, path::PathBuf, sync::Arc, time::Duration};

use futures::FutureExt as _;
use ottla_access::net::{Listener as _, SocketBuffers, TcpListener};
use ottla_core::{
    base::{Blocking, Clock as _, Runtimes, SystemClock, host_port},
    config::{Listener, LoadError, Loaded, NodeConfig, Origin},
    service::ServiceName,
    tls::FileValues,
};
use ottla_metadata::Release;
use ottla_observability::{LogLevel, Readiness, Registry, logging, process_metrics};
use ottla_quorum::StoreError;
use ottla_transport::{
    Socket, SystemResolver,
    cert::{self, CertError, Credentials},
};
use rand::{TryRng, rngs::SysRng};
use tokio::{
    runtime::Builder,
    signal::unix::{Signal, SignalKind, signal},
};
use tracing::{error, info, warn};

use super::{
    Beginning, ClusterSeams, Node, NodeFailure, Operator, READINESS, Seams, StartError,
    credentials,
    directories::{
        foreign,
        locked::{Identified, Locked, store_failure},
    },
    endpoint::{Endpoint, PendingConsole},
    fatal,
    readiness::RECOVERY,
    services::{Launchers, Reserved},
};

/// Threads that flush, open and clean logs. Flushes of several logs overlap in the file system's
/// journal, so more threads than cores pay off.
const LOG_THREADS: usize = 8;
/// The quorum's calls take turns of up to three.
const QUORUM_THREADS: usize = 3;
/// Workers of the control runtime. A large decision can occupy one in the controller and one in the
/// applier; the third keeps Raft and heartbeats running.
const CONTROL_THREADS: usize = 3;
/// How often new certificates are looked for.
const CERTIFICATES_EVERY: Duration = Duration::from_secs(60);
/// Jobs that may wait for a thread.
const QUEUE: usize = 1_024;
/// How long a node that cannot go on may take to end in order.
const STOP_MAX: Duration = Duration::from_secs(15);
/// How long a node may go on registering that is told to stop meanwhile.
const FINISH_START_MAX: Duration = Duration::from_secs(2);
/// How long calls to the system that nobody waits for may take after that.
const LEFT_MAX: Duration = Duration::from_secs(1);

/// Why a process does not serve.
#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    /// The configuration is not usable.
    #[error(transparent)]
    Config(#[from] LoadError),
    /// The certificates of the cluster plane cannot be made or used.
    #[error(transparent)]
    Certificates(#[from] CertError),
    /// The log cannot be set up.
    #[error(transparent)]
    Log(#[from] logging::InitError),
    /// The system refuses something that every node needs.
    #[error("cannot {what}")]
    System {
        /// What was asked for.
        what: &'static str,
        /// The system's answer.
        source: io::Error,
    },
    /// A log directory cannot be made.
    #[error("cannot use {path} as a log directory")]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The system's answer.
        source: io::Error,
    },
    /// The metadata store is in another directory than the configuration says.
    #[error(
        "this node's metadata is in {found}, not in {home}: set metadata.log.dir to {found}, or to \
         a new directory after moving {found}/quorum and copying {found}/meta.properties there"
    )]
    MetadataElsewhere {
        /// Where it is.
        found: PathBuf,
        /// Where it is to be.
        home: PathBuf,
    },
    /// The metadata store cannot be opened.
    #[error("cannot open the metadata store {path}")]
    Store {
        /// Its directory.
        path: PathBuf,
        /// Why.
        source: StoreError,
    },
    /// A listener's address cannot be had.
    #[error("cannot listen on {address}")]
    Bind {
        /// The address.
        address: String,
        /// The system's answer.
        source: io::Error,
    },
    /// The node does not start.
    #[error("cannot start the node")]
    Start(#[source] Box<StartError>),
    /// The node had to end.
    #[error("the node cannot continue")]
    Failed(#[source] NodeFailure),
}

/// The addresses of a node that has started.
#[derive(Debug, Default)]
pub struct Ready {
    /// The bootstrap servers, separated by commas.
    pub servers: String,
    /// The URL of each running service.
    pub services: BTreeMap<ServiceName, String>,
}

/// Runs a node, and those of `launchers` that its configuration enables, until SIGTERM or SIGINT.
/// `log_level` overrides `ottla.log.level`. Calls `ready` once the node serves clients.
///
/// # Errors
/// See [`ProcessError`].
pub fn run_node(
    loaded: Loaded,
    log_level: Option<&str>,
    launchers: Launchers,
    ready: impl FnOnce(&Ready),
) -> Result<(), ProcessError> {
    run(loaded, log_level, launchers, Box::new(ready))
}

/// Not generic, so that the node is compiled once, in this crate, and not for each caller.
fn run(
    loaded: Loaded,
    log_level: Option<&str>,
    launchers: Launchers,
    ready: Box<dyn FnOnce(&Ready) + '_>,
) -> Result<(), ProcessError> {
    // Before a port is bound or a file is written.
    super::check::before_start(&loaded, log_level)?;
    let Loaded { mut config, origins, warnings, is_standalone, tls_files, .. } = loaded;
    let beginning = if is_standalone { Beginning::Alone } else { Beginning::Waits };
    if let Some(level) = log_level {
        level.clone_into(&mut config.log_level);
        config.settings.insert("ottla.log.level".to_owned(), level.to_owned());
    }
    let log_level = logging::init(&config.log_level, config.log_format)?;
    for warning in &config.warnings {
        let source = origins.get(&warning.name).map(ToString::to_string);
        let line = Some(warning.line).filter(|line| *line > 0);
        warn!(key = warning.name, line, source, "this key has no effect");
    }
    for warning in warnings {
        warn!("{warning}");
    }
    for (key, origin) in &origins {
        if let (Origin::Derived(_) | Origin::MemoryLimit, Some(value)) =
            (origin, config.settings.get(key))
        {
            info!("{key}={value} ({origin})");
        }
    }
    raise_file_limit();
    foreign::check(&config)?;
    let build = |builder: &mut Builder| {
        let built = builder.enable_all().build();
        built.map_err(|source| ProcessError::System { what: "start the async runtime", source })
    };
    let data = build(Builder::new_multi_thread().thread_name("ottla-data"))?;
    let control = build(
        Builder::new_multi_thread().thread_name("ottla-control").worker_threads(CONTROL_THREADS),
    )?;
    let runtimes = Runtimes::separate(control.handle().clone(), data.handle().clone());
    let served = data.block_on(serve(
        Arc::new(config),
        tls_files,
        beginning,
        log_level,
        &runtimes,
        launchers,
        ready,
    ));
    // First, because its connections use an endpoint that the data runtime closes.
    control.shutdown_timeout(LEFT_MAX);
    // Neither a disk nor a name server that hangs may keep the process.
    data.shutdown_timeout(LEFT_MAX);
    served
}

async fn serve(
    config: Arc<NodeConfig>,
    tls_files: FileValues,
    beginning: Beginning,
    log_level: LogLevel,
    runtimes: &Runtimes,
    launchers: Launchers,
    ready: impl FnOnce(&Ready),
) -> Result<(), ProcessError> {
    let system = |what| move |source| ProcessError::System { what, source };
    // Before anything is written, so that a signal during the start ends it in order.
    let mut terminate =
        signal(SignalKind::terminate()).map_err(system("install the SIGTERM handler"))?;
    let mut interrupt =
        signal(SignalKind::interrupt()).map_err(system("install the SIGINT handler"))?;
    let hangup = signal(SignalKind::hangup()).map_err(system("install the SIGHUP handler"))?;
    // A write beyond `ulimit -f` kills the process unless this is caught. It then fails (write(2)).
    let file_size = SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw());
    let _file_size = signal(file_size).map_err(system("install the SIGXFSZ handler"))?;
    let listeners = bind(&config)?;
    let (registry, readiness) = (Registry::new(), Readiness::new(READINESS));
    registry.on_render(Box::new(process_metrics));
    let mut operator = Operator::default();
    operator.log_level = Some(log_level.clone());
    let mut endpoint = Endpoint::start(
        &config,
        &tls_files,
        &registry,
        &readiness,
        &operator,
        log_level,
        launchers.console,
    )?;
    let services = Reserved::all(launchers.services, &config, &tls_files, &registry)?;
    let cluster = bind_cluster(&config)?;
    let certified = cluster.as_ref().map(|(credentials, _)| credentials.cluster_id());
    // Last, because only `seams` writes, and a start that is refused must leave nothing behind.
    let directories = Locked::new(&config, true)?.identify(certified)?.check_start(beginning)?;
    let mut seams =
        seams(&config, directories, tls_files, registry, readiness.clone(), operator, beginning)?;
    seams.cluster = cluster.map(|(credentials, socket)| {
        let files = credentials::files(&config);
        let watch = files.map(|files| watch_files(&config, files, &seams, hangup));
        ClusterSeams { credentials, socket, resolver: Arc::new(SystemResolver), watch }
    });
    let start = Node::start(Arc::clone(&config), seams, listeners, runtimes);
    let signal = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        fatal::allow_restart(false);
    };
    let signal = signal.shared();
    let node = tokio::select! {
        node = start => node.map_err(|error| start_failure(&config, error))?,
        () = give_up_start(signal.clone(), &readiness) => return Ok(()),
    };
    if let Some(start) = launchers.links {
        node.services.start_links(start);
    }
    let mut services: BTreeMap<_, _> =
        match services.into_iter().map(|service| service.start(&node)).collect() {
            Ok(urls) => urls,
            Err(error) => {
                let _ = tokio::time::timeout(STOP_MAX, node.stop()).await;
                return Err(error);
            }
        };
    let mut console = endpoint.as_mut().and_then(|endpoint| endpoint.console.take());
    if let Some(console) = console.take_if(|console| console.is_enabled()) {
        services.insert(ServiceName::Console, console.start(&node));
    }
    let servers = node.bootstrap_servers().collect::<Vec<_>>().join(",");
    fatal::allow_restart(signal.peek().is_none());
    info!(node_id = %config.node_id, servers, "ready");
    ready(&Ready { servers, services });
    let failure = tokio::select! {
        () = signal => None,
        failure = supervise(&node, console) => Some(failure),
    };
    if let (None, Some(before_stop)) = (&failure, launchers.before_stop) {
        before_stop();
    }
    let stopped = match failure {
        None => node.stop().await.map_err(|error| ProcessError::Start(Box::new(error))),
        Some(failure) => {
            error!(%failure, "the node is exiting");
            // A disk that hangs must not keep it.
            let _ = tokio::time::timeout(STOP_MAX, node.stop()).await;
            Err(ProcessError::Failed(failure))
        }
    };
    // Last, so that operators can watch the shutdown.
    if let Some(endpoint) = endpoint {
        endpoint.stop().await;
    }
    stopped
}

/// Adds the store's path to an error of the store.
fn start_failure(config: &NodeConfig, error: StartError) -> ProcessError {
    match error {
        StartError::Quorum(ottla_quorum::StartError::Store(source)) => {
            store_failure(config.metadata_home(), source)
        }
        error => ProcessError::Start(Box::new(error)),
    }
}

/// Returns when the node fails. Meanwhile starts `console` if it becomes enabled.
async fn supervise(node: &Node, console: Option<PendingConsole>) -> NodeFailure {
    let start_console = async {
        if let Some(console) = console {
            console.start_when_enabled(node).await;
        }
        std::future::pending().await
    };
    tokio::select! {
        failure = node.failed() => failure,
        never = start_console => never,
    }
}

/// Returns when a start is to be broken off. A node whose logs are open registers, and may be in sync
/// before it knows: it gets a moment to finish and stop in order, or writes would wait for it.
async fn give_up_start(signal: impl Future<Output = ()>, readiness: &Readiness) {
    signal.await;
    if readiness.conditions().iter().any(|condition| condition.name == RECOVERY && condition.ready)
    {
        tokio::time::sleep(FINISH_START_MAX).await;
    }
}

/// Reserves the ports of the client listeners in the file.
fn bind(config: &NodeConfig) -> Result<Vec<(String, TcpListener)>, ProcessError> {
    let mut listeners = Vec::with_capacity(config.listeners.len());
    for Listener { name, host, port, .. } in &config.listeners {
        let buffers = SocketBuffers::of_listener(config.layers(&(), &()), name);
        let reserved = TcpListener::reserve_host(host, *port, buffers)
            .map_err(|source| ProcessError::Bind { address: host_port(host, port), source })?;
        listeners.push((name.clone(), reserved));
    }
    Ok(listeners)
}

fn seams(
    config: &NodeConfig,
    directories: Identified<'_>,
    tls_files: FileValues,
    registry: Registry,
    readiness: Readiness,
    operator: Operator,
    beginning: Beginning,
) -> Result<Seams, ProcessError> {
    let system = |what| move |source| ProcessError::System { what, source };
    let (store, mut directories) = directories.open()?;
    let metadata = config.metadata_dir.is_some().then(|| directories.remove(0));
    let threads = "start the file I/O threads";
    let seed = SysRng
        .try_next_u64()
        .map_err(|error| system("generate a random seed")(io::Error::other(error)))?;
    Ok(Seams {
        clock: Arc::new(SystemClock),
        directories,
        metadata,
        store: Arc::new(store),
        log_io: Blocking::threads("ottla-log", LOG_THREADS, QUEUE).map_err(system(threads))?,
        quorum_io: Blocking::threads("ottla-quorum", QUORUM_THREADS, QUEUE)
            .map_err(system(threads))?,
        seed,
        fatal: fatal::hook(),
        registry,
        readiness,
        operator,
        cluster: None,
        beginning,
        release: Release::THIS,
        tls_files,
        bucket: None,
        first_users: Some(config.metadata_home().to_owned()),
    })
}

/// Binds the cluster listener, unless the node has neither a cluster secret nor a certificate.
fn bind_cluster(config: &NodeConfig) -> Result<Option<(Credentials, Socket)>, ProcessError> {
    let Some(credentials) = credentials::load(config, SystemClock.wall_ms())? else {
        return Ok(None);
    };
    let listener = &config.cluster_listener;
    let socket = Socket::bind_host(&listener.host, listener.port);
    let socket =
        socket.map_err(|source| ProcessError::Bind { address: listener.to_string(), source })?;
    Ok(Some((credentials, socket)))
}

/// Polls the certificate files for changes, and also checks them on SIGHUP.
fn watch_files(
    config: &NodeConfig,
    files: cert::Files,
    seams: &Seams,
    mut hangup: Signal,
) -> cert::Watch {
    let watch_config =
        cert::WatchConfig { files, node_id: config.node_id, every: CERTIFICATES_EVERY };
    let watch = metrics::with_local_recorder(&seams.registry, || {
        cert::Watch::new(watch_config, Arc::clone(&seams.clock), seams.log_io.clone())
    });
    let check = watch.check();
    tokio::spawn(async move {
        while hangup.recv().await.is_some() {
            check();
        }
    });
    watch
}

/// The message, followed by those of its causes.
pub(super) fn in_words(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}

/// Thousands of partitions and connections need more files than the usual soft limit.
fn raise_file_limit() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        warn!(%error, "cannot raise the open file limit");
    }
}

#[cfg(test)]
mod tests {
    use ottla_quorum::{Fatal, RocksStore};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_signal_ends_a_start_at_once_unless_others_may_count_on_the_node() {
        let readiness = Readiness::new(READINESS);
        let ends_within = async |seconds| {
            let given_up = give_up_start(async {}, &readiness);
            tokio::time::timeout(Duration::from_secs(seconds), given_up).await.is_ok()
        };
        assert!(ends_within(0).await);
        readiness.set(RECOVERY, Ok(()));
        assert!(!ends_within(1).await);
        assert!(ends_within(3).await, "the controller may be away");
    }

    #[test]
    fn what_ends_the_process_is_named_down_to_its_cause() {
        let full = io::Error::from(io::ErrorKind::StorageFull);
        let says = in_words(&Fatal::from(StoreError::Directory(full)));
        assert_eq!(says, "cannot create the directory of the metadata store: no storage space");
    }

    #[test]
    fn a_damaged_metadata_store_is_told_from_one_that_is_in_use() {
        let directory = tempfile::tempdir().unwrap();
        let store = RocksStore::open(directory.path()).unwrap();
        assert!(!RocksStore::open(directory.path()).unwrap_err().is_damage());
        drop(store);
        for file in std::fs::read_dir(directory.path()).unwrap() {
            let path = file.unwrap().path();
            if path.file_name().unwrap().to_str().unwrap().starts_with("MANIFEST") {
                let mut bytes = std::fs::read(&path).unwrap();
                bytes[20] ^= 1;
                std::fs::write(&path, bytes).unwrap();
            }
        }
        assert!(RocksStore::open(directory.path()).unwrap_err().is_damage());
    }
}
