//! Tests of a whole server, over its own port.

use metrics_exporter_prometheus::PrometheusBuilder;
use ottla_core::security::random_bytes;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::oneshot,
};

use super::*;
use crate::settings::tests::settings;

/// Returns the server and its address.
async fn bind(bootstrap: &str, state: &tempfile::TempDir) -> (Server, String) {
    let entries = [
        &*format!("bootstrap.servers={bootstrap}"),
        &format!("ksql.service.id=server-{:x}", u64::from_le_bytes(random_bytes())),
        &format!("state.dir={}", state.path().display()),
        "listeners=http://127.0.0.1:0",
        "ottla.sql.rest.allowed.hosts=sql.test",
    ];
    let metrics = PrometheusBuilder::new().build_recorder().handle();
    let server = Server::bind(settings(&entries).unwrap(), metrics).await.unwrap();
    let address = server.listeners.first().authority();
    (server, address)
}

async fn request(address: &str, route: &str, headers: &str) -> String {
    let (mut stream, mut response) = (TcpStream::connect(address).await.unwrap(), String::new());
    let head = format!("{route} HTTP/1.1\r\nconnection: close\r\n{headers}\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test]
async fn a_server_that_waits_for_its_cluster_responds_with_503_and_can_be_stopped() {
    let silent_broker = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let state = tempfile::tempdir().unwrap();
    let (server, address) = bind(&silent_broker.local_addr().unwrap().to_string(), &state).await;
    let checks = async {
        for route in ["GET /healthcheck", "POST /ksql"] {
            let response = request(&address, route, "host: localhost").await;
            assert!(response.contains(r#""error_code":50300"#), "{response}");
        }
    };
    server.run(|| panic!("the cluster never responded"), checks).await.unwrap();
    assert!(TcpStream::connect(&address).await.is_err());
}

mod servers {
    use super::*;

    #[tokio::test]
    #[ignore = "needs a broker"]
    async fn a_web_page_cannot_use_an_unsecured_server() {
        let state = tempfile::tempdir().unwrap();
        let (server, address) = bind(&std::env::var("OTTLA_TEST_BOOTSTRAP").unwrap(), &state).await;
        let (report, ready) = oneshot::channel();
        let checks = async {
            ready.await.unwrap();
            for (route, headers, status) in [
                ("GET /info", "host: localhost:1", "200"),
                ("GET /info", "host: [::1]:1", "200"),
                ("GET /info", "host: SQL.test", "200"),
                ("GET /info", "host: other.test", "403"),
                ("GET /info", "host: localhost\r\nhost: other.test", "400"),
                ("GET /healthcheck", "host: other.test", "200"),
                ("POST /ksql", "host: other.test\r\norigin: http://other.test", "403"),
                ("POST /ksql", "host: localhost\r\norigin: http://other.test", "403"),
                ("POST /query-stream", "host: localhost\r\nsec-fetch-site: same-site", "403"),
            ] {
                let response = request(&address, route, headers).await;
                assert_eq!(response.split(' ').nth(1), Some(status), "{headers}: {response}");
            }
        };
        server.run(|| report.send(()).unwrap(), checks).await.unwrap();
    }
}
