//! A table's topic, schemas and column conversions, computed once for all of its rows. No I/O.

use std::sync::Arc;

use ottla_connect_api::{Data, Error, Field, Header, Report, Result, SchemaRef, Value, headers};
use ottla_connect_database::postgres::quote_table;

use super::{
    envelope, names,
    pgoutput::{Attribute, Cell, malformed},
    pins::{self, Family},
    settings::Settings,
    types::{self, Codec, PgTypes},
};
use crate::{pins::hidden_key, settings::AllowedLosses};

/// Starts the key of a problem that both the stream and the checks of the catalog find.
pub(super) const KEY_OUTSIDE_IDENTITY: &str = "key_outside_identity";

pub(super) fn key_outside_identity(schema: &str, name: &str) -> String {
    format!(
        "the replica identity of {schema}.{name} lacks a column of the record key, so deletes have \
         no key, and a changed key leaves its old row; run: ALTER TABLE {} REPLICA IDENTITY FULL;",
        quote_table(schema, name).unwrap_or_default()
    )
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Column {
    pub attribute: Attribute,
    pub is_optional: bool,
    /// The default's SQL expression.
    pub default: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Description {
    pub schema: String,
    pub name: String,
    pub columns: Vec<Column>,
    pub key: Vec<String>,
    /// Whether the key's index lets several rows have a null.
    pub is_key_nullable: bool,
    /// Whether an update can move a row to another partition. A snapshot does not set it.
    pub is_partitioned: bool,
    pub types: PgTypes,
    pub family: Family,
}

impl Description {
    /// Whether the column lists accept a column, under this table's name and its relatives'.
    pub(super) fn includes(&self, name: &str, settings: &Settings) -> bool {
        let id = format!("{}.{}", self.schema, self.name);
        pins::includes(settings, &id, &self.family.relatives, name)
    }

    /// The indexes of the record key's columns. Fails if the records would reveal a hidden one.
    pub(super) fn record_key(&self, settings: &Settings) -> Result<Vec<usize>> {
        let id = format!("{}.{}", self.schema, self.name);
        let names = Vec::from_iter(self.columns.iter().map(|it| &*it.attribute.name));
        let key = names::custom_key(settings, &id, names.iter()).unwrap_or_else(|| own_key(self));
        match key.iter().map(|index| names[*index]).find(|name| !self.includes(name, settings)) {
            Some(name) if settings.emits(&self.schema, &self.name) => {
                Err(hidden_key(&format!("{id}.{name}")))
            }
            _ => Ok(key),
        }
    }
}

/// Why a row was not converted.
#[derive(Debug)]
pub(super) enum Mismatch {
    /// The column at this index is `NOT NULL` in the catalog, but the row has no value for it.
    Null(usize),
    /// The enum with this OID lacks a label. The stream announces neither a new nor a renamed one.
    Label(u32, String),
    /// An array has a null element, which its schema does not allow.
    NullElement,
    /// A field cannot hold its value, so the row is a bad record.
    Inexact(Error),
    Failed(Error),
}

/// The cells of a row, and how to read the missing ones.
#[derive(Debug, Clone, Copy)]
pub(super) struct Row<'a> {
    pub cells: &'a [Cell<'a>],
    /// Whether only the replica identity's columns have values.
    pub is_key_only: bool,
    /// The row before the update, which may have the unchanged TOAST values.
    pub previous: &'a [Cell<'a>],
}

impl<'a> Row<'a> {
    pub(super) const fn full(cells: &'a [Cell<'a>]) -> Self {
        Self { cells, is_key_only: false, previous: &[] }
    }

    /// A cell, with an unchanged value from the previous row if that has it.
    pub(super) fn cell(&self, index: usize) -> Cell<'a> {
        match (self.cells.get(index), self.previous.get(index)) {
            (Some(Cell::Unchanged), Some(previous @ Cell::Text(_))) => *previous,
            (cell, _) => cell.copied().unwrap_or(Cell::Null),
        }
    }
}

struct Conversion {
    index: usize,
    codec: Codec,
    is_optional: bool,
    /// The column's type, if its values may contain an enum's labels.
    labelled_type: Option<u32>,
    /// The value in a key-only row that does not contain the column.
    absent: Value,
    /// The value for an unchanged TOAST value: the placeholder, or else the same as `absent`.
    unavailable: Value,
    has_placeholder: bool,
    /// Marks a record that has `unavailable` in this field.
    unavailable_header: Header,
    /// The field's name, if a header carries what the field cannot represent.
    exact: Option<Arc<str>>,
}

