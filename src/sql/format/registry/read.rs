//! Reads AVRO, PROTOBUF and JSON_SR. Each record has its own schema, which is mapped to the columns.

use std::borrow::Cow;

use bytes::Bytes;
use ottla_data::{
    api::{self, Converter, Losses, Schema, SchemaCache, SchemaRef, Type, logical},
    converter::json::{self as connect_json, DecimalFormat, Style},
};
use ottla_schema::{format::Format as SchemaType, wire::Frame};
use serde::de::IgnoredAny;

use super::{IdGuard, Registry, converted, schema, schema_type, wrappers};
use crate::{
    format::{Budget, Part, alteration::Alteration, bare_column, json, map_of, scalar},
    model::{Column, EXACT, Error, Format, Original, Result, Source, SqlType, Value},
};

pub(in crate::format) struct Reader {
    converter: Box<dyn Converter>,
    guard: IdGuard,
    topic: String,
    sql_type: SqlType,
    is_bare: bool,
    is_exact: bool,
    schema_type: SchemaType,
    /// For each column. Empty if all are needed.
    needed: Vec<bool>,
    /// See [`watch`](Self::watch).
    watched: Vec<usize>,
    plans: SchemaCache<Mapping>,
    schemaless: Mapping,
    /// Whether everything in the last record has a column.
    is_covered: bool,
    /// What the last read has changed. The caller resets it.
    pub(in crate::format) alteration: Option<Alteration>,
}

/// How one schema relates to the columns.
struct Mapping {
    plan: Plan,
    is_covered: bool,
    /// The [bits](Losses::bit) of the fields that are read.
    fields: u64,
}

/// What reading one record keeps track of.
struct State {
    budget: Budget,
    alteration: Option<Alteration>,
}

impl Reader {
    pub(in crate::format) fn new(registry: &Registry, source: &Source, part: Part) -> Result<Self> {
        let ((format, columns), sql_type) = (part.of(source), schema::type_of(source, part));
        let is_exact = source.has_flag(EXACT);
        Ok(Self {
            is_exact,
            converter: registry.connection(format.kind)?.converter_of(
                format,
                part,
                &[wrappers(source.matches_ksqldb())],
            )?,
            guard: IdGuard::new(registry, &source.topic, part),
            topic: source.topic.clone(),
            is_bare: bare_column(format, columns).is_some(),
            needed: Vec::new(),
            watched: Vec::new(),
            alteration: None,
            schema_type: schema_type(format.kind),
            is_covered: false,
            plans: SchemaCache::default(),
            schemaless: Mapping {
                plan: Plan::Coerce(None, json::Reader::bare(&sql_type).exact(is_exact).into()),
                is_covered: schema::covers(&sql_type, None),
                fields: u64::MAX,
            },
            sql_type,
        })
    }

    pub(in crate::format) fn mask(&mut self, needed: &[bool]) {
        if !self.is_bare {
            (self.needed, self.plans) = (needed.to_vec(), SchemaCache::default());
        }
    }

    /// Reports [`Alteration::QuotedJson`] for the untyped values in the column at this position.
    pub(in crate::format) fn watch(&mut self, column: usize) {
        self.watched.push(column);
        if let Plan::Coerce(_, reader) = &mut self.schemaless.plan {
            reader.watch(column);
        }
    }

    /// Fills `out`, which has a null for each column. Returns false if the record is null.
    pub(in crate::format) async fn read(
        &mut self,
        bytes: Bytes,
        header: Option<&Bytes>,
        out: &mut [Value],
    ) -> Result<bool> {
        if let Some(id) = self.guard.unchecked(header, &bytes) {
            self.guard.check(id).await?;
        }
        let mut state = State { budget: Budget::for_payload(bytes.len()), alteration: None };
        let data =
            self.converter.deserialize_with_header(&self.topic, Some(bytes), header.cloned());
        let data = data.await.map_err(converted)?;
        let mapping = match &data.schema {
            Some(schema) => {
                let create = || {
                    let mut plan = Plan::new(&self.sql_type, schema, &self.needed, self.is_exact);
                    for column in &self.watched {
                        match &mut plan {
                            Plan::Struct(plans) if !self.is_bare => {
                                plans[*column].iter_mut().for_each(|(.., plan)| plan.watch());
                            }
                            plan => plan.watch(),
                        }
                    }
                    let is_covered = schema::covers(&self.sql_type, Some(schema));
                    Ok(Mapping { fields: plan.fields(), plan, is_covered })
                };
                self.plans.get_or_try_insert(schema, create).map_err(converted)?
            }
            None => &mut self.schemaless,
        };
        let value = mapping.plan.apply(&data.value, &mut state)?;
        let losses = self.converter.losses();
        let is_truncated = losses.truncated_times & mapping.fields != 0;
        self.is_covered = mapping.is_covered && !losses.has_dropped_property;
        self.alteration = (state.alteration)
            .max(is_truncated.then_some(Alteration::TruncatedTime))
            .max(losses.has_rounded_number.then_some(Alteration::RoundedNumber));
        match value {
            Value::Null => return Ok(false),
            Value::Struct(values) if !self.is_bare => {
                out.iter_mut().zip(values).for_each(|(slot, value)| *slot = value);
            }
            value => out[0] = value,
        }
        Ok(true)
    }

