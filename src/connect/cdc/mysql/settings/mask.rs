//! The keys `column.mask.*` and `column.truncate.*`, which replace or shorten values. No I/O.

use std::sync::Arc;

use ottla_connect_api::{Config, Problem, Schema, Type, Value};
use ring::digest::{self, Algorithm};

use crate::{names::Patterns, values::to_hex};

const MAX_MASK_CHARS: usize = 65_535;

#[derive(Clone)]
pub(in crate::mysql) enum Mask {
    Truncate(usize),
    Replace(Arc<str>),
    /// Version 1 hashes Java's serialized form. The hash is cut to the column's `length`.
    Hash {
        algorithm: &'static Algorithm,
        salt: Arc<str>,
        is_serialized: bool,
        length: usize,
    },
}

impl Mask {
    fn parse(key: &str) -> Option<Self> {
        let count = |start| key.strip_prefix(start)?.strip_suffix(".chars")?.parse::<usize>().ok();
        if let Some(count) = count("column.mask.with.") {
            return (count <= MAX_MASK_CHARS).then(|| Self::Replace("*".repeat(count).into()));
        }
        let Some(hash) = key.strip_prefix("column.mask.hash.") else {
            return count("column.truncate.to.").map(Self::Truncate);
        };
        let (name, salt) = hash.strip_prefix("v2.").unwrap_or(hash).split_once(".with.salt.")?;
        let algorithm = match &*name.to_ascii_uppercase().replace('-', "") {
            "SHA1" => &digest::SHA1_FOR_LEGACY_USE_ONLY,
            "SHA256" => &digest::SHA256,
            "SHA384" => &digest::SHA384,
            "SHA512" => &digest::SHA512,
            _ => return None,
        };
        let is_serialized = !hash.starts_with("v2.");
        Some(Self::Hash { algorithm, salt: salt.into(), is_serialized, length: usize::MAX })
    }

    pub(in crate::mysql) fn apply(&self, value: Value) -> Value {
        match (self, value) {
            (Self::Replace(mask), _) => Value::String(mask.clone()),
            (Self::Truncate(count), Value::Bytes(bytes)) => {
                Value::Bytes(bytes.slice(..bytes.len().min(*count)))
            }
            (Self::Truncate(count), Value::String(text)) => {
                let mut units = 0;
                let fits = |c: &char| {
                    units += c.len_utf16();
                    units <= *count
                };
                Value::String(text.chars().take_while(fits).collect::<String>().into())
            }
            (Self::Hash { algorithm, salt, is_serialized, length }, Value::String(text)) => {
                let bytes = if *is_serialized { serialized(&text) } else { text.as_bytes().into() };
                let hash = digest::digest(algorithm, &[salt.as_bytes(), &bytes].concat());
                let hash = to_hex(hash.as_ref());
                hash[..hash.len().min(*length)].into()
            }
            (_, value) => value,
        }
    }
}

/// A string as Java's `ObjectOutputStream` writes it.
fn serialized(text: &str) -> Vec<u8> {
    let mut body = Vec::new();
    for unit in text.encode_utf16() {
        let tail = |shift: u16| 0x80 | (unit >> shift & 0x3f) as u8;
        match unit {
            1..0x80 => body.push(unit as u8),
            0..0x800 => body.extend([0xc0 | (unit >> 6) as u8, tail(0)]),
            _ => body.extend([0xe0 | (unit >> 12) as u8, tail(6), tail(0)]),
        }
    }
    let length = (body.len() as u64).to_be_bytes();
    let (tag, length) =
        if body.len() <= 0xffff { (0x74, &length[6..]) } else { (0x7c, &length[..]) };
    [&[0xac, 0xed, 0, 5, tag][..], length, &body].concat()
}

/// The rules, of which the first that matches a column applies.
pub(in crate::mysql) struct Masks(pub Vec<(Patterns, Mask)>);

impl Masks {
    pub(super) fn new(config: &Config) -> Result<Self, Problem> {
        let mut rules = Vec::new();
        for start in ["column.truncate.", "column.mask."] {
            for (key, list) in config.raw().iter().rev().filter(|(key, _)| key.starts_with(start)) {
                let message = "use column.truncate.to.N.chars, column.mask.with.N.chars with N up \
                               to 65535, or column.mask.hash[.v2].ALGORITHM.with.salt.SALT with \
                               SHA-1, SHA-256, SHA-384 or SHA-512";
                let mask = Mask::parse(key).ok_or_else(|| Problem::new(key, message))?;
                rules.push((Patterns::parse(list).map_err(|it| Problem::new(key, it))?, mask));
            }
        }
        Ok(Self(rules))
    }

    /// How many characters the first matching mask leaves of `database.table.column`.
    pub(super) fn exposure(&self, column: &str) -> Option<usize> {
        self.find(column).map(|mask| if let Mask::Truncate(count) = mask { *count } else { 0 })
    }

    fn find(&self, column: &str) -> Option<&Mask> {
        self.0.iter().find(|(it, _)| it.position(column).is_some()).map(|(_, mask)| mask)
    }

    /// Finds the mask of `database.table.column`, and notes it in the column's schema. Fails if the
    /// mask cannot change the column's values.
    pub(in crate::mysql) fn resolve(
        &self,
        column: &str,
        length: Option<usize>,
        schema: &mut Schema,
    ) -> Result<Option<Mask>, String> {
        let Some(mut mask) = self.find(column).cloned() else { return Ok(None) };
        let (name, value) = match &mut mask {
            // A decimal's bytes cannot be cut.
            Mask::Truncate(_)
                if schema.kind != Type::String
                    && (schema.kind != Type::Bytes || schema.name.is_some()) =>
            {
                return Err(format!(
                    "cannot truncate {column}, which is neither text nor binary; exclude the column"
                ));
            }
            Mask::Truncate(count) if length.is_some_and(|it| it <= *count) => {
                return Err(format!(
                    "truncating {column} hides nothing, because its values have at most {count} \
                     characters; lower the limit, or remove the column from that key"
                ));
            }
            Mask::Truncate(count) => ("truncateLength", count.to_string()),
            _ if schema.kind != Type::String => {
                return Err(format!("cannot mask {column}, which is not text; exclude the column"));
            }
            Mask::Hash { length: limit, .. } => {
                *limit = length.filter(|it| *it > 0).unwrap_or(usize::MAX);
                ("masked", "true".to_owned())
            }
            Mask::Replace(_) => ("masked", "true".to_owned()),
        };
        schema.parameters.insert(name.to_owned(), value);
        Ok(Some(mask))
    }
}
