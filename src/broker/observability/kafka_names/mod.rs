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
#[cfg(test)]
mod tests;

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
