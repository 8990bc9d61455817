//! `topic`: manages topics and their replicas, leaders and records.

mod alter;
pub(super) mod damage;
pub(super) mod delete_records;
pub(super) mod describe;
pub(super) mod elect;
mod raise;
pub(super) mod remote;

use clap::{Args, Subcommand};
use ottla_client::{Client, ClientError, NewTopic, PerElement, WireError, retrying};
use ottla_core::config::Scope;
use serde::Serialize;

use self::{
    alter::Alter,
    damage::{Damage, accept::AcceptLoss},
    delete_records::DeleteRecords,
    describe::Describe,
    elect::Elect,
};
use super::{
    Shared,
    cluster::{
        config::warn_of_unused,
        restore::{self, RestoreTopic},
    },
    common::{
        failure::Failure,
        output::{Out, label, warn},
        units,
    },
    connect::iceberg::{self, ToIceberg},
    placement::{
        pins,
        reassign::{self, Reassign},
    },
};

#[derive(Debug, Subcommand)]
pub(super) enum Topic {
    /// Create a topic
    Create(Create),
    /// List topics
    List {
        /// Include internal topics
        #[arg(long)]
        internal: bool,
    },
    /// Show each topic's configs, leaders, ISR, offsets and follower lag
    Describe(Describe),
    /// Add partitions to a topic, or change its replication factor or its configs
    Alter(Alter),
    /// Raise topics to the default of three replicas, two of them in sync for a write
    Raise(raise::Raise),
    /// Reassign partitions, to balance the nodes or to replicas that you choose
    Reassign(Reassign),
    /// List the pinned partitions, which the balancer leaves in place
    Pins(pins::Pins),
    /// Pin partitions to their current replicas, or reassign and pin them
    Pin(pins::Pin),
    /// Unpin partitions, so that the balancer may move them
    Unpin(pins::Selection),
    /// Move leadership to the preferred replicas, or run an unclean leader election
    ElectLeaders(Elect),
    /// List damaged replicas with their repair status, and why partitions are leaderless
    Damage(Damage),
    /// Give up a partition's records that no replica can restore; a dry run without --execute
    AcceptLoss(AcceptLoss),
    /// Delete the oldest records of partitions; a dry run without --execute
    DeleteRecords(DeleteRecords),
    /// Bring back a deleted or unknown topic from the object store
    Restore(RestoreTopic),
    /// Keep a topic's records in an Iceberg table, by creating a sink connector
    ToIceberg(ToIceberg),
    /// Delete topics and all their records
    Delete {
        /// Topics to delete
        #[arg(required = true)]
        topics: Vec<String>,
        /// Ignore topics that do not exist
        #[arg(long)]
        if_exists: bool,
    },
}

#[derive(Debug, Args)]
pub(super) struct Create {
    /// Topic name
    topic: String,
    /// Number of partitions (default: the broker's num.partitions)
    #[arg(short, long)]
    partitions: Option<i32>,
    /// Replicas per partition (default: one per broker up to 3, or default.replication.factor)
    #[arg(short, long)]
    replication_factor: Option<i16>,
    /// Topic config to set, such as retention.ms=7d or segment.bytes=1GiB (repeatable)
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = units::config)]
    config: Vec<(String, String)>,
    /// Succeed if the topic already exists
    #[arg(long)]
    if_not_exists: bool,
    /// Validate the request without creating the topic
    #[arg(long)]
    dry_run: bool,
}

pub(super) fn key_value(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    if key.is_empty() {
        Err("expected KEY=VALUE".to_owned())
    } else {
        Ok((key.into(), value.into()))
    }
}

pub(super) async fn run(command: Topic, shared: &Shared, out: &mut Out) -> Result<(), Failure> {
    let client = &shared.client()?;
    match command {
        Topic::Create(args) => create(args, client, out).await,
        Topic::List { internal } => list(internal, client, out).await,
        Topic::Describe(args) => describe::run(&args, client, out).await,
        Topic::Alter(args) => alter::run(args, client, out).await,
        Topic::Raise(args) => raise::run(&args, client, out).await,
        Topic::Reassign(args) => reassign::run(args, client, out).await,
        Topic::Pins(args) => pins::list(&args, client, out).await,
        Topic::Pin(args) => pins::pin(&args, client, out).await,
        Topic::Unpin(args) => pins::unpin(&args, client, out).await,
        Topic::ElectLeaders(args) => elect::run(&args, client, out).await,
        Topic::Damage(args) => damage::run(&args, client, out).await,
        Topic::AcceptLoss(args) => damage::accept::run(&args, client, out).await,
        Topic::DeleteRecords(args) => delete_records::run(&args, client, out).await,
        Topic::Restore(args) => restore::topic(args, client, out).await,
        Topic::ToIceberg(args) => iceberg::run(args, client, shared, out).await,
        Topic::Delete { topics, if_exists } => {
            let absent = |error: &ClientError| {
                if_exists && error.wire() == Some(WireError::UnknownTopicOrPartition)
            };
            let deleted = client.delete_topics(&topics).await?;
            per_element(deleted, "topic", "deleted", absent, out)
        }
    }
}

