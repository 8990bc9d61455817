//! The config keys that choose a column's representation.

use ottla_connect_api::{ChangedDefault, Config, ConfigDef, Error, Key, KeyType, Result};

use super::{
    codec::Integer,
    converters::{self, Converter},
};
use crate::{
    names::Patterns,
    settings::{AllowedLosses, is_chosen},
    values::{BinaryMode, DecimalMode, TimeMode},
};

const COLUMNS: &str = "column.propagate.source.type";
const TYPES: &str = "datatype.propagate.source.type";
const UNSIGNED: &str = "bigint.unsigned.handling.mode";
const ADJUSTER: &str = "enable.time.adjuster";

pub(crate) const CHANGED_DEFAULTS: &[ChangedDefault] = &[
    ChangedDefault {
        key: UNSIGNED,
        former: "long",
        effect: "BIGINT UNSIGNED is a decimal",
        changes_schema: true,
    },
    ChangedDefault {
        key: ADJUSTER,
        former: "true",
        effect: "years before 100 keep their value",
        changes_schema: false,
    },
];

#[derive(Debug, Clone)]
pub(crate) struct Modes {
    pub(super) decimal: DecimalMode,
    pub(super) binary: BinaryMode,
    pub(super) time: TimeMode,
    /// The output for `BIGINT UNSIGNED`.
    pub(super) unsigned: Integer,
    pub(super) adjusts_years: bool,
    /// Whether a zero date becomes null, or else its column's default or the epoch, as in Debezium.
    pub(super) replaces_zero_dates: bool,
    pub(super) includes_unknown: bool,
    pub(super) converters: Vec<Converter>,
    /// The columns, and the types, whose schemas have the source type's parameters.
    pub(super) described_columns: Patterns,
    pub(super) described_types: Patterns,
}

/// Adds the keys that only MySQL's types have.
pub(crate) fn define(definition: ConfigDef) -> ConfigDef {
    let patterns = |name, doc| {
        Key::new(name, KeyType::String, doc).check(|list| Patterns::parse(list).map(drop))
    };
    let keys = [
        Key::new(UNSIGNED, KeyType::String, "The representation of BIGINT UNSIGNED.")
            .choices(&["precise", "long"])
            .default("precise"),
        Key::new(ADJUSTER, KeyType::Boolean, "Whether years before 100 move to 1970 to 2069.")
            .default("false"),
        Key::new(
            "converters",
            KeyType::List,
            "Names for Debezium's built-in converters; NAME.type has the class.",
        ),
        patterns(
            COLUMNS,
            "The columns whose schemas name their source type, as database.table.column.",
        ),
        patterns(TYPES, "The types whose schemas name their source type, as database.table.TYPE."),
    ];
    definition.group("Types", keys).open(converters::KEYS)
}

impl Modes {
    pub(crate) fn new(config: &Config) -> Result<Self> {
        let patterns = |key| Patterns::parse(config.text(key)).map_err(Error::Fatal);
        Ok(Self {
            decimal: DecimalMode::new(config),
            binary: BinaryMode::new(config),
            time: match TimeMode::new(config) {
                TimeMode::Adaptive => TimeMode::AdaptiveTimeMicroseconds,
                mode => mode,
            },
            unsigned: match config.choice(UNSIGNED) {
                "precise" => Integer::Decimal,
                _ if is_chosen(config, UNSIGNED) => Integer::WrappingInt64,
                _ => Integer::Int64,
            },
            adjusts_years: config.flag(ADJUSTER),
            replaces_zero_dates: AllowedLosses::new(config).ignores_failures,
            includes_unknown: config.flag("include.unknown.datatypes"),
            converters: config
                .list("converters")
                .into_iter()
                .map(|name| Converter::new(config, name))
                .collect::<Result<_>>()?,
            described_columns: patterns(COLUMNS)?,
            described_types: patterns(TYPES)?,
        })
    }
}
