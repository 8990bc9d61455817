//! Three `ottla server` processes with the config file of `docs/cluster/setup.md`, on which a test
//! runs the manual's shell blocks.
//!
//! Each node has a directory in place of `/etc/ottla`, `/var/lib/ottla` and the operator's home, free
//! ports in place of the default ones, and a default profile that names them. The test plays systemd.

use std::{
    env,
    fs::{self, File},
    io::{BufRead as _, BufReader, Write as _},
    path::PathBuf,
    process::{Child, Command, Output, Stdio},
    thread,
};

use ottla_transport::cert;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::{
    markdown::Page,
    process::{Ports, current_binary, eventually, http},
};

pub(crate) const NODES: [u16; 3] = [1, 2, 3];

/// A loaded machine must not get a node fenced, and a killed node stays in the ISR.
const TEST_SETTINGS: &str = "ottla.cluster.failure.detector.timeout.ms=0 \
    broker.session.timeout.ms=600000 replica.lag.time.max.ms=600000 ottla.balancer.enable=false \
    offsets.topic.num.partitions=1 group.initial.rebalance.delay.ms=0";
/// Passes the action to the test, and waits until it is done.
const SYSTEMCTL: &str = r#"systemctl() { echo "@systemctl $1"; read -r _; }"#;

pub(crate) struct Servers {
    root: TempDir,
    pub(crate) ports: Ports,
    /// Its Kafka ports replace 9093.
    secured_ports: Ports,
    processes: [Option<Child>; 3],
    /// The top-level keys that replace those of the documented file.
    keys: String,
}

impl Servers {
    /// Prepares the nodes' files, but starts no node.
    pub(crate) fn new() -> Self {
        let servers = Self {
            root: TempDir::new().unwrap(),
            ports: Ports::reserve(),
            secured_ports: Ports::reserve(),
            processes: [None, None, None],
            keys: String::new(),
        };
        let secret = servers.root.path().join("cluster.secret");
        cert::new_secret(None, Some(&secret)).unwrap();
        fs::create_dir(servers.root.path().join("backup")).unwrap();
        for node in NODES {
            fs::create_dir_all(servers.path(node, "etc")).unwrap();
            fs::copy(&secret, servers.path(node, "etc/cluster.secret")).unwrap();
            let create = "profile create local --use -b 127.0.0.1:9092 --http 127.0.0.1:9644";
            servers.must(node, create);
        }
        servers
    }

    /// Starts all nodes and waits until they have formed a cluster.
    pub(crate) fn running() -> Self {
        let mut servers = Self::new();
        NODES.into_iter().for_each(|node| servers.start(node));
        NODES.into_iter().for_each(|node| servers.wait_ready(node));
        servers
    }

    /// A file in a node's directory, which is also the working directory of its commands.
    pub(crate) fn path(&self, node: u16, name: &str) -> PathBuf {
        self.root.path().join(format!("node-{node}")).join(name)
    }

    /// Applies from each node's next start. Of two lines with one key, the first counts.
    pub(crate) fn set_keys(&mut self, toml: &str) {
        toml.clone_into(&mut self.keys);
    }

    /// Replaces the manual's paths and addresses with those of `node`.
    fn localize(&self, node: u16, text: &str) -> String {
        let path = |path: PathBuf| path.to_str().unwrap().to_owned();
        let mut text = text.to_owned();
        for seed in NODES {
            let address = format!("127.0.0.1:{}", self.ports.cluster + seed - 1);
            text = text.replace(&format!("node{seed}.example.com:9192"), &address);
        }
        text.replace("/backup", &path(self.root.path().join("backup")))
            .replace("/var/lib/ottla", &path(self.path(node, "data")))
            .replace("/etc/ottla", &path(self.path(node, "etc")))
            .replace("node1.example.com", "127.0.0.1")
            .replace("://:", "://127.0.0.1:")
            .replace(":9092", &format!(":{}", self.ports.kafka + node - 1))
            .replace(":9093", &format!(":{}", self.secured_ports.kafka + node - 1))
            .replace(":9644", &format!(":{}", self.ports.http + node - 1))
    }

