//! The metrics of delivery, per group, topic and partition.
//!
//! Share partitions get their own series in the order in which scrapes find them, within
//! `ottla.metrics.max.group.lag.series`. The others are added up under [`OTHER`]. No counter falls.

use std::{collections::BTreeMap, sync::Arc};

use ottla_coordinators::share::{
    ShareKey,
    partition::{Counts, Event},
};
use ottla_core::{config::MetricsConfig, service::ShareSample};
use ottla_metadata::ConfigResource;
use ottla_observability::{OTHER, Registry, Render};

use super::ShareLeader;

/// A longer group id gets no series of its own.
const GROUP_ID_MAX_BYTES: usize = 512;
const COUNTERS: [(Event, &str, &str); 6] = [
    (
        Event::Acquired,
        "ottla_share_acquired_records_total",
        "Records delivered to a share group, including redeliveries.",
    ),
    (
        Event::Redelivered,
        "ottla_share_redelivered_records_total",
        "Deliveries after a record's first.",
    ),
    (
        Event::LockExpired,
        "ottla_share_lock_expired_records_total",
        "Deliveries whose lock expired.",
    ),
    (
        Event::Exhausted,
        "ottla_share_exhausted_records_total",
        "Records that reached the delivery count limit.",
    ),
    (
        Event::DeadLettered,
        "ottla_share_dead_letter_records_total",
        "Records whose dead letters are committed.",
    ),
    (
        Event::Deleted,
        "ottla_share_deleted_records_total",
        "Offsets that were deleted from the log before the group finished them.",
    ),
];
const ACKNOWLEDGEMENTS: [(Event, &str); 4] = [
    (Event::Accepted, "accept"),
    (Event::Released, "release"),
    (Event::Rejected, "reject"),
    (Event::Renewed, "renew"),
];
/// The series of one share partition, with its two gauges.
const SERIES: usize = COUNTERS.len() + ACKNOWLEDGEMENTS.len() + 2;

#[derive(Debug, Default)]
struct Values {
    counts: Counts,
    in_flight: i64,
    dead_letters: i64,
    /// Whether this scrape has found a queue for it.
    is_live: bool,
}

impl Values {
    /// Also resets the gauges for the next scrape.
    fn render(&mut self, [group, topic, partition]: [&str; 3], render: &mut Render) {
        let labels = [("group", group), ("topic", topic), ("partition", partition)];
        for (event, name, help) in COUNTERS {
            render.counter(name, help, &labels, self.counts.of(event) as f64);
        }
        for (event, kind) in ACKNOWLEDGEMENTS {
            render.counter(
                "ottla_share_acknowledged_records_total",
                "Records that members acknowledged, by type.",
                &[labels[0], labels[1], labels[2], ("type", kind)],
                self.counts.of(event) as f64,
            );
        }
        render.gauge(
            "ottla_share_records_in_flight",
            "Records that members of a share group hold.",
            &labels,
            std::mem::take(&mut self.in_flight) as f64,
        );
        render.gauge(
            "ottla_share_pending_dead_letters",
            "Records that wait to be written to the group's dead-letter topic.",
            &labels,
            std::mem::take(&mut self.dead_letters) as f64,
        );
    }
}

/// The state between two scrapes.
#[derive(Debug, Default)]
pub(super) struct Series {
    named: BTreeMap<ShareKey, (Arc<str>, Values)>,
    other: Option<Values>,
}

impl Series {
    pub(super) fn add(&mut self, key: &ShareKey, counts: Counts) {
        if counts != Counts::default() {
            self.values(key).counts.merge(counts);
        }
    }

    fn values(&mut self, key: &ShareKey) -> &mut Values {
        match self.named.get_mut(key) {
            Some((_, values)) => values,
            None => self.other.get_or_insert_default(),
        }
    }
}

impl ShareLeader {
    /// Adds the metrics to `registry`.
    pub fn register(self: &Arc<Self>, registry: &Registry) {
        let leader = Arc::downgrade(self);
        registry.on_render(Box::new(move |render| {
            leader.upgrade().inspect(|leader| leader.render(render));
        }));
    }

    /// The group's loaded partitions, for the console. Unlike a scrape, it has no limit on series.
    pub fn samples(&self, group: &str) -> Vec<ShareSample> {
        let queues = self.shared.queues.lock().get(group).cloned().unwrap_or_default();
        let samples = queues.values().filter_map(|queue| {
            let inner = queue.inner.lock();
            let is_open = inner.closed.is_none() && queue.serves(&queue.replica);
            let core = inner.core.as_ref().filter(|_| is_open)?;
            let mut sample = ShareSample::default();
            sample.topic = Arc::clone(queue.replica.topic());
            sample.partition = queue.key.partition.0;
            sample.in_flight = core.in_flight().unsigned_abs();
            sample.redeliveries = core.redeliveries();
            sample.pending_dead_letters = core.pending_dead_letters().unsigned_abs();
            sample.is_stuck = inner.has_dead_letter_failure && sample.pending_dead_letters > 0;
            drop(inner);
            Some(sample)
        });
        samples.collect()
    }

    fn render(&self, render: &mut Render) {
        let sessions = self.sessions.lock().len();
        render.gauge("ottla_share_sessions", "Open share sessions.", &[], sessions as f64);
        let queues: Vec<_> =
            self.shared.queues.lock().values().flat_map(BTreeMap::values).cloned().collect();
        let help = "Pairs of a share group and a partition that this node delivers.";
        render.gauge("ottla_share_partitions", help, &[], queues.len() as f64);

        let (limit, series) = (self.named_max(), &mut *self.shared.series.lock());
        while series.named.len() > limit {
            series.named.pop_last();
        }
        for queue in queues {
            let key = &queue.key;
            let may_name = key.group.len() <= GROUP_ID_MAX_BYTES && *key.group != *OTHER;
            if may_name && series.named.len() < limit {
                let topic = Arc::clone(queue.replica.topic());
                series.named.entry(key.clone()).or_insert((topic, Values::default()));
            }
            let values = series.values(key);
            values.is_live = true;
            if let Some(core) = &mut queue.inner.lock().core {
                values.counts.merge(core.poll_counts());
                values.in_flight += core.in_flight();
                values.dead_letters += core.pending_dead_letters();
            }
        }
        series.named.retain(|_, (_, values)| std::mem::take(&mut values.is_live));
        for (key, (topic, values)) in &mut series.named {
            values.render([&key.group, topic, &key.partition.0.to_string()], render);
        }
        if let Some(other) = &mut series.other {
            other.render([OTHER; 3], render);
        }
    }

    fn named_max(&self) -> usize {
        let (node, image) = (&self.shared.parts.node, self.shared.parts.published.image());
        let broker = image.config(&ConfigResource::broker(node.node_id));
        let cluster_default = image.config(&ConfigResource::all_brokers());
        let config = MetricsConfig::resolve(node.layers(&broker, &cluster_default));
        usize::try_from(config.max_group_lag_series).unwrap_or(0) / SERIES
    }
}