pub(super) struct Table {
    pub description: Description,
    /// `schema.table`.
    pub id: Arc<str>,
    pub topic: Arc<str>,
    /// The fields `schema` and `table` of the source block.
    pub source_names: [Value; 2],
    pub envelope: SchemaRef,
    /// False for a signal table that the include lists do not name.
    pub is_emitted: bool,
    /// Whether a key-only row contains the record's key.
    pub is_key_in_identity: bool,
    /// The description's types, whose enums also have the other labels that rows have had.
    seen_types: PgTypes,
    key_schema: Option<SchemaRef>,
    key: Vec<Conversion>,
    value: Vec<Conversion>,
    allowed_losses: AllowedLosses,
    /// The captured columns whose types are unknown.
    omitted: Vec<String>,
}

impl Table {
    pub(super) fn new(description: Description, settings: &Settings) -> Result<Self> {
        let Description { schema, name, columns, .. } = &description;
        let id = format!("{schema}.{name}");
        let column_id = |index: usize| format!("{id}.{}", columns[index].attribute.name);
        let topic = names::table_topic(settings, schema, name);
        let record = |fields: Vec<Field>, suffix: &str| {
            names::row_schema(settings, &id, &format!("{topic}.{suffix}"), fields)
        };

        let (mut value_fields, mut value, mut omitted) = (Vec::new(), Vec::new(), Vec::new());
        let is_included = |at: &usize| description.includes(&columns[*at].attribute.name, settings);
        for index in (0..columns.len()).filter(is_included) {
            let Some((field, conversion)) = field(&description, index, settings) else {
                omitted.push(column_id(index));
                continue;
            };
            let mut schema = types::with_text_mark(&conversion.codec, &field.schema);
            // Not in the key, whose bytes would change with its schema.
            if !schema.optional && schema.default.is_none() {
                let expression = columns[index].default.as_deref();
                schema.default = expression.and_then(|it| conversion.codec.literal_default(it));
            }
            value_fields.push(Field::new(field.name, schema));
            value.push(conversion);
        }
        let key_field = |index: usize| {
            field(&description, index, settings).ok_or_else(|| {
                Error::fatal(format!(
                    "the key column {} has an unknown type; set include.unknown.datatypes=true",
                    column_id(index)
                ))
            })
        };
        let (key_fields, key): (Vec<_>, Vec<_>) =
            description.record_key(settings)?.into_iter().map(key_field).collect::<Result<_>>()?;

        for (field, conversion) in value_fields.iter().zip(&mut value) {
            let is_key = key.iter().any(|key| key.index == conversion.index);
            conversion.exact = (settings.is_exact_copy && !is_key).then(|| field.name.clone());
        }

        let row = record(value_fields, "Value")?.with_optional(true);
        let envelope_name = settings.schema_names.schema(&format!("{topic}.Envelope"));
        Ok(Self {
            source_names: [Value::from(&**schema), Value::from(&**name)],
            envelope: envelope::schema(envelope_name, row.into()).into(),
            is_key_in_identity: key.iter().all(|key| columns[key.index].attribute.is_identity),
            is_emitted: settings.emits(schema, name),
            seen_types: description.types.clone(),
            key_schema: (!key.is_empty()).then_some(record(key_fields, "Key")?.into()),
            key,
            value,
            allowed_losses: settings.allowed_losses,
            omitted,
            id: id.into(),
            topic: topic.into(),
            description,
        })
    }

    /// See [`PgTypes::forget_labels_after`].
    pub(super) fn forget_labels_after(&mut self, xid: u32) {
        self.seen_types.forget_labels_after(xid);
    }

    /// Changes the schema so that the row converts at the next attempt.
    pub(super) fn relax(&mut self, mismatch: Mismatch, settings: &Settings) -> Result<()> {
        let mut description = self.description.clone();
        match mismatch {
            Mismatch::Null(index) => description.columns[index].is_optional = true,
            Mismatch::NullElement => description.types.has_null_labels = true,
            Mismatch::Label(oid, label) => self.seen_types.add_label(oid, label),
            Mismatch::Inexact(error) | Mismatch::Failed(error) => return Err(error),
        }
        let relaxed = Self::new(description, settings)?;
        *self = Self { seen_types: std::mem::take(&mut self.seen_types), ..relaxed };
        Ok(())
    }

