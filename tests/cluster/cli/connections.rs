//! `connection list`.

use kafka_protocol::{
    messages::{ApiKey, ApiVersionsRequest, DescribeQuorumRequest, RequestHeader},
    protocol::Encodable as _,
};
use ottla_core::protocol::{ResponseError, connections::TAG};
use serde_json::{Deserializer, Value, json};
use tokio::{io::AsyncWriteExt as _, net::TcpStream};

use crate::common::{TestCluster, TestNode, call, eventually, receive, serve};

/// Opens a connection that sends `count` requests. Also returns the bytes sent and received.
async fn connect(node: &TestNode, client_id: &str, count: usize) -> (TcpStream, [usize; 2]) {
    let header = RequestHeader::default()
        .with_request_api_key(ApiKey::ApiVersions as i16)
        .with_request_api_version(3)
        .with_client_id(Some(client_id.to_owned().into()));
    let request = ApiVersionsRequest::default()
        .with_client_software_name("library".into())
        .with_client_software_version(format!("{count}.0").into());
    let mut body = Vec::<u8>::new();
    header.encode(&mut body, 2).unwrap();
    request.encode(&mut body, 3).unwrap();
    let (mut stream, mut received) = (node.connect().await, 0);
    for _ in 0..count {
        stream.write_u32(body.len() as u32).await.unwrap();
        stream.write_all(&body).await.unwrap();
        received += 4 + receive(&mut stream).await.unwrap().len();
    }
    (stream, [count * (4 + body.len()), received])
}

async fn list(node: &TestNode, options: &str, code: i32) -> Value {
    let output = node.command(&format!("connection list -o json {options}")).await;
    output.assert(code, "");
    Deserializer::from_str(&output.text).into_iter::<Value>().next().unwrap().unwrap()
}

fn nodes_of(rows: &Value) -> Value {
    rows.as_array().unwrap().iter().map(|row| row["node"].clone()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn one_address_lists_every_broker_and_names_a_missing_one() {
    let mut nodes = TestCluster::new(3).three(&[]).await;
    let online = || nodes[0].node.context().image().brokers().filter(|it| !it.fenced).count();
    eventually("node 1 knows all brokers", || (online() == 3).then_some(())).await;
    let _first = connect(&nodes[0], "app-c", 2).await;
    let (second, [sent, received]) = connect(&nodes[1], "app-b", 3).await;
    let _third = connect(&nodes[2], "app-a", 1).await;

    for (options, expected) in [
        ("--sort traffic", json!([2, 1, 3])),
        ("--sort requests --reverse --limit 2", json!([3, 1])),
        ("--sort client-id --user ANONYMOUS --address 127.0.0.1", json!([3, 2, 1])),
        ("--software library/2.", json!([1])),
        ("--node 3 --listener plaintext", json!([3])),
        ("--user ANON", json!([])),
        ("--address ::1", json!([])),
        ("--listener other", json!([])),
        ("--idle 1d", json!([])),
    ] {
        let listing = list(&nodes[0], &format!("--client-id APP- {options}"), 0).await;
        assert_eq!(nodes_of(&listing["connections"]), expected, "{options}: {listing}");
    }
    let listing = list(&nodes[0], "--client-id app- --limit 1", 0).await;
    let row = &listing["connections"][0];
    let (age, idle) = (row["age_ms"].as_u64().unwrap(), row["idle_ms"].as_u64().unwrap());
    assert!((1..=age).contains(&idle), "{row}");
    let expected = json!({
        "node": 2, "listener": "PLAINTEXT", "user": "User:ANONYMOUS",
        "address": second.local_addr().unwrap(), "client_id": "app-b",
        "software_name": "library", "software_version": "3.0", "age_ms": age, "idle_ms": idle,
        "requests": 3, "received_bytes": sent, "sent_bytes": received,
    });
    assert_eq!(listing, json!({ "connections": [expected], "total": 3, "missing_nodes": [] }));

    nodes.pop().unwrap().stop().await;
    let listing = list(&nodes[0], "--client-id app-", 3).await;
    assert_eq!(nodes_of(&listing["connections"]), json!([2, 1]));
    assert_eq!(nodes_of(&listing["missing_nodes"]), json!([3]));
    let table = nodes[0].command("connection list --client-id app- --limit 1").await;
    table.assert(3, "showing 1 of 2 connections");
    table.assert(3, "lacks the connections of node 3 (");
}

#[tokio::test(flavor = "multi_thread")]
async fn client_ids_stay_text_and_bad_queries_are_rejected() {
    let node = serve().await;
    let _escapes = connect(&node, "é\u{1b}[2J\n\u{202e}x", 1).await;
    let _long = connect(&node, &"€".repeat(10_000), 1).await;
    let table = node.command("connection list").await;
    table.assert(0, r" é\u{1b}[2J\n\u{202e}x ");
    table.assert(0, &format!(" {}… ", "€".repeat(85)));

    node.command("connection list --user nobody").await.assert(0, "warning: no connection matches");
    node.command("connection list --limit 10001").await.assert(2, "from 1 to 10000");
    node.command("connection list --node 9").await.assert(2, "node 9 is not a broker");
    let long = json!({ "search": "x".repeat(1_025) });
    for query in [json!(7), json!({ "limit": 0 }), json!({ "later_filter": 1 }), long] {
        let request = DescribeQuorumRequest::default()
            .with_unknown_tagged_field(TAG, query.to_string().into());
        let response = call(&mut node.connect().await, &request, 2).await;
        assert_eq!(response.error_code, ResponseError::InvalidRequest.code(), "{query}");
    }
}
