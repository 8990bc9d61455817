//! The defaults that differ from those of Debezium, Kafka Connect and release 0.5.0. No I/O.
//!
//! A new default must not change a field's type or a record key in a running pipeline. A connector that
//! release 0.5.0 created therefore *retains* such a former default, also if its config is submitted
//! again. The stored config has only the keys, because that part of it is not signed.

use std::collections::BTreeMap;

use ottla_connect_api::{
    Catalog, ChangedDefault, LossyModes, RETAINED_KEYS, RawConfig, StoredConfig,
};

use crate::converter;

/// The changed defaults that apply to `config`, by key. It includes the worker's default converters.
pub(crate) fn changed_defaults(
    catalog: &Catalog,
    config: &RawConfig,
) -> BTreeMap<String, ChangedDefault> {
    let kind = config.get("connector.class").and_then(|class| catalog.connector(class.trim()));
    let own = kind.into_iter().flat_map(|kind| kind.connector().changed_defaults(config));
    let all = own.map(|changed| (changed.key.to_owned(), changed));
    let all = all.chain(converter::changed_defaults(catalog, config));
    let is_set = |key: &str, changed: &ChangedDefault| match key {
        LossyModes::KEY => LossyModes::listed(config).any(|mode| mode == changed.former),
        key => config.contains_key(key),
    };
    all.filter(|(key, changed)| !is_set(key, changed)).collect()
}

/// The value of a changed default's key that gives `config` the former result.
pub(crate) fn former_value(config: &RawConfig, changed: &ChangedDefault) -> String {
    let others = LossyModes::listed(config).filter(|_| changed.key == LossyModes::KEY);
    Vec::from_iter(others.chain([changed.former])).join(",")
}

/// The former defaults that a connector retains. `config` is as for [`changed_defaults`].
pub(crate) fn retained_defaults(
    catalog: &Catalog,
    config: &RawConfig,
    stored: &StoredConfig,
) -> RawConfig {
    let is_listed = |key: &String| stored.retained.as_ref().is_none_or(|keys| keys.contains(key));
    let changed = changed_defaults(catalog, config).into_iter();
    let retained = changed.filter(|(key, changed)| changed.changes_schema && is_listed(key));
    retained.map(|(key, changed)| (key, former_value(config, &changed))).collect()
}

/// Adds the retained defaults to the config that a connector runs with.
pub(super) fn retain(catalog: &Catalog, config: &mut RawConfig, stored: &StoredConfig) {
    let retained = retained_defaults(catalog, config, stored);
    if !retained.is_empty() {
        let keys = Vec::from_iter(retained.keys().map(String::as_str)).join(",");
        config.insert(RETAINED_KEYS.to_owned(), keys);
        config.extend(retained);
    }
}

#[cfg(test)]
mod tests {
    use ottla_connect_plugins::catalog;

    use super::*;
    use crate::task::tests::support::raw;

    #[test]
    fn only_a_connector_of_the_last_release_retains_the_defaults_of_its_schemas() {
        let base = "connector.class=MySqlConnector key.converter=Json value.converter=Json \
                    skipped.operations=none ottla.lossy.modes=drop_cascades";
        let (unsigned, nulls) =
            ("bigint.unsigned.handling.mode", "key.converter.replace.null.with.default");
        for (retained, added) in [
            (None, format!("{unsigned}=long {nulls}=true {RETAINED_KEYS}={unsigned},{nulls}")),
            (Some(vec![unsigned]), format!("{unsigned}=long {RETAINED_KEYS}={unsigned}")),
            // The list is not signed, so it must not be able to set other keys.
            (Some(vec!["database.hostname", "enable.time.adjuster"]), String::new()),
        ] {
            let retained = retained.map(|keys| keys.into_iter().map(String::from).collect());
            let mut config = raw(base);
            retain(&catalog(), &mut config, &StoredConfig { retained, ..StoredConfig::default() });
            assert_eq!(config, raw(&format!("{base} {added}")));
        }
    }

    #[test]
    fn a_retained_lossy_mode_applies_beside_those_of_the_config() {
        let retained = Some([LossyModes::KEY.to_owned()].into());
        let stored = StoredConfig { retained, ..StoredConfig::default() };
        for (keys, expected) in [
            ("", Some("drop_cascades")),
            ("ottla.lossy.modes=drop_zones", Some("drop_zones,drop_cascades")),
            ("ottla.lossy.modes=drop_cascades,drop_zones", None),
            ("snapshot.mode=initial_only", None),
        ] {
            let config = raw(&format!("connector.class=MySqlConnector {keys}"));
            let retained = retained_defaults(&catalog(), &config, &stored);
            assert_eq!(retained.get(LossyModes::KEY).map(String::as_str), expected, "{keys}");
        }
    }
}
