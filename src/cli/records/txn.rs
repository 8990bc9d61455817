//! `txn`: lists, describes and aborts transactions.

use std::{sync::Arc, time::Duration};

use clap::{Args, Subcommand};
use ottla_client::{Client, Partition, ProducerState, TransactionFilter, retrying};
use ottla_core::base::{Clock as _, SystemClock, shell_word};
use serde::Serialize;

use crate::common::{
    failure::Failure,
    output::{Out, join, or_dash},
    partitions, times,
};

const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "PrepareEpochFence",
    "Dead",
];

#[derive(Debug, Subcommand)]
pub(crate) enum Txn {
    /// List transactional IDs, or find hanging transactions
    List(List),
    /// Show the state of transactional IDs, or the producers of partitions
    Describe {
        /// Transactional IDs
        #[arg(required_unless_present = "topic", conflicts_with = "topic")]
        ids: Vec<String>,
        /// Show the producers of this topic, or of TOPIC:0,1,2 (repeatable)
        #[arg(short, long, value_name = "TOPIC[:PARTITIONS]")]
        topic: Vec<String>,
    },
    /// Abort an open transaction and fence its producer, or abort a hanging transaction
    Abort(Abort),
}

#[derive(Debug, Args)]
pub(crate) struct List {
    /// List only these states, separated by commas
    #[arg(long, value_delimiter = ',', value_parser = STATES, ignore_case = true)]
    state: Vec<String>,
    /// List only transactions that started longer ago than this; with --hanging, whose last write
    /// is older
    #[arg(long, value_name = "DURATION", value_parser = times::duration)]
    older_than: Option<Duration>,
    /// List only IDs that match this regular expression completely
    #[arg(long, value_name = "REGEX")]
    pattern: Option<String>,
    /// List the open transactions in partitions that no coordinator will end
    #[arg(long, conflicts_with_all = ["state", "pattern"])]
    hanging: bool,
    /// With --hanging, search only this topic, or TOPIC:0,1,2 (repeatable; default: all topics)
    #[arg(short, long, value_name = "TOPIC[:PARTITIONS]", requires = "hanging")]
    topic: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Abort {
    /// Transactional ID whose open transaction the coordinator aborts
    #[arg(required_unless_present = "topic")]
    #[arg(conflicts_with_all = ["topic", "partition", "start_offset", "min_age"])]
    id: Option<String>,
    /// Topic of a hanging transaction
    #[arg(short, long, requires_all = ["partition", "start_offset"])]
    topic: Option<String>,
    /// Partition of a hanging transaction
    #[arg(short, long)]
    partition: Option<i32>,
    /// First offset of a hanging transaction, as 'txn list --hanging' shows it
    #[arg(long, value_name = "OFFSET")]
    start_offset: Option<i64>,
    /// Reject a hanging transaction whose last write is more recent than this
    #[arg(long, value_name = "DURATION", default_value = "15m", value_parser = times::duration)]
    min_age: Duration,
    /// Show what would be aborted (the default)
    #[arg(long, conflicts_with = "execute")]
    dry_run: bool,
    /// Abort the transaction
    #[arg(long)]
    execute: bool,
}

/// Why `txn abort` did not abort anything.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AbortError {
    #[error("transactional id {id} has no open transaction; its state is {state}")]
    NotOpen { id: String, state: String },
    #[error("no open transaction starts at offset {offset} of {partition}")]
    NotFound { partition: Partition, offset: i64 },
    #[error(
        "the transaction at offset {offset} of {partition} is not hanging; its coordinator ends it"
    )]
    NotHanging { partition: Partition, offset: i64, id: Option<String> },
    #[error("the transaction's last write was {age_s} s ago, which is less than --min-age")]
    TooRecent { age_s: u64 },
}

impl AbortError {
    pub(crate) fn next_step(&self) -> String {
        match self {
            Self::NotOpen { .. } => {
                "if consumers are still blocked, run 'ottla txn list --hanging'".to_owned()
            }
            Self::NotFound { partition: Partition { topic, partition }, .. } => format!(
                "run 'ottla txn describe --topic {topic}:{partition}' to see the open transactions"
            ),
            Self::NotHanging { id, .. } => format!(
                "run 'ottla txn abort {}' to abort it in all of its partitions",
                shell_word(id.as_deref().unwrap_or("ID"))
            ),
            Self::TooRecent { .. } => "a live transaction appears to hang if you may not describe \
                 its transactional id; if you may describe all ids, pass --min-age 0s"
                .to_owned(),
        }
    }
}

