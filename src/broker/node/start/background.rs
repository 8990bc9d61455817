//! The fourth phase: spawns the tasks that maintain the logs and collect metrics.

use std::sync::Arc;

use ottla_tasks::{
    audit::follow_listeners,
    audit_topic::AuditTopic,
    monitoring::{collector::Collector, lag::GroupLag, remote_store},
    storage::{
        cleaner, maintenance, moves, repair, replacement, resignations::Resignations,
        scrub::Scrubber, space::SpaceMonitor, tombstones::Tombstones, volumes,
    },
    storage_limits,
    tier_writer::TierWriter,
};
use ottla_tiering::{
    bucket::Remote,
    tier::{Key, Statuses},
};
use rand::RngExt;
use uuid::Uuid;

use super::{
    Handles, Startup,
    control::{ControlPlane, Security},
    coordinators::Coordinators,
};
use crate::{directories::Directory, health::HealthSource, restorer};

impl Startup {
    pub(super) fn spawn_storage_tasks(
        &mut self,
        handles: &Handles,
        control: &ControlPlane,
        statuses: &Arc<Statuses>,
    ) {
        let store = control.remote.clone().map(|remote| {
            let keys = restorer::keys(&self.config).expect("the node has checked its config");
            (remote, keys.for_copies().to_vec())
        });
        self.spawn_log_tasks(handles, store.clone(), statuses);
        let Self { config, seams, rng, stop, tasks, .. } = self;
        let Handles { cluster, quorum, partitions, published, dynamic } = handles;
        if let Some((remote, keys)) = store {
            let (replicas, registry) = (Arc::clone(partitions), seams.registry.clone());
            tasks.spawn(remote_store::run(remote.clone(), replicas, published.clone(), registry));
            let writer = TierWriter {
                node: Arc::clone(config),
                remote,
                partitions: Arc::clone(partitions),
                published: published.clone(),
                quorum: quorum.clone(),
                controllers: cluster.controllers.clone(),
                log_report_delay: Arc::clone(&cluster.log_report_delay),
                replica_calls: Arc::clone(&cluster.replica_calls),
                clock: Arc::clone(&seams.clock),
                statuses: Arc::clone(statuses),
                registry: seams.registry.clone(),
                seed: rng.random(),
                key: keys.first().expect("a store requires a key").clone(),
            };
            tasks.spawn(writer.run(stop.clone()));
        }
        for Directory { log, .. } in control.directories.all() {
            let has_logs = partitions.directories().iter().any(|one| Arc::ptr_eq(one, log));
            let monitor = || SpaceMonitor::new(log, has_logs, &seams.log_io, dynamic, published);
            tasks.spawn(metrics::with_local_recorder(&seams.registry, monitor).run(stop.clone()));
        }
    }

    /// Spawns the tasks that maintain the local logs: retention and checkpoints, compaction, repair,
    /// moves between log directories, and the replacement of replicas from a failed one.
    fn spawn_log_tasks(
        &mut self,
        handles: &Handles,
        remote: Option<(Remote, Vec<Key>)>,
        statuses: &Arc<Statuses>,
    ) {
        let Self { seams, stop, tasks, .. } = self;
        let Handles { cluster, partitions, published, dynamic: config, .. } = handles;
        let (partitions, clock) = (|| Arc::clone(partitions), || Arc::clone(&seams.clock));
        let checks = metrics::with_local_recorder(&seams.registry, maintenance::checks_counter);
        tasks.spawn(maintenance::run(partitions(), config.clone(), clock(), checks, stop.clone()));
        let scrubbers = || Scrubber::all(&partitions(), config, published, &seams.clock, stop);
        for scrubber in metrics::with_local_recorder(&seams.registry, scrubbers) {
            tasks.spawn(scrubber.run());
        }
        let node = config.node_id();
        let calls = Arc::clone(&cluster.replica_calls);
        let tombstones = Tombstones::new(node, calls, published.clone(), partitions());
        let repair = repair::Repair {
            node,
            partitions: partitions(),
            published: published.clone(),
            replica_calls: Arc::clone(&cluster.replica_calls),
            remote,
            statuses: Arc::clone(statuses),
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
            Arc::clone(&cluster.storage_usage),
            stop.clone(),
        ));
        let resignations = Resignations {
            partitions: partitions(),
            published: published.clone(),
            health: Arc::clone(&cluster.health),
        };
        tasks.spawn(resignations.run());
        tasks.spawn(moves::run(partitions(), config.clone(), stop.clone()));
        tasks.spawn(replacement::run(
            partitions(),
            config.clone(),
            published.clone(),
            stop.clone(),
        ));
    }

    pub(super) fn start_audit_topic(
        &mut self,
        handles: &Handles,
        security: &Security,
    ) -> AuditTopic {
        let Handles { cluster, partitions, published, dynamic, .. } = handles;
        let topic = AuditTopic::start(
            &self.config,
            published,
            partitions,
            Arc::clone(&cluster.audit),
            cluster.controllers.clone(),
        );
        self.tasks.spawn(follow_listeners(
            security.audit.clone(),
            dynamic.clone(),
            published.clone(),
        ));
        topic
    }

    pub(super) fn start_monitoring(
        &mut self,
        handles: &Handles,
        control: &ControlPlane,
        Coordinators { groups, shares, .. }: &Coordinators,
        statuses: &Arc<Statuses>,
        incarnation: Uuid,
    ) -> Arc<Collector> {
        let Self { config, seams, stop, tasks, .. } = self;
        let Handles { cluster, quorum, partitions, published, dynamic } = handles;
        volumes::spawn(
            &seams.directories,
            seams.metadata.as_ref(),
            partitions,
            &seams.registry,
            tasks,
        );
        let offsets = Arc::clone(&cluster.log_offsets);
        let lag =
            GroupLag::new(dynamic.clone(), published.clone(), Arc::clone(partitions), &offsets);
        tasks.spawn(Arc::clone(&lag).run(
            groups.clone(),
            shares.clone(),
            offsets,
            Arc::clone(&seams.clock),
            stop.clone(),
        ));
        let collector = Collector {
            published: published.clone(),
            partitions: Arc::clone(partitions),
            quorum: quorum.clone(),
            cluster: cluster.clone(),
            registry: seams.registry.clone(),
            lag,
            topics: Default::default(),
            planned_moves: Arc::clone(&control.planned_moves),
            config: Arc::clone(config),
            statuses: Arc::clone(statuses),
            incarnation,
        }
        .register();
        HealthSource {
            config: dynamic.clone(),
            published: published.clone(),
            readiness: seams.readiness.clone(),
            incarnation,
        }
        .register(&cluster.health, partitions);
        collector
    }
}
