//! The series of single partitions, which only detailed scrapes have.
//!
//! Each replica reports its log. One node reports a partition's state: its leader, or the active
//! controller if it has none. Nothing is kept between scrapes, so a series ends with its replica or
//! its leadership.

use ottla_core::{
    base::{NodeId, TopicPartition},
    config::MetricsConfig,
};
use ottla_metadata::MetadataImage;
use ottla_observability::{Labels, Render};
use ottla_replication::{Partition, Partitions};
use ottla_tiering::tier::Statuses;

/// The sources of one scrape.
pub(super) struct PartitionSeries<'a> {
    pub(super) node: NodeId,
    pub(super) is_controller: bool,
    pub(super) image: &'a MetadataImage,
    pub(super) partitions: &'a Partitions,
    pub(super) statuses: &'a Statuses,
}

impl PartitionSeries<'_> {
    pub(super) fn render(&self, limits: &MetricsConfig, render: &mut Render) {
        let (reported, limit) =
            (self.reported(), usize::try_from(limits.max_partitions).unwrap_or(0));
        for id in reported.iter().take(limit) {
            self.render_partition(*id, render);
        }
        render.gauge(
            "ottla_partitions_left_out",
            "Partitions without series on this node because they exceed ottla.metrics.max.partitions.",
            &[],
            reported.len().saturating_sub(limit) as f64,
        );
        if self.is_controller {
            self.render_topics(usize::try_from(limits.max_topics).unwrap_or(0), render);
        }
    }

    /// The partitions that this node reports. Those whose state no other node reports come first.
    fn reported(&self) -> Vec<TopicPartition> {
        let (mut first, mut followed) = (Vec::new(), Vec::new());
        if self.is_controller {
            for topic in self.image.topics() {
                let leaderless = topic.partitions.iter().filter(|(_, it)| it.leader.is_none());
                first.extend(
                    leaderless
                        .map(|(index, _)| TopicPartition { topic: topic.id, partition: *index }),
                );
            }
        }
        for id in self.image.partitions_of(self.node) {
            match self.image.partition(id).and_then(|state| state.leader) {
                Some(leader) if leader == self.node => first.push(id),
                None if self.is_controller => {}
                _ => followed.push(id),
            }
        }
        first.extend(followed);
        first
    }

    fn render_partition(&self, id: TopicPartition, render: &mut Render) {
        let Some(topic) = self.image.topic(id.topic) else { return };
        let Some(state) = topic.partition(id.partition) else { return };
        let index = id.partition.to_string();
        let labels = [("topic", &*topic.name), ("partition", index.as_str())];
        let mut gauges = Gauges { labels: Labels::new(labels.into_iter()), render };
        if state.leader.map_or(self.is_controller, |leader| leader == self.node) {
            gauges.add_state(state);
        }
        let Some(replica) = self.partitions.lookup(id).filter(|it| !it.storage().is_offline())
        else {
            return;
        };
        // The high watermark is read first, so that it never exceeds the log end offset.
        gauges.add_leadership(&replica);
        gauges.add_log(&replica);
        let tiered = self.statuses.get(id).filter(|status| !status.is_copy);
        if let Some(manifest) = tiered.and_then(|status| status.manifest) {
            let help = "Size of a tiered partition in the bucket.";
            gauges.add("ottla_partition_remote_bytes", help, manifest.bytes() as f64);
        }
    }

    fn render_topics(&self, limit: usize, render: &mut Render) {
        for topic in self.image.topics().take(limit) {
            render.gauge(
                "ottla_topic_partitions",
                "Partitions of the topic, reported by the controller.",
                &[("topic", &*topic.name)],
                topic.partitions.len() as f64,
            );
        }
        render.gauge(
            "ottla_topics_left_out",
            "Topics without a partition count because they exceed ottla.metrics.max.topics.",
            &[],
            self.image.topic_count().saturating_sub(limit) as f64,
        );
    }
}

/// Writes the gauges of one partition.
struct Gauges<'a> {
    labels: Labels,
    render: &'a mut Render,
}

impl Gauges<'_> {
    fn add(&mut self, name: &str, help: &str, value: impl Into<f64>) {
        self.render.gauge_with(name, help, &self.labels, value.into());
    }

    fn add_state(&mut self, state: &ottla_metadata::Partition) {
        let leader = state.leader.map_or(-1, |node| node.wire());
        self.add("ottla_partition_leader", "Node ID of the leader, or -1.", leader);
        self.add(
            "ottla_partition_leader_is_preferred",
            "Whether the first replica leads.",
            state.leader == state.preferred_replica(),
        );
        self.add("ottla_partition_replicas", "Assigned replicas.", state.replicas.len() as f64);
        self.add("ottla_partition_in_sync_replicas", "Size of the ISR.", state.isr.len() as f64);
        self.add(
            "ottla_partition_under_replicated",
            "Whether a replica is out of sync, excluding replicas being added.",
            state.is_under_replicated(),
        );
    }

    fn add_leadership(&mut self, replica: &Partition) {
        let Some(high_watermark) = replica.state().high_watermark() else { return };
        self.add(
            "ottla_partition_high_watermark",
            "The leader's high watermark.",
            high_watermark.0 as f64,
        );
        self.add(
            "ottla_partition_oldest_offset",
            "The leader's log start offset.",
            replica.log().log_start_offset().0 as f64,
        );
        self.add(
            "ottla_partition_last_stable_offset_lag_records",
            "Distance from the last stable offset to the high watermark.",
            replica.last_stable_offset_lag() as f64,
        );
        self.add(
            "ottla_partition_at_min_isr",
            "Whether exactly min.insync.replicas replicas are in sync.",
            replica.state().is_at_min_isr(),
        );
        self.add(
            "ottla_partition_under_min_isr",
            "Whether fewer than min.insync.replicas replicas are in sync.",
            replica.state().is_under_min_isr(),
        );
    }

    fn add_log(&mut self, replica: &Partition) {
        let log = replica.log();
        let (start, end) = (log.log_start_offset().0 as f64, log.log_end_offset().0 as f64);
        self.add("ottla_partition_log_start_offset", "The replica's log start offset.", start);
        self.add("ottla_partition_log_end_offset", "The replica's log end offset.", end);
        let (bytes, segments) = (log.segments().size_bytes() as f64, log.segments().count() as f64);
        self.add("ottla_partition_size_bytes", "Size of the replica's local segments.", bytes);
        self.add("ottla_partition_segments", "The replica's local segments.", segments);
    }
}
