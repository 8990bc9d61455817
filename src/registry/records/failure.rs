//! The REST Proxy's error codes, and the conversion of the Kafka client's errors.

use std::fmt::Display;

use ottla_client::{ClientError, SendError, TopicView, WireError};

use crate::error::{ApiError, code};

pub(super) const CLUSTER_NOT_FOUND: u32 = 404;
pub(super) const TOPIC_NOT_FOUND: u32 = 40401;
pub(super) const PARTITION_NOT_FOUND: u32 = 40402;
pub(super) const INSTANCE_NOT_FOUND: u32 = 40403;
pub(super) const WRONG_FORMAT: u32 = 40601;
pub(super) const TIMED_OUT: u32 = 408;
pub(super) const COMMIT_REJECTED: u32 = 409;
pub(super) const INSTANCE_EXISTS: u32 = 40902;
pub(super) const ILLEGAL_STATE: u32 = 40903;
pub(super) const TOPIC_RECREATED: u32 = 409;
pub(super) const TOO_LARGE: u32 = 413;
pub(super) const OUT_OF_RANGE: u32 = 416;
pub(super) const KEY_SCHEMA_MISSING: u32 = 42201;
pub(super) const VALUE_SCHEMA_MISSING: u32 = 42202;
pub(super) const INVALID_DATA: u32 = 42203;
pub(super) const INVALID_CONSUMER_CONFIG: u32 = 42204;
pub(super) const INVALID_SCHEMA: u32 = 42205;
pub(crate) const TOO_MANY_REQUESTS: u32 = 429;
pub(super) const KAFKA_FAILED: u32 = 50002;
pub(super) const KAFKA_RETRIABLE: u32 = 50003;

pub(super) fn bad_request(message: impl Display) -> ApiError {
    ApiError::new(code::BAD_REQUEST, message)
}

pub(super) fn unknown_partition(topic: &TopicView, partition: impl Display) -> ApiError {
    let (name, count) = (&topic.name, topic.partitions.len());
    let message = format!("Partition {partition} not found; topic {name} has {count}, from 0");
    ApiError::new(PARTITION_NOT_FOUND, message)
}

/// Fails unless `topic` has the partition that a record names.
pub(super) fn check_partition(topic: &TopicView, partition: Option<i32>) -> Result<(), ApiError> {
    let unknown = partition.filter(|number| topic.partition(*number).is_none());
    unknown.map_or(Ok(()), |number| Err(unknown_partition(topic, number)))
}

pub(super) fn from_kafka(error: &ClientError) -> ApiError {
    use WireError as E;
    let code = match (error.wire(), error) {
        (Some(E::TopicAuthorizationFailed | E::ClusterAuthorizationFailed), _) => code::FORBIDDEN,
        (Some(E::GroupAuthorizationFailed), _) => code::FORBIDDEN,
        (Some(E::UnknownTopicOrPartition | E::InvalidTopicException), _) => TOPIC_NOT_FOUND,
        (Some(E::InvalidRecord | E::InvalidTimestamp), _) => code::UNPROCESSABLE,
        (Some(E::MessageTooLarge | E::RecordListTooLarge), _) => TOO_LARGE,
        (_, ClientError::RecordTooLarge { .. }) => TOO_LARGE,
        (_, ClientError::OutOfRange { .. }) => OUT_OF_RANGE,
        _ if error.is_retriable() || error.is_unreachable() => KAFKA_RETRIABLE,
        _ => KAFKA_FAILED,
    };
    ApiError::new(code, error)
}

/// The failure of one record. The message states whether the record may be in the log.
pub(super) fn from_send(failed: &SendError) -> ApiError {
    let outcome = if failed.maybe_written { "may have been written" } else { "was not written" };
    let cause = failed.cause.as_ref().unwrap_or(&failed.error);
    ApiError::new(from_kafka(&failed.error).code, format!("The record {outcome}: {cause}"))
}
