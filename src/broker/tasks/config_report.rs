//! Logs the dynamic settings that have no effect: all of them at startup, and each new one when it
//! is set. Values may be secrets, so they are never logged.

use std::collections::{BTreeMap, BTreeSet};

use ottla_core::config::{
    Finding, Ignored, NodeConfig, Scope, Source, audit_broker, audit_setting,
};
use ottla_metadata::{ConfigResource, ConfigResourceType, MetadataDelta, MetadataImage};
use tracing::{error, warn};

/// Reports the settings that `delta` changed between two images, or all settings if there is none.
pub(super) fn report(
    node: &NodeConfig,
    before: &MetadataImage,
    image: &MetadataImage,
    delta: Option<&MetadataDelta>,
) {
    let Some(delta) = delta else {
        report_broker(node, &broker_findings(node, image), &BTreeSet::new());
        let all = image.configs().flat_map(|(resource, overrides)| {
            overrides.iter().map(move |(key, text)| (resource, key, text))
        });
        return report_others(all);
    };
    if delta.configs().keys().any(|resource| resource.kind == ConfigResourceType::Broker) {
        report_broker(node, &broker_findings(node, image), &broker_findings(node, before));
    }
    report_others(delta.configs().iter().flat_map(|(resource, keys)| {
        keys.iter()
            .filter_map(move |key| Some((resource, &**key, image.config_value(resource, key)?)))
    }));
}

fn broker_findings(node: &NodeConfig, image: &MetadataImage) -> BTreeSet<Finding> {
    let broker = image.config(&ConfigResource::broker(node.node_id));
    let cluster_default = image.config(&ConfigResource::all_brokers());
    audit_broker(node.layers(&broker, &cluster_default))
}

fn report_broker(node: &NodeConfig, findings: &BTreeSet<Finding>, reported: &BTreeSet<Finding>) {
    for finding in findings.difference(reported) {
        let resource = match finding.source {
            Source::Broker => format!("broker {}", node.node_id),
            _ => "all brokers".to_owned(),
        };
        log(&resource, &finding.key, &finding.reason);
    }
}

/// Logs one line per key, however many topics, groups or subscriptions set it.
fn report_others<'a>(settings: impl Iterator<Item = (&'a ConfigResource, &'a str, &'a str)>) {
    let mut found = BTreeMap::new();
    for (resource, key, text) in settings {
        let (scope, kind) = match resource.kind {
            ConfigResourceType::Topic => (Scope::Topic, "topic"),
            ConfigResourceType::Group => (Scope::Group, "group"),
            ConfigResourceType::ClientMetrics => (Scope::ClientMetrics, "client metrics"),
            ConfigResourceType::Broker | ConfigResourceType::BrokerLogger => continue,
        };
        if let Some(reason) = audit_setting(scope, key, text) {
            found.entry((kind, key, reason)).or_insert((&resource.name, 0_usize)).1 += 1;
        }
    }
    for ((kind, key, reason), (first, count)) in found {
        let more = if count > 1 { format!(" and {} more", count - 1) } else { String::new() };
        log(&format!("{kind} {first}{more}"), key, &reason);
    }
}

fn log(resource: &str, key: &str, reason: &Ignored) {
    if let Ignored::Unused(_) = reason {
        warn!(resource, key, %reason, "this key has no effect");
    } else {
        error!(
            resource, key, %reason,
            "ignoring an invalid stored value: correct it with `ottla config set` or remove it with \
             `ottla config unset`"
        );
    }
}

#[cfg(test)]
mod tests {
    use ottla_logging::CapturedLogs;
    use ottla_metadata::{Batch, records::ConfigRecord};

    use super::*;

    fn batch(settings: &[(ConfigResourceType, &str, &str, &str)]) -> Batch {
        let records = settings.iter().map(|(kind, resource, name, value)| {
            ConfigRecord {
                resource_type: i32::from(kind.wire()),
                resource_name: (*resource).to_owned(),
                name: (*name).to_owned(),
                value: Some((*value).to_owned()),
            }
            .into()
        });
        Batch::new(records.collect())
    }

    #[test]
    fn ignored_settings_are_logged_at_startup_and_once_when_they_are_set() {
        use ConfigResourceType::{Broker, ClientMetrics, Group};
        let node = NodeConfig::from_toml("node.id = 1\nlisteners = 'PLAINTEXT://h:1'").unwrap();
        let stored = batch(&[
            (Broker, "", "log.retention.ms", "0"),
            (Broker, "", "message.max.bytes", "5"),
            (Broker, "1", "ssl.key.password", "secret"),
            (Broker, "2", "num.io.threads", "5"),
            (Group, "a", "streams.assignor.name", "sticky"),
            (Group, "b", "streams.assignor.name", "sticky"),
        ]);
        let (first, _) = MetadataImage::default().apply(1, &stored);
        let logs = CapturedLogs::warnings_of(module_path!().trim_end_matches("::tests"));
        report(&node, &first, &first, None);
        let changes = batch(&[
            (Broker, "", "listener.name.missing.max.connections", "5"),
            (ClientMetrics, "all", "match", "host=a"),
        ]);
        let (second, delta) = first.apply(2, &changes);
        report(&node, &first, &second, Some(&delta));

        let text = logs.text();
        let expected = [
            ("ERROR", "resource=\"all brokers\" key=\"log.retention.ms\""),
            ("WARN", "resource=\"broker 1\" key=\"ssl.key.password\""),
            ("WARN", "resource=\"group a and 1 more\" key=\"streams.assignor.name\""),
            ("WARN", "no client listener with that name"),
            ("ERROR", "resource=\"client metrics all\" key=\"match\""),
        ];
        assert_eq!(text.lines().count(), expected.len(), "{text}");
        for (line, (level, fields)) in text.lines().zip(expected) {
            assert!(line.contains(level) && line.contains(fields), "{line}");
        }
        assert!(!text.contains("secret"));
    }
}
