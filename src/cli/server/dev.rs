//! `dev` with several nodes: starts each as a child process, and stops them together.
//!
//! The nodes bootstrap from `ottla.bootstrap.voters`, over connections that the directory's own CA
//! authenticates. This process sends no request to a port before a node has announced it, because
//! another process may own it.
//!
//! The nodes are in this process's group, so that a terminal's signal reaches them, unless they must
//! outlast a worker. Each exits with this process, even if that is killed.

use std::{
    collections::BTreeMap,
    env, fs,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use futures::future::{join_all, try_join_all};
use ottla_core::{config::is_node_variable, security::random_bytes};
use ottla_node::DevNode;
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::{Child, ChildStdout, Command},
    signal::unix::{SignalKind, signal},
    time::{Instant, timeout},
};

use super::{
    dev_secure::Secure,
    dev_worker::Worker,
    services::{Addresses, READY_PREFIX, REGISTRY_PREFIX, RegistryPort},
};
use crate::common::{failure::Failure, output::warn, private_file};

/// The object store, within the data directory.
const BUCKET: &str = "bucket";

/// How long the nodes may take to serve.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a node may take to end before it is killed.
const STOP_MAX: Duration = Duration::from_secs(30);

/// Why the nodes do not serve.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DevError {
    /// One ended.
    #[error("node {number} exited unexpectedly ({status}); see {}", log.display())]
    Ended { number: u16, status: std::process::ExitStatus, log: PathBuf },
    /// One does not come up.
    #[error("node {number} did not become ready in time; see {}", log.display())]
    NotReady { number: u16, log: PathBuf },
    #[error("directory {} is in use by another 'ottla dev', or by a node", .0.display())]
    InUse(PathBuf),
}

struct Running {
    node: DevNode,
    child: Child,
    stdout: ChildStdout,
    log: PathBuf,
}

/// What the nodes of a cluster have in common.
pub(crate) struct Options<'a> {
    pub(crate) secure: Option<&'a Secure>,
    pub(crate) registry_port: RegistryPort,
    pub(crate) workers: &'a [Worker],
    /// False if an override disables the Schema Registry.
    pub(crate) has_registry: bool,
    /// False if an override disables the console.
    pub(crate) has_console: bool,
    /// For each `ottla server`.
    pub(crate) arguments: Vec<String>,
}

/// A node's settings. Creates its certificate if it has none.
pub(crate) fn settings(
    node: &DevNode,
    secure: Option<&Secure>,
    registry_port: RegistryPort,
    workers: &[Worker],
) -> Result<BTreeMap<String, String>, Failure> {
    let mut settings = node.settings().map_err(ottla_node::ProcessError::from)?;
    registry_port.apply(node, &mut settings);
    let key = key_file(&node.directory, "link.key")?;
    settings.insert("ottla.link.secret.key.file".to_owned(), key);
    settings.extend(tiered_settings(&node.directory)?);
    if let Some(secure) = secure {
        secure.apply(&mut settings);
    }
    for worker in workers {
        settings.extend(worker.node_settings().clone());
    }
    Ok(settings)
}

/// Creates the directory of the object store, which turns tiered storage on.
pub(crate) fn create_bucket(directory: &Path) -> Result<(), Failure> {
    let path = directory.join(BUCKET);
    fs::create_dir_all(&path).map_err(|source| Failure::File { path, source })
}

/// The settings for the object store in `directory`, if it has one.
fn tiered_settings(directory: &Path) -> Result<Vec<(String, String)>, Failure> {
    let path = directory.join(BUCKET).canonicalize().ok();
    let Some(url) = path.and_then(|path| reqwest::Url::from_file_path(path).ok()) else {
        return Ok(Vec::new());
    };
    let settings = [
        ("ottla.remote.url", url.to_string()),
        ("ottla.remote.encryption.key.file", key_file(directory, "remote.key")?),
        // A developer does not wait ten minutes for the first upload.
        ("ottla.remote.upload.interval.ms", "10000".to_owned()),
        ("ottla.remote.backup.interval.ms", "10000".to_owned()),
        ("remote.log.manager.task.interval.ms", "1000".to_owned()),
    ];
    Ok(settings.map(|(name, value)| (name.to_owned(), value)).into())
}

/// Creates the directory and locks it until the result is dropped. Two commands in one directory
/// would share a CA, so their nodes could form one cluster.
pub(crate) fn lock_directory(directory: &Path) -> Result<fs::File, Failure> {
    let failed = |source| Failure::File { path: directory.to_owned(), source };
    fs::create_dir_all(directory).map_err(failed)?;
    let handle = fs::File::open(directory).map_err(failed)?;
    match handle.try_lock() {
        Err(fs::TryLockError::WouldBlock) => Err(DevError::InUse(directory.to_owned()).into()),
        // NFS cannot lock a directory. Each node still locks a file in its own.
        Ok(()) | Err(fs::TryLockError::Error(_)) => Ok(handle),
    }
}

/// The path of a file with a random key. Creates the file on the first start.
pub(crate) fn key_file(directory: &Path, name: &str) -> Result<String, Failure> {
    let path = directory.join(name);
    if !path.exists() {
        let key = BASE64_URL_SAFE_NO_PAD.encode(random_bytes::<32>());
        private_file::write(&path, &format!("{key}\n"))?;
    }
    Ok(path.to_string_lossy().into_owned())
}

