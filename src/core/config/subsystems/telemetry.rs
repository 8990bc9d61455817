//! Client metrics subscriptions and the broker's telemetry settings (KIP-714).

use std::collections::BTreeMap;

use crate::{
    base::Pattern,
    config::{
        alter::{AlterError, Change},
        definition::{Scope, definitions},
        fields::config_struct,
        keys::definition,
        layers::{BrokerLayers, Layer},
        value::Value,
    },
};

definitions! {
    DEFINITIONS:
    "interval.ms" as INTERVAL: Int = Some("300000"), Between(100, 3_600_000), Medium, ClusterWide,
        "Interval between a client's metrics pushes";
    "match" as MATCH: List = Some(""), Any, Medium, ClusterWide,
        "Clients that the subscription matches, as FIELD=PATTERN,…",
        differs "patterns have no look-around or backreferences";
    "metrics" as METRICS: List = Some(""), Any, Medium, ClusterWide,
        "Name prefixes of the subscribed metrics; * for all";
}

config_struct! {
    /// The broker's settings for client telemetry.
    TelemetryConfig from BrokerLayers<'_>:
    /// It also limits the size before decompression.
    "telemetry.max.bytes" as max_bytes: i32 = Some("1048576"), at_least(1), Low, ReadOnly,
        "Maximum size of a client's metrics push, after decompression";
}

/// A property of a client that a subscription can match.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClientField {
    /// The client instance id, in base 64.
    InstanceId,
    /// `client.id`.
    Id,
    /// The software name from ApiVersions.
    SoftwareName,
    /// The software version from ApiVersions.
    SoftwareVersion,
    /// The IP address of the connection.
    SourceAddress,
    /// The port of the connection.
    SourcePort,
}

const FIELDS: [(&str, ClientField); 6] = [
    ("client_instance_id", ClientField::InstanceId),
    ("client_id", ClientField::Id),
    ("client_software_name", ClientField::SoftwareName),
    ("client_software_version", ClientField::SoftwareVersion),
    ("client_source_address", ClientField::SourceAddress),
    ("client_source_port", ClientField::SourcePort),
];

/// The parsed configs of one client metrics resource.
#[derive(Debug)]
pub struct Subscription {
    /// Prefixes of metric names, or `*`.
    pub metrics: Vec<String>,
    /// The push interval.
    pub interval_ms: i32,
    /// A client must match all of them.
    pub selectors: Vec<(ClientField, Pattern)>,
}

impl Subscription {
    /// The push interval of a subscription that sets none, and its upper limit for any client.
    pub const DEFAULT_INTERVAL_MS: i32 = 300_000;

    /// Parses stored configs. Returns `None` if `match` is invalid, which older releases allowed.
    #[must_use]
    pub fn parse(configs: &dyn Layer) -> Option<Self> {
        let value = |name| definition(Scope::ClientMetrics, name)?.parse(configs.value(name)?).ok();
        let interval_ms = match value(INTERVAL) {
            Some(Value::Int(interval_ms)) => interval_ms,
            _ => Self::DEFAULT_INTERVAL_MS,
        };
        let metrics = elements(configs.value(METRICS).unwrap_or_default());
        Some(Self {
            metrics: metrics.filter(|prefix| !prefix.is_empty()).map(str::to_owned).collect(),
            interval_ms,
            selectors: selectors(configs.value(MATCH).unwrap_or_default()).ok()?,
        })
    }
}

pub(in crate::config) fn check(changes: &[Change]) -> Result<(), AlterError> {
    changes.iter().try_for_each(|Change { name, value }| {
        let text = value.as_deref().unwrap_or_default();
        check_value(name, text).map_err(|cause| AlterError::rule(name, text, cause))
    })
}

/// Returns why a value of a subscription's key is invalid.
pub(in crate::config) fn check_value(name: &str, text: &str) -> Result<(), String> {
    match name {
        MATCH => selectors(text).map(drop),
        METRICS if elements(text).any(str::is_empty) => {
            Err("must not contain an empty prefix; use * for all metrics".to_owned())
        }
        _ => Ok(()),
    }
}

