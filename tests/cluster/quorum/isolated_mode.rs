//! Processes that start from Kafka's `controller.properties` and `broker.properties`.

use std::{
    fs,
    net::{TcpListener, UdpSocket},
    process::Output,
    time::Duration,
};

use tempfile::TempDir;
use tokio::{
    process::{Child, Command},
    time::{sleep, timeout},
};

use crate::common::{LONG, eventually};

const CONTROLLER: &str =
    include_str!("../../../src/core/config/sources/tests/controller.properties");
const BROKER: &str = include_str!("../../../src/core/config/sources/tests/broker.properties");

/// A directory with both files, which have a cluster secret, free ports and local directories.
struct Files {
    directory: TempDir,
    /// The controller's operator API.
    http: String,
}

impl Files {
    async fn new() -> Self {
        let sockets = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        let [controller, broker] = sockets.map(|it| it.local_addr().unwrap().to_string());
        let http = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        let directory = TempDir::new().unwrap();
        for (name, stock, ports) in [
            ("controller", CONTROLLER, format!("ottla.http.listener={http}")),
            ("broker", BROKER, format!("ottla.http.listener=\nottla.cluster.listener={broker}")),
        ] {
            let text = stock
                .replace("//:9093", "//localhost:9093")
                .replace("localhost:9093", &controller)
                .replace("localhost:9092", "127.0.0.1:0")
                .replace("/tmp/", "");
            let text = format!("{text}ottla.cluster.secret.file=secret\n{ports}\n");
            fs::write(directory.path().join(format!("{name}.properties")), text).unwrap();
        }
        let files = Self { directory, http };
        expect(&mut files.ottla("cert secret --file secret"), true, "").await;
        files
    }

    fn ottla(&self, arguments: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ottla"));
        command.current_dir(&self.directory).env("OTTLA_PROFILE", "").env_remove("OTTLA_LOG");
        command.args(arguments.split_whitespace()).kill_on_drop(true);
        command
    }

    /// Returns the process and the last word of its `ready` line.
    async fn start(&self, name: &str, options: &str) -> (Child, String) {
        let path = self.directory.path().join(format!("{name}.log"));
        let log = fs::File::create(&path).unwrap();
        let mut command = self.ottla(&format!("server {name}.properties {options}"));
        let mut child = command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        let ready = || {
            let has_exited = child.try_wait().unwrap().is_some();
            let text = fs::read_to_string(&path).unwrap();
            assert!(!has_exited, "{text}");
            let line = text.lines().find(|line| line.starts_with("ready: "))?;
            line.rsplit(' ').next().map(str::to_owned)
        };
        let servers = eventually(name, ready).await;
        (child, servers)
    }
}

async fn expect(command: &mut Command, succeeds: bool, part: &str) {
    let Output { status, stdout, stderr } = timeout(LONG, command.output()).await.unwrap().unwrap();
    let text = String::from_utf8([stdout, stderr].concat()).unwrap();
    assert!(status.success() == succeeds && text.contains(part), "{command:?}: {text}");
}

/// Repeats a command until its output contains `part`.
async fn await_output(command: &mut Command, part: &str) {
    let poll = async {
        loop {
            let Output { stdout, stderr, .. } = command.output().await.unwrap();
            if String::from_utf8([stdout, stderr].concat()).unwrap().contains(part) {
                return;
            }
            sleep(Duration::from_millis(500)).await;
        }
    };
    timeout(LONG, poll).await.expect(part);
}

fn with_listener(listener: &str) -> String {
    format!("--override listeners={listener} --override advertised.listeners={listener}")
}

