//! Applies a capture's repair: stages its snapshot, and then replaces the copy in one transaction.
//!
//! The `state` of each source table's repair is a note in the progress table. It routes records to the
//! copy or to a `stage`. The task that reads the last `End` runs `publish`, which may `reshape` the copy
//! before the `merge`. After a `stall`, a user can discard the repair.
//!
//! Invariants: a task changes a repair's state or its staging table only while it holds that repair's
//! lock. A marker takes effect before its offset is committed, so a crash or a failure repeats it. A
//! repair deletes no rows from a table that has another writer. Staged records are discarded only
//! for a later repair, or after a lasting problem is durable.

mod merge;
mod publish;
mod reshape;
mod stage;
mod stall;
mod state;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ottla_client::Partition;
use ottla_connect_api::{Error, Marker, Origin, Phase, Positions, Result, SinkRecord};
use serde::{Deserialize, Serialize};

use self::{
    publish::Publisher,
    stall::StallTimer,
    state::{Effect, Repair},
};
pub(super) use self::{stage::Stage, state::Route};
use super::{
    destination::Destination,
    foreign_keys::integrity,
    locks,
    options::Options,
    problems::Found,
    progress::{self, Note, Progress},
    source::{self, Source},
    table::{Table, TableName},
    targets,
    writer::{Failures, REWRITE_TIMEOUT, TIMEOUT},
    writers::Writers,
};
use crate::{
    DEFAULT_PROGRESS_TABLE,
    connection::{not_data, within},
    session::{Fault, Session},
};

const NOTE_PREFIX: &str = "repair:";

/// A stored format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Stored {
    /// The consumed topic, with its ID.
    topic: String,
    topic_id: String,
    /// As the markers name it.
    source: String,
    /// The topic of the markers after the sink's transforms.
    routed: String,
    /// The copy's configured name, once rows are staged. Until then, a staging table is a leftover.
    staged_for: Option<String>,
    repair: Repair,
}

impl Stored {
    fn note_name(&self) -> String {
        format!("{NOTE_PREFIX}{}:{}", self.topic, self.source)
    }

    fn parse(text: &str) -> Result<Self> {
        serde_json::from_str(text.trim_start_matches(NOTE_PREFIX)).map_err(|error| {
            Error::fatal(format!("a repair's state is invalid ({error}); reset the offsets"))
        })
    }

    async fn reload(&mut self, client: &Session, progress: &Progress) -> Result<()> {
        let note = progress.note(client, &self.note_name()).await?;
        let stored = note.map(|(text, _)| Self::parse(&text)).transpose()?;
        match stored.filter(|stored| stored.topic_id == self.topic_id) {
            Some(stored) => *self = stored,
            None => (self.staged_for, self.repair) = (None, Repair::default()),
        }
        Ok(())
    }

    async fn store(&self, client: &Session, progress: &Progress) -> Result<()> {
        let text = format!("{NOTE_PREFIX}{}", serde_json::json!(self));
        let note = Note { text, ..Note::of_topic(&self.topic, self.note_name()) };
        progress.store_notes(client, &[note]).await
    }

    fn key(&self, progress: &Progress) -> i64 {
        progress.note_id(&self.note_name())
    }

    fn partition(&self, partition: i32) -> Partition {
        Partition { topic: self.topic.as_str().into(), partition }
    }

    fn problem(&self, kind: &str) -> String {
        format!("{kind} {} {}", self.topic, self.source)
    }
}

/// The tables in which one source table is repaired. They are beside the progress table.
struct Scratch {
    staging: TableName,
    /// MySQL's replacement for the copy, and the copy after it.
    next: TableName,
    previous: TableName,
}

