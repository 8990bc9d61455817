//! The position in a table, and its form as a source offset.

use ottla_connect_api::{Error, Result, SourceOffset};
use serde_json::Value as Json;

use crate::time::MICROS_PER_SECOND;

/// Every row up to and including this position has been read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Position {
    /// An instant, in microseconds since the epoch.
    pub(super) timestamp: Option<i64>,
    pub(super) incrementing: Option<i64>,
}

impl Position {
    /// `timestamp` is in milliseconds, and `timestamp_nanos` replaces its fraction of a second.
    pub(super) fn from_offset(offset: &SourceOffset) -> Result<Self> {
        let invalid = || {
            Error::fatal(
                "the offset must have the integers 'incrementing', or 'timestamp' with an \
                 optional 'timestamp_nanos', or both; correct or reset it",
            )
        };
        let number = |key| match offset.get(key) {
            None | Some(Json::Null) => Ok(None),
            Some(value) => value.as_i64().map(Some).ok_or_else(invalid),
        };
        let timestamp = match (number("timestamp")?, number("timestamp_nanos")?) {
            (None, None) => None,
            (Some(millis), None) => Some(millis.checked_mul(1000).ok_or_else(invalid)?),
            (Some(millis), Some(nanos @ 0..1_000_000_000)) => {
                let second = millis.div_euclid(1000).checked_mul(MICROS_PER_SECOND);
                Some(
                    second
                        .and_then(|second| second.checked_add(nanos / 1000))
                        .ok_or_else(invalid)?,
                )
            }
            _ => return Err(invalid()),
        };
        let position = Self { timestamp, incrementing: number("incrementing")? };
        if position == Self::default() && !offset.is_empty() {
            return Err(invalid());
        }
        Ok(position)
    }

    pub(super) fn to_offset(self) -> SourceOffset {
        let fields = [
            ("incrementing", self.incrementing),
            ("timestamp", self.timestamp.map(|micros| micros.div_euclid(1000))),
            ("timestamp_nanos", self.timestamp.map(|at| at.rem_euclid(MICROS_PER_SECOND) * 1000)),
        ];
        fields.into_iter().filter_map(|(key, value)| Some((key.into(), value?.into()))).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn offsets_keep_microseconds() {
        let position = Position { timestamp: Some(-1), incrementing: Some(7) };
        let expected = json!({"incrementing": 7, "timestamp": -1, "timestamp_nanos": 999_999_000});
        assert_eq!(Json::from(position.to_offset()), expected);
        assert_eq!(Position::from_offset(&position.to_offset()), Ok(position));
    }

    #[test]
    fn malformed_offsets_are_rejected() {
        for offset in [
            json!({"incrementing": "7"}),
            json!({"timestamp": i64::MAX}),
            json!({"timestamp": 1, "timestamp_nanos": -1}),
            json!({"lsn": 1}),
        ] {
            assert!(Position::from_offset(offset.as_object().unwrap()).is_err(), "{offset}");
        }
    }
}