    /// What follows the schema ID in the record that was read last, if all of it has columns.
    pub(in crate::format) fn payload(
        &self,
        bytes: &Bytes,
        header: Option<&Bytes>,
    ) -> Option<Original> {
        let frame = Frame::read(header.map(|it| &**it), bytes).ok().filter(|_| self.is_covered)?;
        let payload = match frame.payload(self.schema_type).ok()? {
            Cow::Borrowed(payload) => bytes.slice_ref(payload),
            Cow::Owned(payload) => payload.into(),
        };
        Some(Original::Payload {
            id: frame.id,
            bytes: payload,
            is_altered: self.alteration.is_some(),
        })
    }

    /// The JSON of the `values` that were read last, if a `DOUBLE` among them has lost digits.
    pub(in crate::format) fn unrounded(
        &self,
        bytes: &[u8],
        (format, columns): (&Format, &[Column]),
        values: &[Value],
    ) -> Option<Original> {
        if self.alteration != Some(Alteration::RoundedNumber) {
            return None;
        }
        // The text fits the derived schema only if the record's schema had no part in reading it.
        let (mut reader, mut plain) =
            (json::Reader::of(format, columns), vec![Value::Null; values.len()]);
        reader
            .read(bytes, &mut plain)
            .ok()
            .filter(|_| plain == values && !reader.changes.has_retyped)?;
        reader.read_text(bytes, values.len()).map(Original::Json)
    }
}

/// How the values of one schema become values of one type.
enum Plan {
    /// A primitive that keeps its representation, or is widened.
    Same(SqlType),
    Array(Box<Self>),
    Map(Box<Self>, Box<Self>),
    /// For each column: its name, and its field's position and plan if it has a field.
    Struct(Vec<Option<(String, usize, Self)>>),
    /// The one member that is not null.
    Union(Vec<Self>),
    /// A string with JSON text.
    Untyped(Box<json::Reader>),
    /// A 64-bit unsigned integer. A `BIGINT`, which has no reader, keeps its bits.
    Unsigned(Option<Box<json::Reader>>),
    /// Any other pair follows the rules of the JSON format.
    Coerce(Option<SchemaRef>, Box<json::Reader>),
    Mismatch(Error),
}

impl Plan {
    fn new(target: &SqlType, source: &SchemaRef, needed: &[bool], is_exact: bool) -> Self {
        let inner = |target: &SqlType, source: &SchemaRef| Self::new(target, source, &[], is_exact);
        let is_time =
            |it: &SqlType| matches!(it, SqlType::Date | SqlType::Time | SqlType::Timestamp);
        let reader = || Box::new(json::Reader::bare(target).exact(is_exact));
        match (target, &source.kind) {
            (SqlType::Struct(columns), Type::Struct(fields)) => {
                let matches = schema::match_fields(columns, fields).into_iter().zip(columns);
                let plans = matches.enumerate().map(|(position, (index, column))| {
                    let index = index.filter(|_| needed.get(position) != Some(&false))?;
                    Some((
                        column.name.clone(),
                        index,
                        inner(&column.sql_type, &fields[index].schema),
                    ))
                });
                Self::Struct(plans.collect())
            }
            (_, Type::Struct(members)) if schema::is_union(source) => {
                Self::Union(members.iter().map(|member| inner(target, &member.schema)).collect())
            }
            (SqlType::Array(target), Type::Array(source)) => {
                Self::Array(inner(target, source).into())
            }
            (SqlType::Map(key_type, value_type), Type::Map { key, value }) => {
                Self::Map(inner(key_type, key).into(), inner(value_type, value).into())
            }
            _ if source.is_named(connect_json::UNTYPED) => Self::Untyped(reader()),
            (_, Type::Int64) if schema::is_unsigned(source) => {
                Self::Unsigned((*target != SqlType::Bigint).then(reader))
            }
            _ => match (target, schema::sql_type(source, false)) {
                (_, own) if is_time(target) && is_time(&own) && own != *target => {
                    Self::Mismatch(Error::data(format!("it is a {own} instead of a {target}")))
                }
                (_, own) if own == *target && !is_decimal(source) => Self::Same(own),
                _ => Self::Coerce(Some(source.clone()), reader()),
            },
        }
    }

