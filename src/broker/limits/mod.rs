//! What clients may use: memory budgets ([`budget`]), rate quotas ([`quota`]), and the time that
//! a disk may take ([`stall`]).

pub(crate) mod budget;
pub(crate) mod quota;
pub(crate) mod stall;
