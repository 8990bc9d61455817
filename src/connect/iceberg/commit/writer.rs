//! One task's access to one table: it runs each operation until the ledger decides it.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::future::BoxFuture;
use ottla_client::Partition;
use ottla_connect_api::{Error, History, Result};
use ottla_core::base::{Clock, SystemClock};
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::sync::Notify;

use super::{
    Begin, Edit, Layout, Ledger, NewFile, Offsets, Planted, PlantedBug, Repair, Source, Staged,
    Topics, WRITER_KEY, WrittenFile,
    files::{Numbers, has_columns_of},
    ledger::{Action, Decision, Operation},
    snapshot::Draft,
    staging,
};
use crate::{
    catalog::Table,
    spec::{Change, DataFile, MAIN, Schema, Snapshot, TableMetadata, Update},
};

/// Each conflict means that another writer has made progress, so many are allowed.
const MAX_CONFLICTS: u32 = 100;
const MAX_FAILURES: u32 = 6;
const MAX_PAUSE_MS: u64 = 2_000;

/// An operation whose effect depends on the snapshot that it follows.
pub(crate) trait Plan: Sync {
    /// Called in each attempt. `None` gives the operation up.
    ///
    /// The files that it writes need no lease: their numbers are above the floor that this operation
    /// sets, and a later operation moves the branch, so that no attempt of this one can follow it.
    fn edit<'a>(
        &'a self,
        table: &'a Table,
        parent: Option<&'a Snapshot>,
    ) -> BoxFuture<'a, Result<Option<Edit>>>;
}

/// What an operation does to the table's files.
#[derive(Default)]
pub(crate) struct Work<'a> {
    /// The files that were written before the operation.
    pub(crate) written: &'a [WrittenFile],
    /// Without one, the operation adds `written`.
    pub(crate) plan: Option<&'a dyn Plan>,
    pub(crate) topics: Topics,
    pub(crate) staged: Staged,
}

impl Work<'_> {
    fn fits(&self, table: &TableMetadata) -> bool {
        has_columns_of(table, self.written.iter().filter_map(|file| file.schema_id))
    }
}

/// One run of a task has one for each table. Clones are the same writer.
#[derive(Clone)]
pub(crate) struct TableWriter(Arc<Shared>);

struct Shared {
    id: String,
    scope: String,
    branch: String,
    staging_branch: String,
    /// A [view](staging::view).
    table: Mutex<Table>,
    /// The number of the latest operation. The lock orders the task's and upkeep's changes.
    operations: tokio::sync::Mutex<u64>,
    rewrites: tokio::sync::Mutex<()>,
    numbers: Arc<Mutex<Numbers>>,
    /// Set while an append is undecided. A later one would skip the records of one that failed.
    has_gap: AtomicBool,
    committed: Notify,
    clock: Arc<dyn Clock>,
    random: Mutex<SmallRng>,
    planted: Planted,
}

enum Attempt {
    /// With false, the writer gives the operation up.
    Decided(bool),
    Conflict,
}

impl TableWriter {
    pub(crate) fn new(table: Table, connector: &str, branch: Option<&str>) -> Self {
        let (high, low) = uuid::Uuid::new_v4().as_u64_pair();
        Self::seeded(
            table,
            connector,
            branch,
            Arc::new(SystemClock),
            high ^ low,
            Planted::default(),
        )
    }

    pub(super) fn seeded(
        table: Table,
        connector: &str,
        branch: Option<&str>,
        clock: Arc<dyn Clock>,
        seed: u64,
        planted: Planted,
    ) -> Self {
        let branch = branch.unwrap_or(MAIN);
        let scope = Ledger::scope(connector, branch);
        Self(Arc::new(Shared {
            id: format!("{seed:016x}"),
            staging_branch: staging::branch_name(&scope),
            scope,
            branch: branch.into(),
            table: table.into(),
            operations: 0.into(),
            rewrites: ().into(),
            numbers: Arc::default(),
            has_gap: false.into(),
            committed: Notify::new(),
            clock,
            random: SmallRng::seed_from_u64(seed).into(),
            planted,
        }))
    }

