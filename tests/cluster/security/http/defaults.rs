//! Who can get in if a setting is missing.

use tempfile::TempDir;

use super::{ANONYMOUS_SUPERUSER, AUTHORIZER, ROUTES, Server, Settings, assert_error, send};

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
