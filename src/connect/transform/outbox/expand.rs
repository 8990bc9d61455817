//! Turns a JSON payload into a struct or an array, with an inferred schema.
//!
//! It recurses once for each level of nesting, which the JSON parser limits.

use std::{mem, sync::Arc};

use indexmap::IndexMap;
use ottla_connect_api::{
    Adjustment, ChangedDefault, Config, Field, Lossy, LossyModes, RawConfig, Report, Result,
    Schema, SchemaRef, Type, Value, is_retained, loss_rule,
};
use ottla_data::converter::json;

pub(super) const EXPAND: &str = "table.expand.json.payload";
pub(super) const NULLS: &str = "table.json.payload.null.behavior";
pub(super) const EMPTY_ARRAYS: &str = "table.json.payload.empty.array.behavior";

/// The values and the bytes of names that one byte of a payload may expand to. Each object in an
/// array gets the members of all others, and each name repeats those of its parents.
const MAX_GROWTH: usize = 64;
/// A float64 holds every integer up to this one.
const MAX_EXACT_INTEGER: u64 = 1 << 53;

const MIXED: &str = "an array mixes types";
const TOO_LARGE: &str = "its schema or its value would be over 64 times as large";

type Failure = &'static str;

/// The type of all JSON values at one place in a payload.
#[derive(Default)]
enum Shape {
    /// There is no value, as in an empty array.
    #[default]
    Unknown,
    Null,
    Boolean,
    /// With the least and the greatest value.
    Integer(i64, i64),
    Float,
    String,
    Array(Box<Self>),
    Object(IndexMap<Arc<str>, Self>),
}

impl Shape {
    /// Widens the shape to include `value`.
    fn add(&mut self, value: &Value) -> Result<(), Failure> {
        let is_exact = |number: &i64| number.unsigned_abs() <= MAX_EXACT_INTEGER;
        if matches!(self, Self::Unknown | Self::Null) {
            *self = match value {
                Value::Boolean(_) => Self::Boolean,
                Value::Int64(number) => Self::Integer(*number, *number),
                Value::Float64(_) => Self::Float,
                Value::String(_) => Self::String,
                Value::Array(_) => Self::Array(Box::default()),
                Value::Map(_) => Self::Object(IndexMap::new()),
                _ => Self::Null,
            };
        }
        match (&mut *self, value) {
            (_, Value::Null)
            | (Self::Boolean, Value::Boolean(_))
            | (Self::Float, Value::Float64(_))
            | (Self::String, Value::String(_)) => {}
            (Self::Integer(min, max), Value::Int64(number)) => {
                (*min, *max) = (*number.min(min), *number.max(max));
            }
            (Self::Float, Value::Int64(number)) if is_exact(number) => {}
            (Self::Integer(min, max), Value::Float64(_)) if is_exact(min) && is_exact(max) => {
                *self = Self::Float;
            }
            (Self::Array(shape), Value::Array(items)) => {
                items.iter().try_for_each(|item| shape.add(item))?;
            }
            (Self::Object(shapes), Value::Map(members)) => {
                for (name, member) in members {
                    let Value::String(name) = name else { return Err(MIXED) };
                    shapes.entry(name.clone()).or_default().add(member)?;
                }
            }
            _ => return Err(MIXED),
        }
        Ok(())
    }

    const fn is_int32(min: i64, max: i64) -> bool {
        min >= i32::MIN as i64 && max <= i32::MAX as i64
    }
}

pub(crate) fn changed_defaults(section: &RawConfig) -> Vec<ChangedDefault> {
    if !section.get(EXPAND).is_some_and(|flag| flag.trim().eq_ignore_ascii_case("true")) {
        return Vec::new();
    }
    let changed =
        |key, effect| ChangedDefault { key, former: "ignore", effect, changes_schema: true };
    vec![
        changed(NULLS, "an expanded payload keeps its null members"),
        changed(EMPTY_ARRAYS, "an expanded payload keeps its empty arrays"),
    ]
}

/// What becomes of a member whose value shows no type.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Untyped {
    Kept,
    Omitted,
    /// The schema of a connector from release 0.5.0 has no field for it, but its user has not
    /// asked for that.
    Lost,
}

pub(super) struct Expander {
    nulls: Untyped,
    empty_arrays: Untyped,
    names: Adjustment,
    modes: LossyModes,
    report: Report,
}

impl Expander {
    pub(super) fn new(config: &Config, report: Report) -> Self {
        let untyped = |key| match config.choice(key) {
            "ignore" if is_retained(config.raw(), key) => Untyped::Lost,
            "ignore" => Untyped::Omitted,
            _ => Untyped::Kept,
        };
        Self {
            nulls: untyped(NULLS),
            empty_arrays: untyped(EMPTY_ARRAYS),
            names: Adjustment::named(config.choice("field.name.adjustment.mode")),
            modes: LossyModes::new(config.raw()),
            report,
        }
    }

