//! The settings with which a consumer instance is created.

use std::time::Duration;

use ottla_client::{ConsumerConfig, OffsetSpec};
use ottla_schema::quoted;
use serde::Deserialize;

use crate::{
    error::ApiError,
    records::{failure::INVALID_CONSUMER_CONFIG, reader::FETCH_BYTES, render::View},
};

/// The longest wait of a request for records.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(60);
/// A response ends after the record that reaches this much JSON.
pub(super) const RESPONSE_BYTES: usize = 4 << 20;
const NAME_BYTES: usize = 249;

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Settings {
    pub(super) name: Option<String>,
    format: Option<String>,
    #[serde(rename = "auto.offset.reset")]
    reset: Option<Reset>,
    #[serde(rename = "auto.commit.enable", deserialize_with = "quoted::deserialize")]
    auto_commit: Option<bool>,
    #[serde(rename = "fetch.min.bytes", deserialize_with = "quoted::deserialize")]
    min_bytes: Option<i64>,
    #[serde(rename = "consumer.request.timeout.ms", deserialize_with = "quoted::deserialize")]
    timeout_ms: Option<u64>,
    // Differs from Confluent, which has this only as a setting of the server.
    #[serde(rename = "isolation.level")]
    isolation: Option<Isolation>,
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Reset {
    Earliest,
    Latest,
    None,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Isolation {
    ReadCommitted,
    ReadUncommitted,
}

/// An embedded format.
#[derive(Debug)]
pub(super) struct Format {
    pub(super) name: &'static str,
    pub(super) media_type: &'static str,
    pub(super) view: View,
}

macro_rules! formats {
    ($($name:literal $view:ident),*) => {
        [$(Format {
            name: $name,
            media_type: concat!("application/vnd.kafka.", $name, ".v2+json"),
            view: View::$view,
        }),*]
    };
}

pub(super) static FORMATS: [Format; 5] =
    formats!("binary" Binary, "json" Json, "avro" Schema, "jsonschema" Schema, "protobuf" Schema);

fn invalid(cause: String) -> ApiError {
    ApiError::new(INVALID_CONSUMER_CONFIG, format!("Invalid consumer configuration: {cause}"))
}

impl Settings {
    pub(super) fn check(&self) -> Result<(), ApiError> {
        // Clients remove `.` and `..` from a URL.
        let is_usable =
            |name: &str| (1..=NAME_BYTES).contains(&name.len()) && !matches!(name, "." | "..");
        if !self.name.as_deref().is_none_or(is_usable) {
            return Err(invalid(format!(
                "name must have 1 to {NAME_BYTES} bytes, and not be . or .."
            )));
        }
        if self.wait() > WAIT_MAX {
            let limit = WAIT_MAX.as_millis();
            return Err(invalid(format!("consumer.request.timeout.ms must be at most {limit}")));
        }
        if self.min_bytes.is_some_and(|bytes| !(-1..=RESPONSE_BYTES as i64).contains(&bytes)) {
            return Err(invalid(format!("fetch.min.bytes must be -1 to {RESPONSE_BYTES}")));
        }
        self.format().map(drop)
    }

    pub(super) fn format(&self) -> Result<&'static Format, ApiError> {
        let name = self.format.as_deref().unwrap_or("binary");
        FORMATS.iter().find(|format| format.name.eq_ignore_ascii_case(name)).ok_or_else(|| {
            invalid("format must be binary, json, avro, jsonschema or protobuf".to_owned())
        })
    }

    pub(super) fn commits_automatically(&self) -> bool {
        self.auto_commit.unwrap_or(true)
    }

    /// The size at which a response is sent before its timeout. -1 disables that.
    pub(super) fn min_bytes(&self) -> usize {
        // Differs from Confluent, whose default is -1: waiting only adds latency.
        self.min_bytes.map_or(0, |bytes| bytes.try_into().unwrap_or(usize::MAX))
    }

    pub(super) fn wait(&self) -> Duration {
        Duration::from_millis(self.timeout_ms.unwrap_or(1_000))
    }

    pub(super) fn consumer_config(&self) -> ConsumerConfig {
        ConsumerConfig {
            max_bytes: FETCH_BYTES as i32,
            read_committed: self.isolation == Some(Isolation::ReadCommitted),
            reset: match self.reset {
                Some(Reset::Earliest) => Some(OffsetSpec::Earliest),
                Some(Reset::Latest) | None => Some(OffsetSpec::Latest),
                Some(Reset::None) => None,
            },
            ..ConsumerConfig::default()
        }
    }
}
