//! `ottla connect` against the worker of `ottla dev --connect`.

use std::{fs, path::Path, process::Stdio, time::Duration};

use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    net::{TcpListener, TcpStream},
    process::Child,
    time::{sleep, timeout},
};

use super::{Exited, Shell, send_signal};
use crate::{common::LONG, quorum::operator_commands::process::Ports};

const DEV: &str = "dev --dir data --registry-port 0 --connect \
    --override offsets.topic.num.partitions=1 --override transaction.state.log.num.partitions=1";
const FREE_PORTS: &str = "--kafka-port 0 --cluster-port 0 --http-port 0 --connect-port 0";

struct Dev {
    process: Child,
    shell: Shell,
    url: String,
    /// The variables that point `ottla` at the worker.
    variables: String,
}

fn new_shell() -> Shell {
    assert!(
        Path::new(env!("CARGO_BIN_EXE_ottla")).with_file_name("ottla-connect").exists(),
        "ottla-connect is not built; run `cargo build --workspace --bins`, or use scripts/test"
    );
    // No node listens on port 0.
    Shell { bootstrap: "127.0.0.1:0".to_owned(), directory: TempDir::new().unwrap() }
}

impl Dev {
    async fn start(mut shell: Shell, options: &str) -> Self {
        let mut process = shell.spawn(&format!("exec ottla {DEV} {options} 2>dev.log"));
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let mut value_after = async |prefix| {
            let line = timeout(LONG, lines.next_line()).await.unwrap().unwrap();
            let log = fs::read_to_string(shell.directory.path().join("dev.log"));
            line.unwrap_or_else(|| panic!("{log:?}")).strip_prefix(prefix).unwrap().to_owned()
        };
        let url = value_after("connect: ").await;
        let bootstrap = value_after("ready: bootstrap servers ").await;
        shell.bootstrap = bootstrap;
        let variables = match options.contains("--secure") {
            true => "OTTLA_COMMAND_CONFIG=data/client.properties; unset OTTLA_BOOTSTRAP".to_owned(),
            false => format!("OTTLA_CONNECT={url}"),
        };
        Self { process, shell, url, variables }
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.shell.directory.path().join(name), text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.shell.directory.path().join(name)).unwrap_or_default()
    }

    async fn run(&self, script: &str) -> Exited {
        self.shell.run(&format!("export {}; {script}", self.variables)).await
    }

    async fn connect(&self, arguments: &str) -> Exited {
        self.run(&format!("ottla connect {arguments}")).await
    }

    async fn json(&self, arguments: &str) -> Value {
        serde_json::from_str(&self.connect(&format!("{arguments} -o json")).await.ok()).unwrap()
    }

    /// Repeats the command until its output contains `text`, and returns that output.
    async fn wait_for(&self, arguments: &str, text: &str) -> String {
        let mut last = None;
        let found = timeout(LONG, async {
            while !last.insert(self.connect(arguments).await).stdout.contains(text) {
                sleep(Duration::from_millis(100)).await;
            }
        });
        assert!(found.await.is_ok(), "{arguments}: no {text} in {last:?}");
        last.unwrap().stdout
    }

    async fn worker_listens(&self) -> bool {
        TcpStream::connect(self.url.split_once("://").unwrap().1).await.is_ok()
    }

    async fn stop(mut self) -> Shell {
        send_signal(&self.process, Signal::TERM);
        assert!(timeout(LONG, self.process.wait()).await.unwrap().unwrap().success());
        assert!(self.read("data/connect.log").contains("stopping the worker"));
        assert!(!self.read("dev.log").contains("Connect worker exited"));
        self.shell
    }

    /// Creates the connector `lines`, and waits until it has committed its file's two lines.
    async fn create_source(&self) {
        self.write("data/connect-files/in.txt", "one\ntwo\n");
        let config = json!({
            "connector.class": "FileStreamSource", "file": "in.txt", "topic": "lines", "tasks.max": 1
        });
        let file = json!({ "name": "lines", "config": config });
        self.write("lines.json", &format!("\u{feff}{file:#}").replace('\n', "\r\n"));
        assert_eq!(self.connect("create lines.json").await.ok(), "connector lines: created\n");
        self.wait_for("offsets show lines", r#""position":8}"#).await;
    }
}

