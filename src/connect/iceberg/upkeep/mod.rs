//! Keeps a table fast and small beside its writers and readers: merges small files, drops a
//! mirror's deleted rows, expires snapshots, and deletes this connector's unreferenced files. Commits
//! merge manifests themselves.
//!
//! Every step is safe in any number of tasks. One task runs them, only to avoid repeated work.

mod compact;
mod expire;
mod merge;
mod sweep;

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

#[cfg(test)]
mod tests {
    //! Upkeep of tables in a directory.

    use std::{ops::Range, path::Path};

    use super::*;
    use crate::{
        catalog::TableName,
        commit::{
            select_merge,
            tests::fixtures::{
                append, assert_rows, create, directory_catalog, files, schema, source, write,
            },
        },
        spec::Literal,
    };

    /// Commits each record alone, with a round of upkeep after it.
    async fn fill(writer: &TableWriter, offsets: Range<i64>) {
        let mut rounds = Rounds::new(writer.clone(), Policy::default());
        writer.claim(&[source(0)]).await.unwrap();
        for offset in offsets {
            append(writer, 0, offset..offset + 1).await.unwrap();
            rounds.run(&Semaphore::new(1)).await.unwrap();
        }
    }

    #[test]
    fn merges_double_a_file_and_stay_within_the_limit() {
        let select = |sizes: &[i64]| select_merge(sizes.iter().copied(), 3, 100);
        assert_eq!([select(&[1, 1]), select(&[1, 1, 3]), select(&[1, 1, 2, 9])], [0, 0, 3]);
        assert_eq!([select(&[40, 40, 40]), select(&[10; 20]), select(&[1, 60, 60])], [2, 10, 0]);
        assert_eq!(select(&[1, 1, 1, 99]), 3);
    }

    #[tokio::test]
    async fn only_this_connectors_unreferenced_files_are_deleted() {
        let root = tempfile::tempdir().unwrap();
        let properties = [("ottla.history.max-snapshots", "2"), ("ottla.upkeep.grace-ms", "0")];
        let mut table = create(&directory_catalog(root.path()), "db.t", &properties).await;
        let [writer, other] = ["a", "b"].map(|name| TableWriter::new(table.clone(), name, None));
        other.claim(&[source(1)]).await.unwrap();
        append(&other, 1, 0..1).await.unwrap();
        writer.claim(&[source(0)]).await.unwrap();
        let foreign = write(&other, 1, 1..2).await.unwrap().data.path;
        let abandoned = write(&writer, 0, 0..1).await.unwrap().data.path;
        fill(&writer, 0..9).await;
        let pending = write(&writer, 0, 9..10).await.unwrap();
        fill(&writer, 0..0).await;
        let mut rounds = Rounds::new(writer.clone(), Policy::default());
        for _ in 0..2 {
            rounds.run(&Semaphore::new(1)).await.unwrap();
        }
        let exists =
            [&foreign, &pending.data.path, &abandoned].map(|path| Path::new(path).exists());
        assert_eq!(exists, [true, true, false]);
        assert_rows(&mut table, &[9, 1]).await;
        assert_eq!((files(&mut table).await.len(), table.metadata.snapshots.len()), (3, 2));
        let stored =
            table.storage.list(&writer.layout(&table.metadata).data).await.unwrap().unwrap();
        assert_eq!(stored.len(), 3, "{stored:?}");
    }

    #[tokio::test]
    async fn merges_continue_if_the_small_files_exceed_the_memory() {
        let root = tempfile::tempdir().unwrap();
        let (catalog, name) = (directory_catalog(root.path()), TableName::parse("db.t").unwrap());
        let table = catalog.create_table(&name, schema(), &["partition".into()], [].into()).await;
        let writer = TableWriter::new(table.unwrap(), "a", None);
        writer.claim(&[source(0)]).await.unwrap();
        let mut written = Vec::new();
        for offset in 0..33 {
            let mut file = write(&writer, 0, offset..offset + 1).await.unwrap();
            file.data.partition = vec![Some(Literal::Long(3 - offset % 4))];
            written.push(file);
        }
        let memory = 12 * written[0].data.memory();
        writer.commit(written, &[(source(0), 33.into())].into()).await.unwrap();
        let (groups, _) =
            compact::plan(&writer, &Policy::default(), &writer.table(), memory).await.unwrap();
        assert_eq!(Vec::from_iter(groups.iter().map(|(_, files)| files.len())), [9]);
        assert!(groups[0].1.iter().all(|it| it.partition == [Some(Literal::Long(3))]));
    }

    mod timed {
        use super::*;

        /// Prints the least CPU time that PyIceberg needs to load each table and plan a scan.
        const PLAN: &str = "
import sys, time
from pyiceberg.table import StaticTable
def plan(location):
    start = time.process_time()
    assert list(StaticTable.from_metadata(location).scan().plan_files())
    return time.process_time() - start
print(*map(min, zip(*([plan(location) for location in sys.argv[1:]] for _ in range(30)))))
";

        #[tokio::test]
        #[ignore = "needs PyIceberg"]
        async fn planning_after_1000_commits_takes_at_most_twice_as_long_as_after_10() {
            let root = tempfile::tempdir().unwrap();
            let mut python =
                std::process::Command::new(std::env::var("OTTLA_TEST_PYTHON").unwrap());
            python.args(["-c", PLAN]);
            // A reader also parses each retained snapshot, and their number is the user's choice.
            let properties = [("ottla.history.max-snapshots", "100")];
            for commits in [10, 1000] {
                let mut table =
                    create(&directory_catalog(root.path()), &format!("db.t{commits}"), &properties)
                        .await;
                fill(&TableWriter::new(table.clone(), "a", None), 0..commits).await;
                assert_rows(&mut table, &[commits]).await;
                python.arg(&table.metadata.location);
            }
            let output = python.output().unwrap();
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            let text = String::from_utf8(output.stdout).unwrap();
            let seconds =
                Vec::from_iter(text.split_whitespace().map(|it| it.parse::<f64>().unwrap()));
            println!("planning takes {seconds:?} s");
            assert!(seconds[1] <= 2.0 * seconds[0]);
        }
    }
}
