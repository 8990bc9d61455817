//! Prints MySQL's binary JSON exactly as the server does.
//!
//! The format is described in the server's `json_binary.h`.

use std::io::Write;

use base64::{Engine, prelude::BASE64_STANDARD};
use ottla_core::base::varint;

use super::{
    decimal,
    temporal::{Civil, packed_clock_us},
};
use crate::mysql::binlog::{Cursor, little_endian};

/// Above the server's limit of 100.
const MAX_DEPTH: usize = 128;
/// No byte of a document prints longer than this, unless its offsets overlap.
const MAX_EXPANSION: usize = 8;

pub(super) fn text(document: &[u8]) -> Option<String> {
    // The server reads an empty value, which a NOT NULL column can have, as null.
    let Some((kind, value)) = document.split_first() else { return Some("null".to_owned()) };
    let limit = document.len() * MAX_EXPANSION + 512;
    let mut printer = Printer { text: Vec::with_capacity(document.len() + 16), limit };
    printer.value(*kind, Cursor(value), MAX_DEPTH)?;
    String::from_utf8(printer.text).ok()
}

struct Printer {
    text: Vec<u8>,
    limit: usize,
}

/// Bytes after their count.
fn counted<'a>(value: &mut Cursor<'a>) -> Option<&'a [u8]> {
    let length = varint::read_u32(&mut value.0).ok()?;
    value.take(length as usize)
}

impl Printer {
    fn value(&mut self, kind: u8, mut value: Cursor<'_>, depth: usize) -> Option<()> {
        if self.text.len() > self.limit {
            return None;
        }
        let text = &mut self.text;
        match kind {
            0..=3 => {
                return self.container(kind < 2, 2 << (kind & 1), value.0, depth.checked_sub(1)?);
            }
            4 => {
                text.write_all(["null", "true", "false"].get(usize::from(value.u8()?))?.as_bytes())
            }
            5 => write!(text, "{}", value.u16()?.cast_signed()),
            6 => write!(text, "{}", value.u16()?),
            7 => write!(text, "{}", value.u32()?.cast_signed()),
            8 => write!(text, "{}", value.u32()?),
            9 => write!(text, "{}", value.u64()?.cast_signed()),
            10 => write!(text, "{}", value.u64()?),
            11 => text.write_all(double(f64::from_bits(value.u64()?))?.as_bytes()),
            12 => return self.string(counted(&mut value)?),
            15 => return self.opaque(value.u8()?, counted(&mut value)?),
            _ => return None,
        }
        .ok()
    }

    /// Prints an object or an array, whose counts and offsets have `width` bytes.
    fn container(
        &mut self,
        is_object: bool,
        width: usize,
        bytes: &[u8],
        depth: usize,
    ) -> Option<()> {
        let mut values = Cursor(bytes);
        let (count, size) = (values.uint(width)? as usize, values.uint(width)? as usize);
        let at = |offset: u64| bytes.get(offset as usize..size).map(Cursor);
        let mut keys = Cursor(values.take(if is_object { count * (width + 2) } else { 0 })?);
        self.text.push(if is_object { b'{' } else { b'[' });
        for index in 0..count {
            if index > 0 {
                self.text.extend_from_slice(b", ");
            }
            if is_object {
                self.string(at(keys.uint(width)?)?.take(keys.u16()?.into())?)?;
                self.text.extend_from_slice(b": ");
            }
            let (kind, slot) = (values.u8()?, values.take(width)?);
            let is_inline = matches!((kind, width), (4..=6, _) | (7 | 8, 4));
            self.value(
                kind,
                if is_inline { Cursor(slot) } else { at(little_endian(slot))? },
                depth,
            )?;
        }
        self.text.push(if is_object { b'}' } else { b']' });
        Some(())
    }

    fn string(&mut self, bytes: &[u8]) -> Option<()> {
        serde_json::to_writer(&mut self.text, str::from_utf8(bytes).ok()?).ok()
    }

    /// Prints a value of a type that JSON lacks. `kind` is the type's code in the protocol.
    fn opaque(&mut self, kind: u8, bytes: &[u8]) -> Option<()> {
        let packed = || Cursor(bytes).u64().map(u64::cast_signed);
        let clock = |us: i64| {
            let seconds = us / 1_000_000;
            format!(
                "{:02}:{:02}:{:02}.{:06}",
                seconds / 3600,
                seconds / 60 % 60,
                seconds % 60,
                us % 1_000_000
            )
        };
        let text = match (kind, bytes) {
            (246, [precision, scale, digits @ ..]) => {
                return self
                    .text
                    .write_all(decimal::text(digits, *precision, *scale)?.as_bytes())
                    .ok();
            }
            (11, _) => {
                let (sign, bits) = (if packed()? < 0 { "-" } else { "" }, packed()?.checked_abs()?);
                format!(
                    "{sign}{}",
                    clock(packed_clock_us(bits >> 24 & 0x3f_ffff) + (bits & 0xff_ffff))
                )
            }
            (7 | 10 | 12, _) => {
                let Civil { year, month, day, time_us } =
                    Civil::from_packed(packed()? >> 24, packed()? & 0xff_ffff);
                let date = format!("{year:04}-{month:02}-{day:02}");
                if kind == 10 { date } else { format!("{date} {}", clock(time_us)) }
            }
            _ => {
                let lines: Vec<_> =
                    bytes.chunks(57).map(|line| BASE64_STANDARD.encode(line)).collect();
                format!("base64:type{kind}:{}", lines.join("\\n"))
            }
        };
        write!(self.text, "\"{text}\"").ok()
    }
}

/// The shortest digits, with an exponent only for very large and very small numbers.
fn double(number: f64) -> Option<String> {
    let mut scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e')?;
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count();
    let point = exponent.parse::<isize>().ok()? + 1;
    let has_fraction = digits.cast_signed() > point;
    // Between two equally close candidates, the server chooses the even one.
    if digits > 15 {
        let even = format!("{number:.0$e}", digits - 1);
        if even.parse() == Ok(number) {
            scientific = even;
        }
    }
    if point < -14 || (point > 15 && !has_fraction) {
        return Some(scientific);
    }
    let sign = if number.is_sign_negative() { "-" } else { "" };
    let digits = scientific.split_once('e')?.0.replace(['-', '.'], "");
    Some(match usize::try_from(point) {
        Ok(0) | Err(_) => format!("{sign}0.{}{digits}", "0".repeat(point.unsigned_abs())),
        Ok(point) if has_fraction => format!("{sign}{}.{}", &digits[..point], &digits[point..]),
        Ok(point) => format!("{sign}{digits:0<point$}.0"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cycles_and_shared_values_are_rejected() {
        // Arrays whose elements are the array itself.
        assert_eq!(text(&[2, 1, 0, 7, 0, 2, 0, 0]), None);
        let mut shared = vec![0, 0, 4, 0];
        for _ in 0..60 {
            let [low, high] = (shared.len() as u16 + 10).to_le_bytes();
            shared.splice(..0, [2, 0, low, high, 2, 10, 0, 2, 10, 0]);
        }
        assert_eq!(text(&[&[2], &shared[shared.len() - 14..]].concat()).unwrap(), "[[], []]");
        assert_eq!(text(&[&[2], &shared[..]].concat()), None);
    }
}
