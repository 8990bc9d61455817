//! What clients may use: memory budgets ([`budget`]) and rate quotas ([`quota`]).

pub(crate) mod budget;
pub(crate) mod quota;
