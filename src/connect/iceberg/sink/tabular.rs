//! What differs under the class of Tabular's sink, the predecessor of Apache's. No I/O.
//!
//! The reference is `IcebergSinkConfig` of its releases 0.4.0 to 0.6.19. Apache's sink ignores these
//! keys, so they have no effect under its class.

use ottla_connect_api::{Config, ConfigDef, Problem, RawConfig, ignored_keys};

use super::keys;

pub(super) const CLASS: &str = "io.tabular.iceberg.connect.IcebergSinkConnector";
const GROUP: &str = "iceberg.control.group-id";
const FORMER_GROUP: &str = "iceberg.control.group.id";
/// The catalog's name, which was its class in early releases.
const CATALOG: &str = "iceberg.catalog";

/// Each of Tabular's spellings with Apache's. All but the first are from before 0.5.0.
const SPELLINGS: [(&str, &str); 8] = [
    ("iceberg.table.write-props.*", "iceberg.tables.write-props.*"),
    ("iceberg.control.commitIntervalMs", keys::INTERVAL),
    ("iceberg.tables.cdcField", keys::CDC_FIELD),
    ("iceberg.tables.dynamic.enabled", keys::DYNAMIC),
    ("iceberg.tables.routeField", keys::ROUTE_FIELD),
    ("iceberg.tables.upsertModeEnabled", keys::UPSERT),
    ("iceberg.table.*.idColumns", "iceberg.table.*.id-columns"),
    ("iceberg.table.*.routeRegex", "iceberg.table.*.route-regex"),
];

pub(super) fn definition() -> ConfigDef {
    (ConfigDef::default().open(&SPELLINGS.map(|(own, _)| own)))
        .open(&[GROUP, FORMER_GROUP, CATALOG])
        .tuning(&["iceberg.control.commitThreads", "iceberg.control.commitTimeoutMs"])
}

fn is_selected(config: &RawConfig) -> bool {
    config.get("connector.class").is_some_and(|class| class.trim() == CLASS)
}

/// Apache's name of a key, if Tabular's differs.
fn current_name(config: &RawConfig, key: &str) -> Option<String> {
    if key == CATALOG {
        let is_class = config[key].trim().starts_with("org.apache.iceberg.");
        return is_class.then(|| format!("{CATALOG}.catalog-impl"));
    }
    SPELLINGS.iter().find_map(|(own, current)| match own.split_once('*') {
        Some((start, end)) => {
            Some(current.replace('*', key.strip_prefix(start)?.strip_suffix(end)?))
        }
        None => (*own == key).then(|| (*current).to_owned()),
    })
}

/// The config with Apache's names. As in Tabular's last release, a key with such a name prevails.
pub(super) fn translate(config: &Config) -> Result<Config, Problem> {
    let given = config.raw();
    if !is_selected(given) {
        return Ok(config.clone());
    }
    let mut raw = given.clone();
    for (key, value) in given {
        if let Some(name) = current_name(given, key) {
            raw.entry(name).or_insert_with(|| value.clone());
        }
    }
    let definition = keys::definition();
    if let Some(error) = definition.validate(&raw).errors.into_iter().next() {
        let own = given.keys().find(|key| current_name(given, key).as_ref() == Some(&error.key));
        return Err(Problem::new(own.unwrap_or(&error.key), error.message));
    }
    definition.parse(raw).map_err(|error| Problem::new("connector.class", error))
}

