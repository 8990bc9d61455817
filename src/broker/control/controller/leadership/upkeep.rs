//! The controller's periodic work. It elects leaders for leaderless partitions that may have one by
//! now (`unclean.leader.election.interval.ms`), moves leadership back to preferred replicas
//! (`auto.leader.rebalance.enable`), and runs the `balancer`.

use crate::{
    base::{NodeId, TopicPartition},
    controller::{
        Config, View,
        brokers::may_lead,
        draft::Draft,
        leadership::election,
        placement::{balancer::Balancer, sizes::Sizes},
        restore::Substitutes,
    },
    metadata::{Batch, ConfigResource, MetadataImage, Partition},
};

/// The replication factor that the state topic of a service grows to.
pub(in crate::control::controller) const STATE_TOPIC_REPLICAS: usize = 3;
/// The most partitions that get their preferred leader in one go, as in Kafka.
const ELECTED_MAX: usize = 1_000;
/// The pause before the next go, where there were more.
const ELECT_MORE_MS: u64 = 1_000;
const DRAIN: &str = "ottla.broker.drain";

/// The schedule of the periodic work.
#[derive(Debug)]
pub(in crate::control::controller) struct Upkeep {
    leaderless_ms: u64,
    leaders_ms: u64,
    balancer: Balancer,
    substitutes: Substitutes,
}

impl Upkeep {
    pub(in crate::control::controller) fn begin(view: &View<'_>, now_ms: u64) -> Self {
        Self {
            // The controller before may have been lost between a broker's return and its elections.
            leaderless_ms: now_ms,
            leaders_ms: now_ms.saturating_add(leaders_interval_ms(view)),
            balancer: Balancer::new(view, now_ms),
            substitutes: Substitutes::new(view.image, now_ms),
        }
    }

    /// When the next of it is due.
    pub(in crate::control::controller) fn due_ms(&self) -> u64 {
        self.leaderless_ms
            .min(self.leaders_ms)
            .min(self.balancer.due_ms())
            .min(self.substitutes.due_ms())
    }

    /// A broker was unfenced.
    pub(in crate::control::controller) fn handle_return(&mut self, node: NodeId) {
        self.balancer.handle_return(node);
    }

    /// A broker that was not registered has registered.
    pub(in crate::control::controller) fn handle_join(&mut self, now_ms: u64) {
        self.substitutes.handle_join(now_ms);
    }

    /// The controller has decided a request, with these entries.
    pub(in crate::control::controller) fn handle_decision(&mut self, batches: &[Batch]) {
        self.balancer.handle_decision(batches);
    }

    /// Does what is due.
    pub(in crate::control::controller) fn tick(
        &mut self,
        config: &Config,
        sizes: &mut Sizes,
        draft: &mut Draft,
        now_ms: u64,
    ) {
        let image = draft.image().clone();
        let view = View { image: &image, config };
        if self.leaderless_ms <= now_ms {
            let partitions = partitions(&image).map(|(at, _)| at);
            let more = election::lead_again(&view, draft, partitions, ELECTED_MAX) == ELECTED_MAX;
            let interval_ms = view.broker_number("unclean.leader.election.interval.ms");
            let interval_ms = u64::try_from(interval_ms).unwrap_or(0).max(ELECT_MORE_MS);
            self.leaderless_ms =
                now_ms.saturating_add(if more { ELECT_MORE_MS } else { interval_ms });
        }
        if self.leaders_ms <= now_ms {
            let more = view.broker_flag("auto.leader.rebalance.enable") && prefer(&view, draft);
            let pause_ms = if more { ELECT_MORE_MS } else { leaders_interval_ms(&view) };
            self.leaders_ms = now_ms.saturating_add(pause_ms);
        }
        self.substitutes.tick(draft, now_ms);
        self.balancer.tick(config, sizes, draft, now_ms);
    }
}

fn leaders_interval_ms(view: &View<'_>) -> u64 {
    interval_ms(view.broker_number("leader.imbalance.check.interval.seconds"))
}

pub(in crate::control::controller) fn interval_ms(seconds: i64) -> u64 {
    u64::try_from(seconds).unwrap_or(1).max(1).saturating_mul(1_000)
}

pub(in crate::control::controller) fn partitions(
    image: &MetadataImage,
) -> impl Iterator<Item = (TopicPartition, &Partition)> {
    image.topics().flat_map(|topic| {
        topic.partitions.iter().map(|(index, partition)| {
            (TopicPartition { topic: topic.id, partition: *index }, &**partition)
        })
    })
}

/// Has preferred replicas lead where they can. Returns whether there are more than were done.
fn prefer(view: &View<'_>, draft: &mut Draft) -> bool {
    let image = view.image;
    let may_lead = |partition: &Partition| {
        let preferred = partition.preferred_replica().filter(|node| partition.isr.contains(node));
        partition.leader != partition.preferred_replica()
            && preferred.is_some_and(|node| may_lead(image, partition, node))
    };
    let found = partitions(image).filter(|(_, partition)| may_lead(partition)).map(|(at, _)| at);
    let found: Vec<TopicPartition> = found.take(ELECTED_MAX).collect();
    if !found.is_empty() {
        tracing::info!(partitions = found.len(), "moving leadership back to preferred replicas");
    }
    election::prefer(view, draft, &found);
    found.len() == ELECTED_MAX
}

/// Whether an operator wants the broker to hold nothing.
pub(crate) fn is_drained(image: &MetadataImage, node: NodeId) -> bool {
    let text = image.config_value(&ConfigResource::broker(node), DRAIN);
    text.is_some_and(|text| text.trim().eq_ignore_ascii_case("true"))
}
