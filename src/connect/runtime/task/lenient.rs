//! The keys that release 0.2.0 accepted with any value, because it ignored them.
//!
//! A stored connector must resume, so an error about such a key becomes a warning, and the connector
//! runs without the key. A key that a released plugin gains belongs here, unless the release rejected
//! it or it starts with `ottla.`.

use ottla_connect_api::{Catalog, RawConfig};

const POSTGRES: &str = "io.debezium.connector.postgresql.PostgresConnector";

/// Each key with the class of its connector or transform.
const KEYS: &[(&str, &str)] = &[
    (POSTGRES, "heartbeat.topics.prefix"),
    (POSTGRES, "incremental.snapshot.chunk.size"),
    (POSTGRES, "sanitize.field.names"),
    (POSTGRES, "toasted.value.placeholder"),
    (POSTGRES, "transaction.topic"),
    (POSTGRES, "truncate.handling.mode"),
    ("org.apache.kafka.connect.transforms.Flatten$Key", "replace.null.with.default"),
    ("org.apache.kafka.connect.transforms.Flatten$Value", "replace.null.with.default"),
];

/// Whether the key with the full name `name` is such a key in `config`.
pub(super) fn is_lenient(catalog: &Catalog, config: &RawConfig, name: &str) -> bool {
    let class_in = |key: &str| config.get(key).map_or("", |class| class.trim());
    KEYS.iter().any(|(class, key)| match name.strip_suffix(key) {
        Some("") => catalog
            .connector(class_in("connector.class"))
            .is_some_and(|kind| kind.connector().classes().contains(class)),
        Some(prefix) => catalog
            .transform(class_in(&format!("{prefix}type")))
            .is_some_and(|plugin| plugin.classes.contains(class)),
        None => false,
    })
}

#[cfg(test)]
mod tests {
    use crate::task::{
        Checked, check,
        tests::support::{environment, raw},
    };

    const BASE: &str = "name=n connector.class=PostgresConnector topic.prefix=p \
                        database.hostname=h database.user=u database.dbname=d";

    fn checked(keys: &str) -> Checked {
        check(
            &ottla_connect_plugins::catalog(),
            &environment(),
            true,
            &raw(&format!("{BASE} {keys}")),
        )
    }

    #[test]
    fn an_invalid_value_is_a_warning_and_the_connector_runs_without_the_key() {
        let long_topic = format!("transaction.topic={}", "t".repeat(250));
        for (pair, others) in [
            ("truncate.handling.mode=keep", ""),
            ("sanitize.field.names=yes", ""),
            ("transaction.topic=${other}.t", ""),
            ("transaction.topic=..", ""),
            (&*long_topic, ""),
            ("incremental.snapshot.chunk.size=0", ""),
            ("incremental.snapshot.chunk.size=2000000", ""),
            ("heartbeat.topics.prefix=a/b", ""),
            ("heartbeat.topics.prefix=a", "topic.heartbeat.prefix=b"),
            ("toasted.value.placeholder=hex:z", ""),
            ("toasted.value.placeholder=a", "unavailable.value.placeholder=b"),
            (
                "transforms.f.replace.null.with.default=no",
                "transforms=f transforms.f.type=Flatten$Key",
            ),
            (
                "transforms.f.g.replace.null.with.default=no",
                "transforms=f.g transforms.f.g.type=Flatten$Value",
            ),
        ] {
            let Checked { validation, config, .. } = checked(&format!("{pair} {others}"));
            assert_eq!(validation.errors, [], "{pair}");
            let key = pair.split_once('=').unwrap().0;
            let [warning] = &validation.warnings[..] else { panic!("{pair}: {validation:?}") };
            assert_eq!(warning.key, key);
            assert!(warning.message.starts_with(&format!("{key} is ignored: ")), "{warning:?}");
            assert_eq!(*config.unwrap().raw(), raw(&format!("{BASE} {others}")));
        }
    }

    #[test]
    fn valid_values_apply_and_other_errors_remain() {
        let config = checked("sanitize.field.names=yes truncate.handling.mode=include").config;
        assert_eq!(config.unwrap().choice("truncate.handling.mode"), "include");
        for (pair, others) in [
            ("skipped.operations=x", "truncate.handling.mode=keep"),
            ("topic.heartbeat.prefix=a/b", "heartbeat.topics.prefix=a"),
            ("table.whitelist=a", "table.include.list=b"),
            (
                "transforms.c.replace.null.with.default=no",
                "transforms=c transforms.c.type=Cast$Value transforms.c.spec=int8",
            ),
        ] {
            let errors = checked(&format!("{pair} {others}")).validation.errors;
            let keys: Vec<_> = errors.iter().map(|error| &*error.key).collect();
            assert_eq!(keys, [pair.split_once('=').unwrap().0]);
        }
    }
}
