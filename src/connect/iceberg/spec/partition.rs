//! Partition specs and their transforms.

use std::fmt;

use ottla_connect_api::{Error, Result};
use ottla_core::base::calendar::civil_from_days;
use serde::{Deserialize, Serialize};

use super::{Literal, Schema, Type};

pub(super) const FIRST_FIELD_ID: i32 = 1000;
const HOUR_MICROS: i64 = 3_600_000_000;

/// One value for each field of a spec.
pub(crate) type PartitionValues = Vec<Option<Literal>>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub(crate) enum Transform {
    Identity,
    Bucket(u32),
    Truncate(u32),
    Year,
    Month,
    Day,
    Hour,
    Void,
    /// Nothing may be written with a spec that has one.
    Unknown(String),
}

impl Transform {
    /// `None` if the transform does not apply to `source`.
    pub(crate) fn result_type(&self, source: &Type) -> Option<Type> {
        use Type::{Binary, Boolean, Date, Decimal, Double, Float, Int, Long, Timestamp};
        match (self, source) {
            _ if !source.is_primitive() => None,
            (Self::Bucket(_), Boolean | Float | Double) => None,
            (Self::Identity | Self::Void, _)
            | (Self::Truncate(_), Int | Long | Decimal { .. } | Type::String | Binary) => {
                Some(source.clone())
            }
            (Self::Day, Date | Timestamp | Type::Timestamptz) => Some(Date),
            (Self::Bucket(_), _)
            | (Self::Year | Self::Month, Date)
            | (Self::Year | Self::Month | Self::Hour, Timestamp | Type::Timestamptz) => Some(Int),
            _ => None,
        }
    }

    pub(crate) fn apply(&self, value: &Literal) -> Result<Option<Literal>> {
        let result = match (self, value) {
            (Self::Void, _) => return Ok(None),
            (Self::Identity, _) => Some(value.clone()),
            (Self::Bucket(count), _) => {
                let hash = murmur3(&value.clone().widen(&Type::Long).to_bytes());
                (hash & u32::MAX >> 1).checked_rem(*count).map(|it| Literal::Int(it.cast_signed()))
            }
            (Self::Truncate(width), _) => truncate(value, *width),
            (Self::Hour, Literal::Long(micros)) => int(micros.div_euclid(HOUR_MICROS)),
            (_, Literal::Long(micros)) => self.of_day(micros.div_euclid(24 * HOUR_MICROS)),
            (_, Literal::Int(day)) => self.of_day((*day).into()),
            _ => None,
        };
        let error = || Error::data(format!("the value is out of range for the transform {self}"));
        result.map(Some).ok_or_else(error)
    }

    fn of_day(&self, day: i64) -> Option<Literal> {
        let months = || {
            let (year, month, _) = civil_from_days(day);
            (year - 1970) * 12 + month - 1
        };
        match self {
            Self::Day => int(day),
            Self::Month => int(months()),
            Self::Year => int(months().div_euclid(12)),
            _ => None,
        }
    }
}

fn int(number: i64) -> Option<Literal> {
    number.try_into().ok().map(Literal::Int)
}

fn truncate(value: &Literal, width: u32) -> Option<Literal> {
    let floor = |number: i128| number.checked_sub(number.checked_rem_euclid(width.into())?);
    match value {
        Literal::Int(number) => floor((*number).into())?.try_into().ok().map(Literal::Int),
        Literal::Long(number) => floor((*number).into())?.try_into().ok().map(Literal::Long),
        Literal::Decimal(number) => floor(*number).map(Literal::Decimal),
        sequence => Some(sequence.prefix(width as usize)),
    }
}

/// The 32-bit Murmur3 hash for x86, with the seed 0.
fn murmur3(bytes: &[u8]) -> u32 {
    let scramble = |word: &[u8]| {
        let word = word.iter().rev().fold(0, |word, byte| word << 8 | u32::from(*byte));
        word.wrapping_mul(0xcc9e_2d51).rotate_left(15).wrapping_mul(0x1b87_3593)
    };
    let (words, tail) = bytes.as_chunks::<4>();
    let mut hash = words.iter().fold(0, |hash: u32, word| {
        (hash ^ scramble(word)).rotate_left(13).wrapping_mul(5).wrapping_add(0xe654_6b64)
    });
    hash ^= scramble(tail) ^ bytes.len() as u32;
    hash = (hash ^ hash >> 16).wrapping_mul(0x85eb_ca6b);
    hash = (hash ^ hash >> 13).wrapping_mul(0xc2b2_ae35);
    hash ^ hash >> 16
}

