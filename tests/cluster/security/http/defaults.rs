//! Who can get in, and what one lost disk costs, if a setting is missing.

use std::path::Path;

use kafka_protocol::messages::MetadataRequest;
use ottla_core::{
    base::host_port,
    config::{NodeConfig, SecurityProtocol, Sources},
};
use tempfile::TempDir;
use tokio::net::TcpStream;

use super::{
    ANONYMOUS_SUPERUSER, AUTHORIZER, ROUTES, Server, Settings, assert_error, client, ottla, run,
    send,
};
use crate::{
    common::{
        DEFAULT_REPLICATION, TestCluster, call, eventually,
        secure::{PLAIN_USERS, TestCa},
    },
    replicas::defaults::{create_unstated, described_min_isr, three_in_sync},
    topics::write,
};

/// Stands for another machine's view: a listener on 127.0.0.1 does not serve this address.
const OTHER_ADDRESS: &str = "127.0.0.2";

/// Loads a file of `config/` with variables, as `ottla server` does.
fn shipped(file: Option<&str>, variables: Settings<'_>, secret: &Path) -> NodeConfig {
    let mut overrides = vec![("node.id".to_owned(), "1".to_owned())];
    if file == Some("cluster.toml") || variables.iter().any(|(name, _)| name.contains("SECRET")) {
        overrides.push(("ottla.cluster.secret.file".to_owned(), secret.display().to_string()));
    }
    let sources = Sources {
        file: file.map(|file| Path::new(env!("CARGO_MANIFEST_DIR")).join("config").join(file)),
        variables: variables.iter().map(|&(name, value)| (name.into(), value.into())).collect(),
        overrides,
        ..Sources::default()
    };
    sources.load().unwrap_or_else(|error| panic!("{file:?}: {error}")).config
}

fn compose_variables() -> Vec<(&'static str, &'static str)> {
    let lines = include_str!("../../../../config/docker/compose.yaml").lines();
    let pairs = lines.filter_map(|line| line.trim().split_once(": "));
    pairs.filter(|(name, _)| name.starts_with("OTTLA_")).collect()
}

