//! Copies a message without the fields that have no column, and widens each `float`.

use ottla_schema::protobuf::{Reader, Tag, WireType};

use super::write::delimited;
use crate::model::{Column, Error, Result, SqlType};

/// `message` is one that [`read`](super::read()) accepts.
pub(in crate::format) fn retain(
    out: &mut Vec<u8>,
    message: &[u8],
    columns: &[Column],
) -> Result<()> {
    fields(out, message, &|index| columns.get(index).map(|column| &column.sql_type))
}

/// `type_of` takes a field's number minus one.
fn fields<'a>(
    out: &mut Vec<u8>,
    message: &[u8],
    type_of: &dyn Fn(usize) -> Option<&'a SqlType>,
) -> Result<()> {
    let mut reader = Reader(message);
    while !reader.0.is_empty() {
        let start = reader.0;
        let tag = reader.tag().map_err(Error::data)?;
        let sql_type = type_of(tag.number as usize - 1);
        match sql_type.map(|it| if let SqlType::Array(item) = it { &**item } else { it }) {
            Some(SqlType::Struct(columns)) if tag.wire_type == WireType::Delimited => {
                let inner = reader.delimited().map_err(Error::data)?;
                delimited(out, tag.number, |out| retain(out, inner, columns))?;
            }
            Some(SqlType::Map(key, value)) if tag.wire_type == WireType::Delimited => {
                let (entry, types) = (reader.delimited().map_err(Error::data)?, [&**key, &**value]);
                delimited(out, tag.number, |out| fields(out, entry, &|it| types.get(it).copied()))?;
            }
            Some(SqlType::Double) if tag.wire_type == WireType::Fixed32 => {
                let mut bits = [0; 4];
                bits.copy_from_slice(reader.take(4).map_err(Error::data)?);
                Tag { number: tag.number, wire_type: WireType::Fixed64 }.write(out);
                out.extend(f64::from(f32::from_le_bytes(bits)).to_le_bytes());
            }
            // A wrapper, and not a packed array.
            Some(SqlType::Double)
                if tag.wire_type == WireType::Delimited && sql_type == Some(&SqlType::Double) =>
            {
                let wrapper = reader.delimited().map_err(Error::data)?;
                // As an array, its field cannot be another wrapper, which bounds the recursion.
                let inner = SqlType::Array(SqlType::Double.into());
                let type_of = |index: usize| (index == 0).then_some(&inner);
                delimited(out, tag.number, |out| fields(out, wrapper, &type_of))?;
            }
            other => {
                reader.skip(tag, 0).map_err(Error::data)?;
                if other.is_some() {
                    out.extend_from_slice(&start[..start.len() - reader.0.len()]);
                }
            }
        }
    }
    Ok(())
}
