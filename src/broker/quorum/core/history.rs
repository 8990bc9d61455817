//! A summary of a node's committed log, for detecting that two nodes have different histories.
//!
//! Raft identifies an entry by its index and term. That fails if a majority of the voters goes back
//! in time, because they use both again for other entries. A history therefore also has a random ID
//! for each term's leader. It outlives log compaction.
//!
//! A history may be incomplete, but everything in it is true. A contradiction between two histories
//! is therefore proof, and a missing term or ID is not.

/// How many of the newest terms a history keeps. Every Raft message carries them.
const TERMS_MAX: usize = 16;

/// What a node knows about one term.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
struct Term {
    #[prost(uint64, tag = "1")]
    term: u64,
    /// The lowest index of this term that is known to be committed, or 0.
    #[prost(uint64, tag = "2")]
    first: u64,
    /// The highest such index, or 0.
    #[prost(uint64, tag = "3")]
    last: u64,
    /// The random ID of the leader's incarnation, or 0 if it is unknown.
    #[prost(fixed32, tag = "4")]
    leader: u32,
}

impl Term {
    const fn contradicts(&self, other: &Self) -> bool {
        if self.term == other.term {
            return self.leader != 0 && other.leader != 0 && self.leader != other.leader;
        }
        let (earlier, later) = if self.term < other.term { (self, other) } else { (other, self) };
        // Terms never decrease along one log, so a later term starts after an earlier one ends.
        later.first != 0 && earlier.last >= later.first
    }
}

/// See the module.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct History {
    /// In ascending order.
    #[prost(message, repeated, tag = "1")]
    terms: Vec<Term>,
}

impl History {
    /// Whether the two cannot describe the same Raft log.
    pub fn contradicts(&self, other: &Self) -> bool {
        other.newest().any(|theirs| self.newest().any(|ours| ours.contradicts(theirs)))
    }

    pub(super) fn record_commit(&mut self, term: u64, index: u64) {
        self.update(term, |known| {
            known.first = if known.first == 0 { index } else { known.first.min(index) };
            known.last = known.last.max(index);
        });
    }

    pub(super) fn record_leader(&mut self, term: u64, leader: u32) {
        self.update(term, |known| known.leader = leader);
    }

    /// Adds what the leader knows about the log up to `commit`. A snapshot does not carry that.
    pub(super) fn adopt(&mut self, leaders: &Self, commit: u64) {
        for known in leaders.newest() {
            if known.leader != 0 {
                self.record_leader(known.term, known.leader);
            }
            if (1..=commit).contains(&known.first) {
                self.record_commit(known.term, known.first);
                self.record_commit(known.term, known.last.min(commit));
            }
        }
    }

    fn newest(&self) -> impl Iterator<Item = &Term> {
        self.terms.iter().rev().take(TERMS_MAX)
    }

    fn update(&mut self, term: u64, change: impl FnOnce(&mut Term)) {
        let at = self.terms.binary_search_by_key(&term, |known| known.term).unwrap_or_else(|at| {
            self.terms.insert(at, Term { term, ..Term::default() });
            at
        });
        change(&mut self.terms[at]);
        if self.terms.len() > TERMS_MAX {
            self.terms.remove(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A log with one entry of each of `terms`, whose last term was led by `leader`.
    fn history(terms: &[u64], leader: u32) -> History {
        let mut history = History::default();
        (1..).zip(terms).for_each(|(index, term)| history.record_commit(*term, index));
        history.record_leader(terms[terms.len() - 1], leader);
        history
    }

    #[test]
    fn only_different_committed_entries_or_leaders_contradict() {
        let ours = history(&[1, 1, 2, 2], 7);
        let cases: [(&[u64], u32, bool); 7] = [
            (&[1], 5, false),
            (&[1, 1, 2], 7, false),
            (&[1, 1, 2, 2], 0, false),
            (&[1, 1, 2, 2, 3], 8, false),
            (&[1, 1, 2, 2], 8, true),
            (&[1, 1, 2, 3], 8, true),
            (&[1, 1, 1], 0, true),
        ];
        for (terms, leader, expected) in cases {
            let theirs = history(terms, leader);
            assert_eq!(ours.contradicts(&theirs), expected, "{terms:?}");
            assert_eq!(theirs.contradicts(&ours), expected, "{terms:?}");
        }
    }

    #[test]
    fn a_follower_adopts_only_what_it_has_committed() {
        let mut follower = History::default();
        follower.adopt(&history(&[1, 1, 1], 7), 2);
        assert_eq!(follower, history(&[1, 1], 7));
    }

    #[test]
    fn the_oldest_terms_are_dropped() {
        let long = history(&(1..=100).collect::<Vec<_>>(), 7);
        assert_eq!((long.terms.len(), long.terms[TERMS_MAX - 1].term), (TERMS_MAX, 100));
    }
}
