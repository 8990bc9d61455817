//! Runs an `ottla` binary: a cluster of real processes, and commands against it.

use std::{
    fs::{self, File},
    io::{Read as _, Write as _},
    net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket},
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
    sync::Arc,
    thread,
    time::Duration,
};

use ottla_client::{Client, ClientConfig, TcpConnect};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::time::Instant;

/// Only detects hangs; no test depends on how long a step takes.
const HANG_GUARD: Duration = Duration::from_secs(90);

/// `OTTLA_EMULATED_BIN` selects a build for another architecture, which the kernel must be able to start.
pub(crate) fn current_binary() -> PathBuf {
    std::env::var_os("OTTLA_EMULATED_BIN").unwrap_or(env!("CARGO_BIN_EXE_ottla").into()).into()
}

/// Polls `attempt` until it succeeds. Panics with its last error if it never does.
pub(crate) fn eventually<T>(mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + HANG_GUARD;
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
        thread::sleep(Duration::from_millis(100));
    }
}

/// Runs `binary` in `dir` with arguments that are separated by whitespace.
pub(crate) fn run(binary: &Path, dir: &Path, arguments: &str) -> Output {
    let mut command = Command::new(binary);
    command.env("OTTLA_PROFILE", "");
    command.args(arguments.split_whitespace()).current_dir(dir).output().expect("run the binary")
}

/// Runs a command with `--output json` and returns every JSON document that it prints.
pub(crate) fn run_json(binary: &Path, dir: &Path, arguments: &str) -> Result<Vec<Value>, String> {
    let output = run(binary, dir, &format!("{arguments} --output json"));
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(format!("`ottla {arguments}` failed with {}: {stderr}", output.status));
    }
    let documents = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
    let documents = documents.collect::<Result<_, _>>();
    documents.map_err(|error| format!("`ottla {arguments}` printed invalid JSON: {error}"))
}

/// Free loopback ports for up to three nodes.
///
/// `ottla dev` needs consecutive ports, so the kernel cannot assign them. The block is below the
/// ephemeral range, and a listener on its last port reserves it against concurrent tests.
pub(crate) struct Ports {
    pub(crate) kafka: u16,
    pub(crate) cluster: u16,
    pub(crate) http: u16,
    _reservation: TcpListener,
}

impl Ports {
    pub(crate) fn reserve() -> Self {
        let tcp = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
        let is_free =
            |port| tcp(port).is_ok() && UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
        let mut blocks = (20_000..32_000).step_by(10);
        let reserved = blocks.find_map(|first| {
            let reservation = tcp(first + 9).ok()?;
            (first..first + 9).all(is_free).then_some(Self {
                kafka: first,
                cluster: first + 3,
                http: first + 6,
                _reservation: reservation,
            })
        });
        reserved.expect("ten consecutive free ports")
    }
}

/// A running `ottla dev` or `ottla server`. Dropping it shuts the nodes down.
pub(crate) struct Cluster {
    binary: PathBuf,
    dir: PathBuf,
    process: Child,
    ports: Arc<Ports>,
    is_killed: bool,
}

impl Cluster {
    /// Starts `ottla dev` on `dir` and waits until all nodes serve clients.
    pub(crate) fn start(binary: &Path, dir: &Path, nodes: u16) -> Self {
        let ports = Ports::reserve();
        let Ports { kafka, cluster, http, .. } = ports;
        let arguments = format!(
            "dev --nodes {nodes} --dir . --kafka-port {kafka} --cluster-port {cluster} \
             --http-port {http}"
        );
        let mut cluster = Self::spawn(binary, dir, &arguments, ports);
        cluster.wait_until_ready();
        cluster
    }

    /// Starts `binary` with `arguments` that make it listen on `ports`.
    pub(crate) fn spawn(binary: &Path, dir: &Path, arguments: &str, ports: Ports) -> Self {
        let file = |name| File::create(dir.join(name)).expect("create an output file");
        let process = Command::new(binary)
            .args(arguments.split_whitespace())
            .current_dir(dir)
            .stdin(Stdio::null())
            .stdout(file("stdout"))
            .stderr(file("stderr.log"))
            .spawn()
            .expect("start the binary");
        let (binary, dir) = (binary.to_owned(), dir.to_owned());
        Self { binary, dir, process, ports: Arc::new(ports), is_killed: false }
    }

