//! Creates the report of [`ottla_cluster::tiering`] from memory, so it never waits for
//! the store.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use kafka_protocol::messages::TopicName;
use ottla_cluster::tiering::{
    ControllerState, DuePurge, Failure, HEALTH, LastingFailure, NodeState, PartitionReport,
    Problem, Remote, Report, Uploads,
};
use ottla_core::{
    base::Offset,
    config::RemoteConfig,
    security::{Operation, Resource},
};
use ottla_metadata::{ConfigResource, MetadataImage};
use ottla_replication::Partition;
use ottla_tiering::{
    backup::Progress,
    bucket,
    tier::{Archived, Failing, Status, Statuses},
};
use tokio::sync::watch;

use crate::pipeline::request::RequestContext;

/// The handles of a node that has an object store.
#[derive(Debug)]
pub struct Tiering {
    pub remote: bucket::Remote,
    pub statuses: Arc<Statuses>,
    pub backups: watch::Receiver<Progress>,
    /// The IDs of the keys with which this node decrypts copies.
    pub key_ids: Vec<u64>,
}

/// The response's field for the request's field `scope`. `asked` is `None` for all partitions.
pub(super) fn encoded(
    context: &RequestContext,
    scope: &[u8],
    asked: Option<&BTreeSet<(TopicName, i32)>>,
) -> Option<Bytes> {
    let (image, tiering) = (context.image(), context.tiering());
    if tiering.is_none() && image.nodes().all(|it| it.fenced || it.remote_location().is_none()) {
        return None;
    }
    let is_health = scope == HEALTH;
    let mut reporter = Reporter {
        context,
        image: &image,
        now_ms: context.clock.wall_ms(),
        is_health,
        // An error can name the store's endpoint, its directory or its claim.
        shows_errors: is_health && context.may(Operation::DescribeConfigs, Resource::CLUSTER),
        hidden: 0,
    };
    let mut report = Report::default();
    if let Some(tiering) = tiering {
        let replicas =
            super::log_dirs::replicas(&context.partitions, &image, asked.filter(|_| !is_health));
        report.partitions.extend(replicas.iter().filter_map(|it| reporter.partition(tiering, it)));
    }
    report.node = is_health.then(|| reporter.node(tiering));
    serde_json::to_vec(&report).ok().map(Bytes::from)
}

struct Reporter<'a> {
    context: &'a RequestContext,
    image: &'a MetadataImage,
    now_ms: i64,
    is_health: bool,
    shows_errors: bool,
    hidden: u64,
}

