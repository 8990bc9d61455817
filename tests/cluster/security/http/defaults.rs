//! Who can get in if a setting is missing.

use tempfile::TempDir;

use super::{ANONYMOUS_SUPERUSER, AUTHORIZER, ROUTES, Server, Settings, assert_error, client, send};
use crate::common::secure::{PLAIN_USERS, TestCa};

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
            let (status, body) = send(server.request(route, "").header("host", "rebound.test")).await;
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
