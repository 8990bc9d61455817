//! A sole node's replica manager on simulated disks, in virtual time. The tests of the crates above
//! use it too.

use std::sync::Arc;

use futures::FutureExt as _;
use ottla_core::{
    base::{Blocking, DirectoryId, NodeId, TokioClock, TopicId},
    config::NodeConfig,
};
use ottla_log::{LogDirectory, MetaProperties, SimDir};
use ottla_metadata::{
    Batch, MetadataImage, directory,
    records::{PartitionRecord, RegisterBrokerRecord, TopicRecord},
};
use ottla_transport::OpenError;

use super::{Metrics, Opener, Partitions, PartitionsConfig};

pub(super) const NODE: NodeId = NodeId(1);
pub(super) const NOW_MS: i64 = 1_700_000_000_000;
pub(super) const INCARNATION: uuid::Uuid = uuid::Uuid::from_u128(11);
/// The first log directory; others follow it.
pub(super) const DIRECTORY: u128 = 101;

/// There are no other nodes.
pub(super) fn nowhere() -> Opener {
    Arc::new(|node, _, _| async move { Err(OpenError::TimedOut(node)) }.boxed())
}

/// An image in which this node leads `count` partitions of one topic, in no known directory.
pub fn image(topic: TopicId, count: i32) -> MetadataImage {
    let name = TopicRecord { name: "t".to_owned(), topic_id: topic.into() };
    let partition = |index| PartitionRecord {
        partition_id: index,
        topic_id: topic.into(),
        replicas: vec![NODE.0],
        isr: vec![NODE.0],
        leader: Some(NODE.0),
        directories: vec![directory::UNASSIGNED.into()],
        ..PartitionRecord::default()
    };
    let records = std::iter::once(name.into()).chain((0..count).map(|i| partition(i).into()));
    let broker = RegisterBrokerRecord {
        broker_id: NODE.0,
        incarnation_id: INCARNATION.into(),
        ..RegisterBrokerRecord::default()
    };
    let records = std::iter::once(broker.into()).chain(records);
    let batch = Batch { metadata_version: 1, records: records.collect() };
    MetadataImage::default().apply(1, &batch).0
}

/// A replica manager that has opened the logs of `image` in `dirs`.
pub async fn opened(dirs: &[SimDir], image: &MetadataImage) -> Partitions {
    opened_on(Blocking::inline(), dirs, image).await
}

pub(super) async fn opened_on(
    blocking: Blocking,
    dirs: &[SimDir],
    image: &MetadataImage,
) -> Partitions {
    let settings = [("node.id", "1"), ("log.dirs", "/simulated-a,/simulated-b")];
    let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let directories = dirs.iter().zip(DIRECTORY..).map(|(dir, id)| {
        let directory = LogDirectory::open(Arc::new(dir.clone())).expect("a working disk");
        let directory_id = DirectoryId(uuid::Uuid::from_u128(id));
        directory
            .ownership()
            .set_meta(MetaProperties { cluster_id: None, node_id: NODE, directory_id })
            .expect("a working disk");
        Arc::new(directory)
    });
    let partitions = Partitions::new(PartitionsConfig {
        node: Arc::new(NodeConfig::from_settings(settings.into()).expect("valid settings")),
        directories: directories.collect(),
        clock: TokioClock::starting_at(NOW_MS),
        blocking,
        metrics: Metrics::new(),
        incarnation: INCARNATION,
        opener: nowhere(),
    });
    partitions.open(image, |_, _| ()).await.expect("intact logs");
    partitions
}
