//! Kafka's single message transforms and predicates, and the common ones for change events.
//!
//! Transforms change records in place, and derive each output schema once. Error messages name
//! fields and types, but never quote a record's contents. A change of a value that the config does
//! not evidently request fails the record, unless the connector's [`LossyModes`] allow it.

mod cast;
mod change_row;
mod date_format;
mod exact;
mod extract;
mod flatten;
mod headers;
mod insert;
mod logical_router;
mod mask;
mod new_record_state;
mod outbox;
mod predicates;
mod reshape;
mod route;
mod row;
#[cfg(test)]
mod tests;
mod timestamp;
pub mod unchanged;

use std::sync::Arc;

use ottla_connect_api::{
    Catalog, ChangedDefault, Config, ConfigDef, Data, Key, KeyType, Lossy, LossyModes, Plugin,
    RETAINED_KEYS, RawConfig, Record, Report, Result, Route, Schema, SchemaRef, Transform, Value,
};
use ottla_data::converter::REPLACE_NULL;

use self::row::Row;

const SYNTAX: &str = "field.syntax.version";

/// Adds every transform and predicate.
pub fn register(catalog: &mut Catalog) {
    macro_rules! add {
        ($name:expr, $definition:expr, $create:expr) => {
            catalog.transforms.push(Plugin {
                classes: &[concat!("org.apache.kafka.connect.transforms.", $name)],
                definition: $definition,
                create: |config, _, _| Ok(Box::new(($create)(config)?)),
            })
        };
    }
    macro_rules! add_sides {
        ($name:literal, $kind:ty) => {
            add!(concat!($name, "$Key"), <$kind>::definition, |it| <$kind>::new(it, Side::Key));
            add!(concat!($name, "$Value"), <$kind>::definition, |it| <$kind>::new(it, Side::Value));
        };
    }
    add_sides!("Cast", cast::Cast);
    add!("DropHeaders", headers::DropHeaders::definition, headers::DropHeaders::new);
    add_sides!("ExtractField", extract::ExtractField);
    add!("Filter", ConfigDef::default, |_| Result::<_>::Ok(Filter));
    add_sides!("Flatten", flatten::Flatten);
    add_sides!("HeaderFrom", headers::HeaderFrom);
    add_sides!("HoistField", reshape::HoistField);
    add_sides!("InsertField", insert::InsertField);
    add!("InsertHeader", headers::InsertHeader::definition, headers::InsertHeader::new);
    add_sides!("MaskField", mask::MaskField);
    add!("RegexRouter", route::RegexRouter::definition, route::RegexRouter::new);
    add_sides!("ReplaceField", reshape::ReplaceField);
    add_sides!("SetSchemaMetadata", reshape::SetSchemaMetadata);
    add!("TimestampRouter", route::TimestampRouter::definition, route::TimestampRouter::new);
    add!("ValueToKey", extract::ValueToKey::definition, extract::ValueToKey::new);
    catalog.transforms.extend(timestamp::PLUGINS);
    catalog.transforms.push(change_row::PLUGIN);
    catalog.transforms.push(new_record_state::PLUGIN);
    catalog.transforms.push(outbox::PLUGIN);
    catalog.transforms.extend(logical_router::PLUGINS);
    catalog.predicates.extend(predicates::PLUGINS);
}

/// The keys of a connector that its transform `alias` receives beside its own.
pub fn inherited_keys(connector: &RawConfig, alias: &str) -> RawConfig {
    let text = |key| connector.get(key).map_or("", String::as_str);
    let prefix = format!("transforms.{alias}.");
    let retained =
        text(RETAINED_KEYS).split(',').filter_map(|key| key.trim().strip_prefix(&prefix));
    RawConfig::from([
        (LossyModes::KEY.to_owned(), text(LossyModes::KEY).to_owned()),
        (RETAINED_KEYS.to_owned(), Vec::from_iter(retained).join(",")),
    ])
}

/// The changed defaults that matter for a transform with the keys `section`.
pub fn changed_defaults(
    plugin: &Plugin<dyn Transform>,
    section: &RawConfig,
) -> Vec<ChangedDefault> {
    let has_nulls = if plugin.classes == outbox::PLUGIN.classes {
        return outbox::changed_defaults(section);
    } else if plugin.classes == new_record_state::PLUGIN.classes {
        new_record_state::applies_defaults(section)
    } else {
        (plugin.definition)().key(REPLACE_NULL).is_some()
    };
    // These are the `$Key` classes and `ValueToKey`.
    let changes_key = plugin.classes.iter().any(|class| class.ends_with("Key"));
    Vec::from_iter(has_nulls.then(|| changed_null_default(changes_key)))
}

