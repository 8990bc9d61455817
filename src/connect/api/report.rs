//! How a task or a transform reports a problem that does not stop it, and the records that it skips.
//!
//! A task receives a [`Report`] in its context, and a transform returns its own. The runtime reads
//! it about every second, and shows it in the task's status, in the metrics and in the log.
//! It also stores the problems about lost data, before it commits an offset.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Error, Gaps, LossChanges, Losses, Result, loss_id};

/// Starts each problem in a trace. The console and the CLI tell problems from errors by it.
pub const PROBLEM_PREFIX: &str = "Problem: ";

/// The progress of a sink whose rows become visible in commits.
#[derive(Debug, Clone, Copy, Default)]
pub struct Commits {
    pub count: u64,
    pub rows: u64,
    pub pending_rows: u64,
    /// When the sink received the oldest pending row.
    pub pending_since: Option<Instant>,
}

#[derive(Debug, Default)]
struct Entries {
    problems: BTreeMap<String, String>,
    /// The keys of the `problems` that outlast the run.
    standing: BTreeSet<String>,
    /// Those that the runtime has not taken yet.
    loss_changes: LossChanges,
    /// The connector's losses, as the runtime last read them.
    losses: Losses,
    skipped: BTreeMap<&'static str, u64>,
    commits: Option<Commits>,
}

/// A plugin's current problems and its counts of records. Clones share them.
///
/// A reason is a metric's label in snake case, such as `tombstone`.
#[derive(Debug, Clone, Default)]
pub struct Report(Arc<Mutex<Entries>>);

impl Report {
    /// Shows `message` until the problem with this key is cleared or replaced, or the task stops.
    /// The message states the cause and the fix.
    pub fn set_problem(&self, key: &str, message: impl Into<String>) {
        self.0.lock().problems.insert(key.to_owned(), message.into());
    }

    /// Like [`set_problem`](Self::set_problem), for a state that the next run finds in its offsets.
    /// It stays visible while the task is failed or paused.
    pub fn set_standing_problem(&self, key: &str, message: String) {
        let entries = &mut *self.0.lock();
        entries.problems.insert(key.to_owned(), message);
        entries.standing.insert(key.to_owned());
    }

    pub fn is_standing(&self, key: &str) -> bool {
        self.0.lock().standing.contains(key)
    }

    /// Reports that data is missing or wrong. The problem stays until a user dismisses it. Of the
    /// messages with one key, the first and the last are kept, so the key should name the object.
    pub fn set_past_problem(&self, key: &str, message: String) {
        self.0.lock().loss_changes.raise(key, message);
    }

    /// Returns an error that stops the task, unless a user has accepted each of `gaps` by dismissing
    /// their problem. The runtime starts the task again after that.
    ///
    /// `key` names the topic or table. Each gap is identified by a text that is the same whenever a
    /// task meets that gap, and differs for a later one, such as a partition with its first missing
    /// offset. An acceptance lasts until other gaps replace it, or the problem is resolved.
    /// `message` states what is missing, and how to repair it.
    pub fn stop_at_gaps(&self, key: &str, gaps: &[impl AsRef<str>], message: String) -> Result<()> {
        let digests = gaps.iter().map(|gap| loss_id(gap.as_ref())).collect();
        let gaps = Gaps { message, digests };
        let entries = &mut *self.0.lock();
        let stored = entries.losses.get(&loss_id(key));
        if gaps.digests.is_empty() || stored.is_some_and(|loss| loss.accepts(&gaps)) {
            return Ok(());
        }
        entries.loss_changes.gaps.insert(key.to_owned(), gaps);
        Err(Error::fatal("the task stopped at a gap in its data"))
    }

    /// Whether [`stop_at_gaps`](Self::stop_at_gaps) would pass this gap.
    pub fn is_accepted(&self, key: &str, gap: &str) -> bool {
        let gaps = Gaps { message: String::new(), digests: [loss_id(gap)].into() };
        self.0.lock().losses.get(&loss_id(key)).is_some_and(|loss| loss.accepts(&gaps))
    }

