//! Deterministic simulations of the metadata quorum and, in [`replica`], of a partition's replicas.
//!
//! A run of the quorum is a heap of events in virtual time. Nodes crash at any time, and at chosen
//! points before and after each persist, send, apply and install. Administrators add, promote,
//! demote, replace and remove peers, and disks are lost. [`check`] has the invariants. At the end
//! the cluster must have a leader and the requested members, and must commit again. `linear`
//! checks the clients' history.
//!
//! [`story`] runs the commands of a text file instead, and compares the output with the file.
//!
//! Nothing here reads a clock or draws a random number that does not come from the seed.
#![cfg_attr(doc, doc = include_str!("../README.md"))]

pub mod check;
mod heap;
mod linear;
mod machine;
mod outcome;
pub mod replica;
pub mod sim;
pub mod story;
pub mod sweep;

pub use outcome::{Options, Outcome, Trace};
pub use sim::run;
