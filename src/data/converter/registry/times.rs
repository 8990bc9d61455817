//! Converts a time to the unit of a registered schema's field.

use crate::{
    api::{Error, LOGICAL_TYPE, Loss, Result, Schema, Value, logical},
    converter::{Tracker, values},
};

const MICROSECOND: i128 = 1_000;
const MILLISECOND: i128 = 1_000_000;
const DAY: i128 = 86_400_000 * MILLISECOND;

/// What an integer counts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Unit {
    is_time_of_day: bool,
    nanos: i128,
}

impl Unit {
    /// The unit of one of Connect's, Debezium's or Avro's logical types.
    pub(super) fn of(schema: &Schema) -> Option<Self> {
        let name = schema.name.as_ref().or_else(|| schema.parameters.get(LOGICAL_TYPE))?;
        let (is_time_of_day, nanos) = match name.strip_prefix("io.debezium.time.").unwrap_or(name) {
            logical::DATE | "Date" => (false, DAY),
            logical::TIMESTAMP | "Timestamp" | "local-timestamp-millis" => (false, MILLISECOND),
            "MicroTimestamp" | "timestamp-micros" | "local-timestamp-micros" => {
                (false, MICROSECOND)
            }
            "NanoTimestamp" | "timestamp-nanos" | "local-timestamp-nanos" => (false, 1),
            logical::TIME | "Time" => (true, MILLISECOND),
            "MicroTime" | "time-micros" => (true, MICROSECOND),
            "NanoTime" => (true, 1),
            _ => return None,
        };
        Some(Self { is_time_of_day, nanos })
    }
}

/// With `holds_nanos`, the format writes what is below a millisecond from a detail.
pub(super) fn convert(
    count: i64,
    (from, to): (Unit, Unit),
    target: &Schema,
    holds_nanos: bool,
    tracker: &Tracker,
) -> Result<Value> {
    if from.is_time_of_day != to.is_time_of_day {
        return Err(Error::data("only one of the value and its field is a time of day"));
    }
    let nanos = i128::from(count) * from.nanos;
    let whole = i64::try_from(nanos.div_euclid(to.nanos))
        .map_err(|_| Error::data("the time is outside the range of its field"))?;
    let (value, rest) = (values::integer(&target.kind, whole)?, nanos.rem_euclid(to.nanos));
    if rest == 0 {
        return Ok(value);
    }
    if holds_nanos && (target.is_named(logical::TIMESTAMP) || target.is_named(logical::TIME)) {
        return Ok(value.with_detail(Value::Int32(rest as i32)));
    }
    tracker.lose(Loss::TruncatedTime, "the time is finer than the unit of its field")?;
    Ok(value)
}
