//! Decides which silent nodes to fence, and when. No I/O; the time is an argument.
//!
//! A node's timeout is the configured one, extended by the larger of:
//! - what is known of that node: its recent delays that ended before it was fenced, and twice its
//!   round-trip time, which a retransmission takes. This gives at most [`OWN_STRETCH_MAX`] times the
//!   timeout, so a single slow node is still fenced;
//! - what points to the observer or the network: this node's `slowness`, or the extension that over a
//!   third of the nodes have.
//!
//! It grows further, up to [`STRETCH_MAX`] times:
//! - until the node's first response to a new leader, by the time that the others needed to connect;
//! - while most of the cluster is silent for no known reason.
//!
//! Only the round-trip time counts for a node whose process has exited.
//!
//! Nodes that fail together were last heard at different times. An expired node therefore waits for
//! the other overdue ones, for at most one more configured timeout.

use std::{collections::BTreeMap, time::Duration};

use ottla_core::base::{BrokerEpoch, NodeId};
use ottla_quorum::slowness::{Delay, HEARTBEAT_INTERVAL, JITTER};
use tokio::time::Instant;

const OWN_STRETCH_MAX: u32 = 4;
/// With the default settings, just below the broker's session timeout.
const STRETCH_MAX: u32 = 16;
/// On average, a learner that fails was last heard this much earlier than a voter.
const LEARNER_ALLOWANCE: Duration = Duration::from_millis(50);
/// The least time that a new leader gives a node to respond.
pub(super) const GRACE: Duration = Duration::from_millis(150);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between polls while an expired node waits for others.
const GATHER_INTERVAL: Duration = Duration::from_millis(20);

/// An unfenced node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Peer {
    pub(super) node: NodeId,
    pub(super) epoch: BrokerEpoch,
    pub(super) is_voter: bool,
    pub(super) heard: Option<Instant>,
    /// Since when it is known to be missing, which may be before this node became the leader.
    pub(super) missing_since: Option<Instant>,
    /// Whether its process has exited, so that overload does not explain its silence.
    pub(super) has_exited: bool,
    pub(super) round_trip: Duration,
}

/// The result of [`Detector::poll`].
#[derive(Debug)]
pub(super) struct Verdict {
    /// The nodes to fence in one decision, each with the length of its silence.
    pub(super) expired: Vec<(Peer, Duration)>,
    /// The nodes that have missed a heartbeat.
    pub(super) overdue: Vec<NodeId>,
    pub(super) next_poll: Instant,
}

/// What the previous poll saw of a node.
#[derive(Debug, Clone, Copy, Default)]
struct History {
    heard: Option<Instant>,
    silence: Duration,
    delay: Delay,
}

/// The signs that the cause of a silence is this node or the network.
#[derive(Debug, Clone, Copy)]
struct Observer {
    slowness: Duration,
    /// The extension that over a third of the nodes have, which is more than one zone.
    common: Duration,
    is_outnumbered: bool,
}

/// The failure detector of one term of leadership.
#[derive(Debug)]
pub(super) struct Detector {
    timeout: Duration,
    elected: Instant,
    /// Since when this node has been leading without a stall.
    listening_since: Instant,
    /// How long after the election the latest first response arrived.
    connect_time: Duration,
    histories: BTreeMap<(NodeId, BrokerEpoch), History>,
}

impl Detector {
    pub(super) fn new(timeout: Duration, now: Instant) -> Self {
        Self {
            timeout,
            elected: now,
            listening_since: now,
            connect_time: Duration::ZERO,
            histories: BTreeMap::new(),
        }
    }

    pub(super) const fn listening_since(&self) -> Instant {
        self.listening_since
    }

    /// Records that the timer of a poll fired `late`.
    pub(super) fn handle_wakeup(&mut self, late: Duration, now: Instant) {
        if late > GRACE {
            // This process stalled, and sent no heartbeats meanwhile.
            self.listening_since = now;
        }
    }

