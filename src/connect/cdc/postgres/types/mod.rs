//! Maps PostgreSQL's types to Debezium's schemas, and their text output to values. No I/O.
//!
//! The snapshot and the stream both deliver text, so they share one conversion.

mod codec;
mod temporal;
mod text;

use std::{collections::BTreeMap, slice};

use indexmap::IndexSet;
use ottla_connect_api::{Schema, Type, logical, text_mark};

pub(super) use crate::values::from_hex;
pub(super) use codec::Codec;

use crate::values::{
    self, BinaryMode, DecimalMode, TimeMode, binary_schema, documented, named, required,
};

/// The deepest nesting of types that is resolved.
const MAX_NESTING: usize = 16;
/// Built-in types have lower OIDs.
pub(super) const FIRST_USER_OID: u32 = 16384;

/// The config keys that select a type's representation.
#[derive(Debug, Clone)]
pub(super) struct Modes {
    pub decimal: DecimalMode,
    pub binary: BinaryMode,
    pub time: TimeMode,
    pub is_hstore_map: bool,
    pub is_interval_string: bool,
    /// Whether a numeric interval may have its months as an average number of microseconds.
    pub averages_months: bool,
    /// Whether a `timetz` is converted to UTC, as in Debezium.
    pub drops_zones: bool,
    pub money_digits: i32,
    pub includes_unknown: bool,
    pub placeholder: Vec<u8>,
}

/// A row of `pg_type`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PgType {
    /// A base type, or a range of a built-in one, by name.
    Named(String),
    Enum(IndexSet<String>),
    Domain {
        base: u32,
        modifier: i32,
    },
    Array(u32),
    /// A range or a multirange of this subtype.
    Range(u32),
    /// With the type of each attribute.
    Composite(Vec<u32>),
    Other,
}

/// The types of one table, by OID.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct PgTypes {
    pub by_oid: BTreeMap<u32, PgType>,
    /// The fractional digits of the database's currency.
    pub money_scale: u8,
    /// Whether an array of an enum has had a null element.
    pub has_null_labels: bool,
    /// The labels that were added or renamed after their enum was created, by the enum's OID. Each
    /// has the ID of that transaction.
    pub altered_labels: BTreeMap<u32, Vec<(String, u32)>>,
}

impl PgTypes {
    /// Whether a value of this type may contain an enum's label.
    pub(super) fn may_have_labels(&self, oid: u32) -> bool {
        oid >= FIRST_USER_OID && self.by_oid.values().any(|it| matches!(it, PgType::Enum(_)))
    }

    /// The OID of an enum that lacks a label in a value of the type `oid`, and that label.
    pub(super) fn unknown_label(&self, oid: u32, text: &str) -> Option<(u32, String)> {
        self.unknown_label_nested(oid, text, MAX_NESTING)
    }

    fn unknown_label_nested(&self, oid: u32, text: &str, depth: usize) -> Option<(u32, String)> {
        let depth = depth.checked_sub(1)?;
        let (parts, types) = match self.by_oid.get(&oid)? {
            PgType::Enum(labels) => {
                return (!labels.contains(text)).then(|| (oid, text.to_owned()));
            }
            PgType::Domain { base, .. } => return self.unknown_label_nested(*base, text, depth),
            PgType::Array(element) => (text::parts(text, "{", "}")?, slice::from_ref(element)),
            PgType::Range(subtype) => {
                let ranges = text.strip_suffix('}').unwrap_or(text);
                (text::parts(ranges, "([", "])")?, slice::from_ref(subtype))
            }
            PgType::Composite(types) => {
                // A check of the catalog finds a type that has other attributes by now.
                (text::parts(text, "(", ")").filter(|it| it.len() == types.len())?, &types[..])
            }
            PgType::Named(_) | PgType::Other => return None,
        };
        let mut typed = parts.iter().zip(types.iter().cycle());
        typed.find_map(|(part, oid)| self.unknown_label_nested(*oid, part.as_deref()?, depth))
    }

    /// Makes a label unknown if it may have meant another one in the transaction `xid`: one that was
    /// renamed afterwards, before its name was used again. That takes two later changes of the enum.
    ///
    /// One later ID proves nothing, because a transaction can use a label that was added while it ran.
    pub(super) fn forget_labels_after(&mut self, xid: u32) {
        // The transaction itself may have renamed a label after it wrote the row.
        let is_later = |writer: u32| writer.wrapping_sub(xid).cast_signed() >= 0;
        for (oid, altered) in &self.altered_labels {
            let Some(PgType::Enum(labels)) = self.by_oid.get_mut(oid) else { continue };
            let may_be_reused = altered.iter().filter(|(_, writer)| is_later(*writer)).count() > 1;
            for (label, writer) in altered {
                if may_be_reused && is_later(*writer) {
                    labels.swap_remove(label);
                } else {
                    labels.insert(label.clone());
                }
            }
        }
    }

