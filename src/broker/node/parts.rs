//! Builds the parts of a node that need more than a constructor call.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{sync::watch, task::JoinSet};
use tracing::info;

use super::{NodeSeams, readiness::RECOVERY, share_work};
use crate::{
    base::Clock,
    bucket::Remote,
    budget::Budgets,
    cluster::{
        Cluster,
        view::{DynamicConfig, Published},
    },
    config::{BrokerConfig, ConsumerGroupConfig, NodeConfig},
    controller::{self, Controller},
    coordinator::{self, Runtime},
    group::{self, GroupShard, Groups},
    metadata::{GroupSettings, MetadataImage},
    observability::{Readiness, Registry},
    replication::{self, Partitions, PartitionsConfig},
    share_channel::ShareChannel,
    tasks::{
        storage::{
            cleaner, full_leaders::FullLeaders, maintenance, moves, repair, replacement,
            scrub::Scrubber, tombstones::Tombstones,
        },
        storage_limits,
    },
    tier::Key,
};

/// Spawns the tasks that maintain the local logs: retention and checkpoints, compaction, repair,
/// moves between log directories, and the replacement of replicas from a failed one.
pub(super) fn spawn_log_tasks(
    partitions: &Arc<Partitions>,
    (cluster, remote): (&Cluster, Option<(Remote, Vec<Key>)>),
    config: &DynamicConfig,
    published: &Published,
    seams: &NodeSeams,
    stop: &watch::Receiver<bool>,
    tasks: &mut JoinSet<()>,
) {
    let (partitions, clock) = (|| Arc::clone(partitions), || Arc::clone(&seams.clock));
    tasks.spawn(maintenance::run(partitions(), config.clone(), clock(), stop.clone()));
    let scrubbers = || Scrubber::all(&partitions(), config, published, &seams.clock, stop);
    for scrubber in metrics::with_local_recorder(&seams.registry, scrubbers) {
        tasks.spawn(scrubber.run());
    }
    let node = config.node_id();
    let tombstones = Tombstones::new(node, cluster.clone(), published.clone(), partitions());
    let repair = repair::Repair {
        node,
        partitions: partitions(),
        published: published.clone(),
        cluster: cluster.clone(),
        remote,
        tombstones: Arc::clone(&tombstones),
        clock: clock(),
        metrics: metrics::with_local_recorder(&seams.registry, repair::Metrics::new),
    };
    tasks.spawn(repair.start(stop.clone()));
    let metrics = metrics::with_local_recorder(&seams.registry, cleaner::Metrics::new);
    tasks.spawn(cleaner::run(
        partitions(),
        config.clone(),
        tombstones,
        clock(),
        metrics,
        stop.clone(),
    ));
    tasks.spawn(storage_limits::run(
        node,
        partitions(),
        published.clone(),
        cluster.clone(),
        stop.clone(),
    ));
    let full_leaders = FullLeaders {
        node,
        partitions: partitions(),
        published: published.clone(),
        cluster: cluster.clone(),
    };
    tasks.spawn(full_leaders.run());
    tasks.spawn(moves::run(partitions(), config.clone(), stop.clone()));
    tasks.spawn(replacement::run(partitions(), config.clone(), published.clone(), stop.clone()));
}

/// Opens the logs that are there, and takes up what the image gives to this node.
pub(super) async fn open_partitions(
    config: PartitionsConfig,
    readiness: &Readiness,
    image: &MetadataImage,
) -> Result<Arc<Partitions>, replication::OpenError> {
    let partitions = Arc::new(Partitions::new(config));
    let progress = |opened, of| {
        readiness.set(RECOVERY, Err(format!("{opened} of {of} logs are open")));
        if opened == of || opened % 1_024 == 0 {
            info!(opened, of, "opening logs");
        }
    };
    partitions.open(image, progress).await?;
    readiness.set(RECOVERY, Ok(()));
    Ok(partitions)
}

/// Makes the controller's core whenever this node becomes the active controller.
pub(super) fn activation(
    config: controller::Config,
    registry: &Registry,
    budgets: Budgets,
) -> impl FnMut(&MetadataImage, u64) -> Controller + Send + use<> {
    let holds = metrics::with_local_recorder(registry, Controller::holds_counter);
    move |image, now_ms| {
        Controller::activate(config.clone(), image, now_ms)
            .counting_holds(holds.clone())
            .reporting_to(budgets.clone())
    }
}

pub(super) fn groups(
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
    let make = move |_, _| {
        // Another one each time: a shard that comes back to this node must not give out the ids of
        // members that it gave out before.
        let seed = next_seed.fetch_add(1, Ordering::Relaxed);
        GroupShard::new(Arc::clone(&shard_config), StdRng::seed_from_u64(seed))
            .with_consumer_settings(Arc::clone(&consumers))
            .with_settings(group_settings.clone())
            .with_budgets(&budgets)
    };
    let runtime = Runtime::with_outbox(settings, clock, make, move |work| {
        Box::pin(share_work::execute(shares.clone(), work))
    });
    Groups::new(runtime, config)
}