    /// Whether the key or the value contains the column.
    pub(super) fn uses(&self, index: usize) -> bool {
        self.value.iter().chain(&self.key).any(|conversion| conversion.index == index)
    }

    pub(super) fn key_indexes(&self) -> impl Iterator<Item = usize> {
        self.key.iter().map(|conversion| conversion.index)
    }

    pub(super) fn key_names(&self) -> impl Iterator<Item = &str> {
        self.key_indexes().map(|index| &*self.description.columns[index].attribute.name)
    }

    /// Whether an update has an unchanged TOAST value that a placeholder cannot stand for, because
    /// the field's type has none, or because the row gets a new key.
    pub(super) fn needs_values(&self, old: Option<Row<'_>>, new: Row<'_>) -> bool {
        let mut missing = self.value.iter().filter(|it| new.cell(it.index) == Cell::Unchanged);
        let is_moved = || old.is_some_and(|old| self.is_moved(old, new));
        !self.key.is_empty() && missing.any(|it| !it.has_placeholder || is_moved())
    }

    /// Whether an update becomes a delete and an insert.
    pub(super) fn is_moved(&self, old: Row<'_>, new: Row<'_>) -> bool {
        (self.is_key_in_identity || !old.is_key_only) && self.has_key_changed(old, new)
    }

    /// Shows or clears the problems of this description.
    pub(super) fn report_problems(&self, report: &Report) {
        let show = |kind: &str, message: Option<String>| {
            let key = format!("{kind}.{}", self.id);
            message.map_or_else(|| report.clear_problem(&key), |it| report.set_problem(&key, it));
        };
        let omitted = (!self.omitted.is_empty()).then(|| {
            format!(
                "the records lack {}, whose type is unknown; set include.unknown.datatypes=true, \
                 or add the column to column.exclude.list",
                self.omitted.join(", ")
            )
        });
        show("unknown_type", omitted);
        let Description { schema, name, columns, .. } = &self.description;
        if columns.iter().any(|column| column.attribute.is_identity) {
            let message = (!self.is_key_in_identity).then(|| key_outside_identity(schema, name));
            show(KEY_OUTSIDE_IDENTITY, message);
        }
    }

    pub(super) fn key(&self, row: Row<'_>) -> Result<Data, Mismatch> {
        Ok(match &self.key_schema {
            Some(schema) if self.is_key_in_identity || !row.is_key_only => {
                Data::new(schema.clone(), self.convert(&self.key, row, false)?)
            }
            _ => Data::default(),
        })
    }

    /// Compares text, because a NaN is not equal to itself as a value.
    pub(super) fn has_key_changed(&self, old: Row<'_>, new: Row<'_>) -> bool {
        self.key.iter().any(|Conversion { index, .. }| {
            let cell = new.cells.get(*index);
            cell != Some(&Cell::Unchanged) && cell != old.cells.get(*index)
        })
    }

    pub(super) fn value(&self, row: Row<'_>) -> Result<Value, Mismatch> {
        self.convert(&self.value, row, false)
    }

    /// Converts a deleted row. If its key identifies it, a value that its field cannot hold is null,
    /// so that a bad row can be deleted.
    pub(super) fn deleted_value(&self, row: Row<'_>) -> Result<Value, Mismatch> {
        self.convert(&self.value, row, self.key_schema.is_some())
    }

    /// The headers for the values that `value`, which is the converted `row`, lacks in any part.
    pub(super) fn exact_values(&self, row: Row<'_>, value: &Value) -> Vec<Header> {
        let Value::Struct(values) = value else { return Vec::new() };
        let header = |(conversion, value): (&Conversion, &Value)| {
            let field = conversion.exact.as_ref()?;
            let Cell::Text(text) = row.cell(conversion.index) else { return None };
            (value.is_null() || conversion.codec.needs_text(text))
                .then(|| headers::with_exact_value(field, text))
        };
        self.value.iter().zip(values).filter_map(header).collect()
    }

    /// The headers for the unchanged TOAST values that `row` lacks.
    pub(super) fn unavailable_values(&self, row: Row<'_>) -> impl Iterator<Item = Header> {
        let lacking = self.value.iter().filter(move |it| row.cell(it.index) == Cell::Unchanged);
        lacking.map(|conversion| conversion.unavailable_header.clone())
    }

