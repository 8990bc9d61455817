//! What the object store has of partitions and topics.
//!
//! A leader reports it as JSON in a private tagged field of DescribeLogDirs. The broker's
//! `cluster::tiering` defines that format; the console cannot import it.

use kafka_protocol::messages::{ApiKey, DescribeLogDirsResponse};
use ottla_client::ClientError;
use ottla_core::protocol::tags;
use serde::{Deserialize, Serialize};

/// `None` means unknown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Remote {
    is_copy: bool,
    pub(super) size_bytes: Option<u64>,
    upload_lag_bytes: Option<u64>,
    recovery_point_ms: Option<i64>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct PartitionRemote {
    #[serde(flatten)]
    pub(super) totals: Remote,
    local_start_offset: Option<i64>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Reported {
    pub(super) topic: String,
    pub(super) partition: i32,
    pub(super) remote: PartitionRemote,
}

/// The partitions of the response whose topics are in the store.
pub(super) fn decode(response: &DescribeLogDirsResponse) -> Result<Vec<Reported>, ClientError> {
    #[derive(Deserialize)]
    struct Report {
        partitions: Vec<Reported>,
    }
    let Some(json) = response.unknown_tagged_fields.get(&tags::TIERING_REPORT) else {
        return Ok(Vec::new());
    };
    serde_json::from_slice(json).map(|it: Report| it.partitions).map_err(|_| ClientError::Missing {
        api: ApiKey::DescribeLogDirs.into(),
        subject: "the report of tiered storage".into(),
    })
}

/// A topic's totals and its oldest recovery point, if any partition is known to be in the store.
/// A value is unknown if that of any partition is.
pub(super) fn total(partitions: &[Option<Remote>]) -> Option<Remote> {
    let is_copy = partitions.iter().flatten().next()?.is_copy;
    let all = || partitions.iter().map(|it| it.unwrap_or_default());
    let sum =
        |of: fn(Remote) -> Option<u64>| all().try_fold(0_u64, |sum, it| sum.checked_add(of(it)?));
    Some(Remote {
        is_copy,
        size_bytes: sum(|it| it.size_bytes),
        upload_lag_bytes: sum(|it| it.upload_lag_bytes),
        // `None` is the least.
        recovery_point_ms: all().map(|it| it.recovery_point_ms).min().flatten(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_total_is_unknown_if_a_part_is() {
        let remote = |size_bytes, upload_lag_bytes, recovery_point_ms| {
            Some(Remote { is_copy: false, size_bytes, upload_lag_bytes, recovery_point_ms })
        };
        let known = remote(Some(5), Some(1), Some(90));
        assert_eq!(
            total(&[known, remote(Some(7), Some(0), Some(80))]),
            remote(Some(12), Some(1), Some(80))
        );
        assert_eq!(total(&[known, remote(None, Some(2), None)]), remote(None, Some(3), None));
        assert_eq!(total(&[None, known]), remote(None, None, None));
        assert_eq!(total(&[None, None]), None);
    }
}
