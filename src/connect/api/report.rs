//! How a task or a transform reports a problem that does not stop it, and the records that it skips
//! or alters.
//!
//! The plugin creates a [`Report`] and returns a clone from its `report` method. The runtime reads
//! it about every second, and shows it in the task's status, in the metrics and in the log.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a problem about a past event is shown.
const PAST_SHOWN: Duration = Duration::from_secs(3600);

/// The progress of a sink whose rows become visible in commits.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Commits {
    pub(crate) count: u64,
    pub(crate) rows: u64,
    pub(crate) pending_rows: u64,
    /// When the sink received the oldest pending row.
    pub(crate) pending_since: Option<Instant>,
}

#[derive(Debug, Default)]
struct Entries {
    /// Each message, with the time at which it expires.
    problems: BTreeMap<String, (String, Option<Instant>)>,
    skipped: BTreeMap<&'static str, u64>,
    altered: BTreeMap<&'static str, u64>,
    commits: Option<Commits>,
}

/// A plugin's current problems and its counts of records. Clones share them.
///
/// A reason is a metric's label in snake case, such as `tombstone`.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
pub struct Report(Arc<Mutex<Entries>>);

impl Report {
    /// Shows `message` until the problem with this key is cleared or replaced, or the task stops.
    /// The message states the cause and the fix.
    pub fn set_problem(&self, key: &str, message: impl Into<String>) {
        self.0.lock().problems.insert(key.to_owned(), (message.into(), None));
    }

    /// Like [`set_problem`](Self::set_problem), for an event that nothing clears. It lasts an hour.
    pub(crate) fn set_past_problem(&self, key: &str, message: String) {
        self.0.lock().problems.insert(key.to_owned(), (message, Some(Instant::now() + PAST_SHOWN)));
    }

    /// Moves the problems about past events here from `other`.
    pub(crate) fn take_past_problems(&self, other: &Self) {
        let past = Vec::from_iter(other.0.lock().problems.extract_if(.., |_, it| it.1.is_some()));
        self.0.lock().problems.extend(past);
    }

    pub fn clear_problem(&self, key: &str) {
        self.0.lock().problems.remove(key);
    }

    /// Counts records that the plugin did not deliver.
    pub fn add_skipped(&self, reason: &'static str, count: u64) {
        add(&mut self.0.lock().skipped, reason, count);
    }

    /// Counts records that the plugin delivered with a value that differs from the original.
    pub fn add_altered(&self, reason: &'static str, count: u64) {
        add(&mut self.0.lock().altered, reason, count);
    }

    /// Replaces the totals of this run.
    pub(crate) fn set_commits(&self, commits: Commits) {
        self.0.lock().commits = Some(commits);
    }

    pub(crate) fn commits(&self) -> Option<Commits> {
        self.0.lock().commits
    }

    /// The message of each current problem, by key.
    #[must_use]
    pub fn problems(&self) -> BTreeMap<String, String> {
        let problems = &mut self.0.lock().problems;
        problems.retain(|_, (_, expiry)| expiry.is_none_or(|at| Instant::now() < at));
        problems.iter().map(|(key, (message, _))| (key.clone(), message.clone())).collect()
    }

    /// The total of skipped records, by reason.
    #[must_use]
    pub fn skipped(&self) -> BTreeMap<&'static str, u64> {
        self.0.lock().skipped.clone()
    }

    /// The total of skipped records of all reasons.
    pub(crate) fn skipped_total(&self) -> u64 {
        self.0.lock().skipped.values().fold(0, |sum, count| sum.saturating_add(*count))
    }

    /// The total of altered records, by reason.
    #[must_use]
    pub fn altered(&self) -> BTreeMap<&'static str, u64> {
        self.0.lock().altered.clone()
    }
}

fn add(counts: &mut BTreeMap<&'static str, u64>, reason: &'static str, count: u64) {
    if count > 0 {
        let total = counts.entry(reason).or_default();
        *total = total.saturating_add(count);
    }
}
