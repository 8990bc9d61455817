//! Connects the transaction coordinator with the partition leaders, over the cluster plane.
//!
//! A leader registers a partition with the coordinator before it appends a transaction's first batch.
//! The coordinator sends markers to the leaders when it has decided. Both are local calls if the other
//! side is this node. The decisions are in [`transaction`]; this module only routes and retries.

mod markers;
mod wire;

use std::{
    fmt,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures::FutureExt as _;
use ottla_coordinators::{
    coordinator::{self, Runtime},
    transaction::{
        self, Entries, Entry, Id, Operation, Partitions, Producer, Protocol, Request, Response,
        TransactionShard,
    },
};
use ottla_core::{
    base::{Clock, NodeId, PartitionIndex, ProducerEpoch, ProducerId},
    config::{NodeConfig, TransactionConfig},
    protocol::{ResponseError, batch::Marker},
    security::Principal,
};
use ottla_limits::budget::Budgets;
use ottla_metadata::{MetadataImage, TRANSACTION_TOPIC};
use tokio::time::Instant;

pub use self::markers::Leaders;
use self::wire::Call;

/// The time limit for one request to a coordinator or a partition leader.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A request to add partitions to a transaction, or to verify that its producer added them.
#[derive(Debug, Clone, Copy)]
pub struct Registration<'a> {
    /// The client, to which the transaction's growth is charged.
    pub principal: &'a str,
    pub transactional_id: &'a str,
    pub producer_id: ProducerId,
    pub producer_epoch: ProducerEpoch,
    pub partitions: &'a [(&'a str, i32)],
    /// Set for clients before transaction version 2.
    pub verify_only: bool,
}

/// This node's transaction coordinator, and its routes to other nodes. Cheap to clone.
#[derive(Clone)]
pub struct TxnChannel(Arc<Shared>);

struct Shared {
    runtime: Runtime<TransactionShard>,
    leaders: Arc<Leaders>,
}

impl Drop for Shared {
    /// The shards' tasks hold the node's partitions.
    fn drop(&mut self) {
        self.runtime.shut_down();
    }
}

impl fmt::Debug for TxnChannel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TxnChannel").field(&self.0.runtime).finish()
    }
}

impl TxnChannel {
    /// Creates the coordinator, without shards, and starts to serve other nodes.
    pub fn start(
        node: &NodeConfig,
        clock: Arc<dyn Clock>,
        budgets: Budgets,
        leaders: Leaders,
    ) -> Self {
        let config = TransactionConfig::resolve(node.layers(&(), &()));
        let interval_ms = u64::try_from(config.id_expiration_check_interval_ms).unwrap_or(1);
        let limits = transaction::Config {
            max_timeout_ms: config.max_timeout_ms,
            id_expiration_ms: config.id_expiration_ms.into(),
            id_expiration_check_interval: Duration::from_millis(interval_ms),
        };
        let settings = coordinator::Settings {
            load_bytes: usize::try_from(config.load_buffer_bytes).unwrap_or(1),
            ..coordinator::Settings::default()
        };
        let (leaders, metrics) = (Arc::new(leaders), transaction::Metrics::new());
        let sender = Arc::clone(&leaders);
        let runtime = Runtime::with_outbox(
            settings,
            clock,
            move |_, epoch| TransactionShard::new(limits, epoch, metrics.clone(), &budgets),
            move |markers| Arc::clone(&sender).write_markers(markers).boxed(),
        );
        let shared = Arc::new(Shared { runtime, leaders });
        // Weak, because this holds the cluster.
        let weak = Arc::downgrade(&shared);
        let serve = move |request| serve(Weak::clone(&weak), request).boxed();
        shared.leaders.peer_calls.serve(Arc::new(serve));
        Self(shared)
    }

    pub fn runtime(&self) -> &Runtime<TransactionShard> {
        &self.0.runtime
    }

    /// Applies `operation` on this node's coordinator. `None` means that the caller has to repeat it
    /// with an unused producer id.
    pub async fn change(
        &self,
        sender: Option<&Principal>,
        id: &str,
        operation: Operation,
        unused_id: Option<ProducerId>,
    ) -> Result<Option<Producer>, ResponseError> {
        match self.call(sender, id, |id| Request::Change { id, operation, unused_id }).await? {
            Response::Producer(producer) => Ok(Some(producer)),
            _ => Ok(None),
        }
    }

    /// The state of `id` on this node's coordinator.
    pub async fn describe(&self, id: &str) -> Result<Arc<Entry>, ResponseError> {
        entry(self.call(None, id, Request::Describe).await?)
    }

