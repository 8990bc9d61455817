//! The composition root: puts a whole node together from its parts and seams.
//!
//! [`Node::start`] takes everything that touches the world as an argument ([`Seams`] and the
//! listeners), so that a simulation starts the very node that a process does.
//!
//! Order of the start: directories, a place in a cluster, quorum, controller, logs, registration,
//! listeners. Clients are served from when the node's own registration is unfenced. Order of the
//! stop: the other way round. Services start after all of these, and stop first.

mod check;
mod credentials;
mod dev;
mod directories;
mod endpoint;
mod error;
mod fatal;
mod foreign;
mod health;
mod membership;
mod metadata_store;
mod operator;
mod parts;
mod process;
mod readiness;
mod recover;
mod recover_bucket;
mod remote;
mod restore;
mod restorer;
mod rollback;
mod seams;
mod security_warnings;
mod services;
mod share_work;
mod superuser;
mod tiered_reads;

use std::{mem, sync::Arc, time::Duration};

use rand::{
    Rng, RngExt, SeedableRng,
    rngs::{SmallRng, StdRng},
};
use tokio::{sync::watch, task::JoinSet, time};
use tracing::{info, warn};

use crate::{
    api::{self, Api, Context, ContextParts, Host, NodeParts},
    audit::Audit,
    auth::Authenticator,
    base::{DirectoryId, Runtimes, Workload, host_port, random_uuid},
    bucket::Remote,
    budget::{Budgets, Kind},
    cluster::{
        Cluster,
        clock::NodeClock,
        view::{DynamicConfig, Published, RecentlyFenced},
    },
    config::NodeConfig,
    controller::{self, driver},
    log::{LogDirectory, LogError},
    net::{Listener, ListenerControl, Server},
    observability::Readiness,
    quorum::Quorum,
    replication::{self, PartitionsConfig},
    share_channel::{self, ShareChannel},
    tasks::{
        assignments,
        audit::{AuditWriter, follow_listeners},
        audit_topic::AuditTopic,
        budgets::BudgetLimits,
        clock::ClockMonitor,
        lifecycle::{self, REGISTRATION},
        limits,
        listeners::Listeners,
        log_reports::LogReporter,
        metadata_publisher,
        monitoring::{collector, lag},
        replicate, sizes,
        storage::{failure, space::SpaceMonitor, volumes},
        tls::TlsListeners,
        token_expiry,
        watchdog::Watchdog,
    },
    tier::Statuses,
    tier_writer::TierWriter,
    txn_channel::{Leaders, TxnChannel},
};

use check::{check_config, compare_min_isr};
use parts::{activation, groups, open_partitions, spawn_log_tasks};
use readiness::{DIRECTORIES, QUORUM, RECOVERY, SERVING, SHUTTING_DOWN};
use seams::NodeSeams;

#[doc(hidden)]
pub use check::check_settings;
pub use dev::{DevNode, dev};
pub use error::StartError;
pub use failure::NodeFailure;
#[doc(hidden)]
pub use fatal::restart_for_repairs;
#[doc(hidden)]
pub use foreign::check_directory;
pub use membership::{Beginning, ClusterSeams};
pub use operator::{BootstrapRequest, Operator, VotersChangeRequest, VotersRequest};
pub use process::{ProcessError, server};
#[doc(hidden)]
pub use process::{Ready, run_node, run_node_with};
pub use recover::{
    AffectedPartition, FormerVoter, RecoverError, Recovery, RecoveryError, Survivor, recover,
    recover_cluster,
};
#[doc(hidden)]
pub use recover_bucket::ShorterLog;
#[doc(hidden)]
pub use restore::{RestoreError, restore_cluster, restore_report};
#[doc(hidden)]
pub use seams::ExtraSeams;
pub use seams::Seams;
#[doc(hidden)]
pub use services::{ConsoleParts, Launcher, Launchers, ServiceListener};

/// The conditions of [`Seams::readiness`].
pub const READINESS: &[&str] = &[QUORUM, DIRECTORIES, RECOVERY, REGISTRATION, SERVING];

/// How long a stopping node waits for requests under way.
const DRAIN: Duration = Duration::from_secs(5);

