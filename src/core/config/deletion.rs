//! The keys that delete data, and which of two values keeps more.
//!
//! A leader deletes for all replicas, so one node's file must not decide alone. The nodes exchange
//! their [`DeletionSettings`], and each reads its file through an [`EffectiveFile`]. Dynamic and topic
//! configs still override the result.
//!
//! Keys that only schedule a deletion, such as `log.roll.ms`, or that remove only a local copy, such
//! as `log.local.retention.ms`, are left to each node.
//!
//! Differs from Kafka, in which each broker applies its own file.

use std::collections::BTreeMap;

use super::layers::{BrokerLayers, Layer};

/// How the values of a key are ordered.
#[derive(Clone, Copy)]
enum Kind {
    /// A larger number keeps more, and a negative one everything.
    Limit,
    /// A list of cleanup policies, each of which deletes something that the other keeps.
    Policies,
    /// `false` keeps more.
    Permission,
}

struct Key {
    name: &'static str,
    kind: Kind,
    /// Whether a controller-only node acts on it. Its file counts for no other key.
    is_for_controller: bool,
}

const fn key(name: &'static str, kind: Kind) -> Key {
    Key { name, kind, is_for_controller: false }
}

static KEYS: [Key; 11] = [
    key("log.cleaner.delete.retention.ms", Kind::Limit),
    key("log.cleaner.max.compaction.lag.ms", Kind::Limit),
    key("log.cleaner.min.compaction.lag.ms", Kind::Limit),
    key("log.cleanup.policy", Kind::Policies),
    key("log.retention.bytes", Kind::Limit),
    // It stands for the keys in minutes and hours too.
    key("log.retention.ms", Kind::Limit),
    key("offsets.retention.minutes", Kind::Limit),
    Key { name: "ottla.remote.delete.delay.ms", kind: Kind::Limit, is_for_controller: true },
    key("producer.id.expiration.ms", Kind::Limit),
    key("transactional.id.expiration.ms", Kind::Limit),
    Key { name: "unclean.leader.election.enable", kind: Kind::Permission, is_for_controller: true },
];

impl Key {
    fn find(name: &str) -> Option<&'static Self> {
        KEYS.iter().find(|key| key.name == name)
    }

    /// The value in `file`, or else the default.
    fn read(&self, file: &dyn Layer) -> Option<String> {
        let value = BrokerLayers { file, ..BrokerLayers::DEFAULTS }.find(self.name).value?;
        let text = value.to_property();
        // This gives equal values the same text.
        Some(self.kind.keeping_more(&text, &text).to_owned())
    }
}

impl Kind {
    fn keeping_more<'a>(self, one: &'a str, other: &'a str) -> &'a str {
        match self {
            Self::Limit => match (one.parse::<u64>(), other.parse::<u64>()) {
                (Ok(first), Ok(second)) if first >= second => one,
                (Ok(_), Ok(_)) => other,
                _ => "-1",
            },
            Self::Policies => {
                let both_have = |policy: &str| {
                    [one, other].iter().all(|list| list.split(',').any(|item| item == policy))
                };
                match (both_have("compact"), both_have("delete")) {
                    (true, true) => "compact,delete",
                    (true, false) => "compact",
                    (false, true) => "delete",
                    (false, false) => "",
                }
            }
            Self::Permission if one == "true" => other,
            Self::Permission => one,
        }
    }
}

/// The values of the keys that delete data: those of one file, or those that keep most of several.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeletionSettings(BTreeMap<&'static str, String>);

impl DeletionSettings {
    /// The values that count of a node's file. They include defaults, which a release may change.
    #[must_use]
    pub fn of_file(file: &dyn Layer, is_controller_only: bool) -> Self {
        let keys = KEYS.iter().filter(|key| key.is_for_controller || !is_controller_only);
        Self(keys.filter_map(|key| Some((key.name, key.read(file)?))).collect())
    }

    /// The values as `KEY=VALUE;KEY=VALUE`. The metadata stores this text.
    #[must_use]
    pub fn encode(&self) -> String {
        let pairs: Vec<_> = self.0.iter().map(|(name, text)| format!("{name}={text}")).collect();
        pairs.join(";")
    }

    /// Takes from an [encoded](Self::encode) text each value that keeps more. It skips the keys
    /// that only a later release knows.
    pub fn merge(&mut self, encoded: &str) {
        for (name, text) in encoded.split(';').filter_map(|pair| pair.split_once('=')) {
            let Some(key) = Key::find(name) else { continue };
            let known = self.0.get(key.name).map_or(text, String::as_str);
            let kept = key.kind.keeping_more(known, text).to_owned();
            self.0.insert(key.name, kept);
        }
    }

    /// The value of a numeric key, if any node has reported one.
    #[must_use]
    pub fn number(&self, name: &str) -> Option<i64> {
        debug_assert!(Key::find(name).is_some(), "{name} deletes no data");
        self.0.get(name)?.parse().ok()
    }
}

/// A node's file, in which each key that deletes data has the value that keeps most in the cluster.
#[derive(Clone, Copy)]
pub struct EffectiveFile<'a> {
    /// The node's own file. It counts even before the node has reported it.
    pub file: &'a dyn Layer,
    /// Whether the node is controller-only.
    pub is_controller_only: bool,
    /// The merged values of all nodes. `None` leaves the file as it is.
    pub cluster: Option<&'a DeletionSettings>,
}

