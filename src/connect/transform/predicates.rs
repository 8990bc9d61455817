//! Kafka's predicates.

use std::sync::Arc;

use ottla_connect_api::java_regex::JavaRegex;
use ottla_connect_api::{ConfigDef, Error, Key, KeyType, Plugin, Predicate, Record};

pub(super) const PLUGINS: [Plugin<dyn Predicate>; 3] = [
    Plugin {
        classes: &["org.apache.kafka.connect.transforms.predicates.HasHeaderKey"],
        definition: || definition(Key::new("name", KeyType::String, "The header's name.")),
        create: |config, _, _| Ok(Box::new(HasHeaderKey(config.text("name").into()))),
    },
    Plugin {
        classes: &["org.apache.kafka.connect.transforms.predicates.RecordIsTombstone"],
        definition: ConfigDef::default,
        create: |_, _, _| Ok(Box::new(RecordIsTombstone)),
    },
    Plugin {
        classes: &["org.apache.kafka.connect.transforms.predicates.TopicNameMatches"],
        definition: || {
            let doc = "A regular expression that must match the whole topic name.";
            definition(Key::new("pattern", KeyType::String, doc).check(JavaRegex::check))
        },
        create: |config, _, _| {
            let regex = JavaRegex::new(config.text("pattern")).map_err(Error::fatal)?;
            Ok(Box::new(TopicNameMatches(regex)))
        },
    },
];

fn definition(key: Key) -> ConfigDef {
    ConfigDef::default().group("Predicate", [key.required()])
}

struct HasHeaderKey(Arc<str>);

impl Predicate for HasHeaderKey {
    fn test(&self, record: &Record) -> bool {
        record.headers.iter().any(|header| header.name == self.0)
    }
}

struct RecordIsTombstone;

impl Predicate for RecordIsTombstone {
    fn test(&self, record: &Record) -> bool {
        record.value.value.is_null()
    }

    fn test_rows(&self, _topic: &str) -> Option<bool> {
        Some(false)
    }
}

struct TopicNameMatches(JavaRegex);

impl Predicate for TopicNameMatches {
    fn test(&self, record: &Record) -> bool {
        self.0.matches(&record.topic)
    }

    fn test_rows(&self, topic: &str) -> Option<bool> {
        Some(self.0.matches(topic))
    }
}
