//! The series of traffic and size per topic.
//!
//! At most `ottla.metrics.max.topics` topics have their own series, and the others are added up under
//! [`OTHER`]. Sizes go to the largest topics. A topic keeps its traffic series until it is deleted,
//! or until it is idle and a busy topic needs the place.
//!
//! Invariants:
//! - No counter falls, also when topics are deleted or change places.
//! - Each increase of a topic's counters is added to exactly one series.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use ottla_core::{base::TopicId, service::TopicSample};
use ottla_observability::{OTHER, Render};
use ottla_replication::RequestCounts;
use tokio::time::Instant;

/// How long a topic must be without traffic before a busy one can take its series.
const IDLE: Duration = Duration::from_secs(600);

/// The name and help text of the first elements of [`Traffic`].
const COUNTERS: [(&str, &str); 3] = [
    ("ottla_topic_produced_records_total", "Records in valid batches from producers."),
    ("ottla_topic_produced_bytes_total", "Bytes of valid batches from producers."),
    ("ottla_topic_fetched_bytes_total", "Bytes of batches returned to consumers."),
];

/// The other elements, for detailed scrapes: the name per topic, that of the total, and the help text.
const REQUEST_COUNTERS: [(&str, &str, &str); 4] = [
    (
        "ottla_topic_produce_requests_total",
        "ottla_all_topics_produce_requests_total",
        "Partitions that Produce requests addressed.",
    ),
    (
        "ottla_topic_failed_produce_requests_total",
        "ottla_all_topics_failed_produce_requests_total",
        "Partitions in Produce requests whose batch was rejected.",
    ),
    (
        "ottla_topic_fetch_requests_total",
        "ottla_all_topics_fetch_requests_total",
        "Partitions that Fetch requests read.",
    ),
    (
        "ottla_topic_failed_fetch_requests_total",
        "ottla_all_topics_failed_fetch_requests_total",
        "Partitions in Fetch requests whose records could not be read.",
    ),
];

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Traffic([u64; 7]);

impl Traffic {
    fn of(sample: &TopicSample, requests: &RequestCounts) -> Self {
        let mut all =
            [sample.produced_records, sample.produced_bytes, sample.fetched_bytes, 0, 0, 0, 0];
        all[COUNTERS.len()..].copy_from_slice(requests);
        Self(all)
    }

    fn requests(&self) -> &[u64] {
        &self.0[COUNTERS.len()..]
    }

    /// The increase since `before`. Counters restart if a topic's last replica here is re-created.
    fn since(self, before: Self) -> Self {
        if self.0.iter().zip(before.0).any(|(now, before)| *now < before) {
            return self;
        }
        Self(std::array::from_fn(|index| self.0[index] - before.0[index]))
    }

    fn add(&mut self, increase: Self) {
        self.0.iter_mut().zip(increase.0).for_each(|(total, increase)| *total += increase);
    }

    const fn bytes(self) -> u64 {
        self.0[1] + self.0[2]
    }

    fn render(self, topic: &str, render: &mut Render) {
        for ((name, help), value) in COUNTERS.into_iter().zip(self.0) {
            render.counter(name, help, &[("topic", topic)], value as f64);
        }
        if render.is_detailed() {
            for ((name, _, help), value) in REQUEST_COUNTERS.into_iter().zip(self.requests()) {
                render.counter(name, help, &[("topic", topic)], *value as f64);
            }
        }
    }
}

#[derive(Debug)]
struct Topic {
    /// The topic's counters at the last scrape.
    sampled: Traffic,
    /// The values of its own series, if it has them.
    series: Option<Traffic>,
    last_active: Instant,
}

/// The state between two scrapes.
#[derive(Debug, Default)]
pub struct TopicSeries {
    topics: BTreeMap<TopicId, Topic>,
    other: Traffic,
    /// Includes deleted topics, up to their last scrape.
    total: Traffic,
}

impl TopicSeries {
    /// Renders the series of `samples`, which must be newer than those of the last call.
    pub(crate) fn render(
        &mut self,
        samples: Vec<(TopicSample, RequestCounts)>,
        limit: usize,
        now: Instant,
        render: &mut Render,
    ) {
        self.update(&samples, limit, now);
        if render.is_detailed() {
            for ((_, name, help), value) in REQUEST_COUNTERS.into_iter().zip(self.total.requests())
            {
                render.counter(name, help, &[], *value as f64);
            }
        }
        let mut samples: Vec<_> = samples.into_iter().map(|(sample, _)| sample).collect();
        for sample in &samples {
            if let Some(series) = self.topics.get(&sample.id).and_then(|topic| topic.series) {
                series.render(&sample.name, render);
            }
        }
        samples.sort_by_key(|sample| Reverse(sample.log_bytes));
        let (largest, others) = samples.split_at(limit.min(samples.len()));
        if !others.is_empty() || self.other != Traffic::default() {
            self.other.render(OTHER, render);
        }
        let others_bytes = others.iter().map(|sample| sample.log_bytes).reduce(u64::saturating_add);
        let sizes = largest.iter().map(|sample| (&*sample.name, sample.log_bytes));
        for (topic, bytes) in sizes.chain(others_bytes.map(|bytes| (OTHER, bytes))) {
            render.gauge(
                "ottla_topic_size_bytes",
                "Size of the topic's online replicas on this node.",
                &[("topic", topic)],
                bytes as f64,
            );
        }
        render.gauge(
            "ottla_topics_aggregated",
            "Topics that share one series because they exceed ottla.metrics.max.topics.",
            &[],
            others.len() as f64,
        );
    }