pub(crate) async fn run(command: Txn, client: &Client, out: &mut Out) -> Result<(), Failure> {
    match command {
        Txn::List(args) if args.hanging => list_hanging(&args, client, out).await,
        Txn::List(args) => list(args, client, out).await,
        Txn::Describe { ids, topic } if topic.is_empty() => describe(&ids, client, out).await,
        Txn::Describe { topic, .. } => {
            let partitions = partitions::named(&topic, client).await?;
            print_producers(&client.describe_producers(&partitions).await?, out)
        }
        Txn::Abort(args) => {
            match (&args.id, &args.topic, args.partition.zip(args.start_offset)) {
                (Some(id), ..) => abort(id, args.execute, client, out).await?,
                (None, Some(topic), Some((partition, offset))) => {
                    let partition = Partition::new(topic.as_str(), partition);
                    abort_hanging(partition, offset, &args, client, out).await?;
                }
                _ => unreachable!("clap requires an id, or a topic, partition and offset"),
            }
            if args.execute {
                return Ok(());
            }
            out.note("Dry run: nothing changed. Pass --execute to abort the transaction.")
        }
    }
}

async fn list(args: List, client: &Client, out: &mut Out) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Row {
        transactional_id: String,
        state: String,
        producer_id: i64,
        coordinator: i32,
    }
    let is_selected = |state: &&str| args.state.iter().any(|it| it.eq_ignore_ascii_case(state));
    let mut filter = TransactionFilter::default();
    filter.states = STATES.into_iter().filter(is_selected).map(str::to_owned).collect();
    (filter.older_than, filter.pattern) = (args.older_than, args.pattern);
    let rows = client.list_transactions(&filter).await?.into_iter().map(|listed| Row {
        transactional_id: listed.transactional_id,
        state: listed.state,
        producer_id: listed.producer_id,
        coordinator: listed.coordinator,
    });
    let columns = ["transactional id", "state", "producer id", "coordinator"];
    out.rows(&rows.collect::<Vec<_>>(), &columns, |row| {
        vec![
            row.transactional_id.clone(),
            row.state.clone(),
            row.producer_id.to_string(),
            row.coordinator.to_string(),
        ]
    })
}

async fn list_hanging(args: &List, client: &Client, out: &mut Out) -> Result<(), Failure> {
    let partitions = if args.topic.is_empty() {
        retrying!(client, client.deadline(), client.refresh_all())?;
        let view = client.view();
        let all = view.topics.values().flat_map(|topic| {
            topic.partitions.iter().map(|it| Partition::new(Arc::clone(&topic.name), it.partition))
        });
        all.collect()
    } else {
        partitions::named(&args.topic, client).await?
    };
    let mut hanging = client.find_hanging_transactions(&partitions).await?;
    hanging.retain(|producer| age(producer) >= args.older_than.unwrap_or_default());
    print_producers(&hanging, out)?;
    let Some(first) = hanging.first() else { return Ok(()) };
    out.note(&format!(
        "To abort the first: ottla txn abort --topic {} --partition {} --start-offset {}",
        first.partition.topic,
        first.partition.partition,
        or_dash(first.transaction_start_offset)
    ))
}

/// The time since the timestamp of a producer's last write.
fn age(producer: &ProducerState) -> Duration {
    let age_ms = SystemClock.wall_ms().saturating_sub(producer.last_timestamp_ms);
    Duration::from_millis(age_ms.try_into().unwrap_or(0))
}

fn print_producers(producers: &[ProducerState], out: &mut Out) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Row<'a> {
        topic: &'a str,
        partition: i32,
        producer_id: i64,
        producer_epoch: i16,
        last_sequence: i32,
        last_timestamp_ms: i64,
        coordinator_epoch: i32,
        start_offset: Option<i64>,
    }
    let rows = producers.iter().map(|producer| Row {
        topic: &producer.partition.topic,
        partition: producer.partition.partition,
        producer_id: producer.producer_id,
        producer_epoch: producer.producer_epoch,
        last_sequence: producer.last_sequence,
        last_timestamp_ms: producer.last_timestamp_ms,
        coordinator_epoch: producer.coordinator_epoch,
        start_offset: producer.transaction_start_offset,
    });
    let columns = ["topic", "partition", "producer id", "epoch", "last write", "start offset"];
    out.rows(&rows.collect::<Vec<_>>(), &columns, |row| {
        vec![
            row.topic.to_owned(),
            row.partition.to_string(),
            row.producer_id.to_string(),
            row.producer_epoch.to_string(),
            times::utc(row.last_timestamp_ms),
            or_dash(row.start_offset),
        ]
    })
}

