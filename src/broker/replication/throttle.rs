//! Replication throttles (KIP-73): how fast replicas catch up that are out of sync.
//!
//! A replica in sync is never slowed. One that is not is held to up to two rates: its leader's node
//! sends no faster than the one, and its own node has no more sent to it than the other. Which
//! these are says a [`Budget`] each: the operator's for replicas that the topic's
//! `*.replication.throttled.replicas` name, and else the balancer's, for replicas that the
//! balancer is adding.
//!
//! The leader's rate is a [`RateLimiter`] over all of its streams. The follower's is one at the
//! follower: a leader that has something throttled for it asks for credit, per stream and budget,
//! and the follower grants it in small amounts as its rate allows. So the sum over all leaders is
//! within the rate, nobody has to know who else sends, and a stream is never held up: what has to
//! wait steps aside, and the others go on.
//!
//! Nothing polls: a waiting replica is woken by a timer, by credit, or by a new rate.

use std::{sync::Arc, time::Duration};

use metrics::{Counter, Gauge};
use ottla_core::{base::RateLimiter, config::BrokerConfig};
use parking_lot::Mutex;
use tokio::{sync::watch, time::Instant};

use super::Metrics;

/// The unused time that is saved, so that a late timer does not lower the rate.
const BURST: Duration = Duration::from_millis(25);
/// The least and the most that is let through at a time.
const PORTION_MIN_BYTES: u32 = 64 << 10;
const PORTION_MAX_BYTES: u32 = 1 << 20;
/// That is what the rate allows in a fiftieth of a second, within these bounds. It is little, since a
/// stream may hold back what it was granted; with less, a follower whose leader is 20 ms away would
/// not reach the rate with one stream.
const PORTIONS_PER_SECOND: u64 = 50;

/// What is used of a rate on average, so that no second has more than the rate: time that late timers
/// left unused is made up for, and what is admitted at once comes on top.
const fn on_average(rate: u64) -> u64 {
    rate - rate / 20
}

/// Whose rate counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Budget {
    /// What the operator set (`leader.` and `follower.replication.throttled.rate`).
    Operator,
    /// What the balancer may use (`ottla.balancer.throttle.bytes.per.second`).
    Balancer,
}

/// Which end of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Leader,
    Follower,
}

/// What a replica has to pass before it is sent records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct Gates {
    /// The rate of the leader's node.
    pub(super) leader: Option<Budget>,
    /// The credit of the follower's node.
    pub(super) follower: Option<Budget>,
}

/// Bytes a second; none for no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Rates {
    pub(super) leader: Option<u64>,
    pub(super) follower: Option<u64>,
    pub(super) balancer: Option<u64>,
}

/// The throttles of a node.
#[derive(Debug)]
pub(super) struct Throttles {
    /// By [`slot`].
    limits: Mutex<[Limit; 4]>,
    changed: watch::Sender<()>,
}

struct Limit {
    limiter: RateLimiter,
    rate: Gauge,
    bytes: Counter,
}

impl std::fmt::Debug for Limit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.limiter.fmt(f)
    }
}

impl Gates {
    pub(super) const OPEN: Self = Self { leader: None, follower: None };
}

impl Rates {
    pub(super) fn of(config: &BrokerConfig) -> Self {
        // Kafka's default stands for no limit.
        let rate = |bytes: i64| u64::try_from(bytes).ok().filter(|rate| *rate != i64::MAX as u64);
        let balancer = u64::try_from(config.ottla_balancer_throttle_bytes_per_second).ok();
        Self {
            leader: rate(config.leader_replication_throttled_rate),
            follower: rate(config.follower_replication_throttled_rate),
            balancer: balancer.filter(|rate| *rate > 0),
        }
    }
}

const fn slot(side: Side, budget: Budget) -> usize {
    match (side, budget) {
        (Side::Leader, Budget::Operator) => 0,
        (Side::Leader, Budget::Balancer) => 1,
        (Side::Follower, Budget::Operator) => 2,
        (Side::Follower, Budget::Balancer) => 3,
    }
}

impl Throttles {
    pub(super) fn new(metrics: &Metrics) -> Arc<Self> {
        let limits = metrics.throttles.clone().map(|(rate, bytes)| {
            rate.set(f64::INFINITY);
            Limit { limiter: RateLimiter::with_burst(BURST), rate, bytes }
        });
        let limits = Mutex::new(limits);
        Arc::new(Self { limits, changed: watch::Sender::default() })
    }

    /// Puts these rates in force.
    pub(super) fn set(&self, rates: Rates) {
        let now = Instant::now();
        let rates = [rates.leader, rates.balancer, rates.follower, rates.balancer];
        let mut is_news = false;
        for (limit, rate) in self.limits.lock().iter_mut().zip(rates) {
            limit.rate.set(rate.map_or(f64::INFINITY, |rate| rate as f64));
            let average = rate.map(on_average);
            if limit.limiter.rate() != average {
                limit.limiter.set_rate(average, now);
                is_news = true;
            }
        }
        if is_news {
            self.changed.send_replace(());
        }
    }

    /// Hears of other rates.
    pub(super) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// When bytes may be sent, or `None` if immediately. Fails if the rate is zero.
    pub(super) fn ready(&self, side: Side, budget: Budget) -> Result<Option<Instant>, Stopped> {
        let now = Instant::now();
        let delay = self.limits.lock()[slot(side, budget)].limiter.delay(now);
        let ready_at = now.checked_add(delay).ok_or(Stopped)?;
        Ok((ready_at > now).then_some(ready_at))
    }

    /// Takes `bytes`, if anything may be sent now.
    pub(super) fn admit(&self, side: Side, budget: Budget, bytes: u64) -> bool {
        let now = Instant::now();
        let mut limits = self.limits.lock();
        let limit = &mut limits[slot(side, budget)];
        let is_admitted = limit.limiter.admit(bytes, now);
        if is_admitted && side == Side::Follower {
            limit.bytes.increment(bytes);
        }
        is_admitted
    }

    /// It was `actual` bytes that a leader sent where `admitted` were.
    pub(super) fn sent(&self, budget: Budget, admitted: u64, actual: u64) {
        let mut limits = self.limits.lock();
        let limit = &mut limits[slot(Side::Leader, budget)];
        limit.limiter.correct(admitted, actual);
        limit.bytes.increment(actual);
    }

    /// How much is let through at a time.
    pub(super) fn portion_bytes(&self, side: Side, budget: Budget) -> u32 {
        let rate = self.limits.lock()[slot(side, budget)].limiter.rate();
        rate.map_or(PORTION_MAX_BYTES, |rate| {
            let portion = u32::try_from(rate / PORTIONS_PER_SECOND).unwrap_or(u32::MAX);
            portion.clamp(PORTION_MIN_BYTES, PORTION_MAX_BYTES)
        })
    }
}

/// The rate is zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stopped;

/// Waits until `at`, or for as long as it takes where there is none.
pub(super) async fn until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}
