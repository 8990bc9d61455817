//! Values as text, the way Java and Kafka Connect render them.
//!
//! Differs from Kafka: bytes are always Base64, times are always in UTC and keep their milliseconds,
//! a date before 1970 keeps its day, and a null never becomes its field's default.

use std::fmt::{self, Write as _};

use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use bigdecimal::{BigDecimal, num_bigint::Sign};
use jiff::civil::DateTime;
use ottla_core::base::calendar;

use super::{
    limits::deeper,
    values::{self, MILLIS_PER_DAY},
};
use crate::api::{Result, Schema, Type, Value, logical};

/// Java's `toString`, such as `Struct{id=1,tags=[a, b]}`.
pub fn to_string(schema: Option<&Schema>, value: &Value) -> Result<String> {
    render(Dialect::Java, schema, value)
}

/// Like [`to_string`], but without milliseconds, as in Java. Also returns whether a time had any.
pub(super) fn to_string_in_seconds(
    schema: Option<&Schema>,
    value: &Value,
) -> Result<(String, bool)> {
    let mut renderer = Renderer { omits_millis: true, ..Renderer::new(Dialect::Java) };
    renderer.value(schema, value, 0)?;
    Ok((renderer.out, renderer.has_millis))
}

/// Kafka's `Values.convertToString`, such as `{"id":1,"tags":["a","b"]}`.
pub fn convert_to_string(schema: Option<&Schema>, value: &Value) -> Result<String> {
    render(Dialect::Connect, schema, value)
}

/// Java's `Double.toString`, such as `1.0` or `1.0E10`.
#[must_use]
pub fn float64(number: f64) -> impl fmt::Display {
    JavaFloat(number)
}

/// Java's `Float.toString`.
#[must_use]
pub fn float32(number: f32) -> impl fmt::Display {
    JavaFloat(number)
}

/// Java's `BigDecimal.toString`, such as `12.50` or `1E-7`.
#[must_use]
pub fn decimal(number: &BigDecimal) -> String {
    let (unscaled, scale) = number.as_bigint_and_scale();
    let sign = if unscaled.sign() == Sign::Minus { "-" } else { "" };
    let digits = unscaled.magnitude().to_string();
    let exponent = digits.len() as i64 - 1 - scale;
    match usize::try_from(scale) {
        Ok(0) => format!("{sign}{digits}"),
        Ok(scale) if exponent >= -6 => {
            let digits = "0".repeat((scale + 1).saturating_sub(digits.len())) + &digits;
            let (whole, fraction) = digits.split_at(digits.len() - scale);
            format!("{sign}{whole}.{fraction}")
        }
        _ => {
            let (first, rest) = digits.split_at(1);
            let point = if rest.is_empty() { "" } else { "." };
            format!("{sign}{first}{point}{rest}E{exponent:+}")
        }
    }
}

struct JavaFloat<T>(T);

