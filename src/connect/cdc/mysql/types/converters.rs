//! Debezium's built-in converters, which replace the representation of the columns they select.

use std::collections::BTreeMap;

use ottla_connect_api::{Config, Error, Problem, Result, Schema, Type, Value, with_prefix};

use super::{
    codec::{Form, Integer},
    column::Column,
    temporal::{Civil, Moment},
};
use crate::{
    mysql::binlog::Storage,
    names::Patterns,
    values::{self, TimeMode, Unit, named},
};

/// The converters' keys. Each starts with a name from `converters`.
pub(super) const KEYS: &[&str] = &[
    "*.type",
    "*.selector",
    "*.length.checker",
    "*.selector.boolean",
    "*.selector.real",
    "*.selector.string",
    "*.treat.real.as.double",
    "*.target.types",
    "*.fallback",
    "*.fallback.date",
    "*.fallback.datetime",
    "*.fallback.timestamp",
];
/// Prefixes whose keys can end like a converter's, such as `topic.creation.default.compression.type`.
const OTHER_OWNERS: [&str; 7] = [
    "transforms",
    "predicates",
    "key.converter",
    "value.converter",
    "header.converter",
    "topic.creation",
    "producer.override",
];
const DATE_TYPES: [&str; 3] = ["date", "datetime", "timestamp"];

/// Warns of each key that looks like a converter's, but that no converter reads.
pub(crate) fn unused_keys(config: &Config, is_defined: impl Fn(&str) -> bool) -> Vec<Problem> {
    let names = config.list("converters");
    let is_used = |key: &str| {
        let owners = names.iter().chain(&OTHER_OWNERS);
        owners.filter_map(|name| key.strip_prefix(*name)).any(|rest| rest.starts_with('.'))
    };
    let keys =
        config.raw().keys().filter(|key| KEYS.iter().any(|pattern| key.ends_with(&pattern[1..])));
    let warn = |key: &String| {
        Problem::new(key, format!("{key} belongs to no name in converters, and is ignored"))
    };
    keys.filter(|key| !is_defined(key) && !is_used(key)).map(warn).collect()
}

#[derive(Debug, Clone)]
pub(super) enum Converter {
    TinyIntOneToBoolean {
        selector: Patterns,
        checks_length: bool,
    },
    JdbcSinkDataTypes {
        booleans: Patterns,
        reals: Patterns,
        strings: Patterns,
        is_real_double: bool,
    },
    /// The fallbacks are by type or by column, and `None` stands for null.
    ZeroDateFallback {
        selector: Patterns,
        types: Vec<String>,
        fallbacks: BTreeMap<String, Option<i64>>,
    },
}

/// A converter's choice for one column.
pub(super) struct Conversion {
    pub form: Form,
    pub schema: Schema,
    /// What stands for NULL and for the column's default.
    pub fallback: Option<Value>,
}

/// Reads a date, a date and a time, or a time with an offset, as microseconds since the epoch.
fn parse_fallback(text: &str) -> Option<i64> {
    let zoned = text.parse::<jiff::Timestamp>().ok().map(jiff::Timestamp::as_microsecond);
    zoned.or_else(|| Civil::from_text(text.as_bytes()).filter(|civil| !civil.is_zero())?.epoch_us())
}

impl Converter {
    pub(super) fn new(config: &Config, name: &str) -> Result<Self> {
        let keys = with_prefix(config.raw(), &format!("{name}."));
        let text =
            |key: &str| keys.get(key).map(|value| value.trim()).filter(|value| !value.is_empty());
        let invalid =
            |key: &str, reason: &str| Error::fatal(format!("{name}.{key} is invalid: {reason}"));
        let patterns = |key, default| {
            Patterns::parse(text(key).unwrap_or(default)).map_err(|reason| invalid(key, &reason))
        };
        let flag = |key| {
            text(key).map_or(Ok(true), |it| {
                it.to_ascii_lowercase().parse().map_err(|_| invalid(key, "use true or false"))
            })
        };
        let class = text("type").and_then(|class| {
            let rest = class.strip_prefix("io.debezium.connector.")?;
            rest.strip_prefix("binlog.converters.").or(rest.strip_prefix("mysql.converters."))
        });
        Ok(match class {
            Some("TinyIntOneToBooleanConverter") => Self::TinyIntOneToBoolean {
                selector: patterns("selector", ".*")?,
                checks_length: flag("length.checker")?,
            },
            Some("JdbcSinkDataTypesConverter") => Self::JdbcSinkDataTypes {
                booleans: patterns("selector.boolean", "")?,
                reals: patterns("selector.real", "")?,
                strings: patterns("selector.string", "")?,
                is_real_double: flag("treat.real.as.double")?,
            },
            Some("ZeroDateFallbackConverter") => {
                let types = text("target.types").unwrap_or("date,datetime,timestamp").split(',');
                let types: Vec<_> = types.map(|it| it.trim().to_ascii_lowercase()).collect();
                if !types.iter().all(|it| DATE_TYPES.contains(&it.as_str())) {
                    return Err(invalid("target.types", "list DATE, DATETIME or TIMESTAMP"));
                }
                let mut fallbacks = BTreeMap::new();
                for key in keys.keys() {
                    let column =
                        key.strip_prefix("column.").and_then(|rest| rest.strip_suffix(".fallback"));
                    let Some(target) = column.or(key.strip_prefix("fallback.")) else { continue };
                    let reason =
                        "use NULL, 2000-01-31, 2000-01-31 12:00:00 or 2000-01-31T12:00:00Z";
                    let parse = |text| parse_fallback(text).ok_or_else(|| invalid(key, reason));
                    let value = text(key).filter(|it| !it.eq_ignore_ascii_case("null"));
                    fallbacks.insert(target.to_owned(), value.map(parse).transpose()?);
                }
                Self::ZeroDateFallback { selector: patterns("selector", ".*")?, types, fallbacks }
            }
            _ => {
                return Err(invalid(
                    "type",
                    "use TinyIntOneToBooleanConverter, JdbcSinkDataTypesConverter or \
                     ZeroDateFallbackConverter of io.debezium.connector.binlog.converters, or a transform",
                ));
            }
        })
    }

