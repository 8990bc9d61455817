//! The load on nodes that are being broken: writers, a consumer at the log's end, the members of a
//! group, and a last reading of everything.
//!
//! Records are due at a rate that does not wait for the cluster: a stall delays all records that
//! are due meanwhile, and their latencies count from when they were due. Each client is the
//! project's own or librdkafka; the last reading is the project's own,
//! since it looks at batches.

mod admin;
mod clients;
mod librdkafka;
mod own;
mod pace;
pub(crate) mod queue;
pub(crate) mod registry;
pub(crate) mod tiered;
pub(crate) mod transactions;

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicU32},
    time::Duration,
};

use ottla_client::{
    Client, ClientError, Compression, Consumer, ConsumerConfig, NewTopic, OffsetSpec, Partition,
    WireError,
};
use parking_lot::Mutex;

pub(crate) use self::admin::CHANGING;
pub use self::{
    admin::Asked,
    clients::{Clients, Role, Worker},
};
use crate::history::{self, History, Process, Reading, What};

/// A history that several tasks write.
pub type Shared = Arc<Mutex<History>>;

/// Kafka's default of seven days. No run is that long, so only a wrong clock can expire a record.
const RETENTION_MS: i64 = 7 * 86_400_000;
/// How long a record may take; far longer than any outage.
const PATIENCE: Duration = Duration::from_secs(120);
/// How long a record of the impatient writer may; shorter than most outages.
const IMPATIENCE: Duration = Duration::from_millis(300);
/// How long one poll waits.
const POLL: Duration = Duration::from_millis(200);
/// How often a member of a group stores how far it is.
const COMMIT: Duration = Duration::from_millis(500);
/// For how long a member of a group stays.
const STAYS: std::ops::Range<Duration> = Duration::from_secs(3)..Duration::from_secs(10);
/// After how long a member that was killed with its coordinator is not waited for.
const MISSED: Duration = Duration::from_secs(10);
/// The ID of the consumer group.
pub(crate) const GROUP: &str = "chaos";
/// The topics besides the load's own that some workload depends on.
pub(crate) const OTHER_TOPICS: [&str; 11] = [
    transactions::OUTPUT_TOPIC,
    registry::SCHEMAS_TOPIC,
    queue::COMPACTED_TOPIC,
    queue::EXPIRING_TOPIC,
    queue::DEAD_LETTER_TOPIC,
    tiered::TRANSACTIONAL_TOPIC,
    tiered::EXPIRING_TOPIC,
    tiered::UNCLEAN_TOPIC,
    "__consumer_offsets",
    "__transaction_state",
    "__share_group_state",
];
/// How many records may be on their way.
const UNDER_WAY: usize = 20_000;

/// Which clients run during the faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum Workload {
    /// Idempotent producers, consumers, a classic group and topic changes
    #[default]
    Records,
    /// Transactional producers, read-committed consumers and a read-process-write KIP-848 group
    Transactions,
    /// Schema registrations, reads and deletions over HTTP, through all nodes
    Registry,
    /// Plain and transactional producers, and a share group with a dead-letter topic
    Queue,
    /// Producers and readers of tiered topics, with a failing object store and unclean elections
    Tiered,
}

impl Workload {
    /// Its value of `--workload`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Records => "records",
            Self::Transactions => "transactions",
            Self::Registry => "registry",
            Self::Queue => "queue",
            Self::Tiered => "tiered",
        }
    }
}

/// What is written.
#[derive(Debug, Clone)]
pub struct Load {
    /// Where.
    pub topic: String,
    /// Into how many partitions.
    pub partitions: i32,
    /// How many nodes hold each.
    pub replication_factor: i16,
    /// How many must be in sync for a write to be taken.
    pub min_insync_replicas: i16,
    /// How batches are compressed.
    pub compression: Compression,
    /// The longest time between two records of a writer; half of it on average.
    pub pause: Duration,
    /// The most that a record carries besides its number.
    pub filling_bytes: usize,
    /// When it begins, in milliseconds since the Unix epoch.
    pub started_ms: i64,
    /// Decides the rest.
    pub seed: u64,
    /// Which node is being emptied, so that no administrator moves anything there; 0 for none.
    pub emptied: Arc<AtomicU32>,
}