fn elements(list: &str) -> impl Iterator<Item = &str> {
    let list = Some(list.trim()).filter(|list| !list.is_empty());
    list.into_iter().flat_map(|list| list.split(',')).map(str::trim)
}

/// Parses `FIELD=PATTERN,…`. As in Kafka, the last pattern of a field applies.
fn patterns(list: &str) -> Result<BTreeMap<ClientField, &str>, String> {
    let mut patterns = BTreeMap::new();
    for element in elements(list) {
        let pair = element.trim_end_matches('=').split_once('=');
        let Some((name, pattern)) = pair.filter(|(_, pattern)| !pattern.contains('=')) else {
            return Err(format!("'{element}' is not FIELD=PATTERN"));
        };
        let Some((_, field)) = FIELDS.iter().find(|(known, _)| *known == name.trim()) else {
            let known = FIELDS.map(|(known, _)| known).join(", ");
            return Err(format!("unknown field '{name}'; use one of {known}"));
        };
        patterns.insert(*field, pattern.trim());
    }
    Ok(patterns)
}

fn selectors(list: &str) -> Result<Vec<(ClientField, Pattern)>, String> {
    // Differs from Kafka: patterns cannot backtrack, so they match in linear time.
    let compile = |(field, pattern): (ClientField, &str)| match Pattern::java_or_re2(pattern) {
        Ok(compiled) => Ok((field, compiled)),
        Err(error) => Err(format!("invalid pattern '{pattern}': {error}")),
    };
    patterns(list)?.into_iter().map(compile).collect()
}

#[cfg(test)]
mod tests {
    use kafka_protocol::ResponseError::{InvalidConfig, InvalidRequest};

    use super::*;
    use crate::config::{Ignored, Target, audit_setting, replace};

    #[test]
    fn invalid_subscriptions_get_the_error_codes_of_kafka() {
        for (name, value, code) in [
            (INTERVAL, "99", InvalidRequest),
            (INTERVAL, "3600001", InvalidRequest),
            ("other", "1", InvalidRequest),
            (INTERVAL, "x", InvalidConfig),
            (METRICS, "a,,b", InvalidConfig),
            (MATCH, "client_id", InvalidConfig),
            (MATCH, "client_id=", InvalidConfig),
            (MATCH, "client_id=a=b", InvalidConfig),
            (MATCH, "host=a", InvalidConfig),
            (MATCH, "client_id=(", InvalidConfig),
        ] {
            let target = Target::ClientMetrics;
            let changes = replace(target, &(), BrokerLayers::DEFAULTS, &[(name, Some(value))]);
            assert_eq!(changes.unwrap_err().response_error(target), code, "{name}={value}");
        }
    }

    #[test]
    fn selectors_have_javas_syntax_or_else_re2s() {
        for (pattern, id, matches) in [
            (r"(?i)(app|web)-\d+.*", "App-1é", true),
            (r"\p{Alnum}+", "a1", true),
            ("(?P<name>.)", "é", true),
            ("é", "é", true),
            ("[a-z&&[^b]]", "a", true),
            ("[[:alpha:]]", "b", false),
        ] {
            let list = format!("client_id={pattern}");
            assert_eq!(selectors(&list).unwrap()[0].1.matches(id), matches, "{pattern}");
        }
    }

    #[test]
    fn a_stored_subscription_with_an_invalid_selector_is_ignored_and_reported() {
        let stored = |text: &str| BTreeMap::from([(MATCH.to_owned(), text.to_owned())]);
        let valid = Subscription::parse(&stored("client_id=x, client_id = a.*")).unwrap();
        assert_eq!((valid.interval_ms, valid.selectors.len()), (300_000, 1));
        assert!(valid.selectors[0].1.matches("app"));
        assert!(Subscription::parse(&stored("host=a")).is_none());
        let report = audit_setting(Scope::ClientMetrics, MATCH, "host=a");
        assert!(matches!(report, Some(Ignored::Invalid(_))), "{report:?}");
    }
}
