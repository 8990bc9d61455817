//! Creates the Connect schema and the [`Shape`] of a Protobuf message.

use std::{collections::BTreeMap, sync::Arc};

use prost_reflect::{
    Cardinality as Label, EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor, Value as Proto,
};

use super::{
    Cardinality, ENUM, Enum, JsonMessage, Member, Message, Options, Scalar, Shape, Slot, TAG, TYPE,
    UNION,
    metadata::{FIELD_OPTION, ITEMS, MESSAGE_OPTION, Metadata, OWN},
    widen::widen,
};
use crate::{
    api::{Error, Field, PRESENCE, Result, Schema, SchemaRef, Type, Value, logical},
    converter::{
        limits::{SchemaBudget, deeper},
        registry::HAS_NO_NULL,
        values::{self, in_field},
    },
};

pub(super) fn parse(message: &MessageDescriptor, options: Options) -> Result<(SchemaRef, Shape)> {
    let metadata = Metadata::read(&message.options(), message.parent_pool(), MESSAGE_OPTION);
    let is_derived = metadata.is_derived();
    let mut parser = Parser { options, is_derived, open: Vec::new(), budget: SchemaBudget::new() };
    let wrapped = wrapped(message).filter(|_| is_derived || options.wrapper_for_raw_primitives);
    let (schema, shape) = match wrapped.and_then(|kind| scalar(&kind, &metadata)) {
        Some((schema, scalar)) => (schema, Shape::Wrapper(scalar)),
        None => parser.message(message, 0).map(|(schema, all)| (schema, Shape::Message(all)))?,
    };
    let schema = if is_derived { metadata.restore(OWN, schema.kind, false) } else { schema };
    // A derived schema has the Connect types that its values were written from.
    let keeps_nanos = options.keeps_nanos && !is_derived;
    Ok((widen(&schema, Options { keeps_nanos, ..options }), shape))
}

struct Parser {
    options: Options,
    /// Whether `derive` wrote the schema, so that its options describe the Connect schema in full.
    is_derived: bool,
    /// The messages that enclose the current field.
    open: Vec<MessageDescriptor>,
    budget: SchemaBudget,
}

impl Parser {
    fn message(&mut self, message: &MessageDescriptor, depth: usize) -> Result<(Schema, Message)> {
        if self.open.contains(message) {
            return Err(values::recursive(message.full_name()));
        }
        self.open.push(message.clone());
        let depth = deeper(depth)?;
        let (mut fields, mut slots, mut by_number) = (Vec::new(), Vec::new(), BTreeMap::new());
        let declared = message.descriptor_proto().field.iter();
        for field in declared.filter_map(|field| message.get_field_by_name(field.name())) {
            if by_number.contains_key(&field.number()) {
                continue;
            }
            let is_synthetic = field.field_descriptor_proto().proto3_optional();
            let Some(oneof) = field.containing_oneof().filter(|_| !is_synthetic) else {
                let (schema, member) = self.field(&field, depth).map_err(in_field(field.name()))?;
                by_number.insert(field.number(), (slots.len(), 0));
                fields.push(Field::new(field.name(), schema));
                slots.push(Slot::Field(member));
                continue;
            };
            let (mut schemas, mut members) = (Vec::new(), Vec::new());
            for field in oneof.fields() {
                let parsed = self.field(&field, deeper(depth)?);
                let (schema, member) = parsed.map_err(in_field(field.name()))?;
                by_number.insert(field.number(), (slots.len(), members.len()));
                schemas.push(Field::new(field.name(), Schema { default: None, ..schema }));
                members.push(member);
            }
            let index = field.field_descriptor_proto().oneof_index();
            let suffix =
                if self.options.index_for_unions { format!("_{index}") } else { String::new() };
            let schema = Schema::new(Type::Struct(schemas)).with_optional(true);
            let schema = schema.with_name(format!("{UNION}{}", oneof.name()));
            self.budget.charge(&schema)?;
            fields.push(Field::new(format!("{}{suffix}", oneof.name()), schema));
            slots.push(Slot::Oneof(members));
        }
        self.open.pop();
        let name = if self.options.full_names { message.full_name() } else { message.name() };
        let mut schema = Schema::new(Type::Struct(fields));
        schema.name = (!message.name().starts_with("ConnectDefault")).then(|| name.to_owned());
        Ok((schema, Message { slots, by_number }))
    }

