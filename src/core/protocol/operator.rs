//! Ottla's extension of the quorum APIs for `ottla cluster` and `ottla quorum`: one private tagged
//! field. A request with the field needs the same ACL as one without.
//!
//! - In DescribeQuorum, the field holds a [`Query`]. The response's field then holds the JSON that
//!   the operator HTTP endpoint returns for that [`Report`].
//! - In AddRaftVoter and RemoveRaftVoter, the empty field selects the HTTP endpoint's rules: the
//!   nil directory id matches any, and a change that is already in effect succeeds.
//! - In AddRaftVoter, a field that holds a node id transfers the quorum's leadership to that node.
//!
//! Brokers without the extension ignore the field. A transfer is therefore sent with the voter id
//! -1, which such a broker rejects instead of promoting a learner.

use bytes::Bytes;

/// The tag of the field, far above those that Kafka assigns.
pub const TAG: i32 = crate::protocol::tags::OPERATOR;

/// What a DescribeQuorum request selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Report {
    /// An empty report, which shows that the broker has the extension.
    Probe = 0,
    /// The body of `GET /quorum`.
    Quorum = 1,
    /// The body of `GET /cluster/status`.
    Status = 2,
}

/// The field of a DescribeQuorum request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Query {
    /// The report to return.
    pub report: Report,
    /// How long the broker may wait for other nodes.
    pub timeout_ms: u32,
}

impl Query {
    /// The value of the tagged field.
    #[must_use]
    pub fn encode(self) -> Bytes {
        let mut value = vec![self.report as u8];
        value.extend(self.timeout_ms.to_be_bytes());
        value.into()
    }

    /// Returns `None` if `value` is malformed or names a report of a later release.
    #[must_use]
    pub fn decode(value: &[u8]) -> Option<Self> {
        let (kind, timeout) = value.split_first()?;
        let all = [Report::Probe, Report::Quorum, Report::Status];
        let report = all.into_iter().find(|report| *report as u8 == *kind)?;
        Some(Self { report, timeout_ms: u32::from_be_bytes(timeout.try_into().ok()?) })
    }
}

/// The field of an AddRaftVoter request that transfers the leadership to `node`.
#[must_use]
pub fn encode_transfer(node: u32) -> Bytes {
    Bytes::copy_from_slice(&node.to_be_bytes())
}

/// The node that an AddRaftVoter request transfers the leadership to, if its field names one.
#[must_use]
pub fn decode_transfer(value: &[u8]) -> Option<u32> {
    value.try_into().ok().map(u32::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_round_trip_and_malformed_ones_are_rejected() {
        let query = Query { report: Report::Status, timeout_ms: 2_000 };
        assert_eq!(Query::decode(&query.encode()), Some(query));
        for value in [&[][..], &[1], &[9, 0, 0, 0, 0], &[1, 0, 0, 0, 0, 0]] {
            assert_eq!(Query::decode(value), None, "{value:?}");
        }
        assert_eq!(decode_transfer(&encode_transfer(7)), Some(7));
        assert_eq!([decode_transfer(&[]), decode_transfer(&[7])], [None, None]);
    }
}
