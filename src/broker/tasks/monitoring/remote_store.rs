//! What a failure of the object store means for this node: the requests that keep failing, and how
//! long each log directory can take records while none is evicted.
//!
//! Only tiered logs count towards the growth, because retention still shrinks the others.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use ottla_cluster::view::Published;
use ottla_observability::{Registry, Render};
use ottla_replication::Partitions;
use ottla_tiering::bucket::Remote;
use tokio::time::{self, Instant};

const INTERVAL: Duration = Duration::from_secs(5);
/// The rate is the average over this time, or over the recent intervals if that is higher.
const WINDOW: Duration = Duration::from_secs(60);
const RECENT_INTERVALS: usize = 3;

/// The bytes that the tiered logs of one directory have gained recently.
#[derive(Default)]
struct Growth(VecDeque<(Instant, u64)>);

impl Growth {
    /// Returns the bytes per second.
    fn add(&mut self, now: Instant, bytes: u64) -> u64 {
        self.0.retain(|(at, _)| now - *at < WINDOW);
        self.0.push_back((now, bytes));
        let average = |intervals: usize| {
            let sum: u64 = self.0.iter().rev().take(intervals).map(|(_, bytes)| bytes).sum();
            sum.div_ceil(intervals.min(self.0.len()) as u64 * INTERVAL.as_secs())
        };
        average(usize::MAX).max(average(RECENT_INTERVALS))
    }
}

/// Runs until it is dropped.
pub async fn run(
    remote: Remote,
    partitions: Arc<Partitions>,
    published: Published,
    registry: Registry,
) {
    // The registry may outlive the node, and must not keep its directories locked.
    let state = Arc::new((remote, partitions));
    let weak = Arc::downgrade(&state);
    registry.on_render(Box::new(move |out| {
        if let Some(state) = weak.upgrade() {
            render(&state.0, &state.1, out);
        }
    }));
    let (partitions, mut ends) = (&state.1, BTreeMap::new());
    let mut growths = BTreeMap::<String, Growth>::new();
    loop {
        let (before, mut gained) = (std::mem::take(&mut ends), BTreeMap::<String, u64>::new());
        let image = published.image();
        for replica in partitions.all() {
            let (id, log) = (replica.id(), replica.log());
            if image.topic(id.topic).is_some_and(|topic| image.is_tiered(&topic.name)) {
                let bytes = before.get(&id).map_or(0, |end| log.segments().bytes_from(*end));
                *gained.entry(log.directory()).or_default() += bytes;
                ends.insert(id, log.log_end_offset());
            }
        }
        drop(image);
        for directory in partitions.directories() {
            let (location, now) = (directory.location(), Instant::now());
            let bytes = gained.get(&location).copied();
            let rate = growths.entry(location).or_default().add(now, bytes.unwrap_or(0));
            directory.volume().set_tiered_rate(bytes.map(|_| rate));
        }
        time::sleep(INTERVAL).await;
    }
}

fn render(remote: &Remote, partitions: &Partitions, out: &mut Render) {
    for failure in remote.failures().lasting() {
        out.gauge(
            "ottla_remote_store_lasting_failures",
            "Objects or directories in the object store for which a request keeps failing.",
            &[("operation", failure.operation), ("code", &failure.code)],
            failure.targets.into(),
        );
    }
    for directory in partitions.directories() {
        let Some(margin) = directory.outage_margin() else { continue };
        out.gauge(
            "ottla_remote_outage_margin_seconds",
            "Time until a log directory rejects writes if nothing is evicted, at the current rate.",
            &[("directory", &directory.location())],
            margin.as_secs_f64(),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_rises_within_seconds_and_falls_over_a_minute() {
        let (mut growth, start) = (Growth::default(), Instant::now());
        let mut add =
            |step: u32| growth.add(start + INTERVAL * step, if step < 20 { 600 } else { 0 });
        let rates: Vec<_> = (0..32).map(&mut add).collect();
        assert_eq!([0, 11, 19, 25, 31].map(|step| rates[step]), [120, 120, 120, 60, 0]);
        assert_eq!(growth.add(start + INTERVAL * 32, 600), 40);
    }
}
