//! What clients may use: memory budgets ([`budget`]), rate quotas ([`quota`]), and the time that
//! a disk may take ([`stall`]).

pub mod budget;
pub mod quota;
pub mod stall;
