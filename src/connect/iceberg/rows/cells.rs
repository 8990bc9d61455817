//! The form of a row in memory.
//!
//! A *cell* is a leaf's number (two bytes), a definition level, a repetition level and, unless it is
//! null, the value. A row has the cells of one leaf in order, and its leaves in any order. Rows wait
//! as cells, so a table partition needs one buffer and no encoder.

use std::{ops::Range, sync::Arc};

use ottla_connect_api::{Error, Result};

use crate::spec::{Field, Literal, MAX_DEPTH, Schema, Type};

const MAX_LEAVES: usize = 10_000;
pub(super) const CELL_HEAD: usize = 4;
/// The ID of the step that holds if a list or a map is not empty.
pub(super) const ITEMS: i32 = -1;

/// A condition on the way from a row to a value: a field is not null, or a collection has items.
#[derive(Debug, Clone, Copy)]
pub(super) struct Step {
    pub(super) id: i32,
    /// The lowest definition level at which it holds.
    pub(super) defined: u8,
}

impl Step {
    pub(super) fn after(steps: &[Self], id: i32, may_fail: bool) -> Self {
        Self { id, defined: steps.last().map_or(0, |it| it.defined) + u8::from(may_fail) }
    }
}

/// A primitive column.
pub(crate) struct Leaf {
    pub(crate) id: i32,
    pub(crate) path: Arc<str>,
    pub(crate) kind: Type,
    /// The definition level of a value.
    pub(crate) defined: u8,
    pub(crate) is_repeated: bool,
    pub(super) steps: Vec<Step>,
}

impl Leaf {
    /// A schema's leaves. The position of each is its number.
    pub(crate) fn all(schema: &Schema) -> Result<Arc<[Self]>> {
        let mut leaves = Vec::new();
        schema.fields.iter().try_for_each(|it| Self::add(it, &it.name, &[], &mut leaves))?;
        Ok(leaves.into())
    }

    fn add(field: &Field, path: &str, above: &[Step], leaves: &mut Vec<Self>) -> Result<()> {
        let depth = above.iter().filter(|it| it.id != ITEMS).count();
        if leaves.len() >= MAX_LEAVES || depth >= MAX_DEPTH {
            let limit = format!("a table is limited to {MAX_LEAVES} columns, {MAX_DEPTH} deep");
            return Err(Error::data(limit));
        }
        let own = Step::after(above, field.id, !field.required);
        let mut steps = [above, &[own]].concat();
        if field.kind.is_primitive() {
            let is_repeated = steps.iter().any(|it| it.id == ITEMS);
            let (id, kind, defined) = (field.id, field.kind.clone(), own.defined);
            leaves.push(Self { id, path: path.into(), kind, defined, is_repeated, steps });
            return Ok(());
        }
        if !matches!(field.kind, Type::Struct(_)) {
            steps.push(Step::after(&steps, ITEMS, true));
        }
        let mut children = field.kind.children().into_iter();
        children.try_for_each(|it| Self::add(it, &format!("{path}.{}", it.name), &steps, leaves))
    }

    /// The ID of the top-level column that it belongs to.
    pub(crate) fn column(&self) -> i32 {
        self.steps[0].id
    }

    /// Whether it is this field, or a part of it.
    pub(crate) fn is_within(&self, id: i32) -> bool {
        self.steps.iter().any(|it| it.id == id)
    }

    /// The size of a value, or `None` if four bytes with its length precede it.
    pub(super) const fn width(&self) -> Option<usize> {
        match self.kind {
            Type::Boolean => Some(1),
            Type::Int | Type::Date | Type::Float => Some(4),
            Type::Long | Type::Time | Type::Timestamp | Type::Timestamptz | Type::Double => Some(8),
            Type::Decimal { .. } => Some(16),
            _ => None,
        }
    }

    /// Where the value of the cell at `at` is, if it has one.
    pub(super) fn value_range(&self, cells: &[u8], at: usize) -> Option<Range<usize>> {
        let start = at + CELL_HEAD;
        (cells[at + 2] == self.defined).then(|| match self.width() {
            Some(width) => start..start + width,
            None => start + 4..start + 4 + u32::from_le_bytes(array(&cells[start..])) as usize,
        })
    }

    /// Reads the value of a cell.
    pub(crate) fn literal(&self, value: &[u8]) -> Option<Literal> {
        match self.kind {
            Type::Decimal { .. } => Some(Literal::Decimal(i128::from_le_bytes(array(value)))),
            _ => Literal::from_bytes(value, &self.kind),
        }
    }

    /// The inverse of [`Self::literal`]. `None` if the literal has another type.
    pub(super) fn value(&self, literal: Literal) -> Option<Vec<u8>> {
        let value = match literal.widen(&self.kind) {
            Literal::Decimal(number) => number.to_le_bytes().into(),
            other => other.to_bytes(),
        };
        self.width().is_none_or(|width| width == value.len()).then_some(value)
    }

    /// Adds a cell with a value to the leaf `number`, which is not repeated.
    pub(crate) fn push(&self, number: usize, value: &[u8], row: &mut Vec<u8>) {
        row.extend_from_slice(&head(number, self.defined, 0));
        if self.width().is_none() {
            row.extend_from_slice(&(value.len() as u32).to_le_bytes());
        }
        row.extend_from_slice(value);
    }
}

pub(crate) struct Cell<'a> {
    /// The number of its leaf.
    pub(crate) leaf: usize,
    /// The whole cell.
    pub(crate) bytes: &'a [u8],
    pub(crate) value: Option<&'a [u8]>,
}

/// The cells of one or more rows.
pub(crate) fn cells<'a>(leaves: &'a [Leaf], mut rest: &'a [u8]) -> impl Iterator<Item = Cell<'a>> {
    std::iter::from_fn(move || {
        let leaf = usize::from(u16::from_le_bytes(*rest.first_chunk()?));
        let (range, bytes) = (leaves[leaf].value_range(rest, 0), rest);
        let end = range.as_ref().map_or(CELL_HEAD, |it| it.end);
        rest = &bytes[end..];
        Some(Cell { leaf, bytes: &bytes[..end], value: range.map(|it| &bytes[it]) })
    })
}

pub(crate) const fn head(leaf: usize, defined: u8, repeats: u8) -> [u8; CELL_HEAD] {
    [leaf as u8, (leaf >> 8) as u8, defined, repeats]
}

pub(super) fn array<const N: usize>(bytes: &[u8]) -> [u8; N] {
    *bytes.first_chunk().expect("a cell is complete")
}

/// Reads big-endian two's complement of at most 16 bytes.
pub(crate) fn signed(bytes: &[u8]) -> i128 {
    let sign = if bytes.first().is_some_and(|it| *it >= 0x80) { -1 } else { 0 };
    bytes.iter().fold(sign, |number, byte| number << 8 | i128::from(*byte))
}
