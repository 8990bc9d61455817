//! The rows of a table's copy whose latest record has failed.
//!
//! Queries share a copy, so it reads every field. One query may need only fields that are exact. The
//! copy therefore stores such a record in place of its key's row, and each query decodes it.

use std::sync::Arc;

use bytes::Bytes;
use ottla_client::ConsumedRecord;

use crate::{
    encoding,
    format::{Decoder, Registry},
    model::{Error, Event, Rejected, Result, Row, Source, Value},
    runtime::compute::Worker,
};

/// The row that stands for `record`. `is_renamed` is whether a header's name was not UTF-8.
pub(super) fn pack(record: &ConsumedRecord, is_renamed: bool) -> Row {
    let bytes = |bytes: Option<&[u8]>| bytes.map_or(Value::Null, |it| Value::Bytes(it.into()));
    let mut headers = Vec::new();
    encoding::write_headers(&record.headers, &mut headers);
    vec![
        Value::Bigint(record.offset),
        Value::Bigint(record.timestamp_ms),
        Value::Boolean(is_renamed),
        bytes(Some(&headers)),
        bytes(record.key.as_deref()),
        bytes(record.value.as_deref()),
    ]
}

fn unpack(row: &[Value]) -> Result<(ConsumedRecord, bool)> {
    use Value::{Bigint, Boolean};
    let [
        Bigint(offset),
        Bigint(timestamp_ms),
        Boolean(is_renamed),
        Value::Bytes(headers),
        key,
        value,
    ] = row
    else {
        return Err(Error::fatal("a failed record in a table's copy is invalid; report this bug"));
    };
    let [key, value] = [key, value].map(|part| match part {
        Value::Bytes(bytes) => Some(Bytes::from_owner(Arc::clone(bytes))),
        _ => None,
    });
    let headers = encoding::decode_headers(headers)?.to_vec();
    let record =
        ConsumedRecord { offset: *offset, timestamp_ms: *timestamp_ms, key, value, headers };
    Ok((record, *is_renamed))
}

/// Decodes those records for one query.
pub(super) struct FailedRows {
    /// Its flags name the columns and fields that the query reads.
    source: Arc<Source>,
    registry: Registry,
    /// Most queries never need one.
    decoder: Option<Decoder>,
}

impl FailedRows {
    pub(super) const fn new(source: Arc<Source>, registry: Registry) -> Self {
        Self { source, registry, decoder: None }
    }

    /// Decodes a row from [`pack`].
    pub(super) fn decode(
        &mut self,
        partition: i32,
        row: &[Value],
        worker: &mut Worker,
    ) -> Result<Result<Event, Rejected>> {
        let Self { source, registry, decoder } = self;
        let decoder = match decoder {
            Some(decoder) => decoder,
            None => decoder.insert(
                Decoder::new(Arc::clone(source), registry)?.with_mask(&source.used_columns()),
            ),
        };
        let (record, is_renamed) = unpack(row)?;
        let (renamed, mut decoded) = (is_renamed.then_some(record.offset), Vec::new());
        worker.wait(decoder.decode(partition, &[record], renamed.as_slice(), &mut decoded))?;
        Ok(decoded.pop().expect("each record has a result"))
    }

    /// The error of a query that looks up the key of a record that fails for it too.
    pub(super) fn lookup_error(&self, Rejected { error, origin, .. }: Rejected) -> Error {
        let (topic, partition, offset) = origin.unwrap_or_default();
        error.context(format_args!(
            "cannot return a row of table {}, because the record at offset {offset} of \
             {topic}-{partition} is the latest of its key and has failed. Select only its exact \
             fields, or write the row again. Cause",
            self.source.name
        ))
    }
}
