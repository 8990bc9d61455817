//! Calls between replicas as protobuf. Fields and kinds are only ever added.

use std::ops::Range;

use bytes::Bytes;
use ottla_core::base::{LeaderEpoch, Offset};
use prost::Message as _;

use super::{
    CompactionQuery, REPLICA_STATES_MAX, ReplicaRequest, ReplicaResponse, ReplicaState, WantedRange,
};
use crate::partition_message::partition_message;

#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
enum Kind {
    Rejected = 0,
    States = 1,
    Problems = 2,
    Offer = 3,
    Read = 4,
    AcceptLoss = 5,
    Compacted = 6,
    LostObject = 7,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Request {
    #[prost(enumeration = "Kind", tag = "1")]
    kind: i32,
    #[prost(message, repeated, tag = "2")]
    partitions: Vec<Id>,
    #[prost(message, repeated, tag = "3")]
    ranges: Vec<Span>,
    /// The history of one partition, or a compaction query for each partition.
    #[prost(message, repeated, tag = "4")]
    positions: Vec<Position>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Response {
    #[prost(enumeration = "Kind", tag = "1")]
    kind: i32,
    #[prost(string, tag = "2")]
    reason: String,
    #[prost(message, repeated, tag = "3")]
    states: Vec<State>,
    #[prost(message, repeated, tag = "4")]
    ranges: Vec<Span>,
    #[prost(int64, repeated, tag = "5")]
    offsets: Vec<i64>,
    #[prost(bytes = "bytes", tag = "6")]
    records: Bytes,
}

partition_message! {
    struct Id {}
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Span {
    #[prost(int64, tag = "1")]
    start: i64,
    #[prost(int64, tag = "2")]
    end: i64,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Position {
    #[prost(int32, tag = "1")]
    epoch: i32,
    #[prost(int64, tag = "2")]
    offset: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Damaged {
    #[prost(message, required, tag = "1")]
    offsets: Span,
    #[prost(string, tag = "2")]
    cause: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct State {
    #[prost(message, required, tag = "1")]
    id: Id,
    #[prost(message, required, tag = "2")]
    log: Span,
    #[prost(int64, tag = "3")]
    high_watermark: i64,
    #[prost(int32, optional, tag = "4")]
    last_epoch: Option<i32>,
    #[prost(message, repeated, tag = "5")]
    damaged: Vec<Damaged>,
    #[prost(bool, tag = "6")]
    is_repairing: bool,
    #[prost(int64, optional, tag = "7")]
    lost_tail: Option<i64>,
    #[prost(message, optional, tag = "8")]
    conflict: Option<Span>,
}

impl ReplicaRequest {
    pub(super) fn encode(self) -> Bytes {
        let (kind, ids, ranges, positions) = match self {
            Self::States(Some(ids)) => (Kind::States, ids, vec![], vec![]),
            Self::States(None) => (Kind::Problems, vec![], vec![], vec![]),
            Self::Offer(it) => (Kind::Offer, vec![it.id], vec![it.offsets], it.history),
            Self::Read(it) => (Kind::Read, vec![it.id], vec![it.offsets], it.history),
            Self::AcceptLoss(id, confirmed) => (Kind::AcceptLoss, vec![id], confirmed, vec![]),
            Self::LostObject(id, offsets) => (Kind::LostObject, vec![id], vec![offsets], vec![]),
            Self::Compacted(queries) => {
                let (ids, positions) =
                    queries.iter().map(|it| (it.id, (it.leader_epoch, it.target))).unzip();
                (Kind::Compacted, ids, vec![], positions)
            }
        };
        let position = |(LeaderEpoch(epoch), Offset(offset))| Position { epoch, offset };
        let request = Request {
            kind: kind.into(),
            partitions: ids.into_iter().map(Id::from).collect(),
            ranges: ranges.into_iter().map(Span::new).collect(),
            positions: positions.into_iter().map(position).collect(),
        };
        request.encode_to_vec().into()
    }

    pub(super) fn decode(bytes: Bytes) -> Option<Self> {
        let Request { kind, partitions, ranges, positions } = Request::decode(bytes).ok()?;
        if partitions.len().max(ranges.len()).max(positions.len()) > REPLICA_STATES_MAX {
            return None;
        }
        let mut ids = partitions.into_iter().map(Id::id);
        let mut ranges = ranges.into_iter().map(Span::read);
        let positions = positions.iter().map(|it| (LeaderEpoch(it.epoch), Offset(it.offset)));
        let mut wanted = || {
            let history = positions.clone().collect();
            Some(WantedRange { id: ids.next()?, offsets: ranges.next()?, history })
        };
        let query = |(id, (leader_epoch, target))| CompactionQuery { id, leader_epoch, target };
        Some(match Kind::try_from(kind).ok()? {
            Kind::Rejected => return None,
            Kind::States => Self::States(Some(ids.collect())),
            Kind::Problems => Self::States(None),
            Kind::Offer => Self::Offer(wanted()?),
            Kind::Read => Self::Read(wanted()?),
            Kind::AcceptLoss => Self::AcceptLoss(ids.next()?, ranges.collect()),
            Kind::LostObject => Self::LostObject(ids.next()?, ranges.next()?),
            Kind::Compacted => Self::Compacted(ids.zip(positions).map(query).collect()),
        })
    }
}

impl ReplicaResponse {
    pub(super) fn encode(self) -> Bytes {
        let of = |kind: Kind, offsets: &[Offset], ranges: Vec<Range<Offset>>| Response {
            kind: kind.into(),
            offsets: offsets.iter().map(|offset| offset.0).collect(),
            ranges: ranges.into_iter().map(Span::new).collect(),
            ..Response::default()
        };
        let response = match self {
            Self::States(states) => {
                let states = states.into_iter().map(State::new).collect();
                Response { states, ..of(Kind::States, &[], vec![]) }
            }
            Self::Offer { deleted_below, intact } => of(Kind::Offer, &[deleted_below], intact),
            Self::Batches { records, next } => {
                Response { records, ..of(Kind::Read, &[next], vec![]) }
            }
            Self::Lost(lost) => of(Kind::AcceptLoss, &[], lost),
            Self::Compacted(offsets) => of(Kind::Compacted, &offsets, vec![]),
            Self::Rejected(reason) => Response { reason, ..of(Kind::Rejected, &[], vec![]) },
        };
        response.encode_to_vec().into()
    }

    pub(super) fn decode(bytes: Bytes) -> Option<Self> {
        let Response { kind, reason, states, ranges, offsets, records } =
            Response::decode(bytes).ok()?;
        let ranges = ranges.into_iter().map(Span::read).collect();
        let mut offsets = offsets.into_iter().map(Offset);
        Some(match Kind::try_from(kind).ok()? {
            Kind::Rejected => Self::Rejected(reason),
            Kind::States | Kind::Problems => {
                Self::States(states.into_iter().map(State::read).collect())
            }
            Kind::Offer => Self::Offer { deleted_below: offsets.next()?, intact: ranges },
            Kind::Read => Self::Batches { records, next: offsets.next()? },
            Kind::AcceptLoss => Self::Lost(ranges),
            Kind::Compacted => Self::Compacted(offsets.collect()),
            Kind::LostObject => return None,
        })
    }
}

impl Span {
    const fn new(range: Range<Offset>) -> Self {
        Self { start: range.start.0, end: range.end.0 }
    }

    const fn read(self) -> Range<Offset> {
        Offset(self.start)..Offset(self.end)
    }
}

impl State {
    fn new(state: ReplicaState) -> Self {
        let damaged = |(offsets, cause)| Damaged { offsets: Span::new(offsets), cause };
        Self {
            id: state.id.into(),
            log: Span::new(state.log_start_offset..state.log_end_offset),
            high_watermark: state.high_watermark.0,
            last_epoch: state.last_epoch.map(|epoch| epoch.0),
            damaged: state.damaged.into_iter().map(damaged).collect(),
            is_repairing: state.is_repairing,
            lost_tail: state.lost_tail.map(|reached| reached.0),
            conflict: state.conflict.map(Span::new),
        }
    }

    fn read(self) -> ReplicaState {
        ReplicaState {
            id: self.id.id(),
            log_start_offset: Offset(self.log.start),
            log_end_offset: Offset(self.log.end),
            high_watermark: Offset(self.high_watermark),
            last_epoch: self.last_epoch.map(LeaderEpoch),
            damaged: self.damaged.into_iter().map(|it| (it.offsets.read(), it.cause)).collect(),
            is_repairing: self.is_repairing,
            lost_tail: self.lost_tail.map(Offset),
            conflict: self.conflict.map(Span::read),
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::base::{PartitionIndex, TopicId, TopicPartition};
    use uuid::Uuid;

    use super::*;

    const ID: TopicPartition =
        TopicPartition { topic: TopicId(Uuid::from_u64_pair(1, 2)), partition: PartitionIndex(3) };
    const RANGE: Range<Offset> = Offset(4)..Offset(5);

    #[test]
    fn requests_survive_encoding_within_their_bound() {
        let (leader_epoch, target) = (LeaderEpoch(6), Offset(7));
        let wanted = WantedRange { id: ID, offsets: RANGE, history: vec![(leader_epoch, target)] };
        for request in [
            ReplicaRequest::States(None),
            ReplicaRequest::States(Some(vec![])),
            ReplicaRequest::Offer(wanted.clone()),
            ReplicaRequest::Read(wanted),
            ReplicaRequest::AcceptLoss(ID, vec![RANGE]),
            ReplicaRequest::LostObject(ID, Offset(3)..Offset(7)),
            ReplicaRequest::Compacted(vec![CompactionQuery { id: ID, leader_epoch, target }]),
        ] {
            assert_eq!(ReplicaRequest::decode(request.clone().encode()), Some(request));
        }
        let too_many = ReplicaRequest::States(Some(vec![ID; REPLICA_STATES_MAX + 1]));
        assert_eq!(ReplicaRequest::decode(too_many.encode()), None);
    }

    #[test]
    fn responses_survive_encoding() {
        let state = ReplicaState {
            id: ID,
            log_start_offset: Offset(1),
            log_end_offset: Offset(9),
            high_watermark: Offset(8),
            last_epoch: Some(LeaderEpoch(0)),
            damaged: vec![(RANGE, "cause".to_owned())],
            is_repairing: true,
            lost_tail: Some(Offset(10)),
            conflict: Some(Offset(6)..Offset(7)),
        };
        for response in [
            ReplicaResponse::States(vec![state]),
            ReplicaResponse::Offer { deleted_below: Offset(0), intact: vec![RANGE] },
            ReplicaResponse::Batches { records: Bytes::from_static(b"r"), next: Offset(2) },
            ReplicaResponse::Lost(vec![RANGE]),
            ReplicaResponse::Compacted(vec![Offset(0), Offset(1)]),
            ReplicaResponse::Rejected("reason".to_owned()),
        ] {
            assert_eq!(ReplicaResponse::decode(response.clone().encode()), Some(response));
        }
    }

    #[test]
    fn an_id_keeps_its_tags_and_types() {
        let topic = TopicId(Uuid::from_u64_pair(1, 2));
        let id = TopicPartition { topic, partition: PartitionIndex(3) };
        let encoded = [9, 1, 0, 0, 0, 0, 0, 0, 0, 17, 2, 0, 0, 0, 0, 0, 0, 0, 24, 3];
        assert_eq!(Id::from(id).encode_to_vec(), encoded);
        assert_eq!(Id::decode(&encoded[..]).unwrap().id(), id);
    }
}