    /// Adds a result of [`Self::unknown_label`] to its enum.
    pub(super) fn add_label(&mut self, oid: u32, label: String) {
        if let Some(PgType::Enum(labels)) = self.by_oid.get_mut(&oid) {
            labels.insert(label);
        }
    }
}

/// A column's type, as far as it determines the type of the column's field in a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ColumnType {
    pub oid: u32,
    /// Above zero if the modifier selects a narrower field than the type has without one. A column
    /// can get a lower one without a rewrite.
    pub narrowness: u8,
}

impl ColumnType {
    pub(super) const fn new(oid: u32, modifier: i32) -> Self {
        const TIME: u32 = 1083;
        const TIMES: u32 = 1183;
        const TIMESTAMP: u32 = 1114;
        const TIMESTAMPS: u32 = 1115;
        const VARBIT: u32 = 1562;
        const VARBITS: u32 = 1563;
        const NUMERIC: u32 = 1700;
        const NUMERICS: u32 = 1231;
        /// Iceberg stores a decimal with more digits as text.
        const MAX_DECIMAL_DIGITS: i32 = 38;
        let narrowness = match (oid, modifier) {
            // Milliseconds instead of microseconds.
            (TIME | TIMES | TIMESTAMP | TIMESTAMPS, 0..=3) => 1,
            // A boolean instead of bytes.
            (VARBIT | VARBITS, 1) => 1,
            // A decimal instead of a struct with a scale for each value.
            (NUMERIC | NUMERICS, 4..) => 1 + ((modifier - 4) >> 16 <= MAX_DECIMAL_DIGITS) as u8,
            _ => 0,
        };
        Self { oid, narrowness }
    }
}

/// Returns a type's conversion and required schema, or `None` if its columns are left out.
pub(super) fn resolve(
    oid: u32,
    modifier: i32,
    types: &PgTypes,
    modes: &Modes,
) -> Option<(Codec, Schema)> {
    resolve_nested(oid, modifier, types, modes, MAX_NESTING)
}

fn resolve_nested(
    oid: u32,
    modifier: i32,
    types: &PgTypes,
    modes: &Modes,
    depth: usize,
) -> Option<(Codec, Schema)> {
    let depth = depth.checked_sub(1)?;
    let known = match types.by_oid.get(&oid) {
        Some(PgType::Named(name)) => scalar(name, modifier, types, modes),
        Some(PgType::Enum(labels)) => {
            let allowed = Vec::from_iter(labels.iter().map(String::as_str)).join(",");
            Some((Codec::Enum, named(Type::String, "data.Enum").with_parameter("allowed", allowed)))
        }
        Some(PgType::Domain { base, modifier }) => {
            resolve_nested(*base, *modifier, types, modes, depth)
        }
        Some(PgType::Array(element)) => {
            let (codec, schema) = resolve_nested(*element, modifier, types, modes, depth)?;
            // In Debezium, only an enum's elements are required.
            let is_optional = types.has_null_labels || codec != Codec::Enum;
            let kind = Type::Array(schema.with_optional(is_optional).into());
            Some((Codec::Array(codec.into()), Schema::new(kind)))
        }
        Some(PgType::Range(_) | PgType::Composite(_) | PgType::Other) => None,
        // The type was dropped after the change was made.
        None => Some((Codec::String, Schema::new(Type::String))),
    };
    let unknown = || (Codec::Unknown(modes.binary), binary_schema(modes.binary));
    known.or_else(|| modes.includes_unknown.then(unknown))
}

/// The schema of a field in a record's value, which marks the bytes of an unknown type as text.
pub(super) fn with_text_mark(codec: &Codec, schema: &Schema) -> Schema {
    match (codec, &schema.kind) {
        (Codec::Unknown(_), Type::Bytes) => text_mark::with_mark(schema),
        (Codec::Array(codec), Type::Array(element)) => {
            Schema { kind: Type::Array(with_text_mark(codec, element).into()), ..schema.clone() }
        }
        _ => schema.clone(),
    }
}

