//! Finds the changed defaults of a connector's converters and transforms.

use ottla_connect_api::{
    Catalog, ChangedDefault, ConfigDef, ConnectorKind, RawConfig, with_prefix,
};
use ottla_connect_transform as transform;
use ottla_data::converter::{IGNORE_DEFAULT, REPLACE_NULL, TIME_PRECISION};

/// The changed defaults of a connector's converters and transforms that `config` does not set, each
/// with its full key. `config` includes the worker's default converters.
pub(crate) fn changed_defaults(
    catalog: &Catalog,
    config: &RawConfig,
) -> Vec<(String, ChangedDefault)> {
    let text = |key: &str| config.get(key).map_or("", |value| value.trim());
    let aliases = text("transforms").split(',').map(str::trim).filter(|alias| !alias.is_empty());
    let aliases = Vec::from_iter(aliases);
    let role = match catalog.connector(text("connector.class")) {
        None => return Vec::new(),
        Some(ConnectorKind::Source(_)) => Role::Writer,
        Some(ConnectorKind::Sink(sink)) => {
            Role::Reader { keeps_details: sink.stores_exact_values() && aliases.is_empty() }
        }
    };
    let mut all = Vec::new();
    let mut add = |prefix: &str, changed: Vec<ChangedDefault>| {
        let named = changed.into_iter().map(|it| (format!("{prefix}{}", it.key), it));
        all.extend(named.filter(|(key, _)| text(key).is_empty()));
    };
    for name in ["key.converter", "value.converter", "header.converter"] {
        if let Some(plugin) = catalog.converter(text(name)) {
            let (prefix, is_key) = (format!("{name}."), name == "key.converter");
            let section = with_prefix(config, &prefix);
            add(&prefix, of_converter(&(plugin.definition)(), &section, role, is_key));
        }
    }
    for alias in aliases {
        let prefix = format!("transforms.{alias}.");
        if let Some(plugin) = catalog.transform(text(&format!("{prefix}type"))) {
            add(&prefix, transform::changed_defaults(plugin, &with_prefix(config, &prefix)));
        }
    }
    all
}

/// What a connector does with its converters.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Writer,
    Reader { keeps_details: bool },
}

fn of_converter(
    definition: &ConfigDef,
    section: &RawConfig,
    role: Role,
    is_key: bool,
) -> Vec<ChangedDefault> {
    let has = |key| definition.key(key).is_some();
    let own = |key| section.get(key).filter(|_| has(key)).map_or("", |value| value.trim());
    let nulls = transform::changed_null_default(is_key);
    let mut changed = Vec::new();
    // A sink that reads no schemas has no defaults, and Avro and Protobuf apply none on a read.
    let is_schemaless = role != Role::Writer && own("schemas.enable").eq_ignore_ascii_case("false");
    if has(REPLACE_NULL) {
        changed.extend((!is_schemaless && own(IGNORE_DEFAULT).is_empty()).then_some(nulls));
    } else if has(IGNORE_DEFAULT) && role == Role::Writer {
        changed.push(ChangedDefault { key: IGNORE_DEFAULT, former: "false", ..nulls });
    }
    if has(TIME_PRECISION) && role == (Role::Reader { keeps_details: false }) {
        changed.push(ChangedDefault {
            key: TIME_PRECISION,
            former: "connect",
            effect: "a Protobuf time keeps its nanoseconds, as a ZonedTimestamp or a NanoTime",
            changes_schema: true,
        });
    }
    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each entry as `key=former`, with `!` if an older connector retains it.
    fn changed(pairs: &str) -> String {
        let pairs = pairs.split_whitespace().map(|pair| pair.split_once('=').unwrap());
        let config = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        let entries = changed_defaults(&ottla_connect_plugins::catalog(), &config).into_iter();
        let mark = |entry: ChangedDefault| if entry.changes_schema { "!" } else { "" };
        Vec::from_iter(entries.map(|(key, it)| format!("{key}={}{}", it.former, mark(it))))
            .join(" ")
    }

    #[test]
    fn only_defaults_that_matter_are_listed_and_those_of_keys_and_types_are_retained() {
        let (source, sink) = ("PostgresConnector", "JdbcSinkConnector");
        for (class, keys, expected) in [
            (
                source,
                "key.converter=Json value.converter=Avro",
                "key.converter.replace.null.with.default=true! \
                 value.converter.ignore.default.for.nullables=false",
            ),
            (source, "key.converter=Protobuf", "key.converter.ignore.default.for.nullables=false!"),
            (source, "key.converter=Json key.converter.replace.null.with.default=false", ""),
            (source, "key.converter=JsonSchema", "key.converter.replace.null.with.default=true!"),
            (
                source,
                "key.converter=JsonSchema key.converter.ignore.default.for.nullables=true",
                "",
            ),
            (source, "key.converter=String value.converter=Unknown", ""),
            (
                sink,
                "key.converter=Avro value.converter=Json value.converter.schemas.enable=false",
                "",
            ),
            (
                sink,
                "value.converter=Protobuf",
                "value.converter.ottla.time.precision.mode=connect!",
            ),
            ("IcebergSinkConnector", "value.converter=Protobuf", ""),
            (
                sink,
                "transforms=a,b,c transforms.a.type=Cast$Value transforms.b.type=ValueToKey \
                 transforms.c.type=Flatten$Key transforms.unused.type=Cast$Key",
                "transforms.a.replace.null.with.default=true \
                 transforms.b.replace.null.with.default=true! \
                 transforms.c.replace.null.with.default=true!",
            ),
            (source, "transforms=a transforms.a.type=ExtractNewRecordState", ""),
            (source, "transforms=a transforms.a.type=EventRouter", ""),
            (
                source,
                "transforms=a transforms.a.type=EventRouter \
                 transforms.a.table.expand.json.payload=true \
                 transforms.a.table.json.payload.null.behavior=ignore",
                "transforms.a.table.json.payload.empty.array.behavior=ignore!",
            ),
        ] {
            assert_eq!(changed(&format!("connector.class={class} {keys}")), expected, "{keys}");
        }
    }
}
