//! Streams the rows of a Parquet file, from any writer, as cells of the table's schema.
//!
//! It follows the specification's Column Projection. Its memory is a batch, what it reads ahead, and
//! one page and one dictionary of each selected column.

use std::{collections::VecDeque, ops::Range, sync::Arc};

use futures::future::try_join_all;
use ottla_connect_api::{Error, Result};
use parquet::{
    basic::Repetition,
    errors::{ParquetError, Result as ParquetResult},
    file::metadata::ParquetMetaData,
    schema::types::Type as Node,
};
use serde_json::Value as Json;

use super::{
    Leaf, Positions, Stored,
    cells::{ITEMS, Step},
    column::{Column, has_plain_bounds},
    encoder::bounds,
    mapping::{Mapping, null_cell},
    pages::Source,
};
use crate::{
    catalog::{PARALLEL_REQUESTS, Table},
    spec::{Literal, MAX_DEPTH, NAME_MAPPING, TableMetadata},
};

const BATCH_BYTES: usize = 512 << 10;
/// What the columns read ahead together, and the least for each.
const AHEAD_BYTES: usize = 2 << 20;
const MIN_AHEAD_BYTES: usize = 32 << 10;
/// The ID of a column that no field of the table matches.
const UNMAPPED: i64 = -2;

/// A batch of rows.
#[derive(Default)]
pub(crate) struct Rows {
    cells: Vec<u8>,
    /// Each row's position in the file, and its end in `cells`.
    ends: Vec<(u64, usize)>,
}

impl Rows {
    /// Each row's position and cells.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.ends.iter().scan(0, |start, (position, end)| {
            Some((*position, &self.cells[std::mem::replace(start, *end)..*end]))
        })
    }
}

/// The row group that is being read.
#[derive(Default)]
struct Group {
    columns: Vec<Column>,
    /// The positions of the remaining rows.
    rows: Range<u64>,
    /// The column at which the current row continues.
    next_column: usize,
}

impl Group {
    /// Returns false if a column needs a fetch first.
    fn fill(
        &mut self,
        batch: &mut Rows,
        constants: &[u8],
        skipped: &Positions,
    ) -> ParquetResult<bool> {
        let mut start = batch.ends.last().map_or(0, |it| it.1);
        while !self.rows.is_empty() && start < BATCH_BYTES {
            while let Some(column) = self.columns.get_mut(self.next_column) {
                if !column.copy_row(&mut batch.cells)? {
                    return Ok(false);
                }
                self.next_column += 1;
            }
            if skipped.contains(self.rows.start) {
                batch.cells.truncate(start);
            } else {
                batch.cells.extend_from_slice(constants);
                start = batch.cells.len();
                batch.ends.push((self.rows.start, start));
            }
            (self.next_column, self.rows.start) = (0, self.rows.start + 1);
        }
        Ok(true)
    }
}

pub(crate) struct Reader {
    file: Source,
    footer: ParquetMetaData,
    leaves: Arc<[Leaf]>,
    /// The numbers of the selected leaves. One that has no mapping is in `constants`.
    selected: Vec<(usize, Option<Mapping>)>,
    constants: Vec<u8>,
    /// The remaining row groups, with the positions of their rows.
    groups: VecDeque<(usize, Range<u64>)>,
    group: Group,
    batch: Rows,
}

impl Reader {
    /// Reads the leaves with these `numbers`, of which there is at least one.
    pub(crate) async fn open(
        table: &Table,
        stored: &Stored,
        leaves: &Arc<[Leaf]>,
        numbers: &[usize],
    ) -> Result<Self> {
        if !stored.is_parquet {
            return Err(Error::fatal(format!(
                "'{}' is not a Parquet file; rewrite the table as Parquet with another engine",
                stored.path
            )));
        }
        let (file, footer) = Source::open(&table.storage, &stored.path, stored.size).await?;
        let sources = file.decode(|| find_steps(&footer, &table.metadata))?;
        let (mut selected, mut constants) = (Vec::new(), Vec::new());
        for (number, leaf) in numbers.iter().map(|it| (*it, &leaves[*it])) {
            let mapping = Mapping::new(leaf, sources.iter().map(Vec::as_slice));
            if mapping.is_none() {
                let required =
                    || file.failed(format!("it lacks the required column '{}'", leaf.path));
                match partition_value(&table.metadata, stored, leaf) {
                    Some(value) => leaf.push(number, &value, &mut constants),
                    None => constants.extend(null_cell(number, leaf).ok_or_else(required)?),
                }
            }
            selected.push((number, mapping));
        }
        let (mut groups, mut end) = (VecDeque::new(), 0_u64);
        for (index, group) in footer.row_groups().iter().enumerate() {
            let start = end;
            end = end.saturating_add(group.num_rows().cast_unsigned());
            groups.push_back((index, start..end));
        }
        if end != stored.rows {
            return Err(file.failed("it does not have the rows that its manifest states"));
        }
        let (leaves, group, batch) = (leaves.clone(), Group::default(), Rows::default());
        Ok(Self { file, footer, leaves, selected, constants, groups, group, batch })
    }

