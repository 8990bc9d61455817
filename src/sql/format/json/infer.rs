//! Infers columns from sampled JSON records.

use std::fmt;

use indexmap::IndexMap;
use serde::{
    Deserializer,
    de::{DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor},
};

use super::read::Name;
use crate::model::{Column, SqlType, limits};

/// A value that is nested deeper is a `STRING` with its JSON text.
const DEPTH_MAX: usize = 16;
/// So is an inner object with more distinct names, which are probably data.
const FIELDS_MAX: usize = 200;

/// The columns of sampled JSON objects, under their exact names, for ad-hoc queries. `None` if
/// most samples are not objects. A field with conflicting types is a `STRING`.
pub fn infer(samples: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Option<Vec<Column>> {
    let (mut shape, mut objects, mut others) = (Shape::Unknown, 0_usize, 0);
    for sample in samples {
        let sample = super::payload(sample.as_ref());
        let is_object = |text: &&str| {
            text.trim_start().starts_with('{') && serde_json::from_str::<IgnoredAny>(text).is_ok()
        };
        let Some(text) = str::from_utf8(sample).ok().filter(is_object) else {
            others += 1;
            continue;
        };
        objects += 1;
        // Only a number that is out of range fails here. The fields before it still count.
        let mut input = serde_json::Deserializer::from_str(text);
        let _ = Merge { shape: &mut shape, depth: 0 }.deserialize(&mut input);
    }
    match shape.into_type() {
        SqlType::Struct(columns) if objects >= others => Some(columns),
        _ => None,
    }
}

enum Shape {
    /// Only nulls so far.
    Unknown,
    Scalar(SqlType),
    Array(Box<Self>),
    Object(IndexMap<String, Self>),
}

impl Shape {
    fn add(&mut self, sql_type: SqlType) {
        use SqlType::{Bigint, Double};
        *self = Self::Scalar(match (&*self, sql_type) {
            (Self::Unknown, new) => new,
            (Self::Scalar(old), new) if *old == new => new,
            (Self::Scalar(Bigint | Double), Bigint | Double) => Double,
            _ => SqlType::String,
        });
    }

    fn into_type(self) -> SqlType {
        match self {
            Self::Scalar(sql_type) => sql_type,
            Self::Array(element) => SqlType::Array(element.into_type().into()),
            Self::Object(fields) if !fields.is_empty() => SqlType::Struct(
                fields.into_iter().map(|(name, it)| Column::new(name, it.into_type())).collect(),
            ),
            Self::Unknown | Self::Object(_) => SqlType::String,
        }
    }
}

/// Widens a shape so that it covers one more value.
struct Merge<'a> {
    shape: &'a mut Shape,
    depth: usize,
}

impl Merge<'_> {
    fn add<E>(self, sql_type: SqlType) -> Result<(), E> {
        self.shape.add(sql_type);
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for Merge<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<(), D::Error> {
        if self.depth > DEPTH_MAX {
            input.deserialize_ignored_any(IgnoredAny)?;
            return self.add(SqlType::String);
        }
        input.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Merge<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E>(self, _: bool) -> Result<(), E> {
        self.add(SqlType::Boolean)
    }

    fn visit_i64<E>(self, _: i64) -> Result<(), E> {
        self.add(SqlType::Bigint)
    }

    fn visit_u64<E>(self, number: u64) -> Result<(), E> {
        self.add(if i64::try_from(number).is_ok() { SqlType::Bigint } else { SqlType::Double })
    }

    fn visit_f64<E>(self, _: f64) -> Result<(), E> {
        self.add(SqlType::Double)
    }

    fn visit_str<E>(self, _: &str) -> Result<(), E> {
        self.add(SqlType::String)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut input: A) -> Result<(), A::Error> {
        if matches!(self.shape, Shape::Unknown) {
            *self.shape = Shape::Array(Shape::Unknown.into());
        }
        let Shape::Array(shape) = self.shape else {
            IgnoredAny.visit_seq(input)?;
            return self.add(SqlType::String);
        };
        while input.next_element_seed(Merge { shape, depth: self.depth + 1 })?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut input: A) -> Result<(), A::Error> {
        if matches!(self.shape, Shape::Unknown) {
            *self.shape = Shape::Object(IndexMap::new());
        }
        let Shape::Object(fields) = self.shape else {
            IgnoredAny.visit_map(input)?;
            return self.add(SqlType::String);
        };
        let limit = if self.depth == 0 { limits::COLUMNS } else { FIELDS_MAX };
        let mut is_full = false;
        while let Some(name) = input.next_key_seed(Name(str::to_owned))? {
            if fields.len() < limit || fields.contains_key(&name) {
                let shape = fields.entry(name).or_insert(Shape::Unknown);
                input.next_value_seed(Merge { shape, depth: self.depth + 1 })?;
            } else {
                is_full = true;
                input.next_value::<IgnoredAny>()?;
            }
        }
        if is_full && self.depth > 0 { self.add(SqlType::String) } else { Ok(()) }
    }
}