pub const fn changed_null_default(changes_key: bool) -> ChangedDefault {
    ChangedDefault {
        key: REPLACE_NULL,
        former: "true",
        effect: "a NULL stays a NULL, even if its field has a default",
        changes_schema: changes_key,
    }
}

/// The part of a record that a `$Key` or `$Value` transform changes.
#[derive(Debug, Clone, Copy)]
enum Side {
    Key,
    Value,
}

impl Side {
    const fn of(self, record: &mut Record) -> &mut Data {
        match self {
            Self::Key => &mut record.key,
            Self::Value => &mut record.value,
        }
    }
}

/// Applies `replace.null.with.default`.
#[derive(Clone, Copy)]
struct Nulls {
    are_replaced: bool,
}

impl Nulls {
    fn new(config: &Config) -> Self {
        Self { are_replaced: config.flag(REPLACE_NULL) }
    }

    /// Gives each null field of a struct its default, if the config says so.
    fn fill(self, schema: &Schema, values: &mut [Value]) {
        if !self.are_replaced {
            return;
        }
        for (field, value) in schema.fields().iter().zip(values) {
            if let (Value::Null, Some(default)) = (&*value, &field.schema.default) {
                *value = default.clone();
            }
        }
    }

    /// The fields of `data`, after [`fill`](Self::fill).
    fn row(self, data: &mut Data) -> Result<Row<'_>> {
        let mut row = Row::new(data)?;
        if let Row::Struct(schema, values) = &mut row {
            self.fill(schema, values);
        }
        Ok(row)
    }
}

/// Fails a record in which one entry of a map would replace another, unless `modes` allow that.
fn allow_overwrite(modes: LossyModes, advice: &str) -> Result<()> {
    let cause = format_args!("two fields get the same name, so one would be lost; {advice}");
    modes.require(Lossy::DropFields, cause)
}

/// Whether `schema` is that of Debezium's change events.
fn is_envelope(schema: Option<&SchemaRef>) -> bool {
    schema.and_then(|schema| schema.name.as_deref()).is_some_and(|name| name.ends_with(".Envelope"))
}

/// Reports a change event that a transform passes on, because it has lost its schema.
fn report_bare_event(report: &Report, value: &Data) {
    let has = |name| value.value.field(value.schema.as_deref(), name).is_some();
    if has("op") && has("source") && (has("before") || has("after")) {
        let message = "change events pass unchanged, because they lack their schema or its name; \
                       use converters that keep schemas, or move the transform to the source";
        report.set_problem("event_without_schema", message);
    }
}

struct Filter;

impl Transform for Filter {
    fn apply(&mut self, _record: Record) -> Result<Option<Record>> {
        Ok(None)
    }

    fn route(&mut self, _topic: &Arc<str>) -> Option<Route> {
        Some(Route::Dropped)
    }
}

/// The definition of a transform that has no `field.syntax.version`.
fn keys(keys: impl IntoIterator<Item = Key>) -> ConfigDef {
    let advice = "only ExtractField and ValueToKey accept paths; put Flatten before this transform";
    ConfigDef::default().group("Transform", keys).unsupported(SYNTAX, &["V1"], advice)
}

const fn replace_null_key() -> Key {
    let doc = "Whether a field's default replaces a null.";
    Key::new(REPLACE_NULL, KeyType::Boolean, doc).default("false")
}

/// The value of a key for which an empty value differs from an absent one.
fn text_or_empty<'a>(config: &'a Config, name: &str) -> Option<&'a str> {
    config.raw().get(name).map(|value| value.trim()).or_else(|| config.get(name))
}

fn list<T: for<'a> From<&'a str>>(config: &Config, name: &str) -> Vec<T> {
    config.list(name).into_iter().map(T::from).collect()
}

/// Rejects a list that has only commas.
fn check_not_empty(list: &str) -> Result<(), String> {
    let has_item = list.split(',').any(|item| !item.trim().is_empty());
    has_item.then_some(()).ok_or_else(|| "The list must not be empty".to_owned())
}