#[tokio::test]
async fn a_connector_is_managed_from_creation_to_deletion() {
    let dev = Dev::start(new_shell(), FREE_PORTS).await;
    assert!(dev.connect("plugins").await.ok().contains("FileStreamSinkConnector"));
    assert_eq!(dev.json("plugins FileStreamSource").await[0]["required"], true);
    dev.connect("plugins Nothing").await.reports(1, "next: run 'ottla connect plugins'");
    dev.connect("create --name a --set connector.class=Nothing").await.reports(1, "no plugin");
    let invalid =
        "create --name a --set connector.class=FileStreamSource --set tasks.max=x -o json";
    let invalid = dev.connect(invalid).await;
    let report: Value = serde_json::from_str(invalid.reports(1, "\n  tasks.max")).unwrap();
    assert!(report["errors"].as_array().unwrap().iter().any(|it| it["name"] == "tasks.max"));

    dev.create_source().await;
    dev.connect("create lines.json").await.reports(1, "next: replace its config");
    let copy = dev.connect("create lines.json --name copy --set colour=red --dry-run").await;
    assert!(copy.reports(0, "warning: colour").contains("connector copy: valid"));
    dev.wait_for("topics lines", "lines").await;
    dev.wait_for("status lines -o json", r#""records": 2"#).await;
    let listed = dev.json("list").await;
    assert_eq!((listed.as_array().unwrap().len(), &listed[0]["type"]), (1, &json!("source")));

    dev.connect("update lines --set batch.size=7 --unset tasks.max").await.ok();
    dev.connect("update lines --set batch.size=x").await.reports(1, "\n  batch.size");
    let round_trip = "ottla connect config lines -o json | ottla connect apply -";
    assert_eq!(dev.run(round_trip).await.ok(), "connector lines: updated\n");
    let config = dev.json("config lines").await;
    assert_eq!((&config["batch.size"], config.get("tasks.max")), (&json!("7"), None));

    dev.connect("restart lines --task 9").await.reports(1, "status 404");
    dev.connect("restart lines --only-failed").await.ok();
    dev.connect("pause lines").await.ok();
    dev.wait_for("list", "PAUSED").await;
    dev.connect("offsets reset lines --execute").await.reports(1, "'ottla connect stop NAME'");
    dev.connect("stop lines").await.ok();
    dev.wait_for("list", "STOPPED").await;
    assert_eq!(dev.json("offsets reset lines").await[0]["previous"]["position"], 8);
    let edit = "ottla connect offsets show lines -o json | sed 's/: 8/: 4/' | \
                ottla connect offsets alter lines - --execute";
    dev.run(edit).await.ok();
    assert_eq!(dev.json("offsets show lines").await["offsets"][0]["offset"]["position"], 4);
    dev.connect("offsets reset lines --execute").await.ok();
    assert_eq!(dev.json("offsets show lines").await, json!({ "offsets": [] }));
    dev.connect("resume lines").await.ok();
    dev.wait_for("offsets show lines", r#""position":8}"#).await;

    dev.connect("delete lines").await.ok();
    assert_eq!(dev.json("delete lines --if-exists").await["result"], "not found");
    dev.connect("describe lines").await.reports(1, "next: run 'ottla connect list'");
    dev.stop().await;
}

#[tokio::test]
async fn a_failed_sink_shows_its_error_and_skips_the_record_with_a_new_offset() {
    let mut dev = Dev::start(new_shell(), FREE_PORTS).await;
    dev.run(r#"ottla topic create t; printf '{\n"good"\n' | ottla produce t"#).await;
    let properties = "name=a/b c\r\nconnector.class=FileStreamSink\r\ntopics=t\r\nfile=out.txt\r\n\
        value.converter=org.apache.kafka.connect.json.JsonConverter\r\n\
        value.converter.schemas.enable=false\r\n";
    dev.write("sink.properties", properties);
    // The first URL is a closed port.
    dev.connect(&format!("apply sink.properties --url 127.0.0.1:0,{}", dev.url)).await.ok();
    let described = dev.wait_for("describe 'a/b c'", "Error of task 0").await;
    assert!(described.contains("FAILED") && described.contains("--only-failed"), "{described}");
    dev.connect("stop 'a/b c'").await.ok();
    dev.wait_for("list", "STOPPED").await;
    dev.connect("offsets alter 'a/b c' --set t:0=1 --execute").await.ok();
    dev.connect("resume 'a/b c'").await.ok();
    dev.wait_for("offsets show 'a/b c' -o json", r#""kafka_offset": 2"#).await;
    assert_eq!(dev.read("data/connect-files/out.txt"), "good\n");

    dev.connect("delete 'a/b c'").await.ok();
    dev.process.kill().await.unwrap();
    let exited = async {
        while dev.worker_listens().await {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(LONG, exited).await.expect("the worker outlived `ottla dev`");
    dev.connect("list").await.reports(3, "cannot reach the Connect worker");
}

#[tokio::test]
async fn a_secured_worker_runs_a_connector_as_its_creator() {
    let mut dev = Dev::start(new_shell(), &format!("{FREE_PORTS} --secure")).await;
    assert!(dev.url.starts_with("https://127.0.0.1:"), "{}", dev.url);
    dev.write("anonymous", "ssl.ca.location=data/tls/ca.crt");
    let anonymous = format!("list --url {} --command-config anonymous", dev.url);
    dev.connect(&anonymous).await.reports(1, "next: pass --command-config");

    let profile = "export XDG_CONFIG_HOME=$PWD; echo alice-secret >password
        ottla user create alice --password-file password
        ottla acl add alice --operation all --cluster
        ottla acl add alice --operation all --topic '*' --transactional-id '*'
        ottla profile create alice --command-config data/client.properties --user alice \
          --password-file password";
    dev.run(profile).await.reports(0, "");
    dev.variables = "XDG_CONFIG_HOME=$PWD OTTLA_PROFILE=alice; unset OTTLA_BOOTSTRAP".to_owned();
    dev.create_source().await;
    assert!(dev.run("ottla token list").await.ok().contains("User:alice"));
    dev.stop().await;
}

#[tokio::test]
async fn dev_fails_with_the_cause_if_its_worker_cannot_start() {
    let shell = new_shell();
    let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = taken.local_addr().unwrap().port();
    let options = format!("ottla {DEV} {}{port}", FREE_PORTS.trim_end_matches('0'));
    shell.run(&options).await.reports(1, "next: pass another --connect-port");
    let invalid = format!("ottla {DEV} {FREE_PORTS} --connect-override session.timeout.ms=x");
    assert_eq!(shell.run(&invalid).await.reports(1, "connect.log"), "");

    // A hard link is an executable without the worker beside it.
    let alone = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let ottla = alone.path().join("ottla");
    fs::hard_link(env!("CARGO_BIN_EXE_ottla"), &ottla).unwrap();
    let mut command = tokio::process::Command::new(ottla);
    command.args(format!("{DEV} {FREE_PORTS}").split(' ')).current_dir(&alone).env("PATH", "");
    let child = command.stderr(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    Exited::wait(child).await.reports(1, "cargo install --locked --path src/connect");
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "slow"]
    async fn a_connector_survives_a_restart_of_three_secured_nodes() {
        let ports = Ports::reserve();
        let Ports { kafka, cluster, http, .. } = &ports;
        let options = format!(
            "--nodes 3 --secure --kafka-port {kafka} --cluster-port {cluster} --http-port {http} \
             --connect-port 0"
        );
        let dev = Dev::start(new_shell(), &options).await;
        assert!(dev.read("data/node-3.toml").contains(&dev.url));
        dev.create_source().await;
        let dev = Dev::start(dev.stop().await, &options).await;
        dev.write("data/connect-files/in.txt", "one\ntwo\nsix\n");
        dev.wait_for("offsets show lines", r#""position":12}"#).await;
        dev.stop().await;
    }
}
