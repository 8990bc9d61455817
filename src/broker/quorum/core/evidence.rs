//! The encoding of what nodes remember about each other (see `rollback`).
//!
//! It is an additional protobuf field of Raft's messages and of the hard state. It therefore needs no
//! round trip and no sync of its own, and releases that do not know it skip it.

use std::collections::BTreeMap;

use prost::Message as _;

use super::history::History;

/// The protobuf field that the core adds to the hard state and to messages. Far above the field
/// numbers of the Raft library.
const EVIDENCE_FIELD: u32 = 1_000;

/// What a peer's store is known to have held. No crash takes either number back.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(super) struct Floor {
    /// A term in which the peer has sent a message.
    #[prost(uint64, tag = "1")]
    pub(super) term: u64,
    /// A committed entry that it has acknowledged.
    #[prost(uint64, tag = "2")]
    pub(super) index: u64,
}

impl Floor {
    pub(super) fn raise(&mut self, other: Self) {
        self.term = self.term.max(other.term);
        self.index = self.index.max(other.index);
    }
}

/// The hard state has the first two fields, and a message has all.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct Evidence {
    #[prost(message, required, tag = "1")]
    pub(super) history: History,
    /// By the peer ID of each voter.
    #[prost(btree_map = "uint64, message", tag = "2")]
    pub(super) floors: BTreeMap<u64, Floor>,
    /// The term of the sender's last entry.
    #[prost(uint64, tag = "3")]
    pub(super) last_term: u64,
    /// The index of the sender's last entry.
    #[prost(uint64, tag = "4")]
    pub(super) last_index: u64,
    /// Whether the sender knows that its store went back in time.
    #[prost(bool, tag = "5")]
    pub(super) is_rolled_back: bool,
    /// Whether the receiver may follow the sender although the receiver's store went back in time.
    #[prost(bool, tag = "6")]
    pub(super) has_best_log: bool,
}

impl Evidence {
    pub(super) fn read(carrier: &impl protobuf::Message) -> Option<Self> {
        let field = carrier.get_unknown_fields().get(EVIDENCE_FIELD)?;
        Self::decode(&field.length_delimited.last()?[..]).ok()
    }

    pub(super) fn attach_to(&self, carrier: &mut impl protobuf::Message) {
        carrier.mut_unknown_fields().add_length_delimited(EVIDENCE_FIELD, self.encode_to_vec());
    }
}
