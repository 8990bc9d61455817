//! Finds what the columns of a record have lost, for a query that passes them on.
//!
//! It walks only the records in which reading has reported a change.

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
    read::{Plan, State},
    schema_type,
};
use crate::{
    format::{
        Budget, Part,
        alteration::Alteration,
        copying::{is_whole, passed},
        map_of, scalar,
    },
    model::{
        Copying, Detail, Error, ErrorKind, Format, Original, Result, Source, SourceKind, SqlType,
        Value,
    },
};

/// What a query does with the columns of its source's key or value.
pub(in crate::format) struct Copier {
    part: Part,
    /// For each of the sink's columns, the column that it passes on.
    passed: Vec<Option<usize>>,
    uses: Vec<Use>,
    /// The sink's format, if it has a schema ID and the source's columns.
    stated: Option<Format>,
    /// That of the stated schema, once a record was named by a GUID.
    guid: Option<Uuid>,
}

#[derive(Clone, Copy)]
struct Use {
    is_passed: bool,
    /// By an expression.
    is_read: bool,
    /// Whether it is a table's key, in which different keys can become equal.
    identifies_rows: bool,
}

impl Use {
    /// The change that counts. `lost` is the cause of [`Detail::Lost`].
    fn counted(self, detail: &Detail, lost: Alteration) -> Option<Alteration> {
        let Self { is_passed, is_read, identifies_rows } = self;
        match detail {
            Detail::Members(all) => all.iter().filter_map(|it| self.counted(it, lost)).max(),
            Detail::Lost if is_passed || is_read || identifies_rows => Some(lost),
            Detail::Nanos(_) if is_read || identifies_rows => Some(Alteration::TruncatedTime),
            Detail::Digits(_) if is_read || identifies_rows => Some(Alteration::RoundedNumber),
            Detail::Unsigned if is_read => Some(Alteration::WrappedUnsigned),
            Detail::Json(text) if is_read && !is_passed && !text.starts_with(['{', '[']) => {
                Some(Alteration::LostJsonType)
            }
            _ => None,
        }
    }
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
        let first = if part == Part::Key { 0 } else { source.keys.len() };
        let uses = (0..read.len()).map(|index| Use {
            is_passed: passed.contains(&Some(index)),
            is_read: copying.read.contains(&(first + index)),
            identifies_rows: (part, source.kind) == (Part::Key, SourceKind::Table),
        });
        let uses = uses.collect();
        let has_names = to.is_unwrapped
            || read
                .iter()
                .zip(written)
                .all(|(a, b)| a.name.to_uppercase() == b.name.to_uppercase());
        let is_same = to.schema_id.is_some()
            && from.is_unwrapped == to.is_unwrapped
            && has_names
            && is_whole(source, sink, part, copying);
        Self { part, passed, uses, stated: is_same.then(|| to.clone()), guid: None }
    }

    pub(super) const fn has_stated_schema(&self) -> bool {
        self.stated.is_some()
    }

    /// Whether the query uses the value of a column, and not only what it copies.
    pub(super) fn reads_any(&self) -> bool {
        self.uses.iter().any(|it| it.is_read)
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

    /// What the sink gets besides the columns, and the change that counts. `details` has a member for
    /// each column, and `whole` is the result of [`whole`](Self::whole).
    pub(super) fn finish(
        &self,
        (details, lost): (&Detail, Alteration),
        whole: Option<Bytes>,
        values: &[Value],
    ) -> (Option<Original>, Option<Alteration>) {
        let (is_key, is_intact) = (self.part == Part::Key, *details == Detail::None);
        let is_json = |it: &Format| schema_type(it.kind()) == SchemaType::Json;
        // The white space and the order in a JSON key would select its partition.
        let whole =
            whole.filter(|_| !(is_key && is_intact && self.stated.as_ref().is_some_and(is_json)));
        let (mut counted, mut copied) = (None, Detail::None);
        if !is_intact {
            let changes = self.uses.iter().enumerate().filter_map(|(index, it)| {
                let is_passed = it.is_passed && (whole.is_none() || it.is_read);
                Use { is_passed, ..*it }.counted(details.member(index), lost)
            });
            counted = changes.max();
            let member =
                |it: &Option<usize>| it.map_or(Detail::None, |it| details.member(it).clone());
            copied = Detail::of(self.passed.iter().map(member));
        }
        let is_needed = copied != Detail::None || (is_key && values.iter().all(Value::is_null));
        let details = is_needed.then_some(Original::Details(copied));
        (whole.map(Original::Bytes).or(details), counted)
    }
}