    fn convert(
        &self,
        conversions: &[Conversion],
        row: Row<'_>,
        omits_inexact: bool,
    ) -> Result<Value, Mismatch> {
        if row.cells.len() != self.description.columns.len() {
            return Err(Mismatch::Failed(malformed()));
        }
        let mut values = Vec::with_capacity(conversions.len());
        for conversion in conversions {
            let value = match (row.cells[conversion.index], row.previous.get(conversion.index)) {
                (Cell::Text(text), _) | (Cell::Unchanged, Some(&Cell::Text(text))) => {
                    match self.decode(conversion, text) {
                        Err(Mismatch::Inexact(_)) if omits_inexact => Value::Null,
                        result => result?,
                    }
                }
                (Cell::Unchanged, _) => conversion.unavailable.clone(),
                (Cell::Null, _) if row.is_key_only => conversion.absent.clone(),
                (Cell::Null, _) => Value::Null,
            };
            if value.is_null() && !conversion.is_optional {
                return Err(Mismatch::Null(conversion.index));
            }
            values.push(value);
        }
        Ok(Value::Struct(values))
    }

    fn decode(&self, conversion: &Conversion, text: &str) -> Result<Value, Mismatch> {
        if let Some(oid) = conversion.labelled_type
            && let Some((oid, label)) = self.seen_types.unknown_label(oid, text)
        {
            return Err(Mismatch::Label(oid, label));
        }
        let value = conversion.codec.decode(text);
        if let (Some(Value::Array(elements)), Codec::Array(element)) = (&value, &conversion.codec)
            && **element == Codec::Enum
            && !self.description.types.has_null_labels
            && elements.contains(&Value::Null)
        {
            return Err(Mismatch::NullElement);
        }
        if conversion.exact.is_none() {
            self.check_loss(conversion, text, value.is_some()).map_err(Mismatch::Inexact)?;
        }
        Ok(value.unwrap_or_default())
    }

    /// Fails if the field lacks any part of a value, unless the config allows that.
    fn check_loss(&self, conversion: &Conversion, text: &str, is_converted: bool) -> Result<()> {
        const HEADER: &str = "outside the key, ottla.exact.copy=true keeps the value in a header";
        let (table, codec) = (&self.id, &conversion.codec);
        let column = &self.description.columns[conversion.index].attribute.name;
        if !is_converted {
            return self.allowed_losses.require_null(format_args!(
                "cannot convert a value of the column {table}.{column}: {}; {HEADER}",
                codec.advice()
            ));
        }
        let Some((loss, part)) = codec.loss(text) else { return Ok(()) };
        let cause = format_args!("the field of {table}.{column} cannot hold {part}; {HEADER}");
        self.allowed_losses.modes.require(loss, cause)
    }
}

fn own_key(Description { columns, key, .. }: &Description) -> Vec<usize> {
    let find = |name: &String| columns.iter().position(|column| column.attribute.name == *name);
    // A part of a key would not be unique.
    key.iter().map(find).collect::<Option<_>>().unwrap_or_default()
}

fn field(
    description: &Description,
    index: usize,
    settings: &Settings,
) -> Option<(Field, Conversion)> {
    let Column { attribute, is_optional, default } = &description.columns[index];
    let (codec, mut schema) = types::resolve(
        attribute.type_oid,
        attribute.modifier,
        &description.types,
        &settings.modes,
    )?;
    schema.optional = *is_optional;
    schema.default = default.as_deref().and_then(|expression| codec.default_value(expression));
    let absent = if *is_optional {
        Value::Null
    } else {
        schema.default.clone().unwrap_or_else(|| codec.zero())
    };
    let placeholder = codec.unavailable(&settings.modes.placeholder);
    let name = settings.field_names.field(&attribute.name);
    let header = if placeholder.is_null() { headers::missing } else { headers::unchanged };
    let conversion = Conversion {
        unavailable_header: header(&name),
        index,
        is_optional: *is_optional,
        labelled_type: Some(attribute.type_oid).filter(|it| description.types.may_have_labels(*it)),
        has_placeholder: !placeholder.is_null(),
        unavailable: if placeholder.is_null() { absent.clone() } else { placeholder },
        absent,
        codec,
        exact: None,
    };
    Some((Field::new(name, schema), conversion))
}
