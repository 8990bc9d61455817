//! AlterReplicaLogDirs and DescribeLogDirs: what is to lie, and lies, in which directory.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use kafka_protocol::messages::{
    AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, DescribeLogDirsRequest,
    DescribeLogDirsResponse, TopicName,
    alter_replica_log_dirs_response::{
        AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
    },
    describe_log_dirs_response::{
        DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
    },
};
use ottla_cluster::tiering;
use ottla_core::{
    base::{NodeId, PartitionIndex, TopicPartition},
    protocol::{
        ResponseError, StrBytes,
        lags::{self, FollowerLag},
        node_report, nodes, tags,
    },
};
use ottla_log::{Log, LogDirectory, Space};
use ottla_metadata::MetadataImage;
use ottla_replication::{Lag, MoveError, Partition, Partitions};

use super::{diagnostics, relay};
use crate::{Context, pipeline::request::RequestContext};

/// AlterReplicaLogDirs 1–2.
pub(crate) async fn alter_replica_log_dirs(
    context: &RequestContext,
    request: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    // Of several directories for one replica the last one counts, as in Kafka.
    let mut wanted = BTreeMap::<TopicName, BTreeMap<i32, &str>>::new();
    for directory in &request.dirs {
        for topic in &directory.topics {
            let partitions = wanted.entry(topic.name.clone()).or_default();
            partitions.extend(topic.partitions.iter().map(|index| (*index, &*directory.path)));
        }
    }
    let mut results = Vec::with_capacity(wanted.len());
    // The first failure of each error code, and how many replicas have that code.
    let mut failures = BTreeMap::new();
    for (topic, partitions) in wanted {
        let mut altered = Vec::with_capacity(partitions.len());
        for (index, path) in partitions {
            let mut result =
                AlterReplicaLogDirPartitionResult::default().with_partition_index(index);
            if let Err((code, error)) =
                alter_one(context, &topic, PartitionIndex(index), path).await
            {
                result.error_code = code.code();
                let first = || ((topic.clone(), index, path, error), 0_usize);
                failures.entry(code.code()).or_insert_with(first).1 += 1;
            }
            altered.push(result);
        }
        let result = AlterReplicaLogDirTopicResult::default().with_topic_name(topic);
        results.push(result.with_partitions(altered));
    }
    for ((topic, partition, path, error), count) in failures.into_values() {
        tracing::warn!(
            topic = topic.as_str(), partition, path, %error, more = count - 1,
            "cannot move the replica to another log directory"
        );
    }
    AlterReplicaLogDirsResponse::default().with_results(results)
}

/// Starts the move of one replica.
async fn alter_one(
    context: &Context,
    topic: &str,
    index: PartitionIndex,
    path: &str,
) -> Result<(), (ResponseError, MoveError)> {
    let image = context.image();
    let known = image.topic_by_name(topic);
    let id = known
        .filter(|known| known.partition(index).is_some())
        .map(|known| TopicPartition { topic: known.id, partition: index });
    let Err(error) = context.partitions.move_replica(topic, id, index, path).await else {
        return Ok(());
    };
    let code = match error {
        MoveError::NoDirectory { .. } => ResponseError::LogDirNotFound,
        MoveError::Offline { .. } | MoveError::Log(_) => ResponseError::KafkaStorageError,
        MoveError::NoReplica if id.is_none() => ResponseError::UnknownTopicOrPartition,
        MoveError::NoReplica => ResponseError::ReplicaNotAvailable,
        MoveError::NameTooLong => ResponseError::InvalidTopicException,
        MoveError::Stopped(_) => ResponseError::UnknownServerError,
    };
    Err((code, error))
}

/// DescribeLogDirs 1–5. With the tag of [`lags`], leaders report the lag of their followers. With
/// the tag of [`node_report`], the node adds facts about its host. With that of
/// [`tiering`], it adds what the object store has. That of [`nodes`] selects a controller-only node.
// Differs from Kafka: no directory is cordoned, because `cordoned.log.dirs` has no effect.
pub(crate) async fn describe_log_dirs(
    context: &RequestContext,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let Some(field) = request.unknown_tagged_fields.get(&nodes::TAG) else {
        return describe_own(context, request).await;
    };
    let node = <[u8; 4]>::try_from(&field[..]).map(u32::from_be_bytes).map(NodeId);
    let error = match node {
        Ok(node) if node == context.node_id() => return describe_own(context, request).await,
        Ok(node) if relay::is_relayed(context, node) => {
            match Box::pin(relay::call(context, node, request)).await {
                Ok(response) => return response,
                Err(error) => error.code,
            }
        }
        _ => ResponseError::InvalidRequest,
    };
    failure(error, context.version)
}

/// Versions before 3 have no error code.
fn failure(error: ResponseError, version: i16) -> DescribeLogDirsResponse {
    DescribeLogDirsResponse::default().with_error_code(if version < 3 { 0 } else { error.code() })
}