    fn watch(&mut self) {
        match self {
            Self::Untyped(reader) => reader.watch(0),
            Self::Array(plan) | Self::Map(_, plan) => plan.watch(),
            Self::Struct(plans) => plans.iter_mut().flatten().for_each(|(.., plan)| plan.watch()),
            Self::Union(plans) => plans.iter_mut().for_each(Self::watch),
            _ => {}
        }
    }

    /// The [bits](Losses::bit) of the top-level fields that it reads.
    fn fields(&self) -> u64 {
        let Self::Struct(plans) = self else { return u64::MAX };
        plans.iter().flatten().fold(0, |bits, (_, index, _)| bits | Losses::bit(*index))
    }

    fn apply(&mut self, value: &api::Value, state: &mut State) -> Result<Value> {
        Ok(match (self, value) {
            (_, api::Value::Null) => Value::Null,
            (Self::Same(_), api::Value::Boolean(flag)) => Value::Boolean(*flag),
            (Self::Same(_), api::Value::Float32(number)) => Value::Double((*number).into()),
            (Self::Same(_), api::Value::Float64(number)) => Value::Double(*number),
            (Self::Same(_), api::Value::String(text)) => Value::String(text.clone()),
            (Self::Same(_), api::Value::Bytes(bytes)) => Value::Bytes(bytes[..].into()),
            (Self::Same(sql_type), _) => (value.as_i64())
                .and_then(|number| scalar::from_integer(sql_type, number))
                .ok_or_else(|| scalar::mismatch(sql_type))?,
            (Self::Array(plan), api::Value::Array(items)) => Value::Array(
                items.iter().map(|item| plan.apply(item, state)).collect::<Result<_>>()?,
            ),
            (Self::Map(keys, values), api::Value::Map(entries)) => {
                let entries = (entries.iter())
                    .map(|(key, value)| Ok((keys.apply(key, state)?, values.apply(value, state)?)));
                map_of(entries.collect::<Result<_>>()?)
            }
            (Self::Struct(plans), api::Value::Struct(values)) => {
                state.budget.spend(plans.len())?;
                let fields = plans.iter_mut().map(|plan| {
                    let Some((name, index, plan)) = plan else { return Ok(Value::Null) };
                    let value = plan.apply(values.get(*index).unwrap_or(&api::Value::Null), state);
                    value.map_err(|error| error.context(format_args!("field {name}")))
                });
                Value::Struct(fields.collect::<Result<_>>()?)
            }
            (Self::Union(plans), api::Value::Struct(members)) => {
                match plans.iter_mut().zip(members).find(|(_, member)| !member.is_null()) {
                    Some((plan, member)) => plan.apply(member, state)?,
                    None => Value::Null,
                }
            }
            (Self::Untyped(reader), api::Value::String(text)) => {
                read_untyped(reader, text.as_bytes(), state)?
            }
            (Self::Coerce(schema, reader), _) => {
                let style =
                    Style { decimals: DecimalFormat::Numeric, replace_null_with_default: false };
                let mut text = Vec::new();
                connect_json::write(&mut text, schema.as_deref(), value, style)
                    .map_err(converted)?;
                match schema {
                    Some(_) => read_json(reader, &text, state)?,
                    None => read_untyped(reader, &text, state)?,
                }
            }
            (Self::Unsigned(None), api::Value::Int64(number)) => {
                if *number < 0 {
                    state.alteration = Some(Alteration::WrappedUnsigned);
                }
                Value::Bigint(*number)
            }
            (Self::Unsigned(Some(reader)), api::Value::Int64(number)) => {
                read_json(reader, number.cast_unsigned().to_string().as_bytes(), state)?
            }
            (Self::Mismatch(error), _) => return Err(error.clone()),
            _ => return Err(Error::data("it does not match its own schema")),
        })
    }
}

fn is_decimal(schema: &Schema) -> bool {
    schema.kind == Type::Bytes && schema.is_named(logical::DECIMAL)
}

/// A `STRING` is written back as a JSON object or array if it holds one, and otherwise as a string.
fn read_untyped(reader: &mut json::Reader, json: &[u8], state: &mut State) -> Result<Value> {
    let value = read_json(reader, json, state)?;
    let has_lost_type = match (&value, json.first()) {
        (Value::String(text), Some(b'"')) => {
            text.starts_with(['{', '[']) && serde_json::from_str::<IgnoredAny>(text).is_ok()
        }
        (Value::String(_), first) => !matches!(first, Some(b'{' | b'[')),
        _ => false,
    };
    if has_lost_type {
        state.alteration = state.alteration.max(Some(Alteration::LostJsonType));
    }
    Ok(value)
}

fn read_json(reader: &mut json::Reader, text: &[u8], state: &mut State) -> Result<Value> {
    let mut value = [Value::Null];
    reader.read_within(text, &mut state.budget, &mut value)?;
    state.alteration = state.alteration.max(reader.changes.alteration);
    Ok(std::mem::take(&mut value[0]))
}
