//! What a node offers to the link service, beyond [`crate::service::Host`].

use std::{collections::BTreeMap, fmt, sync::Arc};

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::{sync::watch, time::Instant};

use super::{
    Change, ChangeError, Links, Phase, SealedSecrets, Secrets,
    admin::{AdminError, Command, Reply},
};
use crate::base::{
    LeaderEpoch, NodeId, Offset, ProducerEpoch, ProducerId, TopicId, TopicPartition,
};

pub trait LinkHost: fmt::Debug + Send + Sync + 'static {
    /// The links in the image that this node serves. The receiver also wakes if, while a link
    /// exists, a mirror partition's leader or the cluster's controller changes. The channel closes
    /// when the node stops.
    fn links(&self) -> watch::Receiver<Links>;

    /// Waits until [`Self::links`] has all metadata that was committed before the call.
    fn catch_up(&self, deadline: Instant) -> BoxFuture<'_, Result<(), ChangeError>>;

    /// Whether this node is the active controller, as far as it knows.
    fn is_controller(&self) -> bool;

    /// The brokers that are not fenced.
    fn live_brokers(&self) -> Vec<NodeId>;

    fn topic(&self, name: &str) -> Option<LocalTopic>;

    fn topic_names(&self) -> Vec<Arc<str>>;

    /// The value of a topic config in this cluster, for a topic that does not set it.
    fn default_topic_config(&self, key: &str) -> Option<String>;

    /// The replication factor of a new topic that states none, if the host knows it.
    fn default_replication_factor(&self) -> Option<usize> {
        None
    }

    /// Whether this node enforces ACLs, if the host knows it.
    fn has_authorizer(&self) -> Option<bool> {
        None
    }

    /// Sends a change to the controller. On success [`Self::links`] has it.
    fn change(&self, change: Change, deadline: Instant) -> BoxFuture<'_, Result<(), ChangeError>>;

    /// The partition's log, once this node leads it in the leader epoch of its image and has carried
    /// out its truncation. Waits for that. `None` if the image names another leader or a writable
    /// partition, or if the log is offline.
    fn lead(&self, partition: TopicPartition) -> BoxFuture<'_, Option<Arc<dyn MirrorLog>>>;

    /// Encrypts secrets with each key that this node has.
    fn seal(&self, secrets: &Secrets) -> Result<SealedSecrets, SecretError>;

    fn unseal(&self, sealed: &SealedSecrets) -> Result<Secrets, SecretError>;

    /// Whether this node has a key that cannot decrypt `sealed`, as during a key rotation.
    fn needs_reseal(&self, sealed: &SealedSecrets) -> bool;

    /// Whether a link's client properties may name this file (`ottla.link.allowed.files`).
    fn allows_file(&self, path: &str) -> bool;

    /// Sets the receiver of authorized commands. Only the first call has an effect.
    fn set_admin_handler(&self, handler: Arc<dyn AdminHandler>);

    /// The node's recorder. Create a link's metrics at any time within
    /// `metrics::with_local_recorder(&*node.recorder(), …)`, and keep the handles: a gauge disappears
    /// once its last handle is dropped. Counters stay.
    fn recorder(&self) -> Arc<dyn metrics::Recorder + Send + Sync> {
        Arc::new(metrics::NoopRecorder)
    }
}

/// Carries out commands that the broker has authorized.
pub trait AdminHandler: fmt::Debug + Send + Sync + 'static {
    fn handle(
        &self,
        command: Command,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Reply, AdminError>>;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalTopic {
    pub id: TopicId,
    /// By partition index.
    pub leaders: Vec<(Option<NodeId>, LeaderEpoch)>,
    /// The configs that are set on the topic.
    pub configs: BTreeMap<String, String>,
}

/// This node's leadership of a read-only mirror partition, in one leader epoch.
pub trait MirrorLog: fmt::Debug + Send + Sync + 'static {
    fn leader_epoch(&self) -> LeaderEpoch;

    /// Constant within the epoch, and never `Writable`.
    fn phase(&self) -> Phase;

    /// Does not block.
    fn position(&self) -> Result<MirrorPosition, LocalError>;

    /// Oldest first. Does not block.
    fn open_transactions(&self) -> Vec<OpenTransaction>;

    /// Whole batches from the one that holds `from`, or the next one, also above the high watermark.
    /// The first batch is returned at any size. Empty at the log end.
    fn read(&self, from: Offset, max_bytes: usize) -> BoxFuture<'_, Result<Bytes, LocalError>>;

    /// The last batch that starts below `offset`, however large a gap precedes `offset`. `None` if
    /// there is none that reaches the log start offset.
    fn batch_before(&self, offset: Offset) -> BoxFuture<'_, Result<Option<Bytes>, LocalError>>;

    /// Queues intact batches, one per `Bytes`, before it returns. They keep their offsets and get this
    /// leader epoch. The log rejects them unless it ends at `expected_end` when it is their turn, so
    /// that a failed append also fails those behind it. Gaps of any size are allowed. The future
    /// completes when the batches are committed.
    fn append(
        &self,
        expected_end: Offset,
        batches: Vec<Bytes>,
    ) -> BoxFuture<'static, Result<(), LocalError>>;

    /// Whether some records are known to be unreadable.
    fn is_damaged(&self) -> bool {
        false
    }

    /// Durably raises the log start offset, to at most the high watermark. Once copying has stopped,
    /// it also waits until the ISR has that offset.
    fn delete_before(&self, offset: Offset) -> BoxFuture<'_, Result<(), LocalError>>;

    /// The end of the batches whose leader epoch is below `epoch`.
    fn end_before_epoch(&self, epoch: LeaderEpoch) -> Offset;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MirrorPosition {
    pub log_start_offset: Offset,
    pub high_watermark: Offset,
    pub log_end_offset: Offset,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenTransaction {
    pub producer_id: ProducerId,
    pub producer_epoch: ProducerEpoch,
    pub first_offset: Offset,
    /// The maximum timestamp of its last batch, or else the time at which this node appended that.
    pub last_timestamp_ms: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LocalError {
    /// The leadership has ended. An append in flight may or may not be in the log.
    #[error("this node no longer leads the partition")]
    NotLeader,
    #[error("fewer local replicas are in sync than min.insync.replicas requires")]
    NotEnoughReplicas,
    #[error("the log does not end at the expected offset")]
    UnexpectedEnd,
    #[error("the offset is outside the local log")]
    OffsetOutOfRange,
    #[error("the log rejected a malformed batch")]
    Malformed,
    #[error("the partition's log is damaged, or its log directory is full or offline")]
    Storage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    #[error(
        "this node has no key to encrypt a link's credentials with; set ottla.link.secret.key to \
         the same random text on every node, or use ottla.cluster.secret"
    )]
    NoKey,
    #[error(
        "none of this node's keys decrypts the link's credentials; give it the other nodes' \
         ottla.link.secret.key or ottla.cluster.secret, or set the credentials again with \
         `ottla link alter`"
    )]
    WrongKey,
}
