//! The rolling restart and the stop check of `docs/upgrades/restart-and-upgrade.md`, on real
//! processes.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use ottla_client::{Client, ClientConfig, Producer, ProducerConfig, Record, TcpConnect};
use serde_json::{Value, json};

use crate::{
    markdown::Page,
    process::{block_on, eventually},
    servers::{NODES, Servers},
};

const PARTITIONS: usize = 3;
const RECORD_BYTES: usize = 100_000;

pub(crate) fn rolling_restart(servers: &mut Servers, nodes: &[u16]) {
    let page = Page::section("docs/upgrades/restart-and-upgrade.md", "## Rolling restart");
    for node in nodes {
        servers.follow(*node, page.code("sh")[0]);
    }
}

fn client(servers: &Servers) -> Client {
    let bootstrap = NODES.map(|node| format!("127.0.0.1:{}", servers.ports.kafka + node - 1));
    let config = ClientConfig { bootstrap: bootstrap.into(), ..ClientConfig::default() };
    Client::new(config, Arc::new(TcpConnect)).unwrap()
}

/// Writes to `orders` with `acks=all`.
async fn write(producer: &Producer, records: usize, record_bytes: usize) {
    let record = Record { value: Some(vec![7; record_bytes].into()), ..Record::default() };
    let mut receipts = Vec::new();
    for index in 0..records {
        let partition = i32::try_from(index % PARTITIONS).unwrap();
        receipts.push(producer.send("orders", Some(partition), record.clone()).await.unwrap());
    }
    for receipt in receipts {
        receipt.delivered().await.unwrap();
    }
}

fn throttle(servers: &Servers, rate: usize) {
    servers.must(2, &format!("config set --broker 1 follower.replication.throttled.rate={rate}"));
}

/// Three ready nodes, of which node 1 is `bytes` behind and catches up at `rate` bytes per second.
fn with_backlog(bytes: usize, rate: usize) -> Servers {
    let mut servers = Servers::running();
    let throttled = "--config 'follower.replication.throttled.replicas=*'";
    servers.must(2, &format!("topic create orders --partitions {PARTITIONS} {throttled}"));
    throttle(&servers, rate);
    servers.must(2, "node can-stop 1 --wait 1m");
    servers.stop(1);
    block_on(async {
        let delivery_timeout = Duration::from_secs(600);
        let config = ProducerConfig { delivery_timeout, ..ProducerConfig::default() };
        write(&Producer::new(client(&servers), config), bytes / RECORD_BYTES, RECORD_BYTES).await;
    });
    servers.start(1);
    servers.wait_ready(1);
    servers
}

