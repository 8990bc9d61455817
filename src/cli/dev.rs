//! `dev` with several nodes: starts each as a child process, bootstraps the cluster, and stops them
//! together.
//!
//! The nodes are in this process's group, so that a terminal's signal reaches them, unless they must
//! outlast a worker. Each exits with this process, even if that is killed.

use std::{
    collections::BTreeMap,
    env, fs,
    io::Write as _,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use futures::future::join_all;
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::{Child, ChildStdout, Command},
    signal::unix::{SignalKind, signal},
    time::{Instant, sleep, timeout},
};

use super::{
    dev_secure::Secure,
    dev_worker::Worker,
    failure::Failure,
    operator::{Endpoint, OperatorError},
    private_file,
    services::{Addresses, READY_PREFIX, REGISTRY_PREFIX, RegistryPort},
};
use crate::{
    client::ClientSecurity,
    cluster::NodeSummary,
    config::is_node_variable,
    node::{BootstrapRequest, DevNode},
    security::random_bytes,
};

/// How long the nodes may take to serve.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long a node may take to end before it is killed.
const STOP_MAX: Duration = Duration::from_secs(30);
/// How often a node that comes up is asked, which cannot tell before it listens.
const LOOK: Duration = Duration::from_millis(50);
/// How long a node may take for one answer.
const ANSWER_MAX: Duration = Duration::from_secs(20);

/// Why the nodes do not serve.
#[derive(Debug, thiserror::Error)]
pub(super) enum DevError {
    /// One ended.
    #[error("node {number} exited unexpectedly ({status}); see {}", log.display())]
    Ended { number: u16, status: std::process::ExitStatus, log: PathBuf },
    /// One does not come up.
    #[error("node {number} did not become ready in time; see {}", log.display())]
    NotReady { number: u16, log: PathBuf },
}

struct Running {
    node: DevNode,
    endpoint: Endpoint,
    child: Child,
    stdout: ChildStdout,
    log: PathBuf,
}

/// What the nodes of a cluster have in common.
pub(super) struct Options<'a> {
    pub(super) secure: Option<&'a Secure>,
    pub(super) registry_port: RegistryPort,
    pub(super) workers: &'a [Worker],
    /// False if an override disables the Schema Registry.
    pub(super) has_registry: bool,
    /// False if an override disables the console.
    pub(super) has_console: bool,
    /// For each `ottla server`.
    pub(super) arguments: Vec<String>,
}

/// A node's settings. Creates its certificate if it has none.
pub(super) fn settings(
    node: &DevNode,
    secure: Option<&Secure>,
    registry_port: RegistryPort,
    workers: &[Worker],
) -> Result<BTreeMap<String, String>, Failure> {
    let mut settings = node.settings().map_err(crate::node::ProcessError::from)?;
    registry_port.apply(node.number, &mut settings);
    let key = key_file(&node.directory, "link.key")?;
    settings.insert("ottla.link.secret.key.file".to_owned(), key);
    if let Some(secure) = secure {
        secure.apply(&mut settings);
    }
    for worker in workers {
        settings.extend(worker.node_settings().clone());
    }
    Ok(settings)
}

/// The path of a file with a random key. Creates the file on the first start.
pub(super) fn key_file(directory: &Path, name: &str) -> Result<String, Failure> {
    let path = directory.join(name);
    if !path.exists() {
        let key = BASE64_URL_SAFE_NO_PAD.encode(random_bytes::<32>());
        private_file::write(&path, &format!("{key}\n"))?;
    }
    Ok(path.to_string_lossy().into_owned())
}

/// Runs `nodes` until SIGTERM or SIGINT, or until all of them have exited.
pub(super) async fn run(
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
            let ended = DevError::Ended { number, status, log };
            // A closed standard error is no reason to end the others.
            let _ = writeln!(std::io::stderr(), "warning: {ended}");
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
    fs::create_dir_all(&node.directory).map_err(at(&node.directory))?;
    let endpoint = match options.secure {
        Some(secure) => {
            Endpoint::new(&format!("https://{}", node.http_address()), &secure.security()?)?
        }
        None => Endpoint::new(&node.http_address(), &ClientSecurity::default())?,
    };
    let settings = settings(&node, options.secure, options.registry_port, options.workers)?;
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
    Ok(Running { node, endpoint, child, stdout, log })
}

/// Waits until all nodes serve. Bootstraps the cluster if it is new.
async fn serve(running: &mut [Running], options: &Options<'_>) -> Result<Addresses, Failure> {
    found(running).await?;
    let mut addresses = Addresses::default();
    for one in running {
        let number = one.node.number;
        if options.has_console {
            let scheme = if options.secure.is_some() { "https" } else { "http" };
            addresses.console_urls.push(format!("{scheme}://{}/console/", one.node.http_address()));
        }
        let mut lines = BufReader::new(&mut one.stdout).lines();
        let mut value_after = async |prefix: &str| loop {
            if let Some(value) = lines.next_line().await.ok()??.strip_prefix(prefix) {
                return Some(value.to_owned());
            }
        };
        let reading = async {
            addresses.servers.push(value_after(READY_PREFIX).await?);
            if options.has_registry {
                addresses.registry_urls.push(value_after(REGISTRY_PREFIX).await?);
            }
            Some(())
        };
        match timeout(PATIENCE, reading).await {
            Ok(Some(())) => {}
            Ok(None) => {
                let status = one.child.wait().await?;
                return Err(DevError::Ended { number, status, log: one.log.clone() }.into());
            }
            Err(_) => return Err(DevError::NotReady { number, log: one.log.clone() }.into()),
        }
    }
    Ok(addresses)
}

/// Names the first voters, unless some node belongs to a cluster.
async fn found(running: &mut [Running]) -> Result<(), Failure> {
    let until = Instant::now() + PATIENCE;
    for one in running.iter_mut() {
        loop {
            match is_member(one).await {
                Ok(true) => return Ok(()),
                Ok(false) => break,
                Err(_) => {}
            }
            if let Some(status) = one.child.try_wait()? {
                let (number, log) = (one.node.number, one.log.clone());
                return Err(DevError::Ended { number, status, log }.into());
            }
            if Instant::now() >= until {
                let (number, log) = (one.node.number, one.log.clone());
                return Err(DevError::NotReady { number, log }.into());
            }
            sleep(LOOK).await;
        }
    }
    let Running { node: first, endpoint, .. } = &running[0];
    let request = BootstrapRequest { voters: (1..=u32::from(first.voters())).collect() };
    let asked = endpoint.post::<serde_json::Value>("/cluster/bootstrap", &request, ANSWER_MAX);
    let Err(failure) = asked.await else { return Ok(()) };
    for one in running {
        // A node without a place yet may ask itself a way into a cluster of earlier days.
        if is_member(one).await.unwrap_or(false) {
            return Ok(());
        }
    }
    Err(failure)
}

/// Whether a node belongs to a cluster already.
async fn is_member(node: &Running) -> Result<bool, Failure> {
    match node.endpoint.get::<NodeSummary>("/cluster", ANSWER_MAX).await {
        // A new node accepts the password file, so the password was changed in a cluster.
        Err(Failure::Operator(OperatorError::Unauthenticated { .. })) => Ok(true),
        summary => Ok(summary?.member),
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
