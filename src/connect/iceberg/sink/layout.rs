//! Checks a record against a table's schema, and splits it into the cells of Parquet's columns.

use std::{ops::Range, sync::Arc};

use ottla_connect_api::{Error, Lossy, Result, Value};

use super::{
    change::Change,
    defaults,
    envelope::{Input, Typed},
    evolve::{self, Index, Names},
    keys,
    units::Unit,
    values::{self, Scalar},
};
use crate::{
    rows::{Key, Leaf, head},
    spec::{Field, Literal, PartitionSpec, PartitionValues, Schema, Type},
};

/// The largest row, as cells. A null struct in a list has a cell for each of its leaves.
const MAX_ROW_BYTES: usize = 64 << 20;

struct Column {
    name: String,
    path: Arc<str>,
    is_required: bool,
    is_partition_source: bool,
    unit: Unit,
    /// What it gets if the record has no such field.
    default: Option<Value>,
    /// The definition level if it is not null, and the number of lists and maps around it.
    defined: u8,
    repeated: u8,
    leaves: Range<usize>,
    shape: Shape,
}

enum Shape {
    Leaf,
    Struct(Group),
    List(Box<Column>),
    Map(Box<Column>, Box<Column>),
}

struct Group {
    columns: Vec<Column>,
    index: Index,
}

impl Group {
    fn find(&self, path: &str) -> Option<&Column> {
        let column = |name| self.index.find(name).map(|position| &self.columns[position]);
        column(path).or_else(|| {
            path.match_indices('.').find_map(|(dot, _)| match &column(&path[..dot])?.shape {
                Shape::Struct(members) => members.find(&path[dot + 1..]),
                _ => None,
            })
        })
    }

    /// The column of a leaf outside lists and maps, and its value in `source` unless that is null.
    fn value_of<'a>(&self, leaf: usize, source: Typed<'a>) -> Option<(&Column, Typed<'a>)> {
        let position = self.columns.iter().position(|it| it.leaves.contains(&leaf))?;
        let column = &self.columns[position];
        let (_, value) =
            source.fields().find(|(name, _)| self.index.find(name) == Some(position))?;
        match &column.shape {
            _ if value.value.is_null() => None,
            Shape::Struct(members) => members.value_of(leaf, value),
            _ => Some((column, value)),
        }
    }
}

/// Where a column is in the tree.
#[derive(Clone, Copy, Default)]
struct Place<'a> {
    parent: &'a str,
    defined: u8,
    repeated: u8,
}

/// One record as cells. It is reused for the next.
#[derive(Default)]
pub(crate) struct Row {
    pub(crate) cells: Vec<u8>,
    pub(super) partition: PartitionValues,
    /// The leaves whose values have had an allowed loss.
    pub(super) lossy_leaves: Vec<usize>,
    /// The top-level columns for which a change has the placeholder. Each is null if it may be.
    pub(crate) unchanged: Vec<i32>,
    /// The values of the partition's source columns, by field ID.
    sources: Vec<(i32, Literal)>,
    /// For each open struct, which columns have a value.
    is_seen: Vec<bool>,
}

impl Row {
    pub(super) fn clear(&mut self) {
        self.cells.clear();
        self.sources.clear();
        self.partition.clear();
        self.unchanged.clear();
        self.is_seen.clear();
        self.lossy_leaves.clear();
    }
}

pub(crate) struct Layout {
    pub(super) schema: Schema,
    pub(super) spec: PartitionSpec,
    pub(super) names: Names,
    pub(crate) leaves: Arc<[Leaf]>,
    root: Group,
}

impl Layout {
    pub(super) fn new(schema: Schema, spec: PartitionSpec, names: Names) -> Result<Self> {
        let leaves = Leaf::all(&schema)?;
        let mut compiler = Compiler { names: &names, spec: &spec, leaf_count: 0 };
        let root = compiler.group(&schema.fields, Place::default())?;
        Ok(Self { leaves, schema, spec, names, root })
    }