    /// The table with the latest metadata that this writer has seen. During a repair, it has the
    /// schema of the staged rows.
    pub(crate) fn table(&self) -> Table {
        self.0.table.lock().clone()
    }

    pub(crate) fn metadata(&self) -> Arc<TableMetadata> {
        self.0.table.lock().metadata.clone()
    }

    pub(crate) fn id(&self) -> &str {
        &self.0.id
    }

    pub(crate) fn branch(&self) -> &str {
        &self.0.branch
    }

    /// The branch that appends and merges go to.
    pub(crate) fn active_branch(&self, table: &TableMetadata) -> Result<&str> {
        let is_staging = self.repair(table)?.is_some_and(|repair| repair.is_active());
        Ok(if is_staging { &self.0.staging_branch } else { self.branch() })
    }

    /// The snapshot that the next append follows.
    pub(crate) fn head<'a>(&self, table: &'a TableMetadata) -> Result<Option<&'a Snapshot>> {
        let branch = self.active_branch(table)?;
        Ok(if branch == self.branch() { table.parent(branch) } else { table.head(branch) })
    }

    pub(crate) fn repair(&self, table: &TableMetadata) -> Result<Option<Repair>> {
        Ledger::read_repair(&self.0.scope, &table.properties)
    }

    pub(crate) fn now_ms(&self) -> i64 {
        self.0.clock.wall_ms()
    }

    pub(crate) fn new_snapshot_id(&self) -> i64 {
        self.0.random.lock().random_range(1..i64::MAX)
    }

    pub(crate) fn planted(&self) -> Planted {
        self.0.planted
    }

    pub(crate) fn ledger(&self, table: &TableMetadata) -> Result<Ledger> {
        Ledger::read(&self.0.scope, &table.properties)
    }

    pub(crate) fn layout(&self, table: &TableMetadata) -> Layout {
        Layout::new(table, &self.0.scope)
    }

    /// Completes when the writer has appended since the last call.
    pub(crate) async fn committed(&self) {
        self.0.committed.notified().await;
    }

    /// Changes the schema, on condition that the one it was derived from, whose ID it has, is still
    /// current, and that `repair` is the one in progress. If it returns false, the caller compares its
    /// records with the refreshed schema again.
    pub(crate) async fn update_schema(&self, schema: &Schema, repair: Option<i64>) -> Result<bool> {
        if let Some(id) = repair {
            return self.run(Action::StageSchema(id, schema), &Work::default()).await;
        }
        let _turn = self.0.operations.lock().await;
        let attempt = || async {
            let mut table = self.refresh().await?;
            let metadata = &*table.metadata;
            if !self.may_adopt(schema, metadata)? || self.active_branch(metadata)? != self.branch()
            {
                return Ok(Attempt::Decided(false));
            }
            let mut change = Change::of_schema(metadata, schema.clone());
            // A superseded record must not change the schema that a repair has started from.
            change.require_ref(metadata, self.branch());
            self.send(&mut table, &change).await
        };
        self.retry(attempt).await
    }

    fn may_adopt(&self, schema: &Schema, table: &TableMetadata) -> Result<bool> {
        // Rows may lack the columns of a new key.
        let has_same_key = schema.identifier_field_ids == table.schema().identifier_field_ids;
        let fits = has_same_key || self.head(table)?.is_none_or(Snapshot::is_empty);
        Ok(fits && schema.follows(table))
    }

    /// Fences the earlier owners of `sources`, and returns those offsets that the table has or has staged.
    pub(crate) async fn claim(&self, sources: &[Source]) -> Result<Offsets> {
        if !sources.is_empty() {
            self.run(Action::Claim(sources), &Work::default()).await?;
            let table = self.metadata();
            let cannot_finish = |repair: &Repair| {
                repair.is_lost(&table, &self.0.staging_branch)
                    || !sources.iter().all(|source| repair.has_topic_of(source))
            };
            if self.ledger(&table)?.active_repair().is_some_and(cannot_finish) {
                self.abandon_repair().await?;
                self.run(Action::Claim(sources), &Work::default()).await?;
            }
        }
        let mut offsets = self.ledger(&self.metadata())?.resume_offsets();
        offsets.retain(|source, _| sources.contains(source));
        Ok(offsets)
    }

    /// Starts or joins a repair, unless the ledger has a later one.
    pub(crate) async fn begin_repair(&self, begin: Begin, topics: Topics) -> Result<()> {
        match self.run(Action::Begin(begin), &Work { topics, ..Work::default() }).await? {
            true => Ok(()),
            false => Err(Error::retriable("another task has taken over a partition")),
        }
    }

    /// Replaces the table with the rows of a complete repair, unless another task has done that.
    pub(crate) async fn publish(&self, repair: i64) -> Result<()> {
        if !self.run(Action::Publish(repair), &Work::default()).await? {
            return Err(Error::retriable("another engine has removed the rows of a repair"));
        }
        self.0.committed.notify_one();
        Ok(())
    }

    /// Discards the staged rows. Each partition continues from the offset of the branch.
    pub(crate) async fn abandon_repair(&self) -> Result<()> {
        self.reset_offsets(Some(BTreeMap::new())).await
    }

    /// Like [`Self::abandon_repair`], but each partition continues after the rows that `repair` has staged.
    pub(crate) async fn skip_repair(&self, repair: &Repair) -> Result<()> {
        let staged = repair.staged_offsets().into_iter();
        self.reset_offsets(Some(staged.map(|(source, it)| (source, Some(it.offset))).collect()))
            .await
    }

    /// Like [`Self::claim`], but first moves each offset back to where its log was rewritten.
    pub(crate) async fn resume(
        &self,
        sources: &BTreeMap<Partition, Source>,
        history: &History,
    ) -> Result<Offsets> {
        let mut offsets = self.claim(&Vec::from_iter(sources.values().copied())).await?;
        let stored = sources.iter().filter_map(|(it, key)| Some((it.clone(), *offsets.get(key)?)));
        let mut rewound = history.check(&stored.collect()).await?;
        rewound.retain(|_, _| !self.0.planted.is(PlantedBug::IgnoreRewrite));
        let mut rewound = Offsets::from_iter(rewound.iter().map(|(it, to)| (sources[it], *to)));
        offsets.extend(&rewound);
        let repair = self.repair(&self.metadata())?;
        rewound.retain(|source, _| !repair.iter().any(|it| it.supersedes(source.partition)));
        if !rewound.is_empty() && !self.run(Action::Append(&rewound), &Work::default()).await? {
            return Err(Error::retriable("another task has taken over a partition"));
        }
        Ok(offsets)
    }

    /// Starts a Parquet file, which without a schema is a delete file. The writer must have claimed a
    /// source.
    pub(crate) fn new_file(&self, schema_id: Option<i32>) -> NewFile {
        let table = self.table();
        let layout = self.layout(&table.metadata);
        NewFile::new(table.storage, &layout, self.id(), &self.0.numbers, schema_id)
    }

    /// Adds the files and advances the offsets, or does neither. `next` must have every source that
    /// has a row in the files, and no offset below the table's. After an error, only a new writer can
    /// continue.
    pub(crate) async fn commit(&self, files: Vec<WrittenFile>, next: &Offsets) -> Result<()> {
        if files.is_empty() {
            return Ok(());
        }
        self.advance(&Work { written: &files, ..Work::default() }, next).await
    }

    /// Like [`Self::commit`], for any change of the table's rows.
    pub(crate) async fn advance(&self, work: &Work<'_>, next: &Offsets) -> Result<()> {
        if self.0.has_gap.swap(true, Ordering::SeqCst)
            || !self.run(Action::Append(next), work).await?
        {
            let cause = match work.fits(&self.metadata()) {
                true => "another one has taken over a partition or a commit has failed",
                false => "a column of its pending rows was dropped or became required",
            };
            return Err(Error::retriable(format!(
                "this task may no longer commit to the table {}, because {cause}; it continues \
                 from the table's offsets",
                self.table().name()
            )));
        }
        self.0.has_gap.store(false, Ordering::SeqCst);
        self.0.committed.notify_one();
        Ok(())
    }

    /// Commits a plan that leaves the table's rows as they are. Returns false if the plan gives up, or
    /// if this writer is fenced.
    pub(crate) async fn replace(&self, written: &[WrittenFile], plan: &dyn Plan) -> Result<bool> {
        let work = Work { written, plan: Some(plan), ..Work::default() };
        self.run(Action::Append(&Offsets::new()), &work).await
    }

    /// With copy-on-write, commits and merges take turns. A commit would otherwise remove the inputs
    /// of every merge on a busy table.
    pub(crate) async fn turn_to_rewrite(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.0.rewrites.lock().await
    }

    /// `None` removes an offset, or in place of `changes` all of them. The rows stay.
    pub(crate) async fn reset_offsets(
        &self,
        changes: Option<BTreeMap<Source, Option<i64>>>,
    ) -> Result<()> {
        self.run(Action::Reset(changes.as_ref()), &Work::default()).await.map(drop)
    }

    /// Commits what `plan` derives from the latest metadata, until it returns `None` or succeeds.
    pub(crate) async fn change(
        &self,
        plan: impl Fn(&TableMetadata) -> Result<Option<Change>>,
    ) -> Result<()> {
        let _turn = self.0.operations.lock().await;
        let attempt = || async {
            let mut table = self.refresh().await?;
            let Some(change) = plan(&table.metadata)? else { return Ok(Attempt::Decided(true)) };
            self.send(&mut table, &change).await
        };
        self.retry(attempt).await.map(drop)
    }

    /// Adds the files of another writer that `plan` derives from the latest metadata, with its
    /// entries for the snapshot's summary. They must exclude the files from a later plan.
    pub(super) async fn adopt<'a>(
        &self,
        plan: impl Fn(&TableMetadata) -> Result<(Vec<&'a DataFile>, BTreeMap<String, String>)>,
    ) -> Result<()> {
        let _turn = self.0.operations.lock().await;
        let attempt = || async {
            let mut table = self.refresh().await?;
            let (added, summary) = plan(&table.metadata)?;
            if added.is_empty() {
                return Ok(Attempt::Decided(true));
            }
            let change = self.draft(&table, false, Edit::adding(added), summary).await?;
            self.send(&mut table, &change).await
        };
        self.retry(attempt).await.map(drop)
    }

    async fn run(&self, action: Action<'_>, work: &Work<'_>) -> Result<bool> {
        let mut latest = self.0.operations.lock().await;
        *latest += 1;
        let open_files = self.0.numbers.lock().range();
        let first_written = work.written.iter().map(WrittenFile::number).min();
        let operation = Operation {
            writer: self.id(),
            number: *latest,
            action,
            topics: &work.topics,
            staged: &work.staged,
            first_file: first_written.or(work.plan.map(|_| open_files.1)),
            open_files,
        };
        self.retry(|| self.attempt(&operation, work)).await
    }

    async fn retry<F: Future<Output = Result<Attempt>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<bool> {
        let (mut conflicts, mut failures) = (0, 0);
        loop {
            match attempt().await {
                Ok(Attempt::Decided(is_applied)) => return Ok(is_applied),
                Ok(Attempt::Conflict) if conflicts < MAX_CONFLICTS => conflicts += 1,
                Ok(Attempt::Conflict) => {
                    return Err(Error::retriable(format!(
                        "other writers of the table {} won {MAX_CONFLICTS} commits in a row; commit \
                         less often, or with fewer tasks",
                        self.table().name()
                    )));
                }
                Err(Error::Retriable(_)) if failures < MAX_FAILURES => failures += 1,
                Err(error) => return Err(error),
            }
            let longest = MAX_PAUSE_MS.min(25 << (conflicts + failures).min(10));
            let pause = self.0.random.lock().random_range(0..longest);
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
    }

    /// Loads the table's latest metadata.
    pub(crate) async fn refresh(&self) -> Result<Table> {
        let mut table = self.table();
        table.refresh().await?;
        self.remember(table)
    }

    /// Takes the table as its catalog has it, and returns the writer's view.
    fn remember(&self, table: Table) -> Result<Table> {
        let repair = self.repair(&table.metadata)?;
        let view = staging::view(table, repair.as_ref());
        *self.0.table.lock() = view.clone();
        Ok(view)
    }

    async fn send(&self, table: &mut Table, change: &Change) -> Result<Attempt> {
        if !table.commit(change).await? {
            return Ok(Attempt::Conflict);
        }
        self.remember(table.clone()).map(|_| Attempt::Decided(true))
    }

    async fn attempt(&self, operation: &Operation<'_>, work: &Work<'_>) -> Result<Attempt> {
        let mut table = self.table();
        table.refresh().await?;
        let (view, staging_branch) = (self.remember(table.clone())?, &*self.0.staging_branch);
        let (metadata, action) = (table.metadata.clone(), operation.action);
        let ledger = self.ledger(&metadata)?;
        let is_lost = ledger.repair.iter().any(|it| it.is_lost(&metadata, staging_branch));
        let mut next = match ledger.decide(operation, self.0.planted) {
            Decision::Done => return Ok(Attempt::Decided(true)),
            Decision::Commit(next) if !is_lost || matches!(action, Action::Reset(_)) => next,
            _ => return Ok(Attempt::Decided(false)),
        };
        let Some(edit) = self.edit(action, work, &view).await? else {
            return Ok(Attempt::Decided(false));
        };
        let (is_staged, is_published) =
            (ledger.stages(&next), matches!(action, Action::Publish(_)));
        let base = if is_staged || is_published { &view } else { &table };
        let mut change = self.draft(base, is_staged, edit, [].into()).await?;
        if ledger.active_repair().is_some() || metadata.refs.contains_key(staging_branch) {
            change.require_ref(&metadata, self.branch());
            change.require_ref(&metadata, staging_branch);
        }
        if !is_staged {
            staging::remove_branch(&metadata, staging_branch, &mut change);
        }
        let schema_id = view.metadata.current_schema_id;
        if is_published && schema_id != metadata.current_schema_id {
            change.updates.push(Update::SetCurrentSchema { schema_id });
        }
        if let Action::StageSchema(_, schema) = action
            && let Some(staged) = next.repair.as_mut().and_then(|it| it.staging.as_mut())
        {
            staged.schema_id = Some(staging::add_schema(&metadata, schema, &mut change));
        }
        change.updates.extend(next.updates(&ledger));
        self.send(&mut table, &change).await
    }

    /// What an attempt does to the files. `None` gives the operation up.
    async fn edit(
        &self,
        action: Action<'_>,
        work: &Work<'_>,
        view: &Table,
    ) -> Result<Option<Edit>> {
        let (metadata, head) = (&*view.metadata, self.head(&view.metadata)?);
        let is_merge = work.plan.is_some() && matches!(action, Action::Append(it) if it.is_empty());
        match (action, work.plan) {
            (Action::Publish(_), _) => {
                staging::publication(view, &self.0.staging_branch).await.map(Some)
            }
            (Action::StageSchema(_, schema), _) => {
                Ok(self.may_adopt(schema, metadata)?.then(Edit::default))
            }
            _ if !is_merge && !work.fits(metadata) => Ok(None),
            (_, Some(plan)) => plan.edit(view, head).await,
            (_, None) => Ok(Some(Edit::adding(work.written.iter().map(|file| &file.data)))),
        }
    }

    /// Writes a snapshot's manifests, and returns the change that adds it.
    async fn draft(
        &self,
        table: &Table,
        is_staging: bool,
        edit: Edit,
        mut summary: BTreeMap<String, String>,
    ) -> Result<Change> {
        summary.insert(WRITER_KEY.into(), self.0.id.clone());
        let snapshot_id = self.new_snapshot_id();
        let snapshot =
            Snapshot { snapshot_id, timestamp_ms: self.now_ms(), summary, ..Snapshot::default() };
        let layout = self.layout(&table.metadata);
        let branch = if is_staging { &self.0.staging_branch } else { self.branch() };
        Draft { table, layout, branch, is_staging, edit }.write(snapshot).await
    }
}
