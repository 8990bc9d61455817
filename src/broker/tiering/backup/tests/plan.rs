//! The metadata of a restored cluster.

use ottla_core::security::acl::{Acl, ROLES_VERSION, ResourceType};
use ottla_metadata::records::{
    AccessControlEntryRecord, FeatureLevelRecord, PartitionChangeRecord, RemoveTopicRecord,
};

use super::*;
use crate::{backup::report::Records, tier};

#[tokio::test(start_paused = true)]
async fn partitions_wait_in_higher_epochs_and_the_former_cluster_is_fenced() {
    let bucket = SimulatedBucket::new(1);
    let node = ConfigResource::broker(NodeId(1));
    let mut moving = PartitionChangeRecord::new(at(1, 1));
    moving.removing_replicas = Some([NodeId(2)].into_iter().collect());
    let former = cluster([
        topic("a", 1, 2),
        topic("local", 2, 1),
        vec![moving.into()],
        config(&node, "advertised.listeners", "PLAINTEXT://former:1"),
        config(&node, "log.retention.ms", "5"),
    ]);
    back_up(&bucket, &former, &keys(KEY)).await;
    let stored = manifest("a", at(1, 0), 40);
    store(&bucket, &stored).await;

    let plan = restore(&bucket, &keys(KEY)).await.unwrap();
    let image = &plan.image;
    assert_eq!(Vec::from_iter(image.restores()), [at(1, 0), at(1, 1), at(2, 0)]);
    let epoch = |at| image.partition(at).unwrap().leader_epoch.0;
    assert_eq!((epoch(at(1, 0)), epoch(at(2, 0))), (1_007, 1_003));
    assert_eq!(*image.partition(at(1, 1)).unwrap().replicas, [NodeId(1)]);
    assert_eq!((image.remote_generation(), image.next_producer_id().0), (RESTORED, 1 << 32));
    assert_eq!(Vec::from_iter(image.config_map(&node).into_keys()), ["log.retention.ms"]);
    let target = image.config_value(&ConfigResource::all_brokers(), "ottla.quorum.voters.target");
    assert_eq!((target, plan.report.warnings.len()), (Some("3"), 2));
    assert_eq!(reported(&plan, 2).records, Records::Empty);
    let ends = [at(1, 0), at(1, 1), at(1, 2)].map(|at| plan.ends.of(at).map(|end| end.0));
    assert_eq!(ends, [Some(40), Some(0), None]);
    let fenced = tier::load_manifest(&bucket, stored.place).await.unwrap().unwrap().0;
    assert_eq!(fenced.writer.generation, RESTORED);

    // A repetition gives the same result, and an earlier restore cannot undo the fence.
    assert_eq!(restore(&bucket, &keys(KEY)).await.unwrap().image, plan.image);
    assert!(matches!(Survey::take(&bucket, |_| true, Some(2)).await, Err(Error::Fenced(_))));
}

#[tokio::test(start_paused = true)]
async fn what_is_newer_than_the_backup_comes_from_the_manifests() {
    let bucket = SimulatedBucket::new(1);
    let retention = |topic, value| config(&ConfigResource::topic(topic), "retention.ms", value);
    let former = cluster([
        topic("grown", 1, 1),
        retention("grown", "5"),
        topic("recreated", 2, 1),
        retention("recreated", "6"),
        topic("kept", 3, 1),
        retention("kept", "7"),
    ]);
    back_up(&bucket, &former, &keys(KEY)).await;
    for (name, id, partitions, written_ms) in [
        ("grown", at(1, 1), 3, TAKEN_MS + 1),
        ("recreated", at(2, 0), 1, TAKEN_MS - 1),
        ("recreated", at(4, 0), 1, TAKEN_MS + 1),
        ("kept", at(3, 0), 1, TAKEN_MS - 1),
        ("kept", at(5, 0), 1, TAKEN_MS - 2),
        ("new", at(6, 2), 4, TAKEN_MS + 1),
    ] {
        let mut manifest = Manifest { written_ms, ..manifest(name, id, 10) };
        manifest.topic.partitions = partitions;
        manifest.topic.replication_factor = 3;
        manifest.topic.configs = vec![("retention.ms".to_owned(), "-1".to_owned())];
        manifest.place.incarnation = u64::from(name == "new");
        store(&bucket, &manifest).await;
    }

    let plan = restore(&bucket, &keys(KEY)).await.unwrap();
    let describe = |topic| {
        let topic = plan.image.topic(id(topic)).unwrap();
        let retention =
            plan.image.config_value(&ConfigResource::topic(&topic.name), "retention.ms");
        let replicas = topic.partitions.values().next_back().unwrap().replicas.len();
        (topic.name.to_string(), topic.partitions.len(), replicas, retention.unwrap())
    };
    let expected = [
        ("grown".to_owned(), 3, 2, "-1"),
        (format!("recreated-restored-{}", id(2)), 1, 2, "6"),
        ("kept".to_owned(), 1, 2, "7"),
        ("recreated".to_owned(), 1, 3, "-1"),
        (format!("kept-restored-{}", id(5)), 1, 3, "-1"),
        ("new".to_owned(), 4, 3, "-1"),
    ];
    assert_eq!([1, 2, 3, 4, 5, 6].map(describe), expected);
    assert_eq!(
        [1, 2, 3, 4, 5, 6].map(|topic| reported(&plan, topic).notes.len()),
        [3, 1, 0, 1, 2, 2]
    );
    assert_eq!((plan.image.remote_incarnation(id(6)), plan.report.nodes_needed), (1, 3));
}

