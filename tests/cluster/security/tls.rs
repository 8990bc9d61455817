//! TLS listeners: data transfer, client certificates, failed handshakes and reloads.

use std::{fs, io, net::SocketAddr};

use kafka_protocol::messages::{
    fetch_request::{FetchPartition, FetchTopic},
    incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig},
    produce_request::{PartitionProduceData, TopicProduceData},
    *,
};
use ottla_client::Stream;
use ottla_core::{
    base::NodeId,
    protocol::{
        ResponseError,
        batch::{BatchBuilder, BatchOptions, NewRecord},
    },
    tls::{CertificateInfo, client_config},
};
use ottla_metadata::{ConfigResource, Release};
use rcgen::date_time_ymd;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use super::requests::{AUTHORIZER, all_acls, text};
use crate::common::{
    LONG, Machine, TestCluster, TestNode, call, eventually, frame, receive,
    secure::{PLAIN_USERS, TestCa, plain_login},
    serve_with,
};

const KEY_STORE: &str = "ssl.keystore.location";
const TRUST_STORE: &str = "ssl.truststore.location";
const MAP: &str = "listener.security.protocol.map";
/// The harness always names a node's first listener `PLAINTEXT`.
const FIRST_IS_SSL: (&str, &str) = (MAP, "PLAINTEXT:SSL,SECOND:SSL");
const TWO_LISTENERS: (&str, &str) = ("listeners", "PLAINTEXT://127.0.0.1:0,SECOND://127.0.0.1:0");
const VERSIONS: [&str; 2] = ["TLSv1.2", "TLSv1.3"];

async fn connect(
    address: SocketAddr,
    ca: &TestCa,
    settings: &[(&str, &str)],
) -> io::Result<TlsStream<TcpStream>> {
    let trust_store = ca.trust_store();
    let properties = [&[(TRUST_STORE, trust_store.as_str())], settings].concat();
    let connector = TlsConnector::from(client_config(&properties.into_iter().collect()).unwrap());
    let stream = TcpStream::connect(address).await?;
    timeout(LONG, connector.connect(address.ip().into(), stream)).await.unwrap()
}

/// The error that ends a connection. With TLS 1.3 it arrives only after the first request.
async fn rejection(address: SocketAddr, ca: &TestCa, settings: &[(&str, &str)]) -> String {
    let attempt = async {
        let mut stream = connect(address, ca, settings).await?;
        stream.write_all(&frame(&ApiVersionsRequest::default(), 0)).await?;
        stream.read_u32().await
    };
    timeout(LONG, attempt).await.unwrap().unwrap_err().to_string()
}

/// The expiry of the certificate that a listener presents, in Unix seconds.
async fn presented_expiry(address: SocketAddr, ca: &TestCa) -> f64 {
    let stream = connect(address, ca, &[]).await.unwrap();
    let certificate = &stream.get_ref().1.peer_certificates().unwrap()[0];
    (CertificateInfo::parse(certificate).unwrap().not_after_ms / 1000) as f64
}

/// Writes a broker's key store. Returns its path and its expiry in Unix seconds.
fn expiring_in(ca: &TestCa, name: &str, year: i32) -> (String, f64) {
    let not_after = date_time_ymd(year, 1, 1);
    let path = ca.key_store_with(name, |params| params.not_after = not_after);
    (path, not_after.unix_timestamp() as f64)
}

async fn is_superuser(stream: &mut impl Stream) -> bool {
    call(stream, &all_acls(), 3).await.error_code == 0
}

