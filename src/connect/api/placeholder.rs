//! Recognizes what Debezium sends instead of a TOAST value that an update did not change.

use base64::{Engine as _, prelude::BASE64_STANDARD};

use crate::Value;

/// That of `ottla connect mirror`. A further sink on its topics must not store it as a value.
const OF_MIRRORS: &str = "\0ottla_unavailable_value";

pub struct Placeholder {
    bytes: Vec<u8>,
    text: String,
    /// The form of an hstore that is mapped to JSON.
    json: String,
    /// The element of a UUID array.
    uuid: String,
    /// The bytes in JSON without a schema.
    base64: String,
    /// [`OF_MIRRORS`], unless this is that one.
    other: Option<Box<Self>>,
}

impl Default for Placeholder {
    fn default() -> Self {
        Self::new("__debezium_unavailable_value").expect("the placeholder is not empty")
    }
}

impl Placeholder {
    /// `setting` is text, or `hex:` and pairs of hexadecimal digits.
    pub fn new(setting: &str) -> Result<Self, String> {
        let bytes = setting.strip_prefix("hex:").map_or_else(|| Some(setting.into()), from_hex);
        let bytes = bytes.filter(|bytes| !bytes.is_empty());
        let bytes = bytes.ok_or("Expected pairs of hexadecimal digits after hex:")?;
        let text = String::from_utf8_lossy(&bytes).into_owned();
        // Java's `UUID.nameUUIDFromBytes`. Without a user name, this is the plain MD5 digest.
        let digest = postgres_protocol::password::md5(&bytes, "");
        let digest = from_hex(digest.trim_start_matches("md5")).and_then(|d| d.try_into().ok());
        let uuid = uuid::Builder::from_md5_bytes(digest.unwrap_or_default()).into_uuid();
        let json = serde_json::json!({ &text: &text }).to_string();
        let other = (text != OF_MIRRORS).then(|| Self::new(OF_MIRRORS).map(Box::new));
        Ok(Self {
            other: other.transpose()?,
            base64: BASE64_STANDARD.encode(&bytes),
            bytes,
            text,
            json,
            uuid: uuid.to_string(),
        })
    }

    /// Whether it matches a value without a schema, in which bytes have become text.
    pub fn matches_untyped(&self, value: &Value) -> bool {
        let text = match value {
            Value::Array(elements) if elements.len() == 1 => elements[0].as_str(),
            _ => value.as_str(),
        };
        self.all().any(|it| text == Some(&it.base64) || it.equals(value))
    }

    pub fn matches(&self, value: &Value) -> bool {
        self.equals(value) || self.other.as_ref().is_some_and(|other| other.equals(value))
    }

    fn all(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(self.other.as_deref())
    }

    fn equals(&self, value: &Value) -> bool {
        match value {
            Value::String(text) => **text == self.text || **text == self.json,
            Value::Bytes(bytes) => *bytes == self.bytes,
            Value::Map(entries) => {
                matches!(&entries[..], [(key, value)] if self.equals(key) && self.equals(value))
            }
            Value::Array(elements) => {
                let numbers = self.bytes.iter().map(|byte| Some(i64::from(byte.cast_signed())));
                let number = |element: &Value| match *element {
                    Value::Float32(number) if number.fract() == 0.0 => Some(number as i64),
                    Value::Float64(number) if number.fract() == 0.0 => Some(number as i64),
                    _ => element.as_i64(),
                };
                elements.iter().map(number).eq(numbers)
                    || matches!(&elements[..], [only]
                        if only.as_str() == Some(&self.uuid) || self.equals(only))
            }
            _ => false,
        }
    }
}

pub fn from_hex(text: &str) -> Option<Vec<u8>> {
    (0..text.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_is_recognized() {
        let text = "__debezium_unavailable_value";
        let placeholder = Placeholder::new(text).unwrap();
        for value in [
            text.into(),
            Value::Bytes(text.into()),
            Value::from(&*format!(r#"{{"{text}":"{text}"}}"#)),
            Value::Map(vec![(text.into(), text.into())]),
            Value::Array(vec![text.into()]),
            Value::Array(text.bytes().map(|byte| Value::Int64(byte.into())).collect()),
            Value::Array(text.bytes().map(|byte| Value::Float32(byte.into())).collect()),
            Value::Array(text.bytes().map(|byte| Value::Float64(byte.into())).collect()),
            Value::Array(vec!["b68a35a7-17ad-35b3-af2a-ae46edb4545a".into()]),
        ] {
            assert!(placeholder.matches(&value), "{value:?}");
        }
        for value in [Value::Null, "".into(), Value::Array(Vec::new())] {
            assert!(!placeholder.matches(&value), "{value:?}");
        }
        assert!(Placeholder::new("hex:00ff").unwrap().matches(&Value::Bytes(vec![0, 255].into())));
        assert!(Placeholder::new("hex:0").is_err());
        assert!(placeholder.matches(&OF_MIRRORS.into()));
        assert!(!Placeholder::new(OF_MIRRORS).unwrap().matches(&text.into()));
    }
}
