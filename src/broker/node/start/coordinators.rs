//! The third phase: starts the coordinators, replication, and the publisher that makes them follow
//! the metadata.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use ottla_channels::{
    share_channel::{Routes, ShareChannel},
    txn_channel::{Leaders, TxnChannel},
};
use ottla_cluster::view::RecentlyFenced;
use ottla_coordinators::{
    coordinator::{self, Runtime},
    group::{self, GroupShard, Groups},
};
use ottla_core::{
    base::Clock,
    config::{BrokerConfig, ConsumerGroupConfig, NodeConfig},
};
use ottla_limits::budget::Budgets;
use ottla_metadata::{GroupSettings, MetadataImage};
use ottla_quorum::Subscription;
use ottla_tasks::{budgets::BudgetLimits, metadata_publisher::Publisher, replicate};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{Handles, Startup};
use crate::{StartError, share_work};

pub(super) struct Coordinators {
    pub(super) groups: Groups,
    pub(super) transactions: TxnChannel,
    pub(super) shares: ShareChannel,
    pub(super) recently_fenced: RecentlyFenced,
}

impl Startup {
    pub(super) async fn start_coordinators(
        &mut self,
        handles: &Handles,
        budget_limits: Arc<BudgetLimits>,
        mut updates: Subscription<MetadataImage>,
    ) -> Result<Coordinators, StartError> {
        let Self { config, seams, clock, budgets, rng, tasks, .. } = self;
        let Handles { cluster, quorum, partitions, published, dynamic } = handles;
        let routes = Routes {
            node: Arc::clone(config),
            published: published.clone(),
            partitions: Arc::clone(partitions),
            quorum: quorum.clone(),
            controllers: cluster.controllers.clone(),
            peer_calls: Arc::clone(&cluster.share_calls),
        };
        let shares = metrics::with_local_recorder(&seams.registry, || {
            ShareChannel::start(clock.for_timestamps(), budgets.clone(), routes)
        });
        let groups = metrics::with_local_recorder(&seams.registry, || {
            groups(config, clock.for_timestamps(), budgets.clone(), shares.clone(), rng)
        });
        let leaders = Leaders {
            node: config.node_id,
            published: published.clone(),
            partitions: Arc::clone(partitions),
            groups: groups.clone(),
            quorum: quorum.clone(),
            peer_calls: Arc::clone(&cluster.transaction_calls),
        };
        let transactions = metrics::with_local_recorder(&seams.registry, || {
            TxnChannel::start(config, clock.for_timestamps(), budgets.clone(), leaders)
        });
        replicate::start(cluster, partitions, tasks);
        let recently_fenced = RecentlyFenced::default();
        let publisher = Publisher {
            budget_limits,
            config: dynamic.clone(),
            published: published.clone(),
            recently_fenced: recently_fenced.clone(),
            partitions: Arc::clone(partitions),
            groups: groups.clone(),
            transactions: transactions.clone(),
            shares: shares.clone(),
            quorum: quorum.clone(),
        };
        let led_shards = publisher.start(&mut updates).await?;
        tasks.spawn(publisher.run(updates, led_shards));
        Ok(Coordinators { groups, transactions, shares, recently_fenced })
    }
}

fn groups(
    config: &Arc<NodeConfig>,
    clock: Arc<dyn Clock>,
    budgets: Budgets,
    shares: ShareChannel,
    rng: &mut StdRng,
) -> Groups {
    let broker = BrokerConfig::resolve(config.layers(&(), &()));
    let millis = |ms: i64| Duration::from_millis(u64::try_from(ms).unwrap_or(0));
    let consumers = ConsumerGroupConfig::resolve(config.layers(&(), &()));
    let consumers = Arc::new(group::ConsumerSettings::new(config.node_id, consumers));
    let group_settings = GroupSettings::new(Arc::clone(config));
    let config = Arc::new(group::Config {
        initial_rebalance_delay_ms: broker.group_initial_rebalance_delay_ms,
        min_session_timeout_ms: broker.group_min_session_timeout_ms,
        max_session_timeout_ms: broker.group_max_session_timeout_ms,
        max_size: broker.group_max_size,
        offset_metadata_max_bytes: usize::try_from(broker.offset_metadata_max_bytes).unwrap_or(0),
        offsets_retention: millis(i64::from(broker.offsets_retention_minutes) * 60_000),
        offsets_retention_check_interval: millis(broker.offsets_retention_check_interval_ms),
        commit_timeout: millis(i64::from(broker.offsets_commit_timeout_ms)),
        ..group::Config::default()
    });
    let settings = coordinator::Settings {
        load_bytes: usize::try_from(broker.offsets_load_buffer_size_bytes).unwrap_or(5 << 20),
        ..coordinator::Settings::default()
    };
    let (next_seed, shard_config) = (AtomicU64::new(rng.random()), Arc::clone(&config));
    let metrics = group::GroupMetrics::new();
    let make = move |_, _| {
        // Another one each time: a shard that comes back to this node must not give out the ids of
        // members that it gave out before.
        let seed = next_seed.fetch_add(1, Ordering::Relaxed);
        GroupShard::new(Arc::clone(&shard_config), StdRng::seed_from_u64(seed))
            .with_consumer_settings(Arc::clone(&consumers))
            .with_settings(group_settings.clone())
            .with_budgets(&budgets)
            .with_metrics(metrics.clone())
    };
    let runtime = Runtime::with_outbox(settings, clock, make, move |work| {
        Box::pin(share_work::execute(shares.clone(), work))
    });
    Groups::new(runtime, config)
}