    /// `slowness` is this node's own.
    pub(super) fn poll(&mut self, peers: &[Peer], slowness: Duration, now: Instant) -> Verdict {
        self.record_silences(peers, now);
        let is_unexplained =
            |peer: &&Peer| peer.missing_since.is_none() && self.is_overdue(peer, now);
        let is_outnumbered = 2 * peers.iter().filter(is_unexplained).count() > peers.len() + 1;
        let observer =
            Observer { slowness, common: self.common_extension(peers, now), is_outnumbered };
        let deadline = |peer: &Peer| self.deadline(peer, observer, now);
        let overdue = || peers.iter().filter(|peer| self.is_overdue(peer, now));
        let mut verdict = Verdict {
            expired: Vec::new(),
            overdue: overdue().map(|peer| peer.node).collect(),
            next_poll: now + POLL_INTERVAL,
        };
        let Some(first) = peers.iter().map(deadline).min() else {
            return Verdict { next_poll: now + self.timeout.max(POLL_INTERVAL), ..verdict };
        };
        if now < first {
            verdict.next_poll = verdict.next_poll.min(first);
        } else if overdue().map(deadline).any(|at| now < at && at <= first + self.timeout) {
            verdict.next_poll = now + GATHER_INTERVAL;
        } else {
            let expired = peers.iter().filter(|peer| deadline(peer) <= now);
            verdict.expired = expired.map(|peer| (*peer, now - self.silent_since(peer))).collect();
        }
        verdict
    }

    /// Also forgets the nodes that were fenced, so that an outage does not slow the next failover.
    fn record_silences(&mut self, peers: &[Peer], now: Instant) {
        let before = std::mem::take(&mut self.histories);
        for peer in peers {
            let key = (peer.node, peer.epoch);
            let History { heard, silence, mut delay } =
                before.get(&key).copied().unwrap_or_default();
            if heard != peer.heard {
                delay.record(silence.saturating_sub(HEARTBEAT_INTERVAL), now);
            }
            if let Some(first) = peer.heard
                && before.contains_key(&key)
                && heard < Some(self.elected)
            {
                self.connect_time =
                    self.connect_time.max(first.saturating_duration_since(self.elected));
            }
            let silence = now - self.silent_since(peer);
            self.histories.insert(key, History { heard: peer.heard, silence, delay });
        }
    }

    fn silent_since(&self, peer: &Peer) -> Instant {
        // A node had no reason to send this one anything before it became the leader.
        let earliest = self.listening_since;
        let earliest = peer.missing_since.map_or(earliest, |since| since.min(earliest));
        peer.heard.map_or(earliest, |heard| heard.max(earliest))
    }

    fn is_overdue(&self, peer: &Peer, now: Instant) -> bool {
        if peer.heard < Some(self.elected) {
            // A new leader contacts every node immediately.
            return now > self.elected + JITTER;
        }
        now > self.silent_since(peer) + HEARTBEAT_INTERVAL + JITTER
    }

    /// What a node's own record adds to its timeout, without a limit.
    fn own_extension(&self, peer: &Peer, now: Instant) -> Duration {
        let history = self.histories.get(&(peer.node, peer.epoch));
        2 * peer.round_trip + history.map_or(Duration::ZERO, |history| history.delay.extension(now))
    }

    fn common_extension(&self, peers: &[Peer], now: Instant) -> Duration {
        let mut all: Vec<_> = peers.iter().map(|peer| self.own_extension(peer, now)).collect();
        all.sort_unstable_by(|one, other| other.cmp(one));
        all.get(peers.len().div_ceil(3)).copied().unwrap_or_default()
    }

