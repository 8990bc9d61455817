//! The rules for names.
//!
//! A new schema must follow Java Avro's rule. A stored one need not, because older releases of
//! Avro and of Confluent's registry accepted names such as the namespace `my-service`.

use std::sync::Once;

use apache_avro::{AvroResult, error::Details, validator};

use super::{
    quoted,
    syntax::{Invalid, Json},
};

/// The longest name, namespace or symbol, in bytes.
const NAME_BYTES: usize = 1_000;
const RULE: &str = "start it with a letter or '_', and continue with letters, digits or '_'";

pub(super) fn invalid(what: &str, name: &str) -> String {
    format!("invalid {what} {}; {RULE}, up to {NAME_BYTES} bytes", quoted(name))
}

/// Applies Java Avro's rule to the names in the definition of a record, an enum or a fixed.
pub(super) fn check_definition(json: &Json, keyword: &str) -> Result<(), Invalid> {
    let items = |key| json.get(key).and_then(Json::as_array).unwrap_or_default().iter();
    let is_full = |name: &str| name.strip_prefix('.').unwrap_or(name).split('.').all(is_strict);
    let is_namespace = |name: &str| name.is_empty() || name.split('.').all(is_strict);
    let is_qualified = json.get("name").and_then(Json::as_str).is_some_and(|n| n.contains('.'));
    check("name", json.get("name"), is_full)?;
    check("namespace", json.get("namespace").filter(|_| !is_qualified), is_namespace)?;
    check("alias", items("aliases"), is_full)?;
    match keyword {
        "enum" => check("symbol", items("symbols"), is_strict),
        "fixed" => Ok(()),
        _ => check("field name", items("fields").filter_map(|field| field.get("name")), is_strict),
    }
}

fn check<T: std::ops::Deref<Target = Json>>(
    what: &str,
    names: impl IntoIterator<Item = T>,
    is_valid: fn(&str) -> bool,
) -> Result<(), Invalid> {
    names.into_iter().try_for_each(|json| match json.as_str() {
        Some(name) if !is_valid(name) => Err(json.invalid(invalid(what, name))),
        _ => Ok(()),
    })
}

/// Java Avro allows the letters and digits of any script.
fn is_strict(name: &str) -> bool {
    name.starts_with(|c: char| c.is_alphabetic() || c == '_')
        && name.chars().all(|c| c.is_alphanumeric() || c == '_')
}

/// Makes `apache-avro` accept the names of stored schemas. Its validators are process-wide, and its
/// first use of a name fixes them.
pub(super) fn install_validators() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        let installed = validator::set_schema_name_validator(Box::new(Lenient)).is_ok()
            & validator::set_schema_namespace_validator(Box::new(Lenient)).is_ok()
            & validator::set_enum_symbol_name_validator(Box::new(Lenient)).is_ok()
            & validator::set_record_field_name_validator(Box::new(Lenient)).is_ok();
        debug_assert!(installed, "only this module may use apache-avro");
    });
}

struct Lenient;

fn is_usable(name: &str) -> bool {
    (1..=NAME_BYTES).contains(&name.len()) && !name.contains(char::is_control)
}

fn require(valid: bool, error: impl FnOnce() -> Details) -> AvroResult<()> {
    if valid { Ok(()) } else { Err(error().into()) }
}

impl validator::SchemaNameValidator for Lenient {
    fn validate(&self, full: &str) -> AvroResult<usize> {
        let (namespace, name) = full.rsplit_once('.').unwrap_or(("", full));
        let valid = (namespace.is_empty() || is_usable(namespace)) && is_usable(name);
        require(valid, || Details::InvalidSchemaName(full.into(), RULE))?;
        Ok(full.len() - name.len())
    }
}

impl validator::SchemaNamespaceValidator for Lenient {
    fn validate(&self, namespace: &str) -> AvroResult<()> {
        let valid = namespace.is_empty() || is_usable(namespace);
        require(valid, || Details::InvalidNamespace(namespace.into(), RULE))
    }
}

impl validator::EnumSymbolNameValidator for Lenient {
    fn validate(&self, symbol: &str) -> AvroResult<()> {
        require(is_usable(symbol), || Details::EnumSymbolName(symbol.into()))
    }
}

impl validator::RecordFieldNameValidator for Lenient {
    fn validate(&self, name: &str) -> AvroResult<()> {
        require(is_usable(name), || Details::FieldName(name.into()))
    }
}
