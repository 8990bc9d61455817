//! Sends every API, in its oldest and newest version, as a client that may do nothing.

use ottla_core::protocol::{ResponseError, api::APIS, generated};

use super::requests::*;
use crate::common::{call, record, serve_with};

#[tokio::test]
async fn a_principal_without_rights_changes_nothing_and_cannot_tell_which_topics_exist() {
    let node = serve_with(AUTHORIZER).await;
    node.create_topic("orders").await;
    node.produce("orders", [record("key", Some(b"secret".to_vec()), 1)]).await[0].as_ref().unwrap();
    lock_down(&node).await;
    let before = node.node.context().image();
    let id = before.topic_by_name("orders").unwrap().id.0;

    let mut guest = connect_as_guest(node.address).await;
    for api in APIS {
        for version in [api.min, api.max] {
            let mut responses = Vec::new();
            for topic in ["orders", "absent"] {
                let (request, expected) = sample(api.key, version, topic, id);
                let response = send(&mut guest, api.key, version, &request).await.unwrap();
                assert_eq!(errors(&response), Vec::from_iter(expected), "v{version} {response:?}");
                responses.push(format!("{response:?}").replace(topic, "TOPIC"));
            }
            assert_eq!(responses[0], responses[1], "{:?} v{version}", api.key);
        }
    }
    // The protocol crate lacks the APIs of Streams groups.
    let group = || text("billing").into();
    let denied = [ResponseError::GroupAuthorizationFailed];
    for version in [0, 1] {
        let heartbeat = generated::StreamsGroupHeartbeatRequest::default().with_group_id(group());
        assert_eq!(errors(&call(&mut guest, &heartbeat, version).await), denied);
        let describe =
            generated::StreamsGroupDescribeRequest::default().with_group_ids(vec![group()]);
        assert_eq!(errors(&call(&mut guest, &describe, version).await), denied);
    }
    let update =
        generated::StreamsGroupTopologyDescriptionUpdateRequest::default().with_group_id(group());
    assert_eq!(errors(&call(&mut guest, &update, 0).await), denied);

    assert_eq!(node.node.context().image(), before);
    assert_eq!(node.consume("orders").await.len(), 1);
    node.stop().await;
}
