//! Connects the coordinators with partitions, also on other nodes: transaction markers
//! ([`txn_channel`]), share state ([`share_channel`]) and delivery to share groups
//! ([`share_leader`]).

pub(crate) mod share_channel;
pub(crate) mod share_leader;
pub(crate) mod txn_channel;
