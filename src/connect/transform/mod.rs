//! Kafka's single message transforms and predicates, and Debezium's `ExtractNewRecordState`.
//!
//! Transforms change records in place, and derive each output schema once. Error messages name
//! fields and types, but never quote a record's contents.

mod cast;
mod date_format;
mod extract;
mod flatten;
mod headers;
mod insert;
pub mod java_regex;
mod mask;
mod new_record_state;
mod predicates;
mod reshape;
mod route;
mod row;
#[cfg(test)]
mod tests;
mod timestamp;

use crate::api::{
    Catalog, Config, ConfigDef, Data, Key, KeyType, Plugin, Record, Result, Transform,
};

const REPLACE_NULL: &str = "replace.null.with.default";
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
    catalog.transforms.push(new_record_state::PLUGIN);
    catalog.predicates.extend(predicates::PLUGINS);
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

struct Filter;

impl Transform for Filter {
    fn apply(&mut self, _record: Record) -> Result<Option<Record>> {
        Ok(None)
    }
}

/// The definition of a transform that has no `field.syntax.version`.
fn keys(keys: impl IntoIterator<Item = Key>) -> ConfigDef {
    let advice = "only ExtractField and ValueToKey accept paths; put Flatten before this transform";
    ConfigDef::default().group("Transform", keys).unsupported(SYNTAX, &["V1"], advice)
}

const fn replace_null_key() -> Key {
    let doc = "Whether a field's default replaces a null.";
    Key::new(REPLACE_NULL, KeyType::Boolean, doc).default("true")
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
