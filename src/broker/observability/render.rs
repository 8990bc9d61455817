//! A snapshot of metrics, and its text in Prometheus' format.

use std::{collections::BTreeMap, fmt, fmt::Write as _};

use metrics_exporter_prometheus::formatting::{
    sanitize_label_key, write_help_line, write_type_line,
};

/// The label value of a series that adds up everything beyond a limit. No topic can have this name.
pub const OTHER: &str = "(other)";

/// The metrics of one scrape.
///
/// Keeps all samples of a name together, as the format requires, in whatever order they are added.
#[derive(Debug, Default)]
pub struct Render {
    families: BTreeMap<String, Samples>,
    is_detailed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// The text between the braces of a sample.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Labels(String);

impl Labels {
    pub fn new<'a>(labels: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        let mut text = String::new();
        write_labels(&mut text, labels);
        Self(text)
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }
}

fn write_labels<'a>(text: &mut String, labels: impl Iterator<Item = (&'a str, &'a str)>) {
    let mut separator = "";
    for (name, value) in labels {
        text.push_str(separator);
        separator = ",";
        if name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'_')) {
            text.push_str(name);
        } else {
            text.push_str(&sanitize_label_key(name));
        }
        text.push_str("=\"");
        if value.bytes().any(|byte| matches!(byte, b'\\' | b'"' | b'\n')) {
            // The exporter crate's escaping keeps a backslash pair as it is, so two values could
            // give one series.
            text.push_str(&value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n"));
        } else {
            text.push_str(value);
        }
        text.push('"');
    }
}

/// The value of the label `name` in formatted labels. It remains escaped.
pub(super) fn label_value<'a>(mut labels: &'a str, name: &str) -> Option<&'a str> {
    loop {
        let (found, rest) = labels.split_once('=')?;
        // The value starts after a quote, and ends at the next one that is not escaped.
        let mut end = 1;
        loop {
            match *rest.as_bytes().get(end)? {
                b'"' => break,
                b'\\' => end += 2,
                _ => end += 1,
            }
        }
        if found == name {
            return rest.get(1..end);
        }
        labels = rest.get(end + 2..)?;
    }
}

/// A number in Prometheus' spelling, which differs from Rust's for the infinities.
struct Float(f64);

impl fmt::Display for Float {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Most values are whole numbers, which are faster to format as integers.
        let whole = self.0 as i64;
        match self.0 {
            f64::INFINITY => f.write_str("+Inf"),
            f64::NEG_INFINITY => f.write_str("-Inf"),
            number if whole as f64 == number && number.abs() < 1e15 => fmt::Display::fmt(&whole, f),
            number => fmt::Display::fmt(&number, f),
        }
    }
}

impl Render {
    /// An empty snapshot for a scrape that includes the detailed series.
    pub(crate) fn detailed() -> Self {
        Self { families: BTreeMap::new(), is_detailed: true }
    }

    /// Whether to add the series that are too many for `/metrics`, such as those per partition.
    pub const fn is_detailed(&self) -> bool {
        self.is_detailed
    }

    /// Adds a sample of the gauge `name`. Names end in their unit; names and labels are like those
    /// of a Rust variable.
    pub fn gauge(&mut self, name: &str, help: &str, labels: &[(&str, &str)], value: f64) {
        self.add(name, help, Kind::Gauge, labels, value);
    }

    /// Adds a sample of the counter `name`, which only rises while the process runs. Names end in
    /// `_total`.
    pub fn counter(&mut self, name: &str, help: &str, labels: &[(&str, &str)], value: f64) {
        self.add(name, help, Kind::Counter, labels, value);
    }

    /// Like [`Self::gauge`], for labels that many gauges share.
    pub fn gauge_with(&mut self, name: &str, help: &str, labels: &Labels, value: f64) {
        let family = match self.families.get_mut(name) {
            Some(family) => family,
            None => self.family(name, help, Kind::Gauge),
        };
        debug_assert_eq!(family.kind, Kind::Gauge, "{name} is of two kinds");
        family.push(labels.as_str(), value);
    }

    fn add(&mut self, name: &str, help: &str, kind: Kind, labels: &[(&str, &str)], value: f64) {
        let family = match self.families.get_mut(name) {
            Some(family) => family,
            None => self.family(name, help, kind),
        };
        debug_assert_eq!(family.kind, kind, "{name} is of two kinds");
        write_labels(&mut family.labels, labels.iter().copied());
        family.values.push((family.labels.len(), value));
    }