#[tokio::test]
async fn the_files_form_a_cluster_and_a_broker_that_is_restarted_as_a_controller_loses_nothing() {
    let files = Files::new().await;
    let _controller = files.start("controller", "").await;
    let (mut broker, servers) = files.start("broker", "").await;
    expect(&mut files.ottla(&format!("-b {servers} topic create t")), true, "").await;
    let input = files.directory.path().join("input");
    fs::write(&input, "precious\n").unwrap();
    let mut produce = files.ottla(&format!("-b {servers} produce t"));
    expect(produce.stdin(fs::File::open(input).unwrap()), true, "").await;
    broker.kill().await.unwrap();

    let listener = with_listener("CONTROLLER://127.0.0.1:0");
    let slip = format!("server broker.properties --override process.roles=controller {listener}");
    expect(&mut files.ottla(&slip), false, "it still has 1 replica(s)").await;

    let (_broker, servers) = files.start("broker", "").await;
    let consume = format!("-b {servers} consume t --from-beginning --max-records 1");
    expect(&mut files.ottla(&consume), true, "precious").await;
}

#[tokio::test]
async fn a_controller_requires_credentials_once_a_broker_does() {
    let files = Files::new().await;
    let _controller = files.start("controller", "").await;
    let describe = format!("quorum describe -H {}", files.http);
    expect(&mut files.ottla(&describe), true, "leader 1").await;
    let listener = with_listener("SASL_PLAINTEXT://127.0.0.1:0");
    let options = format!("{listener} --override sasl.enabled.mechanisms=SCRAM-SHA-512");
    let _broker = files.start("broker", &options).await;
    expect(&mut files.ottla(&describe), false, "needs authentication").await;
}

#[tokio::test]
async fn a_controller_enforces_the_acls_once_a_broker_does() {
    let files = Files::new().await;
    let _controller = files.start("controller", "").await;
    let options = "--override super.users=User:ANONYMOUS --override \
        authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let (_broker, servers) = files.start("broker", options).await;
    let describe = format!("quorum describe -H {}", files.http);
    expect(&mut files.ottla(&describe), false, "needs an ACL for DESCRIBE").await;
    // The broker relays it to the request pipeline, which the controller's console uses too.
    let configs = format!("-b {servers} config get --broker 1");
    expect(&mut files.ottla(&configs), false, "needs an ACL for DESCRIBE_CONFIGS").await;

    let grant = "acl add ANONYMOUS --cluster --operation describe,describe-configs";
    expect(&mut files.ottla(&format!("-b {servers} {grant}")), true, "").await;
    expect(&mut files.ottla(&describe), true, "leader 1").await;
    expect(&mut files.ottla(&configs), true, "advertised.listeners").await;
    let promote = format!("quorum add-voter 2 -H {}", files.http);
    expect(&mut files.ottla(&promote), false, "needs an ACL for ALTER").await;
}

#[tokio::test]
async fn a_controller_reports_seeds_that_belong_to_another_quorum() {
    let (files, mistaken) = (Files::new().await, Files::new().await);
    let secret = |files: &Files| files.directory.path().join("secret");
    fs::remove_file(secret(&mistaken)).unwrap();
    fs::copy(secret(&files), secret(&mistaken)).unwrap();
    let _controller = files.start("controller", "").await;
    let (mut second, _) = mistaken.start("controller", "--override node.id=101").await;
    let promote = format!("quorum add-voter 101 -H {}", files.http);
    expect(&mut files.ottla(&promote), false, "wipe their data directories").await;
    second.kill().await.unwrap();

    let text = fs::read_to_string(files.directory.path().join("controller.properties")).unwrap();
    let seeds = text.lines().find(|line| line.starts_with("controller.quorum.boot")).unwrap();
    let options = format!("--override node.id=101 --override {seeds}");
    let _second = mistaken.start("controller", &options).await;
    let status = format!("cluster status -H {}", mistaken.http);
    await_output(&mut mistaken.ottla(&status), "of node 101 belong to another quorum").await;
}

#[tokio::test]
async fn the_node_list_warns_that_it_is_outdated_without_a_controller() {
    let files = Files::new().await;
    let (mut controller, _) = files.start("controller", "").await;
    let (_broker, servers) = files.start("broker", "").await;
    controller.kill().await.unwrap();
    let list = format!("-b {servers} node list");
    await_output(&mut files.ottla(&list), "no active controller").await;
}
