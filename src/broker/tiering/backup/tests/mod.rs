//! Backups and restores against a simulated bucket and simulated disks.

mod backups;
mod copies;
mod install;
mod plan;
mod safety;

use std::sync::Arc;

use ottla_core::base::{
    ClusterId, LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId, TopicPartition,
};
use ottla_metadata::{
    Batch, ConfigResource, MetadataImage, Record, Release, directory,
    records::{ConfigRecord, PartitionRecord, TopicRecord},
    remote,
};
use uuid::Uuid;

use super::{
    Error, Keys, Plan, Survey, Target, catalog, content, format::Header, load_backup,
    report::TopicReport,
};
use crate::{
    bucket::{Bucket, Condition, SimulatedBucket},
    tier::{Fence, Manifest, Place, TopicInfo},
};

const CLUSTER: ClusterId = ClusterId(Uuid::from_u128(9));
const KEY: &str = "a key that is long enough for a backup";
const TAKEN_MS: i64 = 1_000;
const RESTORED: u64 = 1_000_000;

fn id(topic: u128) -> TopicId {
    TopicId(Uuid::from_u128(topic << 64 | 1))
}

fn at(topic: u128, partition: i32) -> TopicPartition {
    TopicPartition { topic: id(topic), partition: PartitionIndex(partition) }
}

fn keys(list: &str) -> Keys {
    Keys::parse(list).unwrap()
}

fn with(image: &MetadataImage, records: Vec<Record>) -> MetadataImage {
    image.apply(image.applied_index() + 1, &Batch::new(records)).0
}

/// A cluster that has claimed the bucket, with these records.
fn cluster(records: impl IntoIterator<Item = Vec<Record>>) -> MetadataImage {
    let image = with(&MetadataImage::default(), Release::THIS.bootstrap(CLUSTER).records);
    let image = with(&image, vec![remote::store_record("store", 1)]);
    with(&image, records.into_iter().flatten().collect())
}

/// A leaderless topic on nodes 1 and 2, in leader epoch 3.
fn topic(name: &str, topic: u128, partitions: i32) -> Vec<Record> {
    let partition = |partition_id| {
        Record::from(PartitionRecord {
            partition_id,
            topic_id: id(topic).into(),
            replicas: vec![1, 2],
            isr: vec![1],
            directories: vec![directory::UNASSIGNED.into(); 2],
            leader_epoch: 3,
            ..PartitionRecord::default()
        })
    };
    let created = TopicRecord { name: name.to_owned(), topic_id: id(topic).into() };
    [created.into()].into_iter().chain((0..partitions).map(partition)).collect()
}

fn config(resource: &ConfigResource, name: &str, value: &str) -> Vec<Record> {
    vec![Record::Config(ConfigRecord {
        resource_type: resource.kind.wire().into(),
        resource_name: resource.name.to_string(),
        name: name.to_owned(),
        value: Some(value.to_owned()),
    })]
}

async fn put(bucket: &SimulatedBucket, key: &str, bytes: bytes::Bytes) {
    bucket.put(key, vec![bytes], Condition::Always).await.unwrap();
}

fn backup_header(image: &MetadataImage) -> Header {
    let index = image.applied_index();
    Header { generation: 1, index, voters: 3, taken_ms: TAKEN_MS, ..Header::default() }
}

async fn back_up(bucket: &SimulatedBucket, image: &MetadataImage, keys: &Keys) -> String {
    let header = backup_header(image);
    let key = catalog::backup_key(&header);
    put(bucket, &key, keys.seal(&header, content::select(image).encode())).await;
    key
}

/// Stores the backup of an earlier release that had no key, and so has left out `omitted`.
async fn back_up_unencrypted(
    bucket: &SimulatedBucket,
    image: &MetadataImage,
    omitted: &[&str],
) -> String {
    let omitted = omitted.iter().map(|&secret| secret.to_owned()).collect();
    let header = Header { omitted, ..backup_header(image) };
    let key = catalog::backup_key(&header);
    put(bucket, &key, super::format::unencrypted(&header, content::select(image).encode())).await;
    key
}

/// A manifest without records, of a log that has reached `offset`.
fn manifest(name: &str, id: TopicPartition, offset: i64) -> Manifest {
    let writer = Fence { generation: 1, leader_epoch: LeaderEpoch(7) };
    let mut manifest = Manifest::empty(Place { id, incarnation: 0 }, writer, Offset(offset));
    manifest.topic = TopicInfo {
        name: name.to_owned(),
        partitions: 1,
        replication_factor: 2,
        configs: Vec::new(),
    };
    manifest.written_ms = TAKEN_MS - 1;
    manifest
}

async fn store(bucket: &SimulatedBucket, manifest: &Manifest) {
    put(bucket, &manifest.place.manifest_key(), manifest.encode()).await;
}

/// The steps of `ottla cluster restore` that use the bucket.
async fn restore(bucket: &SimulatedBucket, keys: &Keys) -> Result<Plan, Error> {
    restore_on(bucket, keys, true).await
}

async fn restore_on(
    bucket: &SimulatedBucket,
    keys: &Keys,
    compacts_by_default: bool,
) -> Result<Plan, Error> {
    let target = Target {
        cluster_id: CLUSTER,
        store_id: "store".to_owned(),
        generation: RESTORED,
        node: NodeId(7),
        has_voters_target: false,
        compacts_by_default,
    };
    let chosen = load_backup(bucket, keys, None).await?;
    let plan = Plan::new(&target, chosen, &Survey::take(bucket, |_| true, Some(RESTORED)).await?)?;
    plan.ends.store(bucket, RESTORED).await?;
    let stored = plan.image.writes().map(|(key, value)| (key, value.unwrap()));
    assert_eq!(
        MetadataImage::load(std::collections::BTreeMap::from_iter(stored)).unwrap(),
        plan.image
    );
    Ok(plan)
}

fn reported(plan: &Plan, topic: u128) -> &TopicReport {
    plan.report.topics.iter().find(|it| it.id == id(topic).to_string()).unwrap()
}
