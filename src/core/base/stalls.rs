//! Lets a simulation delay the jobs of one thread pool, such as the reads of a log directory.
//!
//! The constructors of simulated pools are released and can gain no argument, so a pool takes its
//! [`Stall`] from the thread that creates it. Pools with real threads never do.

use std::{cell::RefCell, sync::Arc, time::Duration};

/// Maps the name of a pool to the extra delay of a job that starts now.
pub type Stall = Arc<dyn Fn(&str) -> Duration + Send + Sync>;

thread_local! {
    static CURRENT: RefCell<Option<Stall>> = const { RefCell::new(None) };
}

/// Applies `stall` to the simulated pools that `create` returns, and to their siblings.
pub fn with<T>(stall: Stall, create: impl FnOnce() -> T) -> T {
    let outer = CURRENT.replace(Some(stall));
    let created = create();
    CURRENT.set(outer);
    created
}

/// The stall of the enclosing call of [`with`].
#[must_use]
pub fn current() -> Option<Stall> {
    CURRENT.with_borrow(Clone::clone)
}