    fn field(&mut self, field: &FieldDescriptor, depth: usize) -> Result<(Schema, Member)> {
        if field.is_group() {
            return Err(Error::data("groups are not supported; use a nested message"));
        }
        let metadata = Metadata::read(&field.options(), field.parent_pool(), FIELD_OPTION);
        self.budget.spend(metadata.0.iter().map(|(name, text)| name.len() + text.len()).sum())?;
        let kind = field.kind();
        let is_repeated = field.cardinality() == Label::Repeated;
        let may_be_map = is_repeated && metadata.get("connect.items.name").is_none();
        let (mut schema, shape) = match kind.as_message().filter(|m| may_be_map && is_entry(m)) {
            Some(entry) => {
                let (pair, entry) = self.message(entry, depth)?;
                let [key, value] = pair.fields() else {
                    return Err(Error::data("invalid map entry"));
                };
                let mut key = Schema::clone(&key.schema);
                if !self.is_derived {
                    let is_nullable = |key: &Member| key.cardinality == Cardinality::Explicit;
                    key.optional = matches!(&entry.slots[0], Slot::Field(key) if is_nullable(key));
                    key.parameters.shift_remove(TAG);
                }
                let kind = Type::Map { key: key.into(), value: value.schema.clone() };
                (Schema::new(kind), Shape::Message(entry))
            }
            None if is_repeated => {
                let (mut item, shape) = self.value(&kind, &metadata, deeper(depth)?)?;
                if self.is_derived {
                    item = metadata.restore(ITEMS, item.kind, false);
                }
                self.budget.charge(&item)?;
                (Schema::new(Type::Array(item.into())), shape)
            }
            None => self.value(&kind, &metadata, depth)?,
        };
        let cardinality = match field.supports_presence() {
            _ if is_repeated => Cardinality::Repeated { is_packed: field.is_packed() },
            true if !field.parent_message().is_map_entry() || kind.as_message().is_some() => {
                Cardinality::Explicit
            }
            _ => Cardinality::Implicit,
        };
        if self.is_derived {
            schema = metadata.restore(OWN, schema.kind, cardinality == Cardinality::Explicit);
        } else {
            schema.optional = field.cardinality() != Label::Required;
            schema.default = declared_default(field, &schema.kind);
            schema.parameters.insert(TAG.to_owned(), field.number().to_string());
        }
        if self.options.marks_presence
            && cardinality == Cardinality::Explicit
            && schema.optional
            && matches!(shape, Shape::Scalar(_) | Shape::Enum(_) | Shape::Wrapper(_))
        {
            schema.parameters.insert(PRESENCE.to_owned(), String::new());
        }
        if self.options.marks_missing_nulls && cardinality != Cardinality::Explicit {
            schema.parameters.insert(HAS_NO_NULL.to_owned(), String::new());
        }
        self.budget.charge(&schema)?;
        Ok((schema, Member { number: field.number(), shape, cardinality }))
    }

    /// One value of a field.
    fn value(&mut self, kind: &Kind, metadata: &Metadata, depth: usize) -> Result<(Schema, Shape)> {
        let message = match kind {
            Kind::Message(message) => message,
            Kind::Enum(enumeration) => return self.enumeration(enumeration, metadata),
            _ => {
                let (schema, scalar) =
                    scalar(kind, metadata).ok_or_else(|| Error::data("unknown type"))?;
                return Ok((schema, Shape::Scalar(scalar)));
            }
        };
        let unwraps = self.is_derived || self.options.wrapper_for_nullables;
        let wrapped = wrapped(message).filter(|_| unwraps);
        if let Some((schema, scalar)) = wrapped.and_then(|kind| scalar(&kind, metadata)) {
            return Ok((schema, Shape::Wrapper(scalar)));
        }
        let json = |message| (Schema::new(Type::String), Shape::Json(message));
        Ok(match message.full_name() {
            "confluent.type.Decimal" => {
                let scale = metadata.get("scale").and_then(|scale| scale.parse().ok());
                let mut schema = logical::decimal(scale.unwrap_or(0));
                if let Some(digits) = metadata.get("precision") {
                    schema = schema.with_parameter(logical::PRECISION, digits);
                }
                (schema, Shape::Decimal)
            }
            "google.type.Date" => (logical::date(), Shape::Date),
            "google.type.TimeOfDay" => (logical::time(), Shape::Time),
            "google.protobuf.Timestamp" => (logical::timestamp(), Shape::Timestamp),
            "google.protobuf.Struct" => json(JsonMessage::Struct),
            "google.protobuf.ListValue" => json(JsonMessage::ListValue),
            "google.protobuf.Value" => json(JsonMessage::Value),
            _ => self.message(message, depth).map(|(schema, all)| (schema, Shape::Message(all)))?,
        })
    }

