//! Lists, describes and aborts transactions, and finds hanging ones (KIP-664).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::try_join_all;
use kafka_protocol::{
    messages::{
        ApiKey, DescribeProducersRequest, DescribeTransactionsRequest, ListTransactionsRequest,
        TopicName, TransactionalId, WriteTxnMarkersRequest,
        describe_producers_request::TopicRequest,
        write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic},
    },
    protocol::Message as _,
};

use super::requests::{Requests, first_error, writer};
use crate::{
    admin::words,
    broadcast::broadcast,
    cluster::{Client, Lane, Target},
    coordinator::{Coordinator, KeyType},
    error::ClientError,
    network::codec::text,
    offsets::{Partition, by_topic},
    retrying,
    wire::Error as WireError,
};

/// The topic whose partition leaders are the transaction coordinators.
const TRANSACTION_TOPIC: &str = "__transaction_state";

/// Selects transactions to list. The default selects all.
#[derive(Debug, Clone, Default)]
pub struct TransactionFilter {
    /// Only these states, such as `Ongoing`.
    pub states: Vec<String>,
    /// Only these producer ids.
    pub producer_ids: Vec<i64>,
    /// Only transactions that started longer ago than this.
    pub older_than: Option<Duration>,
    /// Only transactional ids that match this RE2 expression.
    pub pattern: Option<String>,
}

/// A transactional id in a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionListing {
    /// The transactional id.
    pub transactional_id: String,
    /// Its producer id.
    pub producer_id: i64,
    /// The state of its latest transaction, such as `Ongoing` or `CompleteCommit`.
    pub state: String,
    /// The coordinator's node id.
    pub coordinator: i32,
}

/// The coordinator's state of a transactional id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionDescription {
    /// The transactional id.
    pub transactional_id: String,
    /// The state of its latest transaction.
    pub state: String,
    /// The coordinator's node id.
    pub coordinator: i32,
    /// The producer id.
    pub producer_id: i64,
    /// The producer epoch.
    pub producer_epoch: i16,
    /// The transaction timeout.
    pub timeout_ms: i32,
    /// When the latest transaction started, in milliseconds since the Unix epoch.
    pub start_time_ms: Option<i64>,
    /// The partitions that still need a marker, without those that the caller may not describe.
    pub partitions: Vec<Partition>,
}

/// A partition leader's state of one producer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProducerState {
    /// The partition.
    pub partition: Partition,
    /// The producer id.
    pub producer_id: i64,
    /// The producer epoch.
    pub producer_epoch: i16,
    /// The sequence number of its last record.
    pub last_sequence: i32,
    /// The timestamp of its last record or marker.
    pub last_timestamp_ms: i64,
    /// The coordinator epoch of its last marker, or -1.
    pub coordinator_epoch: i32,
    /// The first offset of its open transaction.
    pub transaction_start_offset: Option<i64>,
}

impl TransactionDescription {
    /// Whether the coordinator will write a marker for `producer`'s open transaction.
    fn covers(&self, producer: &ProducerState) -> bool {
        self.partitions.contains(&producer.partition)
    }
}

impl Client {
    /// The transactional ids that match `filter` and that the caller may describe, sorted.
    ///
    /// # Errors
    /// If the cluster has no transactions, a state in the filter is unknown, or a coordinator stays
    /// unavailable.
    pub async fn list_transactions(
        &self,
        filter: &TransactionFilter,
    ) -> Result<Vec<TransactionListing>, ClientError> {
        self.transaction_version().await?;
        let duration_ms = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
        let request = ListTransactionsRequest::default()
            .with_state_filters(filter.states.iter().map(|state| text(state)).collect())
            .with_producer_id_filters(filter.producer_ids.iter().map(|id| (*id).into()).collect())
            .with_duration_filter(filter.older_than.map_or(-1, duration_ms))
            .with_transactional_id_pattern(filter.pattern.as_deref().map(text));
        retrying!(self, self.deadline(), self.list_transactions_once(&request))
    }

