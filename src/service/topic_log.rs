//! Creates and reads the compacted topics that hold a cluster's configs, offsets and statuses.
//!
//! Reads use `read_committed`. The end of a topic is its high watermark, not its last stable
//! offset: a committed record may follow another producer's open transaction (KIP-618).

use std::{collections::BTreeMap, time::Duration};

use ottla_client::{
    Client, ClientError, ConsumedRecord, Consumer, ConsumerConfig, NewTopic, OffsetSpec, Partition,
    TransactionError, WireError, retrying,
};
use tokio::time::Instant;

use crate::{
    Error, Result,
    state_topic::{self, Retention},
};

/// How long a read to the end waits without progress. It exceeds the default transaction timeout.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);

/// Whether a retry with a new client can help.
#[must_use]
pub fn is_transient(error: &ClientError) -> bool {
    error.is_retriable()
        || error.is_unreachable()
        || matches!(
            error,
            ClientError::DeadlineExceeded { .. }
                | ClientError::Closed
                | ClientError::Cancelled { .. }
                | ClientError::TransactionAborted
        )
        || matches!(
            error.wire(),
            Some(
                WireError::InvalidProducerEpoch
                    | WireError::InvalidProducerIdMapping
                    | WireError::InvalidTxnState
                    | WireError::TransactionAbortable
                    | WireError::OutOfOrderSequenceNumber
                    | WireError::UnknownProducerId
                    | WireError::ProducerFenced
                    | WireError::UnknownServerError
            )
        )
}

/// Classifies a client's error. It is fatal only if a retry with a new client cannot help.
#[must_use]
pub fn client_error(error: &ClientError) -> Error {
    if is_transient(error) { Error::retriable(error) } else { Error::fatal(error) }
}

/// Classifies a transactional producer's error. Fencing is retriable, because a transaction timeout
/// also causes it. The caller must check that it is still the owner before it writes again.
#[must_use]
pub fn transaction_error(error: &TransactionError) -> Error {
    match error.cause().map(client_error) {
        Some(Error::Retriable(_)) => Error::retriable(error),
        _ if error.may_have_committed() => Error::retriable(error),
        _ => Error::fatal(error),
    }
}

/// Creates `topic` unless it exists, and returns its partition count.
pub async fn create_if_missing(client: &Client, topic: &NewTopic) -> Result<usize> {
    let name = &*topic.name;
    if !exists(client, name).await? {
        match client.create_topic(topic, false).await {
            Err(error) if error.wire() != Some(WireError::TopicAlreadyExists) => {
                return Err(client_error(&error).context(format!("cannot create topic '{name}'")));
            }
            _ => {}
        }
    }
    Ok(partitions(client, name).await?.len())
}

/// Whether the cluster has the topic. The request never creates it.
pub async fn exists(client: &Client, topic: &str) -> Result<bool> {
    let failed = |error| client_error(&error).context(format!("cannot describe topic '{topic}'"));
    retrying!(client, client.deadline(), client.refresh(&[topic], false)).map_err(failed)?;
    let view = client.view();
    match view.errors.get(topic) {
        None => Ok(view.topic(topic).is_some()),
        Some(WireError::UnknownTopicOrPartition) => Ok(false),
        Some(WireError::LeaderNotAvailable) => Ok(true),
        Some(_) => client.topic(topic).await.map(|_| true).map_err(failed),
    }
}

/// Creates a compacted state topic unless it exists, and returns its partition count. An existing
/// topic is rejected if it is not compacted, or if retention could delete its records.
pub async fn ensure_compacted(client: &Client, topic: &NewTopic) -> Result<usize> {
    let mut topic = topic.clone();
    if !topic.configs.iter().any(|(key, _)| key == "segment.bytes") {
        // The active segment is never compacted, and every reader starts at the beginning.
        topic.configs.push(("segment.bytes".to_owned(), (16 << 20).to_string()));
    }
    let count = state_topic::create_if_missing(client, &topic, Retention::Compacted).await?;
    state_topic::check_retention(client, &topic.name, Retention::Compacted).await?;
    Ok(count)
}

