//! Reads the [`Report`]s of a run's plugins, and passes what is new to the counters and the log.

use std::collections::BTreeMap;

use indexmap::IndexSet;

use super::metrics::{Counters, Outcome};
use crate::api::{Commits, Report, TaskId};

/// Starts each problem in a task's trace. The console tells problems from errors by it.
const PROBLEM_PREFIX: &str = "Problem: ";

struct Watched {
    report: Report,
    /// The totals that the counters already include.
    counted: BTreeMap<(Outcome, &'static str), u64>,
    commits: Commits,
    problems: BTreeMap<String, String>,
}

/// The reports of one run, and one with the past problems of earlier runs.
#[derive(Default)]
pub(super) struct Findings(Vec<Watched>);

impl Findings {
    pub(super) fn watch(&mut self, report: Report) {
        let (counted, commits, problems) = Default::default();
        self.0.push(Watched { report, counted, commits, problems });
    }

    /// Keeps only the problems about past events, because the next run would not find them again.
    pub(super) fn end_run(&mut self) {
        let past = Report::default();
        self.0.drain(..).for_each(|watched| past.take_past_problems(&watched.report));
        self.watch(past);
    }

    /// Adds the commits, and the records that were skipped or altered, since the last call to `counters`.
    pub(super) fn count(&mut self, counters: &Counters) {
        for Watched { report, counted, commits, .. } in &mut self.0 {
            if let Some(current) = report.commits() {
                counters.add_commits(std::mem::replace(commits, current), current);
            }
            let all = [(Outcome::Skipped, report.skipped()), (Outcome::Altered, report.altered())];
            for (outcome, totals) in all {
                for (reason, total) in totals {
                    let before = counted.insert((outcome, reason), total).unwrap_or(0);
                    counters.add_by_reason(outcome, reason, total - before);
                }
            }
        }
    }

    /// Returns a paragraph for each current problem, and logs those that have started or ended.
    pub(super) fn problems(
        &mut self,
        task: &TaskId,
        redact: impl Fn(&str) -> String,
    ) -> Vec<String> {
        for Watched { report, problems, .. } in &mut self.0 {
            let mut current = report.problems();
            for (key, problem) in &mut current {
                *problem = redact(problem);
                if problems.remove(key).is_none() {
                    tracing::warn!(%task, problem, "the task has a problem");
                }
            }
            for problem in std::mem::replace(problems, current).into_values() {
                tracing::info!(%task, problem, "the task no longer has a problem");
            }
        }
        let all = self.0.iter().flat_map(|watched| watched.problems.values());
        IndexSet::<_>::from_iter(all)
            .into_iter()
            .map(|problem| format!("{PROBLEM_PREFIX}{problem}"))
            .collect()
    }
}
