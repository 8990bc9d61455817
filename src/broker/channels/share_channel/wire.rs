//! The cluster plane's share messages, as protobuf. Fields are only ever added.

use bytes::Bytes;
use ottla_coordinators::share::{
    DeliveryState, ShareKey, StateBatch, StateError, StateOperation, StoredState,
    coordinator::MAX_BATCHES,
};
use ottla_core::{
    base::{PartitionIndex, TopicId, TopicPartition},
    protocol::ResponseError,
};
use ottla_limits::budget::Owner;
use prost::Message as _;
use uuid::Uuid;

/// The most that a call and its reply take apart from the group id and the batches.
const CALL_BYTES: usize = 512;
const STATE_BATCH_BYTES: usize = 22;

/// A request to one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Call {
    /// To the key's coordinator.
    Operate(ShareKey, StateOperation),
    /// To the partition's leader.
    EndOffset(TopicPartition),
    /// A record batch of dead letters, to the leader of their partition.
    Append(TopicPartition, Bytes),
    /// To the partition's leader, which loads the share partition and charges it to the owner.
    Resume(ShareKey, Owner),
}

/// The results of the calls, in their order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Reply {
    State(StoredState),
    Offset(i64),
    Done,
}

impl Call {
    /// A bound on its encoded size together with that of its reply.
    pub(super) fn max_bytes(&self) -> usize {
        let variable = match self {
            Self::Operate(key, operation) => {
                let batches = match operation {
                    StateOperation::Read { .. } => MAX_BATCHES,
                    StateOperation::Write(update) => update.batches.len(),
                    _ => 0,
                };
                key.group.len() + batches * STATE_BATCH_BYTES
            }
            Self::EndOffset(_) => 0,
            Self::Append(_, batch) => batch.len(),
            Self::Resume(key, _) => key.group.len(),
        };
        CALL_BYTES + variable
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct Calls {
    #[prost(message, repeated, tag = "1")]
    calls: Vec<CallMessage>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct CallMessage {
    #[prost(string, tag = "1")]
    group: String,
    #[prost(bytes = "vec", tag = "2")]
    topic: Vec<u8>,
    #[prost(int32, tag = "3")]
    partition: i32,
    #[prost(oneof = "Action", tags = "4, 5, 6, 7, 8, 9, 10, 11, 12")]
    action: Option<Action>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum Action {
    #[prost(message, tag = "4")]
    Initialize(Initialize),
    /// The leader epoch.
    #[prost(int32, tag = "5")]
    Read(i32),
    #[prost(message, tag = "6")]
    Write(State),
    #[prost(message, tag = "7")]
    Summarize(()),
    #[prost(message, tag = "8")]
    Delete(()),
    #[prost(message, tag = "9")]
    EndOffset(()),
    #[prost(bytes = "bytes", tag = "10")]
    Append(Bytes),
    #[prost(int32, tag = "11")]
    DeleteOlder(i32),
    /// The owner.
    #[prost(fixed64, tag = "12")]
    Resume(u64),
}

#[derive(Clone, PartialEq, prost::Message)]
struct Initialize {
    #[prost(int32, tag = "1")]
    state_epoch: i32,
    #[prost(sint64, tag = "2")]
    start_offset: i64,
    #[prost(fixed64, tag = "3")]
    owner: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct State {
    #[prost(int32, tag = "1")]
    state_epoch: i32,
    #[prost(sint32, tag = "2")]
    leader_epoch: i32,
    #[prost(sint64, tag = "3")]
    start_offset: i64,
    #[prost(sint32, tag = "4")]
    delivery_complete_count: i32,
    /// For each batch: its first offset, last offset, state and delivery count.
    #[prost(int64, repeated, tag = "5")]
    batches: Vec<i64>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Replies {
    #[prost(message, repeated, tag = "1")]
    replies: Vec<ReplyMessage>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ReplyMessage {
    #[prost(sint32, tag = "1")]
    error_code: i32,
    #[prost(string, optional, tag = "2")]
    error_message: Option<String>,
    #[prost(message, optional, tag = "3")]
    state: Option<State>,
    #[prost(int64, optional, tag = "4")]
    offset: Option<i64>,
}

impl State {
    fn encode_state(state: &StoredState) -> Self {
        let numbers = |batch: &StateBatch| {
            [batch.first_offset, batch.last_offset, batch.state as i64, batch.delivery_count.into()]
        };
        Self {
            state_epoch: state.state_epoch,
            leader_epoch: state.leader_epoch,
            start_offset: state.start_offset,
            delivery_complete_count: state.delivery_complete_count,
            batches: state.batches.iter().flat_map(numbers).collect(),
        }
    }

    fn decode_state(&self) -> Option<StoredState> {
        let batch = |numbers: &[i64]| {
            let [first_offset, last_offset, state, count] = *numbers else { return None };
            let state = DeliveryState::from_wire(state.try_into().ok()?)?;
            let delivery_count = count.try_into().ok()?;
            Some(StateBatch { first_offset, last_offset, state, delivery_count })
        };
        Some(StoredState {
            state_epoch: self.state_epoch,
            leader_epoch: self.leader_epoch,
            start_offset: self.start_offset,
            delivery_complete_count: self.delivery_complete_count,
            batches: self.batches.chunks(4).map(batch).collect::<Option<_>>()?,
        })
    }
}

pub(super) fn encode_calls(calls: Vec<Call>) -> Bytes {
    Calls { calls: calls.into_iter().map(encode_call).collect() }.encode_to_vec().into()
}

fn encode_call(call: Call) -> CallMessage {
    let (group, at, action) = match call {
        Call::Operate(key, operation) => {
            let action = match operation {
                StateOperation::Initialize { state_epoch, start_offset, owner } => {
                    Action::Initialize(Initialize { state_epoch, start_offset, owner: owner.0 })
                }
                StateOperation::Read { leader_epoch } => Action::Read(leader_epoch),
                StateOperation::Write(update) => Action::Write(State::encode_state(&update)),
                StateOperation::Summarize => Action::Summarize(()),
                StateOperation::Delete => Action::Delete(()),
                StateOperation::DeleteOlder { state_epoch } => Action::DeleteOlder(state_epoch),
            };
            (key.group.to_string(), key.topic_partition(), action)
        }
        Call::EndOffset(at) => (String::new(), at, Action::EndOffset(())),
        Call::Append(at, batch) => (String::new(), at, Action::Append(batch)),
        Call::Resume(key, owner) => {
            (key.group.to_string(), key.topic_partition(), Action::Resume(owner.0))
        }
    };
    let topic = at.topic.0.as_bytes().to_vec();
    CallMessage { group, topic, partition: at.partition.0, action: Some(action) }
}

pub(super) fn decode_calls(bytes: Bytes) -> Option<Vec<Call>> {
    Calls::decode(bytes).ok()?.calls.into_iter().map(decode_call).collect()
}

fn decode_call(message: CallMessage) -> Option<Call> {
    let topic = TopicId(Uuid::from_slice(&message.topic).ok()?);
    let partition = PartitionIndex(message.partition);
    let key = ShareKey { group: message.group.into(), topic, partition };
    let operation = match message.action? {
        Action::Initialize(Initialize { state_epoch, start_offset, owner }) => {
            StateOperation::Initialize { state_epoch, start_offset, owner: Owner(owner) }
        }
        Action::Read(leader_epoch) => StateOperation::Read { leader_epoch },
        Action::Write(update) => StateOperation::Write(update.decode_state()?),
        Action::Summarize(()) => StateOperation::Summarize,
        Action::Delete(()) => StateOperation::Delete,
        Action::DeleteOlder(state_epoch) => StateOperation::DeleteOlder { state_epoch },
        Action::EndOffset(()) => return Some(Call::EndOffset(TopicPartition { topic, partition })),
        Action::Append(batch) => {
            return Some(Call::Append(TopicPartition { topic, partition }, batch));
        }
        Action::Resume(owner) => return Some(Call::Resume(key, Owner(owner))),
    };
    Some(Call::Operate(key, operation))
}

pub(super) fn encode_replies(replies: Vec<Result<Reply, StateError>>) -> Bytes {
    let encode = |reply| {
        let mut message = ReplyMessage::default();
        match reply {
            Ok(Reply::State(state)) => message.state = Some(State::encode_state(&state)),
            Ok(Reply::Offset(offset)) => message.offset = Some(offset),
            Ok(Reply::Done) => {}
            Err(StateError { code, message: text }) => {
                (message.error_code, message.error_message) = (code.code().into(), text);
            }
        }
        message
    };
    Replies { replies: replies.into_iter().map(encode).collect() }.encode_to_vec().into()
}

pub(super) fn decode_replies(bytes: Bytes) -> Option<Vec<Result<Reply, StateError>>> {
    let decode = |message: ReplyMessage| {
        if let Some(code) = ResponseError::try_from_code(message.error_code.try_into().ok()?) {
            return Some(Err(StateError { code, message: message.error_message }));
        }
        Some(Ok(match message.state {
            Some(state) => Reply::State(state.decode_state()?),
            None => message.offset.map_or(Reply::Done, Reply::Offset),
        }))
    };
    Replies::decode(bytes).ok()?.replies.into_iter().map(decode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_and_replies_round_trip_within_their_bound() {
        let at =
            TopicPartition { topic: TopicId(Uuid::from_u128(7)), partition: PartitionIndex(0) };
        let key = ShareKey { group: "workers".into(), topic: at.topic, partition: at.partition };
        let (first_offset, last_offset, delivery_count) = (i64::MAX - 2, i64::MAX - 1, i16::MAX);
        let batch = StateBatch {
            first_offset,
            last_offset,
            state: DeliveryState::Archiving,
            delivery_count,
        };
        let state = StoredState {
            state_epoch: 1,
            leader_epoch: 2,
            start_offset: -1,
            delivery_complete_count: -1,
            batches: vec![batch; 1_000],
        };
        let operations = [
            StateOperation::Initialize { state_epoch: 0, start_offset: -1, owner: Owner(u64::MAX) },
            StateOperation::Read { leader_epoch: 0 },
            StateOperation::Write(state.clone()),
            StateOperation::Summarize,
            StateOperation::Delete,
            StateOperation::DeleteOlder { state_epoch: 0 },
        ];
        let mut calls = operations.map(|operation| Call::Operate(key.clone(), operation)).to_vec();
        calls.extend([Call::EndOffset(at), Call::Append(at, Bytes::from_static(b"batch"))]);
        calls.push(Call::Resume(key, Owner(9)));
        assert_eq!(decode_calls(encode_calls(calls.clone())).unwrap(), calls);
        assert!(calls.iter().all(|call| encode_calls(vec![call.clone()]).len() < call.max_bytes()));

        let failed = StateError::new(ResponseError::UnknownServerError, "cause");
        let replies =
            vec![Ok(Reply::Done), Ok(Reply::State(state)), Ok(Reply::Offset(0)), Err(failed)];
        assert_eq!(decode_replies(encode_replies(replies.clone())).unwrap(), replies);
    }
}
