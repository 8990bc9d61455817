//! `cluster restore` and `topic restore` bring back a cluster or a topic from the object store, and
//! `cluster unfence` undoes the fence of a mistaken restore.

use std::{path::PathBuf, sync::Arc, time::Duration};

use clap::Args;
use indicatif::{HumanBytes, ProgressBar};
use ottla_client::{Client, Target, WireError};
use ottla_core::{base::shell_word, protocol::messages::DescribeQuorumRequest};
use ottla_node::{
    RestoreOptions,
    restore_report::{ClusterReport, Records, TAG, TopicReport, TopicRequest, UnfenceReport},
};
use tokio::time::{Instant, sleep};

use crate::common::{
    admin_error::AdminError,
    failure::Failure,
    output::{Out, or_dash, progress, tell, warn},
    times::utc,
};

/// For how long `topic restore` repeats its request while the store throttles or is down.
const RETRY_TIMEOUT: Duration = Duration::from_mins(10);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Args)]
pub(crate) struct RestoreCluster {
    /// Configuration file of one node, which must be stopped and have empty directories
    #[arg(short, long, value_name = "FILE")]
    config: PathBuf,
    /// Metadata backup to restore (default: the newest)
    #[arg(long, value_name = "NAME")]
    backup: Option<String>,
    /// Show what the object store holds and how recent it is, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Fence the former cluster even if it still runs; pass the token that --dry-run prints
    #[arg(long, value_name = "TOKEN")]
    force: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Unfence {
    /// Configuration file of any node with the cluster's object store; the node may be running
    #[arg(short, long, value_name = "FILE")]
    config: PathBuf,
    /// Lift the fence; pass the confirmation token printed by a run without this option
    #[arg(long, value_name = "TOKEN")]
    confirm: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreTopic {
    /// The topic's former name; omit it in a dry run to list all topics that can be restored
    #[arg(required_unless_present = "dry_run")]
    topic: Option<String>,
    /// Topic ID, if several topics have had this name
    #[arg(long, value_name = "ID", requires = "topic", allow_hyphen_values = true)]
    id: Option<String>,
    /// Restore the topic under this name
    #[arg(long = "as", value_name = "NAME", requires = "topic")]
    new_name: Option<String>,
    /// Replicas per partition (default: as before)
    #[arg(short, long, requires = "topic", value_parser = clap::value_parser!(u32).range(1..))]
    replication_factor: Option<u32>,
    /// Let this topic's running restore skip the damaged or missing objects that block it, and lose their records
    #[arg(long, requires = "topic", conflicts_with_all = ["id", "new_name", "replication_factor"])]
    accept_loss: bool,
    /// Show what the object store holds and validate the request, but change nothing
    #[arg(long)]
    dry_run: bool,
}

/// Prints why a command waits, also if standard error is not a terminal.
fn notices(spinner: &ProgressBar) -> Arc<dyn Fn(&str) + Send + Sync> {
    let spinner = spinner.clone();
    // There is nowhere to report a failure to write to standard error.
    Arc::new(move |line: &str| drop(tell(&spinner, line)))
}

pub(crate) async fn cluster(args: &RestoreCluster, out: &mut Out) -> Result<(), Failure> {
    let spinner = progress(None, "reading the object store");
    let mut options = RestoreOptions::default();
    (options.backup, options.force) = (args.backup.as_deref(), args.force.as_deref());
    options.dry_run = args.dry_run;
    let report = ottla_node::restore_cluster(&args.config, options, notices(&spinner)).await;
    spinner.finish_and_clear();
    let report = report?;
    report.warnings.iter().for_each(|warning| warn(warning));
    if out.is_json() {
        return out.json(&report);
    }
    print_metadata(&report, out)?;
    print_topics(&report.topics, out)?;
    let ClusterReport { cluster_id, node, nodes_needed, .. } = &report;
    out.text(&if let Some(token) = &report.force_token {
        let (written, seconds) = (or_dash(report.last_write_ms.map(utc)), report.watch_ms.div_ceil(1_000));
        format!(
            "\nThis was a dry run. The former cluster's last write to the object store was at \
             {written}.\nWithout --dry-run, the command fences that cluster if it writes nothing for \
             {seconds} s.\nTo fence it even if it still runs, which stops its uploads, add: --force \
             {token}"
        )
    } else {
        format!(
            "\nRestored the metadata of cluster {cluster_id} on node {node}, and fenced the former \
             cluster.\nStart this node, and then the others with empty directories. The replication \
             factors need {nodes_needed} node(s). Then restart the clients."
        )
    })
}

pub(crate) async fn unfence(args: &Unfence, out: &mut Out) -> Result<(), Failure> {
    let spinner = progress(None, "reading the object store");
    let report =
        ottla_node::unfence_cluster(&args.config, args.confirm.as_deref(), notices(&spinner)).await;
    spinner.finish_and_clear();
    let report = report?;
    if out.is_json() {
        return out.json(&report);
    }
    let UnfenceReport { cluster_id, resumed_generation, restored_generation, .. } = &report;
    out.text(&match &report.confirmation {
        Some(token) => format!(
            "A restore (generation {restored_generation}) has fenced cluster {cluster_id} (generation \
             {resumed_generation}), and the restored node has not used the object store.\nNothing was \
             changed. To fence the restored node instead, and let that cluster upload and evict \
             again:\n  ottla cluster unfence --config {} --confirm {token}",
            shell_word(&args.config.to_string_lossy())
        ),
        None => format!(
            "Cluster {cluster_id} resumes its uploads at its next check of the object store, if it \
             has a quorum; 'ottla doctor --only tiering' shows that.\nThe restored node is fenced. \
             Empty its directories."
        ),
    })
}

fn print_metadata(report: &ClusterReport, out: &mut Out) -> Result<(), Failure> {
    out.text(&format!("cluster {}, generation {}\n", report.cluster_id, report.generation))?;
    let Some(metadata) = &report.metadata else { return Ok(()) };
    let columns = [
        "backup",
        "taken",
        "encrypted",
        "credentials",
        "tokens",
        "acls",
        "quotas",
        "configs",
        "links",
    ];
    out.rows(&[metadata], &columns, |it| {
        let encrypted = if it.encrypted { "yes" } else { "no" }.to_owned();
        let counts =
            [it.credentials, it.delegation_tokens, it.acls, it.quotas, it.broker_configs, it.links];
        let cells = [it.backup.clone(), utc(it.taken_ms), encrypted].into_iter();
        cells.chain(counts.map(|count| count.to_string())).collect()
    })?;
    out.text(&format!("backups, newest first: {}\n", report.backups.join(", ")))
}

fn print_topics(topics: &[TopicReport], out: &mut Out) -> Result<(), Failure> {
    let columns =
        ["topic", "id", "records", "partitions", "replicas", "offsets", "size", "recovery point"];
    out.rows(topics, &columns, |topic| {
        let partitions = || topic.partitions.iter();
        let offsets: i64 = partitions().map(|it| it.end_offset - it.start_offset).sum();
        // One partition without a recovery point leaves the topic without one.
        let oldest_ms = partitions().map(|it| it.recovery_point_ms).min().flatten();
        let records = match topic.records {
            Records::Tiered => "tiered",
            Records::Downloaded => "downloaded",
            Records::Empty => "empty",
            _ => "skipped",
        };
        vec![
            topic.topic.clone(),
            topic.id.clone(),
            records.to_owned(),
            topic.partition_count.to_string(),
            topic.replication_factor.to_string(),
            offsets.to_string(),
            HumanBytes(partitions().map(|it| it.bytes).sum()).to_string(),
            or_dash(oldest_ms.map(utc)),
        ]
    })?;
    let empty = topics.iter().filter(|topic| topic.records == Records::Empty).count();
    if empty > 0 {
        out.paragraph(&format!(
            "{empty} topic(s) come back empty: they were not tiered, or the bucket has no \
             records of them that are still retained."
        ))?;
    }
    for topic in topics {
        for note in &topic.notes {
            out.note(&format!("{} ({}): {note}", topic.topic, topic.id))?;
        }
    }
    Ok(())
}

pub(crate) async fn topic(
    args: RestoreTopic,
    client: &Client,
    out: &mut Out,
) -> Result<(), Failure> {
    let RestoreTopic { topic, id, new_name, replication_factor, accept_loss, dry_run } = args;
    let request = TopicRequest { topic, id, new_name, replication_factor, dry_run, accept_loss };
    let topics = send(client, &request).await?;
    if out.is_json() {
        return out.json(&topics);
    }
    let Some(TopicReport { topic, partition_count, .. }) = topics.first() else {
        return out.note("The object store has no topic that the cluster lacks.");
    };
    if accept_loss {
        let verb = if dry_run { "would" } else { "will" };
        return out.note(&format!(
            "{partition_count} partition(s) of {topic} {verb} skip the damaged or missing objects \
             that block their restore. Their nodes log the lost offsets. A tiered topic's lost manifest \
             is rebuilt from its chunks, which can bring deleted records back. A lost object in \
             restores/ cannot be skipped: put it back, or restore the cluster again."
        ));
    }
    print_topics(&topics, out)?;
    out.text(&if dry_run {
        "\nThis was a dry run.".to_owned()
    } else {
        format!("\nRestoring {topic}. Each partition gets a leader once its history is installed.")
    })
}

/// Sends the request on a lane of its own, because the broker reads the object store for it. Repeats
/// it only after a temporary failure of that store, before which the broker has changed nothing.
async fn send(client: &Client, request: &TopicRequest) -> Result<Vec<TopicReport>, Failure> {
    let json = serde_json::to_vec(request)?;
    let carrier = DescribeQuorumRequest::default().with_unknown_tagged_field(TAG, json.into());
    let (lane, end) = (client.lane(), Instant::now() + RETRY_TIMEOUT);
    let mut pause = Duration::from_secs(1);
    let response = loop {
        let response = client.call(Target::Any, lane, &carrier).await?;
        let left = end.saturating_duration_since(Instant::now()).as_secs();
        if response.error_code != WireError::ThrottlingQuotaExceeded.code() || left == 0 {
            break response;
        }
        let reason = response.error_message.as_deref().unwrap_or_default();
        warn(&format!("{reason}; retrying for up to {left} s more"));
        sleep(pause.mul_f64(rand::random_range(0.5..=1.0))).await;
        pause = RETRY_PAUSE_MAX.min(pause * 2);
    };
    let (error, message) = match WireError::try_from_code(response.error_code) {
        _ if !response.unknown_tagged_fields.contains_key(&TAG) => {
            (WireError::UnsupportedVersion, Some("the broker cannot restore topics".into()))
        }
        Some(error) => (error, response.error_message.map(|message| message.as_str().into())),
        None => return Ok(serde_json::from_slice(&response.unknown_tagged_fields[&TAG])?),
    };
    let action = match &request.topic {
        Some(topic) => format!("restore topic {topic}"),
        None => "list the topics in the object store".to_owned(),
    };
    let reason = message.filter(|text: &String| !text.is_empty());
    let reason = reason.unwrap_or_else(|| format!("{error:?}"));
    Err(AdminError::RestoreRejected { action, error, reason }.into())
}