impl Scratch {
    fn new(stored: &Stored, progress: &Progress, options: &Options) -> Result<Self> {
        let progress_table = options.progress_table.as_deref().unwrap_or_default();
        let schema = &progress_table[..progress_table.rfind('.').map_or(0, |dot| dot + 1)];
        let name = |suffix: &str| {
            let key = stored.key(progress);
            TableName::parse(
                &format!("{schema}{DEFAULT_PROGRESS_TABLE}_{key:016x}{suffix}"),
                options,
            )
        };
        Ok(Self { staging: name("")?, next: name("_next")?, previous: name("_previous")? })
    }

    async fn drop_tables(&self, client: &Session) -> Result<()> {
        let Self { staging, next, previous } = self;
        let sql = format!("DROP TABLE IF EXISTS {staging}, {next}, {previous}");
        client.execute(&sql).await.map_err(|it| it.error.context("cannot drop the staging table"))
    }
}

struct Known {
    stored: Stored,
    /// `None` once the task has seen that the repair is over.
    timer: Option<StallTimer>,
}

/// The repairs of the assigned topics, as this task last read them.
#[derive(Default)]
pub(super) struct Repairs {
    /// By the consumed topic and the source table.
    by_topic: BTreeMap<Arc<str>, BTreeMap<String, Known>>,
    assigned: BTreeSet<Partition>,
}

impl Repairs {
    /// Where a record is written, and for which source table unless that is its copy.
    pub(super) fn route(&self, consumed: &SinkRecord, options: &Options) -> (Route, &str) {
        let SinkRecord { origin: Origin { partition, offset }, record } = consumed;
        let Some(of_topic) = self.by_topic.get(&partition.topic) else { return (Route::Copy, "") };
        let source = Source::of(record);
        // A renamed table leaves the repair of its former name, which may be unfinished.
        let latest = (of_topic.values())
            .filter(|known| source::belongs_to(source.as_ref(), &known.stored.source))
            .max_by_key(|known| known.stored.repair.last_begin(partition.partition));
        let Some(Known { stored, timer }) = latest else { return (Route::Copy, "") };
        timer.iter().for_each(|timer| timer.handle_record(record));
        let route = stored.repair.route(partition.partition, *offset);
        let table = |topic| options.table_for(topic, source.as_ref()).ok();
        if route != Route::Copy
            && table(&record.topic).is_some_and(|own| table(&stored.routed) == Some(own))
        {
            return (route, &stored.source);
        }
        (Route::Copy, "")
    }

    /// The session holds the partitions' locks.
    pub(super) async fn open(
        &mut self,
        to: &Destination,
        partitions: &[(Partition, Option<i64>)],
    ) -> Result<()> {
        let Destination { client, progress, problems, .. } = to;
        for (partition, _) in partitions {
            self.assigned.insert(partition.clone());
            // The topic may have been created again.
            for stale in self.by_topic.remove(&partition.topic).unwrap_or_default().values() {
                problems.report.clear_problem(&stale.stored.problem("repairing"));
            }
        }
        for note in progress.topic_notes(client, NOTE_PREFIX).await?.iter().filter(|it| it.is_own) {
            let mut stored = Stored::parse(&note.text)?;
            let opened: Vec<_> =
                partitions.iter().filter(|it| *it.0.topic == stored.topic).collect();
            if opened.is_empty() || stored.topic_id != progress.topic_id(&stored.topic) {
                continue;
            }
            // The records before a `Begin` are skipped, which is safe only if the log still has it.
            let replayed = |(partition, committed): &(Partition, Option<i64>)| {
                let (offset, history) = stored.repair.last_begin(partition.partition)?;
                let position = progress::decode_position(offset + 1, history.unwrap_or_default());
                (*committed <= Some(offset)).then(|| (partition.clone(), position))
            };
            let replayed: Positions = opened.into_iter().filter_map(replayed).collect();
            let rewritten = problems.history.check(&replayed).await?;
            forget(&mut stored, client, progress, rewritten.keys()).await?;
            self.remember(stored);
        }
        Ok(())
    }

    pub(super) fn close(&mut self, partitions: &[Partition]) {
        self.assigned.retain(|partition| !partitions.contains(partition));
    }

