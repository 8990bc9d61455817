//! The node's metrics under the names that Kafka's dashboards and alerts use.
//!
//! [`table`] maps each name to a metric of the registry. This module measures nothing. It owns only
//! the moving averages behind rates, shares and quantiles, which advance with each scrape.
//!
//! Invariants:
//! - A name has a series only if its source has one.
//! - A name that two rule sets share is served once, so sums do not depend on the selected sets.
//!
//! References: the JMX exporter rules of Strimzi (`examples/metrics/kafka-metrics.yaml`) and of
//! Confluent's jmx-monitoring-stacks (`kafka_broker.yml`), and kafka_exporter's README.

mod moving;
mod row;
mod table;

use std::{collections::BTreeMap, str::FromStr};

use tokio::time::Instant;

use super::render::{Kind, Render, Samples, label_value};
use moving::{Moving, quantile};
use row::{Label, Reporter, Row, Value};

/// Kafka's percentiles, as the rules spell them.
const QUANTILES: [(&str, f64); 6] = [
    ("0.50", 0.5),
    ("0.75", 0.75),
    ("0.95", 0.95),
    ("0.98", 0.98),
    ("0.99", 0.99),
    ("0.999", 0.999),
];

/// The sets of names that a scrape requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NameSets {
    strimzi: bool,
    confluent: bool,
    exporter: bool,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "{0:?} is not a set of metric names; use strimzi, confluent or exporter, separated by commas"
)]
pub(super) struct UnknownNameSet(String);

impl NameSets {
    pub(super) const ALL: Self = Self { strimzi: true, confluent: true, exporter: true };
    const NONE: Self = Self { strimzi: false, confluent: false, exporter: false };
}

impl FromStr for NameSets {
    type Err = UnknownNameSet;

    fn from_str(list: &str) -> Result<Self, UnknownNameSet> {
        let mut sets = Self::NONE;
        for name in list.split(',') {
            match name.trim() {
                "strimzi" => sets.strimzi = true,
                "confluent" => sets.confluent = true,
                "exporter" => sets.exporter = true,
                other => return Err(UnknownNameSet(other.to_owned())),
            }
        }
        Ok(sets)
    }
}

/// The values of a row's labels, escaped as in the text format.
type Key<'a> = Vec<&'a str>;

/// The state between two scrapes.
#[derive(Debug)]
pub(super) struct Translator {
    started: Instant,
    /// By row and label values. Such rows have only labels from closed sets.
    averages: BTreeMap<(usize, String), Moving>,
}

/// One series of a row, before its unit is converted.
struct Series<'a> {
    key: Key<'a>,
    part: Part,
    value: f64,
}

#[derive(Clone, Copy)]
enum Part {
    Value,
    Quantile(&'static str),
    /// The number of values in a histogram.
    Count,
}

impl Translator {
    /// `started` is the time at which the node's counters were 0.
    pub(super) const fn new(started: Instant) -> Self {
        Self { started, averages: BTreeMap::new() }
    }

    /// Translates a detailed snapshot, which must be newer than that of the last call.
    pub(super) fn translate(&mut self, ours: &Render, sets: NameSets, now: Instant) -> Render {
        let mut out = Render::default();
        let uptime_seconds = (now - self.started).as_secs_f64();
        for (index, row) in table::ROWS.iter().enumerate() {
            let names = row.names(sets);
            let Some(source) = ours.samples(row.source) else { continue };
            if names.is_empty() || !is_reporter(ours, row.reporter()) {
                continue;
            }
            let help = format!("{}.", row.formula().replace('`', ""));
            if row.is_copy() {
                for (name, _) in &names {
                    let family = out.family(name, &help, row.kind);
                    match row.renamed {
                        Some(first) => family.append_renamed(source, first.ours, first.name),
                        None => family.append(source),
                    }
                }
                continue;
            }
            let series = match row.value {
                Value::Quantiles | Value::Mean => self.summarize(index, source, uptime_seconds),
                _ => self.compute(index, ours, uptime_seconds),
            };
            for (name, sets) in names {
                write(row, &name, &help, sets, &series, &mut out);
            }
        }
        out
    }

