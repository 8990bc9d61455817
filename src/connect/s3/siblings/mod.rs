//! The objects that hold the values, the keys and the headers of the same records.
//!
//! Readers join siblings by position, so a record is in all of them or in none. They are part of
//! one commit, so a crash cannot separate them permanently.

#[cfg(test)]
pub(super) mod tests;

use std::sync::LazyLock;

use ottla_connect_api::{Data, Error, Field, Header, Result, Schema, SchemaRef, Type, Value};
use ottla_core::base::run_blocking_inline;
use ottla_data::converter::text;

use super::{
    commit::{Committer, Upload, Uploaded},
    format::{Encoder, Format},
    projection::is_same,
};

/// Well below the 5 GiB that S3 copies in one request.
const MAX_OBJECT_BYTES: usize = 1 << 30;
/// What an open file counts for besides its encoder.
const FILE_BYTES: usize = 4 << 10;

static OPTIONAL_TEXT: LazyLock<SchemaRef> =
    LazyLock::new(|| Schema::new(Type::String).with_optional(true).into());

static HEADERS: LazyLock<SchemaRef> = LazyLock::new(|| {
    let key = Field::new("key", Schema::new(Type::String));
    let header = Type::Struct(vec![key, Field::new("value", OPTIONAL_TEXT.clone())]);
    Schema::new(Type::Array(Schema::new(header).into())).into()
});

/// What one record adds to one of the siblings.
pub(super) struct Row<'a> {
    pub(super) format: &'a Format,
    pub(super) data: Data,
}

impl<'a> Row<'a> {
    pub(super) fn key(format: &'a Format, mut data: Data) -> Self {
        if data.value.is_null() && !data.schema.as_ref().is_some_and(|schema| schema.optional) {
            data.schema = Some(OPTIONAL_TEXT.clone());
        }
        Self { format, data }
    }

    /// A list, because names can repeat. Values are text, so that all records have one schema.
    pub(super) fn headers(format: &'a Format, headers: &[Header]) -> Result<Self> {
        let entry = |Header { name, data }: &Header| {
            let value = match &data.value {
                Value::Null => Value::Null,
                value => text::convert_to_string(data.schema.as_deref(), value)?[..].into(),
            };
            Ok(Value::Struct(vec![name[..].into(), value]))
        };
        let entries = headers.iter().map(entry).collect::<Result<_>>()?;
        Ok(Self { format, data: Data::new(HEADERS.clone(), Value::Array(entries)) })
    }
}

pub(super) struct OpenFile {
    schema: Option<SchemaRef>,
    encoder: Box<dyn Encoder>,
    upload: Upload,
    uploaded_bytes: usize,
}

impl OpenFile {
    /// Never returns [`Error::Data`].
    pub(super) async fn finish(self) -> Result<Uploaded> {
        let rest = run_blocking_inline(|| self.encoder.finish()).map_err(Error::fatal)?;
        self.upload.finish(rest).await
    }

    pub(super) async fn abort(self) -> Result<()> {
        self.upload.abort().await
    }

    fn memory(&self) -> usize {
        FILE_BYTES + self.encoder.memory()
    }
}

/// One file for each of a record's rows, in their order.
pub(super) struct Siblings(Vec<OpenFile>);

impl Siblings {
    /// Opens files with their first record. `name` returns the name of a format's object.
    pub(super) fn open(
        rows: &[Row<'_>],
        committer: &mut Committer,
        name: impl Fn(&Format) -> Result<String>,
    ) -> Result<Self> {
        let open = |Row { format, data }: &Row<'_>| {
            let encoder = format.encoder(data.schema.as_ref()).map_err(|e| format.explain(e))?;
            let upload = committer.stage(name(format)?)?;
            Ok(OpenFile { schema: data.schema.clone(), encoder, upload, uploaded_bytes: 0 })
        };
        let mut siblings = Self(rows.iter().map(open).collect::<Result<_>>()?);
        siblings.append(rows)?;
        Ok(siblings)
    }

    pub(super) fn memory(&self) -> usize {
        self.0.iter().map(OpenFile::memory).sum()
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.iter().any(|file| file.uploaded_bytes + file.memory() >= MAX_OBJECT_BYTES)
    }

    /// Whether each file can hold the schema of its row.
    pub(super) fn accepts(&self, rows: &[Row<'_>]) -> bool {
        self.0.iter().zip(rows).all(|(file, Row { format, data })| {
            !format.has_schema() || is_same(file.schema.as_ref(), data.schema.as_ref())
        })
    }

    /// After [`Error::Data`], every file is unchanged.
    pub(super) fn append(&mut self, rows: &[Row<'_>]) -> Result<()> {
        assert_eq!(self.0.len(), rows.len(), "a record needs a row in each sibling");
        // The first file needs no check, because nothing has changed when it rejects its row.
        for (file, Row { format, data }) in self.0.iter().zip(rows).skip(1) {
            file.encoder.check(data).map_err(|error| format.explain(error))?;
        }
        for (index, (file, Row { format, data })) in self.0.iter_mut().zip(rows).enumerate() {
            let result = file.encoder.append(data).map_err(|error| format.explain(error));
            result.map_err(|error| if index == 0 { error } else { Error::fatal(error) })?;
        }
        Ok(())
    }

    /// Uploads the output that fills whole parts.
    pub(super) async fn upload_parts(&mut self, part_bytes: usize) -> Result<()> {
        for file in &mut self.0 {
            while file.encoder.output().len() >= part_bytes {
                let rest = file.encoder.output().split_off(part_bytes);
                file.upload.put_part(std::mem::replace(file.encoder.output(), rest)).await?;
                file.uploaded_bytes += part_bytes;
            }
        }
        Ok(())
    }

    pub(super) fn into_files(self) -> Vec<OpenFile> {
        self.0
    }
}
