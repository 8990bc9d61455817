//! Mathematical functions. As in Java, an argument outside the domain gives NaN.

use std::{ops::RangeInclusive, sync::Arc};

use bigdecimal::{BigDecimal, RoundingMode, ToPrimitive as _};
use datafusion::{functions::math, logical_expr::ScalarUDF};
use ring::rand::SystemRandom;

use super::{
    Body, Function,
    arguments::{Arguments, Outcome, Stop, fail},
    pure,
};
use crate::{
    expression::overflows,
    model::{SqlType, Value},
};

const UNARY: &str = "x DOUBLE -> DOUBLE";
const ROUNDING: &str = "x BIGINT -> BIGINT | x DOUBLE -> BIGINT | x DECIMAL -> WHOLE \
    | x BIGINT, scale INTEGER -> BIGINT | x DOUBLE, scale INTEGER -> DOUBLE \
    | x DECIMAL, scale INTEGER -> DECIMAL";
const EARTH_RADIUS_KM: f64 = 6371.0;
const EARTH_RADIUS_MILES: f64 = 3959.0;
/// No `DOUBLE` has a digit beyond these places.
const PLACES: RangeInclusive<i64> = -400..=400;

const fn native(
    name: &'static str,
    summary: &'static str,
    udf: fn() -> Arc<ScalarUDF>,
) -> Function {
    Function::new(name, UNARY, summary, Body::Native(udf))
}

#[rustfmt::skip]
pub(super) const FUNCTIONS: &[Function] = &[
    pure("ABS", "x N -> N", "The absolute value.", abs),
    native("ACOS", "The arc cosine, in radians.", math::acos),
    native("ASIN", "The arc sine, in radians.", math::asin),
    native("ATAN", "The arc tangent, in radians.", math::atan),
    Function::new("ATAN2", "y DOUBLE, x DOUBLE -> DOUBLE",
        "The angle of the point (x, y), in radians.", Body::Native(math::atan2)),
    native("CBRT", "The cube root.", math::cbrt),
    pure("CEIL", "x N -> N", "Rounds up to an integer.", |a| round(a, Rounding::Ceiling)),
    native("COS", "The cosine of an angle in radians.", math::cos),
    native("COSH", "The hyperbolic cosine.", math::cosh),
    native("COT", "The cotangent of an angle in radians.", math::cot),
    native("DEGREES", "Converts radians to degrees.", math::degrees),
    native("EXP", "Euler's number to the power of x.", math::exp),
    pure("FLOOR", "x N -> N", "Rounds down to an integer.", |a| round(a, Rounding::Floor)),
    pure("GEO_DISTANCE",
        "lat1 DOUBLE, lon1 DOUBLE, lat2 DOUBLE, lon2 DOUBLE, units STRING? -> DOUBLE",
        "The great-circle distance of two points, in KM (the default) or MILES.", geo_distance),
    pure("LN", UNARY, "The natural logarithm.", log),
    pure("LOG", "x DOUBLE -> DOUBLE | base DOUBLE, x DOUBLE -> DOUBLE",
        "The logarithm, by default the natural one.", log),
    pure("PI", "-> DOUBLE", "The number pi.", |_| Ok(Value::Double(std::f64::consts::PI))),
    pure("POWER", "base DOUBLE, exponent DOUBLE -> DOUBLE", "The base to the power of the exponent.",
        |a| Ok(Value::Double(a.double(0)?.powf(a.double(1)?)))),
    native("RADIANS", "Converts degrees to radians.", math::radians),
    Function::new("RANDOM", "-> DOUBLE", "A random number from 0 up to, but not including, 1.",
        Body::Volatile(random)),
    pure("ROUND", ROUNDING, "Rounds to a number of decimal places. A tie rounds up.",
        |a| round(a, Rounding::Nearest)),
    pure("SIGN", "x DOUBLE -> INTEGER", "-1, 0 or 1, by the sign of x.",
        |a| a.double(0).map(|x| Value::Integer(i32::from(x > 0.0) - i32::from(x < 0.0)))),
    native("SIN", "The sine of an angle in radians.", math::sin),
    native("SINH", "The hyperbolic sine.", math::sinh),
    pure("SQRT", UNARY, "The square root.", |a| Ok(Value::Double(a.double(0)?.sqrt()))),
    native("TAN", "The tangent of an angle in radians.", math::tan),
    native("TANH", "The hyperbolic tangent.", math::tanh),
    pure("TRUNC", ROUNDING, "Rounds toward zero, to a number of decimal places.",
        |a| round(a, Rounding::TowardZero)),
];

