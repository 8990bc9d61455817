//! The binary form of `DECIMAL`: big-endian groups of nine digits, which start at the decimal
//! point. The first bit is set in a positive number, and a negative one has all bits inverted.

use std::fmt::Write;

use crate::mysql::binlog::{Cursor, big_endian, decimal_bytes};

/// Calls `visit` with each group and its number of digits. Returns whether the number is negative.
fn visit_groups(
    bytes: &[u8],
    precision: u8,
    scale: u8,
    mut visit: impl FnMut(u32, u8),
) -> Option<bool> {
    let is_negative = bytes.first()? & 0x80 == 0;
    let (mut cursor, mut sign) = (Cursor(bytes), 0x80_u64);
    let whole = precision.checked_sub(scale)?;
    let full = std::iter::repeat_n(9, usize::from(whole / 9 + scale / 9));
    for digits in [whole % 9].into_iter().chain(full).chain([scale % 9]).filter(|it| *it > 0) {
        let bits = 8 * decimal_bytes(digits);
        let mask = if is_negative { (1 << bits) - 1 } else { 0 };
        let group =
            big_endian(cursor.take(bits / 8)?) ^ mask ^ (std::mem::take(&mut sign) << (bits - 8));
        visit(
            u32::try_from(group).ok().filter(|group| *group < 10_u32.pow(digits.into()))?,
            digits,
        );
    }
    Some(is_negative)
}

/// The largest precision that [`unscaled`] accepts.
pub(super) const MAX_SMALL_PRECISION: u8 = 38;

pub(super) fn unscaled(bytes: &[u8], precision: u8, scale: u8) -> Option<i128> {
    let mut number = 0;
    let is_negative = visit_groups(bytes, precision, scale, |group, digits| {
        number = number * i128::from(10_u32.pow(digits.into())) + i128::from(group);
    })?;
    Some(if is_negative { -number } else { number })
}

/// The number as the server prints it.
pub(super) fn text(bytes: &[u8], precision: u8, scale: u8) -> Option<String> {
    let mut digits = String::with_capacity(usize::from(precision) + 3);
    digits.push('0');
    let is_negative = visit_groups(bytes, precision, scale, |group, width| {
        let _ = write!(digits, "{group:0width$}", width = usize::from(width));
    })?;
    let is_zero = digits.bytes().all(|digit| digit == b'0');
    if scale > 0 {
        digits.insert(digits.len() - usize::from(scale), '.');
    }
    let padding = digits.len() - without_padding(&digits).len();
    digits.replace_range(..padding, if is_negative && !is_zero { "-" } else { "" });
    Some(digits)
}

/// Removes the leading zeros that `ZEROFILL` adds.
pub(super) fn without_padding(text: &str) -> &str {
    let pairs = text.as_bytes().windows(2);
    &text[pairs.take_while(|pair| pair[0] == b'0' && pair[1].is_ascii_digit()).count()..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_example_of_the_servers_documentation() {
        let positive = [0x81, 0x0d, 0xfb, 0x38, 0xd2, 0x04, 0xd2];
        let negative = positive.map(|byte| !byte);
        assert_eq!(text(&positive, 14, 4).unwrap(), "1234567890.1234");
        assert_eq!(text(&negative, 14, 4).unwrap(), "-1234567890.1234");
        assert_eq!(unscaled(&negative, 14, 4), Some(-12_345_678_901_234));
        assert_eq!(text(&[0x7f], 2, 2).unwrap(), "0.00");
        assert_eq!(text(&[0xff], 2, 0), None);
        assert_eq!(without_padding("000.50"), "0.50");
    }
}
