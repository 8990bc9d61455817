//! Which replicas may join the ISR, and responses to AlterPartition.

use ottla_metadata::{Epochs, ResignRequest, ResignResponse, Resignation, ResignationCause};

use super::*;

#[tokio::test(start_paused = true)]
async fn a_replica_in_an_offline_directory_may_not_be_in_sync() {
    let topic = TopicId(uuid::Uuid::from_u128(7));
    let at = TopicPartition { topic, partition: PartitionIndex(0) };
    let (online, offline) = (uuid::Uuid::from_u128(21), uuid::Uuid::from_u128(22));
    for (directory, is_active) in [(online, true), (offline, false)] {
        let other = RegisterBrokerRecord {
            broker_id: 2,
            log_dirs: vec![online.into()],
            ..RegisterBrokerRecord::default()
        };
        let mut change = PartitionChangeRecord::new(at);
        change.replicas = Some([NODE, NodeId(2)].into_iter().collect());
        let directories = [directory::UNASSIGNED, DirectoryId(directory)];
        change.directories = Some(directories.into_iter().collect());
        let batch = Batch { metadata_version: 1, records: vec![other.into(), change.into()] };
        let image = image(topic, 1).apply(2, &batch).0;
        let partitions = opened(&[SimDir::named("-a")], &image).await;
        let registration = partitions.lookup(at).unwrap().state().registration().unwrap();
        assert_eq!(registration.active.contains_key(&NodeId(2)), is_active);
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_leaves_the_isr_is_logged_with_its_cause() {
    let topic = TopicId(uuid::Uuid::from_u128(7));
    let at = TopicPartition { topic, partition: PartitionIndex(0) };
    let other = RegisterBrokerRecord { broker_id: 2, ..RegisterBrokerRecord::default() };
    let mut grown = PartitionChangeRecord::new(at);
    grown.replicas = Some([NODE, NodeId(2)].into_iter().collect());
    grown.isr.clone_from(&grown.replicas);
    grown.directories = Some([directory::UNASSIGNED; 2].into_iter().collect());
    let image = image(topic, 1).apply(2, &Batch::new(vec![other.into(), grown.into()])).0;
    let partitions = opened(&[SimDir::named("-a")], &image).await;

    let logs = CapturedLogs::warnings_of("ottla");
    let mut shrunk = PartitionChangeRecord::new(at);
    shrunk.isr = Some([NODE].into_iter().collect());
    let (later, delta) = image.apply(3, &Batch::new(vec![shrunk.into()]));
    partitions.apply(&later, &delta).await.unwrap();
    time::timeout(Duration::from_secs(2), partitions.log_isr_changes()).await.unwrap_err();
    let text = logs.text();
    assert!(text.contains("is not connected") && text.contains("node=2 partitions=1"), "{text}");
}

/// An answer to a question about the ISR of the one partition.
fn answered(request: &AlterPartitionRequest, code: i16) -> AlterPartitionResponse {
    let topic = &request.topics[0];
    let partition = PartitionData::default()
        .with_partition_index(topic.partitions[0].partition_index)
        .with_error_code(code);
    let topic = TopicData::default().with_topic_id(topic.topic_id).with_partitions(vec![partition]);
    AlterPartitionResponse::default().with_topics(vec![topic])
}

#[tokio::test(start_paused = true)]
async fn an_answer_of_an_earlier_leadership_is_not_taken_for_one_of_this() {
    let topic = TopicId(uuid::Uuid::from_u128(7));
    let at = TopicPartition { topic, partition: PartitionIndex(0) };
    let mut first = PartitionChangeRecord::new(at);
    first.leader_recovery_state = Some(1);
    let mut second = PartitionChangeRecord::new(at);
    second.leader = Some(LeaderChange { leader: Some(NODE.0) });
    let change = |image: &MetadataImage, index, record: PartitionChangeRecord| {
        image.apply(index, &Batch { metadata_version: 1, records: vec![record.into()] })
    };
    let (image, _) = change(&image(topic, 1), 2, first);
    let (later, delta) = change(&image, 3, second);

    let partitions = Arc::new(opened(&[SimDir::named("-a")], &image).await);
    let asked = Arc::new(Mutex::new(Vec::new()));
    let ask = |request: AlterPartitionRequest| {
        let asked = Arc::clone(&asked);
        async move {
            let leader_epoch = request.topics[0].partitions[0].leader_epoch;
            asked.lock().push(leader_epoch);
            // The first is refused when another leadership has its own question.
            let (pause_ms, error) = match leader_epoch {
                0 => (100, ResponseError::IneligibleReplica.code()),
                _ => (1_000, 0),
            };
            time::sleep(Duration::from_millis(pause_ms)).await;
            Some(answered(&request, error))
        }
        .boxed()
    };
    let follow = async {
        time::sleep(Duration::from_millis(50)).await;
        partitions.apply(&later, &delta).await.unwrap();
        time::sleep(Duration::from_secs(5)).await;
    };
    tokio::select! {
        () = partitions.ask_controller(&ask, &|request| panic!("{request:?}")) => {}
        () = partitions.keep_deadlines() => {}
        () = follow => {}
    }
    assert_eq!(*asked.lock(), [0, 1], "one question each, as none was refused of the second");
}

#[tokio::test(start_paused = true)]
async fn a_leader_resigns_with_its_epochs_and_redirects_clients_before_its_metadata_changes() {
    let topic = TopicId(uuid::Uuid::from_u128(7));
    let at = TopicPartition { topic, partition: PartitionIndex(0) };
    let other = RegisterBrokerRecord { broker_id: 2, ..RegisterBrokerRecord::default() };
    let mut grown = PartitionChangeRecord::new(at);
    grown.replicas = Some([NODE, NodeId(2)].into_iter().collect());
    grown.isr.clone_from(&grown.replicas);
    grown.directories = Some([directory::UNASSIGNED; 2].into_iter().collect());
    let image = image(topic, 1).apply(2, &Batch::new(vec![other.into(), grown.into()])).0;
    let partitions = opened(&[SimDir::named("-a")], &image).await;
    let led = partitions.sample_leaderships(&image);
    assert_eq!((led.len(), led[0].is_leading, led[0].quorum), (1, true, 2));

    let replica = partitions.lookup(at).unwrap();
    replica.resign(ResignationCause::Disk, led[0].others.clone());
    assert!(!replica.is_cut_off());
    let sent = Mutex::new(Vec::new());
    let resign = |request: ResignRequest| {
        sent.lock().extend(request.resignations);
        async { Some(ResignResponse { error_code: 0, error_codes: vec![0] }) }.boxed()
    };
    let sending = partitions.ask_controller(&|request| panic!("{request:?}"), &resign);
    time::timeout(Duration::from_secs(1), sending).await.unwrap_err();
    let epochs = Epochs::new(LeaderEpoch(0), PartitionEpoch(1));
    let expected = Resignation::of_leader(at, ResignationCause::Disk, [NodeId(2)], epochs);
    assert_eq!(*sent.lock(), [expected]);
    assert!(replica.is_cut_off());
}
