//! Reads the records of a batch.

use std::borrow::Cow;

use ottla_client::{BatchError, ConsumedRecord, Header, RawBatch};

use super::removals;
use crate::model::{Error, MATCH_KSQLDB, SourceKind};

/// Rejects a record that [`read_noting_renamed`] has reported.
pub(crate) fn renamed_header() -> Error {
    Error::data(format!(
        "the name of a header is not UTF-8; correct the producer, or accept the loss with \
         {MATCH_KSQLDB}"
    ))
}

/// Replaces invalid UTF-8 in a header's name, as Java's consumer does, so that no query stops there.
pub(crate) fn read_records(batch: &RawBatch) -> Result<Vec<ConsumedRecord>, BatchError> {
    read_all(batch).map(|(records, _)| records)
}

/// The records that a query [reads](removals::is_read) as `kind`. It also returns the offsets of the
/// records whose header names it changed, as [`read_records`] does.
pub(crate) fn read_noting_renamed(
    batch: &RawBatch,
    kind: SourceKind,
) -> Result<(Vec<ConsumedRecord>, Vec<i64>), BatchError> {
    let (mut records, renamed) = read_all(batch)?;
    records.retain(|record| removals::is_read(record, kind));
    Ok((records, renamed))
}

fn read_all(batch: &RawBatch) -> Result<(Vec<ConsumedRecord>, Vec<i64>), BatchError> {
    let mut renamed = Vec::new();
    let records = batch.raw_records()?.into_iter().map(|record| {
        let offset = record.offset.0;
        let headers = record.headers.iter().map(|(name, value)| {
            let name = String::from_utf8_lossy(&name);
            if matches!(name, Cow::Owned(_)) && renamed.last() != Some(&offset) {
                renamed.push(offset);
            }
            Header { name: name.into(), value }
        });
        let headers = headers.collect();
        ConsumedRecord {
            offset,
            timestamp_ms: record.timestamp_ms,
            headers,
            key: record.key,
            value: record.value,
        }
    });
    let records = records.collect();
    Ok((records, renamed))
}

#[cfg(test)]
mod tests {
    use ottla_core::protocol::batch::{BatchBuilder, BatchOptions, NewRecord};

    use super::*;

    #[test]
    fn a_header_name_need_not_be_text() {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.push(&NewRecord { headers: &[(b"a\xff", None)], ..NewRecord::default() });
        let batch = ottla_client::batches(builder.build().unwrap().bytes().clone()).next().unwrap();
        assert!(batch.read(&mut Vec::new()).is_err());
        assert_eq!(&*read_records(&batch).unwrap()[0].headers[0].name, "a\u{fffd}");
    }
}
