//! How the replica manager finds, keeps, configures and checkpoints logs.

use super::*;

#[tokio::test(start_paused = true)]
async fn logs_are_found_where_they_lie_though_the_image_does_not_say() {
    let dirs = [SimDir::named("-a"), SimDir::named("-b")];
    let image = image(TopicId(uuid::Uuid::from_u128(7)), 5);
    let partitions = opened(&dirs, &image).await;
    let misplaced = partitions.misplaced().borrow().clone();
    assert_eq!(misplaced.len(), 5);
    for partition in partitions.all() {
        append(&partition).await;
    }
    drop(partitions);
    dirs.iter().for_each(SimDir::kill);

    let partitions = opened(&dirs, &image).await;
    assert_eq!(*partitions.misplaced().borrow(), misplaced);
    for partition in partitions.all() {
        assert_eq!(partition.log().log_end_offset(), Offset(1));
    }
    // What is told while it is on its way is told again.
    let mut other = misplaced.clone();
    other.values_mut().next().unwrap().0 = uuid::Uuid::from_u128(9);
    partitions.told(&other);
    assert_eq!(partitions.misplaced().borrow().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_replica_of_a_directory_that_is_no_more_is_said_to_be_in_the_only_one() {
    let topic = TopicId(uuid::Uuid::from_u128(7));
    let at = TopicPartition { topic, partition: PartitionIndex(0) };
    let image = image(topic, 2);
    let mut gone = PartitionChangeRecord::new(at);
    gone.directories = Some(std::iter::once(DirectoryId(uuid::Uuid::from_u128(77))).collect());
    let batch = Batch { metadata_version: 1, records: vec![gone.into()] };
    let image = image.apply(2, &batch).0;
    let partitions = opened(&[SimDir::named("-a")], &image).await;
    let misplaced = partitions.misplaced().borrow().clone();
    assert_eq!(misplaced, [(at, DirectoryId(uuid::Uuid::from_u128(DIRECTORY)))].into());
}

#[tokio::test(start_paused = true)]
async fn an_only_replica_whose_disk_is_gone_is_named() {
    let registered = |directory: u128| RegisterBrokerRecord {
        broker_id: NODE.0,
        log_dirs: vec![uuid::Uuid::from_u128(directory).into()],
        ..RegisterBrokerRecord::default()
    };
    let logs = CapturedLogs::warnings_of("ottla_replication");
    for (directory, is_lost) in [(DIRECTORY, false), (DIRECTORY + 9, true)] {
        let batch = Batch { metadata_version: 1, records: vec![registered(directory).into()] };
        let image = image(TopicId(uuid::Uuid::from_u128(7)), 1).apply(2, &batch).0;
        opened(&[SimDir::named("-a")], &image).await;
        assert_eq!(logs.text().contains("only replica is missing"), is_lost);
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_nobody_needs_does_not_take_down_the_log_begun_in_its_place() {
    let dirs = [SimDir::named("-a"), SimDir::named("-b")];
    let image = image(TopicId(uuid::Uuid::from_u128(7)), 1);
    let partitions = opened(&dirs, &image).await;
    let [partition] = &partitions.all()[..] else { panic!("one partition is led") };
    append(partition).await;
    let log = partition.log();
    let holds = |one: &&Arc<LogDirectory>| one.log("t", PartitionIndex(0)).is_some();
    let at = partitions.directories().iter().position(|one| holds(&one)).unwrap();
    let to = &partitions.directories()[1 - at];
    let copy = to.begin_future(&log, log.config(), NOW_MS).unwrap();
    copy.flush().unwrap();
    drop((copy, log, partitions));
    dirs.iter().for_each(SimDir::kill);

    // The other directory is lost, and the replica begins anew here.
    let dir = &dirs[1 - at];
    let directory = LogDirectory::open(Arc::new(dir.clone())).unwrap();
    let config = Arc::default();
    let topic = TopicId(uuid::Uuid::from_u128(7));
    let log = directory.create("t", PartitionIndex(0), topic, config, NOW_MS).unwrap();
    log.truncate_fully_and_start_at(Offset(5)).unwrap();
    log.flush().unwrap();
    directory.checkpoint().unwrap();
    drop((log, directory));
    dir.kill();

    let partitions = opened(std::slice::from_ref(dir), &image).await;
    assert!(partitions.directories()[0].failure().is_none());
    assert_eq!(partitions.all()[0].log().log_end_offset(), Offset(5));
}

#[tokio::test(start_paused = true)]
async fn a_replica_is_not_deleted_where_it_is_in_use_while_its_copy_takes_over() {
    let topic = TopicId(uuid::Uuid::from_u128(7));
    let before = image(topic, 1);
    let dir = SimDir::named("-a");
    let partitions = opened(std::slice::from_ref(&dir), &before).await;
    let [partition] = &partitions.all()[..] else { panic!("one partition is led") };
    append(partition).await;
    let directory = &partitions.directories()[0];
    directory.moved().insert("t-0", Offset(1)).unwrap();
    // Meanwhile the controller says where it is.
    let at = TopicPartition { topic, partition: PartitionIndex(0) };
    let mut told = PartitionChangeRecord::new(at);
    told.directories =
        Some(std::iter::once(directory.ownership().meta().unwrap().directory_id).collect());
    let batch = Batch { metadata_version: 1, records: vec![told.into()] };
    partitions.reconcile(&before.apply(2, &batch).0).await.unwrap();
    assert!(directory.moved().has("t", PartitionIndex(0)), "it is taken for what a move has left");
}

#[tokio::test(start_paused = true)]
async fn what_is_committed_is_known_after_an_orderly_end() {
    let dirs = [SimDir::named("-a"), SimDir::named("-b")];
    let partitions = opened(&dirs, &image(TopicId(uuid::Uuid::from_u128(7)), 1)).await;
    let [partition] = &partitions.all()[..] else { panic!("one partition is led") };
    append(partition).await;
    let name = partition.log().name().to_owned();
    partitions.close();
    drop(partitions);
    dirs.iter().for_each(SimDir::kill);

    let known = dirs
        .iter()
        .find_map(|dir| LogDirectory::open(Arc::new(dir.clone())).unwrap().high_watermark(&name));
    assert_eq!(known, Some(Offset(1)));
}

#[tokio::test(start_paused = true)]
async fn a_log_that_an_operator_has_put_away_is_not_deleted() {
    let dir = SimDir::named("-a");
    let topic = TopicId(uuid::Uuid::from_u128(7));
    // As the advice for a damaged log says.
    let directory = LogDirectory::open(Arc::new(dir.clone())).unwrap();
    let log = directory.create("t-0", PartitionIndex(20_261_222), topic, Arc::default(), NOW_MS);
    log.unwrap().flush().unwrap();
    drop(directory);
    dir.create_dir("backup-2026").unwrap();
    let partitions = opened(std::slice::from_ref(&dir), &image(topic, 1)).await;
    partitions.directories()[0].ownership().sweep().unwrap();
    let left = dir.list("").unwrap();
    for name in ["t-0-20261222", "backup-2026"] {
        assert!(left.iter().any(|entry| entry.name.starts_with(name)), "{name}: {left:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_log_that_moved_while_its_directory_was_away_is_not_deleted() {
    let dirs = [SimDir::named("-a"), SimDir::named("-b")];
    let topic = TopicId(uuid::Uuid::from_u128(7));
    let at = |index| TopicPartition { topic, partition: PartitionIndex(index) };
    for (dir, index) in dirs.iter().zip(0..) {
        let directory = LogDirectory::open(Arc::new(dir.clone())).unwrap();
        let log = directory.create("t", PartitionIndex(index), topic, Arc::default(), NOW_MS);
        log.unwrap().flush().unwrap();
        drop(directory);
        dir.kill();
    }
    // This node registered last without its second directory.
    let mut records = vec![
        RegisterBrokerRecord {
            broker_id: NODE.0,
            log_dirs: vec![uuid::Uuid::from_u128(DIRECTORY).into()],
            ..RegisterBrokerRecord::default()
        }
        .into(),
    ];
    for index in 0..2 {
        let mut moved = PartitionChangeRecord::new(at(index));
        moved.replicas = Some(std::iter::once(NodeId(2)).collect());
        moved.directories = Some(std::iter::once(directory::UNASSIGNED).collect());
        records.push(moved.into());
    }
    let image = image(topic, 2).apply(2, &Batch { metadata_version: 1, records }).0;
    let partitions = opened(&dirs, &image).await;
    let left = dirs.each_ref().map(|dir| {
        let names = dir.list("").unwrap().into_iter().map(|entry| entry.name);
        names
            .filter(|name| name.starts_with("t-") && !name.ends_with("-delete"))
            .collect::<Vec<_>>()
    });
    drop(partitions);
    assert!(left[0].is_empty(), "{left:?}");
    assert!(matches!(&left[1][..], [kept] if kept.ends_with("-stray")), "{left:?}");
}

#[tokio::test(start_paused = true)]
async fn closed_segments_are_flushed_though_no_policy_says_so() {
    let image = image(TopicId(uuid::Uuid::from_u128(7)), 1);
    let partitions = opened(&[SimDir::named("-a")], &image).await;
    let [partition] = &partitions.all()[..] else { panic!("one partition is led") };
    let never = TopicConfig { flush_messages: i64::MAX, ..TopicConfig::default() };
    partition.assign(Assignment::Lead(registration(0, &[NODE]), Vec::new()), Arc::new(never));
    let small = LogConfig { segment_bytes: 100, ..LogConfig::default() };
    partition.log().set_config(Arc::new(small));
    for _ in 0..3 {
        append(partition).await;
    }
    assert_eq!(partition.log().recovery_point(), Offset::ZERO);
    partitions.checkpoint();
    // Else they are never compacted, and all of them are read after a crash.
    assert!(partition.log().recovery_point() >= Offset(2));
}

#[tokio::test(start_paused = true)]
async fn a_whole_image_brings_other_settings_into_force() {
    let before = image(TopicId(uuid::Uuid::from_u128(7)), 1);
    let partitions = opened(&[SimDir::named("-a")], &before).await;
    let set = ConfigRecord {
        resource_type: ConfigResourceType::Topic as i32,
        resource_name: "t".to_owned(),
        name: "retention.ms".to_owned(),
        value: Some("5000".to_owned()),
    };
    let batch = Batch { metadata_version: 1, records: vec![set.into()] };
    partitions.reconcile(&before.apply(2, &batch).0).await.unwrap();
    let [partition] = &partitions.all()[..] else { panic!("one partition is led") };
    assert_eq!(partition.log().config().retention_ms, 5_000);
}
