//! A mirror in the simulation: its records, a model of its rows, a reader and another engine.
//!
//! The reader and the other engine use Arrow, and so share no code with the mirror.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use arrow_array::{ArrayRef, Int64Array, StringArray, cast::AsArray, types::Int64Type};
use ottla_connect_api::{Phase, Result};
use parquet::arrow::arrow_reader::ParquetRecordBatchReader;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::{
    repairs::Markers,
    world::{PARTITIONS, State},
};
use crate::{
    commit::{WRITER_KEY, tests::fixtures::encode},
    mirror::Batch,
    rows::{FILE_PATH_ID, head},
    spec::{
        Change, Content, DataFile, Entry, Field, Literal, MAIN, ManifestWriter, Schema, Snapshot,
        SnapshotRef, Type, Update, write_manifest_list,
    },
};

const KEYS: i64 = 6;
const COLUMNS: [&str; 4] = ["key", "zone", "value", "note"];
const NOTE_ID: i32 = 4;

/// The values of [`COLUMNS`]. The table is partitioned by the zone.
type Row = [Option<i64>; 4];

pub(super) fn schema() -> Schema {
    Schema::new(
        (1..).zip(COLUMNS).map(|(id, it)| Field::new(id, it, id == 1, Type::Long)).collect(),
    )
}

struct Expected {
    row: Row,
    /// Whether the other engine has deleted the row.
    is_erased: bool,
    /// An update that follows such a delete may or may not have read the note before it.
    may_lack_note: bool,
}

/// What the records below the table's offsets, and the other engine, have left.
pub(super) struct Model {
    seed: u64,
    pub(super) markers: Markers,
    rows: BTreeMap<i64, Expected>,
}

impl Model {
    pub(super) fn new(seed: u64, markers: Markers) -> Self {
        Self { seed, markers, rows: BTreeMap::new() }
    }

    /// The key, and the row unless it is a delete. A null note is unchanged.
    fn record(&self, partition: i32, offset: i64) -> (i64, Option<Row>) {
        let place = offset * i64::from(PARTITIONS) + i64::from(partition);
        let mut random = SmallRng::seed_from_u64(self.seed << 16 | place.cast_unsigned());
        let key = random.random_range(0..KEYS) * i64::from(PARTITIONS) + i64::from(partition);
        let (zone, note) =
            (random.random_bool(0.2).into(), random.random_bool(0.6).then_some(offset));
        (key, random.random_bool(0.8).then_some([Some(key), Some(zone), Some(offset), note]))
    }

    /// Adds a record to a task's batch.
    pub(super) fn feed(&self, batch: &mut Batch, partition: i32, offset: i64) -> Result<()> {
        let ((key, row), columns) = (self.record(partition, offset), batch.key().clone());
        let (mut cells, mut bytes) = (Vec::new(), Vec::new());
        for (number, value) in row.unwrap_or([Some(key); 4]).into_iter().enumerate() {
            match value {
                Some(value) => {
                    columns.leaves[number].push(number, &value.to_le_bytes(), &mut cells);
                }
                None => cells.extend(head(number, 0, 0)),
            }
        }
        assert!(columns.encode(&cells, &mut bytes));
        match row {
            None => batch.delete(0, &bytes),
            Some([.., None]) => batch.upsert((0, None), (&bytes, &cells), (&bytes, &[NOTE_ID])),
            Some(_) => batch.upsert((0, None), (&bytes, &cells), (&bytes, &[])),
        }
    }

    /// Follows a commit. After a rewind, it receives the same records again.
    pub(super) fn advance(&mut self, partition: i32, offsets: Range<i64>) {
        for offset in offsets {
            if let Some((_, phase)) = self.markers.get(&(partition, offset)) {
                let is_own = |key: &i64| key % i64::from(PARTITIONS) == i64::from(partition);
                self.rows.retain(|key, _| *phase == Phase::End || !is_own(key));
                continue;
            }
            let (key, row) = self.record(partition, offset);
            let (old, Some(mut row)) = (self.rows.remove(&key), row) else { continue };
            let old = old.filter(|_| row[3].is_none());
            row[3] = old.as_ref().map_or(row[3], |it| it.row[3]);
            let may_lack_note = old.is_some_and(|it| it.may_lack_note);
            self.rows.insert(key, Expected { row, is_erased: false, may_lack_note });
        }
    }
}

/// A live row, with its file and its position there.
type Live = (Entry, i64, Row);

