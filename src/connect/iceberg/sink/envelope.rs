//! The top-level fields of a row: those of the record's value, and the optional columns for its
//! key, headers and position.

use std::{borrow::Cow, collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use ottla_connect_api::{
    Config, Data, Error, Field, Header, Lossy, Problem, Result, Schema, SchemaRef, SinkRecord,
    Type, Value,
    headers::{SEND_UNCHANGED, TRUNCATE_HEADER},
    logical,
    placeholder::Placeholder,
};
use ottla_data::converter::{avro, json};

use super::{
    change::{self, Change, Operation},
    evolve::Rules,
    inexact, keys, values,
};

/// A value, and its schema if it has one.
#[derive(Clone, Copy)]
pub(super) struct Typed<'a> {
    pub(super) schema: Option<&'a Schema>,
    pub(super) value: &'a Value,
}

impl<'a> Typed<'a> {
    pub(super) fn of(data: &'a Data) -> Self {
        Self { schema: data.schema.as_deref(), value: &data.value }
    }

    /// Whether it is a struct, or a map whose keys can name fields.
    pub(super) fn has_fields(self) -> bool {
        match self.value {
            Value::Struct(values) => {
                self.schema.is_some_and(|it| it.fields().len() == values.len())
            }
            Value::Map(entries) => entries.iter().all(|(key, _)| key.as_str().is_some()),
            _ => false,
        }
    }

    /// The fields of a struct, even if it is null, or the entries of a map.
    pub(super) fn fields(self) -> impl Iterator<Item = (&'a str, Self)> {
        let (values, entries) = match self.value {
            Value::Struct(values) => (&values[..], &[][..]),
            Value::Map(entries) => (&[][..], &entries[..]),
            _ => (&[][..], &[][..]),
        };
        let declared = self.schema.map_or(&[][..], Schema::fields).iter().enumerate();
        let declared = declared.map(move |(index, field)| {
            let value = values.get(index).unwrap_or(&Value::Null);
            (&*field.name, Self { schema: Some(&field.schema), value })
        });
        declared
            .chain(entries.iter().filter_map(move |(key, it)| Some((key.as_str()?, self.item(it)))))
    }

    pub(super) fn field(self, name: &str) -> Option<Self> {
        self.fields().find(|field| field.0 == name).map(|it| it.1)
    }

    /// A nested field, by its names.
    pub(super) fn find(self, path: &[String]) -> Option<Self> {
        path.iter().try_fold(self, |parent, name| parent.field(name))
    }

    pub(super) fn is_placeholder(self, placeholder: &Placeholder) -> bool {
        match self.schema {
            Some(_) => placeholder.matches(self.member().value),
            None => placeholder.matches_untyped(self.value),
        }
    }

    /// The member that is set if this is a union, and otherwise the value itself.
    pub(super) fn member(self) -> Self {
        let is_union = |it: &Schema| it.is_named(avro::UNION) || it.is_named(json::UNION);
        if !matches!(self.value, Value::Struct(_)) || !self.schema.is_some_and(is_union) {
            return self;
        }
        self.fields().map(|(_, member)| member).find(|it| !it.value.is_null()).unwrap_or(self)
    }

    /// An element of this array, or a value of this map.
    pub(super) fn item(self, value: &'a Value) -> Self {
        let schema = self.schema.and_then(|schema| match &schema.kind {
            Type::Array(item) | Type::Map { value: item, .. } => Some(&**item),
            _ => None,
        });
        Self { schema, value }
    }

    /// A key of this map.
    pub(super) fn key(self, value: &'a Value) -> Self {
        let schema = self.schema.and_then(|schema| match &schema.kind {
            Type::Map { key, .. } => Some(&**key),
            _ => None,
        });
        Self { schema, value }
    }
}

/// A record as the fields of a row.
#[derive(Default)]
pub(crate) struct Input<'a> {
    /// Null if the value has a column of its own.
    pub(super) value: Data,
    pub(super) added: Vec<(Cow<'a, str>, Data)>,
    /// `None` if the sink appends. Only an upsert has fields.
    pub(super) change: Option<Change<'a>>,
    /// The fields whose values differ from the source's, according to the capture's headers.
    pub(super) inexact: Vec<(String, Lossy)>,
    /// Whether `DebeziumTransform` has made it from a truncate.
    pub(super) has_truncate_header: bool,
    /// That of the change if it has one, because a capture that lags writes its record much later.
    pub(super) timestamp_ms: Option<i64>,
    /// The value's fields whose columns the current table has dropped.
    pub(super) ignored: Vec<Arc<str>>,
}

impl Input<'_> {
    pub(crate) fn operation(&self) -> Option<Operation> {
        self.change.as_ref().map(|it| it.operation)
    }

    /// Whether it is a truncate that the sink appends as a row, which lacks the source's columns.
    pub(super) fn is_appended_truncate(&self) -> bool {
        self.change.is_none()
            && (self.has_truncate_header || change::is_truncate_event(Typed::of(&self.value)))
    }

    pub(super) fn has_row(&self) -> bool {
        self.operation().is_none_or(|it| it == Operation::Upsert)
    }

    pub(super) fn fields(&self) -> impl Iterator<Item = (&str, Typed<'_>)> {
        let added = self.added.iter().map(|(name, data)| (&**name, Typed::of(data)));
        Typed::of(&self.value).fields().filter(|(name, _)| !self.ignores(name)).chain(added)
    }

    pub(super) fn ignores(&self, field: &str) -> bool {
        self.ignored.iter().any(|ignored| **ignored == *field)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    Value,
    Key,
    Headers,
    Topic,
    Partition,
    Offset,
    Timestamp,
}

