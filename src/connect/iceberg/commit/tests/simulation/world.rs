//! A catalog and a store in memory, which inject faults and check the invariants after each change.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use arrow_array::ArrayRef;
use bytes::Bytes;
use futures::future::BoxFuture;
use ottla_connect_api::{Error, ModelLog, Position, Result};
use parking_lot::Mutex;
use rand::{RngExt, rngs::SmallRng};
use tokio::time::sleep;

use super::keys::Model;
use crate::{
    catalog::{Outcome, Storage, TableCatalog, Upload},
    commit::{
        Ledger, WRITER_KEY,
        tests::fixtures::{Row, decode, schema, source},
    },
    spec::{
        Change, Content, DataFile, Entry, Field, MAIN, ManifestFile, ManifestWriter, RefKind,
        Snapshot, SnapshotRef, TableMetadata, Type, Update, read_manifest, read_manifest_list,
        write_manifest_list,
    },
};

pub(super) const CONNECTOR: &str = "sink";
pub(super) const PARTITIONS: i32 = 2;
pub(super) const RECORDS: i64 = 20;

/// The first column of a record's row. Records at one offset differ in their leader epochs.
pub(super) const fn label(partition: i32, epoch: i32) -> i32 {
    partition + PARTITIONS * epoch
}

type ManifestList = Vec<(ManifestFile, Arc<[Entry]>)>;

pub(super) struct State {
    pub(super) table: TableMetadata,
    pub(super) files: BTreeMap<String, Bytes>,
    pub(super) log: ModelLog,
    pub(super) random: SmallRng,
    pub(super) has_faults: bool,
    pub(super) violation: Option<String>,
    pub(super) merges: usize,
    /// Only for a mirror.
    pub(super) model: Option<Model>,
    pub(super) columns: BTreeMap<String, Vec<ArrayRef>>,
    /// The rows that another writer has deleted.
    erased: BTreeSet<Row>,
    /// The writer of each partition's latest claim.
    owners: BTreeMap<i32, String>,
    lists: BTreeMap<String, ManifestList>,
    manifests: BTreeMap<String, Arc<[Entry]>>,
    rows: BTreeMap<String, Vec<Row>>,
}

impl State {
    pub(super) fn new(table: TableMetadata, model: Option<Model>, random: SmallRng) -> Self {
        let (files, erased, owners, lists, manifests, rows, columns) = Default::default();
        let (has_faults, violation, merges) = (true, None, 0);
        Self {
            table,
            files,
            log: ModelLog::new(RECORDS),
            random,
            has_faults,
            violation,
            merges,
            model,
            columns,
            erased,
            owners,
            lists,
            manifests,
            rows,
        }
    }

    pub(super) fn file(&self, path: &str) -> Result<Bytes, String> {
        self.files.get(path).cloned().ok_or_else(|| format!("{path} is referenced, but deleted"))
    }

    pub(super) fn contents(&mut self, snapshot: &Snapshot) -> Result<ManifestList, String> {
        if !self.lists.contains_key(&snapshot.manifest_list) {
            let mut list = Vec::new();
            for manifest in read_manifest_list(&self.file(&snapshot.manifest_list)?).unwrap() {
                if !self.manifests.contains_key(&manifest.path) {
                    let mut entries = Vec::new();
                    let push = |entry| {
                        entries.push(entry);
                        Ok(())
                    };
                    read_manifest(&self.file(&manifest.path)?, &manifest, &self.table, push)
                        .unwrap();
                    self.manifests.insert(manifest.path.clone(), entries.into());
                }
                list.push((manifest.clone(), self.manifests[&manifest.path].clone()));
            }
            self.lists.insert(snapshot.manifest_list.clone(), list);
        }
        Ok(self.lists[&snapshot.manifest_list].clone())
    }

    /// The files of all snapshots. It fails if one of them is missing.
    pub(super) fn referenced(&mut self) -> Result<BTreeSet<String>, String> {
        let mut paths = BTreeSet::new();
        for snapshot in self.table.snapshots.clone() {
            for (manifest, entries) in self.contents(&snapshot)? {
                paths.insert(manifest.path);
                // The delete files of `erase` exist only in their manifests.
                let stored = entries.iter().filter(|entry| !entry.file.path.is_empty());
                paths.extend(stored.map(|entry| entry.file.path.clone()));
            }
            paths.insert(snapshot.manifest_list);
        }
        paths.iter().try_for_each(|path| self.file(path).map(drop))?;
        Ok(paths)
    }

    /// The data files that a reader sees. In this model, a delete file covers a whole data file.
    fn visible(&mut self) -> Result<Vec<Entry>, String> {
        let Some(head) = self.table.head(MAIN).cloned() else { return Ok(Vec::new()) };
        let all = Vec::from_iter(self.contents(&head)?.into_iter().flat_map(|it| it.1.to_vec()));
        let deleted =
            Vec::from_iter(all.iter().filter_map(|it| it.file.referenced_data_file.clone()));
        let is_visible =
            |it: &Entry| it.file.content == Content::Data && !deleted.contains(&it.file.path);
        Ok(all.into_iter().filter(is_visible).collect())
    }

