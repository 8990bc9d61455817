//! A setting takes effect, is rejected or is reported: in the file, at run time and on the command
//! line.

use std::{fs, net::SocketAddr, path::Path, process::Stdio};

use kafka_protocol::{
    ResponseError,
    messages::{
        ApiVersionsRequest, IncrementalAlterConfigsRequest, MetadataRequest,
        incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig},
    },
};
use ottla_client::{ConfigChange, NewTopic, Resource};
use ottla_core::{
    base::NodeId,
    config::{
        BrokerConfig, Definition, NodeConfig, Scope, TopicConfig, UpdateMode, broker_synonyms,
        definition,
    },
};
use ottla_metadata::{ConfigResource, Release};
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    net::TcpStream,
    process::Command,
    time::timeout,
};

use crate::common::{LONG, Machine, TestCluster, TestNode, call, eventually, receive};

const MAP: (&str, &str) =
    ("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,EXTRA:PLAINTEXT,OTHER:PLAINTEXT");
const FIRST: &str = "PLAINTEXT://127.0.0.1:0";
const INVALID_REQUEST: i16 = ResponseError::InvalidRequest.code();

/// Sets keys on broker resources in one request to `node`. Returns each resource's error.
pub(crate) async fn alter(
    node: &TestNode,
    resources: &[(&str, &[(&str, &str)])],
) -> Vec<(i16, String)> {
    let resources = resources.iter().map(|(name, settings)| {
        let configs = settings.iter().map(|(key, value)| {
            AlterableConfig::default()
                .with_name((*key).to_owned().into())
                .with_value(Some((*value).to_owned().into()))
        });
        AlterConfigsResource::default()
            .with_resource_type(4)
            .with_resource_name((*name).to_owned().into())
            .with_configs(configs.collect())
    });
    let request = IncrementalAlterConfigsRequest::default().with_resources(resources.collect());
    let response = call(&mut node.connect().await, &request, 1).await;
    let results = response.responses.into_iter();
    results.map(|one| (one.error_code, one.error_message.unwrap_or_default().to_string())).collect()
}

/// Gives node 1 its first listener and `second`.
async fn set_second_listener(node: &TestNode, second: &str) -> (i16, String) {
    let listeners = format!("{FIRST},{second}");
    alter(node, &[("1", &[MAP, ("listeners", &listeners)])]).await.remove(0)
}

/// The address of a broker's listener in the metadata of `node`.
fn registered(node: &TestNode, broker: u32, listener: &str) -> Option<SocketAddr> {
    let image = node.node.context().image();
    let endpoint = image.broker(NodeId(broker))?.endpoint(listener)?;
    Some(SocketAddr::new(endpoint.host.parse().unwrap(), endpoint.port.try_into().unwrap()))
}

/// Waits until a listener of node 1 is registered, and checks that it advertises itself to clients.
async fn connect_to(node: &TestNode, listener: &str) -> (SocketAddr, TcpStream) {
    let address = eventually(listener, || registered(node, 1, listener)).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    let metadata = call(&mut stream, &MetadataRequest::default(), 12).await;
    assert_eq!(metadata.brokers[0].port, i32::from(address.port()));
    (address, stream)
}