    /// Shows the repairs in progress, learns of those that another task has ended, and discards those
    /// that a user has given up.
    pub(super) async fn report(&mut self, to: &Destination) -> Result<()> {
        let report = &to.problems.report;
        for Known { stored, timer } in self.by_topic.values_mut().flat_map(BTreeMap::values_mut) {
            let Some(running) = timer else { continue };
            let own = self.assigned.iter().filter(|it| *it.topic == stored.topic);
            let own = Vec::from_iter(own.map(|it| it.partition));
            let is_awaited = |stored: &Stored| own.iter().any(|it| stored.repair.awaits(*it));
            let is_open = |stored: &Stored| {
                is_awaited(stored) || own.iter().any(|it| stored.repair.withholds(*it))
            };
            if is_open(stored) {
                stored.reload(&to.client, &to.progress).await?;
            }
            // The owner of a partition without a `Begin` does not know of the repair.
            let must_report = is_awaited(stored) || stored.repair.lacks_begin();
            if is_open(stored) && running.check(stored, must_report, report) {
                discard(stored, to).await?;
            }
            let key = stored.problem("repairing");
            if is_open(stored) {
                let message = format!(
                    "the copy of {} keeps its old rows until the sink has read a repair's snapshot \
                     from {} more partitions of '{}'",
                    stored.source,
                    stored.repair.awaited().count(),
                    stored.topic,
                );
                report.set_problem(&key, message);
                continue;
            }
            report.clear_problem(&key);
            *timer = None;
            // Otherwise the repair continues with the topic's next owner.
            if !own.is_empty() {
                report.resolve_past_problem(&stall::problem_key(stored));
            }
        }
        Ok(())
    }

    pub(super) async fn handle_marker(
        &mut self,
        to: &mut Destination,
        marker: &Marker,
        consumed: &SinkRecord,
    ) -> Result<()> {
        let context = format!("cannot repair the copy of {}", marker.table);
        let required = within(TIMEOUT, to.progress.require(&to.client, &to.options)).await;
        required.map_err(|error| error.context(&context))?;
        let topic = &consumed.origin.partition.topic;
        let mut stored = Stored {
            topic: topic.to_string(),
            topic_id: to.progress.topic_id(topic).to_owned(),
            source: marker.table.clone(),
            ..Stored::default()
        };
        lock(&mut stored, to).await?;
        let result = within(REWRITE_TIMEOUT, apply(&mut stored, to, marker, consumed)).await;
        unlock(stored.key(&to.progress), &to.client, result)
            .await
            .map_err(|error| error.context(&context))?;
        self.remember(stored).handle_record(&consumed.record);
        Ok(())
    }

    /// Stages records that [`route`](Self::route) has sent there for `source`. Returns `None` if
    /// another task has published or superseded their repair, so that they need a new route.
    pub(super) async fn stage(
        &mut self,
        to: &mut Destination,
        source: &str,
        records: &[SinkRecord],
        tolerates_errors: bool,
    ) -> Result<Option<Failures>> {
        let mut stored = self.by_topic[&records[0].origin.partition.topic][source].stored.clone();
        lock(&mut stored, to).await?;
        let is_staged = |SinkRecord { origin, .. }: &SinkRecord| {
            stored.repair.route(origin.partition.partition, origin.offset) == Route::Staging
        };
        let result = match records.iter().all(is_staged) {
            true => write_staged(&mut stored, to, records, tolerates_errors).await.map(Some),
            false => Ok(None),
        };
        let failures = unlock(stored.key(&to.progress), &to.client, result).await?;
        self.remember(stored);
        Ok(failures)
    }

    /// Returns the repair's timer, which keeps running if it has one.
    fn remember(&mut self, stored: Stored) -> &StallTimer {
        let of_topic = self.by_topic.entry(stored.topic.as_str().into()).or_default();
        let timer = of_topic.remove(&stored.source).and_then(|known| known.timer);
        let known = of_topic.entry(stored.source.clone()).or_insert(Known { stored, timer });
        known.timer.get_or_insert_with(StallTimer::new)
    }
}