    /// Keeps the row groups that `keep` selects by their rows, and by each selected leaf's bounds.
    pub(crate) fn retain_groups(
        &mut self,
        mut keep: impl FnMut(&Range<u64>, Vec<Option<[Literal; 2]>>) -> bool,
    ) {
        self.groups.retain(|(index, rows)| {
            let chunks = self.footer.row_group(*index).columns();
            let bounds = self.selected.iter().map(|(number, mapping)| {
                let chunk = chunks.get(mapping.as_ref().filter(|it| it.is_same)?.source)?;
                let leaf = &self.leaves[*number];
                // Old writers ordered bytes as signed numbers.
                let statistics = chunk.statistics().filter(|it| !it.is_min_max_deprecated())?;
                has_plain_bounds(chunk.column_descr(), leaf)
                    .then(|| bounds(&leaf.kind, statistics))?
            });
            keep(rows, bounds.collect())
        });
    }

    /// The next rows, without those in `skipped`. `None` at the end.
    pub(crate) async fn next(&mut self, skipped: &Positions) -> Result<Option<&Rows>> {
        // Local files never wait, and the task must remain abortable.
        tokio::task::yield_now().await;
        self.batch.cells.clear();
        self.batch.ends.clear();
        while self.batch.ends.is_empty() {
            if self.group.rows.is_empty() && !self.start_group()? {
                return Ok(None);
            }
            loop {
                self.fetch().await?;
                if self
                    .file
                    .decode(|| self.group.fill(&mut self.batch, &self.constants, skipped))?
                {
                    break;
                }
            }
        }
        Ok(Some(&self.batch))
    }

    fn start_group(&mut self) -> Result<bool> {
        let Some((index, rows)) = self.groups.pop_front() else { return Ok(false) };
        let chunks = self.footer.row_group(index);
        let columns = self.selected.iter().filter_map(|(number, mapping)| {
            let mapping = mapping.as_ref()?;
            Some(Column::new(
                chunks.column(mapping.source),
                *number,
                &self.leaves[*number],
                mapping,
            ))
        });
        self.group =
            Group { columns: self.file.decode(|| columns.collect())?, rows, next_column: 0 };
        Ok(true)
    }

    async fn fetch(&mut self) -> Result<()> {
        let ahead = MIN_AHEAD_BYTES.max(AHEAD_BYTES / self.selected.len());
        for columns in self.group.columns.chunks_mut(PARALLEL_REQUESTS) {
            let mut fetches = Vec::new();
            for column in columns {
                if column.pages.needs_fetch() {
                    fetches.push(column.pages.fetch(&self.file, ahead));
                }
            }
            try_join_all(fetches).await?;
        }
        Ok(())
    }
}

/// A table that was migrated from Hive has its partition columns only in its manifests.
fn partition_value(table: &TableMetadata, file: &Stored, leaf: &Leaf) -> Option<Vec<u8>> {
    let fields = &table.spec_by_id(file.spec_id).ok()?.fields;
    let position = fields.iter().position(|it| it.source_id == leaf.id && it.is_identity())?;
    leaf.value(file.partition.get(position)?.clone()?)
}

/// The steps to each column of a file. One without field IDs gets them from the name mapping.
fn find_steps(footer: &ParquetMetaData, table: &TableMetadata) -> ParquetResult<Vec<Vec<Step>>> {
    let roots = footer.file_metadata().schema().get_fields();
    let mut names = Json::Null;
    if !roots.iter().any(|it| it.get_basic_info().has_id()) {
        let mapping =
            table.properties.get(NAME_MAPPING).and_then(|it| serde_json::from_str(it).ok());
        let missing = format!("it has no field IDs, and the table has no valid {NAME_MAPPING}");
        names = mapping.ok_or(ParquetError::General(missing))?;
    }
    let mut columns = Vec::new();
    roots.iter().try_for_each(|it| add_steps(it, it.name(), &names, Vec::new(), &mut columns))?;
    Ok(columns)
}

/// `names` is the name mapping of the node and its siblings.
fn add_steps(
    node: &Node,
    name: &str,
    names: &Json,
    mut steps: Vec<Step>,
    columns: &mut Vec<Vec<Step>>,
) -> ParquetResult<()> {
    if steps.len() > 2 * MAX_DEPTH {
        return Err(ParquetError::General("its columns are nested too deeply".into()));
    }
    let (info, mut name) = (node.get_basic_info(), name);
    let children = if node.is_group() { node.get_fields() } else { &[] };
    let find = |name: &str| {
        let has_name =
            |it: &&Json| it["names"].as_array().is_some_and(|it| it.contains(&name.into()));
        names.as_array().and_then(|it| it.iter().find(has_name))
    };
    if info.repetition() == Repetition::REPEATED {
        steps.push(Step::after(&steps, ITEMS, true));
        // In the older form of a list, the repeated node is the element itself.
        let is_element = info.has_id()
            || children.is_empty()
            || find("element").is_some() && (children.len() > 1 || name == "array");
        if !is_element {
            return children.iter().try_for_each(|child| {
                let name = if children.len() == 1 { "element" } else { child.name() };
                add_steps(child, name, names, steps.clone(), columns)
            });
        }
        name = "element";
    }
    let mapped = find(name).unwrap_or(&Json::Null);
    let id = if info.has_id() {
        info.id()
    } else {
        mapped["field-id"].as_i64().unwrap_or(UNMAPPED) as i32
    };
    steps.push(Step::after(&steps, id, info.repetition() == Repetition::OPTIONAL));
    if node.is_primitive() {
        columns.push(steps);
        return Ok(());
    }
    children
        .iter()
        .try_for_each(|it| add_steps(it, it.name(), &mapped["fields"], steps.clone(), columns))
}
