//! Starts a node, one phase after another.
//!
//! | Phase | Afterwards |
//! |---|---|
//! | `control` | The node has its directories, belongs to a cluster and knows the committed metadata. |
//! | `logs` | Its logs are recovered. |
//! | `coordinators` | Replicas and coordinators follow the metadata. |
//! | `background` | Maintenance, uploads and the collection of metrics run. |
//! | `registration` | Its listeners are bound, and the controller has unfenced it. |
//! | `serving` | It accepts clients. |
//!
//! A controller-only node runs the same phases, with no log to recover and no listener to bind.
//!
//! The order in which the phases draw random numbers and spawn tasks is part of what a simulation's
//! seed replays.

mod background;
mod control;
mod coordinators;
mod logs;
mod registration;
mod serving;

use std::{mem, sync::Arc};

use ottla_access::net::{Listener, ListenerControl};
use ottla_cluster::{
    Cluster,
    clock::NodeClock,
    view::{DynamicConfig, Published},
};
use ottla_core::{
    base::{Runtimes, Workload},
    config::NodeConfig,
};
use ottla_limits::budget::Budgets;
use ottla_quorum::Handle;
use ottla_replication::Partitions;
use ottla_tasks::lifecycle::REGISTRATION;
use rand::{SeedableRng, rngs::StdRng};
use tokio::{sync::watch, task::JoinSet};

use super::{
    Node, Seams, StartError, admission, check::check_config, readiness::SERVING, startup_topics,
    superuser,
};

/// What every phase uses.
struct Startup {
    config: Arc<NodeConfig>,
    seams: Seams,
    runtimes: Runtimes,
    /// The clock of `seams`, with its verdict on the wall time.
    clock: Arc<NodeClock>,
    rng: StdRng,
    budgets: Budgets,
    stop: watch::Receiver<bool>,
    tasks: JoinSet<()>,
    /// The controller's driver.
    deciding: JoinSet<()>,
}

/// The handles that the phases after `logs` use.
struct Handles {
    cluster: Arc<Cluster>,
    quorum: Handle,
    partitions: Arc<Partitions>,
    published: Published,
    dynamic: DynamicConfig,
}

/// Returns once the node serves clients on `listeners`.
pub(super) async fn run<L: Listener>(
    config: Arc<NodeConfig>,
    mut seams: Seams,
    listeners: Vec<(String, L)>,
    runtimes: &Runtimes,
) -> Result<Node, StartError> {
    check_config(&config, seams.cluster.is_some()).map_err(|source| {
        let name = listeners.first().map(|(name, _)| name.clone()).unwrap_or_default();
        StartError::Listener { name, source }
    })?;
    let clock = NodeClock::new(seams.clock);
    seams.clock = Arc::clone(&clock) as _;
    let (stopping, stop) = watch::channel(false);
    let mut startup = Startup {
        rng: StdRng::seed_from_u64(seams.seed),
        config,
        seams,
        runtimes: runtimes.clone(),
        clock,
        budgets: Budgets::default(),
        stop,
        tasks: JoinSet::new(),
        deciding: JoinSet::new(),
    };
    let started = startup.run_phases(listeners, stopping).await;
    if started.is_err() {
        // The tasks hold the log directories, which another start may need immediately.
        startup.tasks.shutdown().await;
        startup.deciding.shutdown().await;
    }
    started
}

impl Startup {
    async fn run_phases<L: Listener>(
        &mut self,
        listeners: Vec<(String, L)>,
        stopping: watch::Sender<bool>,
    ) -> Result<Node, StartError> {
        let (security, audit_writer) = self.start_security()?;
        let control = self.start_control_plane().await?;
        let (handles, logs) = self.open_logs(&control, &security).await?;
        let coordinators =
            self.start_coordinators(&handles, logs.budget_limits, logs.updates).await?;
        self.spawn_storage_tasks(&handles, &control, &logs.statuses);
        let audit_topic = self.start_audit_topic(&handles, &security);
        let collector = self.start_monitoring(
            &handles,
            &control,
            &coordinators,
            &logs.statuses,
            logs.incarnation,
        );

        // After the recovery, and before the registration sends clients here.
        let listeners = self.bind(&handles, listeners).await?;
        let endpoints = listeners.endpoints();
        let (lifecycle, failures) = self
            .register(&handles, &control.directories, endpoints.clone(), logs.incarnation)
            .await?;
        // Other nodes may have registered since the first phase, as when a cluster bootstraps.
        admission::check_authorizer(&self.config, &handles.quorum.image())?;
        for user in logs.first_users {
            user.create(&handles.published, &handles.cluster.controllers).await;
        }
        superuser::remove_file(&self.seams).await?;
        let (published, controllers) =
            (handles.published.clone(), handles.cluster.controllers.clone());
        startup_topics::create(&self.config, published, controllers, &mut self.tasks).await;
        self.seams.readiness.set(REGISTRATION, Ok(()));
        audit_writer.attach(audit_topic).await;

        let (listener_control, commands) = ListenerControl::channel();
        let store = control.remote.as_ref().map(|remote| (remote, logs.statuses));
        let context =
            self.create_context(&handles, security, coordinators, store, listener_control);
        let (server, services) = self.create_server(&handles, &context).await;
        let readiness = self.seams.readiness.clone();
        let rule = ottla_tasks::serving::run(lifecycle.clone(), Arc::clone(&server), readiness);
        self.runtimes.spawn(Workload::Control, &mut self.tasks, rule);
        let mut listening = JoinSet::new();
        listening.spawn(listeners.run(Arc::clone(&server), commands));
        self.seams.readiness.set(SERVING, Ok(()));
        Ok(Node {
            context,
            audit_writer,
            lifecycle,
            failures,
            _collector: collector,
            cluster: control.cluster,
            quorum: control.quorum,
            server,
            services,
            tasks: mem::take(&mut self.tasks),
            deciding: mem::take(&mut self.deciding),
            listening,
            stopping,
            _home: Arc::clone(&control.directories.home().log),
            endpoints,
            remote: control.remote,
            readiness: self.seams.readiness.clone(),
        })
    }

    /// Runs `create` so that the metrics which it registers are this node's.
    fn with_metrics<T>(&self, create: impl FnOnce() -> T) -> T {
        metrics::with_local_recorder(&self.seams.registry, create)
    }
}
