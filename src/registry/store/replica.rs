//! A node's copy of the state, built from fetch responses. No I/O.

use std::sync::Arc;

use ottla_client::{BatchError, Fetched};
use ottla_core::base::{LeaderEpoch, Offset};

use super::{Entry, Machine, topic::Position};

/// The state after all transactions below `position`.
#[derive(Clone)]
pub(super) struct Snapshot<M> {
    pub(super) state: Arc<M>,
    pub(super) position: Position,
}

impl<M> Snapshot<M> {
    pub(super) fn covers(&self, position: Position) -> bool {
        self.position.topic == position.topic && self.position.offset >= position.offset
    }
}

/// The records that a reader has applied, which may end in the middle of a transaction.
#[derive(Clone)]
pub(super) struct Replica<M> {
    state: M,
    /// The next offset to fetch.
    next: Position,
    /// The leader epoch of the last batch, with which the leader detects truncation (KIP-320).
    last_epoch: LeaderEpoch,
    /// The last stable offset when loading started. No earlier state is published.
    loaded_at: Offset,
}

impl<M: Machine> Replica<M> {
    pub(super) fn new(start: Position, loaded_at: Offset) -> Self {
        Self { state: M::default(), next: start, last_epoch: LeaderEpoch::NONE, loaded_at }
    }

    pub(super) const fn next(&self) -> Position {
        self.next
    }

    pub(super) const fn last_epoch(&self) -> LeaderEpoch {
        self.last_epoch
    }

    /// Applies the committed records of a fetch from [`Self::next`]. An error changes nothing.
    pub(super) fn apply(&mut self, fetched: &Fetched) -> Result<(), BatchError> {
        let Some(last) = fetched.batches().last() else { return Ok(()) };
        let last_epoch = last.header()?.leader_epoch;
        for record in fetched.raw_records()? {
            if let Some(key) = record.key {
                let timestamp_ms = Some(record.timestamp_ms).filter(|ms| *ms >= 0);
                self.state.apply(&Entry { key, value: record.value }, timestamp_ms);
            }
        }
        (self.next.offset, self.last_epoch) = (Offset(last.last_offset + 1), last_epoch);
        Ok(())
    }

    /// The state to publish. `None` below the last stable offset, because a fetch response can end
    /// between two batches of a transaction.
    pub(super) fn snapshot(&self, last_stable_offset: Offset) -> Option<Snapshot<M>> {
        (self.next.offset >= last_stable_offset.max(self.loaded_at))
            .then(|| Snapshot { state: Arc::new(self.state.clone()), position: self.next })
    }
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};
    use kafka_protocol::records::{
        Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
    };
    use ottla_client::Partition;
    use ottla_core::base::TopicId;
    use uuid::Uuid;

    use super::*;
    use crate::store::Table;

    const START: Position = Position { topic: TopicId(Uuid::from_u128(1)), offset: Offset::ZERO };

    fn record(offset: i64, producer_id: i64, key: &'static str) -> Record {
        Record {
            transactional: true,
            control: false,
            delete_horizon: false,
            partition_leader_epoch: 4,
            producer_id,
            producer_epoch: 0,
            timestamp_type: TimestampType::Creation,
            offset,
            sequence: 0,
            timestamp: 0,
            key: Some(Bytes::from(key)),
            value: Some(Bytes::from("value")),
            headers: indexmap::IndexMap::default(),
        }
    }

    fn marker(offset: i64, producer_id: i64) -> Record {
        Record { control: true, ..record(offset, producer_id, "marker") }
    }

    /// One batch per record.
    fn fetched(records: &[Record], aborted: Vec<(i64, i64)>) -> Fetched {
        let mut bytes = BytesMut::new();
        let options = RecordEncodeOptions { version: 2, compression: Compression::None };
        for record in records {
            RecordBatchEncoder::encode(&mut bytes, [record], &options).unwrap();
        }
        Fetched {
            partition: Partition::new("topic", 0),
            bytes: bytes.freeze(),
            from: records[0].offset,
            high_watermark: -1,
            by: 1,
            leader_epoch: 4,
            aborted,
        }
    }

    fn keys(snapshot: &Snapshot<Table>) -> Vec<Bytes> {
        snapshot.state.0.keys().cloned().collect()
    }

    #[test]
    fn half_a_transaction_is_not_published() {
        let mut replica = Replica::<Table>::new(START, Offset::ZERO);
        replica.apply(&fetched(&[record(0, 7, "a")], vec![])).unwrap();
        assert!(replica.snapshot(Offset(3)).is_none());
        replica.apply(&fetched(&[record(1, 7, "b"), marker(2, 7)], vec![])).unwrap();
        assert_eq!(keys(&replica.snapshot(Offset(3)).unwrap()), ["a", "b"]);
        assert_eq!(replica.last_epoch(), LeaderEpoch(4));
    }

    #[test]
    fn the_machine_receives_the_timestamps() {
        let key = r#"{"keytype":"SCHEMA","subject":"s","version":1,"magic":1}"#;
        let value = Some(Bytes::from(r#"{"id":1,"schema":"\"int\""}"#));
        let mut replica = Replica::<crate::state::State>::new(START, Offset::ZERO);
        let log = [Record { value, timestamp: 1_234, ..record(0, 7, key) }, marker(1, 7)];
        replica.apply(&fetched(&log, vec![])).unwrap();
        assert_eq!(replica.state.latest("s").unwrap().timestamp_ms, Some(1_234));
    }

    #[test]
    fn aborted_and_keyless_records_are_skipped() {
        let keyless = Record { key: None, ..record(3, 7, "") };
        let log = [record(0, 7, "a"), marker(1, 7), record(2, 7, "b"), keyless, marker(4, 7)];
        let mut replica = Replica::<Table>::new(START, Offset::ZERO);
        replica.apply(&fetched(&log, vec![(7, 0)])).unwrap();
        assert_eq!(keys(&replica.snapshot(Offset(5)).unwrap()), ["b"]);
    }

    #[test]
    fn a_leader_with_a_lagging_high_watermark_does_not_end_the_load() {
        let mut replica = Replica::<Table>::new(START, Offset(4));
        replica.apply(&fetched(&[record(0, 7, "a"), marker(1, 7)], vec![])).unwrap();
        assert!(replica.snapshot(Offset(2)).is_none());
    }

    #[test]
    fn a_corrupt_batch_changes_nothing() {
        let mut response = fetched(&[record(0, 7, "a"), record(1, 7, "b")], vec![]);
        let mut bytes = response.bytes.to_vec();
        *bytes.last_mut().unwrap() ^= 1;
        response.bytes = bytes.into();
        let mut replica = Replica::<Table>::new(START, Offset::ZERO);
        assert!(replica.apply(&response).is_err());
        assert_eq!((replica.next(), replica.state), (START, Table::default()));
    }

    #[test]
    fn a_snapshot_covers_no_offset_of_another_incarnation() {
        let snapshot = Replica::<Table>::new(START, Offset::ZERO).snapshot(Offset::ZERO).unwrap();
        assert!(snapshot.covers(START));
        assert!(!snapshot.covers(Position { offset: Offset(1), ..START }));
        assert!(!snapshot.covers(Position { topic: TopicId(Uuid::from_u128(2)), ..START }));
    }
}
