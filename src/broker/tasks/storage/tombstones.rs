//! Decides when the cleaner may remove expired tombstones and transaction markers.
//!
//! They are removed only below a partition's *floor*: the offset up to which every assigned replica
//! has compacted. No replica then has a record that they cancel. A log that had to keep some is
//! *held*. If no compaction releases it within `delete.retention.ms`, its peers are requested to
//! catch up, and it is compacted again once they have.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use ottla_cluster::{
    CompactionQuery, REPLICA_STATES_MAX, ReplicaCalls, ReplicaRequest, ReplicaResponse,
    view::Published,
};
use ottla_core::base::{NodeId, Offset, TopicPartition};
use ottla_replication::{Partition, Partitions};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::debug;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The shortest pause between two requests for the floor of a held log.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Why a log is compacted whatever its dirty ratio.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Forced {
    /// A peer waits for it to be compacted up to here.
    pub(crate) target: Offset,
    /// It was held, and its peers have caught up.
    pub(crate) is_released: bool,
}

/// Shared by the cleaner and the handler of the peers' calls.
pub struct Tombstones {
    node: NodeId,
    replica_calls: Arc<ReplicaCalls>,
    published: Published,
    partitions: Arc<Partitions>,
    /// When to request the floor of each held log.
    held: Mutex<BTreeMap<TopicPartition, Instant>>,
    forced: Mutex<BTreeMap<TopicPartition, Forced>>,
}

impl Tombstones {
    pub fn new(
        node: NodeId,
        replica_calls: Arc<ReplicaCalls>,
        published: Published,
        partitions: Arc<Partitions>,
    ) -> Arc<Self> {
        let (held, forced) = Default::default();
        Arc::new(Self { node, replica_calls, published, partitions, held, forced })
    }

    pub(crate) fn held_logs(&self) -> usize {
        self.held.lock().len()
    }

    /// Records whether a compaction kept expired tombstones or markers.
    pub(crate) fn set_held(&self, partition: &Partition, is_held: bool) {
        let retention_ms = partition.log().config().delete_retention_ms;
        let wait = Duration::from_millis(u32::try_from(retention_ms).unwrap_or(u32::MAX).into());
        if is_held {
            self.held.lock().insert(partition.id(), Instant::now() + wait);
        } else {
            self.held.lock().remove(&partition.id());
        }
    }

    /// The next forced compaction. If the cleaner skips it, a later poll requests it again.
    pub(crate) fn take_forced(&self) -> Option<(TopicPartition, Forced)> {
        self.forced.lock().pop_first()
    }

    /// Polls the peers of the held logs that are due, and next after `interval`.
    pub(crate) async fn poll_held(&self, interval: Duration) {
        let (now, mut targets) = (Instant::now(), BTreeMap::new());
        self.held.lock().retain(|id, due| {
            let Some(partition) = self.compacted(*id) else { return false };
            if *due <= now && targets.len() < REPLICA_STATES_MAX {
                *due = now + interval.max(POLL_INTERVAL);
                targets.insert(*id, partition);
            }
            true
        });
        let mut requests = Vec::new();
        for (id, partition) in targets {
            requests.push(async move { (id, compacted_to(&partition).await) });
        }
        let targets = join_all(requests);
        let Ok(targets) = tokio::time::timeout(CALL_TIMEOUT, targets).await else { return };
        let targets = targets.into_iter().collect();
        for (id, floor) in self.floors(&targets).await {
            if floor >= targets[&id] {
                self.forced.lock().entry(id).or_default().is_released = true;
            }
        }
    }

    /// The offset up to which all other replicas are known to have compacted.
    pub(crate) async fn floor(&self, id: TopicPartition) -> Offset {
        self.floors(&BTreeMap::from([(id, Offset::ZERO)])).await.remove(&id).unwrap_or_default()
    }

    /// Serves a peer's query.
    pub(crate) async fn report(&self, query: CompactionQuery) -> Offset {
        // A log that the leader has not confirmed may still be truncated below its cleaner point.
        let is_confirmed =
            |it: &Arc<Partition>| it.state().confirmed_epoch() == Some(query.leader_epoch);
        let Some(partition) = self.compacted(query.id).filter(is_confirmed) else {
            return Offset::ZERO;
        };
        let offset = compacted_to(&partition).await;
        if offset < query.target {
            let mut forced = self.forced.lock();
            let forced = forced.entry(query.id).or_default();
            forced.target = forced.target.max(query.target);
        }
        offset
    }

    fn compacted(&self, id: TopicPartition) -> Option<Arc<Partition>> {
        self.partitions.lookup(id).filter(|partition| partition.log().config().compact)
    }

    /// The floors that are known, with one call to each peer. Peers compact up to the targets.
    async fn floors(
        &self,
        targets: &BTreeMap<TopicPartition, Offset>,
    ) -> BTreeMap<TopicPartition, Offset> {
        let image = self.published.image();
        let (mut floors, mut queries) = (BTreeMap::new(), BTreeMap::<_, Vec<_>>::new());
        for (&id, &target) in targets {
            let Some(state) = image.partition(id).filter(|it| it.isr.len() == it.replicas.len())
            else {
                continue;
            };
            floors.insert(id, Offset(i64::MAX));
            let query = CompactionQuery { id, leader_epoch: state.leader_epoch, target };
            for peer in state.replicas.iter().filter(|peer| **peer != self.node) {
                queries.entry(*peer).or_default().push(query);
            }
        }
        let reports =
            join_all(queries.iter().map(|(peer, queries)| self.query(*peer, queries))).await;
        for (queries, offsets) in queries.values().zip(reports) {
            for (index, query) in queries.iter().enumerate() {
                let offset = offsets.get(index).copied().unwrap_or_default();
                floors.entry(query.id).and_modify(|floor| *floor = offset.min(*floor));
            }
        }
        // A replica that was added or rebuilt meanwhile may have copied records before their removal.
        let newest = self.published.image();
        floors.retain(|id, _| image.partition(*id) == newest.partition(*id));
        floors
    }

    async fn query(&self, peer: NodeId, queries: &[CompactionQuery]) -> Vec<Offset> {
        let request = ReplicaRequest::Compacted(queries.to_vec());
        match self.replica_calls.call(peer, request, Instant::now() + CALL_TIMEOUT).await {
            Ok(ReplicaResponse::Compacted(offsets)) => offsets,
            response => {
                debug!(%peer, ?response, "a peer did not report how far it has compacted");
                Vec::new()
            }
        }
    }
}

async fn compacted_to(partition: &Partition) -> Offset {
    let log = partition.log();
    partition.io().read.run(move || log.compacted_to()).await.unwrap_or_default()
}
