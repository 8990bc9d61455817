//! The rules for types, enumerations, numbers and strings.

use std::cmp::Ordering;

use serde_json::{Number, Value};

use super::{Checked, Checker, Findings, Side, Writer};
use crate::format::json::{
    graph::{Bound, Count, Node, NodeId, Types},
    value::{self, excerpt},
};

/// A keyword that limits a value, with the rules for a new limit and for a stricter one.
pub(super) struct Limit {
    pub(super) keyword: &'static str,
    pub(super) added: &'static str,
    pub(super) tightened: &'static str,
}

impl Limit {
    pub(super) const fn new(
        keyword: &'static str,
        added: &'static str,
        tightened: &'static str,
    ) -> Self {
        Self { keyword, added, tightened }
    }

    fn violated(&self, reader: impl ToString, writer: Option<impl ToString>) -> Findings {
        let (keyword, reader) = (self.keyword, excerpt(reader.to_string()));
        let (rule, writer) = match writer {
            Some(writer) => (self.tightened, format!("'s is {}", excerpt(writer.to_string()))),
            None => (self.added, " has none".to_owned()),
        };
        let description = format!("the reader's `{keyword}` is {reader}, but the writer{writer}");
        Findings::one(rule, &format!("/{keyword}"), description)
    }
}

const MINIMUM: [Limit; 2] = [
    Limit::new("minimum", "MINIMUM_ADDED", "MINIMUM_INCREASED"),
    Limit::new("exclusiveMinimum", "EXCLUSIVE_MINIMUM_ADDED", "EXCLUSIVE_MINIMUM_INCREASED"),
];
const MAXIMUM: [Limit; 2] = [
    Limit::new("maximum", "MAXIMUM_ADDED", "MAXIMUM_DECREASED"),
    Limit::new("exclusiveMaximum", "EXCLUSIVE_MAXIMUM_ADDED", "EXCLUSIVE_MAXIMUM_DECREASED"),
];
const LENGTH: [Limit; 2] = [
    Limit::new("minLength", "MIN_LENGTH_ADDED", "MIN_LENGTH_INCREASED"),
    Limit::new("maxLength", "MAX_LENGTH_ADDED", "MAX_LENGTH_DECREASED"),
];
const PATTERN: Limit = Limit::new("pattern", "PATTERN_ADDED", "PATTERN_CHANGED");

pub(super) fn compare_counts([min, max]: &[Limit; 2], reader: Count, writer: Count) -> Findings {
    let mut findings = Findings::default();
    if reader.min > writer.min {
        findings.merge("", min.violated(reader.min, Some(writer.min).filter(|n| *n > 0)));
    }
    if reader.max < writer.max {
        findings.merge("", max.violated(reader.max, Some(writer.max).filter(|n| *n < u64::MAX)));
    }
    findings
}

pub(super) fn type_mismatch(reader: Types, writer: Types) -> Findings {
    let rule = if reader.overlaps(writer) { "TYPE_NARROWED" } else { "TYPE_CHANGED" };
    Findings::one(rule, "", format!("the reader accepts {reader}, but the writer allows {writer}"))
}

