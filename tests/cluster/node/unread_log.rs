//! Real processes whose standard error and standard output are full pipes.
//!
//! `OTTLA_BIN` selects another build. The worker and the SQL server must be beside it.

use std::{
    env, fs,
    io::{self, PipeReader, PipeWriter, Read as _, Write as _},
    path::{Path, PathBuf},
    process::{Child, Command},
    sync::Arc,
    thread,
};

use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, FindCoordinatorRequest, GroupId};
use ottla_client::{Client, ClientConfig, Lane, Target, TcpConnect};
use ottla_transport::cert;
use parking_lot::Mutex;
use rustix::{
    io::ioctl_fionbio,
    process::{Pid, Signal, kill_process},
};
use serde_json::Value;
use tempfile::TempDir;

use crate::quorum::operator_commands::process::{
    Cluster, Ports, block_on, current_binary, eventually, http, run_json,
};

/// The documented bound of the queue for ordinary lines.
const QUEUE_BYTES: usize = 4 << 20;
/// A flood has twice that size.
const FLOOD_LINES: usize = 280;
const LINE_BYTES: usize = 30_000;

fn binary(name: &str) -> PathBuf {
    env::var_os("OTTLA_BIN").map_or_else(current_binary, PathBuf::from).with_file_name(name)
}

/// A pipe that is full of empty lines.
fn full_pipe(is_blocking: bool) -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = io::pipe().unwrap();
    ioctl_fionbio(&writer, true).unwrap();
    while writer.write(&[b'\n'; 4096]).is_ok() {}
    ioctl_fionbio(&writer, !is_blocking).unwrap();
    (reader, writer)
}

struct Unread {
    process: Child,
    /// Standard error and standard output.
    pipes: Vec<PipeReader>,
    /// What both have delivered since [`Self::resume`].
    text: Arc<Mutex<Vec<u8>>>,
}

impl Unread {
    fn spawn(name: &str, dir: &Path, arguments: &str, is_blocking: bool) -> Self {
        let [(errors, stderr), (output, stdout)] = [is_blocking; 2].map(full_pipe);
        let mut command = Command::new(binary(name));
        command.args(arguments.split_whitespace()).current_dir(dir).env_remove("OTTLA_LOG");
        let process = command.stderr(stderr).stdout(stdout).spawn().unwrap();
        Self { process, pipes: vec![errors, output], text: Arc::default() }
    }

    /// Starts node `id` of a cluster in which all `nodes` vote.
    fn node(dir: &Path, ports: &Ports, id: u16, nodes: u16, settings: &str) -> Self {
        let secret = dir.join("secret");
        if !secret.exists() {
            fs::write(&secret, cert::new_secret(None, None).unwrap().expose()).unwrap();
        }
        let address = |first: u16, id: u16| format!("127.0.0.1:{}", first + id - 1);
        let seeds: Vec<_> = (1..=nodes).map(|id| address(ports.cluster, id)).collect();
        let voters: Vec<_> = (1..=nodes).map(|id| id.to_string()).collect();
        let config = format!(
            "node.id={id}\nlog.dirs=data-{id}\nlisteners=PLAINTEXT://{}\n\
             ottla.cluster.listener={}\nottla.http.listener={}\nottla.cluster.secret={}\n\
             ottla.seeds={}\nottla.bootstrap.voters={}\n{}",
            address(ports.kafka, id),
            address(ports.cluster, id),
            address(ports.http, id),
            fs::read_to_string(secret).unwrap(),
            seeds.join(","),
            voters.join(","),
            settings.replace(' ', "\n"),
        );
        fs::write(dir.join(format!("{id}.properties")), config).unwrap();
        Self::spawn("ottla", dir, &format!("server {id}.properties"), true)
    }

    /// Starts to read both pipes.
    fn resume(&mut self) {
        for mut pipe in self.pipes.drain(..) {
            let text = Arc::clone(&self.text);
            thread::spawn(move || {
                let (mut buffer, mut pending) = (vec![0; 1 << 16], Vec::new());
                while let Ok(count @ 1..) = pipe.read(&mut buffer) {
                    pending.extend_from_slice(&buffer[..count]);
                    let end = pending.iter().rposition(|byte| *byte == b'\n');
                    text.lock().extend(pending.drain(..end.map_or(0, |end| end + 1)));
                }
            });
        }
    }

    /// Waits for `part`, and returns all lines so far.
    fn wait_for(&self, part: &str) -> String {
        eventually(|| {
            let text = String::from_utf8(self.text.lock().clone()).unwrap();
            if text.contains(part) { Ok(text) } else { Err(format!("no line has {part:?}")) }
        })
    }

    fn terminate(&self) {
        kill_process(Pid::from_child(&self.process), Signal::TERM).unwrap();
    }