    fn deadline(&self, peer: &Peer, observer: Observer, now: Instant) -> Instant {
        let own_max = (OWN_STRETCH_MAX - 1) * self.timeout;
        let mut extension = (2 * peer.round_trip).min(own_max);
        if !peer.has_exited {
            let allowance = if peer.is_voter { Duration::ZERO } else { LEARNER_ALLOWANCE };
            let own = self.own_extension(peer, now).min(own_max);
            extension = own.max(extension + observer.slowness).max(observer.common) + allowance;
        }
        if peer.missing_since.is_none() {
            if peer.heard < Some(self.elected) {
                extension += self.connect_time;
            }
            if observer.is_outnumbered {
                extension += own_max;
            }
        }
        let extension = extension.min((STRETCH_MAX - 1) * self.timeout);
        (self.silent_since(peer) + self.timeout).max(self.listening_since + GRACE) + extension
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// A leader that was elected at 0 ms, with the default timeout. Its peers have IDs from 0.
    struct Term {
        detector: Detector,
        peers: Vec<Peer>,
        slowness: Duration,
        start: Instant,
    }

    impl Term {
        fn new(peers: u32) -> Self {
            let start = Instant::now() + ms(1_000);
            let peer = |id| Peer {
                node: NodeId(id),
                epoch: BrokerEpoch(1),
                is_voter: true,
                heard: None,
                missing_since: None,
                has_exited: false,
                round_trip: Duration::ZERO,
            };
            let peers = (0..peers).map(peer).collect();
            Self { detector: Detector::new(ms(500), start), peers, slowness: Duration::ZERO, start }
        }

        /// Runs for 40 s, in which a node responds every 100 ms unless `is_silent(node, ms)`.
        /// Returns the time and the nodes of each decision.
        fn run(mut self, is_silent: impl Fn(u32, u64) -> bool) -> Vec<(u64, Vec<u32>)> {
            let (mut decisions, mut next_poll) = (Vec::new(), self.start);
            for at in (0..40_000_u64).step_by(10) {
                let now = self.start + ms(at);
                for peer in &mut self.peers {
                    if at.is_multiple_of(100) && !is_silent(peer.node.0, at) {
                        peer.heard = Some(now);
                    }
                }
                if now < next_poll {
                    continue;
                }
                let verdict = self.detector.poll(&self.peers, self.slowness, now);
                next_poll = verdict.next_poll;
                let nodes: Vec<_> = verdict.expired.iter().map(|(peer, _)| peer.node.0).collect();
                self.peers.retain(|peer| !nodes.contains(&peer.node.0));
                decisions.extend((!nodes.is_empty()).then_some((at, nodes)));
            }
            decisions
        }
    }

    #[test]
    fn one_node_is_fenced_after_the_configured_timeout() {
        assert_eq!(Term::new(2).run(|node, at| node == 0 && at > 1_000), [(1_500, vec![0])]);
    }

    #[test]
    fn a_zone_is_one_decision_although_its_nodes_were_last_heard_at_different_times() {
        let is_silent = |node: u32, at| node < 33 && at > 1_000 + 100 * u64::from(node % 3);
        assert_eq!(Term::new(98).run(is_silent), [(1_700, Vec::from_iter(0..33))]);
    }

    #[test]
    fn the_former_leader_waits_only_for_the_nodes_that_failed_with_it() {
        for (failed, known, at) in [(1, 1, 150), (10, 1, 510), (10, 10, 150)] {
            let mut term = Term::new(29);
            for peer in &mut term.peers[..known] {
                peer.missing_since = Some(term.start - ms(600));
            }
            assert_eq!(term.run(|node, _| node < failed), [(at, Vec::from_iter(0..failed))]);
        }
    }

    #[test]
    fn a_new_leader_waits_while_nodes_are_still_connecting() {
        assert!(Term::new(98).run(|node, at| at < 18 * u64::from(node)).is_empty());
    }

    #[test]
    fn a_near_miss_extends_the_timeout_of_that_node_for_a_while() {
        let is_silent = |node, at| match node {
            0 => matches!(at, 1_100..1_500 | 3_100..3_900 | 35_100..),
            1 => at > 5_000,
            _ => false,
        };
        assert_eq!(Term::new(4).run(is_silent), [(5_500, vec![1]), (35_500, vec![0])]);
    }

    #[test]
    fn one_slow_link_extends_the_timeout_up_to_four_times_and_a_slow_observer_further() {
        for (round_trip, slowness, at) in [
            (70, 0, 1_640),
            (900, 0, 3_000),
            (0, 400, 1_900),
            (900, 2_000, 5_000),
            (0, 9_000, 9_000),
        ] {
            let mut term = Term::new(2);
            term.peers[0].round_trip = ms(round_trip);
            term.slowness = ms(slowness);
            assert_eq!(term.run(|node, at| node == 0 && at > 1_000), [(at, vec![0])]);
        }
    }

    #[test]
    fn a_starved_machine_does_not_delay_the_fencing_of_a_node_that_has_exited() {
        let mut term = Term::new(2);
        term.peers[0].has_exited = true;
        term.slowness = ms(2_000);
        assert_eq!(term.run(|node, at| node == 0 && at > 1_000), [(1_500, vec![0])]);
    }

    #[test]
    fn near_misses_of_more_than_a_zone_extend_the_timeout_of_every_node() {
        let decisions = |delayed: u32| {
            Term::new(98).run(|node, at| match node {
                97 => matches!(at, 3_100..3_800),
                _ => node < delayed && matches!(at, 1_100..1_500),
            })
        };
        assert_eq!(decisions(33), [(3_500, vec![97])]);
        assert!(decisions(40).is_empty());
    }

    #[test]
    fn a_new_leader_waits_beyond_four_timeouts_while_nodes_keep_connecting() {
        assert!(Term::new(98).run(|node, at| at < 60 * u64::from(node)).is_empty());
    }

    #[test]
    fn a_silent_majority_gets_four_times_the_timeout() {
        assert!(Term::new(8).run(|node, at| node < 6 && matches!(at, 1_100..2_900)).is_empty());
        let decisions = Term::new(8).run(|node, at| node < 6 && at > 1_000);
        assert_eq!(decisions, [(3_000, Vec::from_iter(0..6))]);
    }
}
