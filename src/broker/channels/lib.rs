//! Connects the coordinators with partitions, also on other nodes: transaction markers
//! ([`txn_channel`]), share state ([`share_channel`]) and delivery to share groups
//! ([`share_leader`]).

pub mod share_channel;
pub mod share_leader;
pub mod txn_channel;
