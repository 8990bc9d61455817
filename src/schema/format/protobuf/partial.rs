//! Protobuf's JSON mapping, with a marker in place of each value that the mapping cannot express.
//!
//! Those are a string that is not UTF-8, an `Any` of a type that the schema does not import, a timestamp or a duration outside
//! its range, an irregular field mask, and a `google.protobuf.Value` that is not finite. The strict
//! mapping rejects the whole message for one of them, which would tell a masked viewer that a hidden
//! field has such a value.

use ottla_core::{base::varint, security::masking::UNDECODABLE};
use prost_reflect::{
    DynamicMessage, Kind, MapKey, MessageDescriptor, ReflectMessage as _, Value as Dynamic,
};
use serde_json::{Map, Value};

use super::{
    json::{ANY, check_depth, failed},
    plain::{is_irregular, is_well_known},
    validate::{Budget, Validator},
    wire::{Reader, WireType},
};
use crate::format::{PayloadError, limits};

pub(super) fn decode(validator: &Validator, payload: &[u8]) -> Result<Value, PayloadError> {
    let selected = validator.select(payload)?;
    let mut converter = Converter { validator, budget: Budget::for_decoding() };
    let message = converter.parse(selected.message, selected.body)?;
    converter.message(message, 0)
}

struct Converter<'a> {
    validator: &'a Validator,
    budget: Budget,
}

impl Converter<'_> {
    fn parse(
        &mut self,
        descriptor: &MessageDescriptor,
        body: &[u8],
    ) -> Result<DynamicMessage, PayloadError> {
        let (name, mut repaired) = (descriptor.full_name(), Vec::new());
        replace_invalid_strings(descriptor, &mut Reader(body), 0, &mut repaired)
            .ok_or_else(|| failed(name, &"the message is malformed"))?;
        self.validator.check(descriptor, &repaired, &mut self.budget)?;
        DynamicMessage::decode(descriptor.clone(), &*repaired).map_err(|error| failed(name, &error))
    }

    /// Converts the nested messages one by one, and leaves only the scalars to the mapping.
    fn message(
        &mut self,
        mut message: DynamicMessage,
        depth: usize,
    ) -> Result<Value, PayloadError> {
        let descriptor = message.descriptor();
        check_depth(&descriptor, depth)?;
        if descriptor.full_name() == ANY {
            return self.any(&message, depth);
        }
        let fields = message.fields().map(|(field, _)| field);
        let fields = Vec::from_iter(fields.filter(|field| has_messages(&field.kind())));
        let extensions = message.extensions().map(|(extension, _)| extension);
        let extensions = Vec::from_iter(extensions.filter(|it| has_messages(&it.kind())));
        let mut taken = Vec::new();
        taken.extend(fields.iter().map(|it| (it.json_name(), message.take_field(it))));
        taken.extend(extensions.iter().map(|it| (it.json_name(), message.take_extension(it))));
        let mut nested = Map::new();
        for (name, value) in taken.into_iter().filter_map(|(name, it)| Some((name, it?))) {
            nested.insert(name.to_owned(), self.value(value, depth + 1)?);
        }
        // `Struct`, `ListValue` and `Value` appear as their only field.
        if is_well_known(&descriptor) && !nested.is_empty() {
            return Ok(nested.into_values().next().unwrap_or_default());
        }
        let mut json = serde_json::to_value(&message).unwrap_or_else(|_| UNDECODABLE.into());
        if let Value::Object(members) = &mut json {
            // Plain JSON would show the members of an invalid date, and hide those of a valid one.
            if is_irregular(&descriptor, members) {
                return Ok(UNDECODABLE.into());
            }
            members.append(&mut nested);
        }
        Ok(json)
    }

    fn any(&mut self, message: &DynamicMessage, depth: usize) -> Result<Value, PayloadError> {
        let any: prost_types::Any = message.transcode_to().map_err(|error| failed(ANY, &error))?;
        let name = any.type_url.rsplit('/').next().unwrap_or_default();
        let packed = (message.descriptor().parent_pool().get_message_by_name(name))
            .and_then(|packed| self.parse(&packed, &any.value).ok());
        let Some(packed) = packed else { return Ok(UNDECODABLE.into()) };
        let has_own_form = is_well_known(&packed.descriptor());
        let mut members = match self.message(packed, depth + 1)? {
            Value::Object(members) if !has_own_form => members,
            value => Map::from_iter([("value".to_owned(), value)]),
        };
        members.insert("@type".to_owned(), any.type_url.into());
        Ok(members.into())
    }

    /// Converts a message, or a list or a map of messages.
    fn value(&mut self, value: Dynamic, depth: usize) -> Result<Value, PayloadError> {
        match value {
            Dynamic::Message(message) => self.message(message, depth),
            Dynamic::List(items) => items.into_iter().map(|it| self.value(it, depth)).collect(),
            Dynamic::Map(map) => map
                .into_iter()
                .map(|(key, it)| Ok((name_of(key), self.value(it, depth)?)))
                .collect(),
            _ => Ok(UNDECODABLE.into()),
        }
    }
}

/// Copies a message, or a group up to its end tag, to `out`. `None` if it is malformed.
fn replace_invalid_strings(
    message: &MessageDescriptor,
    reader: &mut Reader<'_>,
    depth: usize,
    out: &mut Vec<u8>,
) -> Option<()> {
    if depth > limits::DEPTH {
        return None;
    }
    while !reader.0.is_empty() {
        let tag = reader.tag().ok()?;
        tag.write(out);
        let extension = || message.get_extension(tag.number).map(|it| it.kind());
        let kind = message.get_field(tag.number).map(|it| it.kind()).or_else(extension);
        let mut write = |bytes: &[u8]| {
            varint::write(out, bytes.len() as u64);
            out.extend_from_slice(bytes);
        };
        match (kind, tag.wire_type) {
            (_, WireType::EndGroup) => break,
            (Some(Kind::String), WireType::Delimited) => {
                write(str::from_utf8(reader.delimited().ok()?).unwrap_or(UNDECODABLE).as_bytes());
            }
            (Some(Kind::Message(nested)), WireType::Delimited) => {
                let (mut body, mut copy) = (Reader(reader.delimited().ok()?), Vec::new());
                replace_invalid_strings(&nested, &mut body, depth + 1, &mut copy)?;
                write(&copy);
            }
            (Some(Kind::Message(group)), WireType::StartGroup) => {
                replace_invalid_strings(&group, reader, depth + 1, out)?;
            }
            _ => {
                let start = reader.0;
                reader.skip(tag, depth).ok()?;
                out.extend_from_slice(&start[..start.len() - reader.0.len()]);
            }
        }
    }
    Some(())
}

fn has_messages(kind: &Kind) -> bool {
    kind.as_message().is_some_and(|message| {
        !message.is_map_entry() || message.map_entry_value_field().kind().as_message().is_some()
    })
}

fn name_of(key: MapKey) -> String {
    match key {
        MapKey::Bool(key) => key.to_string(),
        MapKey::I32(key) => key.to_string(),
        MapKey::I64(key) => key.to_string(),
        MapKey::U32(key) => key.to_string(),
        MapKey::U64(key) => key.to_string(),
        MapKey::String(key) => key,
    }
}
