//! Keeps the times in an `int` or `long` column in one unit. No I/O.
//!
//! Iceberg has no type for them, so the column's comment states the unit of its first time.

use ottla_connect_api::{self as api, Schema};

use super::values::{DAY_NANOS, MILLI_NANOS, time_unit};
use crate::spec::{Field, Type};

const LABEL: &str = "Unit: ";

/// The unit of a field's times, and whether they have 64 bits. They may be inside arrays.
fn declared(mut schema: &Schema) -> Option<(&'static str, bool)> {
    while let api::Type::Array(item) = &schema.kind {
        schema = item;
    }
    let unit = match time_unit(schema)? {
        (false, DAY_NANOS) => "days since 1970",
        (false, MILLI_NANOS) => "milliseconds since 1970",
        (false, 1000) => "microseconds since 1970",
        (false, _) => "nanoseconds since 1970",
        (true, MILLI_NANOS) => "milliseconds since midnight",
        (true, 1000) => "microseconds since midnight",
        (true, _) => "nanoseconds since midnight",
    };
    Some((unit, schema.kind == api::Type::Int64))
}

/// What a column shows about the unit of its numbers.
pub(super) enum Unit {
    /// It has no integers, or they may be in any unit.
    Any,
    /// An `int` without a stated unit, which has had no time of 64 bits.
    Narrow,
    Stated(String),
}

fn innermost(mut kind: &Type) -> &Type {
    while let Type::List(element) = kind {
        kind = &element.kind;
    }
    kind
}

impl Unit {
    pub(super) fn of(column: &Field) -> Self {
        let stated = column.doc.as_deref().and_then(|doc| doc.rsplit_once(LABEL));
        let stated = stated.map(|(_, unit)| unit).filter(|unit| unit.contains(" since "));
        match (innermost(&column.kind), stated) {
            (Type::Int | Type::Long, Some(unit)) => Self::Stated(unit.into()),
            (Type::Int, None) => Self::Narrow,
            _ => Self::Any,
        }
    }

    /// The unit of a field's times, if the column has another.
    pub(super) fn conflict(&self, field: Option<&Schema>) -> Option<&'static str> {
        let (unit, is_wide) = field.filter(|_| !matches!(self, Self::Any)).and_then(declared)?;
        let differs = match self {
            Self::Stated(own) => own != unit,
            _ => is_wide,
        };
        differs.then_some(unit)
    }

    /// Whether a field only has more digits than the column's milliseconds. A database then keeps its
    /// rows as they are, so no capture sends them again.
    pub(super) fn is_refined_by(&self, field: Option<&Schema>) -> bool {
        let has_millis = match self {
            Self::Stated(own) => own.starts_with("milli"),
            _ => true,
        };
        has_millis && self.conflict(field).is_some_and(|unit| unit.starts_with("micro"))
    }
}

/// States the unit of a field's times in its column, unless that has one.
pub(super) fn record(column: &mut Field, field: Option<&Schema>) {
    if matches!(innermost(&column.kind), Type::Int | Type::Long)
        && let Some((unit, _)) = field.and_then(declared)
        && !matches!(Unit::of(column), Unit::Stated(_))
    {
        let comment = column.doc.iter().map(|doc| format!("{doc} "));
        column.doc = Some(format!("{}{LABEL}{unit}", String::from_iter(comment)));
    }
}
