//! The second phase: checks the node against the metadata, and recovers its logs.

use std::sync::Arc;

use ottla_cluster::view::{DynamicConfig, Published};
use ottla_limits::budget::Kind;
use ottla_log::LogError;
use ottla_metadata::MetadataImage;
use ottla_observability::Readiness;
use ottla_quorum::Subscription;
use ottla_replication::{Partitions, PartitionsConfig};
use ottla_tasks::budgets::BudgetLimits;
use ottla_tiering::tier::Statuses;
use tracing::info;
use uuid::Uuid;

use super::{
    Handles, Startup,
    control::{ControlPlane, Security},
};
use crate::{
    StartError, check::compare_min_isr, membership, readiness::RECOVERY, rng_uuid,
    rollback::RollbackCheck, superuser::PendingUser, tiered_reads,
};

/// What this phase prepares for single later ones.
pub(super) struct Logs {
    pub(super) incarnation: Uuid,
    /// The metadata changes since the logs were opened.
    pub(super) updates: Subscription<MetadataImage>,
    pub(super) budget_limits: Arc<BudgetLimits>,
    pub(super) first_users: Vec<PendingUser>,
    pub(super) statuses: Arc<Statuses>,
}

impl Startup {
    pub(super) async fn open_logs(
        &mut self,
        control: &ControlPlane,
        security: &Security,
    ) -> Result<(Handles, Logs), StartError> {
        let Self { config, seams, budgets, clock, rng, tasks, .. } = self;
        let ControlPlane { cluster, directories, .. } = control;
        let quorum = control.quorum.handle();
        let image = quorum.image();
        let budget_limits = BudgetLimits::new(config, budgets, &seams.registry);
        budget_limits.apply(&image);
        for directory in directories.logs() {
            directory.log.set_producer_budget(budgets.of(Kind::Producers));
        }
        compare_min_isr(config, &image);
        security.authenticator.warn_of_ignored_groups(&image);
        let first_users = PendingUser::prepare(config, &image, seams).await?;
        let rollback = RollbackCheck::new(directories.all(), &image, config.node_id);
        if !directories.logs().iter().all(|one| one.log.was_clean()) {
            let (fencer, image) = (Arc::clone(&cluster.fencer), Arc::clone(&image));
            // If the node registers first, the request has a stale epoch and no effect.
            tasks.spawn(async move { fencer.fence_predecessor(&image).await });
        }
        let (updates, incarnation) = (quorum.subscribe(), rng_uuid(rng));
        let partitions = PartitionsConfig {
            node: Arc::clone(config),
            directories: directories.logs().iter().map(|one| Arc::clone(&one.log)).collect(),
            clock: clock.for_timestamps(),
            blocking: seams.log_io.clone(),
            metrics: metrics::with_local_recorder(&seams.registry, ottla_replication::Metrics::new),
            incarnation,
            opener: membership::opener(Arc::clone(&cluster.local)),
        };
        let partitions = open_partitions(partitions, &seams.readiness, &image).await?;
        rollback.finish(incarnation, &seams.log_io).await?;
        if let Some(error) = partitions.failure() {
            return Err(LogError::clone(&error).into());
        }
        if let Some(transport) = cluster.local.transport() {
            partitions.set_streams_per_leader(transport.bulk_connections());
        }

        let dynamic = DynamicConfig::new(Arc::clone(config), &image);
        let (published, statuses) = (Published::new(image), Arc::<Statuses>::default());
        if let Some(remote) = control.remote.clone() {
            let (node, published) = (Arc::clone(config), published.clone());
            let parts =
                tiered_reads::Parts { node, published, remote, statuses: Arc::clone(&statuses) };
            partitions.set_tier_reader(self.with_metrics(|| parts.into_reader()));
        }
        let handles = Handles { cluster: cluster.clone(), quorum, partitions, published, dynamic };
        Ok((handles, Logs { incarnation, updates, budget_limits, first_users, statuses }))
    }
}

/// Opens the existing logs, and creates those that the image assigns to this node.
async fn open_partitions(
    config: PartitionsConfig,
    readiness: &Readiness,
    image: &MetadataImage,
) -> Result<Arc<Partitions>, ottla_replication::OpenError> {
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
