//! A group whose record exceeds `max.message.bytes`.

use bytes::Bytes;
use kafka_protocol::messages::{
    GroupId, JoinGroupRequest, SyncGroupRequest, join_group_request::JoinGroupRequestProtocol,
    sync_group_request::SyncGroupRequestAssignment,
};

use crate::common::{call, serve_with};

#[tokio::test]
async fn a_group_of_several_mebibytes_forms() {
    let node = serve_with(&[]).await;
    // Waits until the coordinator has loaded.
    node.client().committed("g", None).await.unwrap();
    let (mut connection, large) = (node.connect().await, Bytes::from(vec![7_u8; 2 << 20]));
    let protocol =
        JoinGroupRequestProtocol::default().with_name("p".into()).with_metadata(large.clone());
    let join = JoinGroupRequest::default()
        .with_group_id(GroupId("g".into()))
        .with_session_timeout_ms(60_000)
        .with_rebalance_timeout_ms(60_000)
        .with_protocol_type("custom".into())
        .with_protocols(vec![protocol]);
    let joined = call(&mut connection, &join, 3).await;
    assert_eq!(joined.error_code, 0);
    let assignment = SyncGroupRequestAssignment::default()
        .with_member_id(joined.member_id.clone())
        .with_assignment(large.clone());
    let sync = SyncGroupRequest::default()
        .with_group_id(GroupId("g".into()))
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id)
        .with_assignments(vec![assignment]);
    let synced = call(&mut connection, &sync, 3).await;
    assert_eq!((synced.error_code, synced.assignment.len()), (0, large.len()));
}
