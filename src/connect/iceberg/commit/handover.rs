//! Finishes the last commit of Apache's or Tabular's Java sink.
//!
//! That sink commits its group's offsets in the transaction that announces its files on a control
//! topic, and adds the files to the table afterwards. If it stops in between, continuing from the
//! group's offsets would lose their rows. Each of its snapshots records how far it has processed
//! the control topic. The handover adds the later files, in a snapshot that advances this position.
//! For a table without such a snapshot, the position is that of the sink's coordinator.
//!
//! Tabular's sink does all this in a control group, and copies the offsets to the connector's group
//! in a later transaction. The connector's group may therefore be one commit behind.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ottla_client::{Client, Committed, Consumer, ConsumerConfig, OffsetSpec, Partition};
use ottla_connect_api::{Error, Report, Result};
use ottla_service::topic_log::{client_error, exists};
use serde_json::json;
use tokio::time::Instant;

use super::TableWriter;
use crate::{
    catalog::Table,
    now,
    spec::{Announcement, DataFile, TableMetadata},
};

/// The control topic and the group follow, joined with a dot.
const KEY_PREFIX: &str = "kafka.connect.offsets.";
const MAX_FILES: usize = 20_000;
/// It exceeds the default timeout of a transaction that the Java sink has left open.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);

/// The next offset in each partition of the control topic.
type Position = BTreeMap<i32, i64>;

/// A file, with the partition and the offset of its event.
struct Announced(i32, i64, DataFile);

/// What a task knows about its connector's predecessor.
pub(crate) struct Handover {
    client: Client,
    /// The group of the Java sink's events and snapshots.
    group: String,
    /// Whether that group or the connector's has an offset in any partition.
    pub(crate) has_offsets: bool,
    /// The offsets that the connector's tasks have committed.
    pub(crate) own_offsets: BTreeMap<Partition, i64>,
    /// The control group's offsets of the partitions for which no task has committed one.
    control_offsets: BTreeMap<Partition, i64>,
    /// The configured control topic, until it has been searched or needs no search.
    unsearched: Option<String>,
    /// The control topic, and the position of the coordinator's last complete commit.
    coordinator: Option<(String, Position)>,
    /// The tables with files after that position.
    tables: BTreeSet<String>,
}

impl Handover {
    /// The first of `control_groups` that has offsets is that of Tabular's sink.
    pub(crate) async fn new(
        client: &Client,
        group: &str,
        control_groups: &[String],
        topic: Option<&str>,
    ) -> Result<Self> {
        let offsets = client.committed(group, None).await.map_err(|error| client_error(&error))?;
        // The worker stamps a task's offsets, and a task has none before its handover is complete.
        let is_own = |offset: &Committed| offset.metadata.starts_with("ottla.");
        let (mut group, mut control) =
            (control_groups.first().map_or(group, String::as_str), BTreeMap::new());
        for candidate in control_groups {
            // An open transaction would later add both offsets and files.
            control = client.committed_stable(candidate, None).await.map_err(|error| {
                client_error(&error).context(format!(
                    "cannot read the offsets of Tabular's sink in the group '{candidate}' (if that \
                     sink never ran, set iceberg.control.group-id to an empty value)"
                ))
            })?;
            if !control.is_empty() {
                group = candidate.as_str();
                break;
            }
        }
        let has_offsets = !offsets.is_empty() || !control.is_empty();
        let is_complete = offsets.values().any(is_own);
        control.retain(|partition, _| !offsets.get(partition).is_some_and(is_own));
        Ok(Self {
            client: client.clone(),
            group: group.into(),
            has_offsets,
            own_offsets: (offsets.iter().filter(|it| is_own(it.1)))
                .map(|(partition, it)| (partition.clone(), it.offset))
                .collect(),
            control_offsets: control.into_iter().map(|(key, it)| (key, it.offset)).collect(),
            unsearched: topic.filter(|_| has_offsets && !is_complete).map(Into::into),
            coordinator: None,
            tables: BTreeSet::new(),
        })
    }

    /// The offset below which Tabular's sink has announced every row.
    pub(crate) fn control_offset(&self, partition: &Partition) -> Option<i64> {
        self.control_offsets.get(partition).copied()
    }

    /// The tables that the Java sink may not have finished a commit to.
    pub(crate) async fn unfinished_tables(&mut self, report: &Report) -> Result<&BTreeSet<String>> {
        if let Some(topic) = self.unsearched.clone() {
            let context = format!(
                "cannot search the topic '{topic}' for the last commit of the Java sink (if that \
                 sink never ran, set iceberg.control.topic to an empty value)"
            );
            self.search(topic, report).await.map_err(|error| error.context(context))?;
            self.unsearched = None;
        }
        Ok(&self.tables)
    }

