//! A node starts once on an empty mount point, and then on its real disk again.

use futures::future::join_all;
use kafka_protocol::{
    messages::{
        BrokerId, CreateTopicsRequest, TopicName,
        create_topics_request::{CreatableReplicaAssignment, CreatableTopic},
    },
    protocol::StrBytes,
};
use ottla_client::{Lane, Resource, Target};
use ottla_core::base::{NodeId, PartitionIndex};
use ottla_metadata::Partition;

use crate::{
    common::{Machine, TestCluster, TestNode, eventually, voters},
    topics::{begin_to_move, moving, write},
};

type Unmount = fn(&Machine) -> Machine;

const SETTINGS: &[(&str, &str)] = &[("ottla.balancer.enable", "false")];

/// Creates a topic of one partition on `replicas`, and writes ten records.
pub(crate) async fn create_on(node: &TestNode, name: &str, replicas: &[u32]) {
    let brokers = replicas.iter().map(|id| BrokerId(*id as i32)).collect();
    let topic = CreatableTopic::default()
        .with_name(TopicName(StrBytes::from_string(name.to_owned())))
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_assignments(vec![CreatableReplicaAssignment::default().with_broker_ids(brokers)]);
    let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
    let response = node.client().call(Target::Any, Lane::GENERAL, &request).await.unwrap();
    assert_eq!(response.topics[0].error_code, 0);
    write(&node.client(), name, 10, 1).await;
}

pub(crate) fn partition(node: &TestNode, topic: &str) -> Partition {
    let image = node.node.context().image();
    Partition::clone(image.topic_by_name(topic).unwrap().partition(PartitionIndex(0)).unwrap())
}

pub(crate) async fn in_sync(node: &TestNode, topic: &str) {
    eventually(topic, || (!partition(node, topic).is_under_replicated()).then_some(())).await;
}

pub(crate) async fn start(cluster: &TestCluster, id: u32, machine: &Machine) -> TestNode {
    cluster.start_with(id, machine, &[1], SETTINGS).serves().await
}

/// Starts node 1 as the only voter.
pub(crate) async fn bootstrap(cluster: &TestCluster) -> TestNode {
    let first = cluster.start_with(1, &Machine::default(), &[1], SETTINGS);
    first.bootstrap(&[1]).await.unwrap();
    first.serves().await
}

/// Runs node `id` on `real`, on `unmounted` and on `real` again.
async fn records_return(cluster: &TestCluster, id: u32, real: Machine, unmounted: Machine) {
    let node = start(cluster, id, &real).await;
    // Enough for each log directory to have some, and for their replacements to be spread.
    let only: Vec<_> = (0..4).map(|number| format!("only-{id}-{number}")).collect();
    for topic in &only {
        create_on(&node, topic, &[id]).await;
    }
    let shared = format!("shared-{id}");
    create_on(&node, &shared, &[id, 1]).await;
    node.stop().await;

    let node = start(cluster, id, &unmounted).await;
    write(&node.client(), &shared, 10, 1).await;
    in_sync(&node, &shared).await;
    node.stop().await;

    let node = start(cluster, id, &real).await;
    for topic in &only {
        eventually(topic, || partition(&node, topic).leader).await;
        assert_eq!(node.consume(topic).await.len(), 10, "{topic}");
    }
    in_sync(&node, &shared).await;
    assert_eq!(node.consume(&shared).await.len(), 20, "{shared}");
    node.stop().await;
}

/// The node's metadata store is lost, but its directory and logs remain.
async fn rejoins_under_a_new_peer_id(cluster: &TestCluster, id: u32, leader: &TestNode) {
    let peer_id = async || {
        let replicas = leader.describe().await.replicas;
        replicas.iter().find(|replica| replica.node == id).unwrap().peer_id
    };
    let machine = Machine::default();
    let node = start(cluster, id, &machine).await;
    create_on(&node, "kept", &[id]).await;
    let before = peer_id().await;
    node.stop().await;

    let node = start(cluster, id, &machine.without_store()).await;
    assert!(peer_id().await > before);
    assert_eq!(node.consume("kept").await.len(), 10);
    node.stop().await;
}

