//! Unregisters brokers, elects partition leaders and deletes records.

use std::collections::BTreeMap;

use futures::future::join_all;
use kafka_protocol::messages::{
    ApiKey, BrokerId, DeleteRecordsRequest, ElectLeadersRequest, TopicName,
    UnregisterBrokerRequest,
    delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic},
    elect_leaders_request::TopicPartitions,
};

use super::{PerElement, words};
use crate::{
    cluster::{Client, Lane, Retry, Target},
    error::ClientError,
    network::codec::text,
    offsets::{Partition, by_topic},
    retrying,
    wire::Error as WireError,
};

/// A result for each partition.
type Outcomes<T> = BTreeMap<Partition, Result<T, ClientError>>;

impl Client {
    /// Removes a broker's registration. Succeeds if it has none.
    ///
    /// # Errors
    /// If the controller is unreachable or rejects the request.
    pub async fn unregister_broker(&self, node: i32) -> Result<(), ClientError> {
        let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(node));
        retrying!(self, self.deadline(), async {
            let response = self.call(Target::Controller, Lane::GENERAL, &request).await?;
            // An earlier attempt may have succeeded without a response.
            if response.error_code == WireError::BrokerIdNotRegistered.code() {
                return Ok(());
            }
            let (code, message) = (response.error_code, words(&response.error_message));
            ClientError::check(ApiKey::UnregisterBroker, code, message, || format!("node {node}"))
        })
    }

    /// Runs a preferred or an unclean leader election (KIP-460). A partition that needs no election
    /// counts as a success.
    ///
    /// # Errors
    /// If the controller is unreachable or rejects the request. Each partition has its own result.
    pub async fn elect_leaders(
        &self,
        partitions: &[Partition],
        unclean: bool,
    ) -> Result<PerElement<()>, ClientError> {
        let topics = by_topic(partitions.iter().map(|partition| (partition.clone(), ())));
        let topics = topics.into_iter().map(|(topic, partitions)| {
            TopicPartitions::default()
                .with_topic(TopicName(text(&topic)))
                .with_partitions(partitions.into_iter().map(|(number, ())| number).collect())
        });
        let request = ElectLeadersRequest::default()
            .with_election_type(i8::from(unclean))
            .with_timeout_ms(self.broker_timeout_ms())
            .with_topic_partitions(Some(topics.collect()));
        let api = ApiKey::ElectLeaders;
        let response = retrying!(self, self.deadline(), async {
            let response = self.call(Target::Controller, Lane::GENERAL, &request).await?;
            ClientError::check(api, response.error_code, None, || "partitions".to_owned())?;
            Ok(response)
        })?;
        self.invalidate();
        let mut outcomes = Vec::new();
        for topic in response.replica_election_results {
            for result in topic.partition_result {
                let name = format!("{}-{}", topic.topic.as_str(), result.partition_id);
                let is_needless = result.error_code == WireError::ElectionNotNeeded.code();
                let code = if is_needless { 0 } else { result.error_code };
                let message = words(&result.error_message);
                let outcome = ClientError::check(api, code, message, || name.clone());
                outcomes.push((name, outcome));
            }
        }
        Ok(outcomes)
    }

    /// Deletes the records before each offset (KIP-107), and returns each partition's new log start
    /// offset or its error. Retries until the operation timeout.
    pub async fn delete_records(
        &self,
        offsets: &BTreeMap<Partition, i64>,
    ) -> BTreeMap<Partition, Result<i64, ClientError>> {
        let (mut pending, mut outcomes) = (offsets.clone(), Outcomes::new());
        let mut retry = Retry::new(self, self.deadline());
        loop {
            outcomes.extend(self.delete_records_once(&pending).await);
            let retriable = |partition: &Partition| {
                outcomes.get(partition)?.as_ref().err().filter(|error| error.is_retriable())
            };
            pending.retain(|partition, _| retriable(partition).is_some());
            let Some(error) = pending.keys().find_map(retriable).cloned() else { return outcomes };
            if retry.again(error).await.is_err() {
                return outcomes;
            }
        }
    }

    async fn delete_records_once(&self, offsets: &BTreeMap<Partition, i64>) -> Outcomes<i64> {
        let mut outcomes = Outcomes::new();
        let mut leaders = BTreeMap::<i32, Vec<(Partition, i64)>>::new();
        for (partition, offset) in offsets {
            match self.partition(&partition.topic, partition.partition).await {
                Ok(view) => {
                    leaders.entry(view.leader).or_default().push((partition.clone(), *offset));
                }
                Err(error) => drop(outcomes.insert(partition.clone(), Err(error))),
            }
        }
        let requests = leaders.iter().map(|(node, offsets)| self.delete_records_at(*node, offsets));
        outcomes.extend(join_all(requests).await.into_iter().flatten());
        outcomes
    }

    async fn delete_records_at(&self, leader: i32, offsets: &[(Partition, i64)]) -> Outcomes<i64> {
        let topics = by_topic(offsets.iter().cloned()).into_iter().map(|(topic, partitions)| {
            let partitions = partitions.into_iter().map(|(number, offset)| {
                DeleteRecordsPartition::default().with_partition_index(number).with_offset(offset)
            });
            DeleteRecordsTopic::default()
                .with_name(TopicName(text(&topic)))
                .with_partitions(partitions.collect())
        });
        let request = DeleteRecordsRequest::default()
            .with_timeout_ms(self.broker_timeout_ms())
            .with_topics(topics.collect());
        let api = ApiKey::DeleteRecords;
        let response = self.call(Target::Node(leader), Lane::GENERAL, &request).await;
        let mut results = BTreeMap::new();
        for topic in response.iter().flat_map(|response| &response.topics) {
            for result in &topic.partitions {
                results.insert((topic.name.as_str(), result.partition_index), result);
            }
        }
        let outcome = |partition: &Partition| -> Result<i64, ClientError> {
            response.as_ref().map_err(Clone::clone)?;
            let missing =
                || ClientError::Missing { api: api.into(), subject: partition.to_string().into() };
            let result =
                results.get(&(&*partition.topic, partition.partition)).ok_or_else(missing)?;
            ClientError::check(api, result.error_code, None, || partition.to_string())?;
            Ok(result.low_watermark)
        };
        offsets.iter().map(|(partition, _)| (partition.clone(), outcome(partition))).collect()
    }
}