    /// `id` is `database.table.column`, and `usual` the column's form without a converter.
    pub(super) fn convert(
        &self,
        id: &str,
        column: &Column,
        usual: &Form,
    ) -> Result<Option<Conversion>> {
        let selects = |patterns: &Patterns| patterns.position(id).is_some();
        let plain = |form, kind| Conversion { form, schema: Schema::new(kind), fallback: None };
        let integer = |output| Form::Integer { is_signed: !column.declared.is_unsigned, output };
        Ok(match self {
            Self::TinyIntOneToBoolean { selector, checks_length } => {
                let is_tiny =
                    column.storage == Some(Storage::Integer(1)) && !column.declared.is_zerofill;
                (is_tiny && (!checks_length || column.length() == Some(1)) && selects(selector))
                    .then(|| plain(integer(Integer::Boolean), Type::Boolean))
            }
            Self::JdbcSinkDataTypes { booleans, reals, strings, is_real_double } => {
                let (key, conversion) = if selects(booleans) {
                    let is_integer = matches!(usual, Form::Integer { .. });
                    ("boolean", is_integer.then(|| plain(integer(Integer::Flag), Type::Int16)))
                } else if selects(reals) {
                    let float = || plain(Form::Float32, Type::Float32);
                    let real =
                        if *is_real_double { plain(Form::Float64, Type::Float64) } else { float() };
                    (
                        "real",
                        matches!(column.storage, Some(Storage::Float | Storage::Double))
                            .then_some(real),
                    )
                } else if selects(strings) {
                    let mut string = plain(usual.clone(), Type::String);
                    string.schema = string.schema.with_parameter(
                        "__debezium.source.column.character_set",
                        &*column.charset.name,
                    );
                    ("string", column.is_text().then_some(string))
                } else {
                    return Ok(None);
                };
                Some(conversion.ok_or_else(|| {
                    let kind = column.declared.type_name();
                    Error::fatal(format!(
                        "a converter's selector.{key} matches {id}, whose type is {kind}; narrow it"
                    ))
                })?)
            }
            Self::ZeroDateFallback { selector, types, fallbacks } => {
                let kind = &column.declared.name;
                let fallback = fallbacks.get(id).or(fallbacks.get(kind)).copied().flatten();
                (types.contains(kind) && selects(selector)).then(|| with_fallback(column, fallback))
            }
        })
    }
}

/// This converter ignores `time.precision.mode` and `enable.time.adjuster`.
fn with_fallback(column: &Column, fallback_us: Option<i64>) -> Conversion {
    let (moment, schema) = match column.declared.name.as_str() {
        "date" => (Moment::Days, named(Type::Int32, "time.Date")),
        "timestamp" => (Moment::Instant(Unit::Iso), named(Type::String, "time.ZonedTimestamp")),
        _ => {
            let (unit, schema) =
                values::timestamp(TimeMode::Adaptive, column.length().unwrap_or(0) as usize);
            (Moment::Instant(unit), schema)
        }
    };
    let zero = fallback_us.and_then(|us| moment.value(us).ok());
    let (schema, zero) = (schema.with_optional(zero.is_none()), zero.unwrap_or_default());
    Conversion {
        form: Form::Moment { moment, zero: Some(zero.clone()), adjusts: false },
        schema,
        fallback: Some(zero),
    }
}