    async fn search(&mut self, topic: String, report: &Report) -> Result<()> {
        let Self { client, group, tables, .. } = self;
        if !exists(client, &topic).await? {
            return Ok(());
        }
        let offsets = client.committed(&format!("{group}-coord"), None).await;
        let offsets = offsets.map_err(|error| client_error(&error))?.into_iter();
        let start: Position = offsets
            .filter(|it| *it.0.topic == *topic)
            .map(|it| (it.0.partition, it.1.offset))
            .collect();
        let visit = |_, _, event: Announcement<'_>| {
            tables.insert(event.table_name);
            check_count(tables.len())
        };
        if !read_events(client, &topic, &start, group, visit).await? {
            report_loss(report, "this connector's tables", &lacks_events(&topic, &start));
        }
        self.coordinator = Some((topic, start));
        Ok(())
    }

    /// Every task calls it before it claims a source. `report` shows what cannot be recovered.
    pub(crate) async fn finish(&mut self, writer: &TableWriter, report: &Report) -> Result<()> {
        let table = writer.table();
        let name = table.name().to_string();
        if !writer.ledger(&table.metadata)?.offsets().is_empty() {
            return Ok(());
        }
        let mut known = writer.java_position(&table.metadata, &self.group)?;
        if known.is_none() && self.unfinished_tables(report).await?.contains(&name) {
            known.clone_from(&self.coordinator);
        }
        let Some((topic, start)) = known else { return Ok(()) };
        let warn = |cause: &str| report_loss(report, &format!("the table {name}"), cause);
        let finish = async {
            let mut files = Vec::new();
            let visit = |partition, offset, event: Announcement<'_>| {
                let found = event.files(&name, &table.metadata)?.into_iter();
                files.extend(found.map(|file| Announced(partition, offset, file)));
                check_count(files.len())
            };
            if !read_events(&self.client, &topic, &start, &self.group, visit).await? {
                warn(&lacks_events(&topic, &start));
            }
            let missing = keep_addable(&table, &mut files).await?;
            if missing > 0 {
                warn(&format!("{missing} files of its unfinished commit have been deleted"));
            }
            writer
                .adopt(|table| writer.unprocessed(table, &self.group, (&topic, &start), &files))
                .await
        };
        let context =
            format!("cannot finish the last commit of the Java sink from the topic '{topic}'");
        finish.await.map_err(|error| error.context(context))
    }
}

fn lacks_events(topic: &str, start: &Position) -> String {
    format!(
        "its control topic '{topic}' is missing here, or lacks the offsets of its last commit \
         ({:.1000}, by partition)",
        json!(start).to_string()
    )
}

fn report_loss(report: &Report, tables: &str, cause: &str) {
    let message = format!(
        "the Java sink wrote {tables}, but {cause}. Affected, as of {}: the rows that it read after \
         its last snapshot, which may be missing; compare them with the topic",
        now()
    );
    report.set_past_problem(&format!("handover of {tables}"), message);
}

fn check_count(files: usize) -> Result<()> {
    if files > MAX_FILES {
        return Err(Error::fatal(format!("the commit has more than {MAX_FILES} files")));
    }
    Ok(())
}

impl TableWriter {
    /// Whether the Java sink has committed to the branch as this consumer group, and this connector
    /// has not. The group's offsets are then the only record of what the table has.
    pub(crate) fn has_java_commits(&self, group: &str) -> bool {
        self.java_position(&self.metadata(), group).is_ok_and(|position| position.is_some())
    }

    /// The property of a Java sink's last commit, if neither `groups` nor this connector has one.
    pub(crate) fn other_java_commit(&self, groups: &[&String]) -> Result<Option<String>> {
        let table = self.metadata();
        if groups.iter().any(|it| self.has_java_commits(it))
            || !self.ledger(&table)?.offsets().is_empty()
        {
            return Ok(None);
        }
        let mut keys = table.ancestors(self.branch()).flat_map(|it| it.summary.keys());
        Ok(keys.find(|key| key.starts_with(KEY_PREFIX)).cloned())
    }

    /// The Java sink's control topic and its position there, until this connector has an offset.
    fn java_position(
        &self,
        table: &TableMetadata,
        group: &str,
    ) -> Result<Option<(String, Position)>> {
        let mut entries = table.ancestors(self.branch()).flat_map(|snapshot| &snapshot.summary);
        let latest = entries.find_map(|(key, value)| {
            Some((key.strip_prefix(KEY_PREFIX)?.strip_suffix(group)?.strip_suffix('.')?, value))
        });
        match latest {
            Some((topic, position)) if self.ledger(table)?.offsets().is_empty() => {
                let invalid =
                    |_| Error::fatal(format!("a snapshot has an invalid {KEY_PREFIX}{topic}"));
                Ok(Some((topic.into(), serde_json::from_str(position).map_err(invalid)?)))
            }
            _ => Ok(None),
        }
    }