impl fmt::Display for Transform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bucket(count) => write!(f, "bucket[{count}]"),
            Self::Truncate(width) => write!(f, "truncate[{width}]"),
            Self::Unknown(name) => f.write_str(name),
            simple => f.write_str(&format!("{simple:?}").to_ascii_lowercase()),
        }
    }
}

impl From<Transform> for String {
    fn from(transform: Transform) -> Self {
        transform.to_string()
    }
}

impl From<String> for Transform {
    fn from(text: String) -> Self {
        let lower = text.to_ascii_lowercase();
        let parameter = |name: &str| {
            let number = lower.strip_prefix(name)?.strip_prefix('[')?.strip_suffix(']')?;
            number.trim().parse::<i32>().ok().filter(|it| *it > 0).map(i32::cast_unsigned)
        };
        let simple = [Self::Identity, Self::Year, Self::Month, Self::Day, Self::Hour, Self::Void];
        (simple.into_iter().find(|transform| transform.to_string() == lower))
            .or_else(|| parameter("bucket").map(Self::Bucket))
            .or_else(|| parameter("truncate").map(Self::Truncate))
            .unwrap_or(Self::Unknown(text))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct PartitionField {
    pub(crate) source_id: i32,
    pub(crate) field_id: i32,
    pub(crate) name: String,
    pub(crate) transform: Transform,
}

impl PartitionField {
    pub(crate) fn is_identity(&self) -> bool {
        self.transform == Transform::Identity
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartitionSpec {
    #[serde(rename = "spec-id")]
    pub(crate) id: i32,
    pub(crate) fields: Vec<PartitionField>,
}

impl PartitionSpec {
    /// Parses terms such as `region`, `day(time)` and `bucket(id, 16)`.
    pub(crate) fn parse(terms: &[impl AsRef<str>], schema: &Schema) -> Result<Self> {
        let mut spec = Self::default();
        for (term, field_id) in terms.iter().map(|term| term.as_ref().trim()).zip(FIRST_FIELD_ID..)
        {
            let invalid = |why: &str| Error::fatal(format!("cannot partition by '{term}': {why}"));
            let (transform, column, suffix) = parse_term(term).ok_or_else(|| {
                invalid(
                    "give a column, year(column), month(column), day(column), hour(column), \
                     bucket(column, count) or truncate(column, width)",
                )
            })?;
            let source = (schema.find(column))
                .ok_or_else(|| invalid("the table has no such column outside lists and maps"))?;
            if transform.result_type(&source.kind).is_none() {
                return Err(invalid(&format!("{transform} does not apply to {}", source.kind)));
            }
            let name = format!("{column}{suffix}");
            let is_column = !suffix.is_empty() && schema.find(&name).is_some();
            if is_column || spec.fields.iter().any(|field| field.name == name) {
                return Err(invalid(&format!("a column or partition field is named '{name}'")));
            }
            spec.fields.push(PartitionField { source_id: source.id, field_id, name, transform });
        }
        Ok(spec)
    }
}

/// The transform, the column, and what the partition field's name adds to the column's.
fn parse_term(term: &str) -> Option<(Transform, &str, String)> {
    let Some((name, arguments)) = term.strip_suffix(')').and_then(|call| call.split_once('('))
    else {
        return Some((Transform::Identity, term, String::new()));
    };
    let (transform, column) = match arguments.rsplit_once(',') {
        Some((column, number)) => (Transform::from(format!("{name}[{number}]")), column),
        None => (Transform::from(name.strip_suffix('s').unwrap_or(name).to_owned()), arguments),
    };
    let suffix = match transform {
        Transform::Identity | Transform::Void | Transform::Unknown(_) => return None,
        Transform::Bucket(_) => "_bucket".into(),
        Transform::Truncate(_) => "_trunc".into(),
        _ => format!("_{transform}"),
    };
    Some((transform, column.trim(), suffix))
}
