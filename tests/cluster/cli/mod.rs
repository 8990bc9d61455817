//! The `ottla` binary as a user runs it: in a shell, with pipes, redirections and signals.

mod admin;
mod apply;
mod connect;
mod connections;
mod consume;
mod copy;
mod damage;
mod first_steps;
mod groups;
mod host_names;
mod kafka_scripts;
mod node_config;
mod offline;
mod output;
mod positions;
mod produce;
mod remote;
mod scale;
mod search;
mod share_groups;
mod sql;
mod transactions;

use std::{
    env,
    path::Path,
    process::{Output, Stdio},
};

use ottla_client::{Client, NewTopic, Partition};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::{
    io::AsyncWriteExt as _,
    process::{Child, Command},
    time::timeout,
};

use crate::common::{LONG, Machine, TestCluster, TestNode};

const NO_REBALANCE_DELAY: (&str, &str) = ("group.initial.rebalance.delay.ms", "0");

/// A standalone node with the topic `t`, which has one partition.
async fn node_with_topic() -> TestNode {
    let node = TestCluster::standalone(&Machine::default(), &[NO_REBALANCE_DELAY]).await;
    node.create_topic("t").await;
    node
}

async fn create_topic(client: &Client, name: &str, partitions: i32) {
    let topic = NewTopic {
        name: name.to_owned(),
        partitions: Some(partitions),
        replication_factor: Some(1),
        configs: Vec::new(),
    };
    client.create_topic(&topic, false).await.unwrap();
}

/// The committed offset of `group` in `t-0`.
async fn committed(node: &TestNode, group: &str) -> Option<i64> {
    let offsets = node.shared_client.committed(group, None).await.unwrap();
    offsets.get(&Partition::new("t", 0)).map(|committed| committed.offset)
}

/// Runs bash scripts in a temporary directory, with `ottla` pointed at one node.
struct Shell {
    bootstrap: String,
    directory: TempDir,
}

impl Shell {
    fn new(node: &TestNode) -> Self {
        Self { bootstrap: node.address.to_string(), directory: TempDir::new().unwrap() }
    }

    /// Starts `script`. It must begin with `exec` if the test sends it a signal.
    fn spawn(&self, script: &str) -> Child {
        let binaries = Path::new(env!("CARGO_BIN_EXE_ottla")).parent().unwrap();
        Command::new("bash")
            .args(["-e", "-o", "pipefail", "-c", script])
            .current_dir(&self.directory)
            .env("PATH", format!("{}:{}", binaries.display(), env::var("PATH").unwrap()))
            .env("OTTLA_BOOTSTRAP", &self.bootstrap)
            .env("OTTLA_PROFILE", "")
            .env_remove("OTTLA_LOG")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap()
    }

    async fn run(&self, script: &str) -> Exited {
        Exited::wait(self.spawn(script)).await
    }

    async fn run_with_input(&self, script: &str, input: &[u8]) -> Exited {
        let mut child = self.spawn(script);
        child.stdin.as_mut().unwrap().write_all(input).await.unwrap();
        Exited::wait(child).await
    }
}

fn send_signal(child: &Child, signal: Signal) {
    let pid = Pid::from_raw(child.id().unwrap().try_into().unwrap()).unwrap();
    kill_process(pid, signal).unwrap();
}

#[derive(Debug)]
struct Exited {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

impl Exited {
    /// Closes standard input and collects the output.
    async fn wait(child: Child) -> Self {
        let output = timeout(LONG, child.wait_with_output()).await;
        let Output { status, stdout, stderr } = output.expect("the command did not exit").unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Self { code: status.code(), stdout: text(stdout), stderr: text(stderr) }
    }

    /// Asserts success with nothing on standard error, and returns standard output.
    #[track_caller]
    fn ok(self) -> String {
        assert!(self.code == Some(0) && self.stderr.is_empty(), "{self:?}");
        self.stdout
    }

    /// Asserts the exit code and a part of standard error, and returns standard output.
    #[track_caller]
    fn reports(&self, code: i32, message: &str) -> &str {
        assert!(self.code == Some(code) && self.stderr.contains(message), "{message}: {self:?}");
        &self.stdout
    }
}
