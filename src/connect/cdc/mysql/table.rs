//! A table's topic, schemas and column conversions, computed once for all of its rows. No I/O.

use std::sync::Arc;

use ottla_connect_api::{Data, Error, Field, Lossy, Result, SchemaRef, Value};

use super::{
    envelope::Emitter,
    pins,
    roster::KeyForm,
    settings::{Mask, Settings},
    stream::Name,
    types::{Codec, Definition, Inexact},
};
use crate::{
    envelope, names,
    pins::{Observed, WHOLE, hidden_key},
};

pub(super) type Cell<'a> = Option<&'a [u8]>;

#[derive(Clone, Copy)]
pub(super) enum Format {
    /// A query's result.
    Text,
    Binlog,
}

/// A converted row.
pub(super) struct Image {
    pub key: Data,
    pub value: Value,
    /// Why the row is a bad record. Each value that its field cannot hold is null.
    pub error: Option<Error>,
    /// Whether the row has a key, with exact values.
    pub has_exact_key: bool,
}

struct Conversion {
    index: usize,
    codec: Codec,
    mask: Option<Mask>,
}

/// Why a row was not converted.
enum Mismatch {
    /// The column at this index is `NOT NULL`, but has no value that its field can represent.
    Null(usize),
    Failed(Error),
}

pub(super) struct Table {
    pub name: Name,
    pub definition: Definition,
    /// `database.table`.
    pub id: Arc<str>,
    pub topic: Arc<str>,
    /// The fields `db` and `table` of the source block.
    pub source_names: [Value; 2],
    pub envelope: SchemaRef,
    /// False for a signal table that the include lists do not name.
    pub is_emitted: bool,
    /// Whether no two rows have the same record key.
    pub has_unique_key: bool,
    /// Why the masks keep the rows from making a copy. It continues a sentence after the name.
    pub mask_obstacle: Option<String>,
    pub key_form: KeyForm,
    settings: Arc<Settings>,
    source: SchemaRef,
    key_schema: Option<SchemaRef>,
    key: Vec<Conversion>,
    value: Vec<Conversion>,
    /// The first three columns of the signal table.
    signal: Vec<Conversion>,
}

fn obstacle(Field { name, schema, .. }: &Field) -> Option<String> {
    schema.name.as_deref().is_some_and(|name| name.starts_with("io.debezium.time.")).then(|| {
        format!("has the column {name}, whose masked values would be no valid times; exclude it")
    })
}

impl Table {
    pub(super) fn new(name: Name, definition: Definition, emitter: &Emitter) -> Result<Self> {
        Self::build(name, definition, emitter.settings.clone(), emitter.source_schema.clone())
    }

    fn build(
        name: Name,
        definition: Definition,
        settings: Arc<Settings>,
        source: SchemaRef,
    ) -> Result<Self> {
        let (Name { database, table }, id, columns) = (&name, name.id(), &definition.columns);
        let topic = names::table_topic(&settings, database, table);
        let fields = |indexes: Vec<usize>, is_value: bool| {
            let field = |index: usize| {
                let column = &columns[index];
                let (codec, mut schema) = column.resolve(database, table, &settings.modes)?;
                if is_value {
                    column.describe(&id, &settings.modes, &mut schema);
                }
                let (id, length) =
                    (format!("{id}.{}", column.name), column.length().map(|it| it as usize));
                let mask = is_value.then(|| settings.masks.resolve(&id, length, &mut schema));
                let mask = mask.transpose().map_err(Error::Fatal)?.flatten();
                let field = Field::new(settings.field_names.field(&column.name), schema);
                Ok((field, Conversion { index, codec, mask }))
            };
            indexes.into_iter().map(field).collect::<Result<(Vec<_>, Vec<_>)>>()
        };
        let visible = || (0..columns.len()).filter(|index| !columns[*index].is_hidden);
        let is_kept =
            |index: &usize| settings.columns.accepts(&format!("{id}.{}", columns[*index].name));
        let (value_fields, value) = fields(visible().filter(is_kept).collect(), true)?;
        let custom_key = names::custom_key(&settings, &id, columns.iter().map(|it| &*it.name));
        let has_unique_key = !definition.key.is_empty()
            && definition.key.iter().all(|index| {
                !columns[*index].is_optional
                    && custom_key.as_ref().is_none_or(|it| it.contains(index))
            });
        let (key_fields, key) =
            fields(custom_key.unwrap_or_else(|| definition.key.clone()), false)?;
        let mut key_ids = key.iter().map(|it| format!("{id}.{}", columns[it.index].name));
        if let Some(column) = key_ids.find(|column| settings.exposure(column) < WHOLE)
            && settings.emits(database, table)
        {
            return Err(hidden_key(&column));
        }
        let mut masked = value_fields.iter().zip(&value).filter(|(_, it)| it.mask.is_some());
        let mask_obstacle = masked.find_map(|(field, _)| obstacle(field));
        let lengths = key.iter().map(|it| columns[it.index].length());
        let key_form = KeyForm::new(&id, &key_fields, lengths, settings.is_exact_copy);
        let signal_columns = if settings.is_signal_table(database, table) { 3 } else { 0 };
        let (_, signal) = fields(visible().take(signal_columns).collect(), false)?;

        let record = |fields, suffix| {
            names::row_schema(&settings, &id, &format!("{topic}.{suffix}"), fields)
        };
        let row = record(value_fields, "Value")?.with_optional(true);
        let envelope_name = settings.schema_names.schema(&format!("{topic}.Envelope"));
        Ok(Self {
            source_names: [Value::from(&**database), Value::from(&**table)],
            envelope: envelope::schema(envelope_name, row.into(), source.clone()).into(),
            is_emitted: settings.emits(database, table),
            has_unique_key,
            mask_obstacle,
            key_form,
            key_schema: (!key.is_empty()).then_some(record(key_fields, "Key")?.into()),
            key,
            value,
            signal,
            id: id.into(),
            topic: topic.into(),
            name,
            definition,
            settings,
            source,
        })
    }

