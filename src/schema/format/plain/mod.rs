//! Plain JSON: values as people read and type them.
//!
//! Each format translates between plain JSON and its own JSON encoding, so payloads pass the same
//! codecs and limits in both styles. Plain JSON is text throughout: numbers keep every digit, and
//! fields keep the schema's order.
//!
//! Invariant: encoding the plain JSON of a payload gives the same value again.

pub(super) mod calendar;
pub(super) mod decimal;
#[cfg(test)]
mod tests;
pub(super) mod tree;

use std::cmp::Ordering;

use super::{Parsed, PayloadError, Schema, guarded};
use decimal::Decimal;

/// The longest plain JSON of one payload, which repeats names that the payload does not hold.
pub(super) const OUTPUT_BYTES: usize = 128 << 20;

/// The JSON form of a payload.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum JsonStyle {
    /// Avro's JSON encoding, or Protobuf's JSON mapping.
    #[default]
    Standard,
    Plain,
}

/// Why JSON text cannot become a payload.
#[derive(Debug, thiserror::Error)]
pub enum JsonError {
    #[error(transparent)]
    Syntax(#[from] serde_json::Error),
    #[error(transparent)]
    Mismatch(#[from] PayloadError),
}

impl Schema {
    /// Converts a payload to one line of JSON.
    pub fn to_json(&self, payload: &[u8], style: JsonStyle) -> Result<String, PayloadError> {
        let convert = || match (style, &self.parsed) {
            (JsonStyle::Standard, _) => self.decode(payload).map(|value| value.to_string()),
            (JsonStyle::Plain, Parsed::Avro(schema)) => schema.decode_plain(payload),
            (JsonStyle::Plain, Parsed::Protobuf(schema)) => schema.decode_plain(payload),
            (JsonStyle::Plain, Parsed::Json(schema)) => {
                schema.validate(payload).map(|()| compact_json(&String::from_utf8_lossy(payload)))
            }
        };
        guarded(convert).map_err(PayloadError::new)?
    }

    /// Converts JSON to a payload. `message` selects a Protobuf message other than the first.
    pub fn encode_json(
        &self,
        json: &[u8],
        style: JsonStyle,
        message: Option<&str>,
    ) -> Result<Vec<u8>, JsonError> {
        if style == JsonStyle::Standard {
            return Ok(self.encode(&serde_json::from_slice(json)?, message)?);
        }
        let convert = || {
            let raw = serde_json::from_slice(json)?;
            let value = tree::read(raw)?;
            Ok(match &self.parsed {
                Parsed::Avro(schema) => schema.encode_plain(&value)?,
                Parsed::Protobuf(schema) => schema.encode_plain(&value, message)?,
                Parsed::Json(schema) => {
                    let payload = compact_json(raw.get()).into_bytes();
                    schema.validate(&payload).map(|()| payload)?
                }
            })
        };
        guarded(convert).map_err(PayloadError::new)?
    }

    /// Like [`Self::encode_json`], with a warning if valid JSON probably does not mean what was typed.
    pub fn encode_typed_json(
        &self,
        json: &[u8],
        style: JsonStyle,
        message: Option<&str>,
    ) -> Result<(Vec<u8>, Option<String>), JsonError> {
        let (JsonStyle::Standard, Parsed::Avro(schema)) = (style, &self.parsed) else {
            return Ok((self.encode_json(json, style, message)?, None));
        };
        let value = serde_json::from_slice(json)?;
        Ok(guarded(|| schema.encode_with_warning(&value)).map_err(PayloadError::new)??)
    }
}

/// Removes the white space between the tokens of valid JSON. Numbers and the order of members stay
/// as they are.
#[must_use]
pub fn compact_json(json: &str) -> String {
    let (mut in_string, mut is_escaped) = (false, false);
    let is_kept = |c: &char| {
        let is_kept = in_string || !c.is_ascii_whitespace();
        in_string ^= *c == '"' && !is_escaped;
        is_escaped = *c == '\\' && !is_escaped;
        is_kept
    };
    json.chars().filter(is_kept).collect()
}

/// The exact order of two decimal numbers. `None` if a text is not one.
#[must_use]
pub fn compare_decimals(left: &str, right: &str) -> Option<Ordering> {
    Some(Decimal::parse(left)?.compare(&Decimal::parse(right)?))
}

/// Fails if an unscaled value, in big-endian two's complement, has more than `precision` digits.
pub fn check_precision(unscaled: &[u8], precision: u64) -> Result<(), PayloadError> {
    decimal::check_precision(unscaled, precision).map_err(PayloadError::new)
}

/// Appends `text` as a JSON string.
pub(super) fn push_string(out: &mut String, text: &str) {
    out.push_str(&serde_json::to_string(text).unwrap_or_default());
}

/// Appends the comma before an item or a member, unless it is the first.
pub(super) fn push_separator(out: &mut String) {
    if !out.ends_with(['[', '{']) {
        out.push(',');
    }
}

/// Appends the name of an object's next member.
pub(super) fn push_name(out: &mut String, name: &str) {
    push_separator(out);
    push_string(out, name);
    out.push(':');
}

pub(super) fn too_long() -> String {
    format!("the JSON exceeds {} MiB; read the record as binary", OUTPUT_BYTES >> 20)
}
