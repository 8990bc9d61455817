//! The decisions of log repair, without I/O: when a damaged replica tries ([`Schedule`]) and which
//! peer serves which offsets ([`Offers`]). `tasks::storage::repair` carries them out.
//!
//! Reference: Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage", FAST 2018.
#![cfg_attr(doc, doc = include_str!("repair.md"))]

mod offers;
mod schedule;
#[cfg(test)]
mod tests;

pub use self::{
    offers::{Offer, Offers, Step, shared_end, subtract},
    schedule::{Effect, Schedule},
};
