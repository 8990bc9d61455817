//! A node does not start if a missing setting would change who can reach the cluster.

use ottla_metadata::Release;
use ottla_node::StartError;

use ottla_client::WireError;

use super::requests::AUTHORIZER;
use crate::common::{Machine, TestCluster, TestNode, eventually, secure::TestCa};

const NO_AUTHORIZER: (&str, &str) = ("authorizer.class.name", "none");
const ALLOW_IF_NO_ACL: &str = "allow.everyone.if.no.acl.found";

#[track_caller]
fn assert_needs(started: Result<TestNode, StartError>, key: &str) {
    let message = started.err().expect("the node started").to_string();
    assert!(message.starts_with(&format!("{key} is not set")), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_joins_a_secured_cluster_only_if_it_states_its_authorizer() {
    let cluster = TestCluster::new(4);
    let first = cluster.start_with(1, &Machine::default(), &[], AUTHORIZER);
    first.bootstrap(&[1]).await.unwrap();
    let _first = first.serves().await;

    for (id, settings) in [(2, &[][..]), (4, &[("authorizer.class.name", "")])] {
        let open = cluster.start_with(id, &Machine::default(), &[1], settings);
        assert_needs(open.try_serves().await, "authorizer.class.name");
    }

    let stated = cluster.start_with(3, &Machine::default(), &[1], &[NO_AUTHORIZER]);
    stated.serves().await.assert_serves().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_an_open_listener_does_not_join_a_broker_that_requires_logins() {
    let cluster = TestCluster::new(5);
    let scram = ("sasl.enabled.mechanisms", "SCRAM-SHA-256");
    let sasl = [("listeners", "SASL_PLAINTEXT://127.0.0.1:0"), scram];
    let first = cluster.start_with(1, &Machine::default(), &[], &sasl);
    first.bootstrap(&[1]).await.unwrap();
    let _first = first.serves().await;

    // One stated exception admits no further node.
    let _stated = cluster.start_with(2, &Machine::default(), &[1], &[NO_AUTHORIZER]).serves().await;
    let mixed = [("listeners", "PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0"), scram];
    for (id, settings) in [(3, &[][..]), (4, &mixed)] {
        let open = cluster.start_with(id, &Machine::default(), &[1], settings);
        assert_needs(open.try_serves().await, "authorizer.class.name");
    }
    cluster.start_with(5, &Machine::default(), &[1], &sasl).serves().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_lost_its_authorizer_key_does_not_start() {
    let machine = Machine::default();
    TestCluster::standalone(&machine, AUTHORIZER).await.stop().await;
    let started = TestCluster::try_standalone(Release::THIS, &machine, &[]).await;
    assert_needs(started, "authorizer.class.name");

    let started = TestCluster::try_standalone(Release::THIS, &machine.snapshot(), &[]).await;
    assert_needs(started, "authorizer.class.name");

    TestCluster::standalone(&machine, &[NO_AUTHORIZER]).await.stop().await;
    TestCluster::standalone(&machine, &[]).await.assert_serves().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_stays_secured_after_a_quorum_recovery() {
    let (cluster, machines) = (TestCluster::new(3), [(); 3].map(|()| Machine::default()));
    for node in cluster.all(&machines, AUTHORIZER).await.into_iter().rev() {
        node.stop().await;
    }
    let store = machines[0].store();
    let confirmation = ottla_quorum::survey(store).unwrap().confirmation();
    ottla_quorum::recover(store, &confirmation, &[].into(), &[]).unwrap();
    assert_needs(cluster.start(1, &machines[0], &[1]).try_serves().await, "authorizer.class.name");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_stays_secured_when_its_secured_nodes_are_unregistered() {
    let cluster = TestCluster::new(4);
    let first = cluster.start(1, &Machine::default(), &[]);
    first.bootstrap(&[1]).await.unwrap();
    let first = first.serves().await;
    cluster.start_with(2, &Machine::default(), &[1], AUTHORIZER).serves().await.stop().await;
    first.command("node unregister 2 --execute").await.assert(0, "unregistered");

    let open = cluster.start(3, &Machine::default(), &[1]);
    assert_needs(open.try_serves().await, "authorizer.class.name");
    let stated = cluster.start_with(4, &Machine::default(), &[1], &[NO_AUTHORIZER]);
    stated.serves().await.assert_serves().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resources_without_acls_are_open_only_while_every_broker_allows_it() {
    let (cluster, machine) = (TestCluster::new(3), Machine::default());
    let first = cluster.start_with(1, &Machine::default(), &[], AUTHORIZER);
    first.bootstrap(&[1]).await.unwrap();
    let first = first.serves().await;
    let hears_of = async |second: &TestNode| {
        let index = second.node.context().image().applied_index();
        let has_applied = || (first.node.context().image().applied_index() >= index).then_some(());
        eventually("node 1 has applied the registration", has_applied).await;
    };
    let unstated = cluster.start_with(3, &Machine::default(), &[1], &AUTHORIZER[..1]);
    assert_needs(unstated.try_serves().await, ALLOW_IF_NO_ACL);
    first.create_topic("before").await;

    let strict = [AUTHORIZER[0], (ALLOW_IF_NO_ACL, "false")];
    let second = cluster.start_with(2, &machine, &[1], &strict).serves().await;
    hears_of(&second).await;
    second.stop().await;
    let error = first.try_create_topic("denied").await.unwrap_err();
    assert_eq!(error.wire(), Some(WireError::TopicAuthorizationFailed), "{error}");

    let second = cluster.start_with(2, &machine, &[1], AUTHORIZER).serves().await;
    hears_of(&second).await;
    first.create_topic("after").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgrade_that_would_lock_out_http_logins_stops_until_the_key_is_stated() {
    const KEY: &str = "listener.name.ottla_http.ssl.client.auth";
    let (machine, ca) = (Machine::default(), TestCa::new());
    let (key_store, trust_store) = (ca.key_store("server"), ca.trust_store());
    let settings = [
        ("listeners", "PLAINTEXT://127.0.0.1:0,SASL_SSL://127.0.0.1:0"),
        ("sasl.enabled.mechanisms", "SCRAM-SHA-256"),
        ("listener.name.sasl_ssl.ssl.client.auth", "required"),
        ("ssl.keystore.location", &*key_store),
        ("ssl.truststore.location", &*trust_store),
    ];
    TestCluster::try_standalone(Release::OLDEST, &machine, &settings).await.unwrap().stop().await;
    assert_needs(TestCluster::try_standalone(Release::THIS, &machine, &settings).await, KEY);

    let stated = [&settings[..], &[(KEY, "none")]].concat();
    TestCluster::standalone(&machine, &stated).await.assert_serves().await;
}
