//! Decides what a repair's [markers](Marker) mean for a sink, reports the rows that a repair leaves
//! wrong, and finds the topics whose earlier losses a repair has cured. No I/O.

use std::{collections::BTreeMap, sync::Arc};

use ottla_client::Partition;
use ottla_connect_api::{Marker, OnRepair, Origin, Phase, Record, Report, Route, headers};

use super::{gaps, progress::Progress};

/// What a run has read of a partition. Before the first marker, it may be inside a repair.
enum Bracket {
    /// Has the first dead letter.
    Unknown(Origin),
    Inside {
        begin: Marker,
        is_complete: bool,
    },
    /// Has lost no record since the `Begin` of this repair. `next` follows its `End`.
    Complete {
        id: i64,
        next: i64,
    },
    Outside,
}

pub(super) struct Repairs {
    on_repair: OnRepair,
    report: Report,
    brackets: BTreeMap<Partition, Bracket>,
    /// A sink does not replace its table again if it rereads a repair. So the group must pass an `End`
    /// before a rewritten log can restart the task.
    pub(super) is_commit_due: bool,
}

impl Repairs {
    pub(super) const fn new(on_repair: OnRepair, report: Report) -> Self {
        Self { on_repair, report, brackets: BTreeMap::new(), is_commit_due: false }
    }

    pub(super) fn replaces_tables(&self) -> bool {
        self.on_repair == OnRepair::Replaces
    }

    /// Returns the record for the sink, if it replaces the table that `route` leads to.
    pub(super) fn receive(
        &mut self,
        origin: &Origin,
        marker: &Marker,
        route: Route,
    ) -> Option<Record> {
        let cause = match (self.on_repair, route) {
            (OnRepair::Appends, _) | (_, Route::Dropped) => return None,
            (OnRepair::Replaces, Route::To(topic)) => {
                self.pass(origin, marker);
                let (partition, origin) = (Some(origin.partition.partition), Some(origin.clone()));
                return Some(Record { partition, origin, ..Record::from_marker(marker, topic) });
            }
            (OnRepair::Replaces, Route::Mixed) => {
                "the transforms do not give that topic one table of its own"
            }
            (OnRepair::KeepsRows, _) => "this sink, as it is configured, cannot replace a table",
        };
        if marker.phase == Phase::Begin {
            let Origin { partition, offset } = origin;
            let problem = format!(
                "the copy of {} may keep rows that were deleted before {}, because {cause}. Topic \
                 '{}' has all present rows after offset {offset} of partition {}, and after the same \
                 marker in any others. Delete the rows that the sink has not written since",
                marker.table,
                marker.time(),
                partition.topic,
                partition.partition,
            );
            self.report.set_past_problem(&stale_key(partition), problem);
        }
        None
    }

    /// Reports a SQL query's notice that it could not pass a `TRUNCATE` or a repair on.
    pub(super) fn receive_notice(&self, Origin { partition, offset }: &Origin, notice: &Marker) {
        if self.on_repair == OnRepair::Appends {
            return;
        }
        let problem = format!(
            "the copy of topic '{}' may keep rows that {} has lost, because the SQL query that \
             writes the topic could not pass a TRUNCATE or a repair on, at offset {offset} of \
             partition {}. A resync cannot remove them. Give the sink the capture's own topic, and a \
             new table",
            partition.topic, notice.table, partition.partition,
        );
        self.report.set_past_problem(&notice_key(partition), problem);
    }

    /// After a notice, the query's result for a truncate must not empty the whole table.
    pub(super) fn mark_if_partial(&self, partition: &Partition, record: &mut Record) {
        if record.headers.iter().any(|header| &*header.name == headers::TRUNCATE_HEADER)
            && self.report.has_past_problem(&notice_key(partition))
        {
            record.headers.push(headers::merged());
        }
    }

    fn pass(&mut self, Origin { partition, offset }: &Origin, marker: &Marker) {
        if marker.phase == Phase::Begin {
            gaps::resolve_deleted(&self.report, &partition.topic);
        }
        let next = match marker.phase {
            Phase::Begin => Bracket::Inside { begin: marker.clone(), is_complete: true },
            Phase::End => Bracket::Outside,
        };
        match (marker.phase, self.brackets.insert(partition.clone(), next)) {
            (Phase::End, Some(Bracket::Unknown(origin))) => {
                report_missing(&self.report, &origin, marker);
            }
            (Phase::End, Some(Bracket::Inside { begin, is_complete: true }))
                if begin.id == marker.id =>
            {
                let complete = Bracket::Complete { id: marker.id, next: offset + 1 };
                self.brackets.insert(partition.clone(), complete);
                self.is_commit_due = true;
                self.report.resolve_past_problem(&incomplete_key(partition));
                self.report.resolve_past_problem(&stale_key(partition));
                self.report.resolve_past_problem(&notice_key(partition));
            }
            _ => {}
        }
    }

    /// A dead letter is no loss, except in a repair, which then deletes that row from the copy.
    pub(super) fn note_dead_letter(&mut self, origin: &Origin) {
        let unknown = || Bracket::Unknown(origin.clone());
        let bracket = self.brackets.entry(origin.partition.clone()).or_insert_with(unknown);
        if let Bracket::Inside { begin, is_complete } = bracket {
            *is_complete = false;
            report_missing(&self.report, origin, begin);
        }
    }

    /// Follows a gap, or a skipped record without a dead letter, which no earlier snapshot has.
    pub(super) fn note_loss(&mut self, partition: &Partition) {
        match self.brackets.get_mut(partition) {
            Some(Bracket::Inside { is_complete, .. }) => *is_complete = false,
            Some(bracket @ Bracket::Complete { .. }) => *bracket = Bracket::Outside,
            _ => {}
        }
    }

    /// Returns the partitions of a topic whose repair the group has committed. One problem can list
    /// several partitions, so this run must have read the repair in all of them.
    pub(super) fn take_cured(
        &mut self,
        progress: &Progress,
        count_partitions: impl Fn(&str) -> usize,
    ) -> Option<Vec<Partition>> {
        let mut repaired = BTreeMap::<(Arc<str>, i64), Vec<Partition>>::new();
        for (partition, bracket) in &self.brackets {
            if let &Bracket::Complete { id, next } = bracket
                && progress.is_committed(partition, next)
            {
                repaired.entry((partition.topic.clone(), id)).or_default().push(partition.clone());
            }
        }
        let (_, cured) =
            repaired.into_iter().find(|((topic, _), all)| all.len() == count_partitions(topic))?;
        self.brackets.extend(cured.iter().map(|partition| (partition.clone(), Bracket::Outside)));
        Some(cured)
    }

    pub(super) fn forget(&mut self, partitions: &[Partition]) {
        self.brackets.retain(|partition, _| !partitions.contains(partition));
    }
}

fn stale_key(partition: &Partition) -> String {
    format!("stale rows {}", partition.topic)
}

fn notice_key(partition: &Partition) -> String {
    format!("query notice {}", partition.topic)
}

fn report_missing(report: &Report, Origin { partition, offset }: &Origin, marker: &Marker) {
    let problem = format!(
        "the copy of {} lacks rows, because errors.tolerance=all skipped records of the snapshot \
         that replaced it at {}, such as offset {offset} of {partition}. The dead-letter topic has \
         them. Correct the cause, and repeat the snapshot with 'ottla connect resync'",
        marker.table,
        marker.time(),
    );
    report.set_past_problem(&incomplete_key(partition), problem);
}

fn incomplete_key(partition: &Partition) -> String {
    format!("incomplete repair {partition}")
}
