//! What becomes of a broker that falls silent.

use std::time::Duration;

use kafka_protocol::messages::{
    DescribeTopicPartitionsRequest, FetchRequest, FindCoordinatorRequest, MetadataRequest,
    fetch_request::{FetchPartition, FetchTopic},
    metadata_request::MetadataRequestTopic,
};
use ottla_client::{Lane, NewTopic, Target, TopicView};
use ottla_cluster::VotersChange::Lead;
use ottla_core::{
    base::NodeId,
    protocol::{ResponseError, StrBytes},
};
use ottla_log::Dir as _;
use ottla_metadata::{Batch, records::BrokerRegistrationChangeRecord};
use tokio::time::timeout;

use crate::{
    common::{FAILURE_DETECTOR, LONG, Machine, TestCluster, TestNode, call, eventually},
    topics::write,
};

/// So long that nobody is fenced because its session has ended.
const ENDLESS: [(&str, &str); 1] = [("broker.session.timeout.ms", "3600000")];

fn leader(topic: &TopicView) -> Option<u32> {
    topic.partition(0).and_then(|partition| u32::try_from(partition.leader).ok())
}

/// Makes the topic `t` with a replica on each of three nodes. Returns who leads it.
pub(crate) async fn replicated(nodes: &[TestNode]) -> u32 {
    let topic = NewTopic {
        name: "t".to_owned(),
        partitions: Some(1),
        replication_factor: Some(3),
        configs: Vec::new(),
    };
    nodes[0].client().create_topic(&topic, false).await.unwrap();
    for node in nodes {
        node.hears_of("t").await;
    }
    leader(&nodes[0].client().topic("t").await.unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_answer_after_a_leader_has_fallen_silent_names_another() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.three(&[ENDLESS[0], FAILURE_DETECTOR]).await;
    let silent = replicated(&nodes).await;
    let others: Vec<_> = (1..=3).filter(|id| *id != silent).collect();
    let clients: Vec<_> = others.iter().map(|id| nodes[*id as usize - 1].client()).collect();

    // As if its process were stopped: it is there, and nobody hears of it.
    let transport = nodes[silent as usize - 1].cluster().local.transport().cloned();
    transport.expect("it has one").stop().await;

    for client in &clients {
        let found = leader(&client.topic("t").await.unwrap());
        assert!(found.is_some_and(|leader| others.contains(&leader)), "{found:?}");
    }
    let image = nodes[others[0] as usize - 1].node.context().image();
    assert!(image.broker(NodeId(silent)).unwrap().fenced);
    let counted = || {
        others.iter().map(|id| nodes[*id as usize - 1].cluster().fencer.fenced_count()).sum::<u64>()
    };
    assert_eq!(eventually("it is counted", || Some(counted()).filter(|sum| *sum > 0)).await, 1);
}

fn metadata_of(topic: &str) -> MetadataRequest {
    let name = StrBytes::from_string(topic.to_owned());
    let topic = MetadataRequestTopic::default().with_name(Some(name.into()));
    MetadataRequest::default().with_topics(Some(vec![topic])).with_allow_auto_topic_creation(false)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_healthy_cluster_directs_clients_without_requests_between_nodes() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.three(&ENDLESS).await;
    let asked = &nodes[replicated(&nodes).await as usize % 3];
    let mut stream = asked.connect().await;
    let find = FindCoordinatorRequest::default().with_key("group".into());
    let describe = DescribeTopicPartitionsRequest::default();
    let served = || -> f64 {
        nodes.iter().map(|node| node.metric("ottla_cluster_requests_served_total").unwrap()).sum()
    };
    // Heartbeats are requests too, so some rounds have a few.
    let quiet_round = async {
        loop {
            let before = served();
            let metadata = call(&mut stream, &metadata_of("t"), 12).await;
            assert_eq!(metadata.topics[0].error_code, 0);
            assert!(!call(&mut stream, &describe, 0).await.topics.is_empty());
            if call(&mut stream, &find, 3).await.error_code == 0 && served() == before {
                break;
            }
        }
    };
    timeout(LONG, quiet_round).await.expect("a round causes no request between nodes");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_cut_off_does_not_say_that_a_topic_is_not_there() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.three(&[]).await;
    let client = nodes[2].client();
    let topics = [MetadataRequestTopic::default().with_name(Some(StrBytes::from("new").into()))];
    let request = MetadataRequest::default()
        .with_topics(Some(topics.to_vec()))
        .with_allow_auto_topic_creation(false);
    let told = async || {
        let answer = client.call(Target::Any, Lane::GENERAL, &request).await.unwrap();
        (answer.topics[0].error_code, answer.controller_id.0)
    };
    let (code, controller) = told().await;
    assert_eq!(code, ResponseError::UnknownTopicOrPartition.code());
    assert!(controller > 0);

    let transport = nodes[2].cluster().local.transport().cloned();
    transport.expect("it has one").stop().await;
    nodes[0].create_topic("new").await;
    let mut status = nodes[2].node.context().quorum.watch_status();
    let alone = status.wait_for(|status| status.leader().is_none());
    timeout(LONG, alone).await.expect("it knows of no leader").unwrap();
    assert_eq!(told().await, (ResponseError::LeaderNotAvailable.code(), -1));
}

/// The consumer would reset its position, and process records twice or skip them.
#[tokio::test(flavor = "multi_thread")]
async fn an_isolated_leader_does_not_report_a_later_offset_as_out_of_range() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.three(&[]).await;
    let leader = &nodes[replicated(&nodes).await as usize - 1];
    let address = leader.node.bootstrap_servers().next().unwrap();
    let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
    let mut error_at = async |offset| {
        let partition = FetchPartition::default().with_fetch_offset(offset);
        let topic = FetchTopic::default().with_topic(StrBytes::from("t").into());
        let request =
            FetchRequest::default().with_topics(vec![topic.with_partitions(vec![partition])]);
        let response = call(&mut stream, &request, 12).await;
        ResponseError::try_from_code(response.responses[0].partitions[0].error_code)
    };
    // On a busy machine the quorum may take several attempts to confirm the leadership.
    let confirmed = async { while error_at(5).await != Some(ResponseError::OffsetOutOfRange) {} };
    timeout(LONG, confirmed).await.unwrap();

    leader.cluster().local.transport().cloned().expect("it has one").stop().await;
    assert_eq!(error_at(5).await, Some(ResponseError::NotLeaderOrFollower));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_cut_off_names_no_leader_that_it_does_not_reach() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.three(&[]).await;
    let first = replicated(&nodes).await;
    let cut_off = &nodes[first as usize % 3];
    let client = cut_off.client();
    let topics = [MetadataRequestTopic::default().with_name(Some(StrBytes::from("t").into()))];
    let request = MetadataRequest::default().with_topics(Some(topics.to_vec()));
    let told = async || {
        let answer = client.call(Target::Any, Lane::GENERAL, &request).await.unwrap();
        let partition = &answer.topics[0].partitions[0];
        (partition.error_code, partition.leader_id.0)
    };
    assert_eq!(told().await, (0, first as i32));

    let transport = cut_off.cluster().local.transport().cloned();
    transport.expect("it has one").stop().await;
    let mut status = cut_off.node.context().quorum.watch_status();
    let alone = status.wait_for(|status| status.leader().is_none());
    timeout(LONG, alone).await.expect("it knows of no leader").unwrap();
    assert_eq!(told().await, (ResponseError::LeaderNotAvailable.code(), -1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_comes_back_with_another_disk_need_not_wait_for_its_former_self() {
    let cluster = TestCluster::new(4);
    let nodes = cluster.three(&ENDLESS).await;
    let transport = nodes[2].cluster().local.transport().cloned();
    transport.expect("it has one").stop().await;
    let anew = cluster.start_at(3, cluster.port(4), &Machine::default(), &[1, 2]);
    anew.serves().await.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn others_lead_while_a_node_recovers_that_was_back_before_its_silence_was_noticed() {
    let cluster = TestCluster::new(3);
    let settings = ENDLESS;
    let machines = [(); 3].map(|()| Machine::default());
    let mut nodes = cluster.all(&machines, &settings).await;
    let crashed = replicated(&nodes).await;
    write(&nodes[0].client(), "t", 1, 1).await;
    let (node, machine) = (nodes.remove(crashed as usize - 1), &machines[crashed as usize - 1]);
    // It neither takes its leave, nor are its logs known to be whole.
    let transport = node.cluster().local.transport().cloned();
    transport.expect("it has one").stop().await;
    node.stop().await;
    machine.first().remove_file(".kafka_cleanshutdown").unwrap();

    let recovery = machine.first().hold_segments();
    let again = cluster.start_with(crashed, machine, &[1, 2, 3], &settings);
    let first_answer = nodes[0].client().topic("t").await.unwrap();
    assert!(leader(&first_answer).is_some_and(|leader| leader != crashed), "{first_answer:?}");
    write(&nodes[0].client(), "t", 1, 1).await;
    assert!(std::net::TcpStream::connect(again.address).is_err(), "a client would wait there");
    drop(recovery);
    again.serves().await;
}

/// Else writes would wait for it until its silence is noticed.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_stops_before_it_hears_that_it_is_unfenced_still_takes_its_leave() {
    let cluster = TestCluster::new(3);
    let mut nodes = cluster.three(&ENDLESS).await;
    replicated(&nodes).await;
    let earlier = nodes[2].node.context().image();
    let fenced = BrokerRegistrationChangeRecord {
        broker_id: 3,
        broker_epoch: earlier.broker(NodeId(3)).unwrap().epoch.0,
        fenced: Some(true),
        ..Default::default()
    };
    let batch = Batch::new(vec![fenced.into()]);
    let (outdated, _) = earlier.apply(earlier.applied_index() + 1, &batch);
    nodes[0].create_topic("later").await;
    nodes[2].hears_of("later").await;

    let stops = nodes.remove(2);
    stops.node.context().published.publish(outdated.into());
    stops.stop().await;
    let has_left = || nodes[0].node.context().image().broker(NodeId(3))?.fenced.then_some(());
    eventually("the others know that it has left", has_left).await;
}

mod timed {
    use std::fs;

    use super::*;
    use crate::quorum::{
        operator_commands::process::Ports,
        self_bootstrap::{ottla, run},
    };

    /// Only a real process has its TCP connections closed while its QUIC connections stay open.
    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "asserts a duration"]
    async fn learners_join_without_a_warning_and_never_name_a_killed_leader() {
        let (directory, ports) = (tempfile::TempDir::new().unwrap(), Ports::reserve());
        let directory = directory.path();
        assert_eq!(run(directory, "cert secret --file secret").await.0, Some(0));
        let mut nodes = [0, 1, 2].map(|id: u16| {
            let (kafka, cluster, seed) = (ports.kafka + id, ports.cluster + id, ports.cluster);
            let settings = format!(
                "node.id={id}\nlog.dirs=data-{id}\nlisteners=PLAINTEXT://127.0.0.1:{kafka}\n\
                 ottla.cluster.listener=127.0.0.1:{cluster}\nottla.seeds=127.0.0.1:{seed}\n\
                 ottla.bootstrap.voters=0\nottla.cluster.secret.file=secret\nottla.http.listener=\n"
            );
            fs::write(directory.join(format!("{id}.properties")), settings).unwrap();
            let log = fs::File::create(directory.join(format!("{id}.log"))).unwrap();
            let mut server = ottla(directory, &format!("server {id}.properties"));
            server.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap()
        });
        for id in 0..3 {
            let read = || fs::read_to_string(directory.join(format!("{id}.log"))).ok();
            let log =
                eventually("readiness", || read().filter(|log| log.contains("ready: boot"))).await;
            let is_warning = |line: &str| line.contains("WARN") && line.contains("::cluster::");
            assert!(!log.lines().any(is_warning), "{log}");
        }
        let address = format!("127.0.0.1:{}", ports.kafka + 1);
        let create = format!("-b {address} topic create t --partitions 3 --replication-factor 3");
        assert_eq!(run(directory, &create).await.0, Some(0));
        let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
        let mut leaders = async || -> Vec<i32> {
            let response = call(&mut stream, &metadata_of("t"), 12).await;
            response.topics[0].partitions.iter().map(|one| one.leader_id.0).collect()
        };
        assert!(leaders().await.contains(&2));

        nodes[2].kill().await.unwrap();
        let after = leaders().await;
        assert!(after.len() == 3 && after.iter().all(|id| [0, 1].contains(id)), "{after:?}");
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "asserts a duration"]
    async fn a_new_topic_is_immediately_visible_on_every_node() {
        let cluster = TestCluster::new(3);
        let nodes = cluster.three(&ENDLESS).await;
        for round in 0..9 {
            let (name, mut other) = (format!("t{round}"), nodes[round % 3].connect().await);
            nodes[round / 3].create_topic(&name).await;
            assert_eq!(call(&mut other, &metadata_of(&name), 12).await.topics[0].error_code, 0);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "asserts a duration"]
    async fn a_request_does_not_wait_for_a_broker_that_leads_none_of_its_partitions() {
        let cluster = TestCluster::new(3);
        let nodes = cluster.three(&ENDLESS).await;
        let leader = replicated(&nodes).await as usize;
        let mut stream = nodes[leader % 3].connect().await;
        nodes[(leader + 1) % 3].cluster().local.transport().cloned().unwrap().stop().await;
        let request = metadata_of("t");
        let response = timeout(Duration::from_secs(2), call(&mut stream, &request, 12)).await;
        assert_eq!(response.unwrap().topics[0].partitions[0].leader_id.0, leader as i32);
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "asserts a duration"]
    async fn a_broker_that_is_only_out_of_reach_is_waited_for_once() {
        let cluster = TestCluster::new(3);
        let nodes = cluster.three(&ENDLESS).await;
        let leader = replicated(&nodes).await as usize;
        let transport = nodes[leader - 1].cluster().local.transport().cloned();
        transport.expect("it has one").stop().await;
        nodes[leader % 3].client().refresh_all().await.unwrap();
        // A client that has heard of no other node yet.
        let again = nodes[leader % 3].client();
        let again = timeout(Duration::from_secs(2), again.refresh_all()).await;
        again.expect("it is answered at once").unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "asserts a duration"]
    async fn a_broker_whose_connection_was_lost_is_asked_again() {
        let cluster = TestCluster::new(3);
        let nodes = cluster.three(&ENDLESS).await;
        let leader = replicated(&nodes).await;
        let client = nodes[leader as usize % 3].client();
        client.refresh_all().await.unwrap();
        let transport =
            nodes[leader as usize - 1].cluster().local.transport().cloned().expect("it has one");
        // Each time there is a pause before the next attempt to connect.
        for _ in 0..5 {
            transport.disconnect(NodeId(leader % 3 + 1), "a test");
            let refreshed = timeout(Duration::from_secs(2), client.refresh_all()).await;
            refreshed.expect("it waits for no more than a connection").unwrap();
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "asserts a duration"]
    async fn nobody_is_fenced_while_the_metadata_does_not_change() {
        let cluster = TestCluster::new(3);
        let session =
            [("broker.session.timeout.ms", "2000"), ("broker.heartbeat.interval.ms", "100")];
        let nodes = cluster.three(&session).await;
        let next = 1 + nodes[0].describe().await.leader % 3;
        // Its first entry changes nothing, and nobody may wait for an image of it.
        nodes[0].voters(Lead, next).await.unwrap();
        let published = &nodes[0].node.context().published;
        let fenced = published.wait_until(|image| image.brokers().any(|broker| broker.fenced));
        assert!(timeout(Duration::from_secs(3), fenced).await.is_err());
    }
}
