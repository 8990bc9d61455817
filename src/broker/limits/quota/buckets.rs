//! The token buckets of one node or controller.

use std::{collections::BTreeMap, time::Duration};

use super::{DELAY_MAX, Key, Limit};

/// The most buckets that are kept, at about 80 bytes each.
pub(super) const BUCKETS_MAX: usize = 65_536;

/// How often a charge also drops the buckets that have refilled.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// A fetch may take this many seconds of its quota on credit. More would lengthen the delays when
/// many consumers share a quota; less would cause many small fetches.
const FETCH_CREDIT_SECONDS: f64 = 0.1;

#[derive(Debug, Clone, Copy)]
struct Bucket {
    /// When all usage so far is repaid and the bucket is full again, in seconds.
    full_at: f64,
    /// The rate that `full_at` was computed with.
    rate: f64,
}

/// The usage of all clients.
#[derive(Debug)]
pub struct Buckets {
    buckets: BTreeMap<Key, Bucket>,
    next_sweep: Duration,
    capacity: usize,
}

impl Default for Buckets {
    fn default() -> Self {
        Self::shard(1)
    }
}

impl Buckets {
    /// One of `shards` tables that together stay within the bound.
    pub const fn shard(shards: usize) -> Self {
        Self {
            buckets: BTreeMap::new(),
            next_sweep: Duration::ZERO,
            capacity: BUCKETS_MAX / shards,
        }
    }

    pub fn len(&self) -> usize {
        self.buckets.len()
    }

    pub fn is_empty(&self) -> bool {
        self.buckets.is_empty()
    }

    /// How long the client must wait for the usage so far.
    pub fn delay(&self, limit: &Limit, now: Duration) -> Duration {
        delay_for(limit, self.used_seconds(limit, now))
    }

    /// The most bytes that a fetch should return: the remaining tokens and a small credit. The
    /// credit does not depend on the debt, so consumers that share a quota get equal turns.
    pub fn fetch_allowance(&self, limit: &Limit, now: Duration) -> usize {
        let saved = (limit.burst_seconds() - self.used_seconds(limit, now)).max(0.0);
        ((saved + FETCH_CREDIT_SECONDS) * limit.rate) as usize
    }

    /// Records usage, and returns how long the client must wait.
    pub fn charge(&mut self, limit: &Limit, amount: f64, now: Duration) -> Duration {
        let (_, debt_max) = limit.bounds_seconds();
        let used = self.used_seconds(limit, now) + amount / limit.rate;
        let used = used.min(limit.burst_seconds() + debt_max.min(DELAY_MAX.as_secs_f64()));
        if now >= self.next_sweep || self.buckets.len() >= self.capacity {
            self.sweep(now);
        }
        let bucket = Bucket { full_at: now.as_secs_f64() + used, rate: limit.rate };
        self.buckets.insert(limit.key, bucket);
        delay_for(limit, used)
    }

    /// Records one connection and returns its delay. If that would exceed `delay_max`, it records
    /// nothing and returns `None`.
    pub fn admit_connection(
        &mut self,
        limit: &Limit,
        delay_max: Duration,
        now: Duration,
    ) -> Option<Duration> {
        let used = self.used_seconds(limit, now) + 1.0 / limit.rate;
        (delay_for(limit, used) <= delay_max).then(|| self.charge(limit, 1.0, now))
    }

    /// The time until the bucket is full. Raising a quota shortens it. Lowering a quota does not
    /// lengthen it, because the usage was allowed at the time.
    fn used_seconds(&self, limit: &Limit, now: Duration) -> f64 {
        self.buckets.get(&limit.key).map_or(0.0, |bucket| {
            (bucket.full_at - now.as_secs_f64()).max(0.0) * (bucket.rate / limit.rate).min(1.0)
        })
    }

    /// Drops the full buckets. If the table is at its bound, also drops the quarter that is closest
    /// to full, so that a flood of new client ids does not erase a large debt.
    fn sweep(&mut self, now: Duration) {
        let mut cutoff = now.as_secs_f64();
        let mut excess = 0;
        if self.buckets.len() >= self.capacity {
            let mut times: Vec<f64> = self.buckets.values().map(|one| one.full_at).collect();
            let (earlier, quartile, _) =
                times.select_nth_unstable_by(self.capacity / 4, f64::total_cmp);
            cutoff = cutoff.max(*quartile);
            excess = earlier.iter().filter(|full_at| **full_at == cutoff).count();
        }
        self.buckets.retain(|_, bucket| {
            // Many buckets can refill at exactly the same time; drop only as many as needed.
            let is_excess = bucket.full_at == cutoff && excess > 0;
            excess -= usize::from(is_excess);
            bucket.full_at >= cutoff && !is_excess
        });
        self.next_sweep = now + SWEEP_INTERVAL;
    }
}

fn delay_for(limit: &Limit, used_seconds: f64) -> Duration {
    let (delay_max, _) = limit.bounds_seconds();
    let seconds = (used_seconds - limit.burst_seconds()).min(delay_max);
    Duration::from_secs_f64(seconds.clamp(0.0, DELAY_MAX.as_secs_f64()))
}
