//! Rules about values and names that all formats share.

use std::borrow::Cow;

use bigdecimal::BigDecimal;
use ottla_core::base::error_text::SCRUB_NAMES;
use ottla_schema::format::plain;

use crate::api::{Error, Result, Schema, Type, Value, logical};

pub(super) const MILLIS_PER_DAY: i64 = 86_400_000;

/// The value to write: `value`, or the schema's default in place of a null.
pub(super) fn or_default<'a>(
    schema: &'a Schema,
    value: &'a Value,
    replaces_null: bool,
) -> Result<&'a Value> {
    match (value, &schema.default) {
        (Value::Null, Some(default)) if replaces_null => Ok(default),
        (Value::Null, Some(_)) if !schema.optional => Err(Error::data(
            "the value is null, but its schema is required; make the field optional, or let the \
             converter replace nulls with defaults",
        )),
        (Value::Null, None) if !schema.optional => Err(required()),
        _ => Ok(value),
    }
}

pub(super) fn required() -> Error {
    Error::data("the value is null or absent, but its schema is required and has no default")
}

pub(super) fn mismatch(expected: &str, value: &Value) -> Error {
    let actual = match value {
        Value::Null => "null",
        Value::Boolean(_) => "boolean",
        Value::Int8(_) => "int8",
        Value::Int16(_) => "int16",
        Value::Int32(_) => "int32",
        Value::Int64(_) => "int64",
        Value::Float32(_) => "float32",
        Value::Float64(_) => "float64",
        Value::String(_) => "string",
        Value::Bytes(_) => "bytes",
        Value::Array(_) => "array",
        Value::Map(_) => "map",
        Value::Struct(_) => "struct",
    };
    Error::data(format!("expected a value that matches the type {expected}, but found {actual}"))
}

/// Adds a field's name to an error.
pub(super) fn in_field(name: &str) -> impl Fn(Error) -> Error {
    move |error| error.context(format_args!("field '{name:.100}'"))
}

/// An integer in the width of `kind`.
pub(super) fn integer(kind: &Type, number: i64) -> Result<Value> {
    let value = match kind {
        Type::Int8 => number.try_into().map(Value::Int8).ok(),
        Type::Int16 => number.try_into().map(Value::Int16).ok(),
        Type::Int32 => number.try_into().map(Value::Int32).ok(),
        Type::Int64 => Some(Value::Int64(number)),
        _ => None,
    };
    value.ok_or_else(|| Error::data(format!("the number does not fit the type {}", kind.name())))
}

pub(super) fn is_decimal(schema: &Schema) -> bool {
    matches!(schema.kind, Type::Bytes) && schema.is_named(logical::DECIMAL)
}

/// Rejects a decimal with more digits than its schema declares, which readers round or reject.
pub(super) fn check_precision(schema: &Schema, unscaled: &[u8]) -> Result<()> {
    let declared = schema.parameters.get(logical::PRECISION).and_then(|digits| digits.parse().ok());
    match declared.filter(|digits| *digits > 0 && is_decimal(schema)) {
        Some(digits) => plain::check_precision(unscaled, digits).map_err(Error::data),
        None => Ok(()),
    }
}

pub(super) fn decimal(schema: &Schema, unscaled: &[u8]) -> Result<BigDecimal> {
    logical::to_decimal(unscaled, logical::scale(schema)?)
}

/// Parses a decimal number of bounded length.
pub(super) fn parse_decimal(text: &str) -> Option<BigDecimal> {
    let is_plain = |byte: u8| byte.is_ascii_digit() || b"+-.eE".contains(&byte);
    let is_valid = text.len() <= 3 * logical::MAX_DECIMAL_BYTES && text.bytes().all(is_plain);
    let number: BigDecimal = is_valid.then(|| text.parse().ok())??;
    let scale = number.fractional_digit_count().unsigned_abs();
    (scale <= u64::from(logical::MAX_SCALE.unsigned_abs())).then_some(number)
}

/// The position and value of the one field that is set in a struct that stands for a union.
pub(super) fn union_member(values: &[Value]) -> Result<Option<(usize, &Value)>> {
    let mut members = values.iter().enumerate().filter(|(_, value)| !value.is_null());
    match (members.next(), members.next()) {
        (member, None) => Ok(member),
        _ => Err(Error::data("more than one field of a union is set")),
    }
}

/// The struct that stands for a union of `width` members.
pub(super) fn union_of(width: usize, index: usize, value: Value) -> Value {
    let mut values = vec![Value::Null; width];
    values[index] = value;
    Value::Struct(values)
}

/// The symbols of an enum, which are in the parameters `<prefix>.<symbol>`, with their values.
pub(super) fn enum_symbols<'a>(
    schema: &'a Schema,
    prefix: &'a str,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    let parameters = schema.parameters.iter();
    parameters.filter_map(move |(name, value)| {
        Some((name.strip_prefix(prefix)?.strip_prefix('.')?, &**value))
    })
}

/// Checks an Avro or Protobuf identifier. With `scrubs`, makes it valid instead, as Confluent's
/// `scrub.invalid.names` does.
pub(super) fn identifier(name: &str, scrubs: bool) -> Result<Cow<'_, str>> {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || c == '_';
    if name.starts_with(|c: char| !c.is_ascii_digit()) && name.chars().all(is_valid) {
        return Ok(name.into());
    }
    if !scrubs {
        return Err(Error::data(format!(
            "the name '{name:.100}' may contain only ASCII letters, digits and underscores, and \
             may not start with a digit; {SCRUB_NAMES}"
        )));
    }
    // The URL encoding of the name, with an underscore for each invalid character.
    let mut scrubbed = String::new();
    for byte in name.bytes() {
        match byte {
            b' ' | b'-' | b'.' | b'*' => scrubbed.push('_'),
            _ if is_valid(byte.into()) => scrubbed.push(byte.into()),
            _ => scrubbed.push_str(&format!("_{byte:02X}")),
        }
    }
    if !name.starts_with(|c: char| c.is_ascii_alphabetic()) {
        scrubbed.insert(0, 'x');
    }
    Ok(scrubbed.into())
}

/// Splits a dotted name into its namespace and its last part, and applies [`identifier`] to all.
pub(super) fn qualified_name(name: &str, scrubs: bool) -> Result<(String, String)> {
    let parts = name.split('.').map(|part| identifier(part, scrubs));
    let mut parts = parts.collect::<Result<Vec<_>>>()?;
    let last = parts.pop().unwrap_or_default();
    Ok((parts.join("."), last.into_owned()))
}

/// The part of a name after its last dot.
pub(super) fn simple_name(name: &str) -> &str {
    name.rsplit('.').next().unwrap_or(name)
}

pub(super) fn recursive(name: &str) -> Error {
    Error::data(format!(
        "the type '{name:.100}' contains itself, and recursive schemas are not supported; use \
         ByteArrayConverter to copy such records unchanged"
    ))
}
