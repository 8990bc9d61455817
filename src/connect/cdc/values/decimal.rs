//! The bytes of Kafka Connect's decimals.

use bigdecimal::num_bigint::BigInt;
use bytes::Bytes;

/// PostgreSQL's longest numeric value, with its sign and decimal point.
const MAX_NUMERIC_CHARS: usize = 131_072 + 16_383 + 2;

/// A decimal's unscaled value at `scale`, in big-endian two's complement. Fails rather than rounds.
pub(crate) fn unscaled(text: &str, scale: i32) -> Option<Bytes> {
    let magnitude = text.strip_prefix('-').unwrap_or(text);
    let (whole, fraction) = magnitude.split_once('.').unwrap_or((magnitude, ""));
    let digits = || whole.bytes().chain(fraction.bytes());
    if text.len() > MAX_NUMERIC_CHARS || !digits().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let length = whole.len().saturating_add_signed(scale.try_into().ok()?);
    if digits().skip(length).any(|digit| digit != b'0') {
        return None;
    }
    let digits = digits().chain(std::iter::repeat(b'0')).take(length).map(|digit| digit - b'0');
    let is_negative = magnitude.len() < text.len();
    if length > 38 {
        let sign = BigInt::from(if is_negative { -1 } else { 1 }).sign();
        let number = BigInt::from_radix_be(sign, &digits.collect::<Vec<_>>(), 10)?;
        return Some(number.to_signed_bytes_be().into());
    }
    let number = digits.fold(0_i128, |number, digit| number * 10 + i128::from(digit));
    Some(signed_bytes(if is_negative { -number } else { number }))
}

/// The shortest big-endian two's complement.
pub(crate) fn signed_bytes(number: i128) -> Bytes {
    let sign_bits = if number < 0 { number.leading_ones() } else { number.leading_zeros() };
    Bytes::copy_from_slice(&number.to_be_bytes()[(sign_bits as usize - 1) / 8..])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn scales_never_round() {
        assert_eq!(unscaled("1200", -2).unwrap(), [12][..]);
        assert_eq!(unscaled("1.25", 1), None);
        assert_eq!(unscaled("NaN", 1), None);
    }

    proptest! {
        #[test]
        fn decimals_agree_with_bigdecimal(text in r"-?[0-9]{1,45}(\.[0-9]{1,4})?", scale in 4..9) {
            let expected = ottla_connect_api::logical::from_decimal(&text.parse().unwrap(), scale);
            prop_assert_eq!(unscaled(&text, scale).map(ottla_connect_api::Value::Bytes), expected.ok());
        }
    }
}
