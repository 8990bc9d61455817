//! The state machines that are stored in internal topics: [`group`], [`transaction`] and [`share`].
//! [`coordinator`] is the runtime that they share.

pub mod coordinator;
pub mod group;
pub mod share;
pub mod transaction;
