//! Finds what the columns of a record have lost, for a query that passes them on.
//!
//! It walks only the records in which a column lacks something.

use bytes::Bytes;
use ottla_data::{
    api::{self, Schema},
    converter::registry::classify,
};
use ottla_schema::{
    format::Format as SchemaType,
    wire::{self, Frame, SchemaId},
};
use uuid::Uuid;

use super::{
    Connection, converted,
    plan::{Plan, State},
    schema_type,
};
use crate::{
    format::{
        Budget, Part,
        copying::{is_whole, passed},
        json,
        loss::{Loss, Losses},
        map_of,
    },
    model::{Copying, Detail, Error, ErrorKind, Format, Original, Result, Source, SqlType, Value},
};

/// What a query does with the columns of its source's key or value.
pub(in crate::format) struct Copier {
    part: Part,
    /// For each of the sink's columns, the column that it passes on.
    passed: Vec<Option<usize>>,
    /// The sink's format, if it has a schema ID and the source's columns.
    stated: Option<Format>,
    /// That of the stated schema, once a record was named by a GUID.
    guid: Option<Uuid>,
}

impl Copier {
    pub(in crate::format) fn new(
        source: &Source,
        sink: &Source,
        part: Part,
        copying: &Copying,
    ) -> Self {
        let ((from, read), (to, written)) = (part.of(source), part.of(sink));
        let passed = passed(source, part, copying);
        let has_names = to.is_unwrapped
            || read
                .iter()
                .zip(written)
                .all(|(a, b)| a.name.to_uppercase() == b.name.to_uppercase());
        let is_same = to.schema_id.is_some()
            && from.is_unwrapped == to.is_unwrapped
            && has_names
            && is_whole(source, sink, part, copying);
        Self { part, passed, stated: is_same.then(|| to.clone()), guid: None }
    }

    pub(super) const fn has_stated_schema(&self) -> bool {
        self.stated.is_some()
    }

    /// The record with a prefix, if the sink states its schema. All of its fields must have columns.
    pub(super) async fn whole(
        &mut self,
        connection: &Connection,
        frame: Option<Frame<'_>>,
        schema: Option<&Schema>,
    ) -> Result<Option<Bytes>> {
        let (Some(format), Some(frame)) = (&self.stated, frame) else {
            return Ok(None);
        };
        let (id, kind) = (format.schema_id.unwrap_or_default(), schema_type(format.kind()));
        if self.guid.is_none() && matches!(frame.id, SchemaId::Guid(_)) {
            let guid = Box::pin(connection.client.guid("", id)).await;
            // It is not the record's fault.
            self.guid = Some(guid.map_err(|error| match converted(classify(&error)) {
                error if error.kind == ErrorKind::Data => Error::fatal(error.message),
                error => error,
            })?);
        }
        let is_stated =
            frame.id == SchemaId::Id(id) || Some(frame.id) == self.guid.map(SchemaId::Guid);
        let Some(payload) = frame.payload(kind).ok().filter(|_| is_stated) else { return Ok(None) };
        let is_message = match &format.schema_name {
            _ if kind != SchemaType::Protobuf => true,
            Some(name) => name.rsplit('.').next() == schema.and_then(|it| it.name.as_deref()),
            None => payload.first() == Some(&0),
        };
        Ok(is_message.then(|| wire::join(id, &payload).into()))
    }

    /// What the sink gets besides the columns. `details` has a member for each column, and `whole`
    /// is the result of [`whole`](Self::whole).
    pub(super) fn finish(
        &self,
        details: &Detail,
        whole: Option<Bytes>,
        values: &[Value],
    ) -> Option<Original> {
        let (is_key, is_intact) = (self.part == Part::Key, *details == Detail::None);
        let is_json = |format: &Format| schema_type(format.kind()) == SchemaType::Json;
        // The white space and the order in a JSON key would select its partition.
        let whole =
            whole.filter(|_| !(is_key && is_intact && self.stated.as_ref().is_some_and(is_json)));
        let mut copied = Detail::None;
        if !is_intact {
            let member = |column: &Option<usize>| {
                column.map_or(Detail::None, |column| details.member(column).clone())
            };
            copied = Detail::of(self.passed.iter().map(member));
        }
        let is_needed = copied != Detail::None || (is_key && values.iter().all(Value::is_null));
        whole.map(Original::Bytes).or_else(|| is_needed.then_some(Original::Details(copied)))
    }
}