    /// The series of a row whose source is a counter or a gauge.
    fn compute<'a>(
        &mut self,
        index: usize,
        ours: &'a Render,
        uptime_seconds: f64,
    ) -> Vec<Series<'a>> {
        let row = &table::ROWS[index];
        let series = sums(row, ours, row.source).into_iter().filter_map(|(key, total)| {
            let positive = |name: &str| sums(row, ours, name).remove(&key).filter(|it| *it > 0.0);
            let value = match row.value {
                Value::Rate => {
                    self.average(index, &key, &[total, uptime_seconds], uptime_seconds).ratio()?
                }
                Value::IdleShare => {
                    let totals = [total, positive(table::THREAD_CAPACITY)?];
                    (1.0 - self.average(index, &key, &totals, uptime_seconds).ratio()?).max(0.0)
                }
                Value::IdleTime => {
                    let idle =
                        (positive(table::THREAD_CAPACITY)? - total) / positive(table::THREADS)?;
                    // Busy time is published in steps, so the difference can fall. A counter must not.
                    self.average(index, &key, &[idle], uptime_seconds).totals()[0]
                }
                Value::Sum | Value::Quantiles | Value::Mean => total,
            };
            Some(Series { key, part: Part::Value, value })
        });
        series.collect()
    }

    /// The series of a row whose source is a histogram.
    fn summarize<'a>(
        &mut self,
        index: usize,
        source: &'a Samples,
        uptime_seconds: f64,
    ) -> Vec<Series<'a>> {
        let row = &table::ROWS[index];
        let mut series = Vec::new();
        for histogram in &source.histograms {
            let Some(key) = select(row, histogram.labels.as_str()) else { continue };
            let count = histogram.counts.iter().sum::<u64>() as f64;
            let mut totals = vec![histogram.sum, count];
            totals.extend(histogram.counts.iter().map(|count| *count as f64));
            let average = self.average(index, &key, &totals, uptime_seconds);
            let Some(mean) = average.ratio() else { continue };
            let mut add = |part, value| series.push(Series { key: key.clone(), part, value });
            if row.value == Value::Mean {
                add(Part::Value, mean);
                continue;
            }
            for (label, share) in QUANTILES {
                let value = quantile(histogram.bounds, &average.increases()[2..], mean, share);
                add(Part::Quantile(label), value);
            }
            add(Part::Count, count);
        }
        series
    }

    fn average(
        &mut self,
        index: usize,
        key: &[&str],
        totals: &[f64],
        uptime_seconds: f64,
    ) -> &Moving {
        let average = self.averages.entry((index, key.join("\n"))).or_default();
        average.advance(totals, uptime_seconds);
        average
    }
}

fn is_reporter(ours: &Render, reporter: Reporter) -> bool {
    match reporter {
        Reporter::Any => true,
        Reporter::Broker => ours.samples(table::BROKER_STATE).is_some(),
        Reporter::Controller => ours.gauges(table::IS_CONTROLLER).any(|(_, value)| value > 0.0),
    }
}

/// The samples of `name` that pass the row's filter, added up by the row's labels.
fn sums<'a>(row: &Row, ours: &'a Render, name: &str) -> BTreeMap<Key<'a>, f64> {
    let (mut sums, mut prefix) = (BTreeMap::new(), String::new());
    let mut samples = ours.samples(name).into_iter().flat_map(Samples::values).peekable();
    while let Some((labels, mut sum)) = samples.next() {
        let Some(key) = select(row, labels) else { continue };
        if row.filter.is_empty() {
            // The partitions of a topic are adjacent, so only the first one's labels are parsed.
            prefix.clear();
            for (label, value) in row.labels().iter().zip(&key) {
                push_label(&mut prefix, label.ours, value);
            }
            while let Some((_, value)) = samples.next_if(|next| next.0.starts_with(&prefix)) {
                sum += value;
            }
        }
        *sums.entry(key).or_insert(0.0) += sum;
    }
    sums
}

/// The key of a sample, if it passes the row's filter.
fn select<'a>(row: &Row, labels: &'a str) -> Option<Key<'a>> {
    if row.filter.iter().any(|(name, value)| label_value(labels, name) != Some(*value)) {
        return None;
    }
    row.labels()
        .iter()
        .map(|label| label.fixed.or_else(|| label_value(labels, label.ours)))
        .collect()
}

