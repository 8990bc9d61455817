//! Keeps the limits of the memory budgets up to date, and exports their metrics.

use std::sync::Arc;

use ottla_core::{
    base::NodeId,
    config::{BudgetConfig, NodeConfig},
};
use ottla_limits::budget::{Account, Budgets, Kind, Owner};
use ottla_metadata::{
    ConfigResource, MetadataImage, OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTION_TOPIC,
};
use ottla_observability::{Registry, Render};
use parking_lot::Mutex;

/// Applies the configuration and the metadata to a node's budgets.
#[derive(Debug)]
pub struct BudgetLimits {
    node: Arc<NodeConfig>,
    budgets: Budgets,
    metadata: Mutex<Account>,
    partitions: Mutex<Account>,
}

impl BudgetLimits {
    /// Exports the metrics for as long as the result lives.
    pub fn new(node: &Arc<NodeConfig>, budgets: &Budgets, registry: &Registry) -> Arc<Self> {
        let limits = Arc::new(Self {
            node: Arc::clone(node),
            budgets: budgets.clone(),
            metadata: Mutex::new(budgets.account(Kind::Metadata)),
            partitions: Mutex::new(budgets.account(Kind::Partitions)),
        });
        let weak = Arc::downgrade(&limits);
        registry.on_render(Box::new(move |render| {
            if let Some(limits) = weak.upgrade() {
                limits.render(render);
            }
        }));
        limits
    }

    pub fn apply(&self, image: &MetadataImage) {
        let node = self.node.node_id;
        let own = image.config(&ConfigResource::broker(node));
        let cluster_default = image.config(&ConfigResource::all_brokers());
        let config = BudgetConfig::resolve(self.node.layers(&own, &cluster_default));
        for kind in Kind::ALL {
            let limit = kind.limit(&config);
            self.budgets.of(kind).set_limit(match kind {
                Kind::Groups | Kind::Offsets => led_part(limit, image, OFFSETS_TOPIC, node),
                Kind::TransactionalIds | Kind::OpenTransactions => {
                    led_part(limit, image, TRANSACTION_TOPIC, node)
                }
                Kind::Share => led_part(limit, image, SHARE_STATE_TOPIC, node),
                Kind::Producers
                | Kind::Telemetry
                | Kind::Metadata
                | Kind::Partitions
                | Kind::Schemas
                | Kind::HttpConsumers => limit,
            });
        }
        self.metadata.lock().set_all(image.usage());
        self.partitions.lock().set(Owner::UNKNOWN, image.partition_bytes(node));
    }

    fn render(&self, render: &mut Render) {
        for kind in Kind::ALL {
            let (budget, labels) = (self.budgets.of(kind), [("budget", kind.name())]);
            let help = "Estimated memory of the state that clients have created on this node.";
            render.gauge("ottla_budget_used_bytes", help, &labels, budget.used() as f64);
            let help = "Limit on that memory. One principal can use three quarters of it.";
            render.gauge("ottla_budget_limit_bytes", help, &labels, budget.limit() as f64);
            let help = "Requests and batches that a memory budget rejected.";
            render.counter("ottla_budget_rejected_total", help, &labels, budget.rejected() as f64);
            let help = "Entries that were dropped to stay within a memory budget.";
            render.counter("ottla_budget_evicted_total", help, &labels, budget.evicted() as f64);
        }
    }
}

/// The part of `limit` for the shards of a coordinator's `topic` that `node` leads. The rest is kept
/// for the shards that it replicates, because a failover makes it load them.
fn led_part(limit: u64, image: &MetadataImage, topic: &str, node: NodeId) -> u64 {
    let (mut led, mut replicated, mut replicas) = (0, 0, 1);
    let partitions =
        image.topic_by_name(topic).into_iter().flat_map(|topic| topic.partitions.values());
    for partition in partitions.filter(|partition| partition.replicas.contains(&node)) {
        led += u64::from(partition.leader == Some(node));
        replicated += 1;
        replicas = replicas.max(partition.replicas.len() as u64);
    }
    if led == replicated {
        return limit;
    }
    // A node that has just returned leads few shards, and one of them may hold a large group.
    (limit / replicated * led).max(limit / replicas)
}