    async fn list_transactions_once(
        &self,
        request: &ListTransactionsRequest,
    ) -> Result<Vec<TransactionListing>, ClientError> {
        let api = ApiKey::ListTransactions;
        self.refresh(&[TRANSACTION_TOPIC], false).await?;
        let view = self.view();
        // Metadata omits fenced brokers, so no request would fail on behalf of their transactions.
        let mut partitions = view.topic(TRANSACTION_TOPIC).into_iter().flat_map(|t| &t.partitions);
        if let Some(offline) = partitions.find(|p| !view.brokers.contains_key(&p.leader)) {
            let (topic, partition) = (TRANSACTION_TOPIC.into(), offline.partition);
            return Err(ClientError::NoLeader { topic, partition });
        }
        let nodes: Vec<i32> = view.brokers.keys().copied().collect();
        let responses = broadcast(self, &nodes, request).await?;
        let mut listed = BTreeMap::new();
        for (coordinator, response) in nodes.into_iter().zip(responses) {
            ClientError::check(api, response.error_code, None, || format!("broker {coordinator}"))?;
            if let Some(state) = response.unknown_state_filters.first() {
                let (error, message) =
                    (WireError::InvalidRequest, Some("no such transaction state"));
                return Err(ClientError::refused(api, state.as_str(), error, message));
            }
            for found in response.transaction_states {
                let listing = TransactionListing {
                    transactional_id: found.transactional_id.to_string(),
                    producer_id: found.producer_id.0,
                    state: found.transaction_state.to_string(),
                    coordinator,
                };
                listed.insert(listing.transactional_id.clone(), listing);
            }
        }
        Ok(listed.into_values().collect())
    }