#[tokio::test(start_paused = true)]
async fn deleted_topics_and_damaged_manifests_are_reported() {
    let bucket = SimulatedBucket::new(1);
    let former = cluster([topic("deleted", 1, 1), topic("damaged", 2, 1)]);
    let former = with(&former, vec![RemoveTopicRecord { topic_id: id(1).into() }.into()]);
    back_up(&bucket, &former, &keys(KEY)).await;
    for (name, topic) in [("deleted", 1), ("damaged", 2), ("unknown", 3)] {
        let manifest = manifest(name, at(topic, 0), 10);
        store(&bucket, &manifest).await;
        if topic > 1 {
            bucket.damage(&manifest.place.manifest_key());
        }
    }
    let plan = restore(&bucket, &keys(KEY)).await.unwrap();
    assert_eq!(Vec::from_iter(plan.image.topics().map(|topic| topic.id)), [id(2)]);
    assert!(plan.image.topic_deletion(id(1)).is_some());
    for (topic, note) in [(1, "ottla topic restore"), (2, "stays offline"), (3, "are damaged")] {
        assert!(reported(&plan, topic).notes[0].contains(note), "{:?}", plan.report);
    }
    assert_eq!(plan.ends.of(at(2, 0)), Some(Offset::ZERO));
}

#[tokio::test(start_paused = true)]
async fn uploaded_topics_report_their_kind_and_their_partitions_without_objects() {
    for (name, value, records) in [
        ("remote.storage.enable", "true", Records::Tiered),
        ("cleanup.policy", "compact", Records::Downloaded),
    ] {
        let bucket = SimulatedBucket::new(1);
        let uploaded = config(&ConfigResource::topic("t"), name, value);
        let former = cluster([topic("t", 1, 3), uploaded, topic("local", 2, 1)]);
        back_up(&bucket, &former, &keys(KEY)).await;
        let manifest = manifest("t", at(1, 1), 10);
        store(&bucket, &manifest).await;
        bucket.damage(&manifest.place.manifest_key());
        let plan = restore_on(&bucket, &keys(KEY), false).await.unwrap();
        assert!(reported(&plan, 1).notes[0].starts_with("2 partition(s) have no objects"));
        assert_eq!((reported(&plan, 1).records, reported(&plan, 2).notes.len()), (records, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn manifests_without_a_backup_still_give_a_cluster() {
    let bucket = SimulatedBucket::new(1);
    store(&bucket, &manifest("a", at(1, 0), 10)).await;
    let plan = restore(&bucket, &keys("")).await.unwrap();
    assert_eq!(*plan.image.partition(at(1, 0)).unwrap().replicas, [NodeId(1), NodeId(7)]);
    assert_eq!(plan.image.metadata_version(), Release::THIS.0);
    assert!(plan.report.warnings[0].contains("no metadata backup"));
}

#[tokio::test(start_paused = true)]
async fn the_copy_of_a_topic_that_is_no_longer_compacted_is_not_restored() {
    let bucket = SimulatedBucket::new(1);
    let policy = |topic, value| config(&ConfigResource::topic(topic), "cleanup.policy", value);
    let names = ["inherits", "deletes", "compacts", "_schemas"];
    let topics = (1..).zip(names).map(|(id, name)| topic(name, id, 1));
    let former =
        cluster(topics.chain([policy("deletes", "delete"), policy("compacts", "compact")]));
    back_up(&bucket, &former, &keys(KEY)).await;
    for (id, name) in (1..).zip(names) {
        store(&bucket, &Manifest { is_copy: true, ..manifest(name, at(id, 0), 10) }).await;
    }
    for (compacts_by_default, ends) in [(false, [0, 0, 10, 10]), (true, [10, 0, 10, 10])] {
        let plan = restore_on(&bucket, &keys(KEY), compacts_by_default).await.unwrap();
        assert_eq!([1, 2, 3, 4].map(|id| plan.ends.of(at(id, 0)).unwrap().0), ends);
        assert_eq!(plan.image.remote_incarnation(id(2)), 1);
        assert!(reported(&plan, 2).notes[0].contains("no longer compacted"));
    }
}

#[tokio::test(start_paused = true)]
async fn memberships_are_restored_and_roles_stay_as_enabled_as_they_were() {
    let member = Acl::membership("billing", "User:alice".parse().unwrap());
    for feature_level in [0, 1] {
        let bucket = SimulatedBucket::new(1);
        let former = cluster([vec![
            FeatureLevelRecord { name: ROLES_VERSION.to_owned(), feature_level }.into(),
            AccessControlEntryRecord::new(&member, false).into(),
        ]]);
        back_up(&bucket, &former, &keys(KEY)).await;
        let plan = restore(&bucket, &keys(KEY)).await.unwrap();
        let acls = plan.image.acls();
        assert_eq!((acls.contains(&member), acls.has_roles()), (true, feature_level == 1));
    }
}

#[tokio::test(start_paused = true)]
async fn the_acls_of_groups_in_a_backup_of_an_earlier_release_stay_without_effect() {
    let acl = Acl {
        resource_type: ResourceType::Topic,
        ..Acl::membership("t", "Group:g".parse().unwrap())
    };
    let mut records = Release(5).bootstrap(CLUSTER).records;
    records.push(remote::store_record("store", 1));
    records.push(AccessControlEntryRecord::new(&acl, false).into());
    let bucket = SimulatedBucket::new(1);
    back_up(&bucket, &with(&MetadataImage::default(), records), &keys(KEY)).await;
    let image = restore(&bucket, &keys(KEY)).await.unwrap().image;
    assert!(image.acls().contains(&acl) && !image.acls().has_roles());
}
