//! Finds the columns that a migration of the source has outgrown. No I/O.
//!
//! Invariant: a wider type holds every value of the narrower one, so replaying older records
//! changes nothing back.

use bigdecimal::BigDecimal;
use ottla_connect_api::{Schema, Type, logical};

use super::{
    change::{Cell, Change},
    mysql::values::MAX_SCALE,
    options::{Operation, Options},
    table::{Column, Generation, Table},
    values::{self, Logical, Unit},
};
use crate::session::Dialect;

/// A type of the sink's own columns, as far as its width matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Boolean,
    /// With its size in bytes.
    Integer(i32),
    Float(i32),
    /// With its scale.
    Decimal(i32),
    Bits(i32),
    Date,
    /// PostgreSQL's, which ends after one day.
    Time,
    /// With the digits of a second.
    Timestamp(i32),
    Uuid,
    Text,
    Other,
}

impl Kind {
    pub(super) fn of_postgres(type_name: &str) -> Option<Self> {
        Some(match type_name.trim_start_matches('_') {
            "bool" => Self::Boolean,
            "int2" => Self::Integer(2),
            "int4" => Self::Integer(4),
            "int8" => Self::Integer(8),
            "float4" => Self::Float(4),
            "float8" => Self::Float(8),
            "numeric" => Self::Decimal(i32::MAX),
            "date" => Self::Date,
            "time" => Self::Time,
            "uuid" => Self::Uuid,
            "text" | "bytea" | "timestamp" | "timestamptz" | "timetz" | "interval" | "json"
            | "jsonb" | "xml" | "tsvector" | "varbit" | "point" => Self::Other,
            _ => return None,
        })
    }

    pub(super) fn of_mysql(column: &Column, is_exact_string: bool) -> Option<Self> {
        Some(match (column.type_name.as_str(), column.modifier) {
            _ if column.type_sql.contains("unsigned") => return None,
            ("tinyint", _) => Self::Integer(1),
            ("smallint", _) => Self::Integer(2),
            ("int", _) => Self::Integer(4),
            ("bigint", _) => Self::Integer(8),
            ("float", -1) => Self::Float(4),
            ("double", -1) => Self::Float(8),
            ("decimal", scale) if column.type_sql.starts_with("decimal(65,") => {
                Self::Decimal(scale)
            }
            ("bit", length) => Self::Bits(length),
            ("date", _) => Self::Date,
            ("datetime", digits @ (3 | 6)) => Self::Timestamp(digits),
            ("varchar", _) if is_exact_string => Self::Other,
            ("time", 6)
            | ("year" | "json" | "longtext" | "longblob" | "varbinary" | "point" | "geometry", _) => {
                Self::Other
            }
            _ => return None,
        })
    }

    fn of_field(schema: &Schema) -> Self {
        match (values::logical(schema), &schema.kind) {
            (logical, _) if logical.has_nanos() => Self::Other,
            (Logical::None, Type::Int8) => Self::Integer(1),
            (Logical::None, Type::Int16) => Self::Integer(2),
            (Logical::None, Type::Int32) if schema.name.is_none() => Self::Integer(4),
            (Logical::None, Type::Int64) => Self::Integer(8),
            (Logical::None, Type::Float32) => Self::Float(4),
            (Logical::None, Type::Float64) => Self::Float(8),
            (Logical::None, Type::String) => Self::Text,
            (Logical::Decimal, _) => Self::Decimal(logical::scale(schema).unwrap_or(0)),
            (Logical::VariableDecimal, _) => Self::Decimal(i32::MAX),
            (Logical::Bits, _) => match schema.parameters.get("length").map(|it| it.parse()) {
                Some(Ok(length @ ..=64)) => Self::Bits(length),
                _ => Self::Other,
            },
            (Logical::Time(_), _) => Self::Time,
            (Logical::Timestamp | Logical::LocalTimestamp(Unit::Millis), _) => Self::Timestamp(3),
            (Logical::LocalTimestamp(_) | Logical::IsoDate("timestamp" | "timestamptz"), _) => {
                Self::Timestamp(6)
            }
            _ => Self::Other,
        }
    }

    /// Whether a column of this kind returns `text` as it is. A source may describe any of these
    /// types as a string.
    fn keeps(self, text: &str) -> bool {
        match self {
            Self::Boolean => ["true", "false"].contains(&text),
            Self::Integer(_) => text.parse::<i64>().is_ok_and(|number| number.to_string() == text),
            Self::Decimal(_) => {
                let is_plain =
                    || text.parse::<BigDecimal>().is_ok_and(|it| it.to_plain_string() == text);
                ["NAN", "POSITIVE_INFINITY", "NEGATIVE_INFINITY"].contains(&text)
                    || !text.contains(['e', 'E']) && is_plain()
            }
            Self::Uuid => text.len() == 36 && uuid::Uuid::try_parse(text).is_ok(),
            _ => true,
        }
    }
}

