//! Translates between plain JSON and Protobuf's JSON mapping.
//!
//! The mapping already has readable forms for the types of `google.protobuf`. Plain JSON adds
//! decimals, dates and times of day, prints 64-bit integers as numbers, and prints the defaults
//! that the mapping omits. It accepts everything that the mapping does.

mod parse;
mod print;

use base64::{
    Engine as _,
    alphabet::STANDARD,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, Value as Dynamic};
use serde_json::{Map, Value};

use super::{ProtobufSchema, compile::shorten, indexes, partial};
use crate::format::{PayloadError, plain::decimal, syntax::Json};

const DECIMAL: &str = "confluent.type.Decimal";
const TEXT_DECIMAL: &str = "google.type.Decimal";
const DATE: &str = "google.type.Date";
const TIME_OF_DAY: &str = "google.type.TimeOfDay";
const ANY: &str = "google.protobuf.Any";

/// As in the mapping, padding is optional.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

impl ProtobufSchema {
    pub(in crate::format) fn decode_plain(&self, payload: &[u8]) -> Result<String, PayloadError> {
        let message = self.validator().select(payload)?.message;
        print::print(message, &self.decode(payload)?).map_err(|it| it.locate(message))
    }

    /// Like [`Self::decode_plain`], with a marker for each value that JSON cannot express.
    pub(in crate::format) fn decode_partial(&self, payload: &[u8]) -> Result<String, PayloadError> {
        let message = self.validator().select(payload)?.message;
        let value = partial::decode(self.validator(), payload)?;
        print::print(message, &value).map_err(|it| it.locate(message))
    }

    pub(in crate::format) fn encode_plain(
        &self,
        json: &Json,
        name: Option<&str>,
    ) -> Result<Vec<u8>, PayloadError> {
        let message = indexes::find(&self.compiled.file, name)?;
        self.encode(&parse::parse(&message, json).map_err(|it| it.locate(&message))?, name)
    }
}

/// Rejects a decimal that exceeds its own precision or its field's. `value` is valid in the mapping.
pub(super) fn check_precision(
    message: &MessageDescriptor,
    value: &Value,
) -> Result<(), PayloadError> {
    if message.parent_pool().get_message_by_name(DECIMAL).is_none() {
        return Ok(());
    }
    check_decimals(&Slot::of(Kind::Message(message.clone())), value)
        .map_err(|it| it.locate(message))
}

fn check_decimals(slot: &Slot, value: &Value) -> Result<(), Fault> {
    let Kind::Message(message) = &slot.kind else { return Ok(()) };
    match value {
        Value::Array(items) => items.iter().try_for_each(|item| check_decimals(slot, item)),
        Value::Object(members) if message.full_name() == DECIMAL => {
            let own = members.get("precision").and_then(number).and_then(|it| it.try_into().ok());
            let mut limits =
                own.into_iter().chain(slot.parameter("precision")).filter(|it| *it > 0);
            let bytes = unscaled(members).unwrap_or_default();
            limits.try_for_each(|limit| decimal::check_precision(&bytes, limit)).map_err(Fault::new)
        }
        Value::Object(members) => {
            let packed = packed_type(message, members.get("@type").and_then(Value::as_str));
            if let Some(packed) = packed.filter(|packed| !is_well_known(packed)) {
                return check_decimals(&Slot::of(Kind::Message(packed)), value);
            }
            members.iter().try_for_each(|(name, value)| {
                let inner = slot.member(name).map_or(Ok(()), |slot| check_decimals(&slot, value));
                inner.map_err(|fault| fault.within(name))
            })
        }
        _ => Ok(()),
    }
}

/// The place of a value or of a list of them. A map has the type of its entries.
struct Slot {
    kind: Kind,
    /// Those of the field, if it holds decimals.
    options: Option<DynamicMessage>,
}

impl Slot {
    const fn of(kind: Kind) -> Self {
        Self { kind, options: None }
    }

