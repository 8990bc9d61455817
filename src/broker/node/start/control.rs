//! The first phase: security, the directories, the quorum, the controller and the object store.

use std::sync::{Arc, atomic::AtomicU64};

use ottla_access::{audit::Audit, auth::Authenticator};
use ottla_cluster::{Cluster, driver};
use ottla_controller::Controller;
use ottla_core::base::Workload;
use ottla_metadata::MetadataImage;
use ottla_quorum::{Handle, Quorum};
use ottla_tasks::{audit::AuditWriter, clock::ClockMonitor};
use ottla_tiering::bucket::Remote;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::Startup;
use crate::{
    StartError, admission,
    directories::{self, Directories},
    endpoint, membership, metadata_store, readiness, remote,
};

pub(super) struct Security {
    pub(super) authenticator: Authenticator,
    pub(super) audit: Audit,
}

pub(super) struct ControlPlane {
    pub(super) remote: Option<Remote>,
    /// How many moves the balancer plans, while this node is the active controller.
    pub(super) planned_moves: Arc<AtomicU64>,
    pub(super) quorum: Quorum,
    pub(super) cluster: Arc<Cluster>,
    pub(super) directories: Directories,
}

impl Startup {
    /// Comes first, because the operator endpoint authenticates callers while the node waits for a
    /// cluster.
    pub(super) fn start_security(&mut self) -> Result<(Security, AuditWriter), StartError> {
        let authenticator = self.with_metrics(|| Authenticator::new(self.config.layers(&(), &())));
        let authenticator = authenticator.map_err(|error| StartError::Security(error.into()))?;
        let Self { config, seams, tasks, .. } = self;
        let audit = Audit::default();
        let writer = metrics::with_local_recorder(&seams.registry, || {
            audit.configure(config.layers(&(), &()), Arc::clone(&seams.clock));
            AuditWriter::spawn(&audit, config.node_id, &*seams.clock, tasks)
        });
        seams.operator.security.provide(endpoint::Services {
            authenticator: authenticator.clone(),
            audit: audit.clone(),
            blocking: seams.log_io.clone(),
        });
        Ok((Security { authenticator, audit }, writer))
    }

    /// Returns once the node has applied the metadata that was committed when it arrived, and that
    /// is at a supported level.
    pub(super) async fn start_control_plane(&mut self) -> Result<ControlPlane, StartError> {
        let Self { config, seams, runtimes, rng, .. } = self;
        let directories = directories::open(config, seams, rng).await?;
        readiness::follow_directories(directories.logs(), &seams.readiness);
        let (cluster, quorum) =
            membership::begin(config, &directories, seams, runtimes, rng).await?;
        let handle = quorum.handle();
        self.with_metrics(|| handle.register_metrics());
        let planned_moves = self.start_controller(&cluster, &handle);

        let Self { config, seams, runtimes, rng, clock, stop, tasks, .. } = self;
        membership::keep(&cluster, &handle, &seams.readiness, stop, runtimes, tasks);
        tasks.spawn(metadata_store::scrub(config, seams, &cluster, &handle));
        membership::caught_up(&handle).await;
        cluster.migration.await_finished(&handle).await?;
        if config.is_controller_only() {
            handle.image().check_controller_only(config.node_id)?;
        }
        admission::check(config, &handle.image())?;
        seams.operator.security.caught_up(handle.clone());
        let stored_ms = directories.logs().iter().filter_map(|one| one.log.trusted_time_ms()).max();
        let clock_monitor = metrics::with_local_recorder(&seams.registry, || {
            let (config, clock) = (Arc::clone(config), Arc::clone(clock));
            ClockMonitor::new(config, clock, Arc::clone(&cluster.clocks), handle.clone(), stored_ms)
        });
        runtimes.spawn(Workload::Control, tasks, clock_monitor.run());
        let remote =
            remote::start(config, seams, (&cluster.controllers, &handle), rng, tasks).await?;
        Ok(ControlPlane { remote, planned_moves, quorum, cluster, directories })
    }

    /// Spawns the driver, which creates a controller whenever this node becomes the quorum's leader.
    fn start_controller(&mut self, cluster: &Cluster, quorum: &Handle) -> Arc<AtomicU64> {
        let planned_moves = Arc::default();
        let config = ottla_controller::Config {
            node: self.config.node_id,
            file: self.config.settings.clone(),
            cluster_id: quorum.status().identity.cluster_id,
            planned_moves: Arc::clone(&planned_moves),
            release: self.seams.release,
        };
        let (holds, budgets) = (self.with_metrics(Controller::holds_counter), self.budgets.clone());
        let activate = move |image: &MetadataImage, now_ms: u64| {
            Controller::activate(config.clone(), image, now_ms)
                .counting_holds(holds.clone())
                .reporting_to(budgets.clone())
        };
        let rng = SmallRng::seed_from_u64(self.rng.random());
        let (driver, controller) =
            self.with_metrics(|| driver::driver(quorum.clone(), activate, rng));
        cluster.controllers.serve(controller);
        self.runtimes.spawn(Workload::Control, &mut self.deciding, driver.run());
        planned_moves
    }
}