    /// Replaces the content of `row`. An error means that the record does not fit.
    pub(super) fn split(&self, input: &Input<'_>, row: &mut Row) -> Result<()> {
        row.clear();
        for (name, loss) in input.inexact.iter().filter(|(name, _)| !input.ignores(name)) {
            let cause = format!("the capture could not represent the value of '{name:.200}'");
            self.names.rules.lossy.require(*loss, cause)?;
        }
        let change = input.change.as_ref();
        match change.map_or(&[][..], |it| it.dispensable) {
            [own, nested @ ..] if self.root.index.find(own).is_none() => {
                let is_metadata =
                    |field: Typed<'_>| own == keys::TRANSFORM_FIELD || has_only(field, nested);
                let fields = input.fields().filter(|(name, it)| name != own || !is_metadata(*it));
                self.group(&self.root, "", fields, change, 0, row)?;
            }
            _ => self.group(&self.root, "", input.fields(), change, 0, row)?,
        }
        for field in &self.spec.fields {
            let source = row.sources.iter().find(|(id, _)| *id == field.source_id);
            let value = source.map(|(_, literal)| field.transform.apply(literal));
            row.partition.push(value.transpose()?.flatten());
        }
        Ok(())
    }

    /// Checks a value against a top-level column. `None` if the table has no such column.
    pub(super) fn check(&self, name: &str, source: Typed<'_>) -> Option<Result<()>> {
        let column = &self.root.columns[self.root.index.find(name)?];
        Some(self.column(column, source, 0, &mut Row::default()))
    }

    /// The leaves of a column, by its names through structs, joined with dots.
    pub(super) fn find(&self, path: &str) -> Option<Range<usize>> {
        self.root.find(path).map(|column| column.leaves.clone())
    }

    /// Whether `source` has a value for each column of the key.
    pub(super) fn has_key(&self, key: &Key, source: Typed<'_>) -> bool {
        key.numbers.iter().all(|number| self.root.value_of(*number, source).is_some())
    }

    /// Replaces `row` with the key's cells. It converts no other field, which a delete may lack.
    pub(super) fn split_key(&self, key: &Key, source: Typed<'_>, row: &mut Row) -> Result<()> {
        row.clear();
        let mut values = key.numbers.iter().filter_map(|it| self.root.value_of(*it, source));
        values.try_for_each(|(column, value)| self.column(column, value, 0, row))
    }

    /// Replaces `row` with the cell of one leaf, which is outside lists and maps.
    pub(super) fn split_leaf(&self, number: usize, source: Typed<'_>, row: &mut Row) -> Result<()> {
        row.clear();
        let column = self.root.find(&self.leaves[number].path);
        column.map_or(Ok(()), |column| self.column(column, source, 0, row))
    }

