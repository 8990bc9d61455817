//! Metrics that are computed on demand, for `/metrics` and for the cluster summary.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use ottla_cluster::{
    Cluster, LagFigures, MovesSummary, NodeFigures, view::Published, zones::Zones,
};
use ottla_controller::LeaderImbalance;
use ottla_core::{
    base::NodeId,
    config::{MetricsConfig, NodeConfig, TransactionConfig},
};
use ottla_metadata::{ConfigResource, MetadataImage};
use ottla_observability::{Registry, Render};
use ottla_quorum::Handle;
use ottla_replication::{Lag, Partition, Partitions};
use ottla_tiering::tier::Statuses;
use ottla_transport::Transport;
use parking_lot::Mutex;
use tokio::time::Instant;
use uuid::Uuid;

use super::{
    lag::GroupLag, membership, partition_metrics::PartitionSeries, slow_followers,
    topic_metrics::TopicSeries, zone_traffic,
};

/// How long after `transaction.max.timeout.ms` an open transaction counts as late, as in Kafka.
const LATE_TRANSACTION_PADDING_MS: i64 = 300_000;

/// Reads the state of the node when its metrics are requested.
pub struct Collector {
    pub published: Published,
    pub partitions: Arc<Partitions>,
    pub quorum: Handle,
    pub cluster: Arc<Cluster>,
    pub registry: Registry,
    pub lag: Arc<GroupLag>,
    pub topics: Mutex<TopicSeries>,
    pub planned_moves: Arc<AtomicU64>,
    pub config: Arc<NodeConfig>,
    pub statuses: Arc<Statuses>,
    pub incarnation: Uuid,
}

impl Collector {
    /// Connects the collector to the registry and the cluster plane. Both hold it weakly, because it
    /// holds them: the metrics are reported until the caller drops the returned reference.
    pub fn register(self) -> Arc<Self> {
        let collector = Arc::new(self);
        let weak = Arc::downgrade(&collector);
        collector.cluster.metrics.serve(Box::new(move || Some(weak.upgrade()?.summary())));
        let weak = Arc::downgrade(&collector);
        collector.registry.on_render(Box::new(move |render| {
            if let Some(collector) = weak.upgrade() {
                collector.render(render);
            }
        }));
        collector
    }

    /// Renders the metrics of logs, partitions, groups and the quorum, and on the active controller
    /// those of the cluster.
    fn render(&self, render: &mut Render) {
        self.replicas(render);
        self.directories(render);
        self.quorum(render);
        let is_controller = self.quorum.status().is_leader();
        if is_controller {
            self.controller(render);
            self.zone_risks(render);
        }
        let image = self.published.image();
        if !self.config.is_controller_only() {
            membership::render_broker_state(&image, self.config.node_id, self.incarnation, render);
        }
        let topics = image.topic_count() as f64;
        render.gauge("ottla_topics", "Number of topics in the cluster.", &[], topics);
        let partitions = image.partition_count() as f64;
        render.gauge("ottla_partitions", "Number of partitions in the cluster.", &[], partitions);
        let help = "Estimated memory of the controller's responses that are kept for retries.";
        let bytes = image.decided_request_bytes() as f64;
        render.gauge("ottla_metadata_response_cache_bytes", help, &[], bytes);
        self.lag.render(&image, render);
        self.topics(render);
        zone_traffic::render(self.partitions.zone_traffic(), &image, self.config.node_id, render);
        if render.is_detailed() {
            let series = PartitionSeries {
                node: self.config.node_id,
                is_controller,
                image: &image,
                partitions: &self.partitions,
                statuses: &self.statuses,
            };
            series.render(&limits(&self.config, &image), render);
        }
    }

    fn topics(&self, render: &mut Render) {
        // Locked first, so that concurrent scrapes apply their samples in order.
        let mut series = self.topics.lock();
        let image = self.published.image();
        let limit = usize::try_from(limits(&self.config, &image).max_topics).unwrap_or(0);
        series.render(self.partitions.topic_samples(&image), limit, Instant::now(), render);
    }

