//! A node does not start if a missing setting would change who can reach the cluster.

use ottla_broker::{control::metadata::Release, node::StartError};

use super::requests::AUTHORIZER;
use crate::common::{Machine, TestCluster, TestNode, secure::TestCa};

const NO_AUTHORIZER: (&str, &str) = ("authorizer.class.name", "");

#[track_caller]
fn assert_needs(started: Result<TestNode, StartError>, key: &str) {
    let message = started.err().expect("the node started").to_string();
    assert!(message.starts_with(&format!("{key} is not set")), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_joins_a_secured_cluster_only_if_it_states_its_authorizer() {
    let cluster = TestCluster::new(3);
    let first = cluster.start_with(1, &Machine::default(), &[], AUTHORIZER);
    first.bootstrap(&[1]).await.unwrap();
    let _first = first.serves().await;

    let open = cluster.start(2, &Machine::default(), &[1]);
    assert_needs(open.try_serves().await, "authorizer.class.name");

    let stated = cluster.start_with(3, &Machine::default(), &[1], &[NO_AUTHORIZER]);
    stated.serves().await.assert_serves().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_lost_its_authorizer_key_does_not_start() {
    let machine = Machine::default();
    TestCluster::standalone(&machine, AUTHORIZER).await.stop().await;
    let started = TestCluster::try_standalone(Release::THIS, &machine, &[]).await;
    assert_needs(started, "authorizer.class.name");

    TestCluster::standalone(&machine, &[NO_AUTHORIZER]).await.stop().await;
    TestCluster::standalone(&machine, &[]).await.assert_serves().await;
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
