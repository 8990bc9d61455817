//! Authorization of the requests that the samples in `requests` cannot express.

use ottla_core::protocol::{ResponseError, generated::UnregisterControllerRequest};

use super::requests::*;
use crate::{
    common::{call, serve_with},
    protocol::newest_versions::{await_coordinator, commit_by_id, fetch_by_id, topic_id},
};

#[tokio::test]
async fn a_topic_id_needs_the_rights_of_its_topic() {
    let node = serve_with(AUTHORIZER).await;
    let (open, secret) = (topic_id(&node, "open").await, topic_id(&node, "secret").await);
    await_coordinator(&node).await;
    lock_down(&node).await;
    let acls = vec![allow(GUEST, READ, GROUP, "billing"), allow(GUEST, READ, TOPIC, "open")];
    create_acls(&node, acls).await;
    let (admin, guest) = (&mut node.connect().await, &mut connect_as_guest(node.address).await);
    let denied = ResponseError::TopicAuthorizationFailed.code();

    assert_eq!(commit_by_id(guest, &[open, secret]).await, [(open, 0), (secret, denied)]);
    assert_eq!(fetch_by_id(admin, Some(&[secret])).await, [(secret, -1, 0)]);
    assert_eq!(commit_by_id(admin, &[secret]).await, [(secret, 0)]);
    assert_eq!(fetch_by_id(guest, Some(&[secret])).await, [(secret, -1, denied)]);
    assert_eq!(fetch_by_id(guest, None).await, [(open, 5, 0)]);
    node.stop().await;
}

#[tokio::test]
async fn unregistering_a_controller_needs_alter_on_the_cluster() {
    let node = serve_with(AUTHORIZER).await;
    lock_down(&node).await;
    create_acls(&node, vec![allow(GUEST, DESCRIBE, CLUSTER, "kafka-cluster")]).await;
    let guest = &mut connect_as_guest(node.address).await;
    for id in [1, 9] {
        let request = UnregisterControllerRequest::default().with_controller_id(id);
        let response = call(guest, &request, 0).await;
        assert_eq!(errors(&response), [ResponseError::ClusterAuthorizationFailed]);
    }
    node.stop().await;
}
