//! Creates the [`NodeReport`] that `ottla doctor` requests through DescribeLogDirs.
//!
//! Most facts are read from the node's metrics, so the doctor and the alerts agree. One report is
//! created at a time, so requests cannot occupy more than one blocking thread.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use ottla_core::{
    config::{BudgetConfig, HTTP_LISTENER},
    protocol::node_report::{
        BudgetUsage, Certificate, CertificateRole, Health, NodeReport, Volume,
    },
    security::{Operation, Resource},
};
use ottla_limits::budget::Kind;
use ottla_log::Dir;
use ottla_metadata::ConfigResource;
use ottla_observability::Registry;
use serde::Serialize;
use tokio::{sync::Mutex, time::timeout};

use crate::pipeline::request::RequestContext;

/// How long a request waits for its report.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The JSON object of a report.
#[derive(Serialize)]
struct Fields {
    #[serde(flatten)]
    report: NodeReport,
    #[serde(flatten)]
    health: Health,
    slow_followers: Vec<SlowFollower>,
    has_stalled_disk: bool,
}

/// A series of `ottla_slow_follower_partitions`.
#[derive(Serialize)]
struct SlowFollower {
    node: i32,
    resource: String,
    partitions: u64,
}

impl SlowFollower {
    /// `labels` spans from the first label's value to the last one's, as in `2",resource="network`.
    fn from_series((labels, partitions): (&str, f64)) -> Option<Self> {
        let (node, resource) = labels.split_once(r#"",resource=""#)?;
        let (node, resource) = (node.parse().ok()?, resource.to_owned());
        Some(Self { node, resource, partitions: partitions as u64 })
    }
}

/// The sources of the facts about a node's host.
#[derive(Debug, Clone)]
pub struct Host {
    registry: Registry,
    /// Any log directory. They share the open file limit.
    logs: Option<Arc<dyn Dir>>,
    /// The metadata directory, if it is not also a log directory.
    metadata: Option<Arc<dyn Dir>>,
    in_progress: Arc<Mutex<()>>,
}

impl Host {
    pub fn new(registry: Registry, logs: &[Arc<dyn Dir>], metadata: Option<Arc<dyn Dir>>) -> Self {
        Self { registry, logs: logs.first().cloned(), metadata, in_progress: Arc::default() }
    }