/// The totals that a snapshot with these files must state.
fn totals(files: &[&DataFile]) -> BTreeMap<String, String> {
    let sum = |content: Option<Content>, count: fn(&DataFile) -> i64| {
        let own = files.iter().filter(|it| content.is_none_or(|content| it.content == content));
        own.map(|it| count(it)).sum::<i64>().to_string()
    };
    let (data, deletes) = (Some(Content::Data), Some(Content::PositionDeletes));
    BTreeMap::from([
        ("total-data-files".into(), sum(data, |_| 1)),
        ("total-records".into(), sum(data, |it| it.record_count)),
        ("total-delete-files".into(), sum(deletes, |_| 1)),
        ("total-position-deletes".into(), sum(deletes, |it| it.record_count)),
        ("total-files-size".into(), sum(None, |it| it.size)),
    ])
}

impl State {
    fn entries(&mut self) -> Result<Vec<Entry>, String> {
        let Some(head) = self.table.head(MAIN).cloned() else { return Ok(Vec::new()) };
        Ok(self.contents(&head)?.into_iter().flat_map(|it| it.1.to_vec()).collect())
    }

    fn columns(&mut self, path: &str) -> Result<Vec<ArrayRef>, String> {
        let bytes = self.file(path)?;
        let read = || ParquetRecordBatchReader::try_new(bytes, 1 << 10).unwrap().next().unwrap();
        Ok(self
            .columns
            .entry(path.into())
            .or_insert_with(|| read().unwrap().columns().into())
            .clone())
    }

    /// Reads the table by the specification's Scan Planning.
    fn live(&mut self) -> Result<Vec<Live>, String> {
        let (data, deletes): (Vec<_>, Vec<_>) =
            self.entries()?.into_iter().partition(|it| it.file.content == Content::Data);
        let mut live = Vec::new();
        for entry in data {
            let mut deleted = BTreeSet::new();
            for delete in &deletes {
                if delete.file.partition == entry.file.partition
                    && delete.sequence_number >= entry.sequence_number
                {
                    let columns = self.columns(&delete.file.path)?;
                    let paths = columns[0].as_string::<i32>().iter();
                    let pairs = paths.zip(columns[1].as_primitive::<Int64Type>());
                    deleted.extend(
                        pairs.filter(|it| it.0 == Some(&entry.file.path)).filter_map(|it| it.1),
                    );
                }
            }
            let columns = self.columns(&entry.file.path)?;
            for position in (0..entry.file.record_count).filter(|it| !deleted.contains(it)) {
                let value = |it: usize| {
                    columns[it].as_primitive::<Int64Type>().iter().nth(position as usize).unwrap()
                };
                live.push((entry.clone(), position, [0, 1, 2, 3].map(value)));
            }
        }
        Ok(live)
    }

    pub(super) fn check_keys(&mut self) -> Result<(), String> {
        let mut rows = BTreeMap::new();
        for (entry, _, row) in self.live()? {
            if rows.insert(row[0].unwrap(), row).is_some() {
                return Err(format!("the key of {row:?} has two rows"));
            }
            if entry.file.partition != [row[1].map(Literal::Long)] {
                return Err(format!("{row:?} is in another partition"));
            }
        }
        let count = rows.len();
        for (key, it) in self.model.iter().flat_map(|it| &it.rows).filter(|it| !it.1.is_erased) {
            let found = rows.remove(key);
            let without_note = it.may_lack_note.then_some([it.row[0], it.row[1], it.row[2], None]);
            if found != Some(it.row) && (found.is_none() || found != without_note) {
                return Err(format!("the table has {found:?} instead of {:?}", it.row));
            }
        }
        if let Some(row) = rows.values().next() {
            return Err(format!("{row:?} is live after its deletion"));
        }
        let entries = self.entries()?;
        let Some(Snapshot { summary, .. }) = self.table.head(MAIN) else { return Ok(()) };
        let totals = totals(&Vec::from_iter(entries.iter().map(|it| &it.file)));
        if totals.iter().any(|(key, total)| summary.get(key) != Some(total)) {
            return Err(format!("the totals are {totals:?}, but the summary is {summary:?}"));
        }
        let total = |name: &str| totals[name].parse::<usize>().unwrap();
        let is_overwrite = summary.contains_key(WRITER_KEY)
            && ["overwrite", "delete"].contains(&&*summary["operation"]);
        let allowed = if self.table.properties.contains_key("write.delete.mode") {
            0
        } else {
            total("total-data-files")
        };
        if is_overwrite
            && (total("total-records") - total("total-position-deletes") != count
                || total("total-delete-files") > allowed)
        {
            return Err(format!("a superseded delete file remains: {summary:?}"));
        }
        Ok(())
    }

