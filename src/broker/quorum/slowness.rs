//! How slow this node and its network have recently been. No I/O; the time is an argument.
//!
//! An observer that is starved, or whose packets queue, sees healthy peers fall silent. Like
//! Lifeguard's local health multiplier, this measure extends the timeouts by which it judges them:
//! those of elections, and those of the failure detector. It outlasts terms, so that a new leader
//! does not repeat the mistakes of the last one.

use std::{collections::BTreeMap, time::Duration};

use ottla_core::base::Planted;
use tokio::time::Instant;

/// The longest silence of a healthy node: the interval between heartbeats to a learner.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);
/// A delay up to this long is normal.
pub const JITTER: Duration = Duration::from_millis(50);
/// A timeout grows by this multiple of a delay beyond [`JITTER`].
const DELAY_FACTOR: u32 = 4;
/// It grows by at most this much more than that delay.
const MARGIN_MAX: Duration = Duration::from_millis(1_500);
/// How long a delay extends timeouts.
const DELAY_MEMORY: Duration = Duration::from_secs(30);
/// A longer gap between heartbeats is an outage, and a longer stall of this node counts as this long.
const DELAY_MAX: Duration = Duration::from_secs(4);
/// Unanswered campaigns that are remembered.
const CAMPAIGNS_MAX: usize = 32;

/// The longest recent delay, as the time by which it extends a timeout.
#[derive(Debug, Clone, Copy, Default)]
pub struct Delay(Option<(Duration, Instant)>);

impl Delay {
    pub fn record(&mut self, delay: Duration, now: Instant) {
        if Planted::of_process(&[((), "timeouts-ignore-delays")]).is(()) {
            return;
        }
        let excess = delay.saturating_sub(JITTER);
        let extension = (DELAY_FACTOR * excess).min(excess + MARGIN_MAX);
        if extension > self.extension(now) {
            self.0 = Some((extension, now));
        }
    }

    pub fn extension(&self, now: Instant) -> Duration {
        let recent = self.0.filter(|(_, at)| now < *at + DELAY_MEMORY);
        recent.map_or(Duration::ZERO, |(extension, _)| extension)
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Slowness {
    delay: Delay,
    /// The term and the time of the last heartbeat.
    heartbeat: Option<(u64, Instant)>,
    /// When this node requested votes in its latest terms, unless a voter has responded.
    campaigns: BTreeMap<u64, Instant>,
}

impl Slowness {
    pub(super) fn handle_late_timer(&mut self, late: Duration, now: Instant) {
        self.delay.record(late.min(DELAY_MAX), now);
    }

    /// Any voter has sent a heartbeat, or a response to one. If its term is that of the last one,
    /// the leader was alive throughout the gap, even if this node has given up on it.
    pub(super) fn handle_heartbeat(&mut self, term: u64, now: Instant) {
        let last = self.heartbeat.replace((term, now)).filter(|(last, _)| *last == term);
        if let Some(gap) = last.map(|(_, at)| now - at).filter(|gap| *gap <= DELAY_MAX) {
            self.delay.record(gap.saturating_sub(HEARTBEAT_INTERVAL), now);
        }
    }

    pub(super) fn handle_campaign(&mut self, term: u64, now: Instant) {
        self.campaigns.entry(term).or_insert(now);
        if self.campaigns.len() > CAMPAIGNS_MAX {
            self.campaigns.pop_first();
        }
    }

    /// A steady queue delays every packet, but leaves no gaps. Without a leader, only the first
    /// response to a campaign shows it.
    pub(super) fn handle_vote(&mut self, term: u64, now: Instant) {
        if let Some(asked) = self.campaigns.remove(&term) {
            self.delay.record((now - asked).min(DELAY_MAX).saturating_sub(HEARTBEAT_INTERVAL), now);
        }
    }

    pub(super) fn extension(&self, now: Instant) -> Duration {
        self.delay.extension(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// The extension in milliseconds after two heartbeats, the second of which has `term`.
    fn after_gap(gap_ms: u64, term: u64) -> u128 {
        let (mut slowness, start) = (Slowness::default(), Instant::now());
        slowness.handle_heartbeat(1, start);
        slowness.handle_heartbeat(term, start + ms(gap_ms));
        slowness.extension(start + ms(gap_ms)).as_millis()
    }

    #[test]
    fn a_late_heartbeat_counts_but_an_outage_or_a_new_leader_does_not() {
        let gaps = [250, 400, 2_250, 4_001].map(|gap_ms| after_gap(gap_ms, 1));
        assert_eq!(gaps, [0, 600, 3_500, 0]);
        assert_eq!(after_gap(900, 2), 0);
    }

    #[test]
    fn the_first_vote_of_an_abandoned_campaign_shows_the_round_trip() {
        let (mut slowness, start) = (Slowness::default(), Instant::now());
        slowness.handle_campaign(2, start);
        slowness.handle_campaign(3, start + ms(900));
        slowness.handle_vote(2, start + ms(1_250));
        slowness.handle_vote(2, start + ms(3_000));
        assert_eq!(slowness.extension(start + ms(3_000)), ms(2_500));
    }

    #[test]
    fn a_stall_counts_up_to_a_limit_and_is_forgotten() {
        let (mut slowness, start) = (Slowness::default(), Instant::now());
        slowness.handle_late_timer(ms(60_000), start);
        assert_eq!(slowness.extension(start + ms(29_000)), ms(5_450));
        assert_eq!(slowness.extension(start + DELAY_MEMORY), Duration::ZERO);
    }
}
