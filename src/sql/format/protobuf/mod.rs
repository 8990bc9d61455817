//! The PROTOBUF_NOSR format: the message of the derived PROTOBUF schema, without a schema ID.
//!
//! Columns and struct fields have the numbers 1, 2 and so on. A map is a repeated message with its
//! key and value. Decimals, dates, times and timestamps are `confluent.type.Decimal`,
//! `google.type.Date`, `google.type.TimeOfDay` and `google.protobuf.Timestamp`.

mod nulls;
mod read;
mod retain;
mod write;

use jiff::civil::Date;
use ottla_schema::protobuf::WireType;

pub(super) use self::{
    nulls::{Nulls, Outcome},
    read::read,
    retain::retain,
    write::write,
};
use crate::model::SqlType;

const EPOCH: Date = Date::constant(1970, 1, 1);

/// The wire type of a type that is no message and not repeated.
const fn primitive(sql_type: &SqlType) -> Option<WireType> {
    match sql_type {
        SqlType::Boolean | SqlType::Integer | SqlType::Bigint => Some(WireType::Varint),
        SqlType::Double => Some(WireType::Fixed64),
        SqlType::String | SqlType::Bytes => Some(WireType::Delimited),
        _ => None,
    }
}

/// The wire type of an array's items, if they are packed.
fn packed(item: &SqlType) -> Option<WireType> {
    primitive(item).filter(|wire_type| *wire_type != WireType::Delimited)
}
