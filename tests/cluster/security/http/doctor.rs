//! `ottla doctor` against a real process: its certificates, file limit and UDP buffers.

use std::{fs, time::Duration};

use ottla_core::base::{Clock as _, SystemClock};
use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, prlimit};

use super::{AUTHORIZER, JAAS, Server, client, ottla, run};
use crate::{
    common::secure::{PLAIN_USERS, TestCa},
    doctor::{assert_mentions, finds},
};

#[tokio::test]
async fn the_doctor_reports_the_host_of_a_process() {
    let ca = TestCa::new();
    for command in ["cert ca --dir pki --days 5", "cert node --ca pki --node 1 --days 3"] {
        run(ottla(ca.directory()).args(command.split(' '))).await;
    }
    let in_two_days = Duration::from_millis(SystemClock.wall_ms().unsigned_abs() + 2 * 86_400_000);
    let key_store = ca.key_store_with("server", |certificate| {
        certificate.not_after = rcgen::date_time_ymd(1970, 1, 1) + in_two_days;
    });
    let settings = [
        ("listeners", "PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0,SSL://127.0.0.1:0"),
        (JAAS, PLAIN_USERS),
        AUTHORIZER,
        ("super.users", "User:admin;User:ANONYMOUS"),
        ("ssl.keystore.location", &*key_store),
        ("ottla.http.tls.enable", "true"),
        ("ottla.cluster.tls.ca", "pki/node-1/ca.crt"),
        ("ottla.cluster.tls.cert", "pki/node-1/node.crt"),
        ("ottla.cluster.tls.key", "pki/node-1/node.key"),
    ];
    let mut server = Server::start(ca.directory(), 1, &settings).await;
    server.url = server.url.replace("http:", "https:");
    server.client = client(&ca, None);
    server.bootstrap(Some("admin")).await;
    let address = server.kafka.parse().unwrap();

    let expiring = ["certificate-expiring node 1"; 4];
    let report = finds(address, "--only certificates", 4, &expiring).await;
    for certificate in ["the node certificate", "CA certificate", "listener SSL", "operator API"] {
        assert_mentions(&report["findings"], certificate);
    }

    let pid = Pid::from_raw(server.process.id().unwrap().try_into().unwrap()).unwrap();
    let files = [&*key_store, "pki/node-1/node.crt"].map(|name| ca.directory().join(name));
    let intact = files.each_ref().map(|path| fs::read(path).unwrap());
    let options = "--only certificates";
    for path in &files {
        fs::write(path, "truncated").unwrap();
    }
    kill_process(pid, Signal::HUP).unwrap();
    let rejected = ["certificate-rejected node 1"; 3];
    let report = finds(address, options, 4, &[&rejected[..], &expiring[..]].concat()).await;
    for listener in ["cluster listener", "listener SSL", "operator API"] {
        assert_mentions(&report["findings"], &format!("{listener} rejected"));
    }
    for (path, bytes) in files.iter().zip(intact) {
        fs::write(path, bytes).unwrap();
    }
    kill_process(pid, Signal::HUP).unwrap();
    finds(address, options, 4, &expiring).await;

    let limit = Rlimit { current: Some(1_000), maximum: Some(1_000) };
    prlimit(Some(pid), Resource::Nofile, limit).unwrap();
    let report = finds(address, "--only files", 4, &["file-limit-low node 1"]).await;
    assert_mentions(&report["findings"], "limit is 1000");

    // A test cannot change the kernel's limits, so it expects what the granted sizes imply.
    let (_, metrics) = server.call(Some("admin"), "GET /metrics", "").await;
    let is_small = |direction: &str| {
        let series = format!("ottla_cluster_udp_buffer_bytes{{direction=\"{direction}\"}} ");
        let bytes = metrics.lines().find_map(|line| line.strip_prefix(series.as_str())).unwrap();
        bytes.parse::<u64>().unwrap() < (4 << 20)
    };
    let buffers = [("receive", "rmem_max"), ("send", "wmem_max")];
    match buffers.into_iter().find(|&(direction, _)| is_small(direction)) {
        Some((_, sysctl)) => {
            let report = finds(address, "--only udp", 4, &["udp-buffers-small node 1"]).await;
            assert_mentions(&report["findings"], sysctl);
        }
        None => drop(finds(address, "--only udp", 0, &[]).await),
    }
}
