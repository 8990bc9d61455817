//! Undo log for producer state. Truncation uses it to roll back appends without a replay.
//!
//! After a leader change, a follower often has a batch that the new leader lacks. Writes wait until
//! it has truncated that, and a replay from the last snapshot would scan a whole segment. A clean
//! election truncates only uncommitted records, so only their changes are kept.
//!
//! Invariant: every change by an append that ends after `floor` is kept, oldest first.

use std::{collections::VecDeque, ops::Range};

use ottla_core::base::Offset;

use super::{Former, Producers};

/// The most changes that are kept while the high watermark does not move. Each takes about 300
/// bytes.
const CHANGES_MAX: usize = 1024;
/// The capacity that is kept when everything is committed.
const CHANGES_USUAL: usize = 16;

/// See the module.
#[derive(Debug)]
pub(crate) struct Undo {
    /// The offsets of an append, and what one of its producers was before it.
    changes: VecDeque<(Range<Offset>, Former)>,
    floor: Offset,
}

impl Undo {
    /// For a log that ends at `end`. Nothing before that can be undone.
    pub(crate) const fn new(end: Offset) -> Self {
        Self { changes: VecDeque::new(), floor: end }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// The append of `offsets` has changed a producer.
    pub(crate) fn push(&mut self, offsets: Range<Offset>, former: Former) {
        if self.changes.len() == CHANGES_MAX {
            // All changes of the oldest append are dropped together, because a part cannot undo it.
            self.forget_before(self.changes[0].0.end);
        }
        self.changes.push_back((offsets, former));
    }

    /// Forgets the appends that end at or before `offset`.
    pub(crate) fn forget_before(&mut self, offset: Offset) {
        while let Some((offsets, _)) = self.changes.pop_front_if(|(of, _)| of.end <= offset) {
            self.floor = offsets.end;
        }
        if self.changes.is_empty() {
            self.changes.shrink_to(CHANGES_USUAL);
        }
    }

    /// Undoes the appends that reach beyond `end`, and returns the offset that `producers` then
    /// belongs to. It is below `end` if that is within an append. `None` if the changes are no
    /// longer kept.
    pub(crate) fn rewind(mut self, producers: &mut Producers, end: Offset) -> Option<Offset> {
        if end < self.floor {
            return None;
        }
        let mut at = end;
        while let Some((offsets, former)) = self.changes.pop_back_if(|(of, _)| of.end > end) {
            producers.restore(former, offsets.start);
            at = at.min(offsets.start);
        }
        Some(at)
    }
}
