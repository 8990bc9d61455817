//! `DropHeaders`, `InsertHeader` and `HeaderFrom`.

use std::sync::Arc;

use ottla_connect_api::{
    Config, ConfigDef, Data, Error, Header, Importance, Key, KeyType, LossyModes, Record, Result,
    Schema, Transform, Type,
};
use ottla_data::converter;

use super::{
    Nulls, Side, check_not_empty, keys, list, replace_null_key,
    reshape::Selection,
    row::{self, Row},
    text_or_empty,
};

pub(super) struct DropHeaders(Vec<Arc<str>>);

impl DropHeaders {
    pub(super) fn definition() -> ConfigDef {
        let headers = Key::new("headers", KeyType::List, "The names of the headers to remove.");
        keys([headers.required().check(check_not_empty)])
    }

    pub(super) fn new(config: &Config) -> Result<Self> {
        Ok(Self(list(config, "headers")))
    }
}

impl Transform for DropHeaders {
    fn apply(&mut self, mut record: Record) -> Result<Option<Record>> {
        record.headers.retain(|header| !self.0.contains(&header.name));
        Ok(Some(record))
    }
}

pub(super) struct InsertHeader(Header);

impl InsertHeader {
    pub(super) fn definition() -> ConfigDef {
        let literal = "The header's value, which may be empty. Its type is inferred from the text.";
        keys([
            Key::new("header", KeyType::String, "The header's name.").required(),
            Key::new("value.literal", KeyType::String, literal).importance(Importance::High),
        ])
    }

    pub(super) fn new(config: &Config) -> Result<Self> {
        let literal = text_or_empty(config, "value.literal")
            .ok_or_else(|| Error::fatal("InsertHeader requires value.literal"))?;
        let data = converter::infer(literal)
            .unwrap_or_else(|| Data::new(Schema::new(Type::String), literal.into()));
        Ok(Self(Header { name: config.text("header").into(), data }))
    }
}

impl Transform for InsertHeader {
    fn apply(&mut self, mut record: Record) -> Result<Option<Record>> {
        record.headers.push(self.0.clone());
        Ok(Some(record))
    }
}

pub(super) struct HeaderFrom {
    side: Side,
    fields: Vec<Arc<str>>,
    headers: Vec<Arc<str>>,
    /// The fields that remain after a move.
    remaining: Option<Selection>,
    nulls: Nulls,
}

impl HeaderFrom {
    pub(super) fn definition() -> ConfigDef {
        let names =
            |name, doc| Key::new(name, KeyType::List, doc).required().check(check_not_empty);
        let operation = Key::new("operation", KeyType::String, "move also removes the fields.");
        keys([
            names("fields", "The fields that become headers."),
            names("headers", "The name of the header for each field."),
            operation.required().choices(&["move", "copy"]),
            replace_null_key(),
        ])
    }

    pub(super) fn new(config: &Config, side: Side) -> Result<Self> {
        let (fields, headers) = (list(config, "fields"), list(config, "headers"));
        if fields.len() != headers.len() {
            return Err(Error::fatal("fields and headers must have the same number of elements"));
        }
        let moves = config.choice("operation") == "move";
        let remaining =
            moves.then(|| Selection::excluding(fields.clone(), LossyModes::new(config.raw())));
        Ok(Self { side, fields, headers, remaining, nulls: Nulls::new(config) })
    }
}

impl Transform for HeaderFrom {
    fn apply(&mut self, mut record: Record) -> Result<Option<Record>> {
        let data = self.side.of(&mut record);
        // A copy must not write defaults to the record.
        let row = if self.remaining.is_some() { self.nulls.row(data)? } else { Row::new(data)? };
        let mut headers = Vec::with_capacity(self.headers.len());
        for (field, name) in self.fields.iter().zip(&self.headers) {
            let data = match &row {
                Row::Map(entries) => Data::schemaless(row::entry(entries, field)),
                Row::Struct(schema, values) => {
                    let (index, schema) = row::require_field(schema, field)?;
                    let takes_default = self.nulls.are_replaced && values[index].is_null();
                    let default = schema.default.as_ref().filter(|_| takes_default);
                    Data::new(schema.clone(), default.unwrap_or(&values[index]).clone())
                }
            };
            headers.push(Header { name: name.clone(), data });
        }
        if let Some(remaining) = &mut self.remaining {
            remaining.apply(row)?;
        }
        record.headers.extend(headers);
        Ok(Some(record))
    }
}