/// What the result of `plan` lacks of a `value` that it has accepted.
pub(super) fn of_value(plan: &mut Plan, value: &api::Value) -> Detail {
    match (plan, value) {
        (_, api::Value::Null) => Detail::None,
        (Plan::Same(_), _) if value.detail().is_none() => Detail::None,
        (Plan::Same(SqlType::Time | SqlType::Timestamp | SqlType::Double), _) => {
            match value.detail() {
                Some((_, api::Value::Int32(nanos))) => Detail::Nanos(*nanos),
                Some((_, api::Value::String(text))) => Detail::Digits(text.clone()),
                _ => Detail::None,
            }
        }
        (Plan::Unsigned(None), api::Value::Int64(..0)) => Detail::Unsigned,
        (Plan::Array(plan), api::Value::Array(items)) => {
            Detail::of(items.iter().map(|item| of_value(plan, item)))
        }
        (Plan::Map(keys, values), api::Value::Map(entries)) => of_map(keys, values, entries),
        (Plan::Struct(plans), api::Value::Struct(fields)) => {
            Detail::of(plans.iter_mut().map(|plan| {
                let Some((_, index, plan)) = plan else { return Detail::None };
                fields.get(*index).map_or(Detail::None, |field| of_value(plan, field))
            }))
        }
        (Plan::Union(plans), api::Value::Struct(members)) => {
            let set = plans.iter_mut().zip(members).find(|(_, member)| !member.is_null());
            set.map_or(Detail::None, |(plan, member)| of_value(plan, member))
        }
        (Plan::Untyped(reader), api::Value::String(text)) => {
            let mut read = [Value::Null];
            let result = reader.read(text.as_bytes(), &mut read, &mut Losses::default());
            let row = result.ok().and_then(|_| reader.read_text(text.as_bytes(), 1));
            row.map_or(Detail::Lost, |row| of_json(&row[0], &read[0]))
        }
        (plan, _) => convert_exactly(plan, value).map_or(Detail::Lost, |_| Detail::None),
    }
}

fn of_map(keys: &mut Plan, values: &mut Plan, entries: &[(api::Value, api::Value)]) -> Detail {
    // The column has each key once, with its last value.
    let numbered = entries.iter().zip(0..).map(|((key, _), index)| {
        let key = match (&*keys, key) {
            (Plan::Unsigned(None), api::Value::Int64(bits)) => Value::Bigint(*bits),
            _ => convert_exactly(keys, key)?,
        };
        Some((key, Value::Bigint(index)))
    });
    let Some(Value::Map(kept)) = numbered.collect::<Option<_>>().map(map_of) else {
        return Detail::Lost;
    };
    Detail::of(kept.iter().map(|(key, index)| {
        let Value::Bigint(index) = index else { return Detail::None };
        let key = match (&*keys, key) {
            (Plan::Unsigned(None), Value::Bigint(..0)) => Detail::Unsigned,
            _ => Detail::None,
        };
        Detail::of([key, of_value(values, &entries[*index as usize].1)])
    }))
}

/// Converts a value again. `None` if that changes it.
fn convert_exactly(plan: &mut Plan, value: &api::Value) -> Option<Value> {
    let mut losses = Losses::default();
    let converted = plan.apply(value, &mut State::new(Budget(usize::MAX), true, &mut losses));
    converted.ok().filter(|_| losses.found.is_empty())
}

/// `text` is what `read_text` has returned for the JSON of `value`.
pub(super) fn of_json(text: &Value, value: &Value) -> Detail {
    match (text, value) {
        (Value::Array(texts), Value::Array(values))
        | (Value::Struct(texts), Value::Struct(values)) => {
            Detail::of(texts.iter().zip(values).map(|(text, value)| of_json(text, value)))
        }
        (Value::Map(texts), Value::Map(values)) => {
            Detail::of(texts.iter().zip(values).map(|(text, value)| match text.0 == value.0 {
                true => Detail::of([Detail::None, of_json(&text.1, &value.1)]),
                false => Detail::Lost,
            }))
        }
        (Value::String(json), Value::String(own))
            if !json.starts_with('"') || own.starts_with(['{', '[']) =>
        {
            Detail::Json(json.clone())
        }
        (Value::String(json), _) => match json::loss(json, value) {
            None => Detail::None,
            Some(Loss::Digits) if !json.starts_with('"') => Detail::Digits(json.clone()),
            Some(_) => Detail::Lost,
        },
        _ => Detail::None,
    }
}
