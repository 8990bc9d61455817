//! Appends audit events to the audit topic, and creates the topic on first use.
//!
//! All events go to partition 0. A node that does not lead it sends them to the leader over the
//! cluster plane, so they need no client credentials and pass no ACL or quota.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::FutureExt as _;
use kafka_protocol::messages::{
    CreateTopicsRequest, TopicName,
    create_topics_request::{CreatableTopic, CreatableTopicConfig},
};
use ottla_cluster::{AuditAppendError, AuditForwarder, Controllers, LeaderError, view::Published};
use ottla_controller::ControllerRequest;
use ottla_core::{
    base::{NodeId, PartitionIndex, TopicPartition},
    config::{AuditConfig, NodeConfig},
    protocol::{
        ResponseError, StrBytes,
        batch::{BatchBuilder, BatchOptions, NewRecord},
        compression::CompressionError,
    },
};
use ottla_log::Origin;
use ottla_metadata::{AUDIT_TOPIC, MetadataImage};
use ottla_replication::{Acks, AppendError, Carrier, Partitions};
use prost::Message as _;
use tokio::time::{Instant, timeout_at};

/// The time limit for one attempt, including the creation of the topic.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
const PARTITION: PartitionIndex = PartitionIndex(0);

/// The configs of a new audit topic. They override broker defaults that would remove events early.
const TOPIC_CONFIGS: [(&str, &str); 5] = [
    ("cleanup.policy", "delete"),
    ("retention.bytes", "-1"),
    // 30 days, in segments of at most one day.
    ("retention.ms", "2592000000"),
    ("segment.ms", "86400000"),
    ("unclean.leader.election.enable", "false"),
];

/// One record of the topic.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct TopicRecord {
    #[prost(int64, tag = "1")]
    pub(super) timestamp_ms: i64,
    #[prost(string, tag = "2")]
    pub(super) key: String,
    #[prost(bytes = "vec", tag = "3")]
    pub(super) value: Vec<u8>,
}

/// The payload of a request to the partition's leader.
#[derive(Clone, PartialEq, prost::Message)]
struct AppendRequest {
    #[prost(message, repeated, tag = "1")]
    records: Vec<TopicRecord>,
}

