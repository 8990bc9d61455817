//! The ACLs and the audit events of `ottla topic restore`.

use kafka_protocol::messages::DescribeQuorumRequest;
use ottla_core::protocol::ResponseError::{self, *};
use ottla_node::restore_report::TAG;
use serde_json::{Value, json};

use super::reads::{EVICTING, eager, new_store, produce};
use crate::{
    common::{TestNode, call, serve_with},
    security::{
        audit::{TO_TOPIC, events, fields},
        requests::{
            AUTHORIZER, CLUSTER, CREATE, DESCRIBE, GUEST, TOPIC, allow, connect_as_guest,
            create_acls, lock_down,
        },
    },
};

const ALTER: i8 = 7;

/// Sends the command's request as the guest. Returns the names of the reported topics.
async fn send(node: &TestNode, request: &Value) -> Result<Vec<String>, ResponseError> {
    let request =
        DescribeQuorumRequest::default().with_unknown_tagged_field(TAG, request.to_string().into());
    let response = call(&mut connect_as_guest(node.address).await, &request, 2).await;
    let field = response.unknown_tagged_fields.get(&TAG).cloned().unwrap_or_default();
    if let Some(error) = ResponseError::try_from_code(response.error_code) {
        assert!(field.is_empty(), "{field:?}");
        return Err(error);
    }
    let reports: Vec<Value> = serde_json::from_slice(&field).unwrap();
    Ok(reports.iter().map(|report| report["topic"].as_str().unwrap().to_owned()).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_restore_needs_each_of_its_rights_and_is_audited() {
    let (_store, url) = new_store();
    let node = serve_with(&eager(&url, &[AUTHORIZER, &[TO_TOPIC]].concat())).await;
    node.create_topic_with("t", &EVICTING).await;
    produce(&node, &[1]).await;
    node.client().delete_topics(&["t".to_owned()]).await.unwrap();
    lock_down(&node).await;
    let grant = async |operation, kind, name: &str| {
        create_acls(&node, vec![allow(GUEST, operation, kind, name)]).await;
    };
    let (list, dry_run) = (json!({"dry_run": true}), json!({"topic": "t", "dry_run": true}));
    let restore = |name: &str| json!({"topic": "t", "new_name": name});
    let found = |name: &str| Ok(vec![name.to_owned()]);

    for request in [&list, &dry_run, &restore("u")] {
        assert_eq!(send(&node, request).await, Err(ClusterAuthorizationFailed));
    }
    grant(DESCRIBE, CLUSTER, "kafka-cluster").await;
    assert_eq!(send(&node, &list).await, Ok(Vec::new()));
    assert_eq!(send(&node, &dry_run).await, Err(TopicAuthorizationFailed));
    grant(DESCRIBE, TOPIC, "t").await;
    grant(CREATE, TOPIC, "u").await;
    for request in [&list, &dry_run] {
        assert_eq!(send(&node, request).await, found("t"));
    }
    for request in [restore("u"), json!({"topic": "t", "accept_loss": true})] {
        assert_eq!(send(&node, &request).await, Err(ClusterAuthorizationFailed));
    }
    grant(ALTER, CLUSTER, "kafka-cluster").await;
    assert_eq!(send(&node, &restore("v")).await, Err(TopicAuthorizationFailed));
    let hidden = json!({"topic": "hidden", "new_name": "u"});
    assert_eq!(send(&node, &hidden).await, Err(TopicAuthorizationFailed));
    assert!(
        ["t", "u", "v"].iter().all(|it| node.node.context().image().topic_by_name(it).is_none())
    );
    assert_eq!(send(&node, &restore("u")).await, found("u"));
    assert_eq!(node.consume("u").await.len(), 1);

    let mut events = events(&node).await;
    events.retain(|event| event["action"] == "RestoreTopic");
    assert!(events.iter().all(|event| event["address"] == GUEST), "{events:#?}");
    let described = |event| fields(event, &["kind", "resource", "outcome", "error", "detail"]);
    assert_eq!(
        events.iter().map(described).collect::<Vec<_>>(),
        [
            r#"denial|topic:t|failure|-|operation=ALTER, new_name="u", accept_loss=false"#,
            "denial|topic:t|failure|-|operation=ALTER, accept_loss=true",
            r#"change|topic:t|failure|TOPIC_AUTHORIZATION_FAILED|new_name="v", accept_loss=false"#,
            r#"change|topic:t|success|-|new_name="u", accept_loss=false"#,
        ]
    );
    node.stop().await;
}
