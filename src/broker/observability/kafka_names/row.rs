//! A row of the table, and the names that each rule set gives to it.

use super::{Kind, NameSets};

/// One of Kafka's metrics, and how it follows from one of ours.
#[derive(Debug, Clone, Copy)]
pub(super) struct Row {
    pub(super) origin: Origin,
    pub(super) kind: Kind,
    pub(super) source: &'static str,
    /// The label values that a sample of the source must have.
    pub(super) filter: &'static [(&'static str, &'static str)],
    by: Option<&'static [Label]>,
    /// The first label of the source, if a copy gives it another name.
    pub(super) renamed: Option<Label>,
    pub(super) value: Value,
    /// Converts our unit to Kafka's.
    pub(super) scale: f64,
    reporter: Reporter,
    /// Strimzi's and Confluent's names, if special rules apply. An empty one is not exported.
    special_names: Option<[&'static str; 2]>,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Origin {
    /// An MBean with a `name` key: its domain and type, and that name.
    Bean(&'static str, &'static str),
    /// An attribute of an MBean without a `name` key: its domain and type, and the attribute.
    Attribute(&'static str, &'static str),
    /// A metric of kafka_exporter.
    Exporter(&'static str),
    /// A metric that keeps its name, and is served with every set.
    Unchanged,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Value {
    Sum,
    /// A counter's recent increase per second.
    Rate,
    /// From the busy time of threads: their recent idle share, from 0 to 1.
    IdleShare,
    /// From the same: the idle time per thread since the start.
    IdleTime,
    /// A histogram's recent quantiles, and its count.
    Quantiles,
    /// A histogram's recent mean.
    Mean,
}

/// Which of the nodes that have the source report the row.
#[derive(Debug, Clone, Copy)]
pub(super) enum Reporter {
    Any,
    Broker,
    Controller,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Label {
    pub(super) ours: &'static str,
    /// The name under Strimzi's rules, or in kafka_exporter.
    pub(super) name: &'static str,
    pub(super) confluent: &'static str,
    /// The value of a label that the source lacks.
    pub(super) fixed: Option<&'static str>,
}

pub(super) const fn label(ours: &'static str, name: &'static str) -> Label {
    Label { ours, name, confluent: name, fixed: None }
}

pub(super) const fn gauge(bean: &'static str, name: &'static str, source: &'static str) -> Row {
    Row::new(Origin::Bean(bean, name), source)
}

/// The `Count` of a meter.
pub(super) const fn meter(bean: &'static str, name: &'static str, source: &'static str) -> Row {
    gauge(bean, name, source).counter()
}

/// A histogram in milliseconds.
pub(super) const fn timer(bean: &'static str, name: &'static str, source: &'static str) -> Row {
    gauge(bean, name, source).value(Value::Quantiles).times(1e3)
}

pub(super) const fn attribute(bean: &'static str, name: &'static str, source: &'static str) -> Row {
    Row::new(Origin::Attribute(bean, name), source)
}

pub(super) const fn exporter(name: &'static str, source: &'static str) -> Row {
    Row::new(Origin::Exporter(name), source)
}

pub(super) const fn unchanged(name: &'static str) -> Row {
    Row::new(Origin::Unchanged, name)
}

impl Row {
    const fn new(origin: Origin, source: &'static str) -> Self {
        Self {
            origin,
            kind: Kind::Gauge,
            source,
            filter: &[],
            by: None,
            renamed: None,
            value: Value::Sum,
            scale: 1.0,
            reporter: Reporter::Any,
            special_names: None,
        }
    }

    pub(super) const fn counter(self) -> Self {
        Self { kind: Kind::Counter, ..self }
    }

    pub(super) const fn only(self, filter: &'static [(&'static str, &'static str)]) -> Self {
        Self { filter, ..self }
    }

    /// Keeps these labels, and adds up the samples that differ only in others. A histogram's other
    /// labels must be in the filter.
    pub(super) const fn by(self, labels: &'static [Label]) -> Self {
        Self { by: Some(labels), ..self }
    }

    /// Renames the first label of a copy. Unlike [`Self::by`], this parses no labels.
    pub(super) const fn renaming(self, first: Label) -> Self {
        Self { renamed: Some(first), ..self }
    }

    pub(super) const fn value(self, value: Value) -> Self {
        Self { value, ..self }
    }

    pub(super) const fn times(self, scale: f64) -> Self {
        Self { scale, ..self }
    }

    pub(super) const fn on(self, reporter: Reporter) -> Self {
        Self { reporter, ..self }
    }

    pub(super) const fn named(self, strimzi: &'static str, confluent: &'static str) -> Self {
        Self { special_names: Some([strimzi, confluent]), ..self }
    }

    /// Whether the row has the source's samples and label values. Any other row has only
    /// [`Self::labels`].
    pub(super) fn is_copy(&self) -> bool {
        self.by.is_none() && self.filter.is_empty() && self.value == Value::Sum && self.scale == 1.0
    }

    pub(super) fn reporter(&self) -> Reporter {
        match self.origin {
            Origin::Bean(bean, _) if super::table::BROKER_BEANS.contains(&bean) => Reporter::Broker,
            _ => self.reporter,
        }
    }

    pub(super) fn labels(&self) -> &'static [Label] {
        self.by.unwrap_or_default()
    }

    /// The row's distinct names in `sets`, each with the sets that use it.
    pub(super) fn names(&self, sets: NameSets) -> Vec<(String, NameSets)> {
        let none = NameSets::NONE;
        let [strimzi, confluent] = match (self.origin, self.special_names) {
            (Origin::Exporter(name), _) => {
                return if sets.exporter {
                    vec![(name.to_owned(), NameSets { exporter: true, ..none })]
                } else {
                    Vec::new()
                };
            }
            (Origin::Unchanged, _) => return vec![(self.source.to_owned(), sets)],
            (_, Some(names)) => names.map(str::to_owned),
            (Origin::Bean(bean, name), None) => bean_names(bean, name, self.kind),
            (Origin::Attribute(bean, name), None) => attribute_names(bean, name),
        };
        let mut names = if strimzi == confluent {
            vec![(strimzi, NameSets { exporter: false, ..sets })]
        } else {
            vec![
                (strimzi, NameSets { strimzi: sets.strimzi, ..none }),
                (confluent, NameSets { confluent: sets.confluent, ..none }),
            ]
        };
        names.retain(|(name, sets)| !name.is_empty() && *sets != none);
        names
    }

    /// Describes the value in Markdown, for the help text and the manual.
    pub(super) fn formula(&self) -> String {
        let operation = match self.value {
            Value::Sum => "",
            Value::Rate => "Rate of ",
            Value::IdleShare => "Idle share from ",
            Value::IdleTime => "Idle time per thread from ",
            Value::Quantiles => "Quantiles of ",
            Value::Mean => "Mean of ",
        };
        let pairs: Vec<_> =
            self.filter.iter().map(|(name, value)| format!("{name}={value:?}")).collect();
        let filter =
            if pairs.is_empty() { String::new() } else { format!("{{{}}}", pairs.join(",")) };
        let scale =
            if self.scale == 1.0 { String::new() } else { format!(" times {}", self.scale) };
        format!("{operation}`{}{filter}`{scale}", self.source)
    }
}

/// Strimzi's and Confluent's names under their generic rules.
fn bean_names(bean: &str, name: &str, kind: Kind) -> [String; 2] {
    let strimzi = match (kind, name.strip_suffix("PerSec"), name.strip_suffix("Percent")) {
        // Strimzi's rules match only domains of two words.
        _ if bean.matches('.').count() > 1 => String::new(),
        (Kind::Counter, Some(stem), _) => join(bean, stem) + "_total",
        (Kind::Counter, None, _) => join(bean, name) + "_count",
        (_, _, Some(stem)) => join(bean, stem) + "_percent",
        _ => join(bean, name),
    };
    [strimzi, join(bean, name)]
}

/// Each rule set drops the hyphens of some types, and only Strimzi's has the Raft channel.
fn attribute_names(bean: &str, attribute: &str) -> [String; 2] {
    let (separated, joined) = (join(bean, attribute), join(&bean.replace('-', ""), attribute));
    match bean {
        super::table::SOCKETS => [separated, joined],
        super::table::RAFT => [joined, separated],
        _ => [joined, String::new()],
    }
}

fn join(bean: &str, name: &str) -> String {
    format!("{bean}_{name}").replace(":type=", "_").replace(['.', '-'], "_").to_ascii_lowercase()
}
