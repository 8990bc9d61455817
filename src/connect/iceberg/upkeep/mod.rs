//! Keeps a table fast and small beside its writers and readers: merges small files, drops a
//! mirror's deleted rows, expires snapshots, and deletes this connector's unreferenced files. Commits
//! merge manifests themselves.
//!
//! Every step is safe in any number of tasks. One task runs them, only to avoid repeated work.

mod compact;
mod expire;
mod merge;
mod sweep;
#[cfg(test)]
mod tests;

use std::time::Duration;

use ottla_connect_api::{Error, Report, Result};
use tokio::{
    sync::Semaphore,
    task::JoinHandle,
    time::{Instant, timeout},
};

pub(super) use self::sweep::Sweeper;
use super::{
    commit::{TableWriter, WRITER_KEY},
    rows::Formats,
    spec::TableMetadata,
};

/// How long a file stays after the last snapshot that references it, for scans in progress.
const DEFAULT_GRACE: Duration = Duration::from_secs(3600);
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// A task that has written none of this many latest snapshots is not chosen for upkeep.
const ELECTION_SNAPSHOTS: usize = 32;
/// Between sweeps, snapshots expire only in batches, because that takes a commit.
const EXPIRY_BATCH: usize = 10;

/// Limits the memory of all merges in this process.
static MERGES: Semaphore = Semaphore::const_new(1);

/// What the connector's config decides about merges.
#[derive(Clone, Default)]
pub(crate) struct Policy {
    pub(crate) formats: Formats,
    /// A mirror deletes rows from every writer's files, so it also merges all of them.
    pub(crate) is_mirror: bool,
}

/// The background task for one writer. It stops when this is dropped.
pub(crate) struct Upkeep(JoinHandle<()>);

impl Upkeep {
    /// A failure is shown in `report` until a later round succeeds.
    pub(crate) fn spawn(writer: TableWriter, policy: Policy, report: Report) -> Self {
        Self(tokio::spawn(async move {
            let name = writer.table().name().clone();
            let (key, mut rounds) =
                (format!("upkeep of {name}"), Rounds::new(writer.clone(), policy));
            loop {
                _ = timeout(IDLE_INTERVAL, writer.committed()).await;
                match rounds.run(&MERGES).await {
                    Ok(()) => report.clear_problem(&key),
                    Err(error) => report.set_problem(
                        &key,
                        format!("the upkeep of the table {name} failed, and is retried: {error}"),
                    ),
                }
            }
        }))
    }
}

impl Drop for Upkeep {
    fn drop(&mut self) {
        self.0.abort();
    }
}

pub(super) struct Rounds {
    writer: TableWriter,
    policy: Policy,
    sweeper: Sweeper,
    /// The table's sequence number when it last had nothing to merge.
    merged_at: Option<i64>,
    swept_at: Option<Instant>,
}

impl Rounds {
    pub(super) fn new(writer: TableWriter, policy: Policy) -> Self {
        Self { writer, policy, sweeper: Sweeper::default(), merged_at: None, swept_at: None }
    }

    /// Runs the steps that are due. One that fails does not prevent the others.
    pub(super) async fn run(&mut self, merges: &Semaphore) -> Result<()> {
        let table = self.writer.metadata();
        let is_enabled = |key| Ok::<_, Error>(table.property(key)? != Some(false));
        if !is_enabled("ottla.upkeep.enabled")? || !self.is_chosen(&table)? {
            return Ok(());
        }
        let mut merged = Ok(());
        if self.merged_at != Some(table.last_sequence_number) {
            merged = compact::run(&self.writer, &self.policy, merges).await;
            self.merged_at = merged.is_ok().then_some(table.last_sequence_number);
        }
        if !is_enabled("gc.enabled")? {
            return merged;
        }
        // If no snapshot expires, a sweep would read an unlimited history, and free almost nothing.
        if !expire::is_requested(&table) {
            return merged.and(expire::run(&self.writer, 1).await);
        }
        let grace =
            table.property("ottla.upkeep.grace-ms")?.map_or(DEFAULT_GRACE, Duration::from_millis);
        let is_due = self.swept_at.is_none_or(|time| time.elapsed() >= grace);
        let expired = expire::run(&self.writer, if is_due { 1 } else { EXPIRY_BATCH }).await;
        let mut swept = Ok(());
        if is_due {
            swept = self.sweeper.run(&self.writer).await;
            self.swept_at = swept.is_ok().then(Instant::now).or(self.swept_at);
        }
        merged.and(expired).and(swept)
    }

    /// Whether this writer has the lowest ID among the connector's recent writers.
    fn is_chosen(&self, table: &TableMetadata) -> Result<bool> {
        let ledger = self.writer.ledger(table)?;
        let writers = table
            .ancestors(self.writer.active_branch(table)?)
            .filter_map(|it| it.summary.get(WRITER_KEY));
        let chosen = writers.filter(|id| ledger.has_writer(id)).take(ELECTION_SNAPSHOTS).min();
        Ok(chosen.is_some_and(|id| id == self.writer.id()))
    }
}
