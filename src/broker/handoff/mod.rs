//! Saves hand-overs between threads on the path of a write.
//!
//! Waking another thread costs more than most steps of a small request. `inline` lets the thread that
//! has the data run the next step itself.

mod inline;
#[cfg(test)]
mod tests;

pub(crate) use self::inline::{poll_woken, run_inline};