/// Walks the value of one record.
pub(super) struct Walk {
    /// What a detail of the converter stands for.
    pub(super) dropped: Alteration,
    /// The cause of [`Detail::Lost`].
    pub(super) lost: Option<Alteration>,
}

impl Walk {
    /// `value` has the converter's details, and `plan` has accepted it without them.
    pub(super) fn value(&mut self, plan: &mut Plan, value: &api::Value) -> Detail {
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
                Detail::of(items.iter().map(|item| self.value(plan, item)))
            }
            (Plan::Map(keys, values), api::Value::Map(entries)) => {
                // The column has each key once, with its last value.
                let (mut numbered, mut has_lost_key) = (Vec::new(), false);
                for ((key, _), index) in entries.iter().zip(0..) {
                    let (key, is_lost) = match (&**keys, key) {
                        (Plan::Unsigned(None), api::Value::Int64(bits)) => {
                            (Value::Bigint(*bits), false)
                        }
                        _ => self.apply(keys, key),
                    };
                    has_lost_key |= is_lost;
                    numbered.push((key, Value::Bigint(index)));
                }
                let (Value::Map(kept), false) = (map_of(numbered), has_lost_key) else {
                    return Detail::Lost;
                };
                Detail::of(kept.iter().map(|(key, index)| {
                    let Value::Bigint(index) = index else { return Detail::None };
                    let key = match (&**keys, key) {
                        (Plan::Unsigned(None), Value::Bigint(..0)) => Detail::Unsigned,
                        _ => Detail::None,
                    };
                    Detail::of([key, self.value(values, &entries[*index as usize].1)])
                }))
            }
            (Plan::Struct(plans), api::Value::Struct(fields)) => {
                Detail::of(plans.iter_mut().map(|plan| {
                    let Some((_, index, plan)) = plan else { return Detail::None };
                    fields.get(*index).map_or(Detail::None, |field| self.value(plan, field))
                }))
            }
            (Plan::Union(plans), api::Value::Struct(members)) => {
                let set = plans.iter_mut().zip(members).find(|(_, member)| !member.is_null());
                set.map_or(Detail::None, |(plan, member)| self.value(plan, member))
            }
            (Plan::Untyped(reader), api::Value::String(text)) => {
                let mut read = [Value::Null];
                match reader.read(text.as_bytes(), &mut read) {
                    Ok(_) => self.json(reader.read_text(text.as_bytes(), 1), &read[0]),
                    Err(_) => Detail::Lost,
                }
            }
            (plan, _) => match self.apply(plan, value) {
                (_, true) => Detail::Lost,
                (_, false) => Detail::None,
            },
        }
    }

    /// Converts a value again. Returns whether that changes it.
    fn apply(&mut self, plan: &mut Plan, value: &api::Value) -> (Value, bool) {
        let mut value = value.clone();
        let dropped = value.remove_details().then_some(self.dropped);
        let mut state = State::new(Budget(usize::MAX));
        let converted = plan.apply(&value, &mut state).unwrap_or_default();
        let change = state.alteration.max(dropped);
        self.lost = self.lost.max(change);
        (converted, change.is_some())
    }

    /// `text` is what `read_text` has returned for the JSON of `value`.
    pub(super) fn json(&mut self, text: Option<Vec<Value>>, value: &Value) -> Detail {
        text.map_or(Detail::Lost, |row| self.text(&row[0], value))
    }

    fn text(&mut self, text: &Value, value: &Value) -> Detail {
        match (text, value) {
            (Value::Array(texts), Value::Array(values))
            | (Value::Struct(texts), Value::Struct(values)) => {
                Detail::of(texts.iter().zip(values).map(|(text, value)| self.text(text, value)))
            }
            (Value::Map(texts), Value::Map(values)) => {
                Detail::of(texts.iter().zip(values).map(|(text, value)| match text.0 == value.0 {
                    true => Detail::of([Detail::None, self.text(&text.1, &value.1)]),
                    false => Detail::Lost,
                }))
            }
            (Value::String(json), Value::String(own))
                if !json.starts_with('"') || own.starts_with(['{', '[']) =>
            {
                Detail::Json(json.clone())
            }
            (Value::String(json), _) => match scalar::loss(json, value) {
                None => Detail::None,
                Some(Alteration::RoundedNumber) if !json.starts_with('"') => {
                    Detail::Digits(json.clone())
                }
                change => {
                    self.lost = self.lost.max(change);
                    Detail::Lost
                }
            },
            _ => Detail::None,
        }
    }
}
