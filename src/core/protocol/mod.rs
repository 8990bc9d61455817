//! Kafka's wire protocol: framing, which APIs there are, guards for what arrives, record batches.
//!
//! The message codecs are the crate `kafka-protocol`, and `generated` for the versions that it lacks.
//! Nothing here does I/O or keeps state between messages, and nothing reserves memory for a length
//! from the wire before that many bytes have arrived: [`shape`] walks each message before the codec
//! sees it, [`frame`] grows with the received bytes, and [`compression`] streams under a limit.

pub mod api;
pub mod batch;
pub mod compression;
pub mod connections;
pub mod dry_run;
pub mod fetch_response;
pub mod frame;
pub mod generated;
mod key;
pub mod lags;
mod lz4;
pub mod node_report;
pub mod nodes;
pub mod operator;
pub mod pins;
pub mod shape;
pub mod share_fetch_response;
pub mod tags;
pub mod validate;

pub use kafka_protocol::{
    error::{ParseResponseErrorCode, ResponseError},
    messages,
    protocol::StrBytes,
};
pub use key::{CONTROLLER_ID_NOT_REGISTERED, Key};
