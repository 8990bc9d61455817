//! Reads AVRO, PROTOBUF and JSON_SR. Each record has its own schema, which is mapped to the columns.

use std::sync::Arc;

use bytes::Bytes;
use ottla_data::{
    api::{self, Converter, Losses, Schema, SchemaCache, SchemaRef, Type, logical},
    converter::json::{self as connect_json, DecimalFormat, Style},
};
use ottla_schema::{format::Format as SchemaType, wire::Frame};
use serde::de::IgnoredAny;

use super::{
    Connection, IdGuard, Registry, converted,
    details::{Copier, Walk},
    schema, schema_type, wrappers,
};
use crate::{
    format::{Budget, Part, alteration::Alteration, bare_column, json, map_of, scalar},
    model::{Detail, EXACT, Error, Original, Result, Source, SqlType, Value},
};

pub(in crate::format) struct Reader {
    connection: Arc<Connection>,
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
    copier: Option<Copier>,
    /// What the copier has kept of the last record.
    pub(in crate::format) original: Option<Original>,
    /// What the last read has changed, unless the copier makes up for it. The caller resets it.
    pub(in crate::format) alteration: Option<Alteration>,
}

/// How one schema relates to the columns.
struct Mapping {
    plan: Plan,
    /// Whether every field has a column.
    is_covered: bool,
    /// The [bits](Losses::bit) of the fields that are read.
    fields: u64,
}

/// What reading one record keeps track of.
pub(super) struct State {
    budget: Budget,
    pub(super) alteration: Option<Alteration>,
    /// Whether an untyped value would be written as another JSON type.
    has_retyped: bool,
}

impl State {
    pub(super) const fn new(budget: Budget) -> Self {
        Self { budget, alteration: None, has_retyped: false }
    }
}

impl Reader {
    pub(in crate::format) fn new(registry: &Registry, source: &Source, part: Part) -> Result<Self> {
        let ((format, columns), sql_type) = (part.of(source), schema::type_of(source, part));
        let is_exact = source.has_flag(EXACT);
        let connection = registry.connection(format.kind())?;
        Ok(Self {
            is_exact,
            connection: Arc::clone(connection),
            converter: connection.converter_of(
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
            schema_type: schema_type(format.kind()),
            copier: None,
            original: None,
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

    /// Makes each read set [`original`](Self::original).
    pub(in crate::format) fn copy_to(&mut self, copier: Copier) {
        self.converter.keep_details();
        self.copier = Some(copier);
    }

    /// Fills `out`, which has a null for each column, from the first `length` bytes. Returns false
    /// if the record is null.
    pub(in crate::format) async fn read(
        &mut self,
        (bytes, length): (&Bytes, usize),
        header: Option<&Bytes>,
        out: &mut [Value],
    ) -> Result<bool> {
        let frame = || Frame::read(header.map(|it| &**it), &bytes[..length]).ok();
        if let Some(id) = self.guard.unchecked(header, &bytes[..length]) {
            self.guard.check(id).await?;
        }
        self.original = None;
        let mut state = State::new(Budget::for_payload(length));
        let data = self.converter.deserialize_with_header(
            &self.topic,
            Some(bytes.slice(..length)),
            header.cloned(),
        );
        let mut data = data.await.map_err(converted)?;
        let losses = self.converter.losses();
        let has_losses = losses.truncated_times != 0 || losses.has_rounded_number;
        let detailed = (has_losses && self.copier.is_some()).then(|| data.value.clone());
        if detailed.is_some() {
            data.value.remove_details();
        }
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
        let is_truncated = losses.truncated_times & mapping.fields != 0;
        self.alteration = (state.alteration)
            .max(is_truncated.then_some(Alteration::TruncatedTime))
            .max(losses.has_rounded_number.then_some(Alteration::RoundedNumber));
        let is_json = self.schema_type == SchemaType::Json;
        let dropped = if is_json { Alteration::RoundedNumber } else { Alteration::TruncatedTime };
        let (mut walk, mut details) = (Walk { dropped, lost: None }, Detail::None);
        if self.copier.is_some() && (self.alteration.is_some() || state.has_retyped) {
            details = match &mut mapping.plan {
                Plan::Coerce(None, reader) if is_json => {
                    let text = frame().and_then(|it| it.payload(SchemaType::Json).ok());
                    walk.json(text.and_then(|text| reader.read_text(&text, 1)), &value)
                }
                plan => walk.value(plan, detailed.as_ref().unwrap_or(&data.value)),
            };
            if self.is_bare {
                details = Detail::of([details]);
            }
        }
        match value {
            Value::Null => return Ok(false),
            Value::Struct(values) if !self.is_bare => {
                out.iter_mut().zip(values).for_each(|(slot, value)| *slot = value);
            }
            value => out[0] = value,
        }
        let Some(copier) = &mut self.copier else { return Ok(true) };
        let mut whole = None;
        if copier.has_stated_schema() && mapping.is_covered && !losses.has_dropped_property {
            whole = copier.whole(&self.connection, frame(), data.schema.as_deref()).await?;
        }
        // Without a schema, the converter rounds numbers before the columns are read from them.
        let is_rounded = data.schema.is_none()
            && losses.has_rounded_number
            && (copier.reads_any() || (whole.is_none() && self.sql_type != SqlType::String));
        let lost = walk.lost.unwrap_or(Alteration::LostJsonType);
        (self.original, self.alteration) = copier.finish((&details, lost), whole, out);
        self.alteration = self.alteration.max(is_rounded.then_some(Alteration::RoundedNumber));
        Ok(true)
    }
}

/// How the values of one schema become values of one type.
pub(super) enum Plan {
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

    pub(super) fn apply(&mut self, value: &api::Value, state: &mut State) -> Result<Value> {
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
    state.has_retyped |= reader.changes.has_retyped;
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
