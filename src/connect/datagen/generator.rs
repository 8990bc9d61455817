//! Generators of values, as functions of a random sequence and the record's iteration.

use std::{ops::Range, sync::Arc};

use bigdecimal::num_bigint::BigInt;
use ottla_connect_api::Value;

use super::pattern::Pattern;

/// SplitMix64. Unlike the generators of `rand`, its output never changes with a release.
#[derive(Debug, Clone, Copy)]
pub(super) struct Random(u64);

impl Random {
    pub(super) const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// An independent sequence for each `stream`.
    pub(super) fn fork(mut self, stream: u64) -> Self {
        Self(Self(self.next() ^ stream).next())
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A number in `0.0..1.0`.
    pub(super) fn fraction(&mut self) -> f64 {
        (self.next() >> 11) as f64 / (1_u64 << 53) as f64
    }

    fn below(&mut self, end: u64) -> u64 {
        ((u128::from(self.next()) * u128::from(end)) >> 64) as u64
    }

    pub(super) fn count(&mut self, range: &Range<usize>) -> usize {
        range.start + self.below(range.len() as u64) as usize
    }

    /// `items` is not empty.
    pub(super) fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.count(&(0..items.len()))]
    }
}

/// How a number is represented.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Number {
    Int,
    Long,
    Float,
    Double,
    /// The unscaled value of a decimal.
    Decimal,
    Text,
}

impl Number {
    fn integer(self, number: i64) -> Value {
        match self {
            Self::Int => Value::Int32(number as i32),
            Self::Long => Value::Int64(number),
            Self::Float | Self::Double => self.real(number as f64),
            Self::Decimal => Value::Bytes(BigInt::from(number).to_signed_bytes_be().into()),
            Self::Text => Value::String(number.to_string().into()),
        }
    }

    pub(super) fn real(self, number: f64) -> Value {
        if self == Self::Float { Value::Float32(number as f32) } else { Value::Float64(number) }
    }
}

/// Ranges and lists of choices are not empty.
#[derive(Debug, Clone)]
pub(super) enum Generator {
    Options(Arc<[Value]>),
    /// True with this probability.
    Boolean(f64),
    Integer(Number, Range<i64>),
    Real(Number, Range<f64>),
    /// Counts from `start + skip` by `step`, modulo `period`, which has the sign of `step`.
    IntegerSequence {
        number: Number,
        start: i64,
        skip: i128,
        step: i64,
        period: i128,
    },
    RealSequence {
        number: Number,
        start: f64,
        skip: f64,
        step: f64,
        period: f64,
    },
    Text(Arc<Pattern>),
    Affixed {
        prefix: Arc<str>,
        inner: Arc<Self>,
        suffix: Arc<str>,
    },
    Bytes(Range<usize>),
    Array(Range<usize>, Arc<Self>),
    Map(Range<usize>, Arc<[Self; 2]>),
    Struct(Arc<[Self]>),
    Union(Arc<[Self]>),
}

impl Generator {
    pub(super) fn generate(&self, random: &mut Random, iteration: u64) -> Value {
        match self {
            Self::Options(options) => random.pick(options).clone(),
            Self::Boolean(odds) => Value::Boolean(random.fraction() < *odds),
            Self::Integer(number, Range { start, end }) => {
                number.integer(start.wrapping_add_unsigned(random.below(end.abs_diff(*start))))
            }
            Self::Real(number, Range { start, end }) => {
                let fraction = random.fraction();
                number.real(start * (1.0 - fraction) + end * fraction)
            }
            Self::IntegerSequence { number, start, skip, step, period } => {
                let distance = (skip + i128::from(*step) * i128::from(iteration) % period) % period;
                number.integer((i128::from(*start) + distance) as i64)
            }
            Self::RealSequence { number, start, skip, step, period } => {
                number.real(start + (skip + step * iteration as f64) % period)
            }
            Self::Text(pattern) => {
                let mut text = String::new();
                pattern.generate(random, &mut text);
                Value::String(text.into())
            }
            Self::Affixed { prefix, inner, suffix } => {
                let value = inner.generate(random, iteration);
                Value::String([prefix, value.as_str().unwrap_or_default(), suffix].concat().into())
            }
            Self::Bytes(length) => {
                Value::Bytes((0..random.count(length)).map(|_| random.next() as u8).collect())
            }
            Self::Array(length, item) => {
                let items = (0..random.count(length)).map(|_| item.generate(random, iteration));
                Value::Array(items.collect())
            }
            Self::Map(length, entry) => {
                let mut entries = indexmap::IndexMap::new();
                for _ in 0..random.count(length) {
                    let [key, value] = entry.each_ref().map(|g| g.generate(random, iteration));
                    entries.insert(key.as_str().unwrap_or_default().to_owned(), (key, value));
                }
                Value::Map(entries.into_values().collect())
            }
            Self::Struct(fields) => {
                Value::Struct(fields.iter().map(|f| f.generate(random, iteration)).collect())
            }
            Self::Union(branches) => random.pick(branches).generate(random, iteration),
        }
    }
}
