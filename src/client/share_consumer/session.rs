//! A share session: one connection to one leader, with one request in flight.
//!
//! A request that fails as a whole leaves the session's epoch uncertain, so the session ends and its
//! connection closes. The leader then releases the session's records.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use kafka_protocol::messages::{
    ApiKey,
    share_acknowledge_request::{self, AcknowledgePartition, AcknowledgeTopic},
    share_fetch_request::{self, FetchPartition, FetchTopic, ForgottenTopic},
    share_fetch_response::PartitionData,
};
use tokio::time::Instant;
use uuid::Uuid;

use super::{
    acks::{self, Ack, GAP},
    acquired,
    member::Member,
    types::{AckOutcome, AckType, Acknowledged, Acquisition, PartitionId, ShareRecord},
};
use crate::{
    ClientError, DedicatedConnection, Partition, WireError,
    admin::words,
    base::TopicId,
    network::codec::millis,
    protocol::generated::{ShareAcknowledgeRequest, ShareFetchRequest, ShareFetchResponse},
    share_groups::disabled,
};

const FINAL_EPOCH: i32 = -1;
/// The version that added renewals.
const RENEW_VERSION: i16 = 2;

/// Partitions, each with its name and leader epoch.
pub(super) type Wanted = BTreeMap<PartitionId, (Partition, i32)>;

/// What to fetch from one leader.
#[derive(Debug)]
pub(super) struct Fetch {
    pub(super) partitions: Wanted,
    pub(super) max_wait: Duration,
    pub(super) max_bytes: i32,
    pub(super) max_records: i32,
    pub(super) is_limit_exact: bool,
}

/// The result of one request.
#[derive(Debug, Default)]
pub(super) struct Exchange {
    /// `None` if the session has ended.
    pub(super) session: Option<Session>,
    pub(super) records: Vec<ShareRecord>,
    /// Acknowledgements for acquired offsets that are not in `records`.
    pub(super) skipped: Vec<Ack>,
    pub(super) outcomes: Vec<Acknowledged>,
    /// Why the fetch failed, as a whole or for some partitions.
    pub(super) errors: Vec<ClientError>,
}

impl Exchange {
    fn settle(&mut self, acks: Vec<Ack>, since: Instant, outcome: impl Fn(&Ack) -> AckOutcome) {
        self.outcomes.extend(acks.into_iter().filter_map(|ack| {
            let outcome = outcome(&ack);
            settled(ack, outcome, since)
        }));
    }
}

/// What the application learns about `ack`.
pub(super) fn settled(ack: Ack, outcome: AckOutcome, since: Instant) -> Option<Acknowledged> {
    let ((acquisition, ack_type), received_at) = (ack.origin?, Instant::now());
    Some(Acknowledged { acquisition, ack_type, outcome, requested_at: since, received_at })
}

#[derive(Debug)]
pub(super) struct Session {
    pub(super) number: u64,
    member: Arc<Member>,
    node: i32,
    connection: DedicatedConnection,
    /// The epoch of the next request.
    epoch: i32,
    /// The partitions that the leader has in the session.
    partitions: BTreeSet<PartitionId>,
}

