//! The controller's periodic work. It elects leaders for leaderless partitions that may have one by
//! now (`unclean.leader.election.interval.ms`), moves leadership back to preferred replicas
//! (`rebalance`), and runs the `balancer`.

use ottla_core::base::{NodeId, TopicPartition};
use ottla_metadata::{Batch, ConfigResource, MetadataImage, Partition};

use crate::{
    Config, View,
    draft::Draft,
    leadership::{election, rebalance::Rebalance},
    placement::{balancer::Balancer, sizes::Sizes},
    restore::Substitutes,
};

/// The most partitions that get a new leader in one round, as in Kafka.
pub(super) const ELECTED_MAX: usize = 1_000;
/// The pause before the next round, if there were more.
pub(super) const ELECT_MORE_MS: u64 = 1_000;
const DRAIN: &str = "ottla.broker.drain";

/// The schedule of the periodic work.
#[derive(Debug)]
pub(crate) struct Upkeep {
    leaderless_ms: u64,
    rebalance: Rebalance,
    balancer: Balancer,
    substitutes: Substitutes,
}

impl Upkeep {
    pub(crate) fn begin(view: &View<'_>, now_ms: u64) -> Self {
        Self {
            // The controller before may have been lost between a broker's return and its elections.
            leaderless_ms: now_ms,
            rebalance: Rebalance::new(view, now_ms),
            balancer: Balancer::new(view, now_ms),
            substitutes: Substitutes::new(view.image, now_ms),
        }
    }

    /// When the next of it is due.
    pub(crate) fn due_ms(&self) -> u64 {
        self.leaderless_ms
            .min(self.rebalance.due_ms())
            .min(self.balancer.due_ms())
            .min(self.substitutes.due_ms())
    }

    /// A broker was unfenced.
    pub(crate) fn handle_return(&mut self, node: NodeId) {
        self.balancer.handle_return(node);
    }

    /// A broker's heartbeat reports whether one of its log directories is full or hangs.
    pub(crate) fn handle_disk_status(&mut self, node: NodeId, is_faulty: bool) {
        self.rebalance.handle_disk_status(node, is_faulty);
    }

    /// A broker that was not registered has registered.
    pub(crate) fn handle_join(&mut self, now_ms: u64) {
        self.substitutes.handle_join(now_ms);
    }

    /// The controller has decided a request, with these entries.
    pub(crate) fn handle_decision(&mut self, batches: &[Batch]) {
        self.balancer.handle_decision(batches);
    }

    /// Does what is due.
    pub(crate) fn tick(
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
        let moved = self.rebalance.tick(&view, draft, now_ms);
        if moved > 0 {
            tracing::info!(partitions = moved, "moving leadership back to preferred replicas");
        }
        self.substitutes.tick(draft, now_ms);
        self.balancer.tick(config, sizes, draft, now_ms);
    }
}

pub(crate) fn interval_ms(seconds: i64) -> u64 {
    u64::try_from(seconds).unwrap_or(1).max(1).saturating_mul(1_000)
}

pub(crate) fn partitions(
    image: &MetadataImage,
) -> impl Iterator<Item = (TopicPartition, &Partition)> {
    image.topics().flat_map(|topic| {
        topic.partitions.iter().map(|(index, partition)| {
            (TopicPartition { topic: topic.id, partition: *index }, &**partition)
        })
    })
}

/// Whether an operator wants the broker to hold nothing.
pub fn is_drained(image: &MetadataImage, node: NodeId) -> bool {
    let text = image.config_value(&ConfigResource::broker(node), DRAIN);
    text.is_some_and(|text| text.trim().eq_ignore_ascii_case("true"))
}
