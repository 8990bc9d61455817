//! Parses one record, enum or fixed with `apache-avro`, and locates that crate's errors in the text.
//!
//! The crate receives only the members that it interprets as Java Avro does. A record's field types
//! are replaced with `null`; [`super::parse`] links the real ones.

use apache_avro::{Schema, error::Details};
use indexmap::IndexMap;
use serde_json::{Map, Value, json};

use super::{
    model::{Enum, Kind, Name, Primitive, Record},
    names, quoted,
    syntax::{Invalid, Json},
};

/// A named type. A record has no fields yet, but their names are distinct.
pub(super) struct Definition {
    pub(super) name: Name,
    pub(super) kind: Kind,
}

/// Parses an object whose `type` is `keyword`, within the enclosing `namespace`.
pub(super) fn parse(json: &Json, keyword: &str, namespace: &str) -> Result<Definition, Invalid> {
    names::install_validators();
    let parsed = Schema::parse(flattened(json, keyword, namespace)?);
    let (name, kind) = match parsed.map_err(|error| located(error.details(), json, keyword))? {
        Schema::Record(record) => {
            let empty = Record { fields: IndexMap::new(), is_error: keyword == "error" };
            (record.name, Kind::Record(Box::new(empty)))
        }
        Schema::Enum(parsed) => {
            let symbols = parsed.symbols.into_iter().collect();
            (parsed.name, Kind::Enum(Box::new(Enum { symbols, default: parsed.default })))
        }
        Schema::Fixed(fixed) if i32::try_from(fixed.size).is_ok() => {
            (fixed.name, Kind::Fixed(fixed.size))
        }
        _ => return Err(invalid_size(json)),
    };
    let name = Name::new(name.fullname(None));
    if Primitive::named(name.full()).is_some() {
        let message = format!("{} is a primitive type; choose another name", quoted(name.full()));
        return Err(member(json, "name").invalid(message));
    }
    Ok(Definition { name, kind })
}

/// Parses an alias of a type in `namespace`.
pub(super) fn alias(json: &Json, text: &str, namespace: &str) -> Result<Name, Invalid> {
    names::install_validators();
    match apache_avro::schema::Name::new_with_enclosing_namespace(text, Some(namespace)) {
        Ok(name) => Ok(Name::new(name.fullname(None))),
        Err(_) => Err(json.invalid(names::invalid("alias", text))),
    }
}

fn flattened(json: &Json, keyword: &str, namespace: &str) -> Result<Value, Invalid> {
    let mut flat = Map::new();
    let namespace = json.get("namespace").and_then(Json::as_str).unwrap_or(namespace);
    flat.insert("type".into(), if keyword == "error" { "record" } else { keyword }.into());
    flat.insert("name".into(), name_of(json, keyword)?.into());
    flat.insert("namespace".into(), namespace.into());
    match keyword {
        "enum" => {
            let symbols = required_array(json, keyword, "symbols")?;
            flat.insert("symbols".into(), symbols.iter().map(Json::to_value).collect());
            flat.extend(json.get("default").and_then(Json::as_str).map(default_member));
        }
        "fixed" => {
            let size = json.get("size").ok_or_else(|| invalid_size(json))?;
            flat.insert("size".into(), size.to_value());
        }
        _ => {
            let untyped = |field| Ok(json!({"name": name_of(field, "field")?, "type": "null"}));
            let fields = required_array(json, keyword, "fields")?.iter().map(untyped);
            flat.insert("fields".into(), fields.collect::<Result<_, Invalid>>()?);
        }
    }
    Ok(Value::Object(flat))
}

fn default_member(symbol: &str) -> (String, Value) {
    ("default".into(), symbol.into())
}

pub(super) fn name_of<'a>(json: &'a Json, what: &str) -> Result<&'a str, Invalid> {
    let name = json.get("name").and_then(Json::as_str);
    name.ok_or_else(|| member(json, "name").invalid(format!("the {what} needs a string \"name\"")))
}

fn required_array<'a>(json: &'a Json, keyword: &str, key: &str) -> Result<&'a [Json], Invalid> {
    let items = json.get(key).and_then(Json::as_array);
    items.ok_or_else(|| member(json, key).invalid(format!("the {keyword} needs an array {key:?}")))
}

fn invalid_size(json: &Json) -> Invalid {
    member(json, "size")
        .invalid(format!("the fixed needs an integer \"size\" from 0 to {}", i32::MAX))
}

/// The best place for an error about `key`.
fn member<'a>(json: &'a Json, key: &str) -> &'a Json {
    json.get(key).unwrap_or(json)
}

fn located(details: &Details, json: &Json, keyword: &str) -> Invalid {
    let items = |key| json.get(key).and_then(Json::as_array).unwrap_or_default().iter();
    let field = |name: &str, occurrence| {
        let names = items("fields").filter_map(|field| field.get("name"));
        names.filter(|found| found.as_str() == Some(name)).nth(occurrence).unwrap_or(json)
    };
    let symbol = |name: Option<&str>, occurrence| {
        items("symbols").filter(|found| found.as_str() == name).nth(occurrence).unwrap_or(json)
    };
    let repeated = |what: &str, name: &str| format!("duplicate {what} {}; rename it", quoted(name));
    match details {
        Details::InvalidSchemaName(name, _) => {
            member(json, "name").invalid(names::invalid("name", name))
        }
        Details::InvalidNamespace(name, _) => {
            member(json, "namespace").invalid(names::invalid("namespace", name))
        }
        Details::FieldName(name) => field(name, 0).invalid(names::invalid("field name", name)),
        Details::FieldNameDuplicate(name) => field(name, 1).invalid(repeated("field", name)),
        Details::EnumSymbolName(name) => {
            symbol(Some(name), 0).invalid(names::invalid("symbol", name))
        }
        Details::EnumSymbolDuplicate(name) => {
            symbol(Some(name), 1).invalid(repeated("symbol", name))
        }
        Details::GetEnumSymbolsFieldArrayInvalidType(_) => {
            symbol(None, 0).invalid("a symbol must be a string")
        }
        Details::GetEnumDefault { symbol, .. } => member(json, "default")
            .invalid(format!("the default {} is not one of the enum's symbols", quoted(symbol))),
        _ if keyword == "fixed" => invalid_size(json),
        other => json.invalid(format!("invalid {keyword}: {}", quoted(&other.to_string()))),
    }
}