    /// The place of a member of the object that is in this place.
    fn member(&self, name: &str) -> Option<Self> {
        let message = self.kind.as_message().filter(|message| !is_well_known(message))?;
        if message.is_map_entry() {
            let kind = message.map_entry_value_field().kind();
            return Some(Self { kind, options: self.options.clone() });
        }
        let Some(field) =
            message.get_field_by_json_name(name).or_else(|| message.get_field_by_name(name))
        else {
            return message.get_extension_by_json_name(name).map(|it| Self::of(it.kind()));
        };
        let kind = field.kind();
        let holds_decimals =
            field.is_map() || kind.as_message().is_some_and(|it| it.full_name() == DECIMAL);
        Some(Self { kind, options: holds_decimals.then(|| field.options()) })
    }

    /// A number in the `params` of the option `confluent.field_meta`.
    fn parameter<T: std::str::FromStr>(&self, name: &str) -> Option<T> {
        let mut extensions = self.options.as_ref()?.extensions();
        let (_, meta) = extensions.find(|(it, _)| it.full_name() == "confluent.field_meta")?;
        let parameters = meta.as_message()?.get_field_by_name("params")?;
        let value = parameters.as_map()?.get(&prost_reflect::MapKey::String(name.to_owned()));
        value.and_then(Dynamic::as_str)?.parse().ok()
    }
}

/// Whether the mapping has a form of its own for the type.
pub(super) fn is_well_known(message: &MessageDescriptor) -> bool {
    message.package_name() == "google.protobuf"
        && (message.name().ends_with("Value") && !message.name().starts_with("Enum")
            || matches!(
                message.name(),
                "Any" | "Duration" | "Empty" | "FieldMask" | "Struct" | "Timestamp"
            ))
}

/// Whether it is a decimal, a date or a time that is not complete and valid.
pub(super) fn is_irregular(message: &MessageDescriptor, members: &Map<String, Value>) -> bool {
    [DECIMAL, TEXT_DECIMAL, DATE, TIME_OF_DAY].contains(&message.full_name())
        && print::special(message, members).is_none()
}

/// The type that a wrapper such as `google.protobuf.Int64Value` holds.
fn wrapped(message: &MessageDescriptor) -> Option<Kind> {
    let is_wrapper = message.parent_file().name() == "google/protobuf/wrappers.proto";
    message.get_field(1).filter(|_| is_wrapper).map(|field| field.kind())
}

/// The type that an `Any` holds.
fn packed_type(message: &MessageDescriptor, url: Option<&str>) -> Option<MessageDescriptor> {
    let name = url.filter(|_| message.full_name() == ANY)?.rsplit('/').next()?;
    message.parent_pool().get_message_by_name(name)
}

const fn is_integer(kind: &Kind) -> bool {
    use Kind::{Bool, Bytes, Double, Enum, Float, Message, String};
    !matches!(kind, Bool | Bytes | Double | Enum(_) | Float | Message(_) | String)
}

/// The mapping allows an integer in a string, and with a fraction of zero.
fn number(value: &Value) -> Option<i128> {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    decimal::Decimal::parse(&text)?.to_integer()
}

fn unscaled(decimal: &Map<String, Value>) -> Option<Vec<u8>> {
    let text = decimal.get("value").map_or(Some(""), Value::as_str)?;
    BASE64.decode(text.replace('-', "+").replace('_', "/")).ok()
}

/// Why a value cannot be translated.
struct Fault {
    problem: String,
    /// From the innermost member to the outermost.
    path: Vec<String>,
}

impl Fault {
    fn new(problem: impl std::fmt::Display) -> Self {
        Self { problem: problem.to_string(), path: Vec::new() }
    }

    fn within(mut self, member: impl std::fmt::Display) -> Self {
        self.path.push(format!("{member:.100}").escape_debug().to_string());
        self
    }

    fn locate(mut self, root: &MessageDescriptor) -> PayloadError {
        self.path.push(root.full_name().to_owned());
        self.path.reverse();
        PayloadError::new(format!("{}: {}", shorten(&self.path.join(".")), self.problem))
    }
}
