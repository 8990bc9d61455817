//! The topic configs that make the broker check records against their schemas.

#![expect(unreachable_pub, reason = "the macros declare public items")]

use crate::{
    config::{
        fields::{config_struct, text_enum},
        layers::{BrokerLayers, Layer, TopicLayers},
    },
    service::{SubjectStrategy, ValidationLevel, ValidationRule, ValidationRules},
};

const TOPIC_NAME_STRATEGY: &str = StrategyClass::TEXTS[0];

/// The keys that switch a check on.
const SWITCHES: [&str; 4] = [
    Settings::NAMES.key_id,
    Settings::NAMES.value_id,
    Settings::NAMES.key_payload,
    Settings::NAMES.value_payload,
];

text_enum! {
    StrategyClass {
        Topic = "io.confluent.kafka.serializers.subject.TopicNameStrategy",
        Record = "io.confluent.kafka.serializers.subject.RecordNameStrategy",
        TopicRecord = "io.confluent.kafka.serializers.subject.TopicRecordNameStrategy",
    }
}

config_struct! {
    Settings from TopicLayers<'_>:
    "confluent.key.schema.validation" as key_id: bool = Some("false"), Any, Medium, ClusterWide,
        "Reject a record unless its key is null or has a schema ID that is registered under its subject";
    "confluent.key.subject.name.strategy" as key_strategy: StrategyClass =
        Some(TOPIC_NAME_STRATEGY), OneOf(StrategyClass::TEXTS), Medium, ClusterWide,
        "How schema validation names the subject of a key";
    "confluent.schema.validation.context.name" as context: String =
        Some("default"), NonEmpty, Low, ClusterWide,
        "Schema Registry context in which schema validation looks for subjects";
    "confluent.value.schema.validation" as value_id: bool = Some("false"), Any, Medium, ClusterWide,
        "Reject a record unless its value is null or has a schema ID that is registered under its subject";
    "confluent.value.subject.name.strategy" as value_strategy: StrategyClass =
        Some(TOPIC_NAME_STRATEGY), OneOf(StrategyClass::TEXTS), Medium, ClusterWide,
        "How schema validation names the subject of a value";
    "ottla.key.payload.validation" as key_payload: bool = Some("false"), Any, Medium, ClusterWide,
        "Like confluent.key.schema.validation, and the whole key must also match its schema";
    "ottla.value.payload.validation" as value_payload: bool =
        Some("false"), Any, Medium, ClusterWide,
        "Like confluent.value.schema.validation, and the whole value must also match its schema";
}

/// The checks that a topic's own configs demand, or `None` if they demand none.
#[must_use]
pub fn schema_validation_rules(topic: &dyn Layer) -> Option<ValidationRules> {
    // This runs for every Produce request, and most topics set none of the keys.
    SWITCHES.iter().find_map(|key| topic.value(key))?;
    let settings = Settings::resolve(TopicLayers { topic, broker: BrokerLayers::DEFAULTS });
    let key = rule(settings.key_id, settings.key_payload, settings.key_strategy);
    let value = rule(settings.value_id, settings.value_payload, settings.value_strategy);
    let context = if settings.context == "default" { String::new() } else { settings.context };
    key.or(value).map(|_| ValidationRules { key, value, context })
}

fn rule(checks_id: bool, checks_payload: bool, class: StrategyClass) -> Option<ValidationRule> {
    let level = if checks_payload { ValidationLevel::Payload } else { ValidationLevel::Id };
    let strategy = match class {
        StrategyClass::Topic => SubjectStrategy::TopicName,
        StrategyClass::Record => SubjectStrategy::RecordName,
        StrategyClass::TopicRecord => SubjectStrategy::TopicRecordName,
    };
    (checks_id || checks_payload).then_some(ValidationRule { level, strategy })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn rules(settings: &[(&str, &str)]) -> Option<ValidationRules> {
        let owned = settings.iter().map(|(key, value)| (key.to_string(), value.to_string()));
        schema_validation_rules(&owned.collect::<BTreeMap<_, _>>())
    }

    #[test]
    fn validation_is_off_by_default_and_the_payload_check_includes_the_id() {
        assert_eq!(rules(&[]), None);
        assert_eq!(rules(&[(SWITCHES[1], "false")]), None);
        let strategies = [
            SubjectStrategy::TopicName,
            SubjectStrategy::RecordName,
            SubjectStrategy::TopicRecordName,
        ];
        for (class, strategy) in StrategyClass::TEXTS.iter().zip(strategies) {
            let class = ("confluent.value.subject.name.strategy", *class);
            let expected = ValidationRules {
                key: Some(ValidationRule {
                    level: ValidationLevel::Id,
                    strategy: SubjectStrategy::TopicName,
                }),
                value: Some(ValidationRule { level: ValidationLevel::Payload, strategy }),
                context: String::new(),
            };
            assert_eq!(
                rules(&[(SWITCHES[0], "true"), (SWITCHES[3], "true"), class]),
                Some(expected)
            );
        }
    }
}
