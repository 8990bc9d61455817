//! `ottla server` as a process whose data segment is limited to 512 MiB.

use std::{fs, process::Stdio, sync::Arc, time::Duration};

use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    process::{Child, Command},
    time::{Instant, sleep},
};

use crate::common::{LONG, eventually, secure::plain_login};

const PLAIN_USERS: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required \
    user_admin=\"admin-secret\" user_alice=\"alice-secret\" user_bob=\"bob-secret\";";

const SETTINGS: &[(&str, &str)] = &[
    ("node.id", "1"),
    ("log.dirs", "data"),
    ("listeners", "SASL_PLAINTEXT://127.0.0.1:0"),
    ("sasl.enabled.mechanisms", "PLAIN"),
    ("listener.name.sasl_plaintext.plain.sasl.jaas.config", PLAIN_USERS),
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
    ("super.users", "User:admin;User:alice;User:bob"),
    ("delegation.token.secret.key", "the secret key"),
    ("ottla.audit.destination", "none"),
    ("ottla.cluster.listener", "127.0.0.1:0"),
    ("ottla.http.listener", "127.0.0.1:0"),
    ("ottla.http.metrics.anonymous", "true"),
    ("group.initial.rebalance.delay.ms", "0"),
    ("group.consumer.session.timeout.ms", "1800000"),
    ("group.consumer.max.session.timeout.ms", "1800000"),
];

pub(super) struct Server {
    process: Child,
    root: Arc<TempDir>,
    kafka: String,
    http: String,
}

impl Server {
    pub(super) async fn start(settings: &[(&str, &str)]) -> Self {
        let root = TempDir::new().unwrap();
        let lines =
            SETTINGS.iter().chain(settings).map(|(key, value)| format!("{key:?} = {value:?}"));
        fs::write(root.path().join("node.toml"), lines.collect::<Vec<_>>().join("\n")).unwrap();
        Self::run(Arc::new(root)).await
    }

    /// Kills the process, and starts another one with the same files and limit.
    pub(super) async fn restart(mut self) -> Self {
        self.process.kill().await.unwrap();
        Self::run(Arc::clone(&self.root)).await
    }

    /// Waits for the background write of the owners of all producers, at 28 bytes each.
    pub(super) async fn wait_for_producer_owners(&self) {
        let producers = self.metric("used_bytes", "producers").await / 400;
        let is_written = || {
            let logs = fs::read_dir(self.root.path().join("data")).unwrap().flatten();
            let files = logs.flat_map(|log| log.path().join("ottla-producer-owners").metadata());
            (files.map(|file| file.len()).sum::<u64>() >= 28 * producers).then_some(())
        };
        eventually("the node stores the owners of its producers", is_written).await;
    }

    /// Waits until the node has loaded `bytes` of a budget.
    pub(super) async fn wait_for_usage(&self, budget: &str, bytes: u64) {
        let deadline = Instant::now() + 10 * LONG;
        while self.metric("used_bytes", budget).await < bytes {
            assert!(Instant::now() < deadline, "the node did not load {bytes} bytes of {budget}");
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// The size of the data segment, and the peak of the resident memory.
    pub(super) fn memory(&self) -> String {
        let path = format!("/proc/{}/status", self.process.id().unwrap());
        let status = fs::read_to_string(path).unwrap();
        let lines = status.lines().filter(|it| it.starts_with("VmData") || it.starts_with("VmHWM"));
        lines.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
    }

    async fn run(root: Arc<TempDir>) -> Self {
        let process = Command::new("sh")
            .args(["-c", "ulimit -d 524288 && exec \"$@\"", "sh", env!("CARGO_BIN_EXE_ottla")])
            .args(["server", "--config", "node.toml"])
            .current_dir(root.path())
            .env_remove("OTTLA_LOG")
            // A sole voter without cluster credentials bootstraps automatically.
            .env("OTTLA_CONTROLLER_QUORUM_VOTERS", "1@127.0.0.1:0")
            // Thread stacks count against the limit, so it must not depend on the machine's cores.
            .env("TOKIO_WORKER_THREADS", "2")
            .stdout(Stdio::null())
            .stderr(fs::File::create(root.path().join("log")).unwrap())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut server = Self { process, root, kafka: String::new(), http: String::new() };
        server.http = server.logged_address("serving health").await;
        server.kafka = server.logged_address("servers=").await;
        server
    }

    async fn logged_address(&mut self, text: &str) -> String {
        let find = |log: &str| {
            let mut lines = log.split_inclusive('\n').filter(|line| line.ends_with('\n'));
            let (_, rest) = lines.find(|line| line.contains(text))?.split_once("127.0.0.1:")?;
            Some(rest.chars().take_while(char::is_ascii_digit).collect::<String>())
        };
        // The recovery of thousands of logs can take minutes on a loaded machine.
        let deadline = Instant::now() + 10 * LONG;
        loop {
            if let Some(port) = find(&self.log()) {
                return format!("127.0.0.1:{port}");
            }
            assert!(self.process.try_wait().unwrap().is_none(), "the node exited");
            assert!(Instant::now() < deadline, "the node did not log {text:?}");
            sleep(Duration::from_millis(20)).await;
        }
    }

    pub(super) fn log(&self) -> String {
        fs::read_to_string(self.root.path().join("log")).unwrap()
    }

    pub(super) async fn connect(&self, user: &str) -> TcpStream {
        let mut stream = TcpStream::connect(&self.kafka).await.unwrap();
        stream.set_nodelay(true).unwrap();
        assert_eq!(plain_login(&mut stream, user, &format!("{user}-secret")).await.error_code, 0);
        stream
    }

    pub(super) async fn metrics(&self) -> String {
        let (mut stream, mut text) = (TcpStream::connect(&self.http).await.unwrap(), String::new());
        stream.write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n").await.unwrap();
        stream.read_to_string(&mut text).await.unwrap();
        text
    }

    /// The value of `ottla_budget_NAME` for one budget.
    pub(super) async fn metric(&self, name: &str, budget: &str) -> u64 {
        let series = format!("ottla_budget_{name}{{budget=\"{budget}\"}} ");
        let text = self.metrics().await;
        let value = text.lines().find_map(|line| line.strip_prefix(&series));
        value.unwrap_or_else(|| panic!("{series} is missing: {text:.2000}")).parse().unwrap()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.log());
        }
    }
}