/// Adds `series` under a name that belongs to `sets`.
fn write(
    row: &Row,
    name: &str,
    help: &str,
    sets: NameSets,
    series: &[Series<'_>],
    out: &mut Render,
) {
    for Series { key, part, value } in series {
        let mut add = |key: &[&str]| {
            let mut labels = spell(row.labels(), key, sets);
            if let Part::Quantile(quantile) = part {
                push_label(&mut labels, "quantile", quantile);
            }
            match part {
                Part::Count if sets.strimzi => {
                    let help = "The number of measurements.";
                    out.family(&format!("{name}_count"), help, Kind::Counter).push(&labels, *value);
                }
                // Confluent's rules give the count the name of the quantiles.
                Part::Count => out.family(name, help, row.kind).push(&labels, *value),
                _ => out.family(name, help, row.kind).push(&labels, value * row.scale),
            }
        };
        add(key.as_slice());
        // Kafka reports a consumer's fetch under both names. Followers send no Fetch here.
        if row.labels() == table::BY_REQUEST && key[0] == "Fetch" {
            add(&["FetchConsumer"]);
        }
    }
}

/// Formats the labels. If the sets spell a label differently, the series has both spellings.
fn spell(labels: &[Label], key: &[&str], sets: NameSets) -> String {
    let mut text = String::new();
    for (label, value) in labels.iter().zip(key) {
        push_label(&mut text, if sets.confluent { label.confluent } else { label.name }, value);
        if sets.confluent && sets.strimzi && label.name != label.confluent {
            push_label(&mut text, label.name, value);
        }
    }
    text
}

fn push_label(text: &mut String, name: &str, escaped_value: &str) {
    let comma = if text.is_empty() { "" } else { "," };
    text.extend([comma, name, "=\"", escaped_value, "\""]);
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, env, fs, path::Path, time::Duration};

    use metrics::{counter, histogram, with_local_recorder};
    use tokio::time::Instant;

    use super::{
        NameSets, Translator,
        row::{Origin, Reporter, Row},
        table::{self, ROWS},
    };
    use crate::{Registry, Render};

    /// The sample lines of a scrape, `seconds` after the start.
    fn scrape(translator: &mut Translator, ours: &Render, sets: &str, seconds: u64) -> Vec<String> {
        let now = translator.started + Duration::from_secs(seconds);
        let text = translator.translate(ours, sets.parse().unwrap(), now).finish();
        text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect()
    }

    fn once(ours: &Render, sets: &str) -> Vec<String> {
        scrape(&mut Translator::new(Instant::now()), ours, sets, 1)
    }

    /// Checks the one series whose name and labels end in `suffix`.
    #[track_caller]
    fn assert_near(lines: &[String], suffix: &str, expected: f64) {
        let samples = lines.iter().filter_map(|line| line.rsplit_once(' '));
        let found: Vec<f64> =
            samples.filter(|it| it.0.ends_with(suffix)).map(|it| it.1.parse().unwrap()).collect();
        let is_near = found.len() == 1 && (found[0] - expected).abs() <= expected * 1e-3;
        assert!(is_near, "{suffix} is {found:?}, expected {expected}: {lines:#?}");
    }

    #[test]
    fn nothing_is_served_without_a_measurement() {
        assert_eq!(once(&Render::default(), "strimzi,confluent,exporter"), Vec::<String>::new());
    }

    #[test]
    fn a_shared_name_has_one_series_with_the_labels_of_each_set() {
        let mut ours = Render::default();
        ours.gauge(table::BROKER_STATE, "", &[], 3.0);
        ours.gauge("ottla_follower_max_lag_records", "", &[], 7.0);
        for (sets, labels) in [
            ("strimzi", r#"clientId="Replica""#),
            ("confluent", r#"clientid="Replica""#),
            ("strimzi,confluent", r#"clientid="Replica",clientId="Replica""#),
        ] {
            assert_eq!(
                once(&ours, sets),
                [
                    "kafka_server_kafkaserver_brokerstate 3".to_owned(),
                    format!("kafka_server_replicafetchermanager_maxlag{{{labels}}} 7")
                ]
            );
        }
        assert!(once(&ours, "exporter").is_empty());
    }

    #[test]
    fn a_sum_separates_similar_topics_in_any_order() {
        let mut ours = Render::default();
        for (topic, partition, lag) in
            [("t", "0", 1.0), ("t", "1", 2.0), ("t2", "0", 4.0), ("t", "2", 8.0)]
        {
            let labels = [("group", "g"), ("topic", topic), ("partition", partition)];
            ours.gauge("ottla_group_lag_records", "", &labels, lag);
        }
        let lines = once(&ours, "exporter");
        assert_near(&lines, r#"_sum{consumergroup="g",topic="t"}"#, 11.0);
        assert_near(&lines, r#"_sum{consumergroup="g",topic="t2"}"#, 4.0);
    }

    #[test]
    fn label_values_survive_renaming_and_sums() {
        let mut ours = Render::default();
        for (partition, lag) in [("0", 96.0), ("1", 3.0)] {
            let labels = [("group", "é\",topic=\"x\n\\"), ("topic", "t"), ("partition", partition)];
            ours.gauge("ottla_group_lag_records", "", &labels, lag);
        }
        let labels = r#"consumergroup="é\",topic=\"x\n\\",topic="t""#;
        let expected = [
            format!("kafka_consumergroup_lag{{{labels},partition=\"0\"}} 96"),
            format!("kafka_consumergroup_lag{{{labels},partition=\"1\"}} 3"),
            format!("kafka_consumergroup_lag_sum{{{labels}}} 99"),
        ];
        assert_eq!(once(&ours, "exporter"), expected);
    }

    #[test]
    fn an_incomplete_lag_is_reported() {
        for gap in ["partitions_left_out", "shards_left_out", "partitions_aggregated"] {
            let (mut ours, name) = (Render::default(), format!("ottla_group_lag_{gap}"));
            ours.gauge(&name, "", &[], 2.0);
            assert_eq!(once(&ours, "exporter"), [format!("{name} 2")]);
        }
    }

    #[test]
    fn a_standby_controller_counts_neither_topics_nor_as_a_broker() {
        let mut ours = Render::default();
        for (name, value) in [
            (table::IS_CONTROLLER, 0.0),
            ("ottla_topics", 4.0),
            ("ottla_leaders", 0.0),
            ("ottla_under_replicated_partitions", 0.0),
            ("ottla_produced_bytes_total", 0.0),
            ("ottla_group_offsets", 0.0),
        ] {
            ours.gauge(name, "", &[], value);
        }
        assert_eq!(
            once(&ours, "strimzi"),
            ["kafka_controller_kafkacontroller_activecontrollercount 0"]
        );
    }

    #[test]
    fn a_rate_does_not_depend_on_the_scrape_interval() {
        for interval in [1, 15, 60] {
            let (registry, mut translator) = (Registry::new(), Translator::new(Instant::now()));
            let entries =
                with_local_recorder(&registry, || counter!("ottla_raft_appended_entries_total"));
            let mut lines = Vec::new();
            // Ten per second for ten minutes, and none for one minute.
            for seconds in (0..=660_u64).step_by(interval) {
                entries.absolute(10 * seconds.min(600));
                lines = scrape(&mut translator, &registry.snapshot(), "strimzi", seconds);
            }
            assert_near(&lines, "raftmetrics_append_records_rate", 10.0 / std::f64::consts::E);
        }
    }

    #[test]
    fn the_idle_share_follows_the_load_and_the_idle_time_never_falls() {
        let mut translator = Translator::new(Instant::now());
        for (seconds, busy, share) in [(1_000_u64, 1_000.0, 0.75), (2_000, 5_100.0, 0.0)] {
            let (mut ours, pool) = (Render::default(), [("pool", "data")]);
            ours.counter("ottla_thread_busy_seconds_total", "", &pool, busy);
            ours.counter(table::THREAD_CAPACITY, "", &pool, 4.0 * seconds as f64);
            ours.gauge(table::THREADS, "", &pool, 4.0);
            let lines = scrape(&mut translator, &ours, "strimzi,confluent", seconds);
            assert_near(&lines, "_networkprocessoravgidle_percent", share);
            assert_near(&lines, "_requesthandleravgidlepercent_oneminuterate", share);
            assert_near(&lines, "_requesthandleravgidlepercent", 750e9);
        }
    }

    #[test]
    fn quantiles_are_recent_milliseconds_and_last_while_idle() {
        let (registry, mut translator) = (Registry::new(), Translator::new(Instant::now()));
        let [local, remote] = ["local", "remote"].map(|stage| {
            with_local_recorder(
                &registry,
                || histogram!("ottla_request_stage_seconds", "api" => "Fetch", "stage" => stage),
            )
        });
        let median = r#"localtimems{request="FetchConsumer",quantile="0.50"}"#;
        (0..1_000).for_each(|_| local.record(0.007));
        remote.record(0.0);
        assert!(!registry.render().contains("stage"));
        let lines = scrape(&mut translator, &registry.detailed_snapshot(), "confluent", 10);
        assert_near(&lines, median, 7.5);
        assert_near(&lines, r#"localtimems{request="Fetch"}"#, 1_000.0);
        assert_near(&lines, r#"remotetimems{request="Fetch",quantile="0.99"}"#, 0.0);

        local.record(0.7);
        for day in 1..40 {
            let lines =
                scrape(&mut translator, &registry.detailed_snapshot(), "strimzi", day * 86_400);
            assert_near(&lines, median, 750.0);
            assert_near(&lines, r#"localtimems_count{request="Fetch"}"#, 1_001.0);
        }
    }

    #[test]
    fn only_a_topic_meter_and_its_total_share_a_name() {
        let mut seen = BTreeSet::new();
        for row in ROWS {
            for (name, _) in row.names(NameSets::ALL) {
                assert!(seen.insert((name, row.source.starts_with("ottla_topic_"))), "{row:?}");
            }
        }
    }

    const REFERENCE_INTRO: &str = "\
# Kafka's metric names

<!-- Generated; do not edit. Run: OTTLA_UPDATE_DOCS=1 cargo test --workspace --lib kafka_names -->

[`/metrics/kafka`](../operations/kafka-metrics.md) serves these names. (S) marks a name that only Strimzi's rules give, and (C) one that
only Confluent's give. [Metrics](metrics.md) describes the sources.
";

    /// The section of the reference that a row belongs to, and its line.
    fn reference_line(row: &Row) -> (&'static str, String) {
        let (section, jmx) = match row.origin {
            Origin::Bean(bean, name) | Origin::Attribute(bean, name) => (bean, name),
            Origin::Exporter(_) => ("kafka_exporter", "None"),
            Origin::Unchanged => ("Unchanged names", "None"),
        };
        let names = row.names(NameSets::ALL).into_iter().map(|(name, sets)| {
            match (sets.strimzi, sets.confluent) {
                (true, false) => format!("`{name}` (S)"),
                (false, true) => format!("`{name}` (C)"),
                _ => format!("`{name}`"),
            }
        });
        let names = names.collect::<Vec<_>>().join(", ");
        let reporter = match row.reporter() {
            Reporter::Any => "",
            Reporter::Broker => ", on brokers",
            Reporter::Controller => ", on the active controller",
        };
        (section, format!("| {jmx} | {names} | {}{reporter} |\n", row.formula()))
    }

    #[test]
    fn the_reference_is_current() {
        let (mut page, mut current) = (REFERENCE_INTRO.to_owned(), "");
        for (section, line) in ROWS.iter().map(reference_line) {
            if section != current {
                page.extend([
                    "\n## ",
                    section,
                    "\n\n| JMX name | Prometheus names | Source |\n|---|---|---|\n",
                ]);
                current = section;
            }
            page.push_str(&line);
        }
        let path = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../../docs/reference/kafka-metric-names.md");
        if env::var_os("OTTLA_UPDATE_DOCS").is_some_and(|value| value == "1") {
            fs::write(&path, &page).unwrap();
        }
        let stored = fs::read_to_string(path).unwrap_or_default();
        assert!(
            stored == page,
            "docs/reference/kafka-metric-names.md is stale; it must be:\n{page}"
        );
    }
}