    /// This node's part of the cluster summary.
    fn summary(&self) -> NodeFigures {
        let mut replicas = self.partitions.all();
        let held = replicas.len() + self.partitions.offline_count();
        replicas.retain(|replica| !replica.storage().is_offline());
        let leaders = replicas.iter().filter(|replica| replica.state().leader_epoch().is_some());
        let below = replicas.iter().filter(|replica| replica.state().is_under_min_isr());
        let follower = |(node, lag): (NodeId, Lag)| {
            let Lag { records, bytes, time_ms } = lag;
            LagFigures { node: node.0, records, bytes, time_ms }
        };
        let transport = self.cluster.local.transport();
        let traffic = transport.map(Transport::traffic).unwrap_or_default();
        let cpu_seconds = transport.map_or(0.0, Transport::cpu_seconds);
        let is_controller = self.quorum.status().is_leader();
        NodeFigures {
            replicas: replicas.len() as u64,
            offline_replicas: (held - replicas.len()) as u64,
            leaders: leaders.count() as u64,
            bytes: replicas.iter().map(|replica| replica.log().segments().size_bytes()).sum(),
            under_min_isr: below.count() as u64,
            isr_shrinks: self.registry.counter_total("ottla_isr_shrinks_total"),
            isr_expands: self.registry.counter_total("ottla_isr_expands_total"),
            sent_bytes: traffic.values().map(|with| with.sent_bytes).sum(),
            received_bytes: traffic.values().map(|with| with.received_bytes).sum(),
            cluster_cpu_ms: (cpu_seconds * 1e3) as u64,
            planned_moves: is_controller.then(|| self.planned_moves.load(Ordering::Relaxed)),
            followers: behind(&replicas).into_iter().map(follower).collect(),
        }
    }

    fn replicas(&self, render: &mut Render) {
        let mut replicas = self.partitions.all();
        let held = replicas.len() + self.partitions.offline_count();
        replicas.retain(|replica| !replica.storage().is_offline());
        let leaders =
            replicas.iter().filter(|replica| replica.state().leader_epoch().is_some()).count();
        let below = replicas.iter().filter(|replica| replica.state().is_under_min_isr()).count();
        render.gauge(
            "ottla_replicas",
            "Replicas of this node that are online.",
            &[],
            replicas.len() as f64,
        );
        render.gauge(
            "ottla_offline_replicas",
            "Replicas of this node whose log directory has failed.",
            &[],
            (held - replicas.len()) as f64,
        );
        render.gauge("ottla_leaders", "Partitions that this node leads.", &[], leaders as f64);
        render.gauge(
            "ottla_under_min_isr_partitions",
            "Partitions led by this node that are below min.insync.replicas and reject acks=all \
             writes.",
            &[],
            below as f64,
        );
        render.gauge(
            "ottla_at_min_isr_partitions",
            "Partitions led by this node that have exactly min.insync.replicas in sync.",
            &[],
            replicas.iter().filter(|replica| replica.state().is_at_min_isr()).count() as f64,
        );
        self.followers(&replicas, render);
        slow_followers::render(&replicas, self.cluster.local.transport(), render);
        self.transactions(&replicas, render);
        damage(&replicas, render);
    }

    fn directories(&self, render: &mut Render) {
        for directory in self.partitions.directories() {
            let location = directory.location();
            let labels = [("directory", location.as_str())];
            let offline = f64::from(u8::from(directory.failure().is_some()));
            render.gauge(
                "ottla_log_directory_offline",
                "Whether the log directory is offline.",
                &labels,
                offline,
            );
            let logs = directory.logs();
            render.gauge("ottla_logs", "Logs in the directory.", &labels, logs.len() as f64);
            let bytes: u64 = logs.iter().map(|log| log.segments().size_bytes()).sum();
            render.gauge("ottla_log_size_bytes", "Size of all segments.", &labels, bytes as f64);
            let strays = directory.ownership().strays();
            let help = "Logs that were set aside, and that only an operator removes.";
            render.gauge("ottla_stray_logs", help, &labels, strays.logs as f64);
            let help = "Size of the logs that were set aside.";
            render.gauge("ottla_stray_log_bytes", help, &labels, strays.bytes as f64);
            let handles = directory.open_handles() as f64;
            render.gauge("ottla_log_open_files", "Open log files.", &labels, handles);
            let (help, bytes) =
                ("Memory of the write buffers.", directory.buffering().used_bytes());
            render.gauge("ottla_log_write_buffer_bytes", help, &labels, bytes as f64);
            render.gauge(
                "ottla_log_quarantined_bytes",
                "Size of the damaged files that are kept in the directory's quarantine.",
                &labels,
                directory.quarantined_bytes() as f64,
            );
            render.counter(
                "ottla_log_rebuilt_files_total",
                "Damaged or missing files, such as indexes, that were rebuilt without a peer.",
                &labels,
                directory.rebuilt_files() as f64,
            );
        }
    }

