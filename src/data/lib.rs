//! Kafka Connect's values and schemas, and their converters to and from the bytes in a topic.
//! Connect and SQL share them. This crate is internal.

pub mod api;
pub mod capture;
pub mod converter;
pub mod date_pattern;
