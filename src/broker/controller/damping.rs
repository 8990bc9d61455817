//! Flap damping: a broker that is fenced repeatedly stays fenced for a growing, bounded time.
//!
//! Every return of such a broker puts it back into ISRs, and every relapse then stalls writes and
//! moves leaders. From its third fencing in a row it is held for 1 s, then 2 s, and so on up to
//! `ottla.broker.unfence.backoff.max.ms`, counted from the fencing. A minute without being fenced
//! ends the series.
//!
//! Damping never costs availability: a hold ends early if a partition needs the broker. A restart
//! is a new broker epoch with no history, so restarts are never delayed.
//!
//! The state is soft: a new controller starts without it.

use std::collections::BTreeMap;

use metrics::{Counter, counter, describe_counter};
use ottla_core::base::{BrokerEpoch, NodeId};
use ottla_metadata::{Broker, MetadataImage};
use tracing::{info, warn};

use super::{Controller, View, brokers::RulesByTopic};

/// Fencings in a row that cause no hold.
const FREE_FENCINGS: u32 = 2;
const FIRST_HOLD_MS: u64 = 1_000;
/// A broker that stays unfenced for this long starts a new series.
const STABLE_MS: u64 = 60_000;

/// The fencing history of the current incarnation of each broker.
#[derive(Debug)]
pub(super) struct Damping {
    histories: BTreeMap<NodeId, History>,
    holds: Counter,
}

#[derive(Debug, Clone, Copy)]
struct History {
    epoch: BrokerEpoch,
    fencings: u32,
    state: State,
}

#[derive(Debug, Clone, Copy)]
enum State {
    /// `is_held` once the broker was ready to return and had to wait.
    Fenced {
        since_ms: u64,
        is_held: bool,
    },
    Unfenced {
        since_ms: u64,
    },
}

impl Controller {
    /// Registers the counter for [`Controller::counting_holds`] with the current recorder.
    pub fn holds_counter() -> Counter {
        describe_counter!(
            "ottla_flapping_broker_holds_total",
            "Times this node, as the controller, kept a broker fenced because it was fenced \
             repeatedly."
        );
        counter!("ottla_flapping_broker_holds_total")
    }

    /// Counts in `holds` how often this controller delays the return of a flapping broker.
    pub fn counting_holds(mut self, holds: Counter) -> Self {
        self.damping.holds = holds;
        self
    }
}

impl Damping {
    pub(super) fn new() -> Self {
        Self { histories: BTreeMap::new(), holds: Counter::noop() }
    }

    /// Records that `broker` is fenced other than by a controlled shutdown.
    pub(super) fn handle_fence(&mut self, broker: &Broker, now_ms: u64) {
        let history = self.histories.get(&broker.id).filter(|known| known.epoch == broker.epoch);
        let earlier = match history.map(|history| (history.state, history.fencings)) {
            // The same fencing is decided again, because the quorum rejected the proposal.
            Some((State::Fenced { .. }, _)) => return,
            Some((State::Unfenced { since_ms }, fencings))
                if now_ms.saturating_sub(since_ms) < STABLE_MS =>
            {
                fencings
            }
            _ => 0,
        };
        let state = State::Fenced { since_ms: now_ms, is_held: false };
        let fencings = earlier.saturating_add(1);
        self.histories.insert(broker.id, History { epoch: broker.epoch, fencings, state });
    }

    /// Whether a fenced broker that is ready to return may be unfenced now. If so, the caller must
    /// unfence it.
    pub(super) fn admit(&mut self, view: &View<'_>, broker: &Broker, now_ms: u64) -> bool {
        let history = self.histories.get_mut(&broker.id);
        let Some(history) = history.filter(|known| known.epoch == broker.epoch) else {
            return true;
        };
        let State::Fenced { since_ms, is_held } = history.state else { return true };
        let until_ms = since_ms.saturating_add(hold_ms(view, history.fencings));
        if now_ms < until_ms && !is_needed(view, broker.id) {
            if !is_held {
                self.holds.increment(1);
                warn!(
                    broker = %broker.id,
                    fencings = history.fencings,
                    remaining_ms = until_ms - now_ms,
                    "keeping a broker fenced because it was fenced repeatedly: check its network, \
                     disks and CPU, or raise ottla.cluster.failure.detector.timeout.ms"
                );
            }
            history.state = State::Fenced { since_ms, is_held: true };
            return false;
        }
        if is_held {
            info!(broker = %broker.id, early = now_ms < until_ms, "unfencing a flapping broker");
        }
        history.state = State::Unfenced { since_ms: now_ms };
        true
    }

    /// Drops the histories of brokers that have restarted or were unregistered.
    pub(super) fn retain_registered(&mut self, image: &MetadataImage) {
        self.histories.retain(|id, history| {
            image.broker(*id).is_some_and(|broker| broker.epoch == history.epoch)
        });
    }
}

fn hold_ms(view: &View<'_>, fencings: u32) -> u64 {
    let Some(doublings) = fencings.checked_sub(FREE_FENCINGS + 1) else { return 0 };
    let max = view.with_broker_layers(|layers| layers.find("ottla.broker.unfence.backoff.max.ms"));
    let max_ms = max.value.and_then(|value| u64::try_from(value.as_integer()?).ok()).unwrap_or(0);
    FIRST_HOLD_MS.saturating_mul(2u64.saturating_pow(doublings)).min(max_ms)
}

/// Whether no other broker is active, or `node` has a replica of a partition that is leaderless or
/// short of `min.insync.replicas`. Replicas in controlled shutdown do not count as in sync.
fn is_needed(view: &View<'_>, node: NodeId) -> bool {
    let image = view.image;
    let is_active = |node: &&NodeId| image.broker(**node).is_some_and(|broker| broker.is_active());
    let mut rules = RulesByTopic::default();
    !image.brokers().any(|broker| broker.is_active())
        || image.partitions_of(node).any(|at| {
            image.partition(at).is_some_and(|partition| {
                let min_isr = rules.of(view, at.topic).min_isr.of(partition);
                partition.leader.is_none()
                    || partition.isr.iter().filter(is_active).count() < min_isr
            })
        })
}
