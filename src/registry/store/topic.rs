//! The state topic: its location, its end, its required settings and its creation.

use std::{sync::Arc, time::Duration};

use kafka_protocol::{
    messages::{
        ApiKey, BrokerId, DescribeConfigsRequest, ListOffsetsRequest, MetadataRequest,
        MetadataResponse, TopicName,
        describe_configs_request::DescribeConfigsResource,
        list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
        metadata_request::MetadataRequestTopic,
    },
    protocol::StrBytes,
};
use ottla_client::{NewTopic, WireError};
use ottla_core::{
    base::{LeaderEpoch, Offset, TopicId, host_port},
    service::{Actor, Host, ServiceName},
};
use ottla_service::state_topic::{self, REPLICAS, Retention};
use tokio::{sync::watch, time::Instant};

use super::{
    failure::Failure,
    link::{Link, client_config},
};
use crate::connect;

pub(super) const TOPIC: &str = ServiceName::Registry.state_topic();
pub(super) const MESSAGE_BYTES: usize = 8 << 20;
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
const TOPIC_RESOURCE: i8 = 2;

/// Why the registry rejects an existing topic.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unsuitable {
    #[error(
        "topic {TOPIC} has {0} partitions, but the Schema Registry needs exactly one; save the \
         records that you need and delete the topic"
    )]
    Partitions(usize),
    #[error(
        "retention can delete schemas from topic {TOPIC}; set cleanup.policy=compact on the topic"
    )]
    Retention,
}

/// An incarnation of the topic, and its leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Location {
    pub(super) id: TopicId,
    pub(super) leader_epoch: LeaderEpoch,
    /// The leader's `host:port`.
    leader: Option<String>,
}

impl Location {
    pub(super) fn leader(&self) -> Result<&str, Failure> {
        self.leader.as_deref().ok_or(Failure::Leaderless)
    }
}

/// An offset in one incarnation of the topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) topic: TopicId,
    pub(super) offset: Offset,
}

/// An offset that the leader reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Bound {
    LogStart,
    LastStable,
    HighWatermark,
}

/// One task's handle to the topic, with its own connections.
#[derive(Debug)]
pub(super) struct Topic {
    host: Arc<dyn Host>,
    local: Link,
    leader: Link,
    /// The location that any handle saw last.
    seen: watch::Sender<Option<Location>>,
}

impl Topic {
    pub(super) fn new(host: &Arc<dyn Host>, seen: &watch::Sender<Option<Location>>) -> Self {
        Self {
            host: Arc::clone(host),
            local: Link::new(host),
            leader: Link::new(host),
            seen: seen.clone(),
        }
    }

    /// The location in this node's metadata, which may be stale. `None` if the topic is missing.
    pub(super) async fn describe(&mut self) -> Result<Option<Location>, Failure> {
        let request = MetadataRequest::default()
            .with_topics(Some(vec![MetadataRequestTopic::default().with_name(Some(name()))]))
            .with_allow_auto_topic_creation(false);
        let location = location(&self.local.call_local(&request).await?)?;
        self.seen.send_if_modified(|seen| std::mem::replace(seen, location.clone()) != location);
        Ok(location)
    }

    /// Like [`Self::describe`], but reflects every metadata change from before the call.
    pub(super) async fn locate(&mut self) -> Result<Option<Location>, Failure> {
        self.host.state_topic_leader(Instant::now() + QUORUM_TIMEOUT).await?;
        self.describe().await
    }

    /// The current leader's `bound`. `None` if the topic is missing.
    pub(super) async fn position(&mut self, bound: Bound) -> Result<Option<Position>, Failure> {
        let Some(location) = self.locate().await? else { return Ok(None) };
        Ok(Some(Position { topic: location.id, offset: self.offset(&location, bound).await? }))
    }

    /// The leader rejects the request if it has another epoch, or if its high watermark may still
    /// be below its predecessor's (KIP-207).
    pub(super) async fn offset(&mut self, at: &Location, bound: Bound) -> Result<Offset, Failure> {
        let api = ApiKey::ListOffsets;
        let partition = ListOffsetsPartition::default()
            .with_current_leader_epoch(at.leader_epoch.0)
            .with_timestamp(if bound == Bound::LogStart { -2 } else { -1 });
        let topic = ListOffsetsTopic::default().with_name(name()).with_partitions(vec![partition]);
        let request = ListOffsetsRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_isolation_level(i8::from(bound == Bound::LastStable))
            .with_topics(vec![topic]);
        let response = self.leader.call(at.leader()?, &request).await?;
        let found = response.topics.first().and_then(|topic| topic.partitions.first());
        let found = found.ok_or(Failure::Incomplete(api))?;
        Failure::check(api, found.error_code)?;
        Ok(Offset(found.offset))
    }