impl EffectiveFile<'_> {
    /// `None` if the file's value stands, so that it keeps its unit and its source.
    fn replacement(&self, name: &str) -> Option<&str> {
        let merged = self.cluster?.0.get(name)?.as_str();
        let key = Key::find(name)?;
        let own = key.read(self.file)?;
        let counts = key.is_for_controller || !self.is_controller_only;
        let kept = if counts { key.kind.keeping_more(&own, merged) } else { merged };
        if kept == own {
            None
        } else if kept == merged {
            Some(merged)
        } else {
            // Only `compact` and `delete` have a result that is neither of them.
            Some("")
        }
    }
}

impl Layer for EffectiveFile<'_> {
    fn value(&self, name: &str) -> Option<&str> {
        self.replacement(name).or_else(|| self.file.value(name))
    }

    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_> {
        let mut names: Vec<&str> = self.file.names().collect();
        for key in &KEYS {
            if self.file.value(key.name).is_none() && self.replacement(key.name).is_some() {
                names.push(key.name);
            }
        }
        Box::new(names.into_iter())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Source, TopicLayers};

    /// Parses `KEY=VALUE`. An empty text sets nothing.
    fn file(setting: &str) -> BTreeMap<String, String> {
        let pair = setting.split_once('=');
        pair.map(|(name, text)| (name.to_owned(), text.to_owned())).into_iter().collect()
    }

    fn merged(brokers: &[&str]) -> DeletionSettings {
        let mut all = DeletionSettings::default();
        for setting in brokers {
            all.merge(&DeletionSettings::of_file(&file(setting), false).encode());
        }
        all
    }

    fn value(own: &str, is_controller_only: bool, all: &DeletionSettings, name: &str) -> String {
        let own = file(own);
        let file = EffectiveFile { file: &own, is_controller_only, cluster: Some(all) };
        let layers = BrokerLayers { file: &file, ..BrokerLayers::DEFAULTS };
        layers.find(name).value.unwrap().to_property()
    }

    #[test]
    fn the_value_that_keeps_more_applies_on_both_nodes() {
        #[rustfmt::skip]
        let cases = [
            ("log.retention.hours=1", "", "log.retention.ms=604800000"),
            ("log.retention.ms=5", "log.retention.minutes=1", "log.retention.ms=60000"),
            ("log.retention.ms=5", "log.retention.hours=-1", "log.retention.ms=-1"),
            ("log.retention.bytes=5", "", "log.retention.bytes=-1"),
            ("log.retention.bytes=9", "log.retention.bytes=10", "log.retention.bytes=10"),
            ("log.cleanup.policy=compact", "", "log.cleanup.policy="),
            ("log.cleanup.policy=delete, compact", "", "log.cleanup.policy=delete"),
            ("log.cleaner.delete.retention.ms=0", "", "log.cleaner.delete.retention.ms=86400000"),
            ("log.cleaner.min.compaction.lag.ms=7", "", "log.cleaner.min.compaction.lag.ms=7"),
            ("offsets.retention.minutes=1", "", "offsets.retention.minutes=10080"),
            ("unclean.leader.election.enable=true", "", "unclean.leader.election.enable=false"),
        ];
        for (one, other, expected) in cases {
            let (name, expected) = expected.split_once('=').unwrap();
            for (own, peer) in [(one, other), (other, one)] {
                assert_eq!(value(own, false, &merged(&[own, peer]), name), expected, "{own}");
                // The node has not reported its own file yet.
                assert_eq!(value(own, false, &merged(&[peer]), name), expected, "{own}");
            }
        }
    }

    #[test]
    fn a_controller_follows_the_brokers_except_in_its_own_keys() {
        let (retention, unclean) = ("log.retention.ms", "unclean.leader.election.enable");
        let mut all = merged(&["log.retention.ms=5"]);
        all.merge(&DeletionSettings::of_file(&(), true).encode());
        assert_eq!(value("", true, &all, retention), "5");
        let all = merged(&["unclean.leader.election.enable=true"]);
        assert_eq!(value("", true, &all, unclean), "false");
    }

    #[test]
    fn dynamic_configs_override_the_files_and_an_agreed_value_keeps_its_source() {
        let (own, dynamic) = (file("log.retention.hours=1"), file("log.retention.ms=5"));
        let find = |all: &DeletionSettings, cluster_default: &dyn Layer| {
            let file = EffectiveFile { file: &own, is_controller_only: false, cluster: Some(all) };
            let broker = BrokerLayers { broker: &(), cluster_default, file: &file };
            let found = TopicLayers { topic: &(), broker }.find("retention.ms");
            (found.name, found.source)
        };
        assert_eq!(find(&merged(&[""]), &dynamic), ("log.retention.ms", Source::ClusterDefault));
        let agreed = merged(&["log.retention.minutes=60"]);
        assert_eq!(find(&agreed, &()), ("log.retention.hours", Source::Static));
    }

    #[test]
    fn every_key_is_reported_and_unknown_ones_are_skipped() {
        let mut all = merged(&[""]);
        all.merge("later.key=1;malformed");
        assert_eq!(all.0.len(), KEYS.len());
        assert_eq!(all, DeletionSettings::of_file(&(), false));
    }
}