    /// The fields of a report that describe the host. Blocks.
    fn inspect(&self, budgets: &BudgetConfig) -> (NodeReport, Health, Vec<SlowFollower>) {
        let metrics = self.registry.snapshot();
        let mut health = Health::default();
        let stalled = metrics.gauges("ottla_stalled").filter(|(_, value)| *value > 0.0);
        health.stalled = stalled.map(|(component, _)| component.to_owned()).collect();
        let budget = |kind: Kind| {
            let value = |metric: &str| {
                let found = metrics.gauges(metric).find(|(name, _)| *name == kind.name());
                found.map_or(0, |(_, value)| value as u64)
            };
            let mut usage = BudgetUsage::default();
            kind.name().clone_into(&mut usage.name);
            usage.used_bytes = value("ottla_budget_used_bytes");
            usage.limit_bytes = value("ottla_budget_limit_bytes");
            usage.rejected = value("ottla_budget_rejected_total");
            usage.next = budget_remedy(kind, &usage, kind.limit(budgets));
            usage
        };
        health.budgets = Kind::ALL.map(budget).into();
        let udp_buffer = |direction: &str| {
            let mut buffers = metrics.gauges("ottla_cluster_udp_buffer_bytes");
            buffers.find(|(label, _)| *label == direction).map(|(_, bytes)| bytes as u64)
        };
        let cluster = metrics.gauges("ottla_certificate_expiry_timestamp_seconds");
        let cluster = cluster.map(|(label, seconds)| match label {
            "ca" => (CertificateRole::ClusterCa, seconds),
            _ => (CertificateRole::Node, seconds),
        });
        let listeners = metrics.gauges("ottla_tls_certificate_expiry_timestamp_seconds");
        let listeners = listeners.map(|(label, seconds)| (listener_role(label), seconds));
        // A gauge is 0 until it is first set.
        let certificates = cluster.chain(listeners).filter(|(_, seconds)| *seconds > 0.0);
        let certificates = certificates
            .map(|(role, seconds)| Certificate { role, expires_ms: (seconds * 1e3) as i64 })
            .collect();
        let raised = |name: &str| metrics.gauges(name).filter(|(_, value)| *value > 0.0);
        health.rejected_certificates = raised("ottla_certificate_reload_rejected")
            .map(|_| CertificateRole::Node)
            .chain(raised("ottla_tls_reload_rejected").map(|(label, _)| listener_role(label)))
            .collect();
        let open_files = metrics.gauges("process_open_fds").next().map(|(_, count)| count as u64);
        let report = NodeReport {
            open_files_max: self.logs.as_ref().and_then(|dir| dir.open_files_max()),
            open_files,
            udp_receive_bytes: udp_buffer("receive"),
            udp_send_bytes: udp_buffer("send"),
            metadata_volume: self.metadata.as_deref().map(volume),
            certificates,
            ..NodeReport::default()
        };
        let slow_followers = metrics.gauges("ottla_slow_follower_partitions");
        let slow_followers = slow_followers.filter_map(SlowFollower::from_series).collect();
        (report, health, slow_followers)
    }
}

fn listener_role(name: &str) -> CertificateRole {
    match name {
        HTTP_LISTENER => CertificateRole::OperatorApi,
        _ => CertificateRole::Listener(name.to_owned()),
    }
}

/// Suggests a limit of which at most half is used.
fn budget_remedy(kind: Kind, usage: &BudgetUsage, configured_bytes: u64) -> String {
    // A coordinator has only a part of the configured limit in force.
    let scale = configured_bytes.div_ceil(usage.limit_bytes.max(1)).max(1);
    let bytes = configured_bytes.max(usage.used_bytes.saturating_mul(scale)).saturating_mul(2);
    format!(
        "{}, or, if the nodes have the memory, run 'ottla config set --brokers {}={}MiB'",
        kind.remedy(),
        kind.key(),
        bytes.div_ceil(1 << 20).max(1)
    )
}

fn budget_config(context: &RequestContext) -> BudgetConfig {
    let image = context.image();
    let own = image.config(&ConfigResource::broker(context.node_id()));
    let cluster_default = image.config(&ConfigResource::all_brokers());
    BudgetConfig::resolve(context.node.layers(&own, &cluster_default))
}

fn volume(dir: &dyn Dir) -> Volume {
    let bytes = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
    let (total_bytes, usable_bytes) =
        dir.space().map_or((-1, -1), |space| (bytes(space.total_bytes), bytes(space.usable_bytes)));
    Volume { path: dir.location(), total_bytes, usable_bytes }
}

/// The value of the tagged field: a report, or nothing if it could not be created in time.
pub(crate) async fn encoded(context: &RequestContext) -> Bytes {
    let fields = timeout(TIMEOUT, report(context)).await.ok().flatten();
    // Serializing plain structs cannot fail.
    fields.and_then(|fields| serde_json::to_vec(&fields).ok()).unwrap_or_default().into()
}

/// The body of `GET /metrics`. Returns `None` after a timeout.
pub(super) async fn metrics(context: &RequestContext) -> Option<String> {
    let host = context.host.clone();
    let rendered = async {
        let in_progress = Arc::clone(&host.in_progress).lock_owned().await;
        let render = move || {
            let _in_progress = in_progress;
            host.registry.render()
        };
        context.partitions.blocking().run(render).await.ok()
    };
    timeout(TIMEOUT, rendered).await.ok()?
}

async fn report(context: &RequestContext) -> Option<Fields> {
    let host = context.host.clone();
    // The job holds the lock, because it continues after a timeout.
    let in_progress = Arc::clone(&host.in_progress).lock_owned().await;
    let budgets = budget_config(context);
    let inspect = move || {
        let _in_progress = in_progress;
        host.inspect(&budgets)
    };
    let (of_host, mut health, slow_followers) =
        context.partitions.blocking().run(inspect).await.ok()?;
    let clock = context.cluster.clocks.clock();
    health.clock_problem = clock.and_then(|clock| clock.problem());
    let directories = context.partitions.working_directories();
    let full =
        directories.filter_map(|one| Some((one.location(), one.volume().shortage()?.to_string())));
    health.full_directories = full.collect();
    let image = context.image();
    if context.may(Operation::DescribeConfigs, Resource::CLUSTER) {
        let full = image.quotas().storage_limits().filter_map(|(name, limit)| {
            let used = context.partitions.tenant_bytes(name);
            (used >= limit).then(|| (name.to_owned(), used, limit))
        });
        health.full_tenants = full.collect();
    }
    let hidden = image
        .topics()
        .filter(|topic| !context.may(Operation::Describe, Resource::topic(&topic.name)));
    let unlisted = image.brokers().filter(|broker| broker.endpoint(context.listener()).is_none());
    let report = NodeReport {
        node: context.node_id().wire(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        has_quorum_leader: context.quorum.status().leader().is_some(),
        replicas: image.replica_count(context.node_id()) as u64,
        disk_hangs: context.partitions.disk_hangs(),
        nodes_without_listener: unlisted.map(|broker| broker.id.wire()).collect(),
        hidden_topics: hidden.count() as u64,
        // The host's time, because the node's clock hides an error that it can correct.
        wall_ms: clock.map_or_else(|| context.clock.wall_ms(), |clock| clock.read().wall_ms),
        ..of_host
    };
    let has_stalled_disk = context.partitions.has_stalled();
    Some(Fields { report, health, slow_followers, has_stalled_disk })
}