    /// Checks that retention cannot delete records, and returns the topic's `max.message.bytes`.
    pub(super) async fn check_config(&mut self) -> Result<usize, Failure> {
        let api = ApiKey::DescribeConfigs;
        let resource = DescribeConfigsResource::default()
            .with_resource_type(TOPIC_RESOURCE)
            .with_resource_name(name().0)
            .with_configuration_keys(None);
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let response = self.local.call_local(&request).await?;
        let result = response.results.first().ok_or(Failure::Incomplete(api))?;
        Failure::check(api, result.error_code)?;
        let value = |key: &str| {
            let config = result.configs.iter().find(|config| config.name.as_str() == key);
            config.and_then(|config| config.value.as_deref())
        };
        if state_topic::can_delete(value).ok_or(Failure::Incomplete(api))? {
            return Err(Unsuitable::Retention.into());
        }
        let limit = value("max.message.bytes").and_then(|limit| limit.parse().ok());
        limit.ok_or(Failure::Incomplete(api))
    }
}

/// Creates the topic with as many replicas as the controller can place, unless it exists.
pub(super) async fn create(host: &Arc<dyn Host>) -> Result<(), Failure> {
    let client = connect::client(host, Actor::Service, client_config())?;
    let topic = NewTopic {
        name: TOPIC.to_owned(),
        partitions: Some(1),
        replication_factor: None,
        configs: vec![("max.message.bytes".to_owned(), MESSAGE_BYTES.to_string())],
    };
    let created = state_topic::create_growing(&client, &topic, Retention::Compacted).await?;
    if let Some(replicas) = created {
        tracing::info!(
            topic = TOPIC,
            replicas,
            "created the Schema Registry's topic; it has one replica per broker, up to \
             {REPLICAS}, and grows with the cluster"
        );
    }
    Ok(())
}

fn name() -> TopicName {
    TopicName(StrBytes::from_static_str(TOPIC))
}

fn location(response: &MetadataResponse) -> Result<Option<Location>, Failure> {
    let api = ApiKey::Metadata;
    let topic = response.topics.first().ok_or(Failure::Incomplete(api))?;
    if topic.error_code == WireError::UnknownTopicOrPartition.code() {
        return Ok(None);
    }
    Failure::check(api, topic.error_code)?;
    let [partition] = &topic.partitions[..] else {
        return Err(Unsuitable::Partitions(topic.partitions.len()).into());
    };
    let leader = response.brokers.iter().find(|broker| broker.node_id == partition.leader_id);
    Ok(Some(Location {
        id: TopicId(topic.topic_id),
        leader_epoch: LeaderEpoch(partition.leader_epoch),
        leader: leader.map(|broker| host_port(&broker.host, broker.port)),
    }))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::metadata_response::{
        MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
    };

    use super::*;

    fn metadata(error_code: i16, leaders: &[i32]) -> MetadataResponse {
        let partition =
            |id: &i32| MetadataResponsePartition::default().with_leader_id((*id).into());
        let topic = MetadataResponseTopic::default()
            .with_error_code(error_code)
            .with_partitions(leaders.iter().map(partition).collect());
        let broker = MetadataResponseBroker::default()
            .with_node_id(BrokerId(1))
            .with_host(StrBytes::from_static_str("one"))
            .with_port(9092);
        MetadataResponse::default().with_topics(vec![topic]).with_brokers(vec![broker])
    }

    #[test]
    fn only_an_unknown_topic_counts_as_missing() {
        let unknown = WireError::UnknownTopicOrPartition.code();
        assert_eq!(location(&metadata(unknown, &[])).unwrap(), None);
        assert!(location(&metadata(WireError::TopicAuthorizationFailed.code(), &[])).is_err());
        let leaderless = location(&metadata(0, &[-1])).unwrap().unwrap();
        assert!(matches!(leaderless.leader(), Err(Failure::Leaderless)));
        assert_eq!(location(&metadata(0, &[1])).unwrap().unwrap().leader().unwrap(), "one:9092");
    }

    #[test]
    fn several_partitions_are_rejected() {
        let error = location(&metadata(0, &[1, 1])).unwrap_err();
        assert!(matches!(error, Failure::Unsuitable(Unsuitable::Partitions(2))), "{error}");
    }
}
