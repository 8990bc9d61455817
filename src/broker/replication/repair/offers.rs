//! Which peer serves which part of a damaged range.
//!
//! Invariant: an offer says nothing about offsets at which the two logs may have diverged.

use std::{collections::BTreeMap, ops::Range};

use ottla_core::base::{LeaderEpoch, NodeId, Offset};

/// The offset below which two histories are the same, because both match one leader's log (KIP-101).
pub fn shared_end(ours: &[(LeaderEpoch, Offset)], theirs: &[(LeaderEpoch, Offset)]) -> Offset {
    let ours: BTreeMap<_, _> = ours.iter().copied().collect();
    let shared = theirs.iter().filter_map(|(epoch, end)| Some(*ours.get(epoch)?.min(end)));
    shared.max().unwrap_or(Offset::ZERO)
}

/// The parts of `range` that are in none of `holes`, in order.
pub fn subtract(range: &Range<Offset>, holes: &[Range<Offset>]) -> Vec<Range<Offset>> {
    let mut holes: Vec<_> = holes.iter().filter(|hole| !hole.is_empty()).collect();
    holes.sort_by_key(|hole| hole.start);
    let mut parts = Vec::new();
    let mut from = range.start;
    for hole in holes {
        parts.push(from..hole.start.min(range.end));
        from = from.max(hole.end);
    }
    parts.push(from..range.end);
    parts.retain(|part| !part.is_empty());
    parts
}

/// What one replica has of a range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Offer {
    /// Retention or a user deleted the records below this offset.
    pub deleted_below: Offset,
    pub intact: Vec<Range<Offset>>,
}

impl Offer {
    /// The offer of a log that starts at `log_start` and lacks the offsets in `missing`.
    pub fn new(
        wanted: &Range<Offset>,
        log_start: Offset,
        shared_end: Offset,
        missing: &[Range<Offset>],
    ) -> Self {
        let held = wanted.start.max(log_start)..wanted.end.min(shared_end);
        // Beyond the shared history, the peer's deletion may have been of other records.
        Self { deleted_below: log_start.min(shared_end), intact: subtract(&held, missing) }
    }

    /// The end of the intact part that contains `offset`.
    pub fn intact_from(&self, offset: Offset) -> Option<Offset> {
        self.intact.iter().find(|part| part.contains(&offset)).map(|part| part.end)
    }
}

/// What to do about the first offsets of a range, up to `end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Copy {
        peer: NodeId,
        end: Offset,
    },
    /// Raise the log start offset.
    Delete {
        end: Offset,
    },
    /// No peer that responded has them.
    Missing {
        end: Offset,
    },
}

/// The offers of the peers that responded.
#[derive(Debug, Default)]
pub struct Offers(pub BTreeMap<NodeId, Offer>);

impl Offers {
    /// The next step for `left`, which is not empty. Every step ends after `left.start`.
    pub fn next_step(&self, left: &Range<Offset>) -> Step {
        let sources =
            self.0.iter().filter_map(|(peer, offer)| Some((offer.intact_from(left.start)?, *peer)));
        // A copy is preferred to a deletion, and the longest offer needs the fewest steps.
        if let Some((end, peer)) = sources.max() {
            return Step::Copy { peer, end: end.min(left.end) };
        }
        let deleted_below = self.0.values().map(|offer| offer.deleted_below).max();
        if let Some(end) = deleted_below.filter(|end| *end > left.start) {
            return Step::Delete { end };
        }
        let starts = self.0.values().flat_map(|offer| &offer.intact).map(|part| part.start);
        Step::Missing {
            end: starts.filter(|start| *start > left.start).fold(left.end, Offset::min),
        }
    }
}
