//! The [`group`], [`transaction`] and [`share`] coordinators, and their runtime ([`coordinator`]).
#![cfg_attr(doc, doc = include_str!("README.md"))]

pub mod coordinator;
pub mod group;
pub mod share;
pub mod transaction;