    /// Another engine compacts a partition, deletes rows in it, or expires all old snapshots.
    pub(super) fn interfere(&mut self) -> Result<(), String> {
        let (zone, mut entries) =
            (vec![Some(Literal::Long(self.random.random_range(0..2)))], self.entries()?);
        let mut live = self.live()?;
        live.retain(|it| it.0.file.partition == zone);
        let path = format!("/t/data/foreign-{}.parquet", self.table.last_sequence_number);
        let (content, bytes) = match self.random.random_range(0..4) {
            0 => return self.expire(),
            _ if live.is_empty() => return Ok(()),
            // One delete file for several data files.
            1 => {
                live.retain(|it| it.2[2].unwrap() % 3 == 0);
                live.sort_by_key(|it| (it.0.file.path.clone(), it.1));
                for (.., row) in &live {
                    let expected =
                        self.model.as_mut().unwrap().rows.get_mut(&row[0].unwrap()).unwrap();
                    (expected.is_erased, expected.may_lack_note) = (true, true);
                }
                let paths: ArrayRef =
                    Arc::new(StringArray::from_iter_values(live.iter().map(|it| &it.0.file.path)));
                let positions = Arc::new(Int64Array::from_iter_values(live.iter().map(|it| it.1)));
                (
                    Content::PositionDeletes,
                    encode(vec![(FILE_PATH_ID, paths), (FILE_PATH_ID - 1, positions)]),
                )
            }
            // As Spark can, it leaves the delete files of the old data files.
            _ => {
                entries.retain(|it| it.file.content != Content::Data || it.file.partition != zone);
                live.reverse();
                let column = |it: usize| -> ArrayRef {
                    Arc::new(Int64Array::from_iter(live.iter().map(|row| row.2[it])))
                };
                (Content::Data, encode((1..).zip([0, 1, 2, 3].map(column)).collect()))
            }
        };
        if !live.is_empty() {
            let (record_count, size) = (live.len() as i64, bytes.len() as i64);
            self.files.insert(path.clone(), bytes.into());
            self.add_foreign(
                &entries,
                &DataFile {
                    content,
                    path,
                    partition: zone,
                    record_count,
                    size,
                    ..DataFile::default()
                },
            );
        }
        Ok(())
    }

    fn add_foreign(&mut self, kept: &[Entry], added: &DataFile) {
        let number = self.table.last_sequence_number + 1;
        let snapshot = Snapshot {
            snapshot_id: number,
            parent_snapshot_id: self.table.head(MAIN).map(|it| it.snapshot_id),
            sequence_number: number,
            manifest_list: format!("/t/metadata/snap-{number}.avro"),
            summary: totals(&Vec::from_iter(kept.iter().map(|it| &it.file).chain([added]))),
            ..Snapshot::default()
        };
        let manifests = [Content::Data, Content::PositionDeletes].map(|content| {
            let mut writer =
                ManifestWriter::new(&self.table, &snapshot, 0, content != Content::Data).unwrap();
            kept.iter()
                .filter(|it| it.file.content == content)
                .try_for_each(|it| writer.keep(it))
                .unwrap();
            if added.content == content {
                writer.add(added).unwrap();
            }
            let (manifest, bytes) =
                writer.finish(format!("/t/metadata/{number}-{content:?}.avro")).unwrap();
            self.files.insert(manifest.path.clone(), bytes.into());
            manifest
        });
        let list = write_manifest_list(&snapshot, &manifests).unwrap();
        self.files.insert(snapshot.manifest_list.clone(), list.into());
        let target = SnapshotRef { snapshot_id: number, ..SnapshotRef::default() };
        let updates = vec![
            Update::AddSnapshot { snapshot },
            Update::SetSnapshotRef { ref_name: MAIN.into(), target },
        ];
        self.commit(&Change { requirements: Vec::new(), updates });
    }

    /// It deletes their files immediately, also under an attempt that is reading them.
    fn expire(&mut self) -> Result<(), String> {
        let (before, head) = (self.referenced()?, self.table.head(MAIN).map(|it| it.snapshot_id));
        let old =
            self.table.snapshots.iter().map(|it| it.snapshot_id).filter(|id| Some(*id) != head);
        let updates = vec![Update::RemoveSnapshots { snapshot_ids: old.collect() }];
        self.commit(&Change { requirements: Vec::new(), updates });
        let after = self.referenced()?;
        self.files.retain(|path, _| after.contains(path) || !before.contains(path));
        Ok(())
    }
}