/// Runs `nodes` until SIGTERM or SIGINT, or until all of them have exited.
pub(crate) async fn run(
    nodes: Vec<DevNode>,
    options: &Options<'_>,
    ready: impl FnOnce(&Addresses),
) -> Result<(), Failure> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut running = Vec::with_capacity(nodes.len());
    for node in nodes {
        running.push(start(node, options)?);
    }
    let outcome = tokio::select! {
        served = serve(&mut running, options) => served,
        _ = terminate.recv() => return stop(running).await,
        _ = interrupt.recv() => return stop(running).await,
    };
    let addresses = match outcome {
        Ok(addresses) => addresses,
        Err(failure) => {
            stop(running).await?;
            return Err(failure);
        }
    };
    ready(&addresses);
    // One that ends is the others' to replace: that is what a developer wants to see.
    let all_ended = join_all(running.iter_mut().map(async |one| {
        if let Ok(status) = one.child.wait().await {
            let (number, log) = (one.node.number, one.log.clone());
            warn(&DevError::Ended { number, status, log }.to_string());
        }
    }));
    tokio::select! {
        _ = all_ended => {}
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    for worker in options.workers {
        worker.stop();
    }
    stop(running).await
}

fn start(node: DevNode, options: &Options<'_>) -> Result<Running, Failure> {
    let at = |path: &Path| {
        let path = path.to_owned();
        move |source| Failure::File { path, source }
    };
    let mut settings = settings(&node, options.secure, options.registry_port, options.workers)?;
    let voters: Vec<_> = (1..=node.voters()).map(|number| number.to_string()).collect();
    settings.insert("ottla.bootstrap.voters".to_owned(), voters.join(","));
    let lines = settings.iter().map(|(name, value)| format!("{name:?} = {value:?}\n"));
    let text: String = lines.collect();
    let number = node.number;
    let config = node.directory.join(format!("node-{number}.toml"));
    let header = "# Generated by `ottla dev`; overwritten on every start.\n";
    fs::write(&config, format!("{header}{text}")).map_err(at(&config))?;
    let log = node.directory.join(format!("node-{number}.log"));
    let file = fs::File::create(&log).map_err(at(&log))?;
    let mut command = Command::new(env::current_exe()?);
    if !options.workers.is_empty() {
        command.process_group(0);
    }
    let mut child = command
        .args(["server", "--end-with-parent", "--config"])
        .arg(&config)
        .args(&options.arguments)
        .env_clear()
        .envs(env::vars_os().filter(|(name, _)| !is_node_variable(name)))
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(file)
        .kill_on_drop(true)
        .spawn()?;
    let stdout = child
        .stdout
        .take()
        .ok_or_else(|| std::io::Error::other("cannot read the node's output"))?;
    Ok(Running { node, child, stdout, log })
}

/// Waits until all nodes serve. Fails as soon as one exits, because the others may wait for it.
async fn serve(running: &mut [Running], options: &Options<'_>) -> Result<Addresses, Failure> {
    let announced = try_join_all(running.iter_mut().map(|one| one.announcement(options))).await?;
    let mut addresses = Addresses::default();
    for (one, (servers, registry_url)) in running.iter().zip(announced) {
        addresses.servers.push(servers);
        addresses.registry_urls.extend(registry_url);
        if options.has_console {
            let scheme = if options.secure.is_some() { "https" } else { "http" };
            addresses.console_urls.push(format!("{scheme}://{}/console/", one.node.http_address()));
        }
    }
    Ok(addresses)
}

impl Running {
    /// Waits until the node prints its bootstrap servers and its registry's URL.
    async fn announcement(
        &mut self,
        options: &Options<'_>,
    ) -> Result<(String, Option<String>), Failure> {
        let mut lines = BufReader::new(&mut self.stdout).lines();
        let mut value_after = async |prefix: &str| loop {
            if let Some(value) = lines.next_line().await.ok()??.strip_prefix(prefix) {
                return Some(value.to_owned());
            }
        };
        let reading = async {
            let servers = value_after(READY_PREFIX).await?;
            let registry_url =
                if options.has_registry { Some(value_after(REGISTRY_PREFIX).await?) } else { None };
            Some((servers, registry_url))
        };
        let (number, log) = (self.node.number, self.log.clone());
        match timeout(START_TIMEOUT, reading).await {
            Ok(Some(announced)) => Ok(announced),
            Ok(None) => {
                Err(DevError::Ended { number, status: self.child.wait().await?, log }.into())
            }
            Err(_) => Err(DevError::NotReady { number, log }.into()),
        }
    }
}

async fn stop(mut running: Vec<Running>) -> Result<(), Failure> {
    for one in &running {
        let id = one.child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
        if let Some(id) = id {
            // One that has ended meanwhile cannot be told.
            let _ = kill_process(id, Signal::TERM);
        }
    }
    let until = Instant::now() + STOP_MAX;
    for one in &mut running {
        let left = until.saturating_duration_since(Instant::now());
        if timeout(left, one.child.wait()).await.is_err() {
            one.child.kill().await?;
        }
    }
    Ok(())
}