    fn update(&mut self, samples: &[(TopicSample, RequestCounts)], limit: usize, now: Instant) {
        let mut previous = std::mem::take(&mut self.topics);
        let (mut named, mut candidates) = (Vec::new(), Vec::new());
        for (sample, requests) in samples {
            let known = previous.remove(&sample.id);
            let is_new = known.is_none();
            let mut topic = known.unwrap_or_else(|| Topic {
                sampled: Traffic::default(),
                series: None,
                last_active: now,
            });
            let sampled = Traffic::of(sample, requests);
            let increase = sampled.since(topic.sampled);
            topic.sampled = sampled;
            self.total.add(increase);
            if increase.bytes() > 0 {
                topic.last_active = now;
            }
            if let Some(series) = &mut topic.series {
                series.add(increase);
                named.push((topic.last_active, sample.id));
            } else {
                candidates.push((sample.id, increase, is_new));
            }
            self.topics.insert(sample.id, topic);
        }
        // The topic that has been idle for the longest time comes last.
        named.sort_unstable_by_key(|entry| Reverse(*entry));
        for (_, id) in named.split_off(limit.min(named.len())) {
            self.set_series(id, None);
        }
        let mut free = limit - named.len();
        candidates.sort_by_key(|(_, increase, _)| Reverse(increase.bytes()));
        for (id, increase, is_new) in candidates {
            if free == 0
                && increase.bytes() > 0
                && let Some((_, idle)) = named.pop_if(|(active, _)| now - *active >= IDLE)
            {
                self.set_series(idle, None);
                free = 1;
            }
            if free > 0 && is_new {
                self.set_series(id, Some(increase));
            } else {
                // A rate ignores the first value of a series, so a promoted topic starts at zero.
                self.other.add(increase);
                self.set_series(id, (free > 0).then(Traffic::default));
            }
            free = free.saturating_sub(1);
        }
    }

    fn set_series(&mut self, id: TopicId, series: Option<Traffic>) {
        if let Some(topic) = self.topics.get_mut(&id) {
            topic.series = series;
        }
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    const BYTES: &str = "ottla_topic_produced_bytes_total";

    /// Scrapes topics that are given by a letter and the bytes that were produced to them.
    fn scrape(
        series: &mut TopicSeries,
        topics: &[(char, u64)],
        limit: usize,
        now: Instant,
    ) -> Render {
        let samples = topics.iter().map(|(name, bytes)| {
            let id = TopicId(Uuid::from_u128(u128::from(*name)));
            let mut sample = TopicSample::new(id, name.to_string().into());
            (sample.produced_bytes, sample.log_bytes) = (*bytes, *bytes);
            (sample, RequestCounts::default())
        });
        let mut render = Render::default();
        series.render(samples.collect(), limit, now, &mut render);
        render
    }

    fn values<'a>(render: &'a Render, name: &str) -> Vec<(&'a str, f64)> {
        render.gauges(name).collect()
    }

    #[test]
    fn topics_beyond_the_limit_are_added_up_and_their_sum_survives_a_deletion() {
        let (mut series, now) = (TopicSeries::default(), Instant::now());
        let first = scrape(&mut series, &[('a', 1), ('b', 9), ('c', 2)], 1, now);
        assert_eq!(values(&first, BYTES), [("b", 9.0), (OTHER, 3.0)]);
        assert_eq!(values(&first, "ottla_topics_aggregated"), [("", 2.0)]);

        let second = scrape(&mut series, &[('b', 10), ('c', 50)], 1, now);
        assert_eq!(values(&second, BYTES), [("b", 10.0), (OTHER, 51.0)]);
        assert_eq!(values(&second, "ottla_topic_size_bytes"), [("c", 50.0), (OTHER, 10.0)]);

        let third = scrape(&mut series, &[('c', 54)], 1, now);
        assert_eq!(values(&third, BYTES), [("c", 0.0), (OTHER, 55.0)]);
        assert_eq!(values(&third, "ottla_topics_aggregated"), [("", 0.0)]);
        assert_eq!(series.topics.len(), 1);
    }

    #[test]
    fn a_busy_topic_takes_the_series_of_an_idle_one() {
        let (mut series, start) = (TopicSeries::default(), Instant::now());
        scrape(&mut series, &[('a', 5), ('b', 5)], 2, start);
        let early = scrape(&mut series, &[('a', 5), ('b', 6), ('c', 7)], 2, start + IDLE / 2);
        assert_eq!(values(&early, BYTES), [("a", 5.0), ("b", 6.0), (OTHER, 7.0)]);
        let late = scrape(&mut series, &[('a', 5), ('b', 6), ('c', 8)], 2, start + IDLE);
        assert_eq!(values(&late, BYTES), [("b", 6.0), ("c", 0.0), (OTHER, 8.0)]);
    }

    #[test]
    fn counters_keep_rising_when_a_replica_is_created_again_or_the_limit_falls() {
        let (mut series, now) = (TopicSeries::default(), Instant::now());
        scrape(&mut series, &[('a', 10)], 1, now);
        assert_eq!(values(&scrape(&mut series, &[('a', 3)], 1, now), BYTES), [("a", 13.0)]);
        assert_eq!(values(&scrape(&mut series, &[('a', 3)], 0, now), BYTES), [(OTHER, 0.0)]);
        assert_eq!(values(&scrape(&mut series, &[('a', 7)], 0, now), BYTES), [(OTHER, 4.0)]);
    }
}
