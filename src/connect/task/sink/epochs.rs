//! Sends OffsetForLeaderEpoch and Fetch for a run's [`History`](crate::api::History).

use std::{collections::BTreeMap, sync::Arc};

use futures::future::BoxFuture;
use ottla_client::{
    Client, ClientError, ConsumerConfig, Lane, Partition, RawBatch, Target, WireError, batches,
    fetch, retrying,
};
use ottla_core::base::TopicId;
use ottla_core::protocol::{
    ParseResponseErrorCode as _,
    messages::{
        ApiKey, BrokerId, OffsetForLeaderEpochRequest, TopicName,
        offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic},
    },
};

use crate::{
    api::{Cluster, EpochEnd, Error, Mark, Position, Positions, Result},
    task::supervisor::Run,
    topic_log::client_error,
};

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
        Box::pin(async move {
            let client = &self.client;
            match retrying!(client, client.deadline(), request_ends(client, positions)) {
                Err(ClientError::UnsupportedVersion { .. }) => Ok(Ends::new()),
                ends => ends.map_err(|it| client_error(&it).context("cannot check leader epochs")),
            }
        })
    }

    fn contradicts<'a>(
        &'a self,
        partition: &'a Partition,
        mark: Mark,
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(contradicts(&self.client, partition, mark))
    }

    fn store_losses(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.run.store_losses())
    }
}

/// See [`Cluster::contradicts`].
pub(in crate::task) async fn contradicts(
    client: &Client,
    partition: &Partition,
    mark: Mark,
) -> Result<bool> {
    let action = format!("cannot check the record at offset {} of {partition}", mark.offset);
    let batch = retrying!(client, client.deadline(), batch_from(client, partition, mark.offset));
    let batch = batch.map_err(|error| client_error(&error).context(&action))?;
    let Some(batch) = batch.filter(|it| it.base_offset <= mark.offset) else {
        return Ok(false);
    };
    let records = batch.raw_records().map_err(|error| Error::fatal(error).context(action))?;
    let record = records.iter().find(|record| record.offset.0 == mark.offset);
    let found = record.map(|it| {
        Mark::new(mark.offset, it.timestamp_ms, [it.key.as_deref(), it.value.as_deref()])
    });
    Ok(found.is_some_and(|it| it.sealed(client.view().cluster_id.as_deref()) != mark))
}

/// The first batch that ends at `offset` or later, unless the log starts after that offset.
async fn batch_from(
    client: &Client,
    partition: &Partition,
    offset: i64,
) -> Result<Option<RawBatch>, ClientError> {
    let refused = |error| {
        let (api, subject) = (ApiKey::Fetch, partition.to_string().into());
        Err(ClientError::Refused { api, subject, error, message: None })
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
                Some(WireError::OffsetOutOfRange) => return Ok(None),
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
                    return Err(ClientError::Refused { api, subject, error, message: None });
                }
                let end = Position { epoch: Some(found.leader_epoch), ..found.end_offset.into() };
                ends.entry(partition).and_modify(|it| it.end = (end.offset >= 0).then_some(end));
            }
        }
    }
    Ok(ends)
}
