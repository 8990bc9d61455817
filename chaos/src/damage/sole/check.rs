//! The guarantee for a sole replica: it loses only destroyed records, and reports exactly those.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use super::harm::Harm;
use crate::{check::Kind, history::Number};

/// What a node reported of one log, and what it served after its losses were accepted.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// For an internal topic, each record counts as number 0.
    pub(super) served: BTreeMap<i64, Number>,
    pub(super) end_offset: i64,
    /// The ranges that `accept-loss` gave up.
    pub(super) given_up: Vec<Range<i64>>,
    /// From the log's end to an offset that it once reached. It may have reached further.
    pub(super) lost_tail: Option<Range<i64>>,
}

impl Outcome {
    pub(super) fn reports(&self, offset: i64) -> bool {
        self.given_up.iter().any(|range| range.contains(&offset))
            || self.lost_tail.as_ref().is_some_and(|tail| offset >= tail.start)
    }
}

/// The violations for one log. `undecided` has the records whose write may or may not have succeeded.
pub(super) fn check(
    acknowledged: &BTreeMap<i64, Number>,
    undecided: &BTreeSet<Number>,
    harm: &Harm,
    outcome: &Outcome,
) -> Vec<(Kind, String)> {
    let mut violations = Vec::new();
    let mut reject = |kind, problem: &str, offsets: Vec<i64>| {
        if !offsets.is_empty() {
            violations.push((kind, format!("the offsets {:?} {problem}", ranges(offsets))));
        }
    };
    let missing = || acknowledged.keys().copied().filter(|at| !outcome.served.contains_key(at));
    let needless = missing().filter(|at| !harm.destroyed.contains(at));
    reject(Kind::LostWrite, "are lost, but were not destroyed", needless.collect());

    let is_traceless = |at| at >= outcome.end_offset && harm.traceless.contains_key(&at);
    let silent = missing().filter(|at| !outcome.reports(*at) && !is_traceless(*at));
    reject(Kind::LostWrite, "are lost without a report", silent.collect());

    let wrong = outcome.served.iter().filter(|&(at, number)| {
        acknowledged.get(at).map_or_else(|| !undecided.contains(number), |it| it != number)
    });
    reject(Kind::Disagreement, "have aborted or other records", wrong.map(|it| *it.0).collect());

    let reported = outcome.given_up.iter().chain(&outcome.lost_tail).cloned().flatten();
    let excess = reported.take(REPORTED_MAX).filter(|at| {
        outcome.served.contains_key(at)
            || !(harm.destroyed.contains(at) || acknowledged.contains_key(at))
    });
    reject(Kind::NodeFailed, "are wrongly reported as lost", excess.collect());

    if let Some(tail) = &outcome.lost_tail
        && !harm.is_end_unknown
        && harm.destroyed.iter().copied().chain(missing()).all(|at| at < tail.start)
    {
        violations.push((Kind::NodeFailed, "an intact tail is reported as lost".to_owned()));
    }
    violations
}

/// More offsets than a run writes. A range that stems from a flipped bit can have any size.
const REPORTED_MAX: usize = 100_000;

/// Joins ascending offsets.
pub(super) fn ranges(offsets: impl IntoIterator<Item = i64>) -> Vec<Range<i64>> {
    let offsets: Vec<_> = offsets.into_iter().collect();
    offsets
        .chunk_by(|one, next| one + 1 == *next)
        .map(|it| it[0]..it[0] + it.len() as i64)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{super::harm::Traceless, *};

    fn destroyed(offsets: Range<i64>) -> Harm {
        Harm { destroyed: offsets.collect(), ..Harm::default() }
    }

    /// A log of ten records without `missing`.
    fn lacking(missing: Range<i64>) -> Outcome {
        let served = (0..10).filter(|at| !missing.contains(at)).map(|at| (at, at as Number));
        let end_offset = if missing.end == 10 { missing.start } else { 10 };
        Outcome { served: served.collect(), end_offset, ..Outcome::default() }
    }

    fn violations(harm: &Harm, outcome: &Outcome) -> String {
        check(&lacking(0..0).served, &BTreeSet::new(), harm, outcome)
            .into_iter()
            .map(|it| it.1)
            .collect()
    }

    #[test]
    fn a_reported_range_must_equal_the_destroyed_one() {
        for (missing, reported, expected) in [
            (3..5, 3..5, ""),
            (3..5, 3..4, "the offsets [4..5] are lost without a report"),
            (3..5, 3..6, "the offsets [5..6] are wrongly reported as lost"),
            (3..7, 3..7, "the offsets [5..7] are lost, but were not destroyed"),
        ] {
            let outcome = Outcome { given_up: vec![reported], ..lacking(missing) };
            assert_eq!(violations(&destroyed(3..5), &outcome), expected);
        }
    }

    #[test]
    fn a_lost_tail_needs_a_loss_or_an_unknown_end() {
        let tail = |missing, tail| Outcome { lost_tail: Some(tail), ..lacking(missing) };
        assert_eq!(violations(&destroyed(8..10), &tail(8..10, 8..9)), "");
        assert!(violations(&destroyed(8..10), &tail(8..10, 8..11)).contains("wrongly"));
        assert!(violations(&destroyed(0..0), &tail(0..0, 10..10)).contains("intact tail"));
        let unknown = Harm { is_end_unknown: true, ..Harm::default() };
        assert_eq!(violations(&unknown, &tail(0..0, 10..10)), "");
    }

    #[test]
    fn only_the_end_of_a_log_can_vanish_without_a_trace() {
        let traceless = (8..10).map(|at| (at, Traceless::JournalEnd)).collect();
        let harm = Harm { traceless, ..destroyed(7..10) };
        assert_eq!(violations(&harm, &lacking(8..10)), "");
        assert!(violations(&harm, &lacking(8..9)).contains("[8..9] are lost without"));
        assert!(violations(&harm, &lacking(7..10)).contains("[7..8] are lost without"));
    }

    #[test]
    fn a_changed_or_repeated_record_is_a_violation() {
        let mut outcome = lacking(0..0);
        outcome.served.extend([(9, 1), (10, 9)]);
        assert!(violations(&Harm::default(), &outcome).contains("[9..11] have aborted or other"));
    }
}
