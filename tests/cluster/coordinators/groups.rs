//! Consumer groups of the project's own client, over what changes under them.

use std::time::Duration;

use ottla_client::{
    Client, Consumer, ConsumerConfig, GroupConfig, NewTopic, OffsetSpec, Producer, ProducerConfig,
    Record,
};
use tokio::time::timeout;

use crate::common::{LONG, TestCluster};

const GROUP: &str = "g";
/// Longer than any test, so that no rebalance is caused by an expired session.
const SESSION: Duration = Duration::from_secs(30 * 60);

fn member(client: &Client) -> Consumer {
    let reset = Some(OffsetSpec::Earliest);
    let config = ConsumerConfig { reset, ..ConsumerConfig::default() };
    let mut consumer = Consumer::new(client.clone(), config);
    consumer.subscribe(&["t"], GroupConfig { session_timeout: SESSION, ..GroupConfig::new(GROUP) });
    consumer
}

async fn create(client: &Client, partitions: i32) {
    let topic = NewTopic {
        name: "t".to_owned(),
        partitions: Some(partitions),
        replication_factor: Some(3),
        configs: Vec::new(),
    };
    client.create_topic(&topic, false).await.unwrap();
}

async fn write(client: &Client, partition: i32) {
    let producer = Producer::new(client.clone(), ProducerConfig::default());
    let record = Record { value: Some("x".into()), ..Record::default() };
    producer.send("t", Some(partition), record).await.unwrap().delivered().await.unwrap();
}

async fn poll_until_assigned(member: &mut Consumer, partitions: usize) {
    while member.positions().len() != partitions {
        member.poll(Duration::from_millis(100)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn members_find_the_next_coordinator_long_before_their_session_ends() {
    let cluster = TestCluster::new(3);
    let mut nodes = cluster.three(&[("offsets.topic.replication.factor", "3")]).await;
    create(&nodes[0].client(), 2).await;
    let mut first = member(&nodes[0].client());
    timeout(LONG, poll_until_assigned(&mut first, 2)).await.expect("no assignment");

    let coordinator = nodes[0].client().describe_group(GROUP).await.unwrap().coordinator;
    nodes.remove(usize::try_from(coordinator).unwrap() - 1).stop().await;
    let mut second = member(&nodes[0].client());
    let joined = async {
        tokio::join!(poll_until_assigned(&mut first, 1), poll_until_assigned(&mut second, 1))
    };
    timeout(LONG, joined).await.expect("the group did not rebalance");
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn a_group_reads_topics_and_partitions_that_come_later() {
        let cluster = TestCluster::new(3);
        let nodes = cluster.three(&[]).await;
        let client = nodes[0].client();
        let mut consumer = member(&nodes[1].client());
        let joined = async {
            while consumer.assignments() == 0 {
                assert!(consumer.poll(Duration::from_millis(100)).await.unwrap().is_none());
            }
        };
        timeout(LONG, joined).await.expect("the consumer did not join");
        assert_eq!((consumer.assignments(), consumer.positions().len()), (1, 0));

        create(&client, 1).await;
        write(&client, 0).await;
        let fetched = consumer.poll(LONG).await.unwrap().expect("the new topic is read");
        assert_eq!(fetched.partition.partition, 0);

        client.create_partitions("t", 2).await.unwrap();
        client.invalidate();
        write(&client, 1).await;
        let fetched = consumer.poll(LONG).await.unwrap().expect("the new partition is read");
        assert_eq!(fetched.partition.partition, 1);
    }
}