    fn enumeration(
        &mut self,
        descriptor: &EnumDescriptor,
        metadata: &Metadata,
    ) -> Result<(Schema, Shape)> {
        let name = if self.options.full_names { descriptor.full_name() } else { descriptor.name() };
        let is_number = (self.options.int_for_enums && !self.is_derived)
            || metadata.get("connect.type") == Some("int32");
        let kind = if is_number { Type::Int32 } else { Type::String };
        let mut schema = Schema::new(kind).with_name(name).with_parameter(ENUM, name);
        let mut values = Enum {
            name: descriptor.name().to_owned(),
            names: BTreeMap::new(),
            numbers: BTreeMap::new(),
        };
        for value in descriptor.values() {
            let symbol = Arc::<str>::from(value.name());
            self.budget.spend(128 + symbol.len())?;
            schema.parameters.insert(format!("{ENUM}.{symbol}"), value.number().to_string());
            values.names.entry(value.number()).or_insert_with(|| symbol.clone());
            values.numbers.insert(symbol, value.number());
        }
        Ok((schema, Shape::Enum(values)))
    }
}

fn scalar(kind: &Kind, metadata: &Metadata) -> Option<(Schema, Scalar)> {
    let int32 = match metadata.get("connect.type") {
        Some("int8") => Type::Int8,
        Some("int16") => Type::Int16,
        _ => Type::Int32,
    };
    let (kind, scalar, keyword) = match kind {
        Kind::Bool => (Type::Boolean, Scalar::Bool, None),
        Kind::Int32 => (int32, Scalar::Int32, None),
        Kind::Sint32 => (int32, Scalar::Sint32, Some("sint32")),
        Kind::Sfixed32 => (int32, Scalar::Sfixed32, Some("sfixed32")),
        Kind::Uint32 => (Type::Int64, Scalar::Uint32, Some("uint32")),
        Kind::Fixed32 => (Type::Int64, Scalar::Fixed32, Some("fixed32")),
        Kind::Int64 => (Type::Int64, Scalar::Int64, None),
        Kind::Uint64 => (Type::Int64, Scalar::Uint64, Some("uint64")),
        Kind::Sint64 => (Type::Int64, Scalar::Sint64, Some("sint64")),
        Kind::Fixed64 => (Type::Int64, Scalar::Fixed64, Some("fixed64")),
        Kind::Sfixed64 => (Type::Int64, Scalar::Sfixed64, Some("sfixed64")),
        Kind::Float => (Type::Float32, Scalar::Float, None),
        Kind::Double => (Type::Float64, Scalar::Double, None),
        Kind::String => (Type::String, Scalar::String, None),
        Kind::Bytes => (Type::Bytes, Scalar::Bytes, None),
        Kind::Message(_) | Kind::Enum(_) => return None,
    };
    let mut schema = Schema::new(kind);
    schema.parameters.extend(keyword.map(|keyword| (TYPE.to_owned(), keyword.to_owned())));
    Some((schema, scalar))
}

/// The type inside a wrapper, such as `google.protobuf.Int32Value`.
fn wrapped(message: &MessageDescriptor) -> Option<Kind> {
    let is_wrapper = message.package_name() == "google.protobuf"
        && message.name().ends_with("Value")
        && message.fields().len() == 1;
    message.get_field(1).filter(|field| is_wrapper && field.name() == "value").map(|f| f.kind())
}

/// Whether a repeated field of this type is a map, as Protobuf or Confluent declares one.
fn is_entry(message: &MessageDescriptor) -> bool {
    let fields = message.descriptor_proto().field.iter();
    let is_plain = |field: &prost_types::FieldDescriptorProto| {
        field.oneof_index.is_none() || field.proto3_optional()
    };
    message.name().ends_with("Entry")
        && fields.clone().all(is_plain)
        && fields.map(|field| field.name()).eq(["key", "value"])
}

/// A proto2 field's default.
fn declared_default(field: &FieldDescriptor, kind: &Type) -> Option<Value> {
    let text = field.field_descriptor_proto().default_value.as_deref()?;
    match field.default_value() {
        Proto::Bool(flag) => Some(Value::Boolean(flag)),
        Proto::F32(number) => Some(Value::Float32(number)),
        Proto::F64(number) => Some(Value::Float64(number)),
        Proto::Bytes(bytes) => Some(Value::Bytes(bytes)),
        _ if *kind == Type::String => Some(text.into()),
        Proto::EnumNumber(number) => Some(Value::Int32(number)),
        _ => values::integer(kind, text.parse().ok()?).ok(),
    }
}