/// Forgets the markers of some partitions, or of all, because a user has set their offsets.
pub(super) async fn forget_offsets(
    client: &Session,
    progress: &Progress,
    options: &Options,
    partitions: Option<&BTreeSet<Partition>>,
) -> Result<()> {
    for note in progress.topic_notes(client, NOTE_PREFIX).await?.iter().filter(|it| it.is_own) {
        match (Stored::parse(&note.text), partitions) {
            (Ok(mut stored), Some(partitions)) => {
                forget(&mut stored, client, progress, partitions.iter()).await?;
            }
            (Ok(stored), None) => {
                // A missing privilege must not prevent the reset.
                if let Err(error) =
                    Scratch::new(&stored, progress, options)?.drop_tables(client).await
                {
                    tracing::warn!(%error, "a staging table may remain");
                }
            }
            // A reset deletes the note.
            (Err(_), _) => {}
        }
    }
    Ok(())
}

async fn forget(
    stored: &mut Stored,
    client: &Session,
    progress: &Progress,
    partitions: impl Iterator<Item = &Partition>,
) -> Result<()> {
    let own: Vec<_> = partitions.filter(|partition| *partition.topic == stored.topic).collect();
    if own.is_empty() {
        return Ok(());
    }
    let key = stored.key(progress);
    locks::wait_for(client, key).await?;
    stored.reload(client, progress).await?;
    own.iter().for_each(|partition| stored.repair.forget(partition.partition));
    unlock(key, client, stored.store(client, progress).await).await
}

/// Forgets an unfinished repair and its staged rows, unless another task has ended or superseded it.
/// Later records go to the copy, and an `End` among them is reported as [missed](Effect::Missed).
async fn discard(stored: &mut Stored, to: &Destination) -> Result<()> {
    let Destination { client, progress, options, problems, .. } = to;
    let dismissed = stored.repair.clone();
    lock(stored, to).await?;
    let discarded = async {
        if stored.repair != dismissed {
            return Ok(());
        }
        // Nothing identifies a repair's own rows, so the staged ones may include a later capture's.
        let message = format!(
            "the copy of {} may be wrong, because a repair was discarded with all records that it had \
             staged from topic '{}', including any later changes. If a capture has that table, give it \
             ottla.exact.copy=true, and {}",
            stored.source,
            stored.topic,
            source::resync(&stored.source)
        );
        problems.replace(Vec::new(), [(stored.problem("unrepaired"), message)].into()).await?;
        // After a crash in between, the dismissal still applies, so no staging table remains.
        match Scratch::new(stored, progress, options)?.drop_tables(client).await {
            Err(error @ Error::Retriable(_)) => return Err(error),
            Err(error) => tracing::warn!(%error, "a staging table may remain"),
            Ok(()) => {}
        }
        tracing::info!(table = stored.source, id = dismissed.id, "discarding a repair");
        (stored.staged_for, stored.repair) = (None, Repair::default());
        stored.store(client, progress).await
    };
    let result = discarded.await.map_err(not_data);
    unlock(stored.key(progress), client, result).await
}

/// Takes the repair's lock, and reads its current state.
async fn lock(stored: &mut Stored, to: &Destination) -> Result<()> {
    let key = stored.key(&to.progress);
    within(REWRITE_TIMEOUT, locks::wait_for(&to.client, key)).await?;
    match within(TIMEOUT, stored.reload(&to.client, &to.progress)).await {
        Ok(()) => Ok(()),
        failure => unlock(key, &to.client, failure).await,
    }
}

/// Also ends the transaction of a failure. After a retriable one, the task closes the session, which
/// may still be running a statement.
async fn unlock<T>(key: i64, client: &Session, result: Result<T>) -> Result<T> {
    match result {
        Err(Error::Retriable(_)) => return result,
        Err(_) => within(TIMEOUT, async { Ok(client.execute("ROLLBACK").await?) }).await?,
        Ok(_) => {}
    }
    within(TIMEOUT, locks::release(client, &[key])).await?;
    result
}

