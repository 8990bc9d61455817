//! Decodes the records of `__consumer_offsets` with the group coordinator's codecs.

use std::fmt::Debug;

use bytes::Bytes;

/// Each method returns JSON, or why the data is not such a record.
pub trait GroupRecords: Debug + Send + Sync {
    fn key(&self, key: &Bytes) -> Result<String, String>;

    /// The key determines the format of the value.
    fn value(&self, key: &Bytes, value: &Bytes) -> Result<String, String>;
}
