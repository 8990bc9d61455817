//! What the quorum's driver counts.

use metrics::{Counter, Histogram, counter, describe_counter, describe_histogram, histogram};
use protobuf::Message as _;

use super::raftpb::{Message, MessageType};

pub(super) struct Metrics {
    pub(super) commit_seconds: Histogram,
    appended_entries: Counter,
    received_entries: Counter,
    sent_bytes: Counter,
    received_bytes: Counter,
    sent_requests: Counter,
    received_responses: Counter,
}

impl Metrics {
    /// Registers with the current recorder.
    pub(super) fn new() -> Self {
        const COMMIT: &str = "ottla_raft_commit_duration_seconds";
        describe_histogram!(
            COMMIT,
            "Time from the leader's append of an entry until it is applied."
        );
        let count = |name: &'static str, help: &'static str| {
            describe_counter!(name, help);
            counter!(name)
        };
        Self {
            commit_seconds: histogram!(COMMIT),
            appended_entries: count(
                "ottla_raft_appended_entries_total",
                "Raft entries that this node appended as the leader.",
            ),
            received_entries: count(
                "ottla_raft_received_entries_total",
                "Raft entries that this node copied from a leader.",
            ),
            sent_bytes: count(
                "ottla_raft_sent_bytes_total",
                "Bytes of Raft messages to peers, excluding snapshots.",
            ),
            received_bytes: count(
                "ottla_raft_received_bytes_total",
                "Bytes of Raft messages from peers, excluding snapshots.",
            ),
            sent_requests: count("ottla_raft_sent_requests_total", "Raft requests to peers."),
            received_responses: count(
                "ottla_raft_received_responses_total",
                "Raft responses from peers.",
            ),
        }
    }

    pub(super) fn count_entries(&self, entries: usize, is_leader: bool) {
        let counter = if is_leader { &self.appended_entries } else { &self.received_entries };
        counter.increment(entries as u64);
    }

    pub(super) fn count_sent(&self, message: &Message) {
        self.sent_bytes.increment(u64::from(message.compute_size()));
        self.sent_requests.increment(u64::from(!is_response(message)));
    }

    pub(super) fn count_received(&self, message: &Message) {
        self.received_bytes.increment(u64::from(message.compute_size()));
        self.received_responses.increment(u64::from(is_response(message)));
    }
}

fn is_response(message: &Message) -> bool {
    matches!(
        message.get_msg_type(),
        MessageType::MsgAppendResponse
            | MessageType::MsgHeartbeatResponse
            | MessageType::MsgRequestVoteResponse
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgReadIndexResp
    )
}