/// Why events are not known to be committed.
#[derive(Debug, thiserror::Error)]
pub(super) enum WriteError {
    #[error(
        "a user's topic had that name before the cluster's migration; copy its records, delete it, \
         and run 'ottla feature upgrade'"
    )]
    NameIsTaken,
    #[error("cannot create the topic: {0}")]
    Controller(#[from] LeaderError),
    #[error("cannot create the topic: the controller returned {0}")]
    Create(ResponseError),
    #[error("the partition has no leader; start a node that has a replica of it")]
    NoLeader,
    #[error("the partition's leader changed")]
    LeaderChanged,
    #[error("timed out waiting for the replicas to acknowledge")]
    TimedOut,
    #[error(transparent)]
    Append(#[from] AppendError),
    #[error(transparent)]
    Remote(#[from] AuditAppendError),
    #[error("cannot decode the request: {0}")]
    Decode(#[from] prost::DecodeError),
    #[error("cannot build a record batch: {0}")]
    Batch(#[from] CompressionError),
}

/// The handles that a write needs.
#[derive(Clone)]
pub struct AuditTopic {
    node: NodeId,
    replication_factor: i16,
    published: Published,
    partitions: Arc<Partitions>,
    forwarder: Arc<AuditForwarder>,
    controllers: Controllers,
}

impl AuditTopic {
    /// Starts to append the events that peers send. Any node can lead the partition, whatever its
    /// own destination.
    pub fn start(
        config: &NodeConfig,
        published: &Published,
        partitions: &Arc<Partitions>,
        forwarder: Arc<AuditForwarder>,
        controllers: Controllers,
    ) -> Self {
        let topic = Self {
            node: config.node_id,
            replication_factor: AuditConfig::resolve(config.layers(&(), &()))
                .topic_replication_factor,
            published: published.clone(),
            partitions: Arc::clone(partitions),
            forwarder,
            controllers,
        };
        topic.serve_peers();
        topic
    }

    fn serve_peers(&self) {
        // Weak, so that the handler does not keep the logs of a stopped node open.
        let (partitions, published) = (Arc::downgrade(&self.partitions), self.published.clone());
        self.forwarder.serve(Box::new(move |request| {
            let (partitions, at) = (partitions.upgrade(), partition_of(&published.image()));
            let append = async move {
                let (partitions, at) = partitions.zip(at).ok_or(AppendError::NotLeader)?;
                append(&partitions, at, &AppendRequest::decode(request)?.records).await
            };
            append.map(|result| result.map_err(|error| error.to_string())).boxed()
        }));
    }

    /// Makes one attempt to commit `records`. After an error they may still be committed.
    pub(super) async fn write(&self, records: Vec<TopicRecord>) -> Result<(), WriteError> {
        let deadline = Instant::now() + WRITE_TIMEOUT;
        let written = timeout_at(deadline, self.write_until(records, deadline)).await;
        written.unwrap_or(Err(WriteError::TimedOut))
    }

    async fn write_until(
        &self,
        records: Vec<TopicRecord>,
        deadline: Instant,
    ) -> Result<(), WriteError> {
        if !self.published.image().has_audit_topic() {
            return Err(WriteError::NameIsTaken);
        }
        if partition_of(&self.published.image()).is_none() {
            self.create(deadline).await?;
        }
        let at = partition_of(&self.published.image()).ok_or(WriteError::NoLeader)?;
        let leader_in = |image: &MetadataImage| image.partition(at)?.leader;
        let leader = leader_in(&self.published.image()).ok_or(WriteError::NoLeader)?;
        if leader == self.node {
            return append(&self.partitions, at, &records).await;
        }
        let request = Bytes::from(AppendRequest { records }.encode_to_vec());
        tokio::select! {
            biased;
            result = self.forwarder.append(leader, request, deadline) => Ok(result?),
            // A crashed leader would delay the retry until the deadline.
            () = self.published.wait_until(|image| leader_in(image) != Some(leader)) => {
                Err(WriteError::LeaderChanged)
            }
        }
    }

    /// Creates the topic and waits until this node's metadata has it. In a small cluster it starts
    /// with fewer replicas, and the balancer adds the others later.
    async fn create(&self, deadline: Instant) -> Result<(), WriteError> {
        let image = self.published.image();
        let brokers =
            image.brokers().filter(|broker| !ottla_controller::is_drained(&image, broker.id));
        let brokers = i16::try_from(brokers.count()).unwrap_or(i16::MAX).max(1);
        let configs = TOPIC_CONFIGS.map(|(name, value)| {
            CreatableTopicConfig::default()
                .with_name(StrBytes::from_static_str(name))
                .with_value(Some(StrBytes::from_static_str(value)))
        });
        let topic = CreatableTopic::default()
            .with_name(TopicName(StrBytes::from_static_str(AUDIT_TOPIC)))
            .with_num_partitions(1)
            .with_replication_factor(self.replication_factor.min(brokers))
            .with_configs(configs.into());
        let request = CreateTopicsRequest::default().with_topics(vec![topic]).into_request();
        let (response, _) = self.controllers.request(request, None, deadline).await?;
        let results = CreateTopicsRequest::from_response(response).map(|response| response.topics);
        let code = results.and_then(|topics| Some(topics.first()?.error_code));
        match code.map_or(Some(ResponseError::UnknownServerError), ResponseError::try_from_code) {
            None | Some(ResponseError::TopicAlreadyExists) => {
                self.published.wait_until(|image| partition_of(image).is_some()).await;
                Ok(())
            }
            Some(error) => Err(WriteError::Create(error)),
        }
    }
}

fn partition_of(image: &MetadataImage) -> Option<TopicPartition> {
    Some(TopicPartition { topic: image.topic_by_name(AUDIT_TOPIC)?.id, partition: PARTITION })
}

/// Appends one batch as the leader, and waits until it is committed.
async fn append(
    partitions: &Partitions,
    at: TopicPartition,
    records: &[TopicRecord],
) -> Result<(), WriteError> {
    if records.is_empty() {
        return Ok(());
    }
    let partition = partitions.lookup(at).ok_or(AppendError::NotLeader)?;
    let mut batch = BatchBuilder::new(BatchOptions::default());
    for TopicRecord { timestamp_ms, key, value } in records {
        let (key, value) = (Some(key.as_bytes()), Some(value.as_slice()));
        batch.push(&NewRecord { timestamp_ms: *timestamp_ms, key, value, headers: &[] });
    }
    let batch = batch.build()?.bytes().clone();
    let carrier = Carrier { bytes: batch.len(), memory: None };
    // Like a coordinator's, these batches have no producer ID or sequence.
    let committed = partition.append(vec![batch], carrier, Acks::All, Origin::Coordinator);
    committed.await.unwrap_or(Err(AppendError::NotLeader))?;
    Ok(())
}