    pub(crate) fn wait_until_ready(&mut self) {
        eventually(|| {
            let status = self.process.try_wait().expect("poll the process");
            assert_eq!(status, None, "{} exited during startup", self.binary.display());
            let stdout = fs::read_to_string(self.dir.join("stdout")).expect("read the output");
            let is_ready = stdout.contains("ready: bootstrap servers ");
            is_ready.then_some(()).ok_or_else(|| "the cluster did not become ready".to_owned())
        });
    }

    /// Shuts the nodes down, but keeps their ports reserved.
    pub(crate) fn stop(self) -> Arc<Ports> {
        Arc::clone(&self.ports)
    }

    #[allow(dead_code, reason = "only the cluster tests use it")]
    pub(crate) fn ports(&self) -> &Ports {
        &self.ports
    }

    /// Sends SIGKILL to a single node.
    #[allow(dead_code, reason = "only the cluster tests use it")]
    pub(crate) fn kill(mut self) {
        self.process.kill().expect("kill the process");
        self.is_killed = true;
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Runs a command against this cluster and returns the JSON documents that it prints.
    pub(crate) fn command(&self, arguments: &str) -> Result<Vec<Value>, String> {
        let address = if arguments.starts_with("cluster ") || arguments.starts_with("quorum ") {
            format!("--http 127.0.0.1:{}", self.ports.http)
        } else {
            format!("--bootstrap-server 127.0.0.1:{}", self.ports.kafka)
        };
        run_json(&self.binary, &self.dir, &format!("{arguments} {address}"))
    }

    /// Like [`Self::command`], but panics if the command fails.
    pub(crate) fn must(&self, arguments: &str) -> Vec<Value> {
        self.command(arguments).unwrap_or_else(|error| panic!("{error}"))
    }

    pub(crate) fn client(&self) -> Client {
        let bootstrap = vec![format!("127.0.0.1:{}", self.ports.kafka)];
        let config = ClientConfig { bootstrap, ..ClientConfig::default() };
        Client::new(config, Arc::new(TcpConnect)).expect("create a client")
    }

    /// Sends a request such as `GET /healthz` to `node`. Returns the status and the body.
    pub(crate) fn http(&self, node: u16, route: &str, body: &str) -> Result<(u16, String), String> {
        http(self.ports.http + node - 1, route, "application/json", body)
    }

    fn print_logs(&self) {
        for name in ["stderr.log", "node-1.log", "node-2.log", "node-3.log"] {
            let Ok(log) = fs::read_to_string(self.dir.join(name)) else { continue };
            let lines: Vec<_> = log.lines().collect();
            eprintln!("--- {name}\n{}", lines[lines.len().saturating_sub(30)..].join("\n"));
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if thread::panicking() {
            self.print_logs();
        }
        if matches!(self.process.try_wait(), Ok(None)) {
            let _ = kill_process(Pid::from_child(&self.process), Signal::TERM);
        }
        let status = self.process.wait().expect("wait for the process");
        let is_expected = status.success() || self.is_killed || thread::panicking();
        assert!(is_expected, "the shutdown failed with {status}");
    }
}

/// Sends a request to a loopback port. Returns the status and the body.
pub(crate) fn http(
    port: u16,
    route: &str,
    content_type: &str,
    body: &str,
) -> Result<(u16, String), String> {
    let exchange = || {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        stream.set_read_timeout(Some(HANG_GUARD))?;
        let headers = format!(
            "Host: 127.0.0.1:{port}\r\nContent-Type: {content_type}\r\nContent-Length: {}",
            body.len()
        );
        stream.write_all(format!("{route} HTTP/1.0\r\n{headers}\r\n\r\n{body}").as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response).map(|_| response)
    };
    let response = exchange().map_err(|error| format!("{route} failed: {error}"))?;
    let (head, body) = response.split_once("\r\n\r\n").expect("an HTTP response");
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    Ok((status.expect("an HTTP status"), body.to_owned()))
}

pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("create a runtime").block_on(future)
}