    fn exit_code(&mut self) -> Option<i32> {
        let running = || "the process does not exit".to_owned();
        eventually(|| self.process.try_wait().unwrap().ok_or_else(running)).code()
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        let _ = self.process.kill();
        self.process.wait().unwrap();
    }
}

/// Waits until `port` serves the metric, and returns the dropped lines other than audit lines.
fn dropped(port: u16) -> usize {
    eventually(|| {
        let (_, text) = http(port, "GET /metrics", "text/plain", "")?;
        let name = "ottla_logging_dropped_lines_total{kind=\"other\"} ";
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.parse().ok());
        value.ok_or(text)
    })
}

#[test]
fn a_cluster_elects_a_controller_accepts_writes_and_stops() {
    let (dir, ports) = (TempDir::new().unwrap(), Ports::reserve());
    let dir = dir.path();
    let start = |id| Unread::node(dir, &ports, id, 3, "ottla.audit.destination=none");
    let mut nodes: Vec<_> = (1..=3).map(start).collect();
    let ottla = |arguments: String| eventually(|| run_json(&binary("ottla"), dir, &arguments));
    let create = |topic, node, replicas| {
        let server = format!("-b 127.0.0.1:{}", ports.kafka + node);
        ottla(format!(
            "{server} topic create {topic} --replication-factor {replicas} --if-not-exists"
        ));
        server
    };
    create("before", 0, 3);
    let status = ottla(format!("cluster status -H 127.0.0.1:{}", ports.http));
    let controller = u16::try_from(status[0]["leader"].as_u64().unwrap()).unwrap();
    drop(nodes.remove(usize::from(controller) - 1));

    let server = create("after", controller % 3, 2);
    fs::write(dir.join("input"), "record\n").unwrap();
    for topic in ["before", "after"] {
        ottla(format!("{server} produce {topic} --file input"));
    }
    nodes.iter().for_each(Unread::terminate);
    assert_eq!(nodes.iter_mut().map(Unread::exit_code).collect::<Vec<_>>(), [Some(0); 2]);
}

/// The kernel sends the signal if a write, such as one to a log file, exceeds `ulimit -f`.
#[test]
fn the_signal_for_an_oversized_file_ends_no_node() {
    let (dir, ports) = (TempDir::new().unwrap(), Ports::reserve());
    let mut node = Unread::node(dir.path(), &ports, 1, 1, "");
    let list = format!("-b 127.0.0.1:{} topic list", ports.kafka);
    eventually(|| run_json(&binary("ottla"), dir.path(), &list));
    kill_process(Pid::from_child(&node.process), Signal::XFSZ).unwrap();
    node.terminate();
    assert_eq!(node.exit_code(), Some(0));
}