    /// Open transactions that block `read_committed` consumers in the partitions led here.
    fn transactions(&self, replicas: &[Arc<Partition>], render: &mut Render) {
        let config = TransactionConfig::resolve(self.config.layers(&(), &()));
        let timeout_ms = i64::from(config.max_timeout_ms) + LATE_TRANSACTION_PADDING_MS;
        let led = || replicas.iter().filter(|replica| replica.state().leader_epoch().is_some());
        render.gauge(
            "ottla_partitions_with_late_transactions",
            "Partitions led by this node with an open transaction that has had no write for \
             transaction.max.timeout.ms plus five minutes.",
            &[],
            led().filter(|replica| replica.storage().has_late_transaction(timeout_ms)).count()
                as f64,
        );
        render.gauge(
            "ottla_last_stable_offset_lag_records",
            "Largest distance from the last stable offset to the high watermark among the \
             partitions led by this node.",
            &[],
            led().map(|replica| replica.last_stable_offset_lag()).max().unwrap_or(0) as f64,
        );
    }

    /// The lag of this node's followers, and its own lag as a follower.
    fn followers(&self, replicas: &[Arc<Partition>], render: &mut Render) {
        let image = self.published.image();
        let led = replicas.iter().filter(|replica| replica.state().leader_epoch().is_some());
        let led: Vec<_> = led.filter_map(|replica| image.partition(replica.id())).collect();
        render.gauge(
            "ottla_under_replicated_partitions",
            "Partitions led by this node with an out-of-sync replica, excluding replicas being \
             added.",
            &[],
            led.iter().filter(|partition| partition.is_under_replicated()).count() as f64,
        );
        render.gauge(
            "ottla_reassigning_partitions",
            "Partitions led by this node that are being reassigned.",
            &[],
            led.iter().filter(|partition| partition.is_reassigning()).count() as f64,
        );
        render.gauge(
            "ottla_follower_max_lag_records",
            "Largest distance from a follower on this node to its leader's high watermark.",
            &[],
            replicas.iter().filter_map(|it| it.state().follower_lag_records()).max().unwrap_or(0)
                as f64,
        );
        for (node, lag) in behind(replicas) {
            let node = node.to_string();
            let labels = [("follower", &*node)];
            render.gauge(
                "ottla_replica_lag_records",
                "Records not yet acknowledged by a follower, across all partitions led by this \
                 node.",
                &labels,
                lag.records as f64,
            );
            render.gauge(
                "ottla_replica_lag_bytes",
                "Approximate bytes not yet acknowledged by a follower.",
                &labels,
                lag.bytes as f64,
            );
            render.gauge(
                "ottla_replica_lag_seconds",
                "Longest time since a follower was last caught up.",
                &labels,
                lag.time_ms as f64 / 1e3,
            );
        }
    }

    /// Metrics that only the active controller reports: brokers, leaderless partitions and moves.
    fn controller(&self, render: &mut Render) {
        let image = self.published.image();
        membership::render_brokers(&image, render);
        let moves = MovesSummary::of(&image);
        let leaderless = image
            .topics()
            .flat_map(|topic| topic.partitions.values())
            .filter(|partition| partition.leader.is_none())
            .count();
        render.gauge(
            "ottla_leaderless_partitions",
            "Leaderless partitions, reported by the controller.",
            &[],
            leaderless as f64,
        );
        self.leader_imbalance(&image, leaderless, render);
        let mut show = |state, count| {
            render.gauge(
            "ottla_moves",
            "Partition reassignments, reported by the controller: running, waiting for an offline \
             broker or directory, or planned by the balancer.",
            &[("state", state)],
            count,
        );
        };
        show("running", moves.running as f64);
        show("waiting", moves.waiting as f64);
        show("planned", self.planned_moves.load(Ordering::Relaxed) as f64);
        render.gauge(
            "ottla_balancer_moves",
            "Running and waiting reassignments that the balancer started.",
            &[],
            moves.by_balancer as f64,
        );
    }

    fn leader_imbalance(&self, image: &MetadataImage, leaderless: usize, render: &mut Render) {
        let own = image.config(&ConfigResource::broker(self.config.node_id));
        let cluster_default = image.config(&ConfigResource::all_brokers());
        let imbalance = LeaderImbalance::of(image, self.config.layers(&own, &cluster_default));
        render.gauge(
            "ottla_leaders_not_preferred",
            "Partitions with a leader other than the preferred one, reported by the controller.",
            &[],
            imbalance.not_preferred as f64,
        );
        render.gauge("ottla_imbalanced_partitions", "Partitions that are leaderless or off their preferred leader, reported by the controller.", &[], (imbalance.not_preferred + leaderless) as f64);
        render.gauge(
            "ottla_leaders_outside_zones",
            "Unpinned partitions led from outside ottla.leader.zones, reported by the controller.",
            &[],
            imbalance.outside_zones as f64,
        );
        render.gauge(
            "ottla_unknown_leader_zones",
            "Zones that a topic prefers but that have no broker, reported by the controller.",
            &[],
            imbalance.unknown_zones as f64,
        );
    }

