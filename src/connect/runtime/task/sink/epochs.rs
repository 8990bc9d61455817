//! Sends OffsetForLeaderEpoch and Fetch for a run's [`History`](ottla_connect_api::History).

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use futures::future::BoxFuture;
use ottla_client::{
    Client, ClientError, Committed, Consumer, ConsumerConfig, Lane, Partition, RawBatch, Target,
    WireError, batches, fetch, retrying,
};
use ottla_connect_api::{Cluster, EpochEnd, Error, Mark, Position, Positions, Result};
use ottla_core::base::TopicId;
use ottla_core::protocol::{
    ParseResponseErrorCode as _,
    messages::{
        ApiKey, BrokerId, OffsetForLeaderEpochRequest, TopicName,
        offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic},
    },
};
use ottla_service::topic_log::client_error;

use super::{inputs::unless_deleted, unreadable};
use crate::task::{stamp::Stamp, supervisor::Run};

/// A response may be empty while a broker throttles the client, or loads a segment from its store.
const MAX_EMPTY_FETCHES: usize = 10;

type Ends = BTreeMap<Partition, EpochEnd>;

pub(super) struct RunCluster {
    pub(super) client: Client,
    pub(super) run: Arc<Run>,
}

impl Cluster for RunCluster {
    fn id(&self) -> Option<Arc<str>> {
        self.client.view().cluster_id.clone()
    }

    fn epoch_ends<'a>(&'a self, positions: &'a Positions) -> BoxFuture<'a, Result<Ends>> {
        Box::pin(epoch_ends(&self.client, positions))
    }

    fn confirms<'a>(
        &'a self,
        at: &'a Partition,
        mark: Mark,
    ) -> BoxFuture<'a, Result<Option<bool>>> {
        Box::pin(confirms(&self.client, at, mark))
    }

    fn has_no_records<'a>(
        &'a self,
        partition: &'a Partition,
        offsets: Range<i64>,
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(has_no_records(&self.client, partition, offsets))
    }

    fn store_losses(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.run.store_losses())
    }
}

async fn epoch_ends(client: &Client, positions: &Positions) -> Result<Ends> {
    match retrying!(client, client.deadline(), request_ends(client, positions)) {
        Err(ClientError::UnsupportedVersion { .. }) => Ok(Ends::new()),
        ends => ends.map_err(|it| client_error(&it).context("cannot check leader epochs")),
    }
}

/// Gives a stamp and the current leader epoch to each of a group's offsets that lacks one, if the log
/// has reached it. Returns those partitions. Only a stamp shows that an epoch is one of this topic.
pub(in crate::task) async fn add_epochs(
    client: &Client,
    offsets: &mut BTreeMap<Partition, Committed>,
) -> Result<Vec<Partition>> {
    let view = client.view();
    let stamp = |partition: &Partition| {
        Some(Stamp::new(view.cluster_id.as_deref(), view.topic(&partition.topic)?.id)?.metadata())
    };
    let mut unknown = Positions::new();
    for (partition, it) in offsets.iter_mut() {
        if it.leader_epoch < 0 || stamp(partition).as_ref() != Some(&it.metadata) {
            *it = Committed::at(it.offset);
            unknown.insert(partition.clone(), it.offset.into());
        }
    }
    let add = |(partition, EpochEnd { leader_epoch, end }): (Partition, EpochEnd)| {
        let it = offsets.get_mut(&partition)?;
        end.filter(|end| end.offset >= it.offset)?;
        (it.leader_epoch, it.metadata) = (leader_epoch, stamp(&partition)?);
        Some(partition)
    };
    Ok(epoch_ends(client, &unknown).await?.into_iter().filter_map(add).collect())
}

/// See [`Cluster::confirms`].
pub(in crate::task) async fn confirms(
    client: &Client,
    partition: &Partition,
    mark: Mark,
) -> Result<Option<bool>> {
    let action = format!("cannot check the record at offset {} of {partition}", mark.offset);
    let batch =
        async { retrying!(client, client.deadline(), batch_from(client, partition, mark.offset)) };
    let deleted = || Error::retriable("its topic was deleted").context(&action);
    let batch = unless_deleted(client, &[partition], batch).await.ok_or_else(deleted)?;
    let records = match batch {
        Ok(Some(batch)) if batch.base_offset <= mark.offset => batch.raw_records(),
        Ok(_) => return Ok(None),
        Err(error) if error.wire() == Some(WireError::OffsetOutOfRange) => return Ok(Some(true)),
        Err(error) => return Err(client_error(&error).context(action)),
    };
    let records = records.map_err(|error| Error::fatal(error).context(action))?;
    Ok(records.iter().find(|record| record.offset.0 == mark.offset).map(|it| {
        let found =
            Mark::new(mark.offset, it.timestamp_ms, [it.key.as_deref(), it.value.as_deref()]);
        found.sealed(client.view().cluster_id.as_deref()) == mark
    }))
}

