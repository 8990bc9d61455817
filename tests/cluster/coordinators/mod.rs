//! Groups, share state and transactions.

pub(crate) mod consumer_groups;
pub(crate) mod groups;
pub(crate) mod large_groups;
pub(crate) mod recreated_topics;
pub(crate) mod share_dead_letters;
pub(crate) mod share_delivery;
pub(crate) mod share_quotas;
pub(crate) mod share_state;
pub(crate) mod transaction_coordinator;
pub(crate) mod transactional_offsets;
pub(crate) mod transactional_records;