    /// What the loss of each zone would cost. A cluster in one zone has no such series.
    fn zone_risks(&self, render: &mut Render) {
        let Some(zones) = self.cluster.zones.read().filter(Zones::is_spread) else { return };
        for zone in &zones.racks {
            let labels = [("rack", zone.rack.as_deref().unwrap_or_default())];
            render.gauge(
                "ottla_zone_quorum_at_risk",
                "Whether the loss of the rack would cost the metadata quorum its majority, \
                 reported by the controller.",
                &labels,
                f64::from(u8::from(zone.quorum_at_risk)),
            );
            render.gauge(
                "ottla_zone_partitions_at_risk",
                "Partitions that the loss of the rack would leave below min.insync.replicas, \
                 reported by the controller.",
                &labels,
                zone.partitions_at_risk as f64,
            );
        }
    }

    fn quorum(&self, render: &mut Render) {
        let status = self.quorum.status();
        let leads = f64::from(u8::from(status.is_leader()));
        render.gauge("ottla_raft_is_leader", "Whether this node is the controller.", &[], leads);
        render.gauge(
            "ottla_raft_term",
            "Current Raft term of the metadata quorum.",
            &[],
            status.raft.term as f64,
        );
        render.gauge(
            "ottla_raft_commit_index",
            "Index of the last committed Raft entry.",
            &[],
            status.raft.commit as f64,
        );
        membership::render_quorum_role(&self.quorum, render);
        let last = status.raft.last_index as f64;
        render.gauge("ottla_raft_last_index", "Index of the last Raft entry.", &[], last);
        let applied = self.quorum.applied_index() as f64;
        render.gauge(
            "ottla_raft_applied_index",
            "Index of the last Raft entry applied to the metadata image.",
            &[],
            applied,
        );
        let published = self.published.image().applied_index() as f64;
        render.gauge(
            "ottla_published_index",
            "Index of the last Raft entry visible to clients.",
            &[],
            published,
        );
        render.counter(
            "ottla_silent_brokers_fenced_total",
            "Brokers that this node, as the controller, declared failed because they were \
         unresponsive.",
            &[],
            self.cluster.fencer.fenced_count() as f64,
        );
        let start = status.log_start_index as f64;
        render.gauge(
            "ottla_raft_log_start_index",
            "Index of the first retained Raft entry.",
            &[],
            start,
        );
    }
}

/// The current limits on the number of series.
pub(crate) fn limits(node: &NodeConfig, image: &MetadataImage) -> MetricsConfig {
    let broker = image.config_map(&ConfigResource::broker(node.node_id));
    let cluster_default = image.config_map(&ConfigResource::all_brokers());
    MetricsConfig::resolve(node.layers(&broker, &cluster_default))
}

/// The replicas that lack records, or have committed records that their leader lacks.
fn damage(replicas: &[Arc<Partition>], render: &mut Render) {
    let mut count = |name, help, is_counted: fn(&Partition) -> bool| {
        let count = replicas.iter().filter(|replica| is_counted(replica)).count();
        render.gauge(name, help, &[], count as f64);
    };
    count("ottla_damaged_replicas", "Replicas of this node with a damaged range.", |replica| {
        replica.log().segments().is_damaged()
    });
    count(
        "ottla_lost_tail_replicas",
        "Replicas of this node that lost the end of their log and are not in sync again.",
        |replica| replica.log().lost_tail().is_some(),
    );
    count(
        "ottla_conflicting_replicas",
        "Followers on this node that stopped because their leader lacks committed records.",
        |replica| replica.state().conflict().is_some(),
    );
}

/// Adds the figures of the connections to other nodes.
pub fn transport(transport: &Transport, render: &mut Render) {
    render.counter(
        "ottla_cluster_cpu_seconds_total",
        "Approximate CPU time spent on inter-node connections (encryption, packets, timers), \
         excluding payload processing.",
        &[],
        transport.cpu_seconds(),
    );
    for figure in transport.figures() {
        let labels = figure.labels.each_ref().map(|(name, value)| (*name, value.as_str()));
        if figure.is_counter {
            render.counter(figure.name, figure.help, &labels, figure.value);
        } else {
            render.gauge(figure.name, figure.help, &labels, figure.value);
        }
    }
}

/// How far each follower of what is led here is, over all partitions.
fn behind(replicas: &[Arc<Partition>]) -> BTreeMap<NodeId, Lag> {
    let mut lags: BTreeMap<NodeId, Lag> = BTreeMap::new();
    for (node, lag) in replicas.iter().flat_map(|replica| replica.lags()) {
        let total = lags.entry(node).or_default();
        total.records += lag.records;
        total.bytes += lag.bytes;
        total.time_ms = total.time_ms.max(lag.time_ms);
    }
    lags
}
