//! The fifth phase: binds the listeners, and registers the node as a broker.

use std::sync::Arc;

use ottla_access::net::Listener;
use ottla_core::base::Workload;
use ottla_tasks::{
    assignments,
    lifecycle::{Endpoint, Lifecycle, Registration},
    listeners::Listeners,
    log_reports::LogReporter,
    sizes,
    storage::failure::FailureMonitor,
    tls::TlsListeners,
    watchdog::Watchdog,
};
use tokio::sync::watch;
use uuid::Uuid;

use super::{Handles, Startup};
use crate::{
    StartError,
    directories::{self, Directories},
    membership,
};

impl Startup {
    pub(super) async fn bind<L: Listener>(
        &self,
        handles: &Handles,
        listeners: Vec<(String, L)>,
    ) -> Result<Listeners<L>, StartError> {
        let Self { config, seams, .. } = self;
        let (clock, registry) = (Arc::clone(&seams.clock), seams.registry.clone());
        let tls = TlsListeners::new(
            seams.tls_files.clone(),
            config.login_timeout(),
            clock,
            seams.log_io.clone(),
            registry,
        );
        let (dynamic, published) = (handles.dynamic.clone(), handles.published.clone());
        let listeners = Listeners::open(listeners, dynamic, published, seams.log_io.clone(), tls);
        listeners.await.map_err(|(name, source)| StartError::Listener { name, source })
    }

    /// Returns once the broker is unfenced. Its heartbeats and reports continue in the background.
    pub(super) async fn register(
        &mut self,
        handles: &Handles,
        directories: &Directories,
        endpoints: watch::Receiver<Vec<Endpoint>>,
        incarnation: Uuid,
    ) -> Result<(Lifecycle, FailureMonitor), StartError> {
        let Self { config, seams, runtimes, stop, tasks, .. } = self;
        let Handles { cluster, quorum, partitions, published, dynamic } = handles;
        let clean_epoch = directories.logs().iter().map(|one| one.log.clean_broker_epoch()).min();
        let has_exit_watch = cluster.exit_watch.start(published, tasks).await;
        let registration = Registration {
            endpoints,
            cluster: membership::reached_at(&cluster.local, config),
            directories: directories::working(directories.logs()),
            incarnation,
            has_exit_watch,
            clean_epoch: clean_epoch.flatten().filter(|_| !partitions.has_lost_tail()),
            release: seams.release,
        };
        let watchdog = metrics::with_local_recorder(&seams.registry, || {
            Watchdog::new(config, Arc::clone(partitions), runtimes)
        });
        let lifecycle = Lifecycle {
            config: dynamic.clone(),
            published: published.clone(),
            partitions: Arc::clone(partitions),
            quorum: quorum.clone(),
            controllers: cluster.controllers.clone(),
            runtimes: runtimes.clone(),
            stuck: watchdog.subscribe(),
            fenced_at: watch::Sender::new(0),
        };
        runtimes.spawn(Workload::Control, tasks, watchdog.run());
        let failures = FailureMonitor {
            config: dynamic.clone(),
            published: published.clone(),
            partitions: Arc::clone(partitions),
        };
        let epoch = tokio::select! {
            epoch = lifecycle.register_at_startup(&registration, &seams.readiness) => epoch?,
            failure = failures.watch() => return Err(failure.into()),
        };
        let (node, partitions) = (config.node_id, || Arc::clone(partitions));
        let controllers = || cluster.controllers.clone();
        tasks.spawn(assignments::run(
            node,
            partitions(),
            quorum.clone(),
            controllers(),
            stop.clone(),
        ));
        tasks.spawn(sizes::run(
            partitions(),
            dynamic.clone(),
            published.clone(),
            controllers(),
            stop.clone(),
        ));
        tasks.spawn(lifecycle.clone().amend_registration(registration.clone()));
        let heartbeat = lifecycle.clone().heartbeat(registration, epoch, stop.clone());
        runtimes.spawn(Workload::Control, tasks, heartbeat);
        let reporter = LogReporter {
            node,
            partitions: partitions(),
            controllers: controllers(),
            delay: Arc::clone(&cluster.log_report_delay),
        };
        // Partitions that wait only for this node have a leader before clients arrive.
        if let Some(index) = reporter.report().await {
            published.catch_up(quorum, index).await;
        }
        tasks.spawn(reporter.run());
        Ok((lifecycle, failures))
    }
}
