//! The patterns of `java.time.format.DateTimeFormatter`, for functions and `TIMESTAMP_FORMAT`.

use crate::model::Result;

#[derive(Debug, Clone)]
pub struct DatePattern;

impl DatePattern {
    pub fn new(pattern: &str) -> Result<Self> {
        todo!()
    }

    /// Returns milliseconds since the epoch. Text without a zone or an offset is in UTC.
    pub fn parse_millis(&self, text: &str) -> Result<i64> {
        todo!()
    }
}