impl<T: Copy + Into<f64> + fmt::Debug + fmt::UpperExp> fmt::Display for JavaFloat<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let wide: f64 = self.0.into();
        if wide.is_infinite() {
            return f.write_str(if wide < 0.0 { "-Infinity" } else { "Infinity" });
        }
        if wide.is_nan() || wide == 0.0 || (1e-3..1e7).contains(&wide.abs()) {
            return write!(f, "{:?}", self.0);
        }
        let shortest = format!("{:E}", self.0);
        // Java prints at least two digits.
        if shortest.contains('.') { f.write_str(&shortest) } else { write!(f, "{:.1E}", self.0) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Dialect {
    Java,
    Connect,
}

fn render(dialect: Dialect, schema: Option<&Schema>, value: &Value) -> Result<String> {
    let mut renderer = Renderer::new(dialect);
    renderer.value(schema, value, 0)?;
    Ok(renderer.out)
}

struct Renderer {
    dialect: Dialect,
    omits_millis: bool,
    has_millis: bool,
    out: String,
}

impl Renderer {
    const fn new(dialect: Dialect) -> Self {
        Self { dialect, omits_millis: false, has_millis: false, out: String::new() }
    }

    fn value(&mut self, schema: Option<&Schema>, value: &Value, depth: usize) -> Result<()> {
        if let Some((millis, time)) = schema.and_then(|schema| instant(schema, value)) {
            self.time(millis, time);
            return Ok(());
        }
        let is_java = self.dialect == Dialect::Java;
        let separator = if is_java { ", " } else { "," };
        match value {
            Value::Null => self.push("null"),
            Value::Boolean(flag) => self.push(flag),
            Value::Int8(number) => self.push(number),
            Value::Int16(number) => self.push(number),
            Value::Int32(number) => self.push(number),
            Value::Int64(number) => self.push(number),
            Value::Float32(number) => self.push(float32(*number)),
            Value::Float64(number) => self.push(float64(*number)),
            Value::String(text) => self.string(text, depth),
            Value::Bytes(bytes) => match schema.filter(|schema| values::is_decimal(schema)) {
                Some(schema) => self.push(decimal(&values::decimal(schema, bytes)?)),
                None => self.string(&BASE64.encode(bytes), depth),
            },
            Value::Array(items) => {
                let schema = match schema.map(|schema| &schema.kind) {
                    Some(Type::Array(item)) => Some(&**item),
                    _ => None,
                };
                self.push('[');
                for (index, item) in items.iter().enumerate() {
                    self.push(if index > 0 { separator } else { "" });
                    self.value(schema, item, deeper(depth)?)?;
                }
                self.push(']');
            }
            Value::Map(entries) => {
                let (keys, values) = match schema.map(|schema| &schema.kind) {
                    Some(Type::Map { key, value }) => (Some(&**key), Some(&**value)),
                    _ => (None, None),
                };
                self.push('{');
                for (index, (key, value)) in entries.iter().enumerate() {
                    self.push(if index > 0 { separator } else { "" });
                    self.value(keys, key, deeper(depth)?)?;
                    self.push(if is_java { '=' } else { ':' });
                    self.value(values, value, deeper(depth)?)?;
                }
                self.push('}');
            }
            Value::Struct(values) => self.fields(schema, values, deeper(depth)?)?,
        }
        Ok(())
    }

    fn fields(&mut self, schema: Option<&Schema>, values: &[Value], depth: usize) -> Result<()> {
        let is_java = self.dialect == Dialect::Java;
        let fields = schema.map_or(&[][..], Schema::fields).iter().zip(values);
        self.push(if is_java { "Struct{" } else { "{" });
        for (index, (field, value)) in fields.filter(|(_, v)| !is_java || !v.is_null()).enumerate()
        {
            self.push(if index > 0 { "," } else { "" });
            self.string(&field.name, depth);
            self.push(if is_java { '=' } else { ':' });
            self.value(Some(&field.schema), value, depth)?;
        }
        self.push('}');
        Ok(())
    }

    fn string(&mut self, text: &str, depth: usize) {
        if self.dialect == Dialect::Java || depth == 0 {
            self.out.push_str(text);
        } else {
            self.push(format_args!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")));
        }
    }

    fn time(&mut self, millis: i64, time: DateTime) {
        let has_millis = millis % 1000 != 0;
        self.has_millis |= has_millis;
        let is_java = self.dialect == Dialect::Java;
        let format = match millis {
            _ if is_java && has_millis && !self.omits_millis => "%a %b %d %H:%M:%S.%3f UTC %Y",
            _ if is_java => "%a %b %d %H:%M:%S UTC %Y",
            0..MILLIS_PER_DAY => "%H:%M:%S.%3fZ",
            millis if millis % MILLIS_PER_DAY == 0 => "%Y-%m-%d",
            _ => "%Y-%m-%dT%H:%M:%S.%3fZ",
        };
        self.push(time.strftime(format));
    }

    fn push(&mut self, text: impl fmt::Display) {
        // Writing to a string cannot fail.
        let _ = write!(self.out, "{text}");
    }
}

/// The milliseconds and the time of a Date, Time or Timestamp, if it is within the years ±9999.
fn instant(schema: &Schema, value: &Value) -> Option<(i64, DateTime)> {
    let millis = match schema.name.as_deref()? {
        logical::DATE => value.as_i64()?.checked_mul(MILLIS_PER_DAY)?,
        logical::TIME | logical::TIMESTAMP => value.as_i64()?,
        _ => return None,
    };
    Some((millis, calendar::utc(millis)?))
}
