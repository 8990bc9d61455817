//! The consumer as a member of a KIP-848 group.

use std::time::Duration;

use kafka_protocol::messages::ApiKey;
use ottla_client::{
    Client, ClientError, Committed, Consumer, ConsumerEvent, GroupConfig, Partition, Subscription,
    WireError,
};
use tokio::time::timeout;

use super::{POLL, consumer, create_topics, faults::Network, next_event, node};
use crate::common::LONG;

fn member(client: &Client, group: GroupConfig) -> Consumer {
    let mut member = consumer(client, false);
    member.subscribe_consumer_protocol(Subscription::Topics(vec!["in".into()]), group, None);
    member
}

async fn assigned(member: &mut Consumer) -> Vec<Partition> {
    match next_event(member).await {
        ConsumerEvent::Assigned(partitions) => partitions,
        other => panic!("expected an assignment: {other:?}"),
    }
}

/// Polls `member`, which must see no event, until the future is dropped.
async fn idle(member: &mut Consumer) -> ! {
    panic!("unexpected {:?}", next_event(member).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_moves_only_after_the_poll_that_follows_its_revocation() {
    let node = node().await;
    let mut first = member(&node.client(), GroupConfig::new("g"));
    assert_eq!(assigned(&mut first).await.len(), 2);

    let mut second = member(&node.client(), GroupConfig::new("g"));
    let revoked = tokio::select! {
        event = next_event(&mut first) => event,
        never = idle(&mut second) => never,
    };
    let ConsumerEvent::Revoked(revoked) = revoked else { panic!("{revoked:?}") };
    assert_eq!(revoked.len(), 1);
    // Both members send several heartbeats meanwhile.
    assert!(second.poll_event(15 * POLL).await.unwrap().is_none());
    let described = node.client().describe_consumer_group("g").await.unwrap();
    assert_eq!((&*described.state, described.members.len()), ("Reconciling", 2));

    tokio::select! {
        moved = assigned(&mut second) => assert_eq!(moved, revoked),
        never = idle(&mut first) => never,
    }
    assert_eq!(first.positions().len(), 1);
    let committed = node.client().committed("g", None).await.unwrap();
    assert!(committed.contains_key(&revoked[0]), "auto-commit precedes the release");

    second.close().await.unwrap();
    assert_eq!(assigned(&mut first).await, revoked);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_of_a_position_in_a_deleted_topic_is_not_retried() {
    let node = node().await;
    let client = node.client();
    let mut member = member(&client, GroupConfig { auto_commit: None, ..GroupConfig::new("g") });
    let partition = assigned(&mut member).await.remove(0);
    let deleted = client.delete_topics(&["in".to_owned(), "out".to_owned()]).await.unwrap();
    assert!(deleted.into_iter().all(|(_, outcome)| outcome.is_ok()));
    create_topics(&client, 1).await;

    let offsets = [(partition, Committed::at(5))].into();
    let error = client.commit_as(&member.group_metadata().unwrap(), &offsets).await.unwrap_err();
    assert!(
        matches!(error, ClientError::Refused { error: WireError::UnknownTopicId, .. }),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pattern_subscribes_to_matching_topics() {
    let node = node().await;
    let mut member = consumer(&node.client(), false);
    let pattern = |text: &str| Subscription::Pattern(text.to_owned());
    member.subscribe_consumer_protocol(pattern("o("), GroupConfig::new("g"), None);
    let error = member.poll(LONG).await.unwrap_err();
    assert_eq!(error.wire(), Some(WireError::InvalidRegularExpression));

    member.subscribe_consumer_protocol(pattern("o.t"), GroupConfig::new("g"), Some("range"));
    assert_eq!(assigned(&mut member).await, [0, 1].map(|index| Partition::new("out", index)));
    let described = node.client().describe_group("g").await.unwrap();
    assert_eq!((&*described.assignor, described.members.len()), ("range", 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disconnected_member_loses_its_partitions_and_rejoins() {
    let node = node().await;
    let (network, client) = Network::client(&node);
    let session_timeout = Duration::from_secs(1);
    let group = GroupConfig { session_timeout, auto_commit: None, ..GroupConfig::new("g") };
    let mut member = member(&client, group);
    let owned = assigned(&mut member).await;

    network.fail_after(ApiKey::ConsumerGroupHeartbeat);
    timeout(LONG, network.disconnected()).await.unwrap();
    let event = next_event(&mut member).await;
    assert!(matches!(&event, ConsumerEvent::Lost(lost) if *lost == owned), "{event:?}");
    assert!(member.group_metadata().is_none() && member.positions().is_empty());
    network.heal();
    assert_eq!(assigned(&mut member).await, owned);
}