#[test]
fn a_flood_of_forged_lines_is_escaped_bounded_and_counted_and_displaces_no_audit_line() {
    let (dir, ports) = (TempDir::new().unwrap(), Ports::reserve());
    let settings = "ottla.audit.destination=log offsets.topic.num.partitions=1 \
        offsets.topic.replication.factor=1 group.consumer.session.timeout.ms=200 \
        group.consumer.min.session.timeout.ms=200 group.consumer.heartbeat.interval.ms=100 \
        group.consumer.min.heartbeat.interval.ms=100";
    let mut node = Unread::node(dir.path(), &ports, 1, 1, settings);
    let server = format!("127.0.0.1:{}", ports.kafka);
    eventually(|| {
        run_json(&binary("ottla"), dir.path(), &format!("-b {server} topic create kept"))
    });

    // The node logs the group's ID when a member times out.
    let group = format!("g\nforged{}", "x".repeat(LINE_BYTES));
    let join = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(GroupId(group.into()))
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_names(Some(vec![]))
        .with_topic_partitions(Some(vec![]));
    let find = FindCoordinatorRequest::default().with_coordinator_keys(vec!["g".into()]);
    let mut members = 0;
    eventually(|| {
        block_on(async {
            let config = ClientConfig { bootstrap: vec![server.clone()], ..Default::default() };
            let client = Client::new(config, Arc::new(TcpConnect)).unwrap();
            // This creates the offsets topic.
            client.call(Target::Any, Lane::GENERAL, &find).await.unwrap();
            while members < FLOOD_LINES {
                let request = join.clone().with_member_id(format!("member-{members}").into());
                match client.call(Target::Any, Lane::GENERAL, &request).await.unwrap().error_code {
                    0 => members += 1,
                    code => return Err(format!("error {code}")),
                }
            }
            Ok(())
        })
    });
    let excess = FLOOD_LINES - QUEUE_BYTES / LINE_BYTES;
    eventually(|| (dropped(ports.http) >= excess).then_some(()).ok_or("too few drops".to_owned()));

    node.resume();
    node.wait_for("ready: bootstrap servers");
    let text = node.wait_for(&format!("member=member-{}", FLOOD_LINES - 1));
    assert!(text.contains(r#"resource="topic:kept""#) && text.contains(r"group=g\nforged"));
    assert!(!text.contains("\nforged"));
    eventually(|| match (reported(&node.wait_for("")), dropped(ports.http)) {
        (in_log, in_metric) if in_log == in_metric => Ok(()),
        counts => Err(format!("the log and the metric differ: {counts:?}")),
    });
    node.terminate();
    assert_eq!(node.exit_code(), Some(0));
}

/// The sum of the reports of dropped lines.
fn reported(text: &str) -> usize {
    let reports = text.lines().filter_map(|line| line.split_once("standard error lines="));
    reports
        .map(|(_, rest)| rest.strip_suffix(" audit_lines=0").unwrap().parse::<usize>().unwrap())
        .sum()
}

#[test]
fn the_exit_status_reports_audit_lines_that_a_closed_pipe_has_lost() {
    let (dir, ports) = (TempDir::new().unwrap(), Ports::reserve());
    let mut node = Unread::node(dir.path(), &ports, 1, 1, "ottla.audit.destination=log");
    node.pipes.clear();
    let create = format!("-b 127.0.0.1:{} topic create lost", ports.kafka);
    eventually(|| run_json(&binary("ottla"), dir.path(), &create));
    assert!(dropped(ports.http) > 0);
    node.terminate();
    assert_eq!(node.exit_code(), Some(1));
}

#[test]
fn a_non_blocking_pipe_loses_nothing_and_the_final_error_follows_the_log() {
    let (dir, ports) = (TempDir::new().unwrap(), Ports::reserve());
    let Ports { kafka, cluster, http, .. } = ports;
    let arguments = format!(
        "dev --dir data --kafka-port {kafka} --cluster-port {cluster} --http-port {http} \
         --registry-port 0 --override ottla.log.format=json"
    );
    let mut node = Unread::spawn("ottla", dir.path(), &arguments, false);
    let list = format!("-b 127.0.0.1:{kafka} topic list");
    eventually(|| run_json(&binary("ottla"), dir.path(), &list));
    node.resume();
    node.wait_for("ready: bootstrap servers");
    let text = node.wait_for(r#""message":"ready""#);
    let is_json = |line| serde_json::from_str::<Value>(line).is_ok();
    assert!(text.lines().filter(|line| line.starts_with('{')).all(is_json), "{text}");
    assert_eq!(dropped(http), 0);

    let arguments = format!("--set unknown=1 --set listeners=http://127.0.0.1:{http}");
    let mut worker = Unread::spawn("ottla-connect", dir.path(), &arguments, false);
    worker.resume();
    assert_eq!(worker.exit_code(), Some(1));
    let text = worker.wait_for("\nerror: ");
    assert!(text.split_once("\nerror: ").unwrap().0.contains("unknown is unknown"), "{text}");
}

#[test]
fn a_worker_and_a_sql_server_serve_count_and_stop() {
    let (dir, ports) = (TempDir::new().unwrap(), Ports::reserve());
    let dir = dir.path();
    let cluster = Cluster::start(&binary("ottla"), dir, 1);
    // Each unknown key is logged, and the escape of a control character has four bytes. With lines
    // of four times the size, the flood stays within the limit on one kind of warning.
    let (lines, line_bytes) = (FLOOD_LINES / 4, 4 * LINE_BYTES);
    let keys = (0..lines).map(|key| format!("key.{key}.{}=1\n", "\x01".repeat(line_bytes / 4)));
    let server = format!("bootstrap.servers=127.0.0.1:{}\n", cluster.ports().kafka);
    fs::write(dir.join("flood.properties"), keys.chain([server]).collect::<String>()).unwrap();
    let start = |(name, port, route)| {
        let arguments = format!("flood.properties --set listeners=http://127.0.0.1:{port}");
        (Unread::spawn(name, dir, &arguments, true), port, route)
    };
    let mut services = [
        ("ottla-connect", ports.http, "GET /connectors"),
        ("ottla-sql", ports.http + 1, "GET /info"),
    ]
    .map(start);
    for (service, port, route) in &services {
        eventually(|| match http(*port, route, "application/json", "")? {
            (200, _) => Ok(()),
            (_, body) => Err(body),
        });
        assert!(dropped(*port) >= lines - 1 - QUEUE_BYTES / line_bytes);
        service.terminate();
    }
    assert_eq!(services.each_mut().map(|(service, ..)| service.exit_code()), [Some(0); 2]);
}