fn scalar(name: &str, modifier: i32, types: &PgTypes, modes: &Modes) -> Option<(Codec, Schema)> {
    let plain = |codec, kind| (codec, Schema::new(kind));
    let string = |codec, name| (codec, named(Type::String, name));
    let vector = |codec: Codec, kind, name| {
        (Codec::Vector(codec.into()), named(Type::Array(Schema::new(kind).into()), name))
    };
    let digits = usize::try_from(modifier).unwrap_or(6);
    Some(match name {
        "bool" => plain(Codec::Boolean, Type::Boolean),
        "int2" => plain(Codec::Int16, Type::Int16),
        "int4" => plain(Codec::Int32, Type::Int32),
        "int8" | "oid" => plain(Codec::Int64, Type::Int64),
        "float4" => plain(Codec::Float32, Type::Float32),
        "float8" => plain(Codec::Float64, Type::Float64),
        "text" | "varchar" | "bpchar" | "char" | "name" | "citext" | "isbn" | "inet" | "cidr"
        | "macaddr" | "macaddr8" | "int4range" | "int8range" | "numrange" | "tsrange"
        | "tstzrange" | "daterange" => plain(Codec::String, Type::String),
        // Differs from Debezium, which has structs for these.
        "box" | "circle" | "line" | "lseg" | "path" | "polygon" | "geometry" | "geography"
        | "sparsevec" => plain(Codec::String, Type::String),
        "json" | "jsonb" => string(Codec::Json, "data.Json"),
        "uuid" => string(Codec::Uuid, "data.Uuid"),
        "xml" => string(Codec::String, "data.Xml"),
        "ltree" => string(Codec::String, "data.Ltree"),
        "tsvector" => string(Codec::String, "data.Tsvector"),
        "bytea" => (Codec::Bytea(modes.binary), binary_schema(modes.binary)),
        "bit" if modifier == 1 => plain(Codec::Boolean, Type::Boolean),
        "varbit" if modifier == 1 => plain(Codec::VaryingBits(Some(1)), Type::Boolean),
        "bit" | "varbit" => {
            let length = if modifier < 0 { i32::MAX } else { modifier };
            let schema = named(Type::Bytes, "data.Bits");
            let varying = Codec::VaryingBits(usize::try_from(modifier).ok());
            let codec = if name == "bit" { Codec::Bits } else { varying };
            (codec, schema.with_parameter("length", length.to_string()))
        }
        "numeric" => numeric(modifier, modes.decimal),
        "money" => {
            let (codec, schema) = match modes.decimal {
                DecimalMode::Precise => {
                    (Codec::Decimal(modes.money_digits), logical::decimal(modes.money_digits))
                }
                mode => numeric(-1, mode),
            };
            (Codec::Money(types.money_scale, codec.into()), schema)
        }
        "date" => {
            let codec =
                if modes.time == TimeMode::IsoString { Codec::IsoDate } else { Codec::Date };
            (codec, values::date_schema(modes.time))
        }
        "time" => {
            let (unit, schema) = values::time(modes.time, digits);
            (Codec::Time(unit), schema)
        }
        "timestamp" => {
            let (unit, schema) = values::timestamp(modes.time, digits);
            (Codec::Timestamp(unit), schema)
        }
        "timetz" => string(Codec::ZonedTime { is_utc: modes.drops_zones }, "time.ZonedTime"),
        "timestamptz" => string(Codec::ZonedTimestamp(digits), "time.ZonedTimestamp"),
        "interval" if modes.is_interval_string => string(Codec::IntervalString, "time.Interval"),
        "interval" => (
            Codec::IntervalMicros { averages_months: modes.averages_months },
            named(Type::Int64, "time.MicroDuration"),
        ),
        "hstore" if modes.is_hstore_map => {
            let key = Schema::new(Type::String);
            let value = key.clone().with_optional(true).into();
            plain(Codec::HstoreMap, Type::Map { key: key.into(), value })
        }
        "hstore" => string(Codec::HstoreJson, "data.Json"),
        "point" => (Codec::Point, values::point_schema()),
        "vector" => vector(Codec::Float64, Type::Float64, "data.DoubleVector"),
        "halfvec" => vector(Codec::Float32, Type::Float32, "data.FloatVector"),
        _ => return None,
    })
}

fn numeric(modifier: i32, mode: DecimalMode) -> (Codec, Schema) {
    match mode {
        DecimalMode::Double => (Codec::DecimalDouble, Schema::new(Type::Float64)),
        DecimalMode::String => (Codec::DecimalString, Schema::new(Type::String)),
        DecimalMode::Precise if modifier < 4 => {
            let fields = vec![required("scale", Type::Int32), required("value", Type::Bytes)];
            let schema = documented(fields, "data.VariableScaleDecimal", "Variable scaled decimal");
            (Codec::VariableDecimal, schema)
        }
        DecimalMode::Precise => {
            // The modifier holds the precision in its upper half, and a signed 11-bit scale.
            let (precision, scale) = ((modifier - 4) >> 16, (modifier - 4) << 21 >> 21);
            let schema = logical::decimal(scale);
            let schema = schema.with_parameter(logical::PRECISION, precision.to_string());
            (Codec::Decimal(scale), schema)
        }
    }
}
