//! A mirror's problems, each of which states the records whose rows may be wrong. No I/O.

use std::collections::BTreeMap;

use ottla_connect_api::Report;

use super::mirror::Place;
use crate::{commit::Source, now};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Kind {
    /// Starts the key of its problem.
    pub(super) name: &'static str,
    /// Whether it follows from the config, and so affects record after record. After a dismissal, the
    /// run does not report it again.
    pub(super) is_continuous: bool,
}

/// The records of one kind in this run.
struct Tally {
    cause: String,
    since: String,
    count: u64,
    reported_count: u64,
    /// The topic, and the lowest and the highest offset.
    offsets: BTreeMap<Source, (String, i64, i64)>,
}

pub(super) struct Suspects {
    table: String,
    report: Report,
    tallies: BTreeMap<Kind, Tally>,
}

impl Suspects {
    pub(super) const fn new(table: String, report: Report) -> Self {
        Self { table, report, tallies: BTreeMap::new() }
    }

    fn key(&self, name: &str) -> String {
        format!("{name}.{}", self.table)
    }

    /// Whether any run has reported this kind, and no user has dismissed it.
    pub(super) fn is_open(&self, kind: Kind) -> bool {
        self.report.has_past_problem(&self.key(kind.name))
    }

    /// Whether a record has been added since [`Self::clear`].
    pub(super) fn has_records(&self) -> bool {
        !self.tallies.is_empty()
    }

    pub(super) fn clear(&mut self) {
        self.tallies.clear();
    }

    pub(super) fn resolve(&self, name: &str) {
        self.report.resolve_past_problem(&self.key(name));
    }

    /// Reports a problem immediately. `rows` states which rows it affects.
    pub(super) fn raise(&self, name: &str, cause: &str, rows: &str) {
        let message = format!("table '{}': {cause}. Affected, as of {}: {rows}", self.table, now());
        self.report.set_past_problem(&self.key(name), message);
    }

    /// Adds a record, which the next [`Self::report`] includes. The first cause of a kind is kept.
    pub(super) fn add(&mut self, kind: Kind, place: Place<'_>, cause: impl FnOnce() -> String) {
        let tally = self.tallies.entry(kind).or_insert_with(|| Tally {
            cause: cause(),
            since: now(),
            count: 0,
            reported_count: 0,
            offsets: BTreeMap::new(),
        });
        tally.count += 1;
        let Place { source, offset, topic, .. } = place;
        let (_, lowest, highest) =
            tally.offsets.entry(source).or_insert_with(|| (topic.to_owned(), offset, offset));
        (*lowest, *highest) = (offset.min(*lowest), offset.max(*highest));
    }

    /// Reports the kinds that have new records. It precedes each commit.
    pub(super) fn report(&mut self) {
        for (kind, tally) in self.tallies.iter().filter(|(_, it)| it.count > it.reported_count) {
            if kind.is_continuous && tally.reported_count > 0 && !self.is_open(*kind) {
                continue;
            }
            let ranges = tally.offsets.iter().map(|(source, (topic, lowest, highest))| {
                format!("{lowest} to {highest} of {topic}-{}", source.partition)
            });
            let (Tally { cause, count, since, .. }, ranges) = (tally, Vec::from_iter(ranges));
            let rows = format!(
                "the rows of {count} record(s) since {since}, within the offsets {:.1000}",
                ranges.join(", ")
            );
            self.raise(kind.name, cause, &rows);
        }
        self.tallies.values_mut().for_each(|tally| tally.reported_count = tally.count);
    }
}