impl Checker<'_> {
    /// If the writer has a finite list of values, validates each of them against the reader.
    pub(super) fn compare_values(
        &mut self,
        reader: NodeId,
        writer: &Writer,
    ) -> Checked<Option<Findings>> {
        static SIMPLE: [Value; 3] = [Value::Null, Value::Bool(false), Value::Bool(true)];
        let values: Vec<_> = match writer.nodes(self.writer).find_map(|node| node.values.as_ref()) {
            Some(values) => values.values().collect(),
            None if writer.types - Types::NULL - Types::BOOLEAN == Types::NONE => {
                SIMPLE.iter().collect()
            }
            None => return Ok(None),
        };
        self.pay(values.len())?;
        let node = &self.reader[reader];
        let plain = Node { types: node.types, has_default: node.has_default, ..Node::default() };
        for value in values.into_iter().filter(|value| writer.types.overlaps(Types::of(value))) {
            let has_type = node.types.overlaps(Types::of(value));
            let is_accepted =
                has_type && (*node == plain || self.accepts(Side::Reader, reader, value)?);
            if is_accepted || !self.writer_accepts(writer, value)? {
                continue;
            }
            if !has_type {
                return Ok(Some(type_mismatch(
                    node.types,
                    writer.types & (node.types | Types::of(value)),
                )));
            }
            let shown = value.to_string();
            self.pay(shown.len() / 8)?;
            let description =
                format!("the writer allows {}, but the reader does not", excerpt(shown));
            return Ok(Some(Findings::one("ENUM_ARRAY_NARROWED", "", description)));
        }
        Ok(Some(Findings::default()))
    }

    pub(super) fn writer_accepts(&mut self, writer: &Writer, value: &Value) -> Checked<bool> {
        for part in &writer.parts {
            if !self.accepts(Side::Writer, *part, value)? {
                return Ok(false);
            }
        }
        Ok(writer.types.overlaps(Types::of(value)))
    }

    pub(super) fn compare_numbers(&self, reader: &Node, writer: &Writer) -> Findings {
        let integers = !writer.types.overlaps(Types::FRACTION);
        let parts = || writer.nodes(self.writer);
        let minima: Vec<_> = parts().filter_map(|part| part.minimum.as_ref()).collect();
        let maxima: Vec<_> = parts().filter_map(|part| part.maximum.as_ref()).collect();
        let mut findings = Findings::default();
        for (bound, written, limits, inward) in [
            (&reader.minimum, minima, &MINIMUM, Ordering::Greater),
            (&reader.maximum, maxima, &MAXIMUM, Ordering::Less),
        ] {
            let Some(bound) = bound else { continue };
            if !written.iter().any(|written| implies(written, bound, inward, integers)) {
                let limit = &limits[usize::from(bound.exclusive)];
                findings.merge("", limit.violated(&bound.limit, written.first().map(|b| &b.limit)));
            }
        }
        if let Some(divisor) = &reader.multiple_of {
            let written: Vec<_> = parts().filter_map(|part| part.multiple_of.as_ref()).collect();
            let one = Number::from(1);
            let mut factors = written.iter().copied().chain(integers.then_some(&one));
            if !factors.any(|factor| value::is_multiple(factor, divisor)) {
                let expanded = written.iter().any(|factor| value::is_multiple(divisor, factor));
                let rule = if expanded { "MULTIPLE_OF_EXPANDED" } else { "MULTIPLE_OF_CHANGED" };
                let limit = Limit::new("multipleOf", "MULTIPLE_OF_ADDED", rule);
                findings.merge("", limit.violated(divisor, written.first()));
            }
        }
        findings
    }

    pub(super) fn compare_strings(&self, reader: &Node, writer: &Writer) -> Findings {
        let length = writer.count(self.writer, |part| part.length);
        let mut findings = compare_counts(&LENGTH, reader.length, length);
        let written = || writer.nodes(self.writer).filter_map(|part| part.pattern.as_ref());
        if let Some(pattern) = &reader.pattern
            && !written().any(|written| written == pattern)
        {
            findings.merge("", PATTERN.violated(pattern, written().next()));
        }
        findings
    }
}

/// Whether every number within `writer` is within `reader`. `inward` is how a stricter limit
/// compares to a looser one.
fn implies(writer: &Bound, reader: &Bound, inward: Ordering, integers: bool) -> bool {
    if integers
        && let Some(writer) = outermost_integer(writer, inward)
        && let Some(reader) = outermost_integer(reader, inward)
    {
        return writer.cmp(&reader) != inward.reverse();
    }
    match value::compare(&writer.limit, &reader.limit) {
        Ordering::Equal => writer.exclusive || !reader.exclusive,
        order => order == inward,
    }
}

fn outermost_integer(bound: &Bound, inward: Ordering) -> Option<i128> {
    if let Some(limit) = value::integer(&bound.limit) {
        return Some(if bound.exclusive { limit + inward as i128 } else { limit });
    }
    let limit = value::float(&bound.limit);
    let rounded = if inward == Ordering::Greater { limit.ceil() } else { limit.floor() };
    (limit.fract() != 0.0).then_some(rounded as i128)
}