    /// Starts a node without waiting for it.
    pub(crate) fn start(&mut self, node: u16) {
        let page = Page::section("docs/cluster/setup.md", "### 2. Write the config file");
        let mut seen = Vec::new();
        let lines = self.keys.lines().chain(page.code("toml")[0].lines()).filter(|line| {
            let key = line.split('=').next().unwrap().trim();
            let is_new = !seen.contains(&key);
            seen.push(key);
            is_new
        });
        let config = self.path(node, "etc/ottla.toml");
        fs::write(&config, self.localize(node, &lines.collect::<Vec<_>>().join("\n"))).unwrap();
        let settings = format!(
            "{TEST_SETTINGS} node.id={node} ottla.cluster.listener=127.0.0.1:{} \
             ottla.http.listener=127.0.0.1:{}",
            self.ports.cluster + node - 1,
            self.ports.http + node - 1
        );
        let log = File::options().create(true).append(true).open(self.path(node, "log")).unwrap();
        let process = Command::new(current_binary())
            .args(["server", "--config"])
            .arg(config)
            .args(settings.split_whitespace().map(|setting| format!("--override={setting}")))
            .stdin(Stdio::null())
            .stdout(File::create(self.path(node, "stdout")).unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        assert!(self.processes[usize::from(node) - 1].replace(process).is_none());
    }

    pub(crate) fn wait_ready(&self, node: u16) {
        eventually(|| {
            let stdout = fs::read_to_string(self.path(node, "stdout")).unwrap();
            stdout.contains("ready: ").then_some(()).ok_or(format!("node {node} is not ready"))
        });
    }

    /// Performs a controlled shutdown, if the node runs.
    pub(crate) fn stop(&mut self, node: u16) {
        if let Some(mut process) = self.processes[usize::from(node) - 1].take() {
            kill_process(Pid::from_child(&process), Signal::TERM).unwrap();
            assert!(process.wait().unwrap().success(), "node {node} did not stop cleanly");
        }
    }

    /// Performs a controlled shutdown of all nodes concurrently.
    pub(crate) fn stop_all(&mut self) {
        for process in self.processes.iter().flatten() {
            kill_process(Pid::from_child(process), Signal::TERM).unwrap();
        }
        NODES.into_iter().for_each(|node| self.stop(node));
    }

    pub(crate) fn kill(&mut self, node: u16) {
        if let Some(mut process) = self.processes[usize::from(node) - 1].take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    fn shell(&self, node: u16, script: &str) -> Command {
        let binaries = current_binary().parent().unwrap().display().to_string();
        let mut command = Command::new("sh");
        command.args(["-e", "-c", &self.localize(node, script)]).current_dir(self.path(node, ""));
        command.env_clear().env("NODE", node.to_string()).env("HOME", self.path(node, ""));
        command.env("PATH", format!("{binaries}:{}", env::var("PATH").unwrap_or_default()));
        command
    }

    /// Runs a block of the manual on `node`, and returns its standard output.
    pub(crate) fn follow(&mut self, node: u16, block: &str) -> String {
        let mut command = self.shell(node, &format!("{SYSTEMCTL}\n{block}"));
        let mut shell = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (mut stdin, mut output) = (shell.stdin.take().unwrap(), String::new());
        for line in BufReader::new(shell.stdout.take().unwrap()).lines().map(Result::unwrap) {
            let Some(action) = line.strip_prefix("@systemctl ") else {
                output += &format!("{line}\n");
                continue;
            };
            assert!(["stop", "start", "restart"].contains(&action), "{line}");
            if action != "start" {
                self.stop(node);
            }
            if action != "stop" {
                self.start(node);
            }
            writeln!(stdin).unwrap();
        }
        assert!(shell.wait().unwrap().success(), "failed on node {node}:\n{block}\n{output}");
        output
    }

    /// Runs `ottla` on `node`. Returns the exit code, the standard output and the standard error.
    pub(crate) fn ottla(&self, node: u16, arguments: &str) -> (i32, String, String) {
        let command = self.shell(node, &format!("ottla {arguments}")).output();
        let Output { status, stdout, stderr } = command.unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (status.code().unwrap(), text(stdout), text(stderr))
    }

    /// The standard output of a command that succeeds.
    pub(crate) fn must(&self, node: u16, arguments: &str) -> String {
        let (code, output, error) = self.ottla(node, arguments);
        assert_eq!(code, 0, "ottla {arguments}: {output}{error}");
        output
    }

    /// Sends a GET request to the node's operator API.
    pub(crate) fn get(&self, node: u16, path: &str) -> (u16, Value) {
        let route = format!("GET {path}");
        let (status, body) = eventually(|| http(self.ports.http + node - 1, &route, "", ""));
        (status, serde_json::from_str(&body).unwrap_or(Value::String(body)))
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for node in NODES {
            self.kill(node);
            if thread::panicking() {
                let log = fs::read_to_string(self.path(node, "log")).unwrap_or_default();
                let lines: Vec<_> = log.lines().collect();
                let end = lines[lines.len().saturating_sub(30)..].join("\n");
                eprintln!("--- node {node}\n{end}");
            }
        }
    }
}