/// Sets keys of broker 1, or returns the error message.
async fn alter(stream: &mut impl Stream, settings: &[(&str, &str)]) -> Result<(), String> {
    let configs = settings.iter().map(|(key, value)| {
        AlterableConfig::default().with_name(text(key)).with_value(Some(text(value)))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(4)
        .with_resource_name(text("1"))
        .with_configs(configs.collect());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let result = call(stream, &request, 1).await.responses.remove(0);
    if result.error_code == 0 {
        return Ok(());
    }
    assert_eq!(result.error_code, ResponseError::InvalidRequest.code());
    Err(result.error_message.unwrap().to_string())
}

async fn second_listener(node: &TestNode) -> SocketAddr {
    eventually("the second listener is registered", || {
        let image = node.node.context().image();
        let port = image.broker(NodeId(1))?.endpoint("SECOND")?.port;
        Some(SocketAddr::new(node.address.ip(), port.try_into().unwrap()))
    })
    .await
}

async fn counts(node: &TestNode, metric: &str, value: f64) {
    eventually(metric, || (node.metric(metric) == Some(value)).then_some(())).await;
}

fn failures(reason: &str) -> String {
    format!("ottla_tls_handshake_failures_total{{listener=\"PLAINTEXT\",reason=\"{reason}\"}}")
}

fn expiry(listener: &str) -> String {
    format!("ottla_tls_certificate_expiry_timestamp_seconds{{listener=\"{listener}\"}}")
}

#[tokio::test]
async fn a_listener_added_at_run_time_carries_large_requests_and_responses() {
    let ca = TestCa::new();
    let node = serve_with(&[(MAP, "PLAINTEXT:PLAINTEXT,SECOND:SSL")]).await;
    node.create_topic("t").await;
    let admin = &mut node.connect().await;
    let error = alter(admin, &[TWO_LISTENERS]).await.unwrap_err();
    assert!(error.contains("SECOND") && error.contains(KEY_STORE), "{error}");
    let key_store = ca.key_store("broker");
    let settings = [TWO_LISTENERS, ("listener.name.second.ssl.keystore.location", &key_store)];
    alter(admin, &settings).await.unwrap();
    let address = second_listener(&node).await;

    let value: Vec<u8> = (0..=250).cycle().take(700_001).collect();
    let mut batch = BatchBuilder::new(BatchOptions::default());
    batch.push(&NewRecord { timestamp_ms: 1, value: Some(&value), ..NewRecord::default() });
    let batch = batch.build().unwrap().bytes().clone();
    let data =
        TopicProduceData::default().with_name(TopicName(text("t"))).with_partition_data(vec![
            PartitionProduceData::default().with_records(Some(batch.clone())),
        ]);
    let produce =
        ProduceRequest::default().with_acks(-1).with_timeout_ms(60_000).with_topic_data(vec![data]);
    for version in VERSIONS {
        let stream =
            &mut connect(address, &ca, &[("ssl.enabled.protocols", version)]).await.unwrap();
        let produced = call(stream, &produce, 9).await;
        let produced = &produced.responses[0].partition_responses[0];
        assert_eq!(produced.error_code, 0);
        let partition = FetchPartition::default()
            .with_fetch_offset(produced.base_offset)
            .with_partition_max_bytes(1 << 20);
        let topic =
            FetchTopic::default().with_topic(TopicName(text("t"))).with_partitions(vec![partition]);
        let fetched = call(stream, &FetchRequest::default().with_topics(vec![topic]), 12).await;
        let records = fetched.responses[0].partitions[0].records.as_ref().unwrap();
        // The broker sets the offset and the leader epoch in the first 16 bytes.
        assert!(records[16..] == batch[16..], "{version}");
    }

    // Removing the listener ends its sessions with close_notify, and removes its metric.
    let mut open = connect(address, &ca, &[]).await.unwrap();
    call(&mut open, &ApiVersionsRequest::default(), 0).await;
    assert!(node.metric(&expiry("SECOND")).is_some());
    alter(admin, &[("listeners", "PLAINTEXT://127.0.0.1:0")]).await.unwrap();
    assert_eq!(open.read(&mut [0]).await.unwrap(), 0);
    assert_eq!(node.metric(&expiry("SECOND")), None);
    node.stop().await;
}

#[tokio::test]
async fn a_client_certificate_names_the_principal_or_gets_an_alert() {
    let (ca, foreign) = (TestCa::new(), TestCa::new());
    let (key_store, trust_store) = (ca.key_store("broker"), ca.trust_store());
    let node = serve_with(&[
        FIRST_IS_SSL,
        AUTHORIZER[0],
        ("super.users", "User:admin"),
        (KEY_STORE, &key_store),
        (TRUST_STORE, &trust_store),
        ("ssl.client.auth", "required"),
        ("ssl.principal.mapping.rules", "RULE:^CN=(A.*)$/$1/L"),
    ])
    .await;
    let (admin, alice) = (ca.key_store("Admin"), ca.key_store("Alice"));
    let (forged, unmapped) = (foreign.key_store("Admin"), ca.key_store("Bob"));
    let (expired, _) = expiring_in(&ca, "Ancient", 2001);
    for version in VERSIONS {
        let with = |key_store| [(KEY_STORE, key_store), ("ssl.enabled.protocols", version)];
        for (key_store, expected) in [(&admin, true), (&alice, false)] {
            let stream = &mut connect(node.address, &ca, &with(key_store.as_str())).await.unwrap();
            assert_eq!(is_superuser(stream).await, expected);
        }
        for (key_store, expected) in [
            ("", "CertificateRequired"),
            (forged.as_str(), "UnknownCA"),
            (expired.as_str(), "CertificateExpired"),
            (unmapped.as_str(), "end of file"),
        ] {
            let error = rejection(node.address, &ca, &with(key_store)).await;
            assert!(error.contains(expected), "{version} {expected}: {error}");
        }
    }
    counts(&node, &failures("client_certificate"), 6.0).await;
    counts(&node, &failures("principal"), 2.0).await;

    let stream = &mut connect(node.address, &ca, &[(KEY_STORE, &admin)]).await.unwrap();
    alter(stream, &[("listener.name.plaintext.ssl.client.auth", "requested")]).await.unwrap();
    assert!(!is_superuser(&mut connect(node.address, &ca, &[]).await.unwrap()).await);
    let stream = &mut connect(node.address, &ca, &[(KEY_STORE, &admin)]).await.unwrap();
    assert!(is_superuser(stream).await);
    assert!(rejection(node.address, &ca, &[(KEY_STORE, &forged)]).await.contains("UnknownCA"));
    node.stop().await;
}

#[tokio::test]
async fn sasl_ssl_needs_its_own_client_auth_setting_and_takes_the_principal_from_sasl() {
    let ca = TestCa::new();
    let (key_store, trust_store) = (ca.key_store("broker"), ca.trust_store());
    let node = serve_with(&[
        (MAP, "PLAINTEXT:SASL_SSL,CONTROLLER:SASL_SSL"),
        ("listeners", "PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0"),
        ("security.inter.broker.protocol", "SASL_SSL"),
        ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
        ("sasl.enabled.mechanisms", "PLAIN"),
        ("listener.name.plaintext.plain.sasl.jaas.config", PLAIN_USERS),
        AUTHORIZER[0],
        ("super.users", "User:admin;User:CN=admin"),
        (KEY_STORE, &key_store),
        (TRUST_STORE, &trust_store),
        ("ssl.client.auth", "required"),
    ])
    .await;
    let stream = &mut connect(node.address, &ca, &[]).await.unwrap();
    assert_eq!(plain_login(stream, "admin", "admin-secret").await.error_code, 0);
    let jaas = ("listener.name.plaintext.plain.sasl.jaas.config", "top-secret");
    let error = alter(stream, &[jaas]).await.unwrap_err();
    assert!(error.contains("sasl.jaas.config") && !error.contains(jaas.1), "{error}");
    alter(stream, &[("listener.name.plaintext.ssl.client.auth", "required")]).await.unwrap();
    assert!(rejection(node.address, &ca, &[]).await.contains("CertificateRequired"));

    let certificate = ca.key_store("admin");
    let stream = &mut connect(node.address, &ca, &[(KEY_STORE, &certificate)]).await.unwrap();
    assert_eq!(plain_login(stream, "alice", "alice-secret").await.error_code, 0);
    assert!(!is_superuser(stream).await);
    let stream = &mut connect(node.address, &ca, &[(KEY_STORE, &certificate)]).await.unwrap();
    stream.write_all(&frame(&all_acls(), 3)).await.unwrap();
    assert_eq!(receive(stream).await, None);
    node.stop().await;
}

#[tokio::test]
async fn a_failed_handshake_is_counted_by_its_reason() {
    let ca = TestCa::new();
    let key_store = ca.key_store("broker");
    let settings = [FIRST_IS_SSL, (KEY_STORE, &key_store), ("ssl.enabled.protocols", "TLSv1.3")];
    let node = serve_with(&settings).await;
    // A health check, which is not counted.
    drop(node.connect().await);

    let (mut plaintext, mut received) = (node.connect().await, Vec::new());
    plaintext.write_all(&frame(&ApiVersionsRequest::default(), 0)).await.unwrap();
    assert_eq!(plaintext.read_to_end(&mut received).await.unwrap(), 0);
    assert!(rejection(node.address, &TestCa::new(), &[]).await.contains("UnknownIssuer"));
    let old = rejection(node.address, &ca, &[("ssl.enabled.protocols", "TLSv1.2")]).await;
    assert!(old.contains("ProtocolVersion"), "{old}");
    node.connect().await.write_all(&[0x16, 3, 1]).await.unwrap();
    for reason in ["plaintext", "rejected_by_client", "protocol", "disconnected"] {
        counts(&node, &failures(reason), 1.0).await;
    }
    assert_eq!(node.registry.counter_total("ottla_tls_handshake_failures_total"), 4);
    node.stop().await;
}

#[tokio::test]
async fn a_stalled_handshake_is_closed_at_its_deadline() {
    let ca = TestCa::new();
    let key_store = ca.key_store("broker");
    let deadline = ("ottla.authentication.timeout.ms", "50");
    let node = serve_with(&[FIRST_IS_SSL, (KEY_STORE, &key_store), deadline]).await;
    let (mut silent, mut partial) = (node.connect().await, node.connect().await);
    partial.write_all(&[0x16, 3, 1, 0x10, 0]).await.unwrap();
    assert_eq!((receive(&mut silent).await, receive(&mut partial).await), (None, None));
    counts(&node, &failures("timeout"), 2.0).await;
    node.stop().await;
}

#[tokio::test]
async fn a_changed_file_is_reloaded_unless_it_is_bad() {
    let ca = TestCa::new();
    let (first, old_expiry) = expiring_in(&ca, "first", 2100);
    let (second, _) = expiring_in(&ca, "second", 2100);
    let own = ("listener.name.second.ssl.keystore.location", second.as_str());
    let node = serve_with(&[FIRST_IS_SSL, (KEY_STORE, &first), own]).await;
    let open = &mut connect(node.address, &ca, &[]).await.unwrap();
    alter(open, &[TWO_LISTENERS]).await.unwrap();
    assert_eq!(node.metric(&expiry("PLAINTEXT")), Some(old_expiry));

    let (_, new_expiry) = expiring_in(&ca, "first", 2101);
    fs::write(&second, "truncated").unwrap();
    counts(&node, &expiry("PLAINTEXT"), new_expiry).await;
    counts(&node, "ottla_tls_reloads_total{listener=\"SECOND\",result=\"failure\"}", 1.0).await;
    let address = second_listener(&node).await;
    assert_eq!(presented_expiry(node.address, &ca).await, new_expiry);
    assert_eq!(presented_expiry(address, &ca).await, old_expiry);

    // As in Kafka, setting a key to its current value reloads the file immediately.
    assert!(alter(open, &[own]).await.unwrap_err().contains("neither valid PEM"));
    for year in [2102, 2103] {
        let (_, expiry) = expiring_in(&ca, "second", year);
        alter(open, &[own]).await.unwrap();
        assert_eq!(presented_expiry(address, &ca).await, expiry);
    }
    node.stop().await;
}

#[tokio::test]
async fn a_dynamic_key_store_is_validated_and_hidden_and_survives_a_restart() {
    let (ca, machine) = (TestCa::new(), Machine::default());
    let original = ca.directory().join("original.pem");
    fs::rename(ca.key_store("broker"), &original).unwrap();
    let settings = [FIRST_IS_SSL, (KEY_STORE, original.to_str().unwrap())];
    let node = TestCluster::standalone(&machine, &settings).await;
    let admin = &mut connect(node.address, &ca, &[]).await.unwrap();
    let location = "listener.name.plaintext.ssl.keystore.location";
    let password = ("listener.name.plaintext.ssl.key.password", "top-secret");
    for (path, cause) in [
        ("/missing.pem".to_owned(), "cannot read"),
        (ca.key_store("other"), "ssl.allow.dn.changes"),
        (
            ca.key_store_with("broker", |params| params.subject_alt_names.truncate(1)),
            "IP:127.0.0.1",
        ),
    ] {
        let error = alter(admin, &[(location, &path), password]).await.unwrap_err();
        assert!(error.contains(cause) && !error.contains(password.1), "{error}");
    }
    assert_eq!(node.node.context().image().config(&ConfigResource::broker(NodeId(1))), None);

    let (renewed, new_expiry) = expiring_in(&ca, "broker", 2101);
    alter(admin, &[(location, &renewed), password]).await.unwrap();
    assert_eq!(presented_expiry(node.address, &ca).await, new_expiry);
    let broker = describe_configs_request::DescribeConfigsResource::default()
        .with_resource_type(4)
        .with_resource_name(text("1"))
        .with_configuration_keys(None);
    let request =
        DescribeConfigsRequest::default().with_resources(vec![broker]).with_include_synonyms(true);
    let described = format!("{:?}", call(admin, &request, 4).await);
    assert!(described.contains(password.0) && !described.contains(password.1));
    node.stop().await;

    let node = TestCluster::standalone(&machine, &settings).await;
    assert_eq!(presented_expiry(node.address, &ca).await, new_expiry);
    node.stop().await;

    fs::remove_file(&renewed).unwrap();
    let error = TestCluster::try_standalone(Release::THIS, &machine, &settings).await.err();
    assert!(format!("{error:?}").contains(&renewed), "{error:?}");
}

#[tokio::test]
async fn a_node_does_not_fall_back_to_plaintext_if_its_dynamic_tls_listener_fails() {
    let (ca, machine) = (TestCa::new(), Machine::default());
    let key_store = ca.key_store("broker");
    let settings = [(MAP, "PLAINTEXT:PLAINTEXT,SECOND:SSL")];
    let node = TestCluster::standalone(&machine, &settings).await;
    let only_tls = [("listeners", "SECOND://127.0.0.1:0"), (KEY_STORE, &key_store)];
    alter(&mut node.connect().await, &only_tls).await.unwrap();
    node.stop().await;

    fs::remove_file(&key_store).unwrap();
    let error = TestCluster::try_standalone(Release::THIS, &machine, &settings).await.err();
    assert!(format!("{error:?}").contains(&key_store), "{error:?}");
}
