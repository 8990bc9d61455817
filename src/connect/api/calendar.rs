//! The calendar of databases and Iceberg, whose times can be infinite.

pub use ottla_core::base::calendar::{
    MICROS_PER_DAY, MICROS_PER_SECOND, civil_from_days, days_from_civil,
};

/// The numbers with which the JDBC driver and Debezium represent infinite timestamps.
pub const INFINITY: i64 = 9_223_372_036_825_200_000;
pub const NEGATIVE_INFINITY: i64 = -9_223_372_036_832_400_000;
