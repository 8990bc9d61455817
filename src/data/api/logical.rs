//! Kafka Connect's logical types: named schemas over a primitive type.

use bigdecimal::{BigDecimal, num_bigint::BigInt};

use super::{Error, Result, Schema, Type, Value};

/// Bytes: the unscaled value in big-endian two's complement. The parameter `scale` is required.
pub const DECIMAL: &str = "org.apache.kafka.connect.data.Decimal";
/// Int32: days since the Unix epoch.
pub const DATE: &str = "org.apache.kafka.connect.data.Date";
/// Int32: milliseconds since midnight.
pub const TIME: &str = "org.apache.kafka.connect.data.Time";
/// Int64: milliseconds since the Unix epoch.
pub const TIMESTAMP: &str = "org.apache.kafka.connect.data.Timestamp";

/// String: Debezium's instant in ISO 8601, with up to nine fractional digits.
pub const ZONED_TIMESTAMP: &str = "io.debezium.time.ZonedTimestamp";
/// Int64: Debezium's nanoseconds since midnight.
pub(crate) const NANO_TIME: &str = "io.debezium.time.NanoTime";

/// The optional parameter of a decimal that holds its number of digits.
pub const PRECISION: &str = "connect.decimal.precision";

/// The largest magnitude of a decimal's scale. PostgreSQL's limit.
pub const MAX_SCALE: i32 = 16_383;
/// The longest unscaled value of a decimal, which holds PostgreSQL's largest.
pub(crate) const MAX_DECIMAL_BYTES: usize = 64 << 10;

#[must_use]
pub fn decimal(scale: i32) -> Schema {
    named(Type::Bytes, DECIMAL).with_parameter("scale", scale.to_string())
}

#[must_use]
pub fn date() -> Schema {
    named(Type::Int32, DATE)
}

#[must_use]
pub fn time() -> Schema {
    named(Type::Int32, TIME)
}

#[must_use]
pub fn timestamp() -> Schema {
    named(Type::Int64, TIMESTAMP)
}

fn named(kind: Type, name: &str) -> Schema {
    Schema::new(kind).with_name(name).with_version(1)
}

/// The scale of a decimal's schema.
pub fn scale(schema: &Schema) -> Result<i32> {
    let scale = schema.parameters.get("scale").and_then(|scale| scale.parse().ok());
    scale.filter(|scale| (-MAX_SCALE..=MAX_SCALE).contains(scale)).ok_or_else(|| {
        Error::data(format!("a Decimal schema needs a 'scale' parameter within ±{MAX_SCALE}"))
    })
}

/// Reads the bytes of a decimal.
pub fn to_decimal(unscaled: &[u8], scale: i32) -> Result<BigDecimal> {
    if unscaled.len() > MAX_DECIMAL_BYTES {
        return Err(Error::data(format!("a decimal is longer than {MAX_DECIMAL_BYTES} bytes")));
    }
    Ok(BigDecimal::new(BigInt::from_signed_bytes_be(unscaled), scale.into()))
}

/// Encodes a decimal with the given scale. Fails rather than rounds.
pub fn from_decimal(number: &BigDecimal, scale: i32) -> Result<Value> {
    if number.fractional_digit_count().unsigned_abs() > u64::from(MAX_SCALE.unsigned_abs()) {
        return Err(Error::data(format!("a decimal's exponent is not within ±{MAX_SCALE}")));
    }
    let scaled = number.with_scale(scale.into());
    if scaled != *number {
        return Err(Error::data(format!("a decimal has more than {scale} fractional digits")));
    }
    Ok(Value::Bytes(scaled.into_bigint_and_exponent().0.to_signed_bytes_be().into()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn encode(text: &str, scale: i32) -> Result<Value> {
        from_decimal(&text.parse().unwrap(), scale)
    }

    #[test]
    fn decimals_have_javas_bytes_and_are_never_rounded() {
        for (text, scale, bytes) in [
            ("0", 2, &[0][..]),
            ("1.27", 2, &[0x7f]),
            ("1.28", 2, &[0, 0x80]),
            ("-1.280", 2, &[0x80]),
            ("1200", -2, &[12]),
        ] {
            assert_eq!(encode(text, scale), Ok(Value::Bytes(bytes.into())), "{text}");
        }
        for (text, scale) in [("1.234", 2), ("1250", -2), ("1e999999999", 0), ("1e-999999999", 0)] {
            assert!(matches!(encode(text, scale), Err(Error::Data(_))), "{text}");
        }
        assert!(to_decimal(&vec![1; MAX_DECIMAL_BYTES + 1], 0).is_err());
    }

    #[test]
    fn a_scale_must_be_present_and_bounded() {
        assert_eq!(scale(&decimal(-MAX_SCALE)), Ok(-MAX_SCALE));
        for schema in [decimal(MAX_SCALE + 1), decimal(0).with_parameter("scale", "x"), date()] {
            assert!(scale(&schema).is_err(), "{schema:?}");
        }
    }

    proptest! {
        #[test]
        fn decimals_round_trip(unscaled: i128, scale in -40..40i32) {
            let number = BigDecimal::new(unscaled.into(), scale.into());
            let Ok(Value::Bytes(bytes)) = from_decimal(&number, scale) else { panic!("{number}") };
            prop_assert_eq!(to_decimal(&bytes, scale), Ok(number));
        }
    }
}
