//! Transactions: the transactional producer and the admin calls. References: KIP-98, KIP-360,
//! KIP-447, KIP-664 and KIP-890.

mod admin;
mod error;
mod producer;
mod requests;

pub use self::{
    admin::{ProducerState, TransactionDescription, TransactionFilter, TransactionListing},
    error::TransactionError,
    producer::{TransactionConfig, TransactionalProducer},
};