impl Load {
    /// Makes the topic, or finds that it was made although the answer was lost.
    ///
    /// # Errors
    /// Any other refusal.
    pub async fn create_topic(&self, client: &Client) -> Result<(), ClientError> {
        self.create_topic_with(client, &[]).await
    }

    /// Like [`Self::create_topic`], with further configs.
    async fn create_topic_with(
        &self,
        client: &Client,
        further: &[(&str, String)],
    ) -> Result<(), ClientError> {
        let configs = [
            ("min.insync.replicas", self.min_insync_replicas.to_string()),
            ("segment.bytes", (1 << 20).to_string()),
            ("retention.ms", RETENTION_MS.to_string()),
        ];
        let configs = configs.iter().chain(further);
        let topic = NewTopic {
            name: self.topic.clone(),
            partitions: Some(self.partitions),
            replication_factor: Some(self.replication_factor),
            configs: configs.map(|(name, value)| ((*name).to_owned(), value.clone())).collect(),
        };
        match client.create_topic(&topic, false).await {
            Err(error) if error.wire() == Some(WireError::TopicAlreadyExists) => Ok(()),
            created => created.map(drop),
        }
    }

    /// Asks what the group has stored.
    ///
    /// # Errors
    /// Where nobody says so in time.
    pub async fn committed(
        &self,
        process: Process,
        client: &Client,
        history: &Shared,
    ) -> Result<(), ClientError> {
        let partitions: Vec<_> = self.all_partitions().collect();
        let committed = client.committed(GROUP, Some(&partitions)).await?;
        for partition in partitions {
            // That there is none says something, too.
            let offset = committed.get(&partition).map_or(-1, |committed| committed.offset);
            let partition = partition.partition;
            history.lock().did(process, What::Committed { partition, offset });
        }
        Ok(())
    }

    /// Reads everything as `process`, from the start to where the log ends now.
    ///
    /// # Errors
    /// Where the end cannot be had.
    pub async fn read(
        &self,
        process: Process,
        client: &Client,
        history: &Shared,
    ) -> Result<(), ClientError> {
        let specs: Vec<_> =
            self.all_partitions().map(|partition| (partition, OffsetSpec::Latest)).collect();
        let mut left: BTreeMap<Partition, i64> = client
            .list_offsets(&specs)
            .await?
            .into_iter()
            .filter_map(|(partition, end)| Some((partition, end.filter(|end| *end > 0)?)))
            .collect();
        let mut consumer = self.consumer(client, false);
        while !left.is_empty() {
            let Some(fetched) = consumer.poll(PATIENCE).await? else {
                history.lock().failed(process, &"the final read did not reach the log end offset");
                return Ok(());
            };
            let partition = fetched.partition.partition;
            match history::numbers(&fetched) {
                Ok(records) => {
                    let end = records.last().map_or(0, |(offset, _)| offset + 1);
                    let epochs = history::epochs(&fetched).unwrap_or_default();
                    let what = What::Poll {
                        reading: Reading::AtTheEnd,
                        partition,
                        records,
                        epochs,
                        high_watermark: None,
                    };
                    history.lock().did(process, what);
                    if left.get(&fetched.partition).is_some_and(|wanted| *wanted <= end) {
                        left.remove(&fetched.partition);
                    }
                }
                Err(error) => {
                    history.lock().failed(process, &error);
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    pub(crate) fn all_partitions(&self) -> impl Iterator<Item = Partition> {
        (0..self.partitions).map(|partition| Partition::new(&*self.topic, partition))
    }

    /// The number of a partition in the history. The output topic's follow those of the load's topic.
    fn history_partition(&self, partition: &Partition) -> history::Partition {
        let first = if *partition.topic == *self.topic { 0 } else { self.partitions };
        tiered::first_partition(&partition.topic).unwrap_or(first) + partition.partition
    }

    fn consumer(&self, client: &Client, tells_setbacks: bool) -> Consumer {
        let config = ConsumerConfig { reset: None, tells_setbacks, ..ConsumerConfig::default() };
        let mut consumer = Consumer::new(client.clone(), config);
        consumer.assign(self.all_partitions().map(|partition| (partition, 0)));
        consumer
    }
}
