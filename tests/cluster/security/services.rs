//! What Connect workers and SQL servers require of their callers.

use ottla_client::ClientSecurity;
use ottla_core::{http::Guard as _, security::LoginFactors};
use ottla_service::security::{AccessSettings, ClusterAccess, Right, Service};
use tokio::time::timeout;

use crate::common::{
    LONG, Machine, TestCluster, TestNode,
    secure::{PLAIN_USERS, TestCa},
};

const SERVICE: Service = Service {
    owner_right: Right::None,
    process: "worker",
    job: "connector",
    sasl_key: "",
    health_path: "",
    change_owner: "",
    without_tokens: "",
};

/// The access of a service that uses the node's listener `OUTSIDE`.
pub(super) fn access(
    node: &TestNode,
    security: ClientSecurity,
    client_auth: Option<&str>,
) -> ClusterAccess {
    let bootstrap = vec![node.address_of("OUTSIDE").to_string()];
    let settings = AccessSettings {
        service: &SERVICE,
        sasl_bootstrap: Some(bootstrap.clone()),
        bootstrap,
        client_id: "service".to_owned(),
        security,
        authenticates: true,
        client_auth: client_auth.map(str::to_owned),
        interval: LONG,
        token_lifetime: 10 * LONG,
    };
    ClusterAccess::new(settings).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_need_a_certificate_if_the_sasl_listener_requires_one() {
    let ca = TestCa::new();
    let (key_store, trust_store) = (ca.key_store("broker"), ca.trust_store());
    let own_store = ca.key_store("service");
    let security = ClientSecurity::from_settings([
        ("security.protocol", "SASL_SSL"),
        ("sasl.mechanism", "PLAIN"),
        ("sasl.username", "admin"),
        ("sasl.password", "admin-secret"),
        ("ssl.keystore.location", &*own_store),
        ("ssl.truststore.location", &*trust_store),
    ])
    .unwrap();
    // The listener's setting, the service's, whether it starts, and whether callers need both.
    for (of_listener, of_service, starts, needs_both) in [
        ("requested", None, true, false),
        ("required", None, false, true),
        ("required", Some("requested"), true, true),
        ("required", Some("none"), true, false),
    ] {
        let settings = [
            ("listeners", "PLAINTEXT://127.0.0.1:0,OUTSIDE://127.0.0.1:0"),
            ("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,OUTSIDE:SASL_SSL"),
            ("listener.name.outside.ssl.client.auth", of_listener),
            ("listener.name.outside.plain.sasl.jaas.config", PLAIN_USERS),
            ("sasl.enabled.mechanisms", "PLAIN"),
            ("ssl.keystore.location", &*key_store),
            ("ssl.truststore.location", &*trust_store),
        ];
        let machine = Machine::default();
        let node = TestCluster::standalone(&machine, &settings).await;
        let access = access(&node, security.clone(), of_service);
        // Also a session with the service's certificate, which the probe must not resume.
        access.cluster_id().await.unwrap();
        assert_eq!(access.policy(Right::None).await.is_ok(), of_service == Some("none"));

        let checked = tokio::select! {
            checked = timeout(LONG, access.check_client_auth()) => checked.unwrap(),
            never = access.watch_cluster() => match never {},
        };
        let expected = LoginFactors {
            password_needs_certificate: needs_both,
            token_needs_certificate: needs_both,
            certificate_needs_login: needs_both,
        };
        let found = (checked.is_ok(), access.login_factors());
        assert_eq!(found, (starts, expected), "{of_listener}, {of_service:?}");
        access.policy(Right::None).await.unwrap();
        node.stop().await;
    }
}
