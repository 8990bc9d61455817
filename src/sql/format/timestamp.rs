//! The column that replaces a record's timestamp.

use jiff::tz::TimeZone;

use crate::{
    date_pattern::{DatePattern, Leniency},
    model::{Error, Result, Source, SqlType, TimestampColumn, Value},
};

pub(super) struct TimestampReader {
    name: String,
    /// Its position among the key columns, followed by the value columns.
    pub(super) index: usize,
    pattern: Option<DatePattern>,
    leniency: Leniency,
}

impl TimestampReader {
    pub(super) fn new(source: &Source) -> Result<Option<Self>> {
        let Some(TimestampColumn { name, pattern }) = &source.timestamp else { return Ok(None) };
        let fail = |reason| Err(Error::statement(format!("the TIMESTAMP column {name} {reason}")));
        let mut columns = source.keys.iter().chain(&source.values).enumerate();
        let Some((index, column)) = columns.find(|(_, column)| column.name == *name) else {
            return fail("does not exist");
        };
        let pattern = match (&column.sql_type, pattern) {
            (SqlType::Bigint | SqlType::Timestamp, None) => None,
            (SqlType::String, Some(pattern)) => {
                Some(DatePattern::new(pattern).map_err(|error| {
                    Error::statement(format!("invalid TIMESTAMP_FORMAT: {}", error.message))
                })?)
            }
            (SqlType::String, None) => return fail("is a STRING, so it needs a TIMESTAMP_FORMAT"),
            (_, Some(_)) => return fail("must be a STRING to have a TIMESTAMP_FORMAT"),
            (_, None) => return fail("must be a BIGINT, a TIMESTAMP or a STRING"),
        };
        let leniency = Leniency { clamps_day: source.is_lossy(), ..Leniency::default() };
        Ok(Some(Self { name: name.clone(), index, pattern, leniency }))
    }

    /// A tombstone without the column keeps `record_ms`.
    pub(super) fn read(
        &self,
        key: &[Value],
        values: Option<&[Value]>,
        record_ms: i64,
    ) -> Result<i64> {
        let value = match (self.index.checked_sub(key.len()), values) {
            (None, _) => key.get(self.index),
            (Some(index), Some(values)) => values.get(index),
            (Some(_), None) => return Ok(record_ms),
        };
        let millis = match (value, &self.pattern) {
            (Some(Value::Bigint(millis) | Value::Timestamp(millis)), _) => Ok(*millis),
            // The pattern's own error may quote the text.
            (Some(Value::String(text)), Some(pattern)) => pattern
                .parse_in(text, &TimeZone::UTC, self.leniency)
                .map_err(|_| "does not match its TIMESTAMP_FORMAT"),
            _ => Err("is null"),
        };
        let millis = millis.and_then(|it| if it < 0 { Err("is before 1970") } else { Ok(it) });
        millis.map_err(|reason| Error::data(format!("the TIMESTAMP column {} {reason}", self.name)))
    }
}
