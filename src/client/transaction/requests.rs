//! The requests that a transactional producer sends to its coordinators.

use std::{collections::BTreeMap, time::Duration};

use kafka_protocol::{
    messages::{
        AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, EndTxnRequest, GroupId,
        InitProducerIdRequest, TopicName, TransactionalId, TxnOffsetCommitRequest,
        add_partitions_to_txn_request::AddPartitionsToTxnTopic,
        txn_offset_commit_request::{TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic},
    },
    protocol::VersionRange,
};

use crate::{
    base::{ProducerEpoch, ProducerId},
    cluster::{Client, Lane},
    coordinator::{Coordinator, KeyType},
    error::ClientError,
    network::codec::{millis, text},
    offsets::{GroupMetadata, Partition, by_topic},
    records::Writer,
    wire::Error as WireError,
};

const fn versions(min: i16, max: i16) -> VersionRange {
    VersionRange { min, max }
}

pub(super) const fn writer(id: i64, epoch: i16) -> Writer {
    Writer { id: ProducerId(id), epoch: ProducerEpoch(epoch), base_sequence: 0 }
}

/// Sends the requests of one transactional id.
#[derive(Debug)]
pub(super) struct Requests {
    client: Client,
    lane: Lane,
    id: TransactionalId,
    /// Whether to use the request versions from before KIP-890.
    pub(super) legacy_protocol: bool,
    coordinator: Coordinator,
    /// The coordinator of the group that offsets were last sent to.
    group: Option<Coordinator>,
}

impl Requests {
    pub(super) fn new(client: &Client, id: &str, legacy_protocol: bool) -> Self {
        // These requests wait for replication, so they do not share the general connection.
        let lane = client.lane();
        Self {
            client: client.clone(),
            lane,
            id: TransactionalId(text(id)),
            legacy_protocol,
            coordinator: Coordinator::new(client, lane, KeyType::Transaction, id),
            group: None,
        }
    }

    /// Aborts any open transaction and returns a new epoch. With `current`, the request fails
    /// unless that is still the newest producer (KIP-360).
    pub(super) async fn init(
        &mut self,
        timeout: Duration,
        current: Option<Writer>,
    ) -> Result<Writer, ClientError> {
        let current = current.unwrap_or_default();
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(self.id.clone()))
            .with_transaction_timeout_ms(millis(timeout))
            .with_producer_id(current.id.0.into())
            .with_producer_epoch(current.epoch.0);
        let response = self.coordinator.call(versions(3, 5), &request, |r| r.error_code).await?;
        Ok(writer(response.producer_id.0, response.producer_epoch))
    }

    /// Registers a partition, as the legacy protocol requires before the first record.
    pub(super) async fn add_partition(
        &mut self,
        writer: Writer,
        partition: &Partition,
    ) -> Result<(), ClientError> {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(TopicName(text(&partition.topic)))
            .with_partitions(vec![partition.partition]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.id.clone())
            .with_v3_and_below_producer_id(writer.id.0.into())
            .with_v3_and_below_producer_epoch(writer.epoch.0)
            .with_v3_and_below_topics(vec![topic]);
        let called = self.coordinator.call(versions(0, 3), &request, |response| {
            let topics = response.results_by_topic_v3_and_below.iter();
            let results = topics.flat_map(|topic| &topic.results_by_partition);
            first_error(results.map(|result| result.partition_error_code))
        });
        called.await.map(drop)
    }

    /// Adds a group's offsets to the transaction.
    pub(super) async fn commit_offsets(
        &mut self,
        writer: Writer,
        offsets: &BTreeMap<Partition, i64>,
        member: &GroupMetadata,
    ) -> Result<(), ClientError> {
        let group_id = GroupId(text(&member.group));
        if self.legacy_protocol {
            let request = AddOffsetsToTxnRequest::default()
                .with_transactional_id(self.id.clone())
                .with_producer_id(writer.id.0.into())
                .with_producer_epoch(writer.epoch.0)
                .with_group_id(group_id.clone());
            self.coordinator.call(versions(0, 4), &request, |r| r.error_code).await?;
        }
        let topics = by_topic(offsets.clone()).into_iter().map(|(topic, partitions)| {
            let partitions = partitions.into_iter().map(|(partition, offset)| {
                TxnOffsetCommitRequestPartition::default()
                    .with_partition_index(partition)
                    .with_committed_offset(offset)
            });
            TxnOffsetCommitRequestTopic::default()
                .with_name(TopicName(text(&topic)))
                .with_partitions(partitions.collect())
        });
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.id.clone())
            .with_group_id(group_id)
            .with_producer_id(writer.id.0.into())
            .with_producer_epoch(writer.epoch.0)
            .with_generation_id(member.generation)
            .with_member_id(text(&member.member))
            .with_group_instance_id(member.instance.as_deref().map(text))
            .with_topics(topics.collect());
        self.group.take_if(|coordinator| coordinator.key() != member.group);
        let coordinator = self.group.get_or_insert_with(|| {
            Coordinator::new(&self.client, self.lane, KeyType::Group, &member.group)
        });
        // Version 3 added the member's identity, and version 5 registers the group implicitly.
        let versions = if self.legacy_protocol { versions(3, 4) } else { versions(5, 5) };
        let called = coordinator.call(versions, &request, |response| {
            let results = response.topics.iter().flat_map(|topic| &topic.partitions);
            first_error(results.map(|result| result.error_code))
        });
        called.await.map(drop)
    }

    /// Sends EndTxn once, and returns the identity for the next transaction.
    ///
    /// Sets `in_doubt` if the request may have taken effect, or may still, without a response that
    /// says so. That includes dropping the future.
    pub(super) async fn end_once(
        &mut self,
        current: Writer,
        commit: bool,
        in_doubt: &mut bool,
    ) -> Result<Writer, ClientError> {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.id.clone())
            .with_producer_id(current.id.0.into())
            .with_producer_epoch(current.epoch.0)
            .with_committed(commit);
        let versions = if self.legacy_protocol { versions(0, 4) } else { versions(5, 5) };
        self.coordinator.node().await?;
        let was_in_doubt = std::mem::replace(in_doubt, true);
        let result = self.coordinator.call_once(versions, &request, |r| r.error_code).await;
        if result.as_ref().err().is_none_or(had_no_effect) {
            *in_doubt = was_in_doubt;
        }
        let response = result?;
        Ok(match response.producer_id.0 {
            id @ 0.. if !self.legacy_protocol => writer(id, response.producer_epoch),
            _ => current,
        })
    }
}

/// Whether an EndTxn that failed with `error` certainly changed nothing.
fn had_no_effect(error: &ClientError) -> bool {
    use WireError as E;
    match error {
        ClientError::Refused { error, .. } => matches!(
            error,
            E::ProducerFenced
                | E::InvalidProducerEpoch
                | E::InvalidProducerIdMapping
                | E::InvalidTxnState
                | E::TransactionAbortable
                | E::TransactionalIdAuthorizationFailed
                | E::ConcurrentTransactions
        ),
        ClientError::Connect { .. }
        | ClientError::UnknownBroker { .. }
        | ClientError::UnsupportedVersion { .. } => true,
        _ => false,
    }
}

/// The first error among per-partition results. An empty response must not count as a success.
pub(super) fn first_error(codes: impl Iterator<Item = i16>) -> i16 {
    codes
        .reduce(|first, next| if first == 0 { next } else { first })
        .unwrap_or(WireError::UnknownServerError.code())
}