/// See [`Cluster::has_no_records`].
async fn has_no_records(
    client: &Client,
    partition: &Partition,
    offsets: Range<i64>,
) -> Result<bool> {
    let config = ConsumerConfig { read_committed: true, reset: None, ..ConsumerConfig::default() };
    let wait = config.max_wait;
    let mut consumer = Consumer::new(client.clone(), config);
    consumer.assign([(partition.clone(), offsets.start)]);
    let mut empty_fetches = 0;
    while empty_fetches < MAX_EMPTY_FETCHES {
        // The sink's own fetches report a lasting error.
        let Ok(polled) = consumer.poll(wait).await else { break };
        let Some(fetched) = polled else {
            empty_fetches += 1;
            continue;
        };
        let visible = fetched.visible_batches().map_err(unreadable(partition))?;
        let overlaps =
            |it: &RawBatch| it.base_offset < offsets.end && it.last_offset >= offsets.start;
        if visible.iter().any(overlaps) {
            break;
        }
        if fetched.batches().any(|batch| batch.last_offset + 1 >= offsets.end) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The first batch that ends at `offset` or later.
async fn batch_from(
    client: &Client,
    partition: &Partition,
    offset: i64,
) -> Result<Option<RawBatch>, ClientError> {
    let refused = |error| {
        let (api, subject) = (ApiKey::Fetch, partition.to_string().into());
        Err(ClientError::Refused { api: api.into(), subject, error, message: None })
    };
    // A broker returns the first batch of a request whatever its size.
    let config = ConsumerConfig { partition_max_bytes: 1, ..ConsumerConfig::default() };
    for _ in 0..MAX_EMPTY_FETCHES {
        let view = client.partition(&partition.topic, partition.partition).await?;
        let id = client.view().topic(&partition.topic).map_or(TopicId::NONE, |topic| topic.id);
        let asked = [(partition.clone(), id, view.leader_epoch, offset)];
        let response = fetch(client, view.leader, Lane::GENERAL, &config, &asked).await?;
        if let Some(error) = response.error_code.err() {
            return refused(error);
        }
        for data in response.responses.into_iter().flat_map(|topic| topic.partitions) {
            match data.error_code.err() {
                Some(error) => return refused(error),
                // A new leader does not know yet that the record is committed.
                None if data.high_watermark <= offset => {
                    return refused(WireError::OffsetNotAvailable);
                }
                None => {}
            }
            let batch =
                batches(data.records.unwrap_or_default()).find(|it| it.last_offset >= offset);
            if batch.is_some() {
                return Ok(batch);
            }
        }
    }
    Ok(None)
}

async fn request_ends(client: &Client, positions: &Positions) -> Result<Ends, ClientError> {
    let (mut ends, mut leaders) = (Ends::new(), BTreeMap::<_, BTreeMap<_, Vec<_>>>::new());
    for (partition, position) in positions {
        let view = match client.partition(&partition.topic, partition.partition).await {
            Err(error) if error.wire() == Some(WireError::UnknownTopicOrPartition) => continue,
            Ok(view) if view.leader_epoch < 0 => continue,
            view => view?,
        };
        let asked = OffsetForLeaderPartition::default()
            .with_partition(partition.partition)
            .with_current_leader_epoch(view.leader_epoch)
            .with_leader_epoch(position.epoch.unwrap_or(view.leader_epoch));
        leaders.entry(view.leader).or_default().entry(&partition.topic).or_default().push(asked);
        ends.insert(partition.clone(), EpochEnd { leader_epoch: view.leader_epoch, end: None });
    }
    for (leader, topics) in leaders {
        let topics = topics.into_iter().map(|(name, partitions)| {
            let name = TopicName(name.to_string().into());
            OffsetForLeaderTopic::default().with_topic(name).with_partitions(partitions)
        });
        let request = OffsetForLeaderEpochRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_topics(topics.collect());
        for topic in client.call(Target::Node(leader), Lane::GENERAL, &request).await?.topics {
            for found in topic.partitions {
                let partition = Partition::new(topic.topic.as_str(), found.partition);
                if let Some(error) = found.error_code.err() {
                    let (api, subject) =
                        (ApiKey::OffsetForLeaderEpoch, partition.to_string().into());
                    return Err(ClientError::Refused {
                        api: api.into(),
                        subject,
                        error,
                        message: None,
                    });
                }
                let end = Position { epoch: Some(found.leader_epoch), ..found.end_offset.into() };
                ends.entry(partition).and_modify(|it| it.end = (end.offset >= 0).then_some(end));
            }
        }
    }
    Ok(ends)
}