impl Session {
    /// Opens a session with its first fetch, which cannot carry acknowledgements.
    pub(super) async fn open(
        member: Arc<Member>,
        node: i32,
        number: u64,
        fetch: Fetch,
    ) -> Exchange {
        match DedicatedConnection::open(&member.client, node).await {
            Ok(connection) => {
                let partitions = BTreeSet::new();
                let session = Self { number, member, node, connection, epoch: 0, partitions };
                session.fetch(fetch, Vec::new()).await
            }
            Err(error) => Exchange { errors: vec![error], ..Exchange::default() },
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.connection.is_closed()
    }

    /// `acks` must be for partitions of `fetch`, and must not be renewals.
    pub(super) async fn fetch(mut self, fetch: Fetch, acks: Vec<Ack>) -> Exchange {
        let (api, request) = (ApiKey::ShareFetch, self.fetch_request(&fetch, &acks));
        let (mut exchange, requested_at) = (Exchange::default(), Instant::now());
        let response = async {
            let version = self.connection.version::<ShareFetchRequest>(1)?;
            let response = self.connection.call(&request, version, fetch.max_wait).await?;
            self.check(api, response.error_code, words(&response.error_message))?;
            Ok(response)
        };
        let response: ShareFetchResponse = match response.await.map_err(disabled) {
            Ok(response) => response,
            Err(error) => {
                exchange.settle(acks, requested_at, |_| AckOutcome::of(Err(error.clone())));
                exchange.errors.push(error);
                return exchange;
            }
        };
        let lock_ms = response.acquisition_lock_timeout_ms.try_into().unwrap_or(0);
        let mut codes = BTreeMap::new();
        for topic in &response.responses {
            for data in &topic.partitions {
                let id = (TopicId(topic.topic_id), data.partition_index);
                let message = words(&data.acknowledge_error_message);
                codes.insert(id, (data.acknowledge_error_code, message));
                let Some((partition, leader_epoch)) = fetch.partitions.get(&id) else { continue };
                let template = Acquisition {
                    partition: partition.clone(),
                    topic_id: id.0,
                    offset: 0,
                    delivery_count: 0,
                    node: self.node,
                    leader_epoch: (*leader_epoch >= 0).then_some(*leader_epoch),
                    session: self.number,
                    requested_at,
                    received_at: Instant::now(),
                    lock_duration: Duration::from_millis(lock_ms),
                };
                self.read_partition(data, &template, &mut exchange);
            }
        }
        exchange.settle(acks, requested_at, |ack| outcome(api, ack, &codes));
        self.partitions = fetch.partitions.into_keys().collect();
        self.continue_after(exchange)
    }

    pub(super) async fn acknowledge(self, acks: Vec<Ack>) -> Exchange {
        let (api, request) = (ApiKey::ShareAcknowledge, self.acknowledge_request(&acks));
        let (mut exchange, requested_at) = (Exchange::default(), Instant::now());
        let oldest = if request.is_renew_ack { RENEW_VERSION } else { 1 };
        let version = match self.connection.version::<ShareAcknowledgeRequest>(oldest) {
            Ok(version) => version,
            Err(error) => {
                exchange.settle(acks, requested_at, |_| AckOutcome::Refused(error.clone()));
                return Exchange { session: Some(self), ..exchange };
            }
        };
        let response = self.connection.call(&request, version, Duration::ZERO).await;
        let response = response.and_then(|response| {
            self.check(api, response.error_code, words(&response.error_message)).map(|()| response)
        });
        let response = match response {
            Ok(response) => response,
            Err(error) => {
                exchange.settle(acks, requested_at, |_| AckOutcome::of(Err(error.clone())));
                return exchange;
            }
        };
        let codes = response.responses.iter().flat_map(|topic| {
            topic.partitions.iter().map(|it| {
                let id = (TopicId(topic.topic_id), it.partition_index);
                (id, (it.error_code, words(&it.error_message)))
            })
        });
        let codes = codes.collect();
        exchange.settle(acks, requested_at, |ack| outcome(api, ack, &codes));
        self.continue_after(exchange)
    }

    /// Ends the session, which releases its records.
    pub(super) async fn close(mut self) {
        self.epoch = FINAL_EPOCH;
        // If the request fails, closing the connection has the same effect.
        self.acknowledge(Vec::new()).await;
    }

    fn continue_after(mut self, exchange: Exchange) -> Exchange {
        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
        Exchange { session: Some(self), ..exchange }
    }

    fn check(&self, api: ApiKey, code: i16, message: Option<&str>) -> Result<(), ClientError> {
        let subject = || format!("{} at broker {}", self.member.group.as_str(), self.node);
        ClientError::check(api, code, message, subject)
    }

    fn read_partition(&self, data: &PartitionData, template: &Acquisition, into: &mut Exchange) {
        let Partition { topic, partition } = &template.partition;
        if let Some(error) = WireError::try_from_code(data.error_code) {
            if matches!(error, WireError::NotLeaderOrFollower | WireError::FencedLeaderEpoch) {
                let (client, leader) = (&self.member.client, &data.current_leader);
                client.set_leader(topic, *partition, leader.leader_id, leader.leader_epoch);
            }
            let (subject, message) = (template.partition.to_string(), words(&data.error_message));
            into.errors.push(ClientError::refused(ApiKey::ShareFetch, subject, error, message));
            return;
        }
        let selection =
            acquired::select(&data.records.clone().unwrap_or_default(), &data.acquired_records);
        into.records.extend(selection.records.into_iter().map(|(record, delivery_count)| {
            let offset = record.offset.0;
            let acquisition = Acquisition { offset, delivery_count, ..template.clone() };
            ShareRecord { acquisition, record }
        }));
        let (id, session) = ((template.topic_id, *partition), self.number);
        // Differs from Kafka: its client rejects a corrupt batch, which a replica may have intact.
        for (ranges, code) in [(selection.gaps, GAP), (selection.unread, AckType::Release as i8)] {
            let ack = |offsets| Ack { id, offsets, code, session, origin: None };
            into.skipped.extend(ranges.into_iter().map(ack));
        }
        into.errors.extend(selection.error.map(|it| ClientError::Batch { source: Arc::new(it) }));
    }

    /// Lists only the partitions that are new to the session or have acknowledgements.
    fn fetch_request(&self, fetch: &Fetch, acks: &[Ack]) -> ShareFetchRequest {
        let mut listed = acks::batches(acks);
        for id in fetch.partitions.keys().filter(|id| !self.partitions.contains(id)) {
            listed.entry(*id).or_default();
        }
        let listed = by_topic(listed, |index, batches| {
            let batches = batches.into_iter().map(|(first, last, code)| {
                share_fetch_request::AcknowledgementBatch::default()
                    .with_first_offset(first)
                    .with_last_offset(last)
                    .with_acknowledge_types(vec![code])
            });
            FetchPartition::default()
                .with_partition_index(index)
                .with_acknowledgement_batches(batches.collect())
        });
        let topics =
            listed.map(|(id, it)| FetchTopic::default().with_topic_id(id).with_partitions(it));
        let forgotten = self.partitions.iter().filter(|id| !fetch.partitions.contains_key(id));
        let forgotten = by_topic(forgotten.map(|id| (*id, ())).collect(), |index, ()| index)
            .map(|(id, it)| ForgottenTopic::default().with_topic_id(id).with_partitions(it));
        ShareFetchRequest::default()
            .with_group_id(Some(self.member.group.clone()))
            .with_member_id(Some(self.member.id.clone()))
            .with_share_session_epoch(self.epoch)
            .with_max_wait_ms(millis(fetch.max_wait))
            .with_min_bytes(1)
            .with_max_bytes(fetch.max_bytes)
            .with_max_records(fetch.max_records)
            .with_batch_size(fetch.max_records)
            .with_share_acquire_mode(i8::from(fetch.is_limit_exact))
            .with_topics(topics.collect())
            .with_forgotten_topics_data(forgotten.collect())
    }

    fn acknowledge_request(&self, acks: &[Ack]) -> ShareAcknowledgeRequest {
        let listed = by_topic(acks::batches(acks), |index, batches| {
            let batches = batches.into_iter().map(|(first, last, code)| {
                share_acknowledge_request::AcknowledgementBatch::default()
                    .with_first_offset(first)
                    .with_last_offset(last)
                    .with_acknowledge_types(vec![code])
            });
            AcknowledgePartition::default()
                .with_partition_index(index)
                .with_acknowledgement_batches(batches.collect())
        });
        let topics = listed
            .map(|(id, it)| AcknowledgeTopic::default().with_topic_id(id).with_partitions(it));
        ShareAcknowledgeRequest::default()
            .with_group_id(Some(self.member.group.clone()))
            .with_member_id(Some(self.member.id.clone()))
            .with_share_session_epoch(self.epoch)
            .with_is_renew_ack(acks.iter().any(Ack::is_renewal))
            .with_topics(topics.collect())
    }
}

/// `codes` has each partition's error code and message for its acknowledgements.
fn outcome(
    api: ApiKey,
    ack: &Ack,
    codes: &BTreeMap<PartitionId, (i16, Option<&str>)>,
) -> AckOutcome {
    let subject =
        || ack.origin.as_ref().map(|(it, _)| it.partition.to_string()).unwrap_or_default();
    AckOutcome::of(match codes.get(&ack.id) {
        Some((code, message)) => ClientError::check(api, *code, *message, subject),
        None => Err(ClientError::Missing { api: api.into(), subject: subject().into() }),
    })
}

fn by_topic<T, P>(
    partitions: BTreeMap<PartitionId, T>,
    convert: impl Fn(i32, T) -> P,
) -> impl Iterator<Item = (Uuid, Vec<P>)> {
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    for ((topic, index), value) in partitions {
        topics.entry(topic.0).or_default().push(convert(index, value));
    }
    topics.into_iter()
}
