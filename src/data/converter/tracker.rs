//! Passes what a conversion would lose to its caller, and decides what a null is written as.

use std::cell::Cell;

use super::values;
use crate::api::{Config, Error, Loss, LossRule, Losses, Result, Schema, Value};

pub const REPLACE_NULL: &str = "replace.null.with.default";
pub const IGNORE_DEFAULT: &str = "ignore.default.for.nullables";

/// The default accepts every loss.
#[derive(Default)]
pub(crate) struct Tracker {
    pub(super) rule: Option<LossRule>,
    /// Of the last read.
    pub(super) losses: Cell<Losses>,
    /// Whether a read puts what its types cannot hold into [details](Value::with_detail).
    pub(super) keeps_details: bool,
    /// See [`is_snapshot_mark`].
    fills_snapshot_mark: bool,
}

impl Tracker {
    pub(super) fn new(config: &Config) -> Self {
        let names_nulls = [REPLACE_NULL, IGNORE_DEFAULT].iter().any(|key| is_set(config, key));
        Self { fills_snapshot_mark: !names_nulls, ..Self::default() }
    }

    pub(super) fn with_rule(rule: LossRule) -> Self {
        Self { rule: Some(rule), ..Self::default() }
    }

    pub(super) const fn is_exact(&self) -> bool {
        self.rule.is_some()
    }

    #[cold]
    pub(super) fn lose(&self, loss: Loss, cause: &str) -> Result<()> {
        self.rule.as_ref().map_or(Ok(()), |rule| rule(loss, cause))
    }

    /// Reports a number that would become a different one, which no rule can accept.
    #[cold]
    pub(super) fn overflow(&self, cause: &str) -> Result<()> {
        if self.is_exact() { Err(Error::data(cause)) } else { Ok(()) }
    }

    /// The value to write for `value`.
    #[inline]
    pub(super) fn or_default<'a>(
        &self,
        schema: &'a Schema,
        value: &'a Value,
        replaces_null: bool,
    ) -> Result<&'a Value> {
        if !value.is_null() {
            return Ok(value);
        }
        let is_mark = self.fills_snapshot_mark && is_snapshot_mark(schema);
        values::or_default(schema, value, replaces_null || is_mark)
    }

    /// Like [`or_default`](Self::or_default). Unless the conversion is exact, a required field takes
    /// its default in any case, as in Confluent's Avro and Protobuf converters.
    #[inline]
    pub(super) fn or_required_default<'a>(
        &self,
        schema: &'a Schema,
        value: &'a Value,
        replaces_null: bool,
    ) -> Result<&'a Value> {
        self.or_default(schema, value, replaces_null || !(schema.optional || self.is_exact()))
    }
}

pub(super) fn is_set(config: &Config, key: &str) -> bool {
    config.raw().get(key).is_some_and(|value| !value.trim().is_empty())
}

/// Debezium's `source.snapshot` is null in every streamed change, and consumers expect its default.
/// It is no column, so it stays null only if the config asks for all nulls.
fn is_snapshot_mark(schema: &Schema) -> bool {
    schema.default.is_some()
        && schema.is_named("io.debezium.data.Enum")
        && schema.parameters.get("allowed").is_some_and(|all| all.contains(",last,false"))
}
