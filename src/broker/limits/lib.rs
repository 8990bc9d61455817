//! What clients may use: memory budgets ([`budget`]), rate quotas ([`quota`]), and the time that
//! a disk may take ([`stall`]).
#![cfg_attr(doc, doc = include_str!("README.md"))]

pub mod budget;
pub mod quota;
pub mod stall;
