//! Saves hand-overs between threads on the path of a write.
//!
//! Waking another thread costs more than most steps of a small request. `batch` makes one wake-up serve
//! all partitions of a request, and `inline` lets the thread that has the data run the next step itself.

mod batch;
mod inline;
#[cfg(test)]
mod tests;

pub use self::{
    batch::{Batch, Wakeup, batched, wake_after_batch},
    inline::{next_round, poll_woken, run_inline},
};