/// A node that serves clients.
pub struct Node {
    context: Context,
    audit_writer: AuditWriter,
    lifecycle: lifecycle::Lifecycle,
    failures: failure::FailureMonitor,
    /// The node reports its on-demand metrics for as long as this lives.
    _collector: Arc<collector::Collector>,
    cluster: Cluster,
    quorum: Quorum,
    server: Arc<Server<Api>>,
    services: Arc<services::Services>,
    tasks: JoinSet<()>,
    /// The controller's driver.
    deciding: JoinSet<()>,
    listening: JoinSet<()>,
    stopping: watch::Sender<bool>,
    /// Locked as long as the node lives.
    _home: Arc<LogDirectory>,
    endpoints: watch::Receiver<Vec<lifecycle::Endpoint>>,
    remote: Option<Remote>,
    readiness: Readiness,
}

impl Node {
    /// Starts a node that serves clients on `listeners`, named as in its configuration. Returns
    /// once it does. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start<L: Listener>(
        config: Arc<NodeConfig>,
        seams: Seams,
        listeners: Vec<(String, L)>,
    ) -> Result<Self, StartError> {
        Self::start_on(config, seams, listeners, &Runtimes::default()).await
    }

    /// Like [`Node::start`], with Raft, the controller and heartbeats on the control runtime. Must be
    /// called on the data runtime.
    ///
    /// # Errors
    /// See [`StartError`].
    #[doc(hidden)]
    pub async fn start_on<L: Listener>(
        config: Arc<NodeConfig>,
        seams: Seams,
        listeners: Vec<(String, L)>,
        runtimes: &Runtimes,
    ) -> Result<Self, StartError> {
        Self::start_with(config, (seams, ExtraSeams::default()), listeners, runtimes).await
    }

    /// Like [`Node::start_on`], with further seams.
    ///
    /// # Errors
    /// See [`StartError`].
    #[doc(hidden)]
    pub async fn start_with<L: Listener>(
        config: Arc<NodeConfig>,
        seams: (Seams, ExtraSeams),
        listeners: Vec<(String, L)>,
        runtimes: &Runtimes,
    ) -> Result<Self, StartError> {
        Self::launch(config, seams.into(), listeners, runtimes).await
    }

    async fn launch<L: Listener>(
        config: Arc<NodeConfig>,
        seams: NodeSeams,
        listeners: Vec<(String, L)>,
        runtimes: &Runtimes,
    ) -> Result<Self, StartError> {
        let (mut tasks, mut deciding) = (JoinSet::new(), JoinSet::new());
        let started =
            Self::begin(config, seams, listeners, runtimes, &mut tasks, &mut deciding).await;
        if started.is_err() {
            // They hold the log directories, which another start may need at once.
            tasks.shutdown().await;
            deciding.shutdown().await;
        }
        started
    }

    /// Starts a node whose tasks run in `tasks`, and its controller in `deciding`.
    async fn begin<L: Listener>(
        config: Arc<NodeConfig>,
        mut seams: NodeSeams,
        listeners: Vec<(String, L)>,
        runtimes: &Runtimes,
        tasks: &mut JoinSet<()>,
        deciding: &mut JoinSet<()>,
    ) -> Result<Self, StartError> {
        let mut rng = StdRng::seed_from_u64(seams.seed);
        let node_clock = NodeClock::new(seams.clock);
        seams.clock = Arc::clone(&node_clock) as _;
        let invalid = |source| {
            let name = listeners.first().map(|(name, _)| name.clone()).unwrap_or_default();
            StartError::Listener { name, source }
        };
        check_config(&config).map_err(invalid)?;
        let authenticator = metrics::with_local_recorder(&seams.registry, || {
            Authenticator::new(config.layers(&(), &()))
        });
        let authenticator = authenticator.map_err(|error| StartError::Security(error.into()))?;
        let audit = Audit::default();
        let audit_writer = metrics::with_local_recorder(&seams.registry, || {
            audit.configure(config.layers(&(), &()), Arc::clone(&seams.clock));
            AuditWriter::spawn(&audit, config.node_id, &*seams.clock, tasks)
        });
        seams.operator.security.provide(endpoint::Services {
            authenticator: authenticator.clone(),
            audit: audit.clone(),
            blocking: seams.log_io.clone(),
        });
        let directories = directories::open(&config, &seams, &mut rng).await?;
        readiness::follow_directories(directories.logs(), &seams.readiness);
        let (cluster, quorum) =
            membership::begin(&config, &directories, &mut seams, runtimes, &mut rng).await?;
        let handle = quorum.handle();

        let (planned, budgets) = (Arc::default(), Budgets::default());
        let (driver, controller) = driver::driver(
            handle.clone(),
            activation(
                controller::Config {
                    node: config.node_id,
                    file: config.settings.clone(),
                    cluster_id: handle.status().identity.cluster_id,
                    planned_moves: Arc::clone(&planned),
                    release: seams.release,
                },
                &seams.registry,
                budgets.clone(),
            ),
            SmallRng::seed_from_u64(rng.random()),
        );
        cluster.serve_controller(controller);
        let (stopping, stop) = watch::channel(false);
        runtimes.spawn(Workload::Control, deciding, driver.run());
        membership::keep(&cluster, &handle, &seams.readiness, &stop, runtimes, tasks);
        tasks.spawn(metadata_store::scrub(&config, &seams, &cluster, &handle));
        membership::caught_up(&handle).await;
        seams.operator.security.caught_up(handle.clone());
        let stored_ms = directories.logs().iter().filter_map(|one| one.log.trusted_time_ms()).max();
        let clock_monitor = metrics::with_local_recorder(&seams.registry, || {
            let (config, clock) = (Arc::clone(&config), Arc::clone(&node_clock));
            ClockMonitor::new(config, clock, cluster.clone(), handle.clone(), stored_ms)
        });
        runtimes.spawn(Workload::Control, tasks, clock_monitor.run());
        let remote = remote::start(&config, &seams, (&cluster, &handle), &mut rng, tasks).await?;

        let image = handle.image();
        let budget_limits = BudgetLimits::new(&config, &budgets, &seams.registry);
        budget_limits.apply(&image);
        for directory in directories.logs() {
            directory.log.set_producer_budget(budgets.of(Kind::Producers));
        }
        compare_min_isr(&config, &image);
        superuser::check_login_is_possible(&config, &image, &authenticator)?;
        let first_users = superuser::PendingUser::prepare(&config, &image, &seams.log_io).await?;
        let rollback = rollback::RollbackCheck::new(directories.all(), &image, config.node_id);
        let was_clean = directories.logs().iter().all(|one| one.log.was_clean());
        if !was_clean {
            let (cluster, image) = (cluster.clone(), Arc::clone(&image));
            // Where the node has registered first, the epoch is stale, and nothing comes of it.
            tasks.spawn(async move { cluster.fence_predecessor(&image).await });
        }
        let mut follow = handle.subscribe();
        let incarnation = rng_uuid(&mut rng);
        let opener = membership::opener(&cluster);
        let partitions = open_partitions(
            PartitionsConfig {
                node: Arc::clone(&config),
                directories: directories.logs().iter().map(|one| Arc::clone(&one.log)).collect(),
                clock: node_clock.for_timestamps(),
                blocking: seams.log_io.clone(),
                metrics: metrics::with_local_recorder(&seams.registry, replication::Metrics::new),
                incarnation,
                opener,
            },
            &seams.readiness,
            &image,
        )
        .await?;
        rollback.finish(incarnation, &seams.log_io).await?;
        if let Some(error) = partitions.failure() {
            return Err(LogError::clone(&error).into());
        }
        if let Some(transport) = cluster.transport() {
            partitions.set_streams_per_leader(transport.bulk_connections());
        }

        let dynamic = DynamicConfig::new(Arc::clone(&config), &image);
        let published = Published::new(image);
        let statuses = Arc::<Statuses>::default();
        if let Some(remote) = remote.clone() {
            let (node, published) = (Arc::clone(&config), published.clone());
            let parts =
                tiered_reads::Parts { node, published, remote, statuses: Arc::clone(&statuses) };
            let reader = metrics::with_local_recorder(&seams.registry, || parts.into_reader());
            partitions.set_tier_reader(reader);
        }
        let recently_fenced = RecentlyFenced::default();
        let routes = share_channel::Routes {
            node: Arc::clone(&config),
            published: published.clone(),
            partitions: Arc::clone(&partitions),
            quorum: handle.clone(),
            cluster: cluster.clone(),
        };
        let shares = metrics::with_local_recorder(&seams.registry, || {
            ShareChannel::start(node_clock.for_timestamps(), budgets.clone(), routes)
        });
        let groups =
            groups(&config, node_clock.for_timestamps(), budgets.clone(), shares.clone(), &mut rng);
        let leaders = Leaders {
            node: config.node_id,
            published: published.clone(),
            partitions: Arc::clone(&partitions),
            groups: groups.clone(),
            quorum: handle.clone(),
            cluster: cluster.clone(),
        };
        let transactions = metrics::with_local_recorder(&seams.registry, || {
            TxnChannel::start(&config, node_clock.for_timestamps(), budgets.clone(), leaders)
        });
        replicate::start(&cluster, &partitions, tasks);
        let publisher = metadata_publisher::Publisher {
            budget_limits,
            config: dynamic.clone(),
            published: published.clone(),
            recently_fenced: recently_fenced.clone(),
            partitions: Arc::clone(&partitions),
            groups: groups.clone(),
            transactions: transactions.clone(),
            shares: shares.clone(),
            quorum: handle.clone(),
        };
        let led_shards = publisher.start(&mut follow).await?;
        tasks.spawn(publisher.run(follow, led_shards));
        let store = remote.clone().map(|remote| {
            let keys = restorer::keys(&config).expect("the node has checked its config");
            (remote, keys.for_copies().to_vec())
        });
        let copies = (&cluster, store.clone());
        spawn_log_tasks(&partitions, copies, &dynamic, &published, &seams, &stop, tasks);
        if let Some((remote, keys)) = store {
            let writer = TierWriter {
                node: Arc::clone(&config),
                remote,
                partitions: Arc::clone(&partitions),
                published: published.clone(),
                quorum: handle.clone(),
                controllers: cluster.controllers(),
                clock: Arc::clone(&seams.clock),
                statuses: Arc::clone(&statuses),
                registry: seams.registry.clone(),
                seed: rng.random(),
                key: keys.first().cloned(),
            };
            tasks.spawn(writer.run(stop.clone()));
        }
        for directories::Directory { log, .. } in directories.all() {
            let has_logs = partitions.directories().iter().any(|one| Arc::ptr_eq(one, log));
            let monitor = || SpaceMonitor::new(log, has_logs, &seams.log_io, &dynamic, &published);
            tasks.spawn(metrics::with_local_recorder(&seams.registry, monitor).run(stop.clone()));
        }
        let audit_topic = AuditTopic::start(&config, &published, &partitions, &cluster);
        tasks.spawn(follow_listeners(audit.clone(), dynamic.clone(), published.clone()));
        volumes::spawn(
            &seams.directories,
            seams.metadata.as_ref(),
            &partitions,
            &seams.registry,
            tasks,
        );
        let lag = lag::GroupLag::new(
            dynamic.clone(),
            published.clone(),
            Arc::clone(&partitions),
            &cluster,
        );
        let refresh =
            Arc::clone(&lag).run(groups.clone(), shares.clone(), cluster.clone(), stop.clone());
        tasks.spawn(refresh);
        let collector = collector::Collector {
            published: published.clone(),
            partitions: Arc::clone(&partitions),
            quorum: handle.clone(),
            cluster: cluster.clone(),
            registry: seams.registry.clone(),
            lag,
            topics: Default::default(),
            planned_moves: planned,
            config: Arc::clone(&config),
        }
        .register();
        health::HealthSource {
            config: dynamic.clone(),
            published: published.clone(),
            readiness: seams.readiness.clone(),
            incarnation,
        }
        .register(&cluster, &partitions);

        // Before clients are sent here, and not while the logs are recovered.
        let (clock, registry) = (Arc::clone(&seams.clock), seams.registry.clone());
        let tls = TlsListeners::new(config.login_timeout(), clock, seams.log_io.clone(), registry);
        let listeners = Listeners::open(
            listeners,
            dynamic.clone(),
            published.clone(),
            seams.log_io.clone(),
            tls,
        );
        let listeners =
            listeners.await.map_err(|(name, source)| StartError::Listener { name, source })?;
        let endpoints = listeners.endpoints();
        let clean_epoch = directories.logs().iter().map(|one| one.log.clean_broker_epoch()).min();
        let registration = lifecycle::Registration {
            endpoints: endpoints.clone(),
            cluster: membership::reached_at(&cluster, &config),
            directories: directories::working(directories.logs()),
            incarnation,
            clean_epoch: clean_epoch.flatten().filter(|_| !partitions.has_lost_tail()),
            release: seams.release,
        };
        let watchdog = metrics::with_local_recorder(&seams.registry, || {
            Watchdog::new(&config, Arc::clone(&partitions), runtimes)
        });
        let lifecycle = lifecycle::Lifecycle {
            config: dynamic.clone(),
            published: published.clone(),
            partitions: Arc::clone(&partitions),
            quorum: handle.clone(),
            controllers: cluster.controllers(),
            runtimes: runtimes.clone(),
            stuck: watchdog.subscribe(),
        };
        runtimes.spawn(Workload::Control, tasks, watchdog.run());
        let failures = failure::FailureMonitor {
            config: dynamic.clone(),
            published: published.clone(),
            partitions: Arc::clone(&partitions),
        };
        let epoch = tokio::select! {
            epoch = lifecycle.register_at_startup(&registration, &seams.readiness) => epoch?,
            failure = failures.watch() => return Err(failure.into()),
        };
        tasks.spawn(assignments::run(
            config.node_id,
            Arc::clone(&partitions),
            handle.clone(),
            cluster.controllers(),
            stop.clone(),
        ));
        tasks.spawn(sizes::run(
            Arc::clone(&partitions),
            dynamic.clone(),
            published.clone(),
            cluster.controllers(),
            stop.clone(),
        ));
        tasks.spawn(lifecycle.clone().update_endpoints(registration.clone()));
        let heartbeat = lifecycle.clone().heartbeat(registration, epoch, stop);
        runtimes.spawn(Workload::Control, tasks, heartbeat);
        let reporter = LogReporter {
            node: config.node_id,
            partitions: Arc::clone(&partitions),
            controllers: cluster.controllers(),
        };
        // Partitions that wait only for this node have a leader before clients arrive.
        if let Some(index) = reporter.report().await {
            published.catch_up(&handle, index).await;
        }
        tasks.spawn(reporter.run());

        for user in first_users {
            user.create(published.clone(), cluster.controllers(), tasks).await;
        }
        seams.readiness.set(REGISTRATION, Ok(()));
        audit_writer.attach(audit_topic).await;

        let parts = ContextParts {
            node: config,
            clock: Arc::clone(&seams.clock),
            published: published.clone(),
            quorum: handle,
            controllers: cluster.controllers(),
            cluster: cluster.clone(),
            partitions,
            groups,
            seed: rng.random(),
        };
        let (control, commands) = ListenerControl::channel();
        let share_leader = api::share_leader(&parts, shares.clone(), &budgets);
        share_leader.register(&seams.registry);
        let node = NodeParts {
            listeners: control,
            transactions,
            shares: shares.clone(),
            share_leader,
            host: Host::new(seams.registry.clone(), &seams.directories, seams.metadata.clone()),
            tiering: remote.as_ref().map(|it| restorer::spawn(&parts, it, statuses, &seams, tasks)),
            log_level: seams.operator.log_level.clone(),
        };
        let (released, config, node) = (parts, dynamic.clone(), Some(node));
        let parts =
            api::Parts { released, config, recently_fenced, authenticator, audit, budgets, node };
        let context = metrics::with_local_recorder(&seams.registry, || Context::from_parts(parts));
        context.append_dead_letters_of(&shares);
        context.telemetry.register(&seams.registry);
        context.error_counts.register(&seams.registry);
        if let Some(tokens) = &context.tokens {
            tasks.spawn(token_expiry::run(
                tokens.expiry_check_interval,
                context.quorum.clone(),
                cluster.controllers(),
                Arc::clone(&seams.clock),
            ));
        }
        let api = Arc::new(Api::new(context.clone()));
        let changes = dynamic.subscribe();
        let limits = limits::limits(&dynamic, &published.image(), &seams.log_io).await;
        let server = Arc::new(metrics::with_local_recorder(&seams.registry, || {
            Server::new(api, limits, seams.log_io.clone())
        }));
        tasks.spawn(limits::follow(
            changes,
            dynamic,
            published,
            Arc::clone(&server),
            seams.log_io.clone(),
        ));
        let services = services::Services::new(&context, &server, &seams);
        let mut listening = JoinSet::new();
        listening.spawn(listeners.run(Arc::clone(&server), commands));
        seams.readiness.set(SERVING, Ok(()));
        let NodeSeams { readiness, .. } = seams;
        Ok(Self {
            context,
            audit_writer,
            lifecycle,
            failures,
            _collector: collector,
            cluster,
            quorum,
            server,
            services,
            tasks: mem::take(tasks),
            deciding: mem::take(deciding),
            listening,
            stopping,
            _home: Arc::clone(&directories.home().log),
            endpoints,
            remote,
            readiness,
        })
    }

    /// The addresses that the node advertises to clients.
    pub fn bootstrap_servers(&self) -> impl Iterator<Item = String> {
        let endpoints = self.endpoints.borrow().clone();
        endpoints.into_iter().map(|endpoint| host_port(&endpoint.host, endpoint.port))
    }

    /// The state that its request handlers share.
    #[must_use]
    pub const fn context(&self) -> &Context {
        &self.context
    }

    /// Its object store, if it has one.
    #[doc(hidden)]
    #[must_use]
    pub const fn remote(&self) -> Option<&Remote> {
        self.remote.as_ref()
    }

    /// Returns once the node has no log directory left that works, or the controller cannot be
    /// told of one that failed. It is of no use from then on.
    pub async fn failed(&self) -> NodeFailure {
        self.failures.watch().await
    }

    /// Ends in order: others lead what this node led, requests under way are answered, logs closed, so
    /// that the next start has nothing to recover.
    ///
    /// # Errors
    /// Where the quorum's store cannot be synced; nothing acknowledged depends on that.
    pub async fn stop(mut self) -> Result<(), StartError> {
        info!("stop");
        self.readiness.set(SERVING, Err(SHUTTING_DOWN.to_owned()));
        self.services.stop().await;
        // This node may have the audit topic's only replica, which is leaderless afterwards.
        self.audit_writer.flush().await;
        self.stopping.send_replace(true);
        self.lifecycle.controlled_shutdown().await;
        self.server.stop(DRAIN);
        let drained = async { while self.listening.join_next().await.is_some() {} };
        if time::timeout(DRAIN * 2, drained).await.is_err() {
            warn!("timed out waiting for connections to close");
        }
        self.services.close_connections().await;
        self.audit_writer.flush().await;
        self.context.groups.shut_down();
        if let Some(node) = self.context.node_parts() {
            node.transactions.runtime().shut_down();
            node.shares.runtime().shut_down();
        }
        // Logs may take a while to close.
        self.quorum.hand_over().await;
        self.tasks.shutdown().await;
        self.context.partitions.shut_down().await?;
        self.quorum.stop().await?;
        // Not before: whoever leads the quorum has to decide, and this node may do so again.
        self.deciding.shutdown().await;
        if let Some(transport) = self.cluster.transport() {
            transport.stop().await;
        }
        Ok(())
    }
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("endpoints", &*self.endpoints.borrow()).finish_non_exhaustive()
    }
}

fn rng_uuid(rng: &mut impl Rng) -> uuid::Uuid {
    let mut bytes = [0; 16];
    rng.fill_bytes(&mut bytes);
    random_uuid(bytes)
}

/// An id for a directory that was never used.
fn new_directory_id(rng: &mut impl Rng) -> DirectoryId {
    DirectoryId(rng_uuid(rng))
}