/// Restarts all nodes under load, starting with node 2. Asserts that no ISR falls below two.
fn restart_and_watch(servers: &mut Servers) {
    /// Ends the observers, also if the restart panics.
    struct Done<'a>(&'a AtomicBool);
    impl Drop for Done<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    let (is_done, client) = (AtomicBool::new(false), client(servers));
    let load = async {
        let producer = Producer::new(client.clone(), ProducerConfig::default());
        while !is_done.load(Ordering::Relaxed) {
            write(&producer, PARTITIONS, 100).await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let watch = async {
        let mut smallest = usize::MAX;
        while !is_done.load(Ordering::Relaxed) {
            let topics = client.describe_topics(&[]).await.unwrap();
            let partitions = topics.iter().flat_map(|topic| &topic.partitions);
            smallest = partitions.map(|partition| partition.isr.len()).fold(smallest, usize::min);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        smallest
    };
    let ((), smallest) = thread::scope(|scope| {
        scope.spawn(|| {
            let _done = Done(&is_done);
            rolling_restart(servers, &[2, 3, 1]);
        });
        block_on(async { tokio::join!(load, watch) })
    });
    assert_eq!(smallest, 2, "the smallest ISR");
}

/// The kind and the node of each blocker.
fn blockers(verdict: &Value) -> Value {
    let blockers = verdict["blockers"].as_array().unwrap_or_else(|| panic!("{verdict}"));
    blockers.iter().map(|one| json!([one["kind"], one["node"]])).collect()
}

/// Polls the route on `node` until it returns exactly these blockers. It must never pass meanwhile.
fn blocked_by(servers: &Servers, node: u16, query: &str, expected: &Value) -> u16 {
    eventually(|| {
        let (status, verdict) = servers.get(node, &format!("/node/can-stop?{query}"));
        assert!(status != 200 && verdict["safe"] == false, "{verdict}");
        if blockers(&verdict) == *expected { Ok(status) } else { Err(verdict.to_string()) }
    })
}

#[test]
fn a_ready_node_with_a_backlog_blocks_the_next_restart() {
    let mut servers = with_backlog(60 * RECORD_BYTES, 1);
    assert_eq!(servers.get(1, "/readyz").0, 200);
    let catching_up = json!([["catching_up", 1]]);
    assert_eq!(blocked_by(&servers, 2, "wait_ms=100", &catching_up), 503);
    assert_eq!(blocked_by(&servers, 3, "after=1", &catching_up), 503);
    let (code, output, _) = servers.ottla(3, "node can-stop 2 --accept-downtime");
    assert!(code == 1 && output.contains("partitions: orders-"), "{code}: {output}");
    let (code, output, error) = servers.ottla(3, "node can-stop 2 --wait 200ms --output json");
    assert!(code == 3 && output.contains("catching_up"), "{code}: {output}{error}");
    assert_eq!(servers.get(2, "/node/can-stop?node=1&wait_ms=60000").0, 200);

    throttle(&servers, 20 * RECORD_BYTES);
    restart_and_watch(&mut servers);
}

#[test]
fn without_a_quorum_a_running_node_serves_clients_but_a_restarted_one_does_not() {
    let mut servers = Servers::running();
    servers.must(1, "topic create orders --partitions 1");
    servers.kill(2);
    servers.kill(3);
    eventually(|| match (servers.get(1, "/readyz"), servers.get(1, "/servingz")) {
        ((503, ready), (200, _)) if ready.to_string().contains("voters") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    assert!(servers.must(1, "topic list").contains("orders"));

    servers.kill(1);
    servers.start(1);
    eventually(|| match servers.get(1, "/servingz") {
        (200, body) => panic!("{body}"),
        (_, body) if body.to_string().contains("voters") => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

#[test]
fn a_killed_node_blocks_while_the_metadata_shows_it_in_sync() {
    let mut servers = Servers::running();
    servers.must(1, "topic create orders --partitions 1");
    servers.must(1, "node can-stop 1 --wait 1m");
    servers.kill(3);
    assert_eq!(blocked_by(&servers, 1, "", &json!([["unresponsive", 3]])), 503);
    let described: Value =
        serde_json::from_str(&servers.must(1, "topic describe orders --output json")).unwrap();
    assert_eq!(described[0]["partitions"][0]["isr"].as_array().unwrap().len(), 3);

    // Node 1 keeps that metadata, and cannot confirm it.
    servers.kill(2);
    assert_eq!(blocked_by(&servers, 1, "node=3", &json!([["no_quorum", null]])), 503);
}

#[test]
fn a_permanent_blocker_ends_the_wait_unless_it_is_accepted() {
    let mut servers = Servers::running();
    servers.must(1, "topic create single --partitions 3 --replication-factor 1");
    let (code, output, error) = servers.ottla(1, "node can-stop 2 --wait 1d");
    assert!(code == 1 && output.contains("only replica"), "{code}: {output}{error}");
    assert_eq!(blocked_by(&servers, 1, "wait_ms=600000", &json!([["only_replica", 1]])), 409);
    let output = servers.must(1, "node can-stop 2 --wait 1m --accept-downtime");
    assert!(output.starts_with("accepted: ") && output.ends_with("can stop.\n"), "{output}");

    servers.stop(2);
    blocked_by(&servers, 1, "accept_downtime=true", &json!([["voter_down", 2]]));

    assert_eq!(servers.ottla(1, "node can-stop 9 --wait 1d").0, 1);
    for (query, status) in [
        ("node=9", 404),
        ("nodes=2", 400),
        ("node=-1", 400),
        ("node=1&after=2", 400),
        ("wait_ms=600001", 400),
    ] {
        let (actual, body) = servers.get(1, &format!("/node/can-stop?{query}"));
        assert!(actual == status && body["error"].is_string(), "{query}: {actual} {body}");
    }
}

#[test]
fn the_log_names_a_client_with_an_unsupported_version() {
    let servers = Servers::running();
    // ListOffsets 0, with the correlation id 1.
    let request = b"\0\0\0\x10\0\x02\0\0\0\0\0\x01\0\x06burrow";
    for _ in 0..3 {
        let mut stream = TcpStream::connect(("127.0.0.1", servers.ports.kafka)).unwrap();
        stream.write_all(request).unwrap();
        assert_eq!(stream.read(&mut [0]).unwrap(), 0);
    }
    let lines = eventually(|| {
        let log = std::fs::read_to_string(servers.path(1, "log")).unwrap();
        let lines: Vec<_> =
            log.lines().filter(|it| it.contains("burrow")).map(String::from).collect();
        if lines.is_empty() { Err(log) } else { Ok(lines) }
    });
    assert!(lines.len() == 1 && lines[0].contains("ListOffsets"), "{lines:?}");
}

mod long {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_rolling_restart_with_a_backlog_of_300_mb_keeps_min_insync_replicas() {
        // 200 Mbit/s.
        let mut servers = with_backlog(300_000_000, 25_000_000);
        restart_and_watch(&mut servers);
    }
}