    /// The coordinator's state of `transactional_id`.
    ///
    /// # Errors
    /// `TransactionalIdNotFound`, or the failure to reach the coordinator.
    pub async fn describe_transaction(
        &self,
        transactional_id: &str,
    ) -> Result<TransactionDescription, ClientError> {
        self.transaction_version().await?;
        let request = DescribeTransactionsRequest::default()
            .with_transactional_ids(vec![TransactionalId(text(transactional_id))]);
        let mut coordinator =
            Coordinator::new(self, Lane::GENERAL, KeyType::Transaction, transactional_id);
        let called =
            coordinator.call(DescribeTransactionsRequest::VERSIONS, &request, |response| {
                first_error(response.transaction_states.iter().map(|found| found.error_code))
            });
        let Some(found) = called.await?.transaction_states.into_iter().next() else {
            let api = ApiKey::DescribeTransactions;
            return Err(ClientError::Missing { api: api.into(), subject: transactional_id.into() });
        };
        let partitions = found.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|index| Partition::new(topic.topic.as_str(), *index))
        });
        let mut partitions: Vec<_> = partitions.collect();
        partitions.sort_unstable();
        Ok(TransactionDescription {
            transactional_id: transactional_id.to_owned(),
            state: found.transaction_state.to_string(),
            coordinator: coordinator.node().await?,
            producer_id: found.producer_id.0,
            producer_epoch: found.producer_epoch,
            timeout_ms: found.transaction_timeout_ms,
            start_time_ms: Some(found.transaction_start_time_ms).filter(|ms| *ms >= 0),
            partitions,
        })
    }

    /// The producers that the leaders of `partitions` know, sorted by partition and producer id.
    ///
    /// # Errors
    /// The first partition's error that is not retriable, or that lasts for the operation timeout.
    pub async fn describe_producers(
        &self,
        partitions: &[Partition],
    ) -> Result<Vec<ProducerState>, ClientError> {
        let mut producers: Vec<_> = retrying!(self, self.deadline(), async {
            let mut leaders = BTreeMap::<i32, BTreeSet<Partition>>::new();
            for partition in partitions {
                let view = self.partition(&partition.topic, partition.partition).await?;
                leaders.entry(view.leader).or_default().insert(partition.clone());
            }
            try_join_all(leaders.into_iter().map(|(node, led)| self.producers_at(node, led))).await
        })?
        .concat();
        producers.sort_by(|a, b| (&a.partition, a.producer_id).cmp(&(&b.partition, b.producer_id)));
        Ok(producers)
    }

    async fn producers_at(
        &self,
        leader: i32,
        partitions: BTreeSet<Partition>,
    ) -> Result<Vec<ProducerState>, ClientError> {
        let topics = by_topic(partitions.into_iter().map(|partition| (partition, ())));
        let topics = topics.into_iter().map(|(topic, partitions)| {
            TopicRequest::default()
                .with_name(TopicName(text(&topic)))
                .with_partition_indexes(partitions.into_iter().map(|(index, ())| index).collect())
        });
        let request = DescribeProducersRequest::default().with_topics(topics.collect());
        let response = self.call(Target::Node(leader), Lane::GENERAL, &request).await?;
        let mut producers = Vec::new();
        for topic in &response.topics {
            for found in &topic.partitions {
                let partition = Partition::new(topic.name.as_str(), found.partition_index);
                let (api, message) = (ApiKey::DescribeProducers, words(&found.error_message));
                ClientError::check(api, found.error_code, message, || partition.to_string())?;
                producers.extend(found.active_producers.iter().map(|producer| ProducerState {
                    partition: partition.clone(),
                    producer_id: producer.producer_id.0,
                    producer_epoch: i16::try_from(producer.producer_epoch).unwrap_or(-1),
                    last_sequence: producer.last_sequence,
                    last_timestamp_ms: producer.last_timestamp,
                    coordinator_epoch: producer.coordinator_epoch,
                    transaction_start_offset:
                        Some(producer.current_txn_start_offset).filter(|offset| *offset >= 0),
                }));
            }
        }
        Ok(producers)
    }

    /// The open transactions in `partitions` that no coordinator will end.
    ///
    /// A transaction whose transactional id the caller may not describe also appears to hang.
    ///
    /// # Errors
    /// As [`Client::describe_producers`] and [`Client::list_transactions`].
    pub async fn find_hanging_transactions(
        &self,
        partitions: &[Partition],
    ) -> Result<Vec<ProducerState>, ClientError> {
        self.transaction_version().await?;
        let mut open = self.describe_producers(partitions).await?;
        open.retain(|producer| producer.transaction_start_offset.is_some());
        if open.is_empty() {
            return Ok(open);
        }
        let ids: BTreeSet<i64> = open.iter().map(|producer| producer.producer_id).collect();
        let filter =
            TransactionFilter { producer_ids: ids.into_iter().collect(), ..Default::default() };
        for listed in self.list_transactions(&filter).await? {
            match self.describe_transaction(&listed.transactional_id).await {
                Ok(known) => {
                    open.retain(|it| it.producer_id != listed.producer_id || !known.covers(it));
                }
                Err(error) if error.wire() == Some(WireError::TransactionalIdNotFound) => {}
                Err(error) => return Err(error),
            }
        }
        // A transaction that ended after the first request is no longer open in its partition.
        let suspects: Vec<_> = open.iter().map(|producer| producer.partition.clone()).collect();
        let mut hanging = self.describe_producers(&suspects).await?;
        let key = |it: &ProducerState| {
            (it.partition.clone(), it.producer_id, it.transaction_start_offset)
        };
        let open: BTreeSet<_> = open.iter().map(key).collect();
        hanging.retain(|producer| open.contains(&key(producer)));
        Ok(hanging)
    }

    /// Makes the coordinator abort the open transaction of a transactional id, and fences its
    /// producer. A commit that is already decided completes instead.
    ///
    /// # Errors
    /// `ProducerFenced` if the epoch has changed since `transaction` was described, or the failure
    /// to reach the coordinator.
    pub async fn abort_transaction(
        &self,
        transaction: &TransactionDescription,
    ) -> Result<(), ClientError> {
        let timeout = Duration::from_millis(transaction.timeout_ms.try_into().unwrap_or(1));
        let current = writer(transaction.producer_id, transaction.producer_epoch);
        let mut requests = Requests::new(self, &transaction.transactional_id, false);
        requests.init(timeout, Some(current)).await.map(drop)
    }

    /// Writes an abort marker for `producer` to its partition, bypassing the coordinator.
    ///
    /// Use it only for a result of [`Client::find_hanging_transactions`]. If a coordinator still
    /// commits the transaction, this partition's records are missing from it.
    ///
    /// # Errors
    /// If the partition's leader rejects the marker or stays unavailable.
    pub async fn abort_hanging_transaction(
        &self,
        producer: &ProducerState,
    ) -> Result<(), ClientError> {
        let Partition { topic, partition } = &producer.partition;
        let target = WritableTxnMarkerTopic::default()
            .with_name(TopicName(text(topic)))
            .with_partition_indexes(vec![*partition]);
        let marker = WritableTxnMarker::default()
            .with_producer_id(producer.producer_id.into())
            .with_producer_epoch(producer.producer_epoch)
            .with_transaction_result(false)
            .with_coordinator_epoch(producer.coordinator_epoch.max(0))
            .with_topics(vec![target]);
        let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
        retrying!(self, self.deadline(), async {
            let leader = self.partition(topic, *partition).await?.leader;
            let response = self.call(Target::Node(leader), Lane::GENERAL, &request).await?;
            let topics = response.markers.iter().flat_map(|marker| &marker.topics);
            let code = first_error(topics.flat_map(|t| &t.partitions).map(|p| p.error_code));
            let subject = || producer.partition.to_string();
            ClientError::check(ApiKey::WriteTxnMarkers, code, None, subject)
        })
    }
}
