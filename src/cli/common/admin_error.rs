//! Why an administrative command rejects a change or its input file, and the next step.

use std::{path::PathBuf, sync::Arc};

use ottla_client::{ClientError, Partition, WireError};

use super::failure::GRANT_RIGHT;
use crate::topic::damage::problem::Kind;

#[derive(Debug, thiserror::Error)]
pub(crate) enum AdminError {
    /// A JSON file in one of Kafka's formats is invalid.
    #[error("invalid file {}: {reason}", path.display())]
    File { path: PathBuf, reason: String, example: &'static str },
    #[error("the broker returned no report that this release can read")]
    NoReport,
    #[error("cannot unregister node {0}: it is online and would register again")]
    NodeOnline(i32),
    #[error("cannot unregister node {0}: it is a voter of the metadata quorum")]
    NodeVotes(i32),
    #[error(
        "cannot unregister node {node}: it may have the only current copy of {count} leaderless \
         partition(s), including {first}"
    )]
    NodeNeeded { node: i32, count: usize, first: Partition },
    #[error(
        "node {node} has no online log directory {path:?}, which the file names for {partition}"
    )]
    UnknownDirectory { node: i32, path: String, partition: Partition },
    #[error("{0} partition(s) do not have the requested assignment and are not being moved to it")]
    NotAssigned(usize),
    #[error("cannot delete records of {partition} before offset {offset}: it ends at {end}")]
    BeyondEnd { partition: Partition, offset: i64, end: i64 },
    #[error("cannot delete records of topic {0}: its cleanup.policy does not include delete")]
    Compacted(String),
    #[error("the broker does not report the state of its replicas")]
    NoDamageReport,
    #[error("accepting a loss requires ALTER on the cluster")]
    LossDenied,
    /// The node's message has the cause.
    #[error("{0}")]
    LossRejected(Arc<str>),
    #[error("node {node} may or may not have given up the records: {cause}")]
    LossUnknown { node: u32, cause: ClientError },
    #[error("{0} is being restored from the object store, so it has no replica to elect")]
    Restoring(Partition),
    /// The broker has rejected `topic restore`.
    #[error("cannot {action}: {reason}")]
    RestoreRejected { action: String, error: WireError, reason: String },
}

fn restore_step(error: WireError) -> &'static str {
    match error {
        WireError::TopicAlreadyExists | WireError::InvalidTopicException => {
            "choose another name with --as; the existing topic stays as it is"
        }
        WireError::InvalidReplicationFactor => {
            "pass a --replication-factor of at most the number of brokers"
        }
        WireError::TopicAuthorizationFailed | WireError::ClusterAuthorizationFailed => GRANT_RIGHT,
        WireError::KafkaStorageError => "check the object store with 'ottla doctor'",
        WireError::RequestTimedOut => "check with 'ottla topic list' whether the topic was created",
        WireError::UnknownTopicOrPartition => {
            "run 'ottla topic damage' to see the running restores"
        }
        WireError::UnsupportedVersion => "connect to an Ottla node",
        _ => "run 'ottla topic restore --dry-run' to see the topics that can be restored",
    }
}

impl AdminError {
    pub(crate) fn next_step(&self) -> String {
        match self {
            Self::File { example, .. } => format!("correct the file; its format is {example}"),
            Self::NoReport => "pass --http HOST:PORT of a node's ottla.http.listener".to_owned(),
            Self::NoDamageReport => "connect to an Ottla node, or use 'ottla topic describe \
                                     --unavailable-partitions'"
                .to_owned(),
            Self::LossDenied => GRANT_RIGHT.to_owned(),
            Self::LossRejected(_) | Self::LossUnknown { .. } => {
                "run 'ottla topic damage' to see the current state".to_owned()
            }
            Self::Restoring(at) => Kind::Restoring.next_step(&at.topic, at.partition),
            Self::RestoreRejected { error, .. } => restore_step(*error).to_owned(),
            Self::NodeOnline(node) => {
                format!("drain it with 'ottla node decommission {node}', then stop it")
            }
            Self::NodeVotes(node) => format!("run 'ottla quorum remove-voter {node}' first"),
            Self::NodeNeeded { node, .. } => format!(
                "start the node and drain it with 'ottla node decommission {node}'; if its data is \
                 permanently lost, pass --force"
            ),
            Self::UnknownDirectory { node, .. } => {
                format!("run 'ottla node directories {node}' to see its paths, or write \"any\"")
            }
            Self::NotAssigned(_) => "run the command with --execute instead of --verify".to_owned(),
            Self::BeyondEnd { .. } => {
                "nothing was deleted; run 'ottla topic describe' to see each partition's offsets"
                    .to_owned()
            }
            Self::Compacted(_) => "nothing was deleted; produce tombstones for the keys, or set \
                                   cleanup.policy=compact,delete"
                .to_owned(),
        }
    }
}