    /// The files that the table's latest position does not cover, and the entry that covers them.
    fn unprocessed<'a>(
        &self,
        table: &TableMetadata,
        group: &str,
        (topic, first): (&str, &Position),
        files: &'a [Announced],
    ) -> Result<(Vec<&'a DataFile>, BTreeMap<String, String>)> {
        if !self.ledger(table)?.offsets().is_empty() {
            return Ok(Default::default());
        }
        let start = self.java_position(table, group)?.map_or_else(|| first.clone(), |it| it.1);
        let (mut added, mut end) = (Vec::new(), start.clone());
        for Announced(partition, offset, file) in files {
            if Some(offset) >= start.get(partition) {
                added.push(file);
                end.insert(*partition, offset + 1);
            }
        }
        Ok((added, [(format!("{KEY_PREFIX}{topic}.{group}"), json!(end).to_string())].into()))
    }
}

/// The remaining offsets of each partition from `start` on, or `None` if this is not their topic.
async fn find_ranges(
    client: &Client,
    topic: &str,
    start: &Position,
) -> Result<Option<BTreeMap<Partition, (i64, i64)>>> {
    if !exists(client, topic).await? {
        return Ok(None);
    }
    let view = client.topic(topic).await.map_err(|error| client_error(&error))?;
    let offsets = async |spec| {
        let partitions = view.partitions.iter().map(|it| Partition::new(topic, it.partition));
        let specs = Vec::from_iter(partitions.map(|partition| (partition, spec)));
        client.list_offsets(&specs).await.map_err(|error| client_error(&error))
    };
    let (firsts, ends) = (offsets(OffsetSpec::Earliest).await?, offsets(OffsetSpec::Latest).await?);
    let range = |(partition, first): (Partition, Option<i64>)| {
        let (first, end) = (first.unwrap_or(0), (*ends.get(&partition)?).unwrap_or(0));
        let from = start.get(&partition.partition).copied().unwrap_or(first);
        (from <= end).then_some((partition, (from.max(first), end)))
    };
    Ok(firsts.into_iter().map(range).collect())
}

/// Visits the group's announcements from `start` on, with their partitions and offsets, in the order
/// of each partition. Returns false if the topic lacks some of these offsets.
async fn read_events(
    client: &Client,
    topic: &str,
    start: &Position,
    group: &str,
    mut visit: impl FnMut(i32, i64, Announcement<'_>) -> Result<()>,
) -> Result<bool> {
    let Some(ranges) = find_ranges(client, topic, start).await? else { return Ok(false) };
    let config = ConsumerConfig { read_committed: true, ..ConsumerConfig::default() };
    let mut consumer = Consumer::new(client.clone(), config);
    consumer.assign(ranges.iter().map(|(partition, (from, _))| (partition.clone(), *from)));
    let failed =
        |why: String| Error::fatal(format!("{why}; run the Java sink until it has committed"));
    let mut read_at = Instant::now();
    while consumer.has_ready()
        || ranges
            .iter()
            .any(|(partition, (_, end))| consumer.positions().get(partition) < Some(end))
    {
        let fetched = consumer.poll(Duration::from_millis(100)).await;
        let Some(fetched) = fetched.map_err(|error| client_error(&error))? else {
            if read_at.elapsed() < STALL_TIMEOUT {
                continue;
            }
            return Err(Error::retriable("timed out; check the topic for an open transaction"));
        };
        let partition = fetched.partition.partition;
        for record in fetched.records().map_err(Error::fatal)? {
            let (offset, event) = (record.offset, record.value.unwrap_or_default());
            let visited = Announcement::read(&event, group)
                .and_then(|event| event.map_or(Ok(()), |event| visit(partition, offset, event)));
            visited
                .map_err(|it| failed(format!("offset {offset} of partition {partition}: {it}")))?;
        }
        read_at = Instant::now();
    }
    Ok(ranges.iter().all(|(it, (from, _))| start.get(&it.partition).is_none_or(|it| it == from)))
}

/// Keeps each file once, if no snapshot has it and it exists. Returns the number of deleted ones.
async fn keep_addable(table: &Table, files: &mut Vec<Announced>) -> Result<usize> {
    let mut paths = BTreeSet::from_iter(files.iter().map(|it| it.2.path.clone()));
    if !paths.is_empty() {
        table.visit_referenced(|path| _ = paths.remove(path)).await?;
    }
    let (mut present, parents) =
        (BTreeSet::new(), paths.iter().filter_map(|it| it.rsplit_once('/')));
    for directory in BTreeSet::from_iter(parents.map(|(directory, _)| directory)) {
        let forbidden =
            || Error::fatal("the store forbids listing; run the Java sink until it has committed");
        let listed = table.storage.list(directory).await?.ok_or_else(forbidden)?.into_iter();
        present.extend(
            listed.map(|name| format!("{directory}/{name}")).filter(|it| paths.contains(it)),
        );
    }
    let missing = paths.len() - present.len();
    files.retain(|Announced(.., file)| present.remove(&file.path) && file.record_count > 0);
    Ok(missing)
}
