//! A row in the text protocol's form: each value with its length before it.

use std::str::FromStr;

use bytes::Bytes;
use mysql_common::{
    constants::{ColumnFlags, ColumnType},
    io::{BufMutExt as _, ParseBuf},
};

use super::Column;

const NULL: u8 = 0xfb;

/// A slice of the receive buffer, whose lengths have been checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row(Bytes);

/// Takes one value. The outer `None` is the end, or a malformed length.
#[inline]
fn take<'a>(rest: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    let width = match *rest.split_off_first()? {
        NULL => return Some(None),
        length @ ..NULL => return rest.split_off(..usize::from(length)).map(Some),
        0xfc => 2,
        0xfd => 3,
        _ => 8,
    };
    let length = little_endian(rest.split_off(..width)?);
    rest.split_off(..usize::try_from(length).ok()?).map(Some)
}

fn little_endian(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

impl Row {
    pub(super) fn from_text(packet: Bytes, columns: usize) -> Option<Self> {
        let mut rest = &*packet;
        let is_whole = (0..columns).all(|_| take(&mut rest).is_some()) && rest.is_empty();
        is_whole.then_some(Self(packet))
    }

    /// Converts a row of a prepared statement. A float gets the shortest text that identifies it.
    pub(super) fn from_binary(packet: &[u8], columns: &[Column]) -> Option<Self> {
        let mut input = ParseBuf(packet.get(1..)?);
        let nulls = input.checked_eat((columns.len() + 2).div_ceil(8))?;
        let mut row = Vec::with_capacity(2 * packet.len());
        for (bit, column) in (2..).zip(columns) {
            if nulls[bit / 8] >> (bit % 8) & 1 == 1 {
                row.push(NULL);
            } else {
                put_as_text(&mut row, &mut input, column)?;
            }
        }
        input.is_empty().then(|| Self(row.into()))
    }

    /// The raw bytes of each column, or `None` for NULL.
    pub fn values(&self) -> impl Iterator<Item = Option<&[u8]>> {
        let mut rest = &*self.0;
        std::iter::from_fn(move || take(&mut rest))
    }

    pub fn bytes(&self, index: usize) -> Option<&[u8]> {
        self.values().nth(index)?
    }

    /// `None` for NULL, and for bytes that are not UTF-8.
    pub fn text(&self, index: usize) -> Option<&str> {
        std::str::from_utf8(self.bytes(index)?).ok()
    }

    /// Lossy, and empty for NULL.
    pub fn string(&self, index: usize) -> String {
        String::from_utf8_lossy(self.bytes(index).unwrap_or_default()).into_owned()
    }

    pub fn parse<T: FromStr>(&self, index: usize) -> Option<T> {
        self.text(index)?.parse().ok()
    }

    pub fn size(&self) -> usize {
        self.0.len()
    }
}

fn put_as_text(row: &mut Vec<u8>, input: &mut ParseBuf<'_>, column: &Column) -> Option<()> {
    use ColumnType::*;
    let mut integer = |width: usize| {
        let (number, shift) = (little_endian(input.checked_eat(width)?), 64 - 8 * width);
        Some(if column.flags().contains(ColumnFlags::UNSIGNED_FLAG) {
            number.to_string()
        } else {
            ((number << shift).cast_signed() >> shift).to_string()
        })
    };
    let text = match column.column_type() {
        MYSQL_TYPE_TINY => integer(1)?,
        MYSQL_TYPE_SHORT | MYSQL_TYPE_YEAR => integer(2)?,
        MYSQL_TYPE_LONG | MYSQL_TYPE_INT24 => integer(4)?,
        MYSQL_TYPE_LONGLONG => integer(8)?,
        MYSQL_TYPE_FLOAT => input.checked_eat_f32_le()?.to_string(),
        MYSQL_TYPE_DOUBLE => input.checked_eat_f64_le()?.to_string(),
        MYSQL_TYPE_DATE | MYSQL_TYPE_DATETIME | MYSQL_TYPE_TIMESTAMP | MYSQL_TYPE_TIME => {
            temporal(input.checked_eat_u8_str()?, column)?
        }
        _ => {
            row.put_lenenc_str(take(&mut input.0)??);
            return Some(());
        }
    };
    row.put_lenenc_str(text.as_bytes());
    Some(())
}

/// Formats a date or a time, whose trailing zero fields the server omits.
fn temporal(fields: &[u8], column: &Column) -> Option<String> {
    let mut all = [0; 12];
    all.get_mut(..fields.len())?.copy_from_slice(fields);
    let (mut text, micros) = if column.column_type() == ColumnType::MYSQL_TYPE_TIME {
        let sign = if all[0] == 0 { "" } else { "-" };
        let hours = little_endian(&all[1..5]) * 24 + u64::from(all[5]);
        (format!("{sign}{hours:02}:{:02}:{:02}", all[6], all[7]), &all[8..])
    } else {
        let date = format!("{:04}-{:02}-{:02}", little_endian(&all[..2]), all[2], all[3]);
        if column.column_type() == ColumnType::MYSQL_TYPE_DATE {
            return Some(date);
        }
        (format!("{date} {:02}:{:02}:{:02}", all[4], all[5], all[6]), &all[7..11])
    };
    if column.decimals() > 0 {
        text += &format!(".{:06}", little_endian(micros))[..=usize::from(column.decimals().min(6))];
    }
    Some(text)
}
