//! Runs the `ottla` commands in `docs/getting-started.md`, in page order, with the built binary.

use std::{
    env,
    io::{BufRead as _, BufReader},
    net::{TcpListener, UdpSocket},
    path::Path,
    process::{Child, Command, Output, Stdio},
};

use crate::markdown::{Page, in_repository};

/// The most nodes that the page starts.
const MAX_NODES: u16 = 3;
/// Another process can take a probed port before the node binds it, so a failed start is retried.
const START_ATTEMPTS: usize = 3;

/// A shell that runs `line` in `directory`, with the built binary first on its `PATH`.
fn shell(directory: &Path, line: &str) -> Command {
    let binaries = Path::new(env!("CARGO_BIN_EXE_ottla")).parent().expect("a target directory");
    let path = format!("{}:{}", binaries.display(), env::var("PATH").unwrap_or_default());
    let mut command = Command::new("sh");
    command.args(["-c", line]).current_dir(directory).env("PATH", path).stdin(Stdio::null());
    command.env("OTTLA_PROFILE", "");
    command
}

/// The first of `count` consecutive ports that are free for both TCP and UDP.
///
/// `ottla dev` counts up from its first ports for further nodes, so port 0 cannot be used.
fn free_ports(count: u16) -> u16 {
    let is_free = |port: u16| {
        let address = ("127.0.0.1", port);
        TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
    };
    loop {
        let probe = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let first = probe.local_addr().expect("a bound socket").port();
        drop(probe);
        if first.checked_add(count).is_some_and(|end| (first..end).all(is_free)) {
            return first;
        }
    }
}

/// A running `ottla dev`. Dropping it shuts the cluster down.
pub(crate) struct DevCluster {
    process: Child,
    kafka_port: u16,
    http_port: u16,
    /// Empty without `--connect`.
    connect_url: String,
}

impl DevCluster {
    /// Runs `line` on free ports, and waits until the cluster is ready.
    pub(crate) fn start(directory: &Path, line: &str) -> Self {
        (0..START_ATTEMPTS)
            .find_map(|_| Self::try_start(directory, line))
            .unwrap_or_else(|| panic!("`{line}` exited before it was ready"))
    }

    fn try_start(directory: &Path, line: &str) -> Option<Self> {
        let kafka_port = free_ports(3 * MAX_NODES);
        let cluster_port = kafka_port + MAX_NODES;
        let http_port = cluster_port + MAX_NODES;
        let line = format!(
            "exec {line} --kafka-port {kafka_port} --cluster-port {cluster_port} \
             --http-port {http_port}"
        );
        let mut cluster = Self {
            process: shell(directory, &line).stdout(Stdio::piped()).spawn().expect("a shell"),
            kafka_port,
            http_port,
            connect_url: String::new(),
        };
        let stdout = BufReader::new(cluster.process.stdout.as_mut().expect("a pipe"));
        for text in stdout.lines().map_while(Result::ok) {
            if let Some(url) = text.strip_prefix("connect: ") {
                url.clone_into(&mut cluster.connect_url);
            } else if text.starts_with("ready: ") {
                return Some(cluster);
            }
        }
        None
    }

    /// Runs `line` against this cluster.
    pub(crate) fn output(&self, directory: &Path, line: &str) -> Output {
        shell(directory, line)
            .env("OTTLA_BOOTSTRAP", format!("127.0.0.1:{}", self.kafka_port))
            .env("OTTLA_HTTP", format!("127.0.0.1:{}", self.http_port))
            .env("OTTLA_CONNECT", &self.connect_url)
            .output()
            .expect("a shell")
    }

    /// Runs `line`, which must succeed, and returns its standard output.
    fn run(&self, directory: &Path, line: &str) -> String {
        let output = self.output(directory, line);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "`{line}` failed ({}):\n{stderr}", output.status);
        String::from_utf8_lossy(&output.stdout).into_owned()
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        // `Child::kill` sends SIGKILL, which would not wait for the nodes of a larger cluster.
        let terminate = format!("kill -TERM {}", self.process.id());
        let _ = Command::new("sh").args(["-c", &terminate]).status();
        let _ = self.process.wait();
    }
}

#[test]
fn the_ottla_commands_succeed() {
    let page = Page::read(&in_repository("docs/getting-started.md"));
    let lines = page.code("sh").into_iter().flat_map(str::lines);
    let commands = lines.filter(|line| line.starts_with("ottla ") || line.contains("| ottla "));

    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut cluster: Option<DevCluster> = None;
    let mut consumers = 0;
    for line in commands {
        if line.starts_with("ottla dev") {
            // The page stops one cluster before it starts the next in the same directory.
            drop(cluster.take());
            cluster = Some(DevCluster::start(directory.path(), line));
            continue;
        }
        let running = cluster.as_ref().expect("the page starts with `ottla dev`");
        // Kafka's scripts take their address only from the command line.
        let line = line.replace(":9092", &format!(":{}", running.kafka_port));
        let output = running.run(directory.path(), &line);
        if line.starts_with("ottla consume") {
            assert!(output.contains("one coffee"), "`{line}` printed:\n{output}");
            consumers += 1;
        }
    }
    assert!(consumers > 0, "the page has no `ottla consume` command");
}