#[derive(Serialize)]
struct PartitionRow {
    topic: String,
    partition: i32,
}

impl std::fmt::Display for PartitionRow {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

fn partition_rows(partitions: &[Partition]) -> Vec<PartitionRow> {
    let row =
        |it: &Partition| PartitionRow { topic: it.topic.to_string(), partition: it.partition };
    partitions.iter().map(row).collect()
}

async fn describe(ids: &[String], client: &Client, out: &mut Out) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Row {
        transactional_id: String,
        state: String,
        producer_id: i64,
        producer_epoch: i16,
        coordinator: i32,
        timeout_ms: i32,
        start_time_ms: Option<i64>,
        partitions: Vec<PartitionRow>,
    }
    let mut rows = Vec::new();
    for id in ids {
        let described = client.describe_transaction(id).await?;
        rows.push(Row {
            transactional_id: described.transactional_id,
            state: described.state,
            producer_id: described.producer_id,
            producer_epoch: described.producer_epoch,
            coordinator: described.coordinator,
            timeout_ms: described.timeout_ms,
            start_time_ms: described.start_time_ms,
            partitions: partition_rows(&described.partitions),
        });
    }
    let columns = [
        "transactional id",
        "state",
        "producer id",
        "epoch",
        "coordinator",
        "timeout ms",
        "started",
        "partitions",
    ];
    out.rows(&rows, &columns, |row| {
        vec![
            row.transactional_id.clone(),
            row.state.clone(),
            row.producer_id.to_string(),
            row.producer_epoch.to_string(),
            row.coordinator.to_string(),
            row.timeout_ms.to_string(),
            or_dash(row.start_time_ms.map(times::utc)),
            or_dash((!row.partitions.is_empty()).then(|| join(&row.partitions))),
        ]
    })
}

#[derive(Serialize)]
struct Aborted<'a> {
    /// `None` for a hanging transaction.
    transactional_id: Option<&'a str>,
    producer_id: i64,
    partitions: Vec<PartitionRow>,
    result: &'static str,
}

impl Aborted<'_> {
    fn print(self, out: &mut Out) -> Result<(), Failure> {
        out.rows(&[self], &["transactional id", "producer id", "partitions", "result"], |row| {
            vec![
                or_dash(row.transactional_id),
                row.producer_id.to_string(),
                join(&row.partitions),
                row.result.to_owned(),
            ]
        })
    }
}

async fn abort(id: &str, execute: bool, client: &Client, out: &mut Out) -> Result<(), Failure> {
    let open = client.describe_transaction(id).await?;
    if open.state != "Ongoing" {
        return Err(AbortError::NotOpen { id: id.to_owned(), state: open.state }.into());
    }
    if execute {
        client.abort_transaction(&open).await?;
    }
    let result = if execute { "aborted" } else { "would be aborted" };
    let partitions = partition_rows(&open.partitions);
    Aborted { transactional_id: Some(id), producer_id: open.producer_id, partitions, result }
        .print(out)
}

async fn abort_hanging(
    partition: Partition,
    offset: i64,
    args: &Abort,
    client: &Client,
    out: &mut Out,
) -> Result<(), Failure> {
    let topic = retrying!(client, client.deadline(), client.topic(&partition.topic))?;
    let partitions = partitions::select(&topic, &[partition.partition])?;
    let starts_there = |producer: &ProducerState| producer.transaction_start_offset == Some(offset);
    let hanging = client.find_hanging_transactions(&partitions).await?;
    let Some(producer) = hanging.into_iter().find(starts_there) else {
        let producers = client.describe_producers(&partitions).await?;
        let Some(live) = producers.into_iter().find(starts_there) else {
            return Err(AbortError::NotFound { partition, offset }.into());
        };
        let mut filter = TransactionFilter::default();
        filter.producer_ids.push(live.producer_id);
        let id = client.list_transactions(&filter).await?.pop().map(|it| it.transactional_id);
        return Err(AbortError::NotHanging { partition, offset, id }.into());
    };
    if age(&producer) < args.min_age {
        return Err(AbortError::TooRecent { age_s: age(&producer).as_secs() }.into());
    }
    if args.execute {
        client.abort_hanging_transaction(&producer).await?;
    }
    let result = if args.execute { "aborted" } else { "would be aborted" };
    let partitions = partition_rows(&partitions);
    Aborted { transactional_id: None, producer_id: producer.producer_id, partitions, result }
        .print(out)
}
