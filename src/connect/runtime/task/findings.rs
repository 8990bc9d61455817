//! Reads the [`Report`]s of a run's plugins, and passes what is new to the counters and the log.

use std::collections::{BTreeMap, BTreeSet};

use indexmap::IndexSet;
use ottla_connect_api::{
    Commits, LossChanges, LossStore, Losses, PROBLEM_PREFIX, Report, TaskId, loss_id,
};

use super::metrics::Counters;

struct Watched {
    report: Report,
    /// The totals that the counters already include.
    counted: BTreeMap<&'static str, u64>,
    commits: Commits,
    problems: BTreeMap<String, String>,
}

/// The reports of one run, and the losses that outlast it.
#[derive(Default)]
pub(super) struct Findings {
    watched: Vec<Watched>,
    /// The standing problems of the last run, until the next one has a report.
    standing: Vec<String>,
    /// Redacted. Without a store, they stay here until the task stops.
    pub(super) unstored: LossChanges,
    /// The losses that this task shows, by ID.
    losses: BTreeMap<String, String>,
    /// The keys of the gaps at which the latest run has stopped.
    pub(super) gaps: BTreeSet<String>,
    /// Whether one of those still needs an acceptance.
    pub(super) is_blocked: bool,
}

impl Findings {
    pub(super) fn watch(&mut self, report: Report) {
        let (counted, commits, problems) = Default::default();
        self.watched.push(Watched { report, counted, commits, problems });
        self.standing.clear();
    }

    pub(super) fn end_run(&mut self) {
        for Watched { report, mut problems, .. } in self.watched.drain(..) {
            problems.retain(|key, _| report.is_standing(key));
            self.standing.extend(problems.into_values());
        }
    }

    /// Adds the commits, and the records that were skipped, since the last call to `counters`.
    pub(super) fn count(&mut self, counters: &Counters) {
        for Watched { report, counted, commits, .. } in &mut self.watched {
            if let Some(current) = report.commits() {
                counters.add_commits(std::mem::replace(commits, current), current);
            }
            for (reason, total) in report.skipped() {
                let before = counted.insert(reason, total).unwrap_or(0);
                counters.add_by_reason(reason, total - before);
            }
        }
    }

    pub(super) fn read_problems(&mut self, task: &TaskId, redact: impl Fn(&str) -> String) {
        for Watched { report, problems, .. } in &mut self.watched {
            let current = report.current_problems().into_iter().map(|(key, it)| (key, redact(&it)));
            replace_and_log(task, problems, current.collect());
        }
    }

    /// Moves what the reports have about losses to `unstored`.
    pub(super) fn collect_losses(&mut self, redact: impl Fn(&str) -> String) {
        for Watched { report, .. } in &self.watched {
            let changes = report.take_loss_changes();
            self.gaps.extend(changes.gaps.keys().cloned());
            self.unstored.append(changes, &redact);
        }
    }

    /// Shows this task's losses, whether they are stored yet or not, and passes dismissals on.
    pub(super) fn read_losses(&mut self, task: &TaskId, store: Option<&dyn LossStore>) {
        let mut losses: Losses = store.map(LossStore::losses).unwrap_or_default();
        // A trace does not show the time.
        self.unstored.apply(&mut losses, task.task, 0);
        self.watched.iter().for_each(|watched| watched.report.offer_losses(&losses));
        let gaps = BTreeSet::from_iter(self.gaps.iter().map(|key| loss_id(key)));
        self.is_blocked = gaps.iter().any(|id| losses.get(id).is_some_and(|it| !it.is_dismissed));
        // Several tasks can stop at the gaps of one topic.
        let own =
            losses.into_iter().filter(|(id, loss)| loss.task == task.task || gaps.contains(id));
        let shown = own.filter_map(|(id, loss)| {
            let text =
                if store.is_some() { loss.advice(&task.connector, &id) } else { loss.text() };
            Some((id, text?))
        });
        replace_and_log(task, &mut self.losses, shown.collect());
    }

    /// A paragraph for each problem. Losses are last, because a long trace is truncated and the REST
    /// API also lists them.
    pub(super) fn paragraphs(&self) -> Vec<String> {
        let current = self.watched.iter().flat_map(|watched| watched.problems.values());
        let all =
            IndexSet::<_>::from_iter(current.chain(&self.standing).chain(self.losses.values()));
        all.into_iter().map(|problem| format!("{PROBLEM_PREFIX}{problem}")).collect()
    }
}

/// Logs the problems that have started or ended.
fn replace_and_log(
    task: &TaskId,
    shown: &mut BTreeMap<String, String>,
    current: BTreeMap<String, String>,
) {
    for (key, problem) in &current {
        if shown.remove(key).is_none() {
            tracing::warn!(%task, problem, "the task has a problem");
        }
    }
    for problem in std::mem::replace(shown, current).into_values() {
        tracing::info!(%task, problem, "the task no longer has a problem");
    }
}
