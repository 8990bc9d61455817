//! How much a run of the queue workload gave the checks to work on.

use super::{Facts, Index, applies, locks};
use crate::{
    check::{Anomaly, Kind},
    history::{Op, TransactionOutcome, queue::Action},
};

/// A run with fewer accepts may lack the rarer events by chance, if faults fill most of it.
const ACCEPTS_FOR_ALL_EVENTS: usize = 2_000;
/// How many of the first [`counts`] every run has.
const CERTAIN_EVENTS: usize = 4;

/// The counts of a history of the queue workload, in one line. `None` for another workload.
#[must_use]
pub fn queue_summary(ops: &[Op]) -> Option<String> {
    applies(ops).then(|| line(&counts(&Index::new(ops))))
}

/// Reports a run that did too little for its checks to mean anything.
pub(super) fn idle(index: &Index<'_>) -> Option<Anomaly> {
    let counts = counts(index);
    let is_long = counts[0].0 >= ACCEPTS_FOR_ALL_EVENTS;
    let required = if is_long { &counts[..] } else { &counts[..CERTAIN_EVENTS] };
    required.iter().any(|(count, _)| *count == 0).then(|| {
        let says = format!("the run did too little work to check: {}", line(&counts));
        Anomaly::of_cluster(Kind::NoWork, says)
    })
}

fn line(counts: &[(usize, &str)]) -> String {
    let counts: Vec<_> = counts.iter().map(|(count, what)| format!("{count} {what}")).collect();
    format!("queue: {}", counts.join(", "))
}

fn counts(index: &Index<'_>) -> [(usize, &'static str); 9] {
    let confirmed = |action| index.offsets.values().filter_map(|it| it.confirmed(action)).count();
    let outcome = |facts: &Facts<'_>| Some(index.writes.get(&facts.number()?)?.outcome);
    let (mut dead_letters, mut aborted, mut compacted, mut expired) = (0, 0, 0, 0);
    for ((partition, offset), facts) in &index.offsets {
        let Some((end, _)) = index.ends.get(partition) else { continue };
        let is_gone =
            outcome(facts) == Some(TransactionOutcome::Committed) && facts.in_log.is_none();
        dead_letters += facts.dead_letters.len();
        aborted += usize::from(outcome(facts) == Some(TransactionOutcome::Aborted));
        compacted += usize::from(is_gone && end.is_compacted);
        expired += usize::from(*offset < end.log_start_offset);
    }
    [
        (confirmed(Action::Accept), "accepted"),
        (confirmed(Action::Renew), "renewed"),
        (locks::pairs(index).len(), "pairs of deliveries under one leader"),
        (aborted, "aborted"),
        (confirmed(Action::Release), "released"),
        (confirmed(Action::Reject), "rejected"),
        (dead_letters, "dead letters"),
        (compacted, "compacted"),
        (expired, "expired"),
    ]
}
