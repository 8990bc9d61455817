//! Summarizes a push, pull or ad-hoc query's errors for its client.

use std::fmt::Write as _;

use crate::{model::Rejected, runtime::SharedStatistics};

/// The causes that a query keeps, and the length of each.
const CAUSES: usize = 3;
const CAUSE_CHARS: usize = 300;

/// The first distinct causes of a query's errors.
#[derive(Debug, Clone, Default)]
pub(crate) struct Causes {
    first: Vec<Cause>,
    /// Whether an error may have left its row in the results, as a failed expression does.
    may_have_kept_row: bool,
}

#[derive(Debug, Clone)]
struct Cause {
    message: String,
    count: u64,
    /// The topic, partition and offset of the first record.
    example: Option<(String, i32, i64)>,
}

impl Causes {
    pub(in crate::runtime) fn add(&mut self, rejected: &Rejected, count: u64, is_skipped: bool) {
        self.may_have_kept_row |= !is_skipped;
        // The place of a syntax error would make each record a cause of its own.
        let message = rejected.error.message.split(" at line ").next().unwrap_or_default();
        let end = message.char_indices().nth(CAUSE_CHARS).map_or(message.len(), |(end, _)| end);
        let message = &message[..end];
        if let Some(cause) = self.first.iter_mut().find(|cause| cause.message == message) {
            cause.count += count;
        } else if self.first.len() < CAUSES {
            let (message, example) = (message.to_owned(), rejected.origin.clone());
            self.first.push(Cause { message, count, example });
        }
    }
}

/// The errors behind one result: the query's own, and those of the table copy that it reads.
#[derive(Debug, Clone, Default)]
pub(crate) struct ErrorReport(pub(in crate::runtime) Vec<SharedStatistics>);

impl From<SharedStatistics> for ErrorReport {
    fn from(statistics: SharedStatistics) -> Self {
        Self(vec![statistics])
    }
}

impl ErrorReport {
    pub(crate) fn total(&self) -> u64 {
        self.0.iter().map(|statistics| statistics.0.lock().errors.all.records).sum()
    }

    /// Starts with `skipped`, by which clients recognize it. It can contain the names of fields.
    pub(crate) fn summary(&self, has_ended: bool) -> Option<String> {
        let (mut total, mut listed, mut may_have_kept_row, mut parts) = (0, 0, false, Vec::new());
        for statistics in &self.0 {
            let errors = &statistics.0.lock().errors;
            total += errors.all.records;
            may_have_kept_row |= errors.causes.may_have_kept_row;
            for Cause { message, count, example } in &errors.causes.first {
                let mut part = count.to_string();
                if let Some((topic, partition, offset)) = example {
                    let relation = if *count == 1 { "at" } else { "like the one at" };
                    // Writing to a string cannot fail.
                    let _ = write!(part, " {relation} offset {offset} of {topic}-{partition}");
                }
                parts.push(format!("{part} ({message})"));
                listed += count;
            }
        }
        parts.extend((total > listed).then(|| format!("{} for other reasons", total - listed)));
        let verb = if may_have_kept_row { "skipped or failed to process" } else { "skipped" };
        let bound = if has_ended { "" } else { "at least " };
        let noun = if total == 1 { "record" } else { "records" };
        (total > 0).then(|| format!("{verb} {bound}{total} {noun}: {}", parts.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Error, RejectedAt};

    #[test]
    fn a_summary_lists_the_first_causes() {
        let report = ErrorReport::from(SharedStatistics::default());
        assert_eq!(report.summary(true), None);
        let add = |offset, cause: &str, is_skipped| {
            let origin = Some(("t".to_owned(), 0, offset));
            let at = RejectedAt::Deserialization;
            let errors = &mut report.0[0].0.lock().errors;
            errors.all.records += 1;
            errors.causes.add(&Rejected { at, error: Error::data(cause), origin }, 1, is_skipped);
        };
        for (offset, cause) in (5..).zip(["a at line 1", "a at line 2", "b", "c", "d"]) {
            add(offset, cause, true);
        }
        assert_eq!(
            report.summary(true).unwrap(),
            "skipped 5 records: 2 like the one at offset 5 of t-0 (a), 1 at offset 7 of t-0 (b), \
             1 at offset 8 of t-0 (c), 1 for other reasons"
        );
        add(10, "e", false);
        assert!(
            report
                .summary(false)
                .unwrap()
                .starts_with("skipped or failed to process at least 6 records")
        );
    }
}
