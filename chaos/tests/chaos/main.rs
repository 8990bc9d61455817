//! Chaos tests: deterministic simulations, one live smoke run, and the long live runs.

#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod live;
mod sim;
mod smoke;
