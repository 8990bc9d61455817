//! The connector statements, against a worker that records its requests.

use std::sync::Arc;

use axum::{
    Json, Router,
    http::{HeaderMap, Method, StatusCode, Uri},
};
use ottla_client::ClientSecurity;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::Api;
use crate::engine::{Workers, tests::servers::Server};

const CREDENTIALS: &str = "Basic YWxpY2U6c2VjcmV0";

fn workers(url: &str) -> Arc<Workers> {
    let security = ClientSecurity::default();
    Arc::new(Workers::new(&[url.parse().unwrap()], &security, &security).unwrap())
}

/// The worker has one connector, `a/b`, which writes to `topic`.
fn respond(request: &str, topic: &str) -> (StatusCode, Value) {
    let info = json!({ "name": "a/b", "type": "source", "config": { "connector.class": "C" } });
    let tasks = json!([{ "id": 0, "state": "RUNNING" }, { "id": 1, "state": "FAILED" }]);
    let status = json!({ "connector": { "state": "RUNNING" }, "tasks": tasks });
    let body = match request {
        "POST /connectors" | "GET /connectors/a%2Fb" => info,
        "GET /connectors?expand=info&expand=status" => {
            json!({ "a/b": { "info": info, "status": status } })
        }
        "GET /connectors/a%2Fb/status" => status,
        "GET /connectors/a%2Fb/topics" => json!({ "a/b": { "topics": [topic] } }),
        "GET /connector-plugins" => json!([{ "class": "C", "type": "source", "version": "1" }]),
        "DELETE /connectors/a%2Fb" => Value::Null,
        "DELETE /connectors/OTHERS" => return (StatusCode::FORBIDDEN, json!({ "message": "no" })),
        _ => return (StatusCode::NOT_FOUND, json!({ "message": "not found" })),
    };
    (StatusCode::OK, body)
}

impl Api {
    async fn run_as_user(&self, text: &str) -> (u16, Value) {
        let request = self.client.post(format!("http://{}/ksql", self.address));
        let request = request.header("authorization", CREDENTIALS);
        let response = request.body(json!({ "ksql": text }).to_string()).send().await.unwrap();
        let status = response.status().as_u16();
        (status, serde_json::from_slice(&response.bytes().await.unwrap()).unwrap())
    }
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn connector_statements_call_a_worker_as_their_user() {
    let server = Server::start().await;
    let (api, topic) = (Api::serve(&server).await, format!("{}t", server.prefix));
    let (_, unset) = api.run_as_user("SHOW CONNECTORS;").await;
    assert!(unset["message"].as_str().unwrap().contains("set the server's ksql.connect.url"));

    let received = Arc::new(Mutex::new(Vec::new()));
    let (log, written) = (Arc::clone(&received), topic.clone());
    let worker = move |method: Method, uri: Uri, headers: HeaderMap, body: String| {
        log.lock().push((headers.get("authorization").cloned(), body));
        let (status, body) = respond(&format!("{method} {uri}"), &written);
        std::future::ready((status, [("warning", r#"299 - "\"x\" is unknown""#)], Json(body)))
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    server.engine.use_workers(workers(&format!("http://{}", listener.local_addr().unwrap())));
    tokio::spawn(axum::serve(listener, Router::new().fallback(worker)).into_future());

    let (status, results) = api
        .run_as_user(&format!(
            r#"CREATE STREAM s (n INT) WITH (KAFKA_TOPIC='{topic}', VALUE_FORMAT='JSON', PARTITIONS=1);
            DEFINE class = 'C';
            CREATE SINK CONNECTOR `a/b` WITH ('connector.class'='${{class}}', "tasks.Max"=2, x=TRUE);
            CREATE SOURCE CONNECTOR IF NOT EXISTS `a/b` WITH ('connector.class'='C');
            SHOW CONNECTORS; LIST SINK CONNECTORS; SHOW CONNECTOR PLUGINS; DESCRIBE CONNECTOR "a/b";
            DROP CONNECTOR `a/b`; DROP CONNECTOR IF EXISTS gone;"#
        ))
        .await;
    assert_eq!(status, 200, "{results}");
    let warnings = [r#""x" is unknown"#, "connector a/b is a source, because its class is one"];
    let state = "RUNNING (1/2 tasks RUNNING)";
    for (pointer, expected) in [
        ("/1/info/name", json!("a/b")),
        ("/1/warnings", warnings.iter().map(|it| json!({ "message": it })).collect()),
        ("/2/message", json!("Connector a/b already exists")),
        (
            "/3/connectors",
            json!([{ "name": "a/b", "type": "source", "className": "C", "state": state }]),
        ),
        ("/4/connectors", json!([])),
        ("/5/connectorsPlugins/0/className", json!("C")),
        ("/6/status/tasks/1/state", json!("FAILED")),
        ("/6/topics", json!([topic])),
        ("/6/sources/0/name", json!("S")),
        ("/7/connectorName", json!("a/b")),
        ("/8/message", json!("Connector GONE does not exist")),
    ] {
        assert_eq!(results.pointer(pointer), Some(&expected), "{pointer}");
    }
    let requests = received.lock().clone();
    assert!(requests.iter().all(|(user, _)| user.as_ref().is_some_and(|it| it == CREDENTIALS)));
    let config = json!({ "connector.class": "C", "tasks.Max": "2", "X": "true" });
    let created: Value = serde_json::from_str(&requests[0].1).unwrap();
    assert_eq!(created, json!({ "name": "a/b", "config": config }));

    for (text, expected, part) in [
        ("DESCRIBE CONNECTOR gone;", 400, "connector GONE does not exist"),
        ("DROP CONNECTOR gone;", 400, "connector GONE does not exist"),
        ("DROP CONNECTOR others;", 403, "no (403 Forbidden)"),
        ("DROP CONNECTOR `..`;", 400, "cannot be . or .."),
    ] {
        let (status, error) = api.run_as_user(text).await;
        assert!(status == expected && error["message"].as_str().unwrap().contains(part), "{error}");
    }
    let (_, error) = api.run_as_user("SHOW CONNECTORS; DROP CONNECTOR gone;").await;
    assert_eq!(error["entities"][0]["@type"], "connector_list");
    api.post("/ksql", json!({ "ksql": "SHOW CONNECTORS;" })).await;
    assert_eq!(received.lock().last().unwrap().0, None);
    server.stop().await;
}