    fn rows_of(&mut self, path: &str) -> Result<Vec<Row>, String> {
        let bytes = self.file(path)?;
        Ok(self.rows.entry(path.into()).or_insert_with(|| decode(bytes)).clone())
    }

    fn position(&self, partition: i32) -> Position {
        let offsets = Ledger::read(CONNECTOR, &self.table.properties).unwrap().offsets();
        offsets.get(&source(partition)).copied().unwrap_or(0.into())
    }

    /// The table's offset, or where the log was rewritten below it.
    pub(super) fn offset(&self, partition: i32) -> i64 {
        let Position { offset, epoch, .. } = self.position(partition);
        epoch.and_then(|it| self.log.end_of(it)).map_or(offset, |end| end.min(offset))
    }

    fn check(&mut self) -> Result<(), String> {
        self.referenced()?;
        if self.model.is_some() {
            return self.check_repairs().and_then(|()| self.check_keys());
        }
        let mut rows = self.erased.clone();
        for entry in self.visible()? {
            if let Some(row) =
                self.rows_of(&entry.file.path)?.into_iter().find(|it| !rows.insert(*it))
            {
                return Err(format!("{row:?} is stored twice, or again after its deletion"));
            }
        }
        let row = |partition, offset| (label(partition, self.log.epoch_of(offset)), offset);
        // The rows of records that the log has lost stay in the table.
        rows.retain(|it| *it == row(it.0 % PARTITIONS, it.1));
        let expected =
            (0..PARTITIONS).flat_map(|it| (0..self.offset(it)).map(move |at| row(it, at)));
        if rows == expected.collect() { Ok(()) } else { Err("rows and offsets differ".into()) }
    }

    fn record(&mut self, result: Result<(), String>) {
        self.violation = self.violation.take().or(result.err());
    }

    pub(super) fn commit(&mut self, change: &Change) -> Outcome {
        let Some(next) = change.apply(&self.table, 0) else { return Outcome::Conflict };
        let before = Vec::from_iter((0..PARTITIONS).map(|partition| self.position(partition)));
        let is_repairing = |table: &TableMetadata| {
            Ledger::read(CONNECTOR, &table.properties).unwrap().active_repair().is_some()
        };
        // Any task may publish the rows that the owners have staged.
        let ends_repair = is_repairing(&self.table) && !is_repairing(&next);
        self.table = next;
        let summary = self.table.head(MAIN).map(|head| head.summary.clone()).unwrap_or_default();
        let is_new = matches!(change.updates[0], Update::AddSnapshot { .. });
        self.merges +=
            usize::from(is_new && summary.get("operation").is_some_and(|it| it == "replace"));
        let stored =
            self.table.properties.iter().find(|(key, _)| key.starts_with("ottla.offsets."));
        let stored: serde_json::Value =
            serde_json::from_str(stored.map_or("{}", |it| it.1)).unwrap();
        for (partition, before) in (0..).zip(before) {
            if before != self.position(partition)
                && !ends_repair
                && summary.get(WRITER_KEY) != self.owners.get(&partition)
            {
                self.record(Err(format!("a stale task has committed to partition {partition}")));
            }
            let offsets = before.offset..self.position(partition).offset;
            if let Some(model) = &mut self.model {
                model.advance(partition, offsets);
            }
            let owner = stored[partition.to_string()]["owner"].as_str();
            self.owners.extend(owner.map(|owner| (partition, owner.into())));
        }
        let checked = self.check();
        self.record(checked);
        Outcome::Applied(self.table.clone().into())
    }

    /// Another engine drops an optional column, and adds it again.
    pub(super) fn replace_column(&mut self) {
        let mut schema = schema();
        schema.fields.push(Field::new(0, "note", false, Type::Long));
        self.commit(&Change::of_schema(&self.table, schema));
    }