    /// The samples of a gauge: the label's value, which is empty if there is no label, and the
    /// number. With several labels, the text spans from the first value to the last.
    pub fn gauges(&self, name: &str) -> impl Iterator<Item = (&str, f64)> + use<'_> {
        self.samples(name).into_iter().flat_map(Samples::values).map(|(labels, value)| {
            let label = labels.split_once('"').and_then(|(_, rest)| rest.strip_suffix('"'));
            (label.unwrap_or(""), value)
        })
    }

    pub(super) fn samples(&self, name: &str) -> Option<&Samples> {
        self.families.get(name)
    }

    pub(super) fn family(&mut self, name: &str, help: &str, kind: Kind) -> &mut Samples {
        let family = self.families.entry(name.to_owned()).or_insert_with(|| Samples {
            kind,
            help: help.to_owned(),
            labels: String::new(),
            values: Vec::new(),
            histograms: Vec::new(),
        });
        debug_assert_eq!(family.kind, kind, "{name} is of two kinds");
        family
    }

    pub(super) fn finish(self) -> String {
        let mut text = String::new();
        for (name, family) in self.families {
            family.write(&name, &mut text);
        }
        text
    }
}

impl Kind {
    const fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

/// The series of one name.
#[derive(Debug)]
pub(super) struct Samples {
    kind: Kind,
    help: String,
    /// The labels of all `values`, concatenated, so that a sample needs no allocation.
    labels: String,
    /// The end of each sample's labels, and its value.
    values: Vec<(usize, f64)>,
    pub(super) histograms: Vec<Distribution>,
}

/// One series of a histogram.
#[derive(Debug)]
pub(super) struct Distribution {
    pub(super) labels: Labels,
    /// The inclusive upper bounds of the buckets, ascending.
    pub(super) bounds: &'static [f64],
    /// One count per bound, and one for the values above all bounds. Not cumulative.
    pub(super) counts: Vec<u64>,
    pub(super) sum: f64,
}

impl Samples {
    /// Adds a sample whose labels are already formatted.
    pub(super) fn push(&mut self, labels: &str, value: f64) {
        self.labels.push_str(labels);
        self.values.push((self.labels.len(), value));
    }

    /// Adds the samples of another counter or gauge.
    pub(super) fn append(&mut self, other: &Self) {
        let start = self.labels.len();
        self.labels.push_str(&other.labels);
        self.values.extend(other.values.iter().map(|&(end, value)| (start + end, value)));
    }

    /// Like [`Self::append`], and renames each sample's first label, which must be `from`.
    pub(super) fn append_renamed(&mut self, other: &Self, from: &str, to: &str) {
        for (labels, value) in other.values() {
            let rest = labels.strip_prefix(from);
            debug_assert!(rest.is_some(), "{labels} does not start with {from}");
            self.labels.extend(rest.map(|_| to));
            self.push(rest.unwrap_or(labels), value);
        }
    }

    /// The formatted labels and the value of each sample of a counter or gauge.
    pub(super) fn values(&self) -> impl Iterator<Item = (&str, f64)> {
        let mut start = 0;
        self.values.iter().map(move |&(end, value)| {
            (&self.labels[std::mem::replace(&mut start, end)..end], value)
        })
    }

    fn write(&self, name: &str, text: &mut String) {
        if !self.help.is_empty() {
            write_help_line(text, name, None, None, &self.help);
        }
        write_type_line(text, name, None, None, self.kind.name());
        for (labels, value) in self.values() {
            write_sample(text, name, labels, value);
        }
        for histogram in &self.histograms {
            histogram.write(name, text);
        }
    }
}

impl Distribution {
    fn write(&self, name: &str, text: &mut String) {
        let labels = self.labels.as_str();
        let comma = if labels.is_empty() { "" } else { "," };
        let mut total = 0_u64;
        for (bound, count) in self.bounds.iter().copied().chain([f64::INFINITY]).zip(&self.counts) {
            total += count;
            // Writing to a string cannot fail.
            let _ =
                writeln!(text, "{name}_bucket{{{labels}{comma}le=\"{}\"}} {total}", Float(bound));
        }
        write_sample(text, &format!("{name}_sum"), labels, self.sum);
        write_sample(text, &format!("{name}_count"), labels, total as f64);
    }
}

fn write_sample(text: &mut String, name: &str, labels: &str, value: f64) {
    text.push_str(name);
    if !labels.is_empty() {
        text.push('{');
        text.push_str(labels);
        text.push('}');
    }
    // Writing to a string cannot fail.
    let _ = writeln!(text, " {}", Float(value));
}
