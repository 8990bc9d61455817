//! Avro object container files.

use ottla_connect_api::{Data, Result, SchemaRef};
use ottla_connect_file::avro_file::{Codec, FileWriter};
use ottla_data::converter::avro::{self, Options};

use super::Encoder;

/// An estimate of a parsed schema's memory for each byte of its text.
const SCHEMA_EXPANSION: usize = 8;

pub(super) struct AvroEncoder {
    values: avro::Encoder,
    file: FileWriter,
}

impl AvroEncoder {
    pub(super) fn new(schema: Option<&SchemaRef>, codec: Codec, options: Options) -> Result<Self> {
        let values = avro::Encoder::new(schema, options)?;
        Ok(Self { file: FileWriter::new(values.schema_json(), codec, &[])?, values })
    }
}

impl Encoder for AvroEncoder {
    fn check(&self, data: &Data) -> Result<()> {
        self.values.write(&mut Vec::new(), &data.value)
    }

    fn append(&mut self, data: &Data) -> Result<()> {
        self.values.write(&mut self.file.block, &data.value)?;
        self.file.end_record()
    }

    fn output(&mut self) -> &mut Vec<u8> {
        &mut self.file.output
    }

    fn memory(&self) -> usize {
        let schema = self.values.schema_json().len() * SCHEMA_EXPANSION;
        schema + self.file.block.len() + self.file.output.len()
    }

    fn finish(self: Box<Self>) -> Result<Vec<u8>> {
        self.file.finish()
    }
}
