//! Where a derived schema declares its types, and what it calls them.
//!
//! A subject rejects a version that moves or renames a message, so neither layout may change.
//! `tests/layouts.txt` has schemas of both.

use std::collections::BTreeSet;

use prost_reflect::{FieldDescriptor, FileDescriptor, Kind};

use super::metadata::{FIELD_OPTION, MESSAGE_OPTION, Metadata};
use crate::converter::registry::Outline;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Layout {
    /// Ottla's: each distinct type is declared once, directly inside the top-level message.
    Flat,
    /// Confluent's: a type is declared inside each message that uses it.
    Nested,
}

/// The messages of `google/protobuf/wrappers.proto` in their order, with the types of their values.
pub(super) const WRAPPER_TYPES: [(&str, &str); 9] = [
    ("DoubleValue", "double"),
    ("FloatValue", "float"),
    ("Int64Value", "int64"),
    ("UInt64Value", "uint64"),
    ("Int32Value", "int32"),
    ("UInt32Value", "uint32"),
    ("BoolValue", "bool"),
    ("StringValue", "string"),
    ("BytesValue", "bytes"),
];

/// Turns `my_map` into `MyMap`. A name without an underscore stays as it is.
pub(super) fn camel_case(name: &str) -> String {
    if !name.contains('_') {
        return name.to_owned();
    }
    let letters = name.split('_').flat_map(str::char_indices);
    letters
        .map(|(at, c)| if at == 0 { c.to_ascii_uppercase() } else { c.to_ascii_lowercase() })
        .collect()
}

pub(super) fn outline(file: &FileDescriptor) -> Outline {
    let has_metadata = file.messages().any(|message| {
        Metadata::read(&message.options(), file.parent_pool(), MESSAGE_OPTION).is_derived()
    });
    let mut pending = Vec::from_iter(file.messages());
    let indexes = pending.iter().enumerate();
    let mut facts =
        BTreeSet::from_iter(indexes.map(|(index, it)| format!("{index} {}", it.name())));
    while let Some(message) = pending.pop() {
        facts.insert(message.full_name().to_owned());
        facts.extend(message.fields().flat_map(|field| field_facts(&field)));
        for enumeration in message.child_enums() {
            facts.extend(
                enumeration.values().map(|it| format!("{} = {}", it.full_name(), it.number())),
            );
        }
        pending.extend(message.child_messages());
    }
    Outline { facts, has_metadata }
}

/// A field's number, its type, and the rest of what determines its values.
fn field_facts(field: &FieldDescriptor) -> [String; 3] {
    let kind = match field.kind() {
        Kind::Message(message) => message.full_name().to_owned(),
        Kind::Enum(enumeration) => enumeration.full_name().to_owned(),
        scalar => format!("{scalar:?}"),
    };
    let metadata = Metadata::read(&field.options(), field.parent_pool(), FIELD_OPTION);
    let oneof = field.containing_oneof().filter(|oneof| !oneof.is_synthetic());
    let rest = (
        field.cardinality(),
        field.supports_presence(),
        oneof.as_ref().map(|oneof| oneof.name()),
        ["scale", "precision"].map(|name| metadata.get(name)),
        metadata.get("connect.type").filter(|name| *name != "int32"),
    );
    let name = field.full_name();
    [format!("{name} = {}", field.number()), format!("{name}: {kind}"), format!("{name} {rest:?}")]
}
