//! The binary under the names of Kafka's scripts.

use std::{fs, os::unix::fs::symlink, path::Path};

use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader, copy_bidirectional},
    net::TcpSocket,
    time::timeout,
};

use super::{Exited, NO_REBALANCE_DELAY, Shell, node_with_topic};
use crate::common::{LONG, Machine, TestCluster};

const NAMES: &str = include_str!("../../../src/cli/kafka_scripts/names.txt");
const AUTHORIZED: [(&str, &str); 3] = [
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
    ("super.users", "User:ANONYMOUS"),
    NO_REBALANCE_DELAY,
];

/// A shell with a link for every script, in which `@` names the broker.
struct Scripts(Shell);

impl Scripts {
    fn new(bootstrap: impl ToString) -> Self {
        let directory = TempDir::new().unwrap();
        for name in NAMES.lines().filter_map(|line| line.split(' ').next()) {
            for link in [name.to_owned(), format!("{name}.sh")] {
                symlink(env!("CARGO_BIN_EXE_ottla"), directory.path().join(link)).unwrap();
            }
        }
        Self(Shell { bootstrap: bootstrap.to_string(), directory })
    }

    fn expand(&self, script: &str) -> String {
        let option = format!("--bootstrap-server {}", self.0.bootstrap);
        format!("set -f; PATH=$PWD:$PATH; {}", script.replace('@', &option))
    }

    async fn run(&self, script: &str) -> Exited {
        self.0.run(&self.expand(script)).await
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.directory.path().join(name), text).unwrap();
    }
}

/// An address that rejects connections until the socket listens.
fn reserved_port() -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    socket
}

/// The lines of a transcript's case that start with `mark`.
fn marked(case: &str, mark: char) -> Vec<&str> {
    let lines = case.lines().filter_map(|line| line.strip_prefix(mark));
    lines.map(|line| line.strip_prefix(' ').unwrap_or(line)).collect()
}

fn fits(pattern: &str, line: &str) -> bool {
    let Some((start, pattern)) = pattern.split_once('…') else { return pattern == line };
    let Some(rest) = line.strip_prefix(start) else { return false };
    (0..=rest.len()).filter_map(|index| rest.get(index..)).any(|end| fits(pattern, end))
}

