//! Reads integers and booleans that a client may have put in quotes, as Confluent's APIs allow.

use std::fmt;

use serde::{
    Deserializer,
    de::{DeserializeOwned, Error, Unexpected, Visitor},
};
use serde_json::Value;

/// For `#[serde(deserialize_with)]` on an integer, a boolean, or an `Option` of one.
pub fn deserialize<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    input: D,
) -> Result<T, D::Error> {
    T::deserialize(input.deserialize_any(Scalar)?).map_err(Error::custom)
}

/// Rejects lists and objects before they use memory.
struct Scalar;

impl Visitor<'_> for Scalar {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an integer or a boolean")
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Value, E> {
        let boolean = || text.trim().to_ascii_lowercase().parse::<bool>().map(Value::from);
        let value = text.trim().parse::<i64>().map(Value::from).or_else(|_| boolean());
        value.map_err(|_| E::invalid_value(Unexpected::Str(text), &self))
    }
}
