//! Finds the Protobuf times that have digits below a millisecond, which the converter drops.
//!
//! A record is scanned only if a needed column has a time, and then only along the paths to those.

use ottla_data::api::{Schema, Type, logical};
use ottla_schema::{
    format::Format,
    protobuf::{Reader, WireType, read_indexes},
    wire::Frame,
};

use super::schema::match_fields;
use crate::model::SqlType;

const TAG: &str = "io.confluent.connect.protobuf.Tag";
const ONEOF: &str = "io.confluent.connect.protobuf.Union.";

/// Where a message has times.
pub(super) enum Times {
    /// The message is a time, with its nanoseconds in this field.
    Nanos(u32),
    /// By field number.
    Fields(Vec<(u32, Self)>),
}

impl Times {
    /// `None` if no time of `schema` is read into `target`. An empty `needed` selects every column.
    pub(super) fn new(target: &SqlType, schema: &Schema, needed: &[bool]) -> Option<Self> {
        let mut fields = Vec::new();
        match (target, &schema.kind) {
            _ if schema.is_named(logical::TIMESTAMP) => return Some(Self::Nanos(2)),
            _ if schema.is_named(logical::TIME) => return Some(Self::Nanos(4)),
            (SqlType::Array(item), Type::Array(schema)) => return Self::new(item, schema, &[]),
            (_, Type::Array(schema)) => return Self::new(target, schema, &[]),
            (_, Type::Map { value, .. }) => {
                let target = if let SqlType::Map(_, item) = target { &**item } else { target };
                fields.push((number(value).unwrap_or(2), Self::new(target, value, &[])?));
            }
            _ => Self::add_fields(target, schema, needed, &mut 0, &mut fields),
        }
        (!fields.is_empty()).then_some(Self::Fields(fields))
    }

    /// The members of a `oneof` are fields of its message. `last` is the previous field's number.
    fn add_fields(
        target: &SqlType,
        schema: &Schema,
        needed: &[bool],
        last: &mut u32,
        out: &mut Vec<(u32, Self)>,
    ) {
        // A column of another type, such as a `STRING`, receives every field.
        let mut targets = vec![Some(target); schema.fields().len()];
        if let SqlType::Struct(columns) = target {
            targets.fill(None);
            for (position, index) in match_fields(columns, schema.fields()).into_iter().enumerate()
            {
                if let Some(index) = index.filter(|_| needed.get(position) != Some(&false)) {
                    targets[index] = Some(&columns[position].sql_type);
                }
            }
        }
        for (field, target) in schema.fields().iter().zip(targets) {
            let schema = &*field.schema;
            if schema.name.as_deref().is_some_and(|name| name.starts_with(ONEOF)) {
                let unused = SqlType::Struct(Vec::new());
                Self::add_fields(target.unwrap_or(&unused), schema, &[], last, out);
                continue;
            }
            // A schema that Connect has derived numbers its fields in order.
            *last = number(schema).unwrap_or(*last + 1);
            out.extend(target.and_then(|it| Self::new(it, schema, &[])).map(|it| (*last, it)));
        }
    }

    /// `bytes` is a key or a value that the converter has read, and `header` its schema ID header.
    pub(super) fn are_truncated(&self, header: Option<&[u8]>, bytes: &[u8]) -> bool {
        let Ok(frame) = Frame::read(header, bytes) else { return false };
        let Ok(payload) = frame.payload(Format::Protobuf) else { return false };
        let mut message = &*payload;
        read_indexes(&mut message, (), |(), _| Some(())).is_some()
            && self.scan(message) == Some(true)
    }

    fn scan(&self, message: &[u8]) -> Option<bool> {
        let mut reader = Reader(message);
        while !reader.0.is_empty() {
            let tag = reader.tag().ok()?;
            let is_truncated = match (self, tag.wire_type) {
                (Self::Nanos(number), WireType::Varint) if *number == tag.number => {
                    reader.varint().ok()?.cast_signed() % 1_000_000 != 0
                }
                (Self::Fields(fields), WireType::Delimited) => {
                    let inner = reader.delimited().ok()?;
                    let times = fields.iter().find(|(number, _)| *number == tag.number);
                    times.is_some_and(|(_, times)| times.scan(inner) == Some(true))
                }
                _ => reader.skip(tag, 0).map(|()| false).ok()?,
            };
            if is_truncated {
                return Some(true);
            }
        }
        Some(false)
    }
}

fn number(field: &Schema) -> Option<u32> {
    field.parameters.get(TAG)?.parse().ok()
}
