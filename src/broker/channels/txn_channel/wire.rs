//! The cluster plane's transaction messages, as protobuf. Fields are only ever added.

use bytes::Bytes;
use ottla_core::{
    base::{ProducerEpoch, ProducerId},
    protocol::{ResponseError, batch::Marker},
};
use prost::Message as _;

use super::Registration;

/// A request about one producer and some partitions. The response has one error code per partition.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Call {
    #[prost(int64, tag = "1")]
    producer_id: i64,
    #[prost(int32, tag = "2")]
    producer_epoch: i32,
    #[prost(message, repeated, tag = "3")]
    partitions: Vec<Partition>,
    #[prost(oneof = "Action", tags = "4, 5")]
    action: Option<Action>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum Action {
    #[prost(message, tag = "4")]
    Register(Register),
    #[prost(message, tag = "5")]
    WriteMarker(WriteMarker),
}

#[derive(Clone, PartialEq, prost::Message)]
struct Partition {
    #[prost(string, tag = "1")]
    topic: String,
    #[prost(int32, tag = "2")]
    index: i32,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Register {
    #[prost(string, tag = "1")]
    transactional_id: String,
    #[prost(bool, tag = "2")]
    verify_only: bool,
    #[prost(string, tag = "3")]
    principal: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WriteMarker {
    #[prost(bool, tag = "1")]
    committed: bool,
    #[prost(int32, tag = "2")]
    coordinator_epoch: i32,
    #[prost(int32, tag = "3")]
    transaction_version: i32,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Results {
    #[prost(sint32, repeated, tag = "1")]
    error_codes: Vec<i32>,
}

impl Call {
    pub(super) fn register(registration: Registration<'_>) -> Self {
        let Registration { producer_id, producer_epoch, partitions, verify_only, .. } =
            registration;
        let transactional_id = registration.transactional_id.to_owned();
        let principal = registration.principal.to_owned();
        let action = Action::Register(Register { transactional_id, verify_only, principal });
        Self::new(producer_id, producer_epoch, partitions, action)
    }

    pub(super) fn write_marker(partitions: &[(&str, i32)], marker: Marker) -> Self {
        let action = Action::WriteMarker(WriteMarker {
            committed: marker.committed,
            coordinator_epoch: marker.coordinator_epoch,
            transaction_version: marker.transaction_version.into(),
        });
        Self::new(marker.producer_id, marker.producer_epoch, partitions, action)
    }

    fn new(
        id: ProducerId,
        epoch: ProducerEpoch,
        partitions: &[(&str, i32)],
        action: Action,
    ) -> Self {
        let partition =
            |&(topic, index): &(&str, i32)| Partition { topic: topic.to_owned(), index };
        let partitions = partitions.iter().map(partition).collect();
        Self { producer_id: id.0, producer_epoch: epoch.0.into(), partitions, action: Some(action) }
    }

    pub(super) fn from_bytes(bytes: Bytes) -> Option<Self> {
        Self::decode(bytes).ok()
    }

    pub(super) fn to_bytes(&self) -> Bytes {
        self.encode_to_vec().into()
    }

    pub(super) fn partition_count(&self) -> usize {
        self.partitions.len()
    }

    pub(super) fn partitions(&self) -> Vec<(&str, i32)> {
        self.partitions.iter().map(|partition| (&*partition.topic, partition.index)).collect()
    }

    pub(super) fn marker(&self) -> Option<Marker> {
        let Some(Action::WriteMarker(write)) = &self.action else { return None };
        Some(Marker {
            producer_id: ProducerId(self.producer_id),
            producer_epoch: ProducerEpoch(self.producer_epoch.try_into().ok()?),
            committed: write.committed,
            coordinator_epoch: write.coordinator_epoch,
            transaction_version: write.transaction_version.try_into().ok()?,
        })
    }

    pub(super) fn registration<'a>(
        &'a self,
        partitions: &'a [(&'a str, i32)],
    ) -> Option<Registration<'a>> {
        let Some(Action::Register(register)) = &self.action else { return None };
        Some(Registration {
            principal: &register.principal,
            transactional_id: &register.transactional_id,
            producer_id: ProducerId(self.producer_id),
            producer_epoch: ProducerEpoch(self.producer_epoch.try_into().ok()?),
            partitions,
            verify_only: register.verify_only,
        })
    }
}

pub(super) fn encode_results(results: &[Result<(), ResponseError>]) -> Bytes {
    let code = |result: &Result<(), ResponseError>| result.err().map_or(0, |it| it.code().into());
    Results { error_codes: results.iter().map(code).collect() }.encode_to_vec().into()
}

pub(super) fn decode_results(bytes: Bytes) -> Option<Vec<Result<(), ResponseError>>> {
    let result =
        |code: i32| Some(ResponseError::try_from_code(code.try_into().ok()?).map_or(Ok(()), Err));
    Results::decode(bytes).ok()?.error_codes.into_iter().map(result).collect()
}