async fn describe_own(
    context: &RequestContext,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    // Differs from Kafka: a private tagged field replaces the directories, so a hung disk cannot
    // delay the node's log.
    if let Some(item) = request.unknown_tagged_fields.get(&tags::DIAGNOSTICS) {
        let field = diagnostics::encoded(context, item).await;
        return DescribeLogDirsResponse::default()
            .with_unknown_tagged_field(tags::DIAGNOSTICS, field);
    }
    let version = context.version;
    let asked: Option<BTreeSet<(TopicName, i32)>> = request.topics.map(|topics| {
        let pairs = topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|partition| (topic.topic.clone(), *partition))
        });
        pairs.collect()
    });
    let scope = request.unknown_tagged_fields.get(&tiering::TAG);
    let tiering = scope.and_then(|scope| super::tiering::encoded(context, scope, asked.as_ref()));
    let (partitions, image) = (Arc::clone(&context.partitions), context.image());
    let with_lags = request.unknown_tagged_fields.contains_key(&lags::TAG);
    let spaces = partitions.spaces().await;
    // This does no I/O, but takes long with many partitions.
    let describe = move || {
        let held = held(&partitions, replicas(&partitions, &image, asked.as_ref()), with_lags);
        let described =
            spaces.iter().map(|(one, space)| describe(one, *space, asked.as_ref(), &held, version));
        described.collect::<Vec<_>>()
    };
    match context.partitions.blocking().run(describe).await {
        Ok(results) => {
            let mut response = DescribeLogDirsResponse::default().with_results(results);
            // Differs from Kafka: a private tagged field for `ottla doctor`.
            if request.unknown_tagged_fields.contains_key(&node_report::TAG) {
                let report = super::node_report::encoded(context).await;
                response.unknown_tagged_fields.insert(node_report::TAG, report);
            }
            // Differs from Kafka: a private tagged field for tiered storage.
            response.unknown_tagged_fields.extend(tiering.map(|it| (tiering::TAG, it)));
            response
        }
        Err(_) => failure(ResponseError::UnknownServerError, version),
    }
}

/// This node's replicas of the `named` partitions, or all of its replicas.
pub(super) fn replicas(
    partitions: &Partitions,
    image: &MetadataImage,
    named: Option<&BTreeSet<(TopicName, i32)>>,
) -> Vec<Arc<Partition>> {
    let Some(named) = named else { return partitions.all() };
    let find = |(name, index): &(TopicName, i32)| {
        let topic = image.topic_by_name(name)?.id;
        partitions.lookup(TopicPartition { topic, partition: PartitionIndex(*index) })
    };
    named.iter().filter_map(find).collect()
}

/// A log of this node, or a copy of one on its way to another directory.
struct Held {
    log: Arc<Log>,
    is_future: bool,
    offset_lag: i64,
    /// The partition, where the lag of its followers is asked for and known here.
    led: Option<Arc<Partition>>,
}

/// What lies in each directory: of each replica one log, though it may go from one directory to
/// another meanwhile.
fn held(
    partitions: &Partitions,
    replicas: Vec<Arc<Partition>>,
    with_lags: bool,
) -> BTreeMap<String, Vec<Held>> {
    let mut held = BTreeMap::<String, Vec<Held>>::new();
    for partition in replicas {
        let log = partition.log();
        // A replica misses what is committed.
        let lag = partition.state().known_high_watermark().since(log.log_end_offset()).max(0);
        let led = (with_lags && partition.state().leader_epoch().is_some()).then_some(partition);
        let one = Held { is_future: false, offset_lag: lag, led, log };
        held.entry(one.log.directory()).or_default().push(one);
    }
    for moving in partitions.moves() {
        let (log, of) = (Arc::clone(moving.future()), moving.partition().log());
        if log.directory() == of.directory() {
            // It has arrived.
            continue;
        }
        // A copy misses what its log has.
        let offset_lag = of.log_end_offset().since(log.log_end_offset());
        let one = Held { is_future: true, offset_lag, led: None, log };
        held.entry(one.log.directory()).or_default().push(one);
    }
    held
}

fn describe(
    directory: &Arc<LogDirectory>,
    space: Option<Space>,
    asked: Option<&BTreeSet<(TopicName, i32)>>,
    held: &BTreeMap<String, Vec<Held>>,
    version: i16,
) -> DescribeLogDirsResult {
    let result =
        DescribeLogDirsResult::default().with_log_dir(StrBytes::from_string(directory.location()));
    if directory.failure().is_some() {
        return result.with_error_code(ResponseError::KafkaStorageError.code());
    }
    let mut topics = BTreeMap::<TopicName, Vec<DescribeLogDirsPartition>>::new();
    for one in held.get(&directory.location()).into_iter().flatten() {
        let Held { log, is_future, offset_lag, led } = one;
        let Some((topic, partition)) = split_name(log) else { continue };
        if asked.is_none_or(|asked| asked.contains(&(topic.clone(), partition))) {
            let size = i64::try_from(log.segments().size_bytes()).unwrap_or(i64::MAX);
            let mut described = DescribeLogDirsPartition::default()
                .with_partition_index(partition)
                .with_partition_size(size)
                .with_offset_lag(*offset_lag)
                .with_is_future_key(*is_future);
            if let Some(led) = led {
                // Differs from Kafka: what the leader knows of its followers, for who asks for it.
                let lags = lags::encode(led.lags().into_iter().map(follower_lag));
                described.unknown_tagged_fields.insert(lags::TAG, lags);
            }
            topics.entry(topic).or_default().push(described);
        }
    }
    let topics = topics.into_iter().map(|(name, partitions)| {
        DescribeLogDirsTopic::default().with_name(name).with_partitions(partitions)
    });
    let result = result.with_topics(topics.collect());
    match space {
        Some(space) if version >= 4 => {
            let bytes = |count| i64::try_from(count).unwrap_or(i64::MAX);
            result
                .with_total_bytes(bytes(space.total_bytes))
                .with_usable_bytes(bytes(space.usable_bytes))
        }
        _ => result,
    }
}

fn follower_lag((node, lag): (NodeId, Lag)) -> FollowerLag {
    let Lag { records, bytes, time_ms } = lag;
    FollowerLag { node: node.wire(), records, bytes, time_ms }
}

fn split_name(log: &Log) -> Option<(TopicName, i32)> {
    let (topic, partition) = log.of().rsplit_once('-')?;
    Some((StrBytes::from_string(topic.to_owned()).into(), partition.parse().ok()?))
}