fn abs(a: &mut Arguments<'_>) -> Outcome {
    // The least integer has no opposite. In Java, it stays negative.
    let is_least = matches!(a.value(0)?, Value::Integer(i32::MIN) | Value::Bigint(i64::MIN));
    if is_least && !a.matches_ksqldb {
        return Err(overflows(a.result).into());
    }
    Ok(match *a.value(0)? {
        Value::Integer(x) => Value::Integer(x.wrapping_abs()),
        Value::Bigint(x) => Value::Bigint(x.wrapping_abs()),
        Value::Decimal { unscaled, scale } => {
            Value::Decimal { unscaled: unscaled.wrapping_abs(), scale }
        }
        _ => Value::Double(a.double(0)?.abs()),
    })
}

fn log(a: &mut Arguments<'_>) -> Outcome {
    let first = a.double(0)?;
    if !a.has(1) {
        return Ok(Value::Double(first.ln()));
    }
    let x = a.double(1)?;
    Ok(Value::Double(if first <= 0.0 || first == 1.0 { f64::NAN } else { x.ln() / first.ln() }))
}

fn random(_: &mut Arguments<'_>) -> Outcome {
    let bytes = ring::rand::generate(&SystemRandom::new());
    let bits =
        u64::from_le_bytes(bytes.or_else(|_| fail("the system has no randomness"))?.expose());
    Ok(Value::Double((bits >> 11) as f64 / (1_u64 << 53) as f64))
}

#[derive(Clone, Copy)]
enum Rounding {
    Ceiling,
    Floor,
    Nearest,
    TowardZero,
}

fn round(a: &mut Arguments<'_>, rounding: Rounding) -> Outcome {
    let places = a.integer_or(1, 0)?.clamp(*PLACES.start(), *PLACES.end());
    let exact = match *a.value(0)? {
        Value::Double(x) if places == 0 || !x.is_finite() => {
            let whole = match rounding {
                Rounding::Ceiling => x.ceil(),
                Rounding::Nearest if x - x.floor() >= 0.5 => x.floor() + 1.0,
                Rounding::Nearest | Rounding::Floor => x.floor(),
                Rounding::TowardZero => x.trunc(),
            };
            if *a.result == SqlType::Double {
                return Ok(Value::Double(whole));
            }
            // Java saturates.
            let number = if a.matches_ksqldb { Some(whole as i64) } else { whole.to_i64() };
            return number.map_or_else(|| does_not_fit(a), |number| Ok(Value::Bigint(number)));
        }
        // The shortest decimal form is what the user sees: 1.005 rounds to 1.01.
        Value::Double(x) => format!("{x:e}").parse().map_err(|_| Stop::Null)?,
        Value::Decimal { unscaled, scale } => BigDecimal::new(unscaled.into(), scale.into()),
        ref whole if places >= 0 => return Ok(whole.clone()),
        _ => BigDecimal::from(a.integer(0)?),
    };
    let mode = match rounding {
        Rounding::Ceiling => RoundingMode::Ceiling,
        Rounding::Floor => RoundingMode::Floor,
        Rounding::Nearest if exact < 0 => RoundingMode::HalfDown,
        Rounding::Nearest => RoundingMode::HalfUp,
        Rounding::TowardZero => RoundingMode::Down,
    };
    let rounded = exact.with_scale_round(places, mode);
    let value = match *a.result {
        SqlType::Decimal { precision, scale } => {
            let unscaled = rounded.with_scale(scale.into()).into_bigint_and_scale().0.to_i128();
            let fits = |unscaled: &i128| unscaled.unsigned_abs() < 10_u128.pow(precision.into());
            unscaled.filter(fits).map(|unscaled| Value::Decimal { unscaled, scale })
        }
        SqlType::Double => rounded.to_scientific_notation().parse().ok().map(Value::Double),
        _ => rounded.to_i64().map(Value::Bigint),
    };
    value.map_or_else(|| does_not_fit(a), Ok)
}

fn does_not_fit(a: &Arguments<'_>) -> Outcome {
    fail(format_args!("the result does not fit into {}", a.result))
}

/// The haversine formula.
fn geo_distance(a: &mut Arguments<'_>) -> Outcome {
    let angle = |index, name, most: f64| match a.double(index)? {
        degrees if degrees.abs() <= most => Ok(degrees.to_radians()),
        _ => fail(format_args!("a {name} must be between -{most} and {most}")),
    };
    let (lat1, lon1) = (angle(0, "latitude", 90.0)?, angle(1, "longitude", 180.0)?);
    let (lat2, lon2) = (angle(2, "latitude", 90.0)?, angle(3, "longitude", 180.0)?);
    let radius = match a.text(4).unwrap_or_default().to_ascii_lowercase().trim_end_matches('s') {
        "" | "km" | "kilometer" | "kilometre" => EARTH_RADIUS_KM,
        "mi" | "mile" => EARTH_RADIUS_MILES,
        _ => return fail("the units must be KM or MILES"),
    };
    let haversine = |angle: f64| (angle / 2.0).sin().powi(2);
    let central = haversine(lat2 - lat1) + haversine(lon2 - lon1) * lat1.cos() * lat2.cos();
    Ok(Value::Double(2.0 * central.sqrt().min(1.0).asin() * radius))
}