/// No configuration that can form a cluster weakens the defaults, so one cluster stands for all.
#[tokio::test(flavor = "multi_thread")]
async fn one_lost_disk_of_three_costs_no_record_with_a_shipped_configuration() {
    let secrets = TempDir::new().unwrap();
    run(ottla(secrets.path()).args(["cert", "secret", "--file", "secret"])).await;
    let compose = compose_variables();
    let cases: [(Option<&str>, Settings<'_>); 5] = [
        (None, &[]),
        (Some("ottla.toml"), &[]),
        (Some("systemd/ottla.toml"), &[]),
        (Some("cluster.toml"), &[]),
        (Some("docker/server.properties"), &compose),
    ];
    let chart = include_str!("../../../../config/helm/ottla/templates/_config.tpl");
    for (file, variables) in cases {
        let config = shipped(file, variables, &secrets.path().join("secret"));
        for &(key, _) in DEFAULT_REPLICATION {
            let is_default = |value: &String| key.starts_with("offsets.") && value == "3";
            assert!(config.settings.get(key).is_none_or(is_default), "{file:?} {key}");
            assert!(!chart.contains(key), "{key}");
        }
    }

    let mut nodes = TestCluster::new(3).three(DEFAULT_REPLICATION).await;
    for node in &nodes {
        let has_all = || (node.node.context().image().brokers().count() == 3).then_some(());
        eventually("three brokers are registered", has_all).await;
    }
    create_unstated(&nodes[0]).await;
    let leader = three_in_sync(&nodes).await;
    assert_eq!(described_min_isr(&nodes[0]).await, "2");

    // The leader's disk never returns.
    nodes.remove(leader as usize - 1).stop().await;
    write(&nodes[0].shared_client, "t", 10, 100).await;
    assert_eq!(nodes[0].consume("t").await.len(), 20);
}

/// The chart and the image's scripts are covered in `tests/kubernetes` and `tests/package`.
#[tokio::test]
async fn a_shipped_configuration_opens_only_the_addresses_that_it_states() {
    let secrets = TempDir::new().unwrap();
    run(ottla(secrets.path()).args(["cert", "secret", "--file", "secret"])).await;
    let compose = compose_variables();
    let advertised = [("OTTLA_ADVERTISED_LISTENERS", "PLAINTEXT://localhost:9092")];
    // Whether other machines get in by the client listeners, and by the operator API.
    let cases: [(Option<&str>, Settings<'_>, [bool; 2]); 8] = [
        (None, &[], [false, false]),
        (Some("ottla.toml"), &[], [false, false]),
        (Some("systemd/ottla.toml"), &[], [false, false]),
        (None, &advertised, [true, false]),
        (Some("cluster.toml"), &[], [true, false]),
        (Some("docker/server.properties"), &compose, [true, false]),
        (Some("docker/stock.properties"), &[], [true, false]),
        (Some("docker/single-node.properties"), &advertised, [true, true]),
    ];
    for (file, variables, [kafka_is_open, http_is_open]) in cases {
        let config = shipped(file, variables, &secrets.path().join("secret"));
        assert!(config.registry_listener().is_none() && config.authorizer().is_none(), "{file:?}");
        let host = &config.listeners[0].host;
        let mut listeners = config.listeners.iter();
        assert!(listeners.all(|it| it.host == *host && it.protocol == SecurityProtocol::Plaintext));

        // The same hosts, on free ports.
        let kafka = format!("PLAINTEXT://{}", host_port(host, 0));
        let http = host_port(&config.http_listener.as_ref().unwrap().host, 0);
        let settings = [
            ("listeners", &*kafka),
            ("advertised.listeners", "PLAINTEXT://127.0.0.1:0"),
            ("ottla.http.listener", &*http),
        ];
        let directory = TempDir::new().unwrap();
        let mut server = Server::start(directory.path(), 1, &settings).await;
        let port = |address: &str| address.rsplit(':').next().unwrap().parse::<u16>().unwrap();
        let http_port = port(&server.url);
        server.url = format!("http://127.0.0.1:{http_port}");
        server.bootstrap(None).await;

        let stream = TcpStream::connect((OTHER_ADDRESS, port(&server.kafka))).await;
        assert_eq!(stream.is_ok(), kafka_is_open, "{file:?}");
        if let Ok(mut stream) = stream {
            assert_eq!(call(&mut stream, &MetadataRequest::default(), 1).await.brokers.len(), 1);
        }
        server.url = format!("http://{OTHER_ADDRESS}:{http_port}");
        for (route, body, _, status) in ROUTES {
            let response = server.request(route, body).send().await.ok();
            let found = response.map(|response| response.status().as_u16());
            assert_eq!(found, http_is_open.then_some(status), "{file:?} {route}");
        }
        // Even there, the console shows no record without a login.
        let console = server.request("GET /console/", "").send().await.ok();
        assert!(console.is_none_or(|response| response.status() == 404), "{file:?}");
    }
}

#[tokio::test]
async fn anonymous_requests_on_loopback_need_one_of_the_nodes_names() {
    let common = [
        ("ottla.registry.enabled", "true"),
        ("ottla.registry.listener", "127.0.0.1:0"),
        ("ottla.console.allowed.hosts", "proxy.test"),
    ];
    let policies: [Settings<'_>; 2] = [&[], &[AUTHORIZER, ANONYMOUS_SUPERUSER]];
    for policy in policies {
        let directory = TempDir::new().unwrap();
        let mut server = Server::start(directory.path(), 1, &[policy, &common].concat()).await;
        server.bootstrap(None).await;
        for (route, body, _, status) in ROUTES {
            let with_host = |host: &str| send(server.request(route, body).header("host", host));
            assert_error(with_host("rebound.test").await, 403, "ottla.console.allowed.hosts");
            for host in ["localhost:1", "PROXY.test", "[::1]:1"] {
                assert_eq!(with_host(host).await.0, status, "{route} {host}");
            }
        }
        let health = server.request("GET /healthz", "").header("host", "rebound.test");
        assert_eq!(send(health).await.0, 200);

        let line = server.logged(r#""service":"registry""#).await;
        line.get("fields").unwrap_or(&line)["url"].as_str().unwrap().clone_into(&mut server.url);
        for route in ["GET /subjects", "GET /v3/clusters"] {
            let (status, body) =
                send(server.request(route, "").header("host", "rebound.test")).await;
            assert!(status == 403 && body.contains("rebound.test"), "{route}: {status} {body}");
            let (status, body) = send(server.request(route, "").header("host", "proxy.test")).await;
            assert_ne!(status, 403, "{route}: {body}");
        }
    }
}

#[tokio::test]
async fn http_requires_a_certificate_and_a_password_if_the_kafka_listener_does() {
    // The results of a password alone, a certificate alone, and both.
    for (client_auth, expected) in [
        (None, [401, 401, 401]),
        (Some("requested"), [401, 401, 200]),
        (Some("none"), [200, 401, 200]),
    ] {
        let ca = TestCa::new();
        let (key_store, trust_store) = (ca.key_store("server"), ca.trust_store());
        let mut settings = vec![
            ("listeners", "SASL_SSL://127.0.0.1:0"),
            ("listener.name.sasl_ssl.plain.sasl.jaas.config", PLAIN_USERS),
            ("listener.name.sasl_ssl.ssl.client.auth", "required"),
            ("ssl.keystore.location", &*key_store),
            ("ssl.truststore.location", &*trust_store),
            ("ottla.http.tls.enable", "true"),
        ];
        settings.extend(client_auth.map(|it| ("listener.name.ottla_http.ssl.client.auth", it)));
        let mut server = Server::start(ca.directory(), 1, &settings).await;
        server.url = server.url.replace("http:", "https:");

        server.client = client(&ca, None);
        let password = server.call(Some("alice"), "GET /loglevel", "").await;
        assert_eq!(password.1.contains("requires a client certificate"), password.0 == 401);
        server.client = client(&ca, Some(&ca.key_store("alice")));
        let certificate = server.call(None, "GET /loglevel", "").await;
        let both = server.call(Some("alice"), "GET /loglevel", "").await;
        assert_eq!([password.0, certificate.0, both.0], expected, "{client_auth:?}");
    }
}