    fn group<'a>(
        &self,
        group: &Group,
        path: &str,
        sources: impl Iterator<Item = (&'a str, Typed<'a>)>,
        change: Option<&Change<'_>>,
        repeats: u8,
        row: &mut Row,
    ) -> Result<()> {
        let (base, mut expected) = (row.is_seen.len(), 0);
        row.is_seen.resize(base + group.columns.len(), false);
        for (name, mut source) in sources {
            let is_expected = group.columns.get(expected).is_some_and(|it| it.name == name);
            let position = if is_expected { Some(expected) } else { group.index.find(name) };
            let Some(position) = position else {
                self.unknown(&join(path, name), source)?;
                continue;
            };
            let column = &group.columns[position];
            if std::mem::replace(&mut row.is_seen[base + position], true) {
                return Err(misfit(
                    column,
                    "would receive two fields; rename one with a transform",
                ));
            }
            if change.is_some_and(|it| it.is_unchanged(name, source)) {
                row.unchanged.push(self.leaves[column.leaves.start].column());
                if !column.is_required {
                    source = Typed { schema: None, value: &Value::Null };
                }
            }
            self.column(column, source, repeats, row)?;
            expected = position + 1;
        }
        for (position, column) in group.columns.iter().enumerate() {
            if !row.is_seen[base + position] {
                let value = column.default.as_ref().unwrap_or(&Value::Null);
                self.column(column, Typed { schema: None, value }, repeats, row)?;
            }
        }
        row.is_seen.truncate(base);
        Ok(())
    }

    fn unknown(&self, path: &str, source: Typed<'_>) -> Result<()> {
        // Only a config that allows the loss has values that get no column.
        if source.value.is_null()
            || self.names.rules.drops_unknown
            || !evolve::gets_column(source, &self.names)
        {
            return Ok(());
        }
        Err(Error::data(format!(
            "the field '{path:.200}' has no column; add one, or set {}=true or {}=drop",
            keys::EVOLVE,
            keys::UNKNOWN_FIELDS
        )))
    }

    /// `repeats` is the repetition level of the first cell in each of its leaves.
    fn column(
        &self,
        column: &Column,
        mut source: Typed<'_>,
        repeats: u8,
        row: &mut Row,
    ) -> Result<()> {
        if source.value.is_null() {
            let default =
                source.schema.filter(|it| !it.optional).and_then(|it| it.default.as_ref());
            let Some(default) = default.filter(|it| !it.is_null()) else {
                return null(column, repeats, row);
            };
            source.value = default;
        }
        if let Some(unit) = column.unit.conflict(source.schema) {
            return Err(misfit(column, &format!("has numbers in another unit than {unit}")));
        }
        let level = |index| if index == 0 { repeats } else { column.repeated + 1 };
        match (&column.shape, source.value) {
            (Shape::Leaf, _) => self.leaf(column, source.member(), repeats, row),
            (Shape::Struct(group), _) if source.has_fields() => {
                self.group(group, &column.path, source.fields(), None, repeats, row)
            }
            (Shape::List(_), Value::Array(items)) if items.is_empty() => {
                absent(column, column.defined, repeats, row)
            }
            (Shape::Map(..), Value::Map(entries)) if entries.is_empty() => {
                absent(column, column.defined, repeats, row)
            }
            (Shape::List(element), Value::Array(items)) if source.value.detail().is_none() => {
                let mut items = items.iter().enumerate();
                items.try_for_each(|(at, it)| self.column(element, source.item(it), level(at), row))
            }
            (Shape::Map(keys, values), Value::Map(entries)) => {
                entries.iter().enumerate().try_for_each(|(at, (key, value))| {
                    self.column(keys, source.key(key), level(at), row)?;
                    self.column(values, source.item(value), level(at), row)
                })
            }
            (Shape::Struct(_), _) => Err(misfit(column, "is a struct, but the value is not")),
            (Shape::List(_), _) => Err(misfit(column, "is a list, but the value is not")),
            (Shape::Map(..), _) => Err(misfit(column, "is a map, but the value is not")),
        }
    }

    fn leaf(&self, column: &Column, source: Typed<'_>, repeats: u8, row: &mut Row) -> Result<()> {
        let leaf = &self.leaves[column.leaves.start];
        let (rules, mut losses) = (self.names.rules, Vec::new());
        let describe = |reason: &str| format!("has the type {}, but the value {reason}", leaf.kind);
        let scalar = values::convert(&leaf.kind, source, rules, &mut losses)
            .map_err(|reason| misfit(column, &describe(reason)))?;
        for loss in losses {
            if !rules.lossy.allows(loss) {
                let cause = misfit(column, &describe(&describe_loss(loss, &leaf.kind)));
                return rules.lossy.require(loss, cause);
            }
            row.lossy_leaves.push(column.leaves.start);
        }
        let Some(scalar) = scalar else { return null(column, repeats, row) };
        if column.is_partition_source {
            row.sources.push((leaf.id, scalar.literal(&leaf.kind)));
        }
        let cells = &mut row.cells;
        cells.extend_from_slice(&head(column.leaves.start, column.defined, repeats));
        match scalar {
            Scalar::Boolean(it) => cells.push(it.into()),
            Scalar::Int(it) => cells.extend_from_slice(&it.to_le_bytes()),
            Scalar::Long(it) => cells.extend_from_slice(&it.to_le_bytes()),
            Scalar::Float(it) => cells.extend_from_slice(&it.to_le_bytes()),
            Scalar::Double(it) => cells.extend_from_slice(&it.to_le_bytes()),
            Scalar::Decimal(it) => cells.extend_from_slice(&it.to_le_bytes()),
            Scalar::Bytes(it) => {
                cells.extend_from_slice(&(it.len() as u32).to_le_bytes());
                cells.extend_from_slice(&it);
            }
        }
        check_size(row)
    }
}