/// What a column needs to take a change.
pub(super) enum Need {
    /// The type of a new column for the cell at this index.
    TypeOf(usize),
    Null,
}

/// Whether the sink could have created `table`. A user may have added generated columns.
pub(super) fn has_own_types(table: &Table) -> bool {
    let is_own = |column: &Column| match column.generation {
        Generation::None => column.kind.is_some(),
        Generation::Expression => true,
        Generation::Sequence | Generation::Identity => false,
    };
    !table.dependencies.runs_code && table.columns.values().all(is_own)
}

/// Whether the type of `wide` has every value of `narrow`, and the database converts them exactly.
pub(super) fn holds(wide: &Column, narrow: &Column) -> bool {
    use Kind::{Bits, Decimal, Integer, Timestamp};
    let is_array = |column: &Column| column.type_name.starts_with('_');
    match (wide.kind, narrow.kind) {
        _ if wide.type_sql == narrow.type_sql => true,
        _ if is_array(wide) != is_array(narrow) => false,
        (Some(Integer(own)), Some(Integer(other)))
        | (Some(Decimal(own)), Some(Decimal(other)))
        | (Some(Bits(own)), Some(Bits(other)))
        | (Some(Timestamp(own)), Some(Timestamp(other))) => own >= other,
        (Some(Decimal(_)), Some(Integer(_))) => true,
        _ => false,
    }
}

/// The columns of `table` that cannot take `change`, by their index.
pub(super) fn needs(table: &Table, change: &Change<'_>, options: &Options) -> Vec<(usize, Need)> {
    let (mut needs, mut given_required) = (Vec::new(), 0);
    for (at, cell) in change.cells.iter().enumerate() {
        let Some(index) = table.position(cell.name, options) else { continue };
        let column = &table.columns[index];
        given_required += usize::from(column.is_required);
        if column.generation == Generation::Expression || cell.is_unchanged {
            continue;
        }
        if is_too_narrow(column, cell, change.is_captured, options) {
            needs.push((index, Need::TypeOf(at)));
        } else if column.is_not_null && cell.value.is_null() && cell.exact.is_none() {
            needs.push((index, Need::Null));
        }
    }
    let required = || table.columns.values().enumerate().filter(|(_, column)| column.is_required);
    let inserts = matches!(change.operation, Operation::Insert | Operation::Upsert);
    if inserts && required().count() > given_required {
        let is_given =
            |index| change.cells.iter().any(|it| table.position(it.name, options) == Some(index));
        let absent =
            required().filter(|(index, it)| it.generation == Generation::None && !is_given(*index));
        needs.extend(absent.map(|(index, _)| (index, Need::Null)));
    }
    needs
}

/// Only a change event's schema is that of a source column, so only it can change a type's family.
fn is_too_narrow(column: &Column, cell: &Cell<'_>, is_captured: bool, options: &Options) -> bool {
    use Kind::{Bits, Date, Decimal, Float, Integer, Text, Time, Timestamp};
    let Some(kind) = column.kind.filter(|kind| *kind != Kind::Other) else { return false };
    let is_array = options.dialect() == Dialect::Postgres && column.type_name.starts_with('_');
    let field = match &cell.schema.kind {
        Type::Array(element) if is_array => Kind::of_field(element),
        _ if is_array => return false,
        _ => Kind::of_field(cell.schema),
    };
    match (kind, field) {
        // Debezium describes MySQL's TINYINT with 16 bits too.
        (Integer(1), Integer(2)) => cell.value.as_i64().is_some_and(|it| i8::try_from(it).is_err()),
        (Integer(own), Integer(new))
        | (Float(own), Float(new))
        | (Bits(own), Bits(new))
        | (Timestamp(own), Timestamp(new)) => own < new,
        (Decimal(own), Decimal(new)) => own < new.min(MAX_SCALE),
        (Integer(_), Decimal(_)) => true,
        (Time, Time) => cell.is_outside_day(),
        _ if !is_captured => false,
        (Integer(own), Float(new)) => own < new,
        (Date, Timestamp(_)) => true,
        (_, Text) => cell.value.as_str().is_some_and(|text| !kind.keeps(text)),
        _ => false,
    }
}
