//! A replica that is not known to be complete leads only if a setting allows it.

use ottla_client::{Acks, Client, NewTopic, Partition, Producer, ProducerConfig, Record, Resource};
use ottla_core::base::{NodeId, PartitionIndex};

use crate::{
    common::{FAILURE_DETECTOR, Machine, TestCluster, TestNode, eventually},
    quorum::suspicion::replicated,
};

const UNCLEAN: &str = "ottla_unclean_leaderships_total";

async fn write(client: &Client, topic: &str) {
    let config = ProducerConfig { acks: Acks::All, ..ProducerConfig::default() };
    let producer = Producer::new(client.clone(), config);
    let record = Record { value: Some("v".into()), ..Record::default() };
    let receipt = producer.send(topic, Some(0), record).await.unwrap();
    producer.flush().await;
    receipt.delivered().await.unwrap();
}

async fn wait_for(
    node: &TestNode,
    topic: &str,
    is_so: impl Fn(&ottla_metadata::Partition) -> bool,
) {
    let context = node.node.context();
    eventually(topic, || {
        let image = context.image();
        is_so(image.topic_by_name(topic)?.partition(PartitionIndex(0))?).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_out_of_sync_leads_only_where_the_topic_allows_it_and_is_counted() {
    let cluster = TestCluster::new(3);
    let machines = [(); 3].map(|()| Machine::default());
    let settings = [("ottla.balancer.enable", "false")];
    let start = |id: u32| cluster.start_with(id, &machines[id as usize - 1], &[1, 2, 3], &settings);
    let [first, second, third] = [1, 2, 3].map(start);
    first.waits_for("Waiting: 1, 2, 3. Run").await;
    first.bootstrap(&[1, 2, 3]).await.unwrap();
    let (first, second, third) =
        (first.serves().await, second.serves().await, third.serves().await);
    let client = third.client();
    let topics = [("clean", "false"), ("unclean", "true")];
    for (name, unclean) in topics {
        let topic = NewTopic {
            name: name.to_owned(),
            partitions: Some(1),
            replication_factor: Some(2),
            configs: vec![("unclean.leader.election.enable".to_owned(), unclean.to_owned())],
        };
        client.create_topic(&topic, false).await.unwrap();
        let both = [(Partition::new(name, 0), Some(vec![1, 2]))];
        let moved = client.reassign(&both).await.unwrap();
        assert!(moved.iter().all(|(_, outcome)| outcome.is_ok()), "{moved:?}");
        let both = [NodeId(1), NodeId(2)];
        wait_for(&third, name, |one| *one.replicas == both && one.isr.len() == 2).await;
    }
    // What is written now is on node 1 alone, and lost with it.
    second.stop().await;
    for (name, _) in topics {
        wait_for(&third, name, |one| one.leader == Some(NodeId(1)) && one.isr.len() == 1).await;
        write(&client, name).await;
    }
    first.cluster().local.transport().expect("it has one").stop().await;

    let second = start(2).serves().await;
    wait_for(&third, "unclean", |one| one.leader == Some(NodeId(2))).await;
    eventually("it is counted", || (second.metric(UNCLEAN)? == 1.0).then_some(())).await;
    client.invalidate();
    write(&client, "unclean").await;
    wait_for(&third, "clean", |one| one.leader.is_none()).await;
    assert_eq!(third.metric(UNCLEAN), Some(0.0));
}

/// Node 3 fails first and leaves the ISR. Then the others fail, and node 1 does not return.
#[tokio::test(flavor = "multi_thread")]
async fn a_staggered_power_failure_resumes_with_all_records_once_a_candidate_timeout_is_set() {
    let mut cluster = TestCluster::new(4);
    let machines = [(); 3].map(|()| Machine::default());
    let mut nodes = cluster.all(&machines, &[("min.insync.replicas", "2")]).await;
    replicated(&nodes).await;
    write(&nodes[0].client(), "t").await;
    nodes.remove(2).stop().await;
    wait_for(&nodes[1], "t", |one| one.isr.len() == 2).await;
    write(&nodes[0].client(), "t").await;
    for node in &nodes {
        node.cluster().local.transport().expect("it has one").stop().await;
    }

    // A snapshot of a running node is what a crash leaves.
    cluster.set_port(2, cluster.port(4));
    let second = cluster.start_with(2, &machines[1].snapshot(), &[2, 3], &[FAILURE_DETECTOR]);
    let third = cluster.start_with(3, &machines[2], &[2, 3], &[FAILURE_DETECTOR]);
    let (second, third) = (second.serves().await, third.serves().await);
    wait_for(&second, "t", |one| one.leader.is_none()).await;

    second.set(Resource::BrokerDefaults, "ottla.election.candidate.timeout.ms", "1000").await;
    wait_for(&third, "t", |one| one.leader.is_some() && one.isr.len() == 2).await;
    write(&third.client(), "t").await;
    assert_eq!(third.consume("t").await.len(), 3);
    assert_eq!(second.metric(UNCLEAN), Some(0.0));
}