/// The disk that replaced the real one has the only copy of the newest records.
async fn a_stale_disk_does_not_lead(cluster: &TestCluster, id: u32, other: u32) {
    // The metadata stays, so only the log directory's id shows that the disk is another one.
    let real = Machine::with_one_directory_and_metadata();
    let replacement = real.with_log_disks_replaced();
    let follower = start(cluster, other, &Machine::default()).await;
    let node = start(cluster, id, &real).await;
    create_on(&node, "stale", &[id, other]).await;
    node.stop().await;

    let node = start(cluster, id, &replacement).await;
    in_sync(&node, "stale").await;
    follower.stop().await;
    write(&node.client(), "stale", 10, 1).await;
    node.stop().await;

    let node = start(cluster, id, &real).await;
    assert_eq!(partition(&node, "stale").leader, None);
    node.stop().await;

    let node = start(cluster, id, &replacement).await;
    assert_eq!(eventually("a leader", || partition(&node, "stale").leader).await, NodeId(id));
    assert_eq!(node.consume("stale").await.len(), 20);
    node.stop().await;
}

/// One cluster serves all layouts concurrently, because each restart waits for timers.
#[tokio::test(flavor = "multi_thread")]
async fn records_survive_a_start_on_an_empty_mount_point_in_every_disk_layout() {
    let cluster = TestCluster::new(9);
    let first = bootstrap(&cluster).await;
    let layouts: [(Machine, Unmount); 5] = [
        (Machine::default(), Machine::with_first_disk_replaced),
        (Machine::with_two_directories(), Machine::with_first_disk_replaced),
        (Machine::with_two_directories(), Machine::with_second_disk_replaced),
        (Machine::with_metadata_directory(), Machine::with_metadata_disk_replaced),
        (Machine::with_one_directory_and_metadata(), Machine::with_log_disks_replaced),
    ];
    let runs = (2..).zip(layouts).map(|(id, (real, unmount))| {
        let unmounted = unmount(&real);
        records_return(&cluster, id, real, unmounted)
    });
    tokio::join!(
        join_all(runs),
        rejoins_under_a_new_peer_id(&cluster, 7, &first),
        a_stale_disk_does_not_lead(&cluster, 8, 9),
    );
    assert_eq!(voters(&first.describe().await), [1]);
    first.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_only_replica_keeps_its_files_if_the_partition_gained_a_replica_meanwhile() {
    let cluster = TestCluster::new(2);
    let first = bootstrap(&cluster).await;
    let real = Machine::default();
    let node = start(&cluster, 2, &real).await;
    create_on(&node, "only", &[2]).await;
    node.stop().await;

    let node = start(&cluster, 2, &Machine::default()).await;
    let image = node.node.context().image();
    assert!(image.topic_by_name("only").unwrap().partitions.values().all(|p| p.leader.is_none()));
    node.command("topic elect-leaders only --unclean --execute").await.assert(0, "only");
    begin_to_move(&first.client(), "only", &[2, 1]).await;
    moving(&first.client(), 0).await;
    write(&first.client(), "only", 3, 1).await;
    node.stop().await;

    let node = start(&cluster, 2, &real).await;
    in_sync(&node, "only").await;
    assert_eq!(first.consume("only").await.len(), 3);
    assert_eq!(real.files("only-0", ".discarded"), ["00000000000000000000.log.10.discarded"]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backup_of_a_clean_shutdown_does_not_lead() {
    let (cluster, machines) = (TestCluster::new(3), [(); 2].map(|()| Machine::default()));
    let voter = bootstrap(&cluster).await;
    let restored = start(&cluster, 2, &machines[0]).await;
    let intact = start(&cluster, 3, &machines[1]).await;
    create_on(&voter, "t", &[2, 3]).await;
    voter.set(Resource::Topic("t".into()), "min.insync.replicas", "2").await;
    restored.stop().await;
    let backup = machines[0].first().backup();
    let restored = start(&cluster, 2, &machines[0]).await;
    in_sync(&restored, "t").await;
    write(&voter.client(), "t", 10, 1).await;
    intact.stop().await;
    restored.stop().await;

    machines[0].first().restore(&backup, "");
    let restored = start(&cluster, 2, &machines[0]).await;
    assert_eq!(partition(&restored, "t").leader, None);
    let _intact = start(&cluster, 3, &machines[1]).await;
    in_sync(&restored, "t").await;
    assert_eq!(voter.consume("t").await.len(), 20);
}
