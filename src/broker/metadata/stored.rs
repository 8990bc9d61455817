//! The protobuf messages in which batches and single records are stored.

use super::records::StoredRecord as Record;

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct BatchMessage {
    #[prost(int32, tag = "1")]
    pub(super) metadata_version: i32,
    #[prost(message, repeated, tag = "2")]
    pub(super) records: Vec<RecordMessage>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RecordMessage {
    #[prost(
        oneof = "Record",
        tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, \
                23, 24, 25, 26, 27, 28"
    )]
    pub(super) record: Option<Record>,
}
