//! What the newest appends changed of the producers' state, so that a cut can take it back.
//!
//! When a leader changes, a follower often holds a batch that the next leader did not get. Writes wait
//! until it has cut that off, and to replay its producers from the last snapshot means to walk over a
//! whole segment. Only what is not committed is cut after a clean election, so only that is kept here.
//!
//! Invariant: every change by an append that ends after `floor` is kept, oldest first.

use std::{collections::VecDeque, ops::Range};

use ottla_core::base::Offset;

use super::{Former, Producers};

/// The most changes that are kept while the high watermark stands still; some 300 bytes each.
const CHANGES_MAX: usize = 1024;
/// For how many there stays room when all is committed.
const CHANGES_USUAL: usize = 16;

/// See the module.
#[derive(Debug)]
pub(crate) struct Undo {
    /// The offsets of an append, and what one of its producers was before it.
    changes: VecDeque<(Range<Offset>, Former)>,
    floor: Offset,
}

impl Undo {
    /// Of a log that ends at `end`, before which nothing can be taken back.
    pub(crate) const fn new(end: Offset) -> Self {
        Self { changes: VecDeque::new(), floor: end }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// The append of `offsets` has changed a producer.
    pub(crate) fn push(&mut self, offsets: Range<Offset>, former: Former) {
        if self.changes.len() == CHANGES_MAX {
            self.forget_before(self.changes[0].0.end);
        }
        self.changes.push_back((offsets, former));
    }

    /// Forgets the appends that lie wholly before `offset`.
    pub(crate) fn forget_before(&mut self, offset: Offset) {
        while let Some((offsets, _)) = self.changes.pop_front_if(|(of, _)| of.end <= offset) {
            self.floor = offsets.end;
        }
        if self.changes.is_empty() {
            self.changes.shrink_to(CHANGES_USUAL);
        }
    }

    /// Takes back the appends that reach beyond `end`. Returns the offset whose state `producers` is
    /// then, which lies before `end` where that is within an append; none where too much is forgotten.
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