    /// Another engine deletes the rows of one file, by removing it or with a delete file, and may
    /// tag the result.
    pub(super) fn erase(&mut self) -> Result<(), String> {
        let visible = self.visible()?;
        let victim = visible.get(self.random.random_range(0..visible.len().max(1)));
        let (Some(victim), Some(head)) = (victim, self.table.head(MAIN).cloned()) else {
            return Ok(());
        };
        let number = self.table.last_sequence_number + 1;
        let snapshot = Snapshot {
            snapshot_id: number,
            parent_snapshot_id: Some(head.snapshot_id),
            sequence_number: number,
            manifest_list: format!("/t/metadata/snap-{number}.avro"),
            ..Snapshot::default()
        };
        let (mut contents, is_delete_file) = (self.contents(&head)?, self.random.random());
        let mut writer = ManifestWriter::new(&self.table, &snapshot, 0, is_delete_file).unwrap();
        if is_delete_file {
            let (content, path) = (Content::PositionDeletes, Some(victim.file.path.clone()));
            writer
                .add(&DataFile { content, referenced_data_file: path, ..DataFile::default() })
                .unwrap();
        } else {
            let (_, entries) = contents.extract_if(.., |it| it.1.contains(victim)).next().unwrap();
            entries.iter().filter(|it| *it != victim).try_for_each(|it| writer.keep(it)).unwrap();
        }
        let (manifest, bytes) = writer.finish(format!("/t/metadata/{number}.avro")).unwrap();
        self.files.insert(manifest.path.clone(), bytes.into());
        let list = Vec::from_iter(contents.into_iter().map(|it| it.0).chain([manifest]));
        let list = write_manifest_list(&snapshot, &list).unwrap();
        self.files.insert(snapshot.manifest_list.clone(), list.into());
        let rows = self.rows_of(&victim.file.path)?;
        self.erased.extend(rows);
        let point = |name: &str, kind| Update::SetSnapshotRef {
            ref_name: name.into(),
            target: SnapshotRef { snapshot_id: number, kind, ..SnapshotRef::default() },
        };
        let mut updates = vec![Update::AddSnapshot { snapshot }, point(MAIN, RefKind::Branch)];
        updates.extend(self.random.random_bool(0.2).then(|| point("audit", RefKind::Tag)));
        self.commit(&Change { requirements: Vec::new(), updates });
        Ok(())
    }
}

#[derive(Clone)]
pub(super) struct World(pub(super) Arc<Mutex<State>>);

impl World {
    pub(super) fn below(&self, end: u64) -> u64 {
        self.0.lock().random.random_range(0..end)
    }

    fn is_fault(&self, one_in: u64) -> bool {
        let has_faults = self.0.lock().has_faults;
        has_faults && self.below(one_in) == 0
    }

    pub(super) async fn delay(&self) {
        let longest = if self.is_fault(40) { 1_000 } else { 6 };
        sleep(Duration::from_millis(self.below(longest))).await;
    }

    /// One in `one_in` requests is lost, one has its response lost, and one times out before it
    /// takes effect. A request also outlives a crash of its sender.
    fn request<T: Send + 'static>(
        &self,
        one_in: u64,
        apply: impl FnOnce(&mut State) -> T + Send + 'static,
    ) -> BoxFuture<'static, Result<T>> {
        let (world, lost) = (self.clone(), || Error::retriable("lost"));
        let times_out = self.is_fault(one_in);
        let request = tokio::spawn(async move {
            sleep(Duration::from_millis(if times_out { world.below(100) } else { 0 })).await;
            world.delay().await;
            if world.is_fault(one_in) {
                return Err(lost());
            }
            let response = apply(&mut world.0.lock());
            world.delay().await;
            if world.is_fault(one_in) { Err(lost()) } else { Ok(response) }
        });
        Box::pin(async move { if times_out { Err(lost()) } else { request.await.unwrap() } })
    }
}

impl TableCatalog for World {
    fn load(&self) -> BoxFuture<'_, Result<Option<TableMetadata>>> {
        self.request(100, |state| Some(state.table.clone()))
    }

    fn commit<'a>(&'a self, change: &'a Change) -> BoxFuture<'a, Result<Outcome>> {
        let change = change.clone();
        let request = self.request(15, move |state| state.commit(&change));
        Box::pin(async { Ok(request.await.unwrap_or_else(Outcome::Unknown)) })
    }
}

impl Storage for World {
    fn read<'a>(&'a self, location: &'a str) -> BoxFuture<'a, Result<Bytes>> {
        let path = location.to_owned();
        let request = self.request(300, move |state| state.file(&path));
        Box::pin(async { request.await?.map_err(Error::retriable) })
    }

    fn read_range<'a>(
        &'a self,
        location: &'a str,
        range: Range<u64>,
    ) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            Ok(self.read(location).await?.slice(range.start as usize..range.end as usize))
        })
    }

    fn write<'a>(&'a self, location: &'a str, bytes: Bytes) -> BoxFuture<'a, Result<()>> {
        let path = location.to_owned();
        self.request(200, move |state| _ = state.files.insert(path, bytes))
    }

    fn upload<'a>(&'a self, location: &'a str) -> BoxFuture<'a, Result<Box<dyn Upload>>> {
        panic!("{location} is smaller than one part")
    }

    fn list<'a>(&'a self, directory: &'a str) -> BoxFuture<'a, Result<Option<Vec<String>>>> {
        let prefix = format!("{directory}/");
        self.request(100, move |state| {
            let names = state.files.keys().filter_map(|path| path.strip_prefix(&prefix));
            Some(names.map(String::from).collect())
        })
    }

    fn delete<'a>(&'a self, location: &'a str) -> BoxFuture<'a, Result<()>> {
        let path = location.to_owned();
        self.request(300, move |state| {
            state.files.remove(&path);
            let checked = state.referenced().map(drop);
            state.record(checked);
        })
    }
}