    /// Whether this or an earlier run of any task has raised the problem, and it is still open.
    pub fn is_stopped_at(&self, key: &str) -> bool {
        let Entries { losses, loss_changes, .. } = &*self.0.lock();
        let is_stored = || {
            let id = loss_id(key);
            !loss_changes.resolved.contains(&id)
                && losses.get(&id).is_some_and(|it| !it.is_dismissed)
        };
        loss_changes.gaps.contains_key(key) || !losses.is_empty() && is_stored()
    }

    /// Withdraws a past problem, or an acceptance of gaps, because it no longer applies.
    pub fn resolve_past_problem(&self, key: &str) {
        self.0.lock().loss_changes.resolve(loss_id(key));
    }

    /// Whether any run or task of the connector has stored this past problem, and it is not dismissed.
    pub fn has_past_problem(&self, key: &str) -> bool {
        let losses = &self.0.lock().losses;
        !losses.is_empty() && losses.get(&loss_id(key)).is_some_and(|loss| !loss.is_dismissed)
    }

    /// When this past problem was stored, unless it is dismissed.
    pub fn past_problem_time_ms(&self, key: &str) -> Option<i64> {
        self.0.lock().losses.get(&loss_id(key)).filter(|loss| !loss.is_dismissed)?.time_ms
    }

    /// Raises a past problem that an earlier release kept in an offset or a table, unless the store
    /// already has it, dismissed or not.
    pub fn import_past_problem(&self, key: &str, message: String) {
        let entries = &mut *self.0.lock();
        if !entries.losses.contains_key(&loss_id(key)) {
            entries.loss_changes.raise(key, message);
        }
    }

    /// Passes on the stored losses.
    pub fn offer_losses(&self, losses: &Losses) {
        self.0.lock().losses.clone_from(losses);
    }

    pub fn take_loss_changes(&self) -> LossChanges {
        std::mem::take(&mut self.0.lock().loss_changes)
    }

    pub fn clear_problem(&self, key: &str) {
        let entries = &mut *self.0.lock();
        entries.problems.remove(key);
        entries.standing.remove(key);
    }

    /// Counts records that the plugin did not deliver.
    pub fn add_skipped(&self, reason: &'static str, count: u64) {
        if count > 0 {
            let skipped = &mut self.0.lock().skipped;
            let total = skipped.entry(reason).or_default();
            *total = total.saturating_add(count);
        }
    }

    /// Replaces the totals of this run.
    pub fn set_commits(&self, commits: Commits) {
        self.0.lock().commits = Some(commits);
    }

    pub fn commits(&self) -> Option<Commits> {
        self.0.lock().commits
    }

    /// The message of each problem by key, except the past ones that the runtime has taken.
    #[must_use]
    pub fn problems(&self) -> BTreeMap<String, String> {
        let Entries { problems, loss_changes, .. } = &*self.0.lock();
        let raised = loss_changes.raised.iter().map(|(key, [_, last])| (key, last));
        let gaps = loss_changes.gaps.iter().map(|(key, gaps)| (key, &gaps.message));
        let all = problems.iter().chain(raised).chain(gaps);
        all.map(|(key, message)| (key.clone(), message.clone())).collect()
    }

    /// The problems that are not about lost data.
    pub fn current_problems(&self) -> BTreeMap<String, String> {
        self.0.lock().problems.clone()
    }

    /// The total of skipped records, by reason.
    #[must_use]
    pub fn skipped(&self) -> BTreeMap<&'static str, u64> {
        self.0.lock().skipped.clone()
    }

    /// The total of skipped records of all reasons.
    pub fn skipped_total(&self) -> u64 {
        self.0.lock().skipped.values().fold(0, |sum, count| sum.saturating_add(*count))
    }
}

#[cfg(any(test, feature = "testing"))]
impl Report {
    /// Does what the runtime does when a user dismisses every problem.
    pub fn dismiss_all(&self) {
        let mut losses = Losses::new();
        self.take_loss_changes().apply(&mut losses, 0, 0);
        losses.retain(|_, loss| loss.dismiss());
        self.offer_losses(&losses);
    }

    /// Does what the runtime does when this report's run follows that of `earlier`.
    pub fn follow(&self, earlier: &Self) {
        let mut losses = Losses::new();
        earlier.take_loss_changes().apply(&mut losses, 0, 0);
        self.offer_losses(&losses);
    }
}
