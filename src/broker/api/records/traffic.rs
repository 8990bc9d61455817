//! Metrics of the records that clients produce and fetch.

use metrics::{Counter, Histogram, counter, describe_counter, describe_histogram, histogram};

pub const PRODUCED_RECORDS: &str = "ottla_produced_records_total";
pub const PRODUCED_BYTES: &str = "ottla_produced_bytes_total";
pub const FETCHED_BYTES: &str = "ottla_fetched_bytes_total";
pub const FETCH_SECONDS: &str = "ottla_fetch_processing_duration_seconds";

#[derive(Debug)]
pub(crate) struct Traffic {
    pub(crate) produced_records: Counter,
    pub(crate) produced_bytes: Counter,
    pub(crate) fetched_bytes: Counter,
    pub(crate) fetch_seconds: Histogram,
}

impl Traffic {
    /// Registers with the current recorder.
    pub(crate) fn new() -> Self {
        describe_counter!(PRODUCED_RECORDS, "Records in valid batches from producers.");
        describe_counter!(PRODUCED_BYTES, "Bytes of valid batches from producers.");
        describe_counter!(FETCHED_BYTES, "Bytes of batches returned to consumers.");
        describe_histogram!(
            FETCH_SECONDS,
            "Time to locate the records of a Fetch response, excluding the wait for new records."
        );
        Self {
            produced_records: counter!(PRODUCED_RECORDS),
            produced_bytes: counter!(PRODUCED_BYTES),
            fetched_bytes: counter!(FETCHED_BYTES),
            fetch_seconds: histogram!(FETCH_SECONDS),
        }
    }
}