/// Completes a sentence about a value.
fn describe_loss(loss: Lossy, kind: &Type) -> String {
    match (loss, kind) {
        (Lossy::ReplaceWithNull, Type::Date | Type::Timestamp | Type::Timestamptz) => format!(
            "is infinite. Set {}=true to store the type's extreme, or let it become null",
            keys::INFINITE_TIMES
        ),
        (Lossy::ReplaceWithNull, _) => "is NaN or infinite, and would become null".into(),
        (Lossy::TruncateTimes, _) => "has a finer time".into(),
        (Lossy::DropZones, _) => "has a time zone".into(),
        _ => "would be rounded".into(),
    }
}

/// Whether a value has nothing but the field at `path`.
fn has_only(source: Typed<'_>, path: &[String]) -> bool {
    let Some((first, rest)) = path.split_first() else { return true };
    source.fields().all(|(name, it)| it.value.is_null() || name == first && has_only(it, rest))
}

fn null(column: &Column, repeats: u8, row: &mut Row) -> Result<()> {
    if column.is_required {
        return Err(misfit(column, "is required, but the record has no value for it"));
    }
    absent(column, column.defined - 1, repeats, row)
}

/// Adds a cell without a value to each leaf of `column`.
fn absent(column: &Column, defined: u8, repeats: u8, row: &mut Row) -> Result<()> {
    for leaf in column.leaves.clone() {
        row.cells.extend_from_slice(&head(leaf, defined, repeats));
    }
    check_size(row)
}

fn check_size(row: &Row) -> Result<()> {
    if row.cells.len() > MAX_ROW_BYTES {
        return Err(Error::data(format!("the row exceeds {} MiB", MAX_ROW_BYTES >> 20)));
    }
    Ok(())
}

#[cold]
fn misfit(column: &Column, reason: &str) -> Error {
    Error::data(format!("the column '{}' {reason}", column.path))
}

fn join(parent: &str, name: &str) -> String {
    if parent.is_empty() { name.into() } else { format!("{parent}.{name}") }
}

struct Compiler<'a> {
    names: &'a Names,
    spec: &'a PartitionSpec,
    leaf_count: usize,
}

impl Compiler<'_> {
    fn group(&mut self, fields: &[Field], place: Place<'_>) -> Result<Group> {
        if fields.is_empty() || fields.iter().any(|field| field.name.is_empty()) {
            let parent = if place.parent.is_empty() { "the row" } else { place.parent };
            return Err(Error::data(format!(
                "{parent} needs a field with a type, and a name for each field"
            )));
        }
        let columns = fields.iter().map(|field| self.column(field, place));
        Ok(Group { columns: columns.collect::<Result<_>>()?, index: self.names.index(fields) })
    }

    fn column(&mut self, field: &Field, place: Place<'_>) -> Result<Column> {
        let first = self.leaf_count;
        let path: Arc<str> = join(place.parent, &field.name).into();
        let (defined, repeated) = (place.defined + u8::from(!field.required), place.repeated);
        let inner = Place { parent: &path, defined, repeated };
        let item = Place { defined: defined + 1, repeated: repeated + 1, ..inner };
        let shape = match &field.kind {
            Type::Struct(fields) => Shape::Struct(self.group(fields, inner)?),
            Type::List(element) => Shape::List(self.column(element, item)?.into()),
            Type::Map(key, value) => {
                Shape::Map(self.column(key, item)?.into(), self.column(value, item)?.into())
            }
            _ => {
                self.leaf_count += 1;
                Shape::Leaf
            }
        };
        let default = self.names.rules.write_default(field).map(|json| {
            let invalid =
                || Error::data(format!("the column '{path}' has an invalid write-default"));
            defaults::parse(json, &field.kind).ok_or_else(invalid)
        });
        Ok(Column {
            name: field.name.clone(),
            is_required: field.required,
            is_partition_source: self.spec.fields.iter().any(|it| it.source_id == field.id),
            unit: Unit::of(field),
            default: default.transpose()?,
            leaves: first..self.leaf_count,
            path,
            defined,
            repeated,
            shape,
        })
    }
}