/// Reports what became of each element.
pub(super) fn per_element(
    elements: PerElement<()>,
    column: &str,
    done: &str,
    forgiven: impl Fn(&ClientError) -> bool,
    out: &mut Out,
) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Row {
        name: String,
        result: String,
        error: Option<String>,
    }
    let total = elements.len();
    let failures: Vec<&ClientError> = elements
        .iter()
        .filter_map(|(_, outcome)| outcome.as_ref().err().filter(|error| !forgiven(error)))
        .collect();
    let failed = failures.len();
    let unreachable = failed > 0 && failures.iter().all(|error| error.is_unreachable());
    // A single failure speaks for itself.
    if total == 1
        && let Some(error) = failures.first()
    {
        return Err(Failure::Client((*error).clone()));
    }
    let rows: Vec<_> = elements
        .into_iter()
        .map(|(name, outcome)| match outcome {
            Ok(()) => Row { name, result: done.to_owned(), error: None },
            Err(error) if forgiven(&error) => {
                Row { name, result: "absent".to_owned(), error: None }
            }
            Err(error) => Row { name, result: "failed".to_owned(), error: Some(error.to_string()) },
        })
        .collect();
    out.rows(&rows, &[column, "result", "error"], |row| {
        vec![row.name.clone(), label(&row.result).to_owned(), row.error.clone().unwrap_or_default()]
    })?;
    if failed == 0 { Ok(()) } else { Err(Failure::Partial { failed, total, unreachable }) }
}

async fn create(args: Create, client: &Client, out: &mut Out) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Row {
        topic: String,
        id: String,
        partitions: i32,
        replication_factor: i16,
        result: &'static str,
    }
    let topic = NewTopic {
        name: args.topic,
        partitions: args.partitions,
        replication_factor: args.replication_factor,
        configs: args.config,
    };
    let made = match client.create_topic(&topic, args.dry_run).await {
        Err(error) if args.if_not_exists && error.wire() == Some(WireError::TopicAlreadyExists) => {
            return out.note(&format!("topic {} already exists", topic.name));
        }
        made => made?,
    };
    warn_of_unused(Scope::Topic, &topic.configs);
    let row = Row {
        topic: topic.name,
        id: made.id.to_string(),
        partitions: made.partitions,
        replication_factor: made.replication_factor,
        result: if args.dry_run { "valid" } else { "created" },
    };
    let columns = ["topic", "id", "partitions", "replicas", "result"];
    out.rows(&[row], &columns, |row| {
        vec![
            row.topic.clone(),
            row.id.clone(),
            row.partitions.to_string(),
            row.replication_factor.to_string(),
            row.result.to_owned(),
        ]
    })
}

async fn list(internal: bool, client: &Client, out: &mut Out) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Row {
        topic: String,
        id: String,
        partitions: usize,
        replication_factor: usize,
        internal: bool,
    }
    retrying!(client, client.deadline(), async { client.refresh_all().await })?;
    let view = client.view();
    for (topic, error) in &view.errors {
        warn(&format!("topic {topic} is not listed: its metadata request failed with {error:?}"));
    }
    let shown = view.topics.values().filter(|topic| internal || !topic.internal);
    let rows: Vec<_> = shown
        .map(|topic| Row {
            topic: topic.name.to_string(),
            id: topic.id.to_string(),
            partitions: topic.partitions.len(),
            replication_factor: topic.partitions.first().map_or(0, |p| p.replicas.len()),
            internal: topic.internal,
        })
        .collect();
    out.rows(&rows, &["topic", "id", "partitions", "replicas"], |row| {
        vec![
            row.topic.clone(),
            row.id.clone(),
            row.partitions.to_string(),
            row.replication_factor.to_string(),
        ]
    })
}
