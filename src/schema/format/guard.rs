//! Keeps a parser's panic or deep recursion from ending the node.

use ottla_core::base::{Panicked, contain_panic};

/// The stack that a parser may use. The limits on nesting keep it well below this.
const STACK_REQUIRED: usize = 48 << 20;
/// Address space, of which only the pages in use cost memory.
const STACK_SIZE: usize = 64 << 20;

/// Runs `work` on a stack that is large enough for any parser. Each call into a schema does this,
/// so a loop over many records saves time by calling it once around the loop.
pub fn with_large_stack<T>(work: impl FnOnce() -> T) -> T {
    stacker::maybe_grow(STACK_REQUIRED, STACK_SIZE, work)
}

pub(super) fn guarded<T>(parse: impl FnOnce() -> T) -> Result<T, Panicked> {
    with_large_stack(|| contain_panic(parse))
}
