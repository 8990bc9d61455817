//! Converts the metrics of one push into Prometheus series.
//!
//! Names and labels are untrusted. Every name gets a prefix that the node's own metrics lack, only a
//! counter's name ends in `_total`, and the labels that identify the client come from the node.

use std::collections::BTreeMap;

use super::otlp::{self, Attribute, Kind, Malformed, Point};
use crate::Render;

const PREFIX: &str = "kafka_client_";
/// The prefix of the standard metrics, which is left out of their names.
const STANDARD_PREFIX: &str = "org.apache.kafka.";
const COUNTER_SUFFIX: &str = "_total";
const IDENTITY_LABELS: [&str; 3] = ["client_id", "client_instance_id", "principal"];

/// The data points that are read from one push.
pub(super) const POINTS_MAX: usize = 1_000;
/// The attributes of a data point and its resource.
const ATTRIBUTES_MAX: usize = 16;
/// The total length of a series' name, label names and label values.
const SERIES_MAX_BYTES: usize = 512;
/// Longer label values are truncated.
const LABEL_VALUE_MAX_BYTES: usize = 256;

/// The values of the labels that identify a client instance.
#[derive(Debug)]
pub(super) struct Identity {
    pub(super) client_id: String,
    pub(super) instance_id: String,
    pub(super) principal: String,
}

/// The series of one client instance.
#[derive(Debug, Default)]
pub(super) struct Samples {
    values: BTreeMap<Series, Sample>,
    /// The data points of requested metrics that the push had.
    points: usize,
}

/// The name, then each label's name and value, separated by line feeds, which none of them contains.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Series(Box<str>);

#[derive(Debug)]
struct Sample {
    value: f64,
    is_delta: bool,
}

impl Samples {
    /// Reads the metrics whose names `is_requested` accepts.
    pub(super) fn decode(
        payload: &[u8],
        is_requested: impl Fn(&str) -> bool,
    ) -> Result<Self, Malformed> {
        let mut samples = Self::default();
        for resource in otlp::resources(payload) {
            let resource = resource?;
            let shared = resource.attributes()?.take(ATTRIBUTES_MAX + 1);
            let shared = shared.collect::<Result<Vec<_>, _>>()?;
            resource.for_each_metric(|metric| {
                if !is_requested(metric.name) {
                    return Ok(());
                }
                for point in metric.points() {
                    let point = point?;
                    samples.points += 1;
                    if let Some(kind) = metric.kind.filter(|_| samples.points <= POINTS_MAX) {
                        samples.add(metric.name, kind, &shared, point)?;
                    }
                }
                Ok(())
            })?;
        }
        Ok(samples)
    }

    pub(super) fn len(&self) -> usize {
        self.values.len()
    }

    /// The number of requested data points that are not exported.
    pub(super) fn dropped(&self) -> u64 {
        (self.points - self.len()) as u64
    }

    pub(super) fn truncate(&mut self, len: usize) {
        while self.values.len() > len {
            self.values.pop_last();
        }
    }

    /// Turns deltas into totals by adding the values of the previous push.
    pub(super) fn accumulate(&mut self, previous: &Self) {
        for (series, sample) in self.values.iter_mut().filter(|(_, sample)| sample.is_delta) {
            sample.value += previous.values.get(series).map_or(0.0, |before| before.value);
        }
    }

    pub(super) fn render(&self, identity: &Identity, render: &mut Render) {
        const HELP: &str = "Pushed by a Kafka client.";
        let Identity { client_id, instance_id, principal } = identity;
        let identity = [client_id, instance_id, principal].map(String::as_str);
        let mut labels: Vec<_> = IDENTITY_LABELS.into_iter().zip(identity).collect();
        for (series, sample) in &self.values {
            let mut parts = series.0.split('\n');
            let name = parts.next().unwrap_or_default();
            labels.truncate(IDENTITY_LABELS.len());
            while let (Some(label), Some(value)) = (parts.next(), parts.next()) {
                labels.push((label, value));
            }
            if name.ends_with(COUNTER_SUFFIX) {
                render.counter(name, HELP, &labels, sample.value);
            } else {
                render.gauge(name, HELP, &labels, sample.value);
            }
        }
    }

    /// Adds a data point unless it exceeds a limit, has no usable value or repeats a series.
    fn add(
        &mut self,
        name: &str,
        kind: Kind,
        shared: &[Attribute<'_>],
        point: Point<'_>,
    ) -> Result<(), Malformed> {
        let own = point.attributes().take(ATTRIBUTES_MAX + 1).collect::<Result<Vec<_>, _>>()?;
        let (Kind::Gauge { is_delta } | Kind::Counter { is_delta }) = kind;
        // One NaN would make a total NaN permanently.
        let value = point.value()?.filter(|value| !is_delta || value.is_finite());
        if shared.len() + own.len() <= ATTRIBUTES_MAX
            && let Some(value) = value
            && let Some(series) = Series::new(name, kind, shared.iter().chain(&own))
        {
            self.values.entry(series).or_insert(Sample { value, is_delta });
        }
        Ok(())
    }
}

impl Series {
    fn new<'a>(
        name: &str,
        kind: Kind,
        attributes: impl Iterator<Item = &'a Attribute<'a>>,
    ) -> Option<Self> {
        let name = identifier(name.strip_prefix(STANDARD_PREFIX).unwrap_or(name))?;
        let mut text = format!("{PREFIX}{name}");
        match (kind, text.ends_with(COUNTER_SUFFIX)) {
            (Kind::Counter { .. }, false) => text.push_str(COUNTER_SUFFIX),
            (Kind::Gauge { .. }, true) => text.push_str("_value"),
            _ => {}
        }
        let mut labels = BTreeMap::new();
        // Prometheus treats an empty label as absent.
        for (label, value) in attributes.filter(|(_, value)| !value.is_empty()) {
            // It also reserves names that start with `__`.
            let label = identifier(label)?;
            if label.starts_with(|first: char| first.is_ascii_alphabetic())
                && !IDENTITY_LABELS.contains(&label.as_str())
            {
                labels.insert(label, label_value(value));
            }
        }
        for (label, value) in &labels {
            text.extend(["\n", label, "\n", value]);
        }
        (text.len() <= SERIES_MAX_BYTES).then(|| Self(text.into()))
    }
}

/// Replaces the characters that a Prometheus name cannot have. `None` if it is empty or too long.
fn identifier(name: &str) -> Option<String> {
    let replace = |c: char| if c.is_ascii_alphanumeric() { c } else { '_' };
    (1..=SERIES_MAX_BYTES).contains(&name.len()).then(|| name.chars().map(replace).collect())
}

/// Truncates a client's text and replaces its control characters.
pub(super) fn label_value(text: &str) -> String {
    let kept = text.char_indices().take_while(|(at, c)| at + c.len_utf8() <= LABEL_VALUE_MAX_BYTES);
    kept.map(|(_, c)| if c.is_control() { '?' } else { c }).collect()
}