    pub(super) const fn has_key(&self) -> bool {
        self.key_schema.is_some()
    }

    pub(super) fn observed(&self) -> Observed {
        let visible = self.definition.columns.iter().filter(|it| !it.is_hidden);
        pins::observe(&self.settings, &self.id, visible.map(|it| &it.name))
    }

    /// Whether the records have all of a column's values.
    pub(super) fn publishes(&self, name: &str) -> bool {
        self.settings.exposure(&format!("{}.{name}", self.id)) == WHOLE
    }

    /// The list of a query for [`Format::Text`]. The user needs no privilege on an excluded column.
    pub(super) fn select_list(&self, is_available: impl Fn(&str) -> bool) -> String {
        let uses = |index| self.value.iter().chain(&self.key).any(|it| it.index == index);
        let columns = self.definition.columns.iter().enumerate();
        let list = columns.map(|(index, it)| {
            if uses(index) && is_available(&it.name) { it.select() } else { "NULL".to_owned() }
        });
        list.collect::<Vec<_>>().join(", ")
    }

    /// Converts a row. It makes a required field optional if the row has no value for it.
    pub(super) fn image(&mut self, cells: &[Cell<'_>], format: Format) -> Result<Image> {
        loop {
            match self.try_image(cells, format) {
                Ok(image) => return Ok(image),
                Err(Mismatch::Failed(error)) => return Err(error),
                Err(Mismatch::Null(index)) => self.make_optional(&[index])?,
            }
        }
    }

    /// Lets the schema accept a bad row as the `before` of a delete.
    pub(super) fn allow_nulls(&mut self, row: &Image) -> Result<()> {
        let Value::Struct(values) = &row.value else { return Ok(()) };
        let nulls = self.value.iter().zip(values).filter(|(_, value)| value.is_null());
        let mut indexes = Vec::from_iter(nulls.map(|(conversion, _)| conversion.index));
        indexes.retain(|index| !self.definition.columns[*index].is_optional);
        if indexes.is_empty() { Ok(()) } else { self.make_optional(&indexes) }
    }

    fn make_optional(&mut self, indexes: &[usize]) -> Result<()> {
        let mut definition = self.definition.clone();
        indexes.iter().for_each(|index| definition.columns[*index].is_optional = true);
        let (settings, source) = (self.settings.clone(), self.source.clone());
        *self = Self::build(self.name.clone(), definition, settings, source)?;
        Ok(())
    }

    /// The `id`, `type` and `data` of a row of the signal table.
    pub(super) fn signal(&self, cells: &[Cell<'_>]) -> Option<[String; 3]> {
        let text = |at: usize| {
            let conversion = self.signal.get(at)?;
            match conversion.codec.from_binlog(*cells.get(conversion.index)?).ok()? {
                Value::String(text) => Some(text.to_string()),
                Value::Int32(number) => Some(number.to_string()),
                Value::Int64(number) => Some(number.to_string()),
                _ => None,
            }
        };
        (!self.signal.is_empty()).then(|| [0, 1, 2].map(|at| text(at).unwrap_or_default()))
    }

    fn try_image(&self, cells: &[Cell<'_>], format: Format) -> Result<Image, Mismatch> {
        if cells.len() != self.definition.columns.len() {
            let message = format!("a row of {} does not have the table's columns", self.id);
            return Err(Mismatch::Failed(Error::fatal(message)));
        }
        let (mut key, mut error) = (Data::default(), None);
        if let Some(schema) = &self.key_schema {
            key = Data::new(schema.clone(), self.convert(&self.key, cells, format, &mut error)?);
        }
        let has_exact_key = self.key_schema.is_some() && error.is_none();
        let value = self.convert(&self.value, cells, format, &mut error)?;
        Ok(Image { key, value, error, has_exact_key })
    }

    /// The value that the config allows in place of an exact one, or the error of a bad record.
    fn substitute(&self, index: usize, Inexact { replacement, advice }: Inexact) -> Result<Value> {
        let (table, column) = (&self.id, &self.definition.columns[index].name);
        let cause = format_args!("cannot convert a value of the column {table}.{column}: {advice}");
        let allowed = self.settings.allowed_losses;
        match replacement {
            Some(text) => allowed.modes.require(Lossy::ReplaceText, cause).map(|()| text),
            None => allowed.require_null(cause).map(|()| Value::Null),
        }
    }

    fn convert(
        &self,
        conversions: &[Conversion],
        cells: &[Cell<'_>],
        format: Format,
        first_error: &mut Option<Error>,
    ) -> Result<Value, Mismatch> {
        let mut values = Vec::with_capacity(conversions.len());
        for Conversion { index, codec, mask } in conversions {
            let decoded = match format {
                Format::Text => codec.from_text(cells[*index]),
                Format::Binlog => codec.from_binlog(cells[*index]),
            };
            let mut value = match decoded.or_else(|inexact| self.substitute(*index, inexact)) {
                Ok(value) => value,
                // This mask does not read the value.
                Err(_) if matches!(mask, Some(Mask::Replace(_))) => Value::Null,
                Err(error) => {
                    first_error.get_or_insert(error);
                    values.push(Value::Null);
                    continue;
                }
            };
            if let Some(mask) = mask {
                value = mask.apply(value);
            }
            if value.is_null() && !self.definition.columns[*index].is_optional {
                return Err(Mismatch::Null(*index));
            }
            values.push(value);
        }
        Ok(Value::Struct(values))
    }
}