pub(super) fn warnings(config: &Config) -> Vec<Problem> {
    let (given, reason) = (config.raw(), "only Tabular's class has that key");
    let warn = |key: &String| {
        let message = match current_name(given, key) {
            None if key == CATALOG => "has no effect in Ottla, and is ignored".into(),
            None => return None,
            Some(name) if !is_selected(given) => {
                format!("is ignored, because {reason}; use {name}")
            }
            Some(name) if given.contains_key(&name) => format!("is ignored, because {name} is set"),
            Some(name) => format!("is the former name of {name}; rename the key"),
        };
        Some(Problem::new(key, format!("{key} {message}")))
    };
    let mut warnings = Vec::from_iter(given.keys().filter_map(warn));
    if !is_selected(given) {
        warnings.extend(ignored_keys(config, &[GROUP, FORMER_GROUP], reason));
    } else if given.contains_key(GROUP) {
        warnings.extend(ignored_keys(config, &[FORMER_GROUP], &format!("{GROUP} is set")));
    }
    warnings
}

/// The groups in which Tabular's sink may have kept its offsets. The first one with offsets counts.
///
/// Releases from 0.5.0 on ignore the key's former name, which configs for them often still have.
pub(super) fn control_groups(config: &RawConfig) -> Vec<String> {
    let get = |key: &str| config.get(key).map(|value| value.trim().to_owned());
    let default = format!("cg-control-{}", get("name").unwrap_or_default());
    let groups = get(GROUP).map_or([Some(default), get(FORMER_GROUP)], |group| [Some(group), None]);
    groups.into_iter().flatten().filter(|group| is_selected(config) && !group.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(class: &str, keys: &str) -> Config {
        let all = format!("name=n connector.class={class} {keys}");
        let pairs = all.split(' ').filter_map(|it| it.split_once('='));
        keys::definition().parse(pairs.map(|(k, v)| (k.into(), v.into())).collect()).unwrap()
    }

    #[test]
    fn its_spellings_apply_only_under_its_class() {
        for (own, current, value) in [
            ("iceberg.table.write-props.a.b", "iceberg.tables.write-props.a.b", "1"),
            ("iceberg.control.commitIntervalMs", keys::INTERVAL, "5"),
            ("iceberg.tables.cdcField", "iceberg.tables.cdc-field", "op"),
            ("iceberg.tables.dynamic.enabled", keys::DYNAMIC, "true"),
            ("iceberg.tables.routeField", keys::ROUTE_FIELD, "to"),
            ("iceberg.tables.upsertModeEnabled", "iceberg.tables.upsert-mode-enabled", "true"),
            ("iceberg.table.db.t.idColumns", "iceberg.table.db.t.id-columns", "id"),
            ("iceberg.table.db.t.routeRegex", "iceberg.table.db.t.route-regex", "a"),
            (CATALOG, "iceberg.catalog.catalog-impl", "org.apache.iceberg.rest.RESTCatalog"),
        ] {
            for (class, other, expected, warning) in [
                (CLASS, String::new(), Some(value), "former name"),
                (CLASS, format!("{current}="), Some(""), "is set"),
                ("IcebergSinkConnector", String::new(), None, "only Tabular's"),
            ] {
                let config = config(class, &format!("{own}={value} {other}"));
                let translated = translate(&config).unwrap();
                assert_eq!(translated.raw().get(current).map(String::as_str), expected, "{own}");
                let [found] = &warnings(&config)[..] else { panic!("{own}") };
                assert!(found.key == own && found.message.contains(warning), "{found:?}");
            }
        }
        let invalid = translate(&config(CLASS, "iceberg.tables.dynamic.enabled=yes"));
        assert_eq!(invalid.err().unwrap().key, "iceberg.tables.dynamic.enabled");
    }

    #[test]
    fn the_control_group_follows_the_release() {
        for (class, keys, expected) in [
            (CLASS, "", "cg-control-n"),
            (CLASS, "iceberg.control.group.id=old", "cg-control-n old"),
            (CLASS, "iceberg.control.group.id=old iceberg.control.group-id=new", "new"),
            (CLASS, "iceberg.control.group-id=", ""),
            ("IcebergSinkConnector", "iceberg.control.group-id=new", ""),
        ] {
            assert_eq!(control_groups(config(class, keys).raw()).join(" "), expected);
        }
    }
}