async fn apply(
    stored: &mut Stored,
    to: &mut Destination,
    marker: &Marker,
    SinkRecord { origin: Origin { partition, offset }, record }: &SinkRecord,
) -> Result<()> {
    let (at, scratch) =
        ((partition.partition, *offset), Scratch::new(stored, &to.progress, &to.options)?);
    let effect = match marker.phase {
        Phase::Begin => {
            // A user may have deleted the note of a writer whose rows still bypass the staging table.
            to.writers.close(std::slice::from_ref(partition));
            let position = to.problems.history.position(partition, offset + 1);
            stored.repair.handle_begin(marker, at, progress::encode_position(position))
        }
        // The transforms have changed, so a part of the snapshot has bypassed the staging table.
        Phase::End if *record.topic != stored.routed => Effect::Missed,
        Phase::End => stored.repair.handle_end(marker, at),
    };
    match effect {
        Effect::Start => {
            (stored.routed, stored.staged_for) = (record.topic.to_string(), None);
            to.problems.report.resolve_past_problem(&stored.problem("staged"));
            stored.store(&to.client, &to.progress).await
        }
        Effect::Publish => publish(stored, to).await,
        Effect::CleanUp => scratch.drop_tables(&to.client).await,
        Effect::Missed => {
            let message = format!(
                "the copy of {} may have rows that its source has lost, because the sink read only a \
                 part of the repair at offset {offset} of {partition}. To replace its rows, {}",
                stored.source,
                source::resync(&stored.source)
            );
            to.problems.raise([(stored.problem("unrepaired"), message)].into()).await?;
            stored.store(&to.client, &to.progress).await
        }
        Effect::None => stored.store(&to.client, &to.progress).await,
    }
}

/// Describes the copy with the name `name` for its repair.
async fn describe_stage(stored: &Stored, to: &mut Destination, name: &TableName) -> Result<Stage> {
    let Destination { client, catalog, options, progress, targets, .. } = to;
    let copy = catalog.describe(client, name).await?;
    let may_reshape = match &copy {
        Some(copy) => {
            targets.may_alter(client, progress, copy, &stored.partition(0), options).await?
        }
        None if options.creates_tables => options.adds_columns,
        None => return Err(name.missing(options)),
    };
    let name = Scratch::new(stored, progress, options)?.staging;
    Ok(Stage { name, copy, may_reshape, problem: stored.problem("staged") })
}

/// The staging table, if the repair has rows. It follows a type that a user has changed in the copy.
async fn describe_staging(
    stored: &Stored,
    to: &Destination,
    stage: &Stage,
) -> Result<Option<Table>> {
    let (Destination { client, catalog, options, .. }, name) = (to, &stage.name);
    if stored.staged_for.is_none() {
        return Ok(None);
    }
    let dropped = || Error::fatal(format!("the staging table {name} of a repair was dropped"));
    let staging = catalog.describe(client, name).await?.ok_or_else(dropped)?;
    let Some(alter) = stage.follow_copy(&staging, options) else { return Ok(Some(staging)) };
    client
        .execute(&alter)
        .await
        .map_err(|it| it.error.context("cannot alter the staging table"))?;
    catalog.describe(client, name).await?.ok_or_else(dropped).map(Some)
}