#[tokio::test]
async fn output_and_exit_codes_are_those_of_kafka() {
    let node = TestCluster::standalone(&Machine::default(), &AUTHORIZED).await;
    let scripts = Scripts::new(node.address);
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cluster/cli/kafka_scripts.txt");
    let transcript = fs::read_to_string(path).unwrap();
    let mut differences = Vec::new();
    for case in transcript.split("\n\n").skip(1) {
        scripts.write("input", &marked(case, '<').join("\n"));
        let exited = scripts.run(&format!("{} <input", marked(case, '$')[0])).await;
        let mut lines: Vec<_> = exited.stdout.lines().map(str::trim_end).collect();
        let mut expected = marked(case, '>');
        if expected.is_empty() {
            (expected, lines) = (marked(case, '~'), exited.stdout.lines().map(str::trim).collect());
            expected.sort_unstable();
            lines.sort_unstable();
        }
        let code: i32 = marked(case, '?').first().map_or(0, |code| code.parse().unwrap());
        let is_alike = exited.code == Some(code)
            && lines.len() == expected.len()
            && expected.iter().zip(lines).all(|(pattern, line)| fits(pattern, line))
            && marked(case, '!').into_iter().all(|part| exited.stderr.contains(part));
        if !is_alike {
            differences.push(format!("{case}\n{exited:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
}

#[tokio::test]
async fn health_checks_pass_with_every_form_of_name_and_address() {
    let node = node_with_topic().await;
    let (scripts, port) = (Scripts::new(node.address), node.address.port());
    for script in [
        "kafka-topics.sh @ --list".to_owned(),
        "ottla /opt/kafka/bin/kafka-topics.sh --list @".to_owned(),
        "OTTLA_PROFILE=missing kafka-topics --list @".to_owned(),
        format!("kafka-topics --list --bootstrap-server=:{port}"),
        format!("kafka-topics -list --bootstrap PLAINTEXT://127.0.0.1:{port}"),
    ] {
        assert_eq!(scripts.run(&script).await.ok(), "t\n", "{script}");
    }
    let versions = scripts.run("kafka-broker-api-versions.sh @").await.ok();
    let expected =
        "127.0.0.1:… (id: 1 rack: null isFenced: false) -> (\n\tProduce(0): 0 to …]\n)\n";
    assert!(fits(expected, &versions), "{versions}");
}

#[tokio::test]
async fn a_script_waits_for_a_starting_broker_until_its_timeout() {
    let (node, socket) = (node_with_topic().await, reserved_port());
    let scripts = Scripts::new(socket.local_addr().unwrap());
    scripts.run("kafka-broker-api-versions @").await.reports(1, "error: cannot connect");
    scripts.write("quick", "default.api.timeout.ms=100");
    for script in
        ["kafka-topics --list", "kafka-cluster cluster-id", "kafka-consumer-groups --list"]
    {
        let exited = scripts.run(&format!("{script} @ --command-config quick")).await;
        assert!(!exited.reports(1, "TimeoutException").contains("127.0.0.1"), "{exited:?}");
    }

    let mut child = scripts.0.spawn(&scripts.expand("exec kafka-topics @ --create --topic late"));
    let mut warnings = BufReader::new(child.stderr.take().unwrap()).lines();
    let warning = timeout(LONG, warnings.next_line()).await.unwrap().unwrap().unwrap();
    assert!(warning.contains(&scripts.0.bootstrap), "{warning}");
    let listener = socket.listen(8).unwrap();
    let forward = async {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            drop(copy_bidirectional(&mut stream, &mut node.connect().await).await);
        }
    };
    tokio::select! {
        exited = Exited::wait(child) => assert_eq!(exited.ok(), "Created topic late.\n"),
        () = forward => {}
    }
}

#[tokio::test]
async fn an_init_script_creates_a_user_who_logs_in_with_a_properties_file() {
    let sasl = [
        ("listeners", "PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0"),
        ("sasl.enabled.mechanisms", "SCRAM-SHA-256"),
    ];
    let node =
        TestCluster::standalone(&Machine::default(), &[&AUTHORIZED[..], &sasl].concat()).await;
    let init = "kafka-configs @ --alter --user alice --add-config 'SCRAM-SHA-256=[password=a,b=c]'
        kafka-acls @ --add --allow-principal User:alice --producer --consumer --topic t --group g";
    Scripts::new(node.address_of("PLAINTEXT")).run(init).await.ok();

    let alice = Scripts::new(node.address_of("SASL_PLAINTEXT"));
    let login = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-256\nsasl.jaas.config=\
        org.apache.kafka.common.security.scram.ScramLoginModule required username=\"alice\" \
        password=\"a,b=c\";";
    alice.write("login", login);
    let copy = "echo hello | kafka-console-producer @ --topic t --producer.config login
        kafka-console-consumer @ --topic t --consumer.config login --max-messages 1 \
            --consumer-property group.id=g --consumer-property auto.offset.reset=earliest";
    assert_eq!(alice.run(copy).await.reports(0, "Processed a total of 1 messages"), "hello\n");
    let denied = alice.run("kafka-console-producer @ --topic other --command-config login").await;
    denied.reports(1, "TopicAuthorizationException");
}

#[tokio::test]
async fn no_option_is_ignored_silently() {
    let node = node_with_topic().await;
    let scripts = Scripts::new(node.address);
    scripts.write("tuned", "retries=3");
    for (script, code, message) in [
        ("topics @ --describe --topic-id x", 1, "use 'ottla topic'"),
        ("topics @ --delete --topic t --partitions 1", 1, "--partitions cannot be used with"),
        ("topics @ --delete --list --topic t", 1, "cannot be used with"),
        ("topics --zookeeper z --list", 1, "pass --bootstrap-server"),
        ("topics @ --list extra", 0, "\"extra\" belongs to no option"),
        ("topics @ --list --command-config tuned", 0, "no effect in this script: retries"),
        ("topics @ --list --command-config absent", 1, "cannot read absent"),
        ("topics @ --create --topic t", 1, "TopicExistsException"),
        ("acls @ --remove --force --topic t --operation Read", 1, "pass --allow-principal"),
        ("acls @ --remove --topic t", 1, "pass --force"),
        ("configs @ --alter --broker '' --add-config a=1", 1, "entity name is empty"),
        ("configs @ --alter --topic t --add-config a=b,c", 1, "invalid --add-config"),
        ("consumer-groups @ --delete --group g --dry-run", 1, "--dry-run cannot be used with"),
        ("consumer-groups @ --reset-offsets --group g --topic t --execute", 1, "--to-datetime"),
        ("console-consumer @ --topic t --value-deserializer Long", 1, "use 'ottla consume'"),
        ("console-producer @ --topic t --property parse.keys=true", 0, "script: parse.keys"),
        ("storage format -g -t $(kafka-storage random-uuid) -c tuned", 0, "nothing was formatted"),
        ("storage format -t x -c tuned --add-scram y", 1, "invalid --add-scram"),
        ("storage format -t -x -c tuned -N --feature a=1", 0, "--feature has no effect"),
        ("reassign-partitions @ --list", 1, "use 'ottla topic reassign'"),
    ] {
        scripts.run(&format!("kafka-{script}")).await.reports(code, message);
    }
}

#[tokio::test]
async fn every_name_has_help_or_names_an_existing_command() {
    let socket = reserved_port();
    let scripts = Scripts::new(socket.local_addr().unwrap());
    for (name, native) in NAMES.lines().map(|line| line.split_once(' ').unwrap()) {
        let exited = scripts.run(&format!("{name}.sh --help")).await;
        let text = if exited.code == Some(0) { &exited.stdout } else { &exited.stderr };
        assert!(text.contains(&format!("ottla {native}")), "{name}: {exited:?}");
        scripts.run(&format!("ottla {native} --help")).await.ok();
    }
}