struct Column {
    key: &'static str,
    name: String,
    content: Content,
    /// `None` for the key and the value, which have their own.
    schema: Option<SchemaRef>,
}

/// The columns that `ottla.column.*` adds.
pub(super) struct Envelope(Vec<Column>);

impl Envelope {
    pub(super) fn new(config: &Config) -> Result<Self, Problem> {
        let header = Schema::new(Type::Struct(vec![
            Field::new("key", Schema::new(Type::String)),
            Field::new("value", Schema::new(Type::Bytes).with_optional(true)),
        ]));
        let all = [
            (keys::VALUE_COLUMN, Content::Value, None),
            (keys::KEY_COLUMN, Content::Key, None),
            (keys::HEADERS_COLUMN, Content::Headers, Some(Schema::new(Type::Array(header.into())))),
            (keys::TOPIC_COLUMN, Content::Topic, Some(Schema::new(Type::String))),
            (keys::PARTITION_COLUMN, Content::Partition, Some(Schema::new(Type::Int32))),
            (keys::OFFSET_COLUMN, Content::Offset, Some(Schema::new(Type::Int64))),
            (keys::TIMESTAMP_COLUMN, Content::Timestamp, Some(logical::timestamp())),
        ];
        let (mut columns, mut names) = (Vec::new(), BTreeSet::new());
        for (key, content, schema) in all {
            let Some(name) = config.get(key) else { continue };
            if !names.insert(name.to_lowercase()) {
                return Err(Problem::new(
                    key,
                    format!("another key names the column '{name}' too"),
                ));
            }
            let schema = schema.map(|it| it.with_optional(true).into());
            columns.push(Column { key, name: name.into(), content, schema });
        }
        Ok(Self(columns))
    }

    pub(super) fn has_column(&self, name: &str) -> bool {
        self.0.iter().any(|column| column.name == name)
    }

    /// The key, the name and a sample of each column whose type does not depend on the records.
    pub(super) fn samples(&self) -> impl Iterator<Item = (&'static str, &str, Data)> {
        self.0.iter().filter_map(|column| {
            let value = match column.content {
                Content::Value | Content::Key => return None,
                Content::Headers => {
                    let header = vec!["name".into(), Value::Bytes(Bytes::from_static(b"value"))];
                    Value::Array(vec![Value::Struct(header)])
                }
                Content::Topic => "topic".into(),
                Content::Partition => Value::Int32(i32::MAX),
                Content::Offset => Value::Int64(i64::MAX),
                Content::Timestamp => Value::Int64(1 << 40),
            };
            Some((column.key, &*column.name, Data { schema: column.schema.clone(), value }))
        })
    }

    pub(super) fn input<'a>(
        &'a self,
        SinkRecord { origin, mut record }: SinkRecord,
        change: Option<Change<'a>>,
        rules: Rules,
    ) -> Result<Input<'a>> {
        if change.as_ref().is_some_and(|it| it.operation != Operation::Upsert) {
            return Ok(Input { change, ..Input::default() });
        }
        let inexact = inexact::restore(&mut record, rules);
        let has_truncate_header = record.headers.iter().any(|it| &*it.name == TRUNCATE_HEADER);
        let is_whole = self.0.first().is_some_and(|it| it.content == Content::Value);
        if !is_whole && !Typed::of(&record.value).has_fields() {
            return Err(Error::data(format!(
                "the value has no fields, which a struct or a JSON object has; check \
                 value.converter, or name a column for the whole value in {}",
                keys::VALUE_COLUMN
            )));
        }
        if let Some(change) = change.as_ref().filter(|_| is_whole)
            && let Some((name, _)) =
                Typed::of(&record.value).fields().find(|(name, it)| change.is_unchanged(name, *it))
        {
            let cause = format_args!(
                "the record lacks the unchanged (TOAST) value of field '{name:.100}', which has no \
                 column of its own to keep it in; {SEND_UNCHANGED}"
            );
            rules.lossy.require(Lossy::DropFields, cause)?;
        }
        let mut added = Vec::with_capacity(self.0.len());
        for Column { name, content, schema, .. } in &self.0 {
            let typed = |value| Data { schema: schema.clone(), value };
            let data = match content {
                Content::Value => std::mem::take(&mut record.value),
                Content::Key => std::mem::take(&mut record.key),
                Content::Headers => {
                    typed(Value::Array(record.headers.iter().map(header).collect::<Result<_>>()?))
                }
                Content::Topic => typed(Value::String(origin.partition.topic.clone())),
                Content::Partition => typed(Value::Int32(origin.partition.partition)),
                Content::Offset => typed(Value::Int64(origin.offset)),
                Content::Timestamp => typed(record.timestamp_ms.map_or(Value::Null, Value::Int64)),
            };
            added.push((Cow::Borrowed(&**name), data));
        }
        let timestamp_ms = change.as_ref().and_then(|it| it.source_time_ms).or(record.timestamp_ms);
        let (value, ignored) = (record.value, Vec::new());
        Ok(Input { value, added, change, inexact, has_truncate_header, timestamp_ms, ignored })
    }
}

fn header(Header { name, data }: &Header) -> Result<Value> {
    let is_decimal = data.schema.as_ref().is_some_and(|it| it.is_named(logical::DECIMAL));
    let value = match &data.value {
        Value::Null => Value::Null,
        Value::Bytes(_) if !is_decimal => data.value.clone(),
        // Only keys and values have details, so nothing is lost.
        _ => Value::Bytes(values::text(Typed::of(data), &mut Vec::new())?.into_owned().into()),
    };
    Ok(Value::Struct(vec![Value::String(name.clone()), value]))
}