async fn write_staged(
    stored: &mut Stored,
    to: &mut Destination,
    records: &[SinkRecord],
    tolerates_errors: bool,
) -> Result<Failures> {
    let record = &records[0].record;
    let table = to.options.table_for(&record.topic, Source::of(record).as_ref())?;
    let prepare = async {
        let name = TableName::parse(&table, &to.options)?;
        let stage = describe_stage(stored, to, &name).await?;
        if describe_staging(stored, to, &stage).await?.is_none() {
            Scratch::new(stored, &to.progress, &to.options)?.drop_tables(&to.client).await?;
        }
        Ok(stage)
    };
    let stage = within(REWRITE_TIMEOUT, prepare).await?;
    let (failures, _) = to.write(records, tolerates_errors, false, Some(&stage)).await?;
    let note_rows = async {
        if stored.staged_for.is_none()
            && to.catalog.describe(&to.client, &stage.name).await?.is_some()
        {
            stored.staged_for = Some(table.clone());
            stored.store(&to.client, &to.progress).await?;
        }
        Ok(())
    };
    within(TIMEOUT, note_rows).await?;
    if stored.repair.lacks_shape && stored.staged_for.is_some() {
        within(REWRITE_TIMEOUT, publish(stored, to)).await?;
    }
    let context = format!("cannot write the staging table for a repair of table {table}");
    Ok(failures.into_iter().map(|(index, error)| (index, error.context(&context))).collect())
}

async fn publish(stored: &mut Stored, to: &mut Destination) -> Result<()> {
    let scratch = &Scratch::new(stored, &to.progress, &to.options)?;
    let writers = Writers::read(&to.client, &to.progress).await?;
    let table = match &stored.staged_for {
        Some(table) => table.clone(),
        None => {
            let source = writers.source(&stored.topic, &stored.source);
            to.options.table_for(&stored.routed, Some(&source))?
        }
    };
    let name = TableName::parse(&table, &to.options)?;
    let stage = describe_stage(stored, to, &name).await?;
    let staging = describe_staging(stored, to, &stage).await?;
    let may_suspend = to.permission.is_granted(&to.client).await?;
    let Destination { client, catalog, options, progress, problems, .. } = &*to;
    let own = (&*stored.topic, &*stored.source, stored.repair.partitions);
    let find_others = |writers: &Writers| writers.others(&name, own, progress, options);
    let others = find_others(&writers);
    stored.repair.lacks_shape =
        staging.is_none() && stage.copy.is_some() && stage.may_reshape && others.is_none();
    let stored = &*stored;
    let publisher = Publisher {
        client,
        catalog,
        options,
        name: &name,
        stage: &stage,
        scratch,
        staging: staging.as_ref(),
        may_delete: others.is_none(),
        may_suspend,
    };
    let transact = async {
        let mut found = Found::new();
        let copy = publisher.write(&mut found).await?;
        // A writer adds its note before its first row, which the deletes may have seen.
        if others.is_none() && find_others(&Writers::read(client, progress).await?).is_some() {
            return Err(Error::retriable("it has just gained another writer"));
        }
        stored.store(client, progress).await?;
        let partitions =
            Vec::from_iter((0..stored.repair.partitions).map(|it| stored.partition(it)));
        targets::note_replaced(client, progress, (&name, copy.as_ref()), &partitions, options)
            .await?;
        let mut repaired =
            integrity::review(client, catalog, &writers.tables(), &problems.report).await?;
        match &others {
            Some(others) => {
                let message =
                    format!("table {name} may have rows that {} has lost. {others}", stored.source);
                found.insert(stored.problem("unrepaired"), message);
            }
            None => repaired.extend(cured_problems(stored, &name, stage.copy.as_ref())),
        }
        // If the commit fails, the repair is still shown as in progress.
        problems.replace(repaired, found).await?;
        client.execute("COMMIT").await.map_err(|Fault { error, .. }| error)
    };
    transact.await.map_err(|error| error.context(format_args!("table {name}")))?;
    tracing::info!(table = %name, "replaced the rows of a table");
    scratch.drop_tables(client).await
}

/// The keys of the lasting problems that no longer apply once the rows of `name` are replaced.
fn cured_problems(stored: &Stored, name: &TableName, copy: Option<&Table>) -> Vec<String> {
    let of_table = ["missing", "truncate", "collation", "cascade", "unchecked"];
    let mut keys = Vec::from(of_table.map(|kind| format!("{kind} {name}")));
    keys.extend(copy.into_iter().flat_map(Table::column_problems));
    keys.push(stored.problem("unrepaired"));
    keys
}
