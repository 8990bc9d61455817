//! Reads the records of a batch.

use ottla_client::{BatchError, ConsumedRecord, Header, RawBatch};

/// Replaces invalid UTF-8 in a header's name, as Java's consumer does, so that no query stops there.
pub fn read_records(batch: &RawBatch) -> Result<Vec<ConsumedRecord>, BatchError> {
    let records = batch.raw_records()?.into_iter().map(|record| ConsumedRecord {
        offset: record.offset.0,
        timestamp_ms: record.timestamp_ms,
        headers: (record.headers.iter())
            .map(|(name, value)| Header { name: String::from_utf8_lossy(&name).into(), value })
            .collect(),
        key: record.key,
        value: record.value,
    });
    Ok(records.collect())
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