pub(crate) async fn partitions(client: &Client, topic: &str) -> Result<Vec<Partition>> {
    let view = retrying!(client, client.deadline(), client.topic(topic)).map_err(|error| {
        client_error(&error).context(format!("cannot describe topic '{topic}'"))
    })?;
    let partition = |index| Partition::new(view.name.clone(), index);
    Ok(view.partitions.iter().map(|view| partition(view.partition)).collect())
}

/// A reader of all partitions of one topic, from the beginning.
#[derive(Debug)]
pub struct TopicLog {
    client: Client,
    topic: String,
    consumer: Consumer,
}

impl TopicLog {
    /// Opens an existing topic, without reading from it.
    pub async fn open(client: &Client, topic: &str) -> Result<Self> {
        let config = ConsumerConfig {
            read_committed: true,
            reset: Some(OffsetSpec::Earliest),
            max_bytes: 2 << 20,
            ..ConsumerConfig::default()
        };
        let mut consumer = Consumer::new(client.clone(), config);
        consumer.assign(partitions(client, topic).await?.into_iter().map(|it| (it, 0)));
        Ok(Self { client: client.clone(), topic: topic.to_owned(), consumer })
    }

    /// Returns the next records of one partition, or none after `wait`. It may also return none
    /// earlier. Cancel-safe. After an error, open the topic again.
    pub async fn poll(&mut self, wait: Duration) -> Result<Vec<ConsumedRecord>> {
        Ok(self.next(wait).await?.unwrap_or_default())
    }

    /// Passes every record that was committed before this call to `apply`, and possibly later ones.
    /// It waits for open transactions to end. Cancel-safe.
    pub async fn read_to_end(&mut self, mut apply: impl FnMut(ConsumedRecord)) -> Result<()> {
        let ends = self.end_offsets().await?;
        let mut deadline = Instant::now() + STALL_TIMEOUT;
        while !self.has_reached(&ends) {
            let lagging = self.lag(&ends);
            // A short wait, because a position can also advance through an offset reset.
            let records = self.next(Duration::from_millis(100)).await?;
            records.into_iter().flatten().for_each(&mut apply);
            if self.lag(&ends) < lagging {
                deadline = Instant::now() + STALL_TIMEOUT;
            } else if Instant::now() >= deadline {
                let cause = self.consumer.fetch_error().map(ToString::to_string);
                let cause = cause.as_deref().unwrap_or("check it for an open transaction");
                return Err(Error::retriable(format!("timed out: {cause}")).context(self.action()));
            }
        }
        Ok(())
    }

    /// The high watermark of each partition.
    pub async fn end_offsets(&mut self) -> Result<BTreeMap<Partition, i64>> {
        let partitions = self.consumer.positions().keys();
        let specs: Vec<_> = partitions.map(|it| (it.clone(), OffsetSpec::Latest)).collect();
        let ends = self.client.list_offsets(&specs).await;
        let ends = ends.map_err(|error| client_error(&error).context(self.action()))?;
        Ok(ends.into_iter().map(|(partition, end)| (partition, end.unwrap_or(0))).collect())
    }

    /// Whether every record below `ends` has been returned.
    #[must_use]
    pub fn has_reached(&self, ends: &BTreeMap<Partition, i64>) -> bool {
        !self.consumer.has_ready() && self.lag(ends) == 0
    }

    fn lag(&self, ends: &BTreeMap<Partition, i64>) -> i64 {
        let lag = |(partition, position): (&Partition, &i64)| {
            ends.get(partition).map_or(0, |end| end.saturating_sub(*position).max(0))
        };
        self.consumer.positions().iter().map(lag).fold(0, i64::saturating_add)
    }

    async fn next(&mut self, wait: Duration) -> Result<Option<Vec<ConsumedRecord>>> {
        let fetched = self.consumer.poll(wait).await;
        let fetched = fetched.map_err(|error| client_error(&error).context(self.action()))?;
        let records = fetched.map(|fetched| fetched.records()).transpose();
        records.map_err(|error| Error::fatal(error).context(self.action()))
    }

    fn action(&self) -> String {
        format!("cannot read topic '{}'", self.topic)
    }
}
