//! Reads the gauges and sums of an OpenTelemetry `MetricsData` message.
//!
//! It walks the protobuf encoding in place. Decoding into generated structs would let a payload of
//! empty repeated fields take fifty times its size in memory.
//!
//! References: `opentelemetry/proto/metrics/v1/metrics.proto`, which defines the field numbers.

use std::{borrow::Cow, iter};

use ottla_core::base::varint;

/// The payload is not a `MetricsData` message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the payload is not an OpenTelemetry MetricsData message")]
pub(super) struct Malformed;

/// How the values of a metric are to be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A gauge, or a sum that can decrease.
    Gauge { is_delta: bool },
    /// A monotonic sum.
    Counter { is_delta: bool },
}

/// An encoded protobuf message.
#[derive(Debug, Clone, Copy, Default)]
struct Message<'a>(&'a [u8]);

/// One `Metric` message.
#[derive(Debug, Clone, Copy)]
pub(super) struct Metric<'a> {
    pub(super) name: &'a str,
    /// `None` for a histogram or a summary.
    pub(super) kind: Option<Kind>,
    data: Message<'a>,
}

#[derive(Debug, Clone, Copy)]
enum Field<'a> {
    Varint(u64),
    Fixed64(u64),
    Bytes(&'a [u8]),
    Fixed32,
}

pub(super) type Attribute<'a> = (&'a str, Cow<'a, str>);

/// The attributes and the metrics of one `ResourceMetrics` message.
#[derive(Debug, Clone, Copy)]
pub(super) struct Resource<'a>(Message<'a>);

/// One `NumberDataPoint` message.
#[derive(Debug, Clone, Copy)]
pub(super) struct Point<'a>(Message<'a>);

pub(super) fn resources(payload: &[u8]) -> impl Iterator<Item = Result<Resource<'_>, Malformed>> {
    Message(payload).children(1).map(|message| message.map(Resource))
}

impl<'a> Resource<'a> {
    pub(super) fn attributes(
        self,
    ) -> Result<impl Iterator<Item = Result<Attribute<'a>, Malformed>>, Malformed> {
        Ok(self.0.child(1)?.children(1).map(|pair| attribute(pair?)))
    }

    /// Calls `visit` with the metrics of all scopes.
    pub(super) fn for_each_metric(
        self,
        mut visit: impl FnMut(Metric<'a>) -> Result<(), Malformed>,
    ) -> Result<(), Malformed> {
        for scope in self.0.children(2) {
            for metric in scope?.children(2) {
                visit(Metric::parse(metric?)?)?;
            }
        }
        Ok(())
    }
}

impl<'a> Metric<'a> {
    fn parse(message: Message<'a>) -> Result<Self, Malformed> {
        let mut metric = Self { name: "", kind: None, data: Message::default() };
        for field in message.fields() {
            match field? {
                (1, Field::Bytes(name)) => metric.name = text(name)?,
                (number @ (5 | 7 | 9..=11), Field::Bytes(data)) => {
                    metric.data = Message(data);
                    metric.kind = match number {
                        5 => Some(Kind::Gauge { is_delta: false }),
                        7 => Some(sum_kind(metric.data)?),
                        _ => None,
                    };
                }
                _ => {}
            }
        }
        Ok(metric)
    }

    pub(super) fn points(self) -> impl Iterator<Item = Result<Point<'a>, Malformed>> {
        self.data.children(1).map(|message| message.map(Point))
    }
}

impl<'a> Point<'a> {
    pub(super) fn value(self) -> Result<Option<f64>, Malformed> {
        self.0.fields().try_fold(None, |value, field| {
            Ok(match field? {
                (4, Field::Fixed64(bits)) => Some(f64::from_bits(bits)),
                (6, Field::Fixed64(bits)) => Some(bits.cast_signed() as f64),
                _ => value,
            })
        })
    }

    pub(super) fn attributes(self) -> impl Iterator<Item = Result<Attribute<'a>, Malformed>> {
        self.0.children(7).map(|pair| attribute(pair?))
    }
}

fn sum_kind(sum: Message<'_>) -> Result<Kind, Malformed> {
    const TEMPORALITY_DELTA: u64 = 1;
    let (mut is_delta, mut is_monotonic) = (false, false);
    for field in sum.fields() {
        match field? {
            (2, Field::Varint(temporality)) => is_delta = temporality == TEMPORALITY_DELTA,
            (3, Field::Varint(flag)) => is_monotonic = flag != 0,
            _ => {}
        }
    }
    Ok(if is_monotonic { Kind::Counter { is_delta } } else { Kind::Gauge { is_delta } })
}

/// Reads a `KeyValue`. A value that is not a scalar is empty.
fn attribute(pair: Message<'_>) -> Result<Attribute<'_>, Malformed> {
    let mut value = Field::Bytes(&[]);
    let mut is_flag = false;
    for field in pair.child(2)?.fields() {
        if let (number @ 1..=4, scalar) = field? {
            (value, is_flag) = (scalar, number == 2);
        }
    }
    let value = match value {
        Field::Bytes(bytes) => text(bytes)?.into(),
        Field::Varint(flag) if is_flag => (flag != 0).to_string().into(),
        Field::Varint(number) => number.cast_signed().to_string().into(),
        Field::Fixed64(bits) => format!("{:?}", f64::from_bits(bits)).into(),
        Field::Fixed32 => return Err(Malformed),
    };
    Ok((text(pair.child(1)?.0)?, value))
}

fn text(bytes: &[u8]) -> Result<&str, Malformed> {
    str::from_utf8(bytes).map_err(|_| Malformed)
}

impl<'a> Message<'a> {
    /// The fields with their numbers. Nothing follows an error.
    fn fields(self) -> impl Iterator<Item = Result<(u64, Field<'a>), Malformed>> {
        let mut rest = self.0;
        iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let field = read_field(&mut rest);
            if field.is_none() {
                rest = &[];
            }
            Some(field.ok_or(Malformed))
        })
    }

    /// The elements of a repeated message field.
    fn children(self, wanted: u64) -> impl Iterator<Item = Result<Self, Malformed>> {
        self.fields().filter_map(move |field| match field {
            Ok((number, _)) if number != wanted => None,
            Ok((_, Field::Bytes(bytes))) => Some(Ok(Self(bytes))),
            _ => Some(Err(Malformed)),
        })
    }

    /// A singular message field, which is empty if it is absent.
    fn child(self, number: u64) -> Result<Self, Malformed> {
        self.children(number).last().unwrap_or_else(|| Ok(Self::default()))
    }
}

fn read_field<'a>(rest: &mut &'a [u8]) -> Option<(u64, Field<'a>)> {
    let tag = varint::read(rest).ok().filter(|tag| tag >> 3 != 0)?;
    let field = match tag & 7 {
        0 => Field::Varint(varint::read(rest).ok()?),
        1 => Field::Fixed64(u64::from_le_bytes(rest.split_off(..8)?.try_into().ok()?)),
        2 => {
            let length = usize::try_from(varint::read(rest).ok()?).ok()?;
            Field::Bytes(rest.split_off(..length)?)
        }
        5 => rest.split_off(..4).map(|_| Field::Fixed32)?,
        _ => return None,
    };
    Some((tag >> 3, field))
}
