//! Moving averages of counters, and quantiles of histogram buckets.

/// The time in which an increase loses all but 1/e of its weight, as in Kafka's one-minute rates.
const DECAY_SECONDS: f64 = 60.0;
/// Weights below this stop decaying. An idle series then keeps its ratios instead of underflowing.
const NEGLIGIBLE: f64 = 1e-9;

/// The increases of several counters, weighted by their age.
///
/// The weights depend on the time and not on the number of updates, so scrapers do not disturb each
/// other.
#[derive(Debug, Default)]
pub(super) struct Moving {
    uptime_seconds: f64,
    totals: Vec<f64>,
    increases: Vec<f64>,
}

impl Moving {
    /// Adds the increases since the last call, as if they were spread evenly over that time.
    pub(super) fn advance(&mut self, totals: &[f64], uptime_seconds: f64) {
        self.totals.resize(totals.len(), 0.0);
        self.increases.resize(totals.len(), 0.0);
        let age = (uptime_seconds - self.uptime_seconds) / DECAY_SECONDS;
        self.uptime_seconds = uptime_seconds;
        let is_negligible = self.increases.iter().all(|increase| *increase < NEGLIGIBLE);
        let old_weight = if is_negligible { 1.0 } else { (-age).exp().max(NEGLIGIBLE.powi(2)) };
        let new_weight = if age > 0.0 { -(-age).exp_m1() / age } else { 1.0 };
        for ((increase, last), total) in self.increases.iter_mut().zip(&mut self.totals).zip(totals)
        {
            let total = total.max(*last);
            *increase = *increase * old_weight + (total - *last) * new_weight;
            *last = total;
        }
    }

    /// The highest value that each counter has had.
    pub(super) fn totals(&self) -> &[f64] {
        &self.totals
    }

    pub(super) fn increases(&self) -> &[f64] {
        &self.increases
    }

    /// The first counter's increase divided by the second's, if that has ever risen.
    pub(super) fn ratio(&self) -> Option<f64> {
        let ratio = self.increases[0] / self.increases[1];
        // A rate that decays for hours would otherwise be written with hundreds of digits.
        ratio.is_finite().then_some(if ratio < NEGLIGIBLE { 0.0 } else { ratio })
    }
}

/// Estimates the value that `share` of the values do not exceed, by interpolation in its bucket.
/// `weights` has one element per bound, and one for the values above all bounds.
pub(super) fn quantile(bounds: &[f64], weights: &[f64], mean: f64, share: f64) -> f64 {
    let mut rank = share * weights.iter().sum::<f64>();
    let mut lower = 0.0;
    for (&upper, &weight) in bounds.iter().zip(weights) {
        if rank <= weight {
            // Markov's inequality corrects the first bucket, whose values are often all 0.
            return f64::min(lower + (upper - lower) * rank / weight, mean / (1.0 - share));
        }
        rank -= weight;
        lower = upper;
    }
    lower
}