#[tokio::test(flavor = "multi_thread")]
async fn listeners_are_added_replaced_and_removed_at_run_time_and_survive_a_restart() {
    let machine = Machine::default();
    let node = TestCluster::standalone(&machine, &[]).await;
    let mut untouched = node.connect().await;
    assert_eq!(set_second_listener(&node, "EXTRA://127.0.0.1:0").await, (0, String::new()));
    let (address, mut connection) = connect_to(&node, "EXTRA").await;

    // The replacement needs the port of the listener that it replaces.
    assert_eq!(set_second_listener(&node, &format!("OTHER://{address}")).await.0, 0);
    assert_eq!(receive(&mut connection).await, None);
    assert_eq!(connect_to(&node, "OTHER").await.0, address);
    assert_eq!(registered(&node, 1, "EXTRA"), None);
    assert_eq!(call(&mut untouched, &ApiVersionsRequest::default(), 0).await.error_code, 0);

    assert_eq!(set_second_listener(&node, "EXTRA://127.0.0.1:0").await.0, 0);
    node.stop().await;
    let node = TestCluster::standalone(&machine, &[]).await;
    let (_, mut connection) = connect_to(&node, "EXTRA").await;

    // The response arrives even on the listener that the request removes.
    let delete = AlterableConfig::default().with_name("listeners".into()).with_config_operation(1);
    let resource = AlterConfigsResource::default()
        .with_resource_type(4)
        .with_resource_name("1".into())
        .with_configs(vec![delete]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    assert_eq!(call(&mut connection, &request, 1).await.responses[0].error_code, 0);
    assert_eq!(receive(&mut connection).await, None);
    eventually("EXTRA is unregistered", || registered(&node, 1, "EXTRA").is_none().then_some(()))
        .await;
    node.assert_serves().await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listener_that_cannot_be_served_is_rejected_and_not_stored() {
    let node = TestCluster::standalone(&Machine::default(), &[]).await;
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    for (second, cause) in [
        (&*format!("EXTRA://{}", taken.local_addr().unwrap()), "cannot listen on EXTRA://"),
        (&format!("EXTRA://{}", node.address), "cannot listen on EXTRA://"),
        ("UNMAPPED://127.0.0.1:0", "has no security protocol"),
        ("EXTRA", "is not of the form"),
    ] {
        let (code, message) = set_second_listener(&node, second).await;
        assert!(code == INVALID_REQUEST && message.contains(cause), "{second}: {message}");
    }
    let (code, message) = &alter(&node, &[("1", &[("listeners", "SSL://127.0.0.1:0")])]).await[0];
    assert!(*code == INVALID_REQUEST && message.contains("ssl.keystore.location"), "{message}");
    assert_eq!(node.node.context().image().config(&ConfigResource::broker(NodeId(1))), None);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stored_listener_whose_port_is_taken_does_not_stop_the_start() {
    let machine = Machine::default();
    let node = TestCluster::standalone(&machine, &[]).await;
    assert_eq!(set_second_listener(&node, "EXTRA://127.0.0.1:0").await.0, 0);
    let (address, _) = connect_to(&node, "EXTRA").await;
    assert_eq!(set_second_listener(&node, &format!("EXTRA://{address}")).await.0, 0);
    node.stop().await;

    let taken = std::net::TcpListener::bind(address).unwrap();
    let node = TestCluster::standalone(&machine, &[]).await;
    assert_eq!(registered(&node, 1, "EXTRA"), None);
    drop(taken);
    // Any change to the broker's settings retries immediately.
    node.set(Resource::Broker(1), "message.max.bytes", "2000000").await;
    assert_eq!(connect_to(&node, "EXTRA").await.0, address);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn other_brokers_learn_of_a_new_listener_without_a_new_broker_epoch() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.three(&[("advertised.listeners", FIRST)]).await;
    let epoch = |node: &TestNode| Some(node.node.context().image().broker(NodeId(2))?.epoch);
    let before = eventually("node 1 knows broker 2", || epoch(&nodes[0])).await;
    let both = format!("{FIRST},EXTRA://127.0.0.1:0");
    let change = [MAP, ("listeners", &both), ("advertised.listeners", &both)];

    let (code, message) = &alter(&nodes[0], &[("2", &change)]).await[0];
    assert!(*code == INVALID_REQUEST && message.contains("send the request to that broker"));
    assert_eq!(alter(&nodes[1], &[("2", &change)]).await[0].0, 0);
    for node in &nodes {
        let address = eventually("the new endpoint", || registered(node, 2, "EXTRA")).await;
        TcpStream::connect(address).await.unwrap();
        assert_eq!(epoch(node), Some(before));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listener_that_the_controller_lacks_serves_admin_clients_and_shows_every_node() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.three(&[("advertised.listeners", FIRST)]).await;
    let both = format!("{FIRST},EXTRA://127.0.0.1:0");
    let change = [MAP, ("listeners", &both), ("advertised.listeners", &both)];
    let mut addresses = Vec::new();
    for (id, node) in [(1, &nodes[0]), (2, &nodes[1])] {
        assert_eq!(alter(node, &[(id.to_string().as_str(), &change)]).await[0].0, 0);
        addresses.push(eventually("the endpoint", || registered(node, id, "EXTRA")).await);
    }
    let topic = NewTopic { name: "t".to_owned(), ..NewTopic::default() };
    nodes[0].client().create_topic_on(&topic, &[(0, vec![3])], false).await.unwrap();
    nodes[0].command("quorum transfer-leader 3").await.assert(0, "node 3 is the quorum leader");
    for node in &nodes {
        node.hears_of("t").await;
        let leader = || node.node.context().quorum.status().leader().map(|one| one.node_id);
        eventually("the new leader", || leader().filter(|id| *id == NodeId(3))).await;
    }

    let mut stream = TcpStream::connect(addresses[1]).await.unwrap();
    let metadata = call(&mut stream, &MetadataRequest::default(), 12).await;
    assert_eq!((metadata.brokers.len(), metadata.controller_id.0), (2, 2));
    let run = async |command: &str| {
        let arguments = format!("--bootstrap-server {} {command}", addresses[0]);
        let mut command = ottla(Path::new("."), &arguments);
        let output = command.env("OTTLA_PROFILE", "").output().await.unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let listed = run("node list").await;
    let mut rows = listed.lines().map(|line| line.split_whitespace().take(6).collect::<Vec<_>>());
    assert!(rows.any(|row| row == ["3", "-", "-", "online", "1", "1"]), "{listed}");
    for (command, expected) in [
        ("node unregister 3", "it is online"),
        ("topic alter t --replication-factor 2", "3,"),
        ("doctor", "listener-not-advertised"),
    ] {
        let output = run(command).await;
        assert!(output.contains(expected), "{command}: {output}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_advertised_address_can_be_unset() {
    // Bound but not listening, so it refuses connections and no other process can take it.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let wrong = closed.local_addr().unwrap();
    let node = TestCluster::standalone(&Machine::default(), &[]).await;
    let advertises = |address| (registered(&node, 1, "PLAINTEXT") == Some(address)).then_some(());

    node.set(Resource::Broker(1), "advertised.listeners", &format!("PLAINTEXT://{wrong}")).await;
    eventually("the wrong address", || advertises(wrong)).await;
    let server = format!("--bootstrap-server {}", node.address);
    let unset = format!("{server} config unset --broker 1 advertised.listeners");
    let output = ottla(Path::new("."), &unset).env("OTTLA_PROFILE", "").output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    eventually("the right address", || advertises(node.address)).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ipv6_endpoint_is_printed_with_brackets() {
    let settings = [("advertised.listeners", "PLAINTEXT://[::1]:0")];
    let node = TestCluster::standalone(&Machine::default(), &settings).await;
    let servers: Vec<_> = node.node.bootstrap_servers().collect();
    assert_eq!(servers, [format!("[::1]:{}", node.address.port())]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_resource_of_a_request_gets_its_own_result() {
    let node = TestCluster::standalone(&Machine::default(), &[]).await;
    let resources: [(&str, &[(&str, &str)]); 3] = [
        ("1", &[("log.retention.ms", "0")]),
        ("", &[("listener.name.plaintext.max.connections", "100")]),
        ("9", &[("log.retention.ms", "5")]),
    ];
    let codes: Vec<_> = alter(&node, &resources).await.into_iter().map(|(code, _)| code).collect();
    assert_eq!(codes, [INVALID_REQUEST, 0, ResponseError::BrokerIdNotRegistered.code()]);
    assert_eq!(alter(&node, &[("", &[("log.retention.ms", "0")])]).await[0].0, INVALID_REQUEST);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thread_count_changes_in_steps_from_the_value_in_the_file() {
    const KEY: &str = "log.cleaner.threads";
    let node = TestCluster::standalone(&Machine::default(), &[(KEY, "4")]).await;
    for (value, code) in [("0", INVALID_REQUEST), ("9", INVALID_REQUEST), ("8", 0)] {
        for broker in ["", "1"] {
            assert_eq!(alter(&node, &[(broker, &[(KEY, value)])]).await[0].0, code, "{value}");
        }
    }
    node.stop().await;
}

/// A valid value other than the default.
fn other_value(key: &Definition) -> &'static str {
    const VALUES: [&str; 9] =
        ["300000000", "2", "0.25", "true", "false", "compact", "gzip", "LogAppendTime", "*"];
    match key.name {
        "max.connections.per.ip.overrides" => "127.0.0.2:5",
        "log.cleaner.threads" | "min.insync.replicas" => "2",
        "num.recovery.threads.per.data.dir" => "3",
        _ => {
            let differs =
                |text: &&str| key.parse(text).is_ok_and(|v| Some(v) != key.default_value());
            VALUES.into_iter().find(differs).unwrap_or_else(|| panic!("no value for {}", key.name))
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_dynamic_key_reaches_the_running_broker_or_partition() {
    let node = TestCluster::standalone(&Machine::default(), &[]).await;
    node.create_topic("events").await;
    let context = node.node.context();
    let live = || (context.broker_config(), context.partitions.all()[0].state().config());
    let initial = live();

    let of_topics = TopicConfig::KEYS.iter().map(|name| (Scope::Topic, *name));
    let defaults = TopicConfig::KEYS.iter().flat_map(|name| broker_synonyms(name).first());
    let of_brokers = BrokerConfig::KEYS.iter().copied().chain(defaults.map(|(name, _)| *name));
    for (scope, name) in of_topics.chain(of_brokers.map(|name| (Scope::Broker, name))) {
        let key = definition(scope, name).unwrap();
        let resource = match (scope, key.update_mode) {
            (Scope::Topic, _) => Resource::Topic("events".to_owned()),
            (_, UpdateMode::ReadOnly) => continue,
            (_, UpdateMode::PerBroker) => Resource::Broker(1),
            (_, UpdateMode::ClusterWide) => Resource::BrokerDefaults,
        };
        node.set(resource.clone(), name, other_value(key)).await;
        eventually(name, || (live() != initial).then_some(())).await;
        let undo = match (scope, name) {
            // The cluster-wide value cannot be removed.
            (Scope::Broker, "min.insync.replicas") => ConfigChange::Set(name.into(), "1".into()),
            _ => ConfigChange::Unset(name.to_owned()),
        };
        node.shared_client.alter_configs(&resource, &[undo], false).await.unwrap();
        eventually(name, || (live() == initial).then_some(())).await;
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_warn_of_a_key_without_effect() {
    let node = TestCluster::standalone(&Machine::default(), &[]).await;
    for (command, key) in [
        ("topic create events --config preallocate=true", "preallocate"),
        ("topic alter events --config compression.lz4.level=3", "compression.lz4.level"),
        ("config set --brokers num.io.threads=4", "num.io.threads"),
        ("config set --group g streams.assignor.name=sticky", "streams.assignor.name"),
    ] {
        node.command(command).await.assert(0, &format!("warning: {key} has no effect"));
    }
    let output = node.command("config set --topic events retention.ms=5000").await;
    assert!(!output.text.contains("warning"), "{}", output.text);
    node.stop().await;
}

fn ottla(dir: &Path, arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ottla"));
    command.args(arguments.split(' ')).current_dir(dir).env_remove("OTTLA_LOG").kill_on_drop(true);
    command
}

fn write_config(dir: &Path, settings: &str) {
    let common = "node.id = 1\nlog.dirs = 'data'\nottla.http.listener = ''";
    fs::write(dir.join("node.toml"), format!("{common}\n{settings}")).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_does_not_start_with_security_that_it_cannot_enforce() {
    let dir = TempDir::new().unwrap();
    write_config(dir.path(), "listeners = 'SASL_SSL://127.0.0.1:0'\nauthorizer.class.name = 'a.B'");
    let output = ottla(dir.path(), "server --config node.toml").output();
    let output = timeout(LONG, output).await.expect("the node started").unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2), "{text}");
    assert!(
        text.contains("ssl.keystore.location") && text.contains("StandardAuthorizer"),
        "{text}"
    );
    assert!(!dir.path().join("data").exists());

    let settings = [("authorizer.class.name", "a.B")];
    let embedded = TestCluster::try_standalone(Release::THIS, &Machine::default(), &settings).await;
    assert!(embedded.is_err_and(|error| format!("{error:?}").contains("StandardAuthorizer")));
}

#[tokio::test]
async fn the_log_level_option_overrides_the_file() {
    let dir = TempDir::new().unwrap();
    let settings = format!("listeners = '{FIRST}'\nottla.log.level = 'off'\nlog.dir = 'unused'");
    write_config(dir.path(), &settings);
    let mut server = ottla(dir.path(), "server --config node.toml --log-level debug");
    let mut server = server.stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(server.stderr.take().unwrap()).lines();
    let line = timeout(LONG, lines.next_line()).await.expect("nothing is logged").unwrap().unwrap();
    assert!(line.contains("this key has no effect") && line.contains("log.dir"), "{line}");
    server.kill().await.unwrap();
}

#[tokio::test]
async fn the_lines_that_cert_node_prints_are_valid_at_either_end_of_the_example_file() {
    let dir = TempDir::new().unwrap();
    assert!(ottla(dir.path(), "cert ca --dir ca").output().await.unwrap().status.success());
    let output = ottla(dir.path(), "cert node --ca ca --node 1").output().await.unwrap();
    let output = String::from_utf8(output.stdout).unwrap();
    let lines = output.lines().filter(|line| line.contains(" = ")).collect::<Vec<_>>().join("\n");
    let example = include_str!("../../config/ottla.toml");
    for file in [format!("{lines}\n{example}"), format!("{example}{lines}")] {
        let tls = NodeConfig::from_toml(&file).unwrap().cluster_tls.unwrap();
        assert!(
            [tls.ca, tls.certificate, tls.key].iter().all(|path| dir.path().join(path).exists())
        );
    }
}

#[tokio::test]
async fn a_rejected_change_to_the_broker_defaults_names_them() {
    let node = crate::common::serve().await;
    let output = node.command("config set --brokers log.retention.ms=0").await;
    output.assert(1, "of the broker defaults failed");
    node.stop().await;
}