    /// The entries of all shards that this node leads.
    pub async fn list(&self) -> Result<Vec<Entries>, ResponseError> {
        let runtime = self.runtime();
        let shards = runtime.partitions().into_iter();
        let calls = shards.map(|shard| runtime.call(shard, Request::List, CALL_TIMEOUT));
        let mut listed = Vec::new();
        for response in futures::future::join_all(calls).await {
            match response {
                Ok(Response::Entries(entries)) => listed.push(entries),
                Ok(_) | Err(ResponseError::NotCoordinator) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(listed)
    }

    /// Sends `registration` to the id's coordinator, on any node. Returns one result per partition.
    pub async fn register(&self, registration: Registration<'_>) -> Vec<Result<(), ResponseError>> {
        let fail = |error| vec![Err(error); registration.partitions.len()];
        let leaders = &self.0.leaders;
        let Ok(shard) = self.runtime().partition_for(registration.transactional_id) else {
            return fail(ResponseError::CoordinatorNotAvailable);
        };
        let Some(node) = coordinator_of(&leaders.published.image(), shard) else {
            return fail(ResponseError::CoordinatorNotAvailable);
        };
        if node == leaders.node {
            return self.register_here(registration).await;
        }
        let (call, deadline) = (Call::register(registration), Instant::now() + CALL_TIMEOUT);
        tokio::select! {
            biased;
            results = leaders.call(node, call, deadline) => results,
            // A crashed coordinator would delay the producer until the deadline.
            () = leaders.published.wait_until(|image| coordinator_of(image, shard) != Some(node)) => {
                fail(ResponseError::NotCoordinator)
            }
        }
    }

    /// Like [`Self::register`], but fails unless this node is the coordinator.
    pub async fn register_here(
        &self,
        registration: Registration<'_>,
    ) -> Vec<Result<(), ResponseError>> {
        let Registration { transactional_id: id, partitions, .. } = registration;
        let producer =
            Producer { id: registration.producer_id, epoch: registration.producer_epoch };
        if !registration.verify_only {
            let added = by_topic(partitions);
            let operation = Operation::Add { producer, partitions: added, protocol: Protocol::V2 };
            let sender = registration.principal.parse().ok();
            let added = self.change(sender.as_ref(), id, operation, None).await;
            return vec![added.map(drop); partitions.len()];
        }
        let entry =
            self.call(None, id, |id| Request::Verify { id, producer }).await.and_then(entry);
        let verify = |(topic, index): &(&str, i32)| match &entry {
            Ok(entry) if entry.contains(topic, *index) => Ok(()),
            Ok(_) => Err(ResponseError::TransactionAbortable),
            Err(error) => Err(*error),
        };
        partitions.iter().map(verify).collect()
    }

    /// Commits `marker` in a partition that this node leads.
    pub async fn write_marker(
        &self,
        topic: &str,
        partition: i32,
        marker: Marker,
    ) -> Result<(), ResponseError> {
        self.0.leaders.write_marker(topic, partition, marker).await
    }

    async fn call(
        &self,
        sender: Option<&Principal>,
        id: &str,
        request: impl FnOnce(Id) -> Request,
    ) -> Result<Response, ResponseError> {
        if id.is_empty() {
            return Err(ResponseError::InvalidRequest);
        }
        let shard = self.runtime().partition_for(id).map_err(|_| ResponseError::NotCoordinator)?;
        match self
            .runtime()
            .call_as(sender.cloned(), shard, request(id.into()), CALL_TIMEOUT)
            .await?
        {
            Response::Rejected(error) => Err(error),
            response => Ok(response),
        }
    }
}

/// Groups partitions by topic.
pub fn by_topic(partitions: &[(&str, i32)]) -> Partitions {
    let mut topics = Partitions::new();
    for (topic, index) in partitions {
        topics.entry((*topic).into()).or_default().insert(*index);
    }
    topics
}

fn entry(response: Response) -> Result<Arc<Entry>, ResponseError> {
    match response {
        Response::Entry(entry) => Ok(entry),
        _ => Err(ResponseError::UnknownServerError),
    }
}

fn coordinator_of(image: &MetadataImage, shard: PartitionIndex) -> Option<NodeId> {
    image.topic_by_name(TRANSACTION_TOPIC)?.partition(shard)?.leader
}

/// Serves another node's call. `None` if it is malformed or this node is stopping.
async fn serve(shared: Weak<Shared>, request: Bytes) -> Option<Bytes> {
    let channel = TxnChannel(shared.upgrade()?);
    let call = Call::from_bytes(request)?;
    let partitions = call.partitions();
    let results = match call.marker() {
        Some(marker) => channel.0.leaders.write_here(&partitions, marker).await,
        None => channel.register_here(call.registration(&partitions)?).await,
    };
    Some(wire::encode_results(&results))
}