impl Reporter<'_> {
    /// Sizes need no right on the topic, as in the rest of the response. The doctor's facts do.
    fn shows(&mut self, topic: &str) -> bool {
        let shows =
            !self.is_health || self.context.may(Operation::Describe, Resource::topic(topic));
        self.hidden += u64::from(!shows);
        shows
    }

    fn error(&self, text: Option<String>) -> Option<String> {
        text.filter(|_| self.shows_errors)
    }

    fn partition(&mut self, tiering: &Tiering, replica: &Partition) -> Option<PartitionReport> {
        let leads = replica.state().leader_epoch().is_some();
        if self.is_health && !leads {
            return None;
        }
        let (id, image) = (replica.id(), self.image);
        let name = &image.topic(id.topic)?.name;
        let archived = tiering.statuses.topics.read().get(&id.topic).copied();
        // The writer learns of a new topic a moment after the clients.
        if (archived.is_none() && !image.is_tiered(name)) || !self.shows(name) {
            return None;
        }
        let (log, status) =
            (replica.log(), archived.filter(|_| leads).and_then(|_| tiering.statuses.get(id)));
        let local_start = log.local_start_offset();
        let mut remote = Remote {
            is_copy: archived.is_some_and(|it| it.is_copy),
            local_start_offset: leads.then_some(local_start.0),
            ..Remote::default()
        };
        // A partition that never had a record has uploaded none, and its leader reads no manifest.
        let is_unused = log.log_end_offset() == Offset::ZERO;
        if let Some(status) = status.as_ref().filter(|it| it.is_reconciled || is_unused) {
            let manifest = status.manifest.as_deref();
            remote.size_bytes = Some(manifest.map_or(0, |it| it.bytes()));
            // The status has the lag only as of the archiver's last decision.
            let from = status.saved_end.max(local_start);
            let has_more = from < log.log_end_offset();
            remote.upload_lag_bytes =
                Some(if has_more { log.segments().bytes_from(from).max(1) } else { 0 });
            remote.recovery_point_ms = status.recovery_point_ms(self.now_ms);
        }
        let uploads = archived.zip(status).filter(|_| self.is_health);
        let uploads = uploads.map(|(archived, status)| self.uploads(archived, status));
        Some(PartitionReport {
            topic: name.to_string(),
            partition: id.partition.0,
            remote,
            uploads,
        })
    }

    fn uploads(&self, archived: Archived, status: Status) -> Uploads {
        let failure = |Failing { operation, attempts, error }| Failure {
            operation: operation.to_owned(),
            attempts,
            error: self.error(Some(error)),
        };
        Uploads {
            is_disabled: !archived.uploads,
            interval_ms: archived.upload_interval_ms,
            has_backlog: status.lag_bytes > 0,
            unsaved_ms: self.now_ms.abs_diff(status.saved_until_ms(self.now_ms)),
            problem: status
                .problem
                .map(|it| Problem { kind: it.label().to_owned(), message: it.to_string() }),
            failures: status.failures.into_iter().map(failure).collect(),
        }
    }

    fn node(&mut self, tiering: Option<&Tiering>) -> NodeState {
        let mut stores = BTreeMap::<Option<&str>, Vec<i32>>::new();
        let image = self.image;
        for broker in image.nodes().filter(|it| !it.fenced) {
            stores.entry(broker.remote_location()).or_default().push(broker.id.wire());
        }
        let status = tiering.map(|it| it.remote.status());
        let failed = status
            .as_ref()
            .filter(|it| !matches!(it, bucket::Status::Ready | bucket::Status::Starting));
        let controller = self.context.quorum.status().is_leader().then(|| {
            // Without a store, it neither backs up nor purges. The doctor reports that as a mismatch.
            tiering.map(|it| self.controller(it)).unwrap_or_default()
        });
        let lasting = tiering.into_iter().flat_map(|it| it.remote.failures().lasting());
        let lasting = lasting.map(|it| LastingFailure {
            operation: it.operation.to_owned(),
            code: it.code,
            targets: it.targets,
            attempts: it.attempts,
            duration_ms: it.duration.as_millis() as u64,
            error: self.error(Some(it.error)),
        });
        let margins = self.context.partitions.directories().iter().filter_map(|directory| {
            let margin_ms = directory.outage_margin()?.as_secs().saturating_mul(1_000);
            Some((directory.location(), margin_ms))
        });
        NodeState {
            state: status.as_ref().map(|it| it.label().to_owned()),
            error: self.error(failed.map(ToString::to_string)),
            is_supported: true,
            nodes_without_store: stores.remove(&None).unwrap_or_default(),
            stores: stores.into_values().collect(),
            hidden: self.hidden,
            controller,
            lasting_failures: lasting.collect(),
            outage_margins_ms: margins.collect(),
        }
    }

    fn controller(&mut self, tiering: &Tiering) -> ControllerState {
        let (context, image) = (self.context, self.image);
        let own = image.config(&ConfigResource::broker(context.node_id()));
        let cluster_default = image.config(&ConfigResource::all_brokers());
        let config = RemoteConfig::resolve(context.node.layers(&own, &cluster_default));
        let mut purges = Vec::new();
        for (purge, deletion) in image.remote_purges() {
            let due_ms = deletion.since_ms.map(|it| it.saturating_add(config.delete_delay_ms));
            if let Some(due_ms) = due_ms.filter(|it| *it <= self.now_ms || deletion.is_purging)
                && self.shows(&deletion.name)
            {
                purges.push(DuePurge {
                    topic: deletion.name.to_string(),
                    directory: purge.directory(),
                    overdue_ms: self.now_ms.saturating_sub(due_ms).max(0).unsigned_abs(),
                });
            }
        }
        let Progress { pending_since, error } = tiering.backups.borrow().clone();
        let purge_error = tiering.statuses.purge_error.read().clone();
        ControllerState {
            backup_lag_ms: pending_since.map_or(0, |it| it.elapsed().as_millis() as u64),
            backup_interval_ms: config.backup_interval_ms.unsigned_abs(),
            backup_error: self.error(error),
            purges,
            is_purge_failing: purge_error.is_some(),
            purge_error: self.error(purge_error),
        }
    }
}