    /// Returns `None`, and reports why, if the payload must stay a string.
    pub(super) fn expand(&self, column: &str, text: &str) -> Result<Option<(SchemaRef, Value)>> {
        let budget = text.len().saturating_add(column.len()).saturating_mul(MAX_GROWTH);
        let mut run = Run { expander: self, budget, has_lost_member: false };
        let (parsed, loss) = match json::parse_exactly(text.as_bytes(), loss_rule(self.modes)) {
            Ok(value) => (Some(value), None),
            // Only a payload that is expanded loses anything.
            Err(error) => (json::parse(text.as_bytes()).ok(), Some(error)),
        };
        let expanded = match run.expand(column, parsed) {
            Ok(expanded) => expanded,
            Err(reason) => {
                let message = format!(
                    "a payload stays a string, because {reason}; correct the application, or remove \
                     {EXPAND} and use StringConverter"
                );
                self.report.set_problem("payload_not_expanded", message);
                return Ok(None);
            }
        };
        if run.has_lost_member {
            let cause = format_args!(
                "the payload has a null or an empty array, which the retained default of {NULLS} or \
                 {EMPTY_ARRAYS} leaves out"
            );
            self.modes.require(Lossy::DropFields, cause)?;
        }
        loss.map_or(Ok(Some(expanded)), Err)
    }
}

/// The expansion of one payload.
struct Run<'a> {
    expander: &'a Expander,
    budget: usize,
    has_lost_member: bool,
}

impl Run<'_> {
    fn expand(
        &mut self,
        column: &str,
        parsed: Option<Value>,
    ) -> Result<(SchemaRef, Value), Failure> {
        let Some(value @ (Value::Map(_) | Value::Array(_))) = parsed else {
            return Err("it is not a JSON object or array, or is nested too deeply");
        };
        let mut shape = Shape::default();
        shape.add(&value)?;
        Ok((self.schema(column, &mut shape)?.into(), self.value(&shape, value)?))
    }

    fn spend(&mut self, amount: usize) -> Result<(), Failure> {
        self.budget = self.budget.checked_sub(amount).ok_or(TOO_LARGE)?;
        Ok(())
    }

    /// Also removes the members that the config omits from `shape`.
    fn schema(&mut self, path: &str, shape: &mut Shape) -> Result<Schema, Failure> {
        let kind = match shape {
            Shape::Unknown | Shape::String => Type::String,
            Shape::Null => Type::Bytes,
            Shape::Boolean => Type::Boolean,
            Shape::Integer(min, max) if Shape::is_int32(*min, *max) => Type::Int32,
            Shape::Integer(..) => Type::Int64,
            Shape::Float => Type::Float64,
            Shape::Array(item) => Type::Array(self.schema(path, item)?.into()),
            Shape::Object(members) => {
                let expander = self.expander;
                members.retain(|_, member| {
                    let rule = match member {
                        Shape::Null => expander.nulls,
                        Shape::Array(item) if matches!(**item, Shape::Unknown) => {
                            expander.empty_arrays
                        }
                        _ => return true,
                    };
                    self.has_lost_member |= rule == Untyped::Lost;
                    rule == Untyped::Kept
                });
                let mut fields = IndexMap::new();
                for (name, member) in members {
                    let name = expander.names.field(name);
                    let path = match member {
                        Shape::Array(_) | Shape::Object(_) => format!("{path}.{name}"),
                        _ => String::new(),
                    };
                    self.spend(path.len())?;
                    if fields.insert(name, self.schema(&path, member)?).is_some() {
                        return Err("field.name.adjustment.mode gives two members the same name");
                    }
                }
                let fields = fields.into_iter().map(|(name, schema)| Field::new(name, schema));
                return Ok(Schema::new(Type::Struct(fields.collect()))
                    .with_name(path)
                    .with_optional(true));
            }
        };
        Ok(Schema::new(kind).with_optional(true))
    }

    fn value(&mut self, shape: &Shape, value: Value) -> Result<Value, Failure> {
        Ok(match (shape, value) {
            (Shape::Integer(min, max), Value::Int64(number)) if Shape::is_int32(*min, *max) => {
                Value::Int32(number as i32)
            }
            (Shape::Float, Value::Int64(number)) => Value::Float64(number as f64),
            (Shape::Array(item), Value::Array(mut items)) => {
                for value in &mut items {
                    *value = self.value(item, mem::take(value))?;
                }
                Value::Array(items)
            }
            (Shape::Object(shapes), Value::Map(members)) => {
                self.spend(shapes.len())?;
                let mut values = vec![Value::Null; shapes.len()];
                for (name, member) in members {
                    if let Some((index, _, shape)) =
                        name.as_str().and_then(|it| shapes.get_full(it))
                    {
                        values[index] = self.value(shape, member)?;
                    }
                }
                Value::Struct(values)
            }
            (_, value) => value,
        })
    }
}
