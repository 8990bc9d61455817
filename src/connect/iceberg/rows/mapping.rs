//! Reads rows in another schema than they were written in, by field ID.
//!
//! Levels depend on which fields are optional, so they are translated. A leaf that the old schema
//! lacks is null, but in a list it needs one null for each item. It therefore takes its levels from
//! its nearest relative.

use std::sync::Arc;

use ottla_connect_api::{Error, Result};

use super::cells::{CELL_HEAD, ITEMS, Leaf, Step, array, cells, head};
use crate::spec::Type;

/// How the cells of one leaf follow from those of a leaf in another schema.
#[derive(Clone)]
pub(super) struct Mapping {
    pub(super) source: usize,
    /// Whether the source is the same column, and so has the values.
    pub(super) is_same: bool,
    /// By the source's definition level. `None` if a required field would be null.
    levels: Vec<Option<u8>>,
    /// A cell with a higher repetition level repeats a list that the target is not in.
    max_repeats: u8,
}

impl Mapping {
    /// `None` if no source is in the target's top-level column.
    pub(super) fn new<'a, I: Iterator<Item = &'a [Step]>>(
        target: &Leaf,
        sources: I,
    ) -> Option<Self> {
        let steps = &target.steps;
        let shared = |it: &[Step]| it.iter().zip(steps).take_while(|(a, b)| a.id == b.id).count();
        let (source, from) = sources.enumerate().max_by_key(|(_, it)| shared(it))?;
        let common = &from[..shared(from)];
        let is_same = common.len() == steps.len() && from.len() == steps.len();
        let level = |defined: u8| {
            let holding = common.iter().take_while(|it| it.defined <= defined).count();
            let level = steps[..holding].last().map_or(0, |it| it.defined);
            steps.get(holding).map_or(is_same, |failed| failed.defined > level).then_some(level)
        };
        let levels = (0..=from.last()?.defined).map(level).collect();
        let max_repeats = common.iter().filter(|it| it.id == ITEMS).count() as u8;
        (!common.is_empty()).then_some(Self { source, is_same, levels, max_repeats })
    }

    /// Adds the head of the cell that a source cell becomes, if any. Returns false if it is invalid.
    pub(super) fn push_head(
        &self,
        leaf: usize,
        defined: u8,
        repeats: u8,
        row: &mut Vec<u8>,
    ) -> bool {
        let Some(Some(level)) = self.levels.get(usize::from(defined)) else { return false };
        if repeats <= self.max_repeats {
            row.extend_from_slice(&head(leaf, *level, repeats));
        }
        true
    }
}

/// The cell of a leaf whose top-level column is null. `None` if that is required.
pub(super) fn null_cell(number: usize, leaf: &Leaf) -> Option<[u8; CELL_HEAD]> {
    (leaf.steps[0].defined > 0).then_some(head(number, 0, 0))
}

/// Converts rows to a later schema of their table.
pub(crate) struct Projection {
    from: Arc<[Leaf]>,
    to: Arc<[Leaf]>,
    /// The numbers of the leaves that follow from each old one.
    targets: Vec<Vec<(usize, Mapping)>>,
    nulls: Vec<u8>,
}

impl Projection {
    pub(crate) fn new(from: &Arc<[Leaf]>, to: &Arc<[Leaf]>) -> Result<Self> {
        let (mut targets, mut nulls) = (vec![Vec::new(); from.len()], Vec::new());
        for (number, leaf) in to.iter().enumerate() {
            let Some(mapping) = Mapping::new(leaf, from.iter().map(|it| &it.steps[..])) else {
                nulls.extend(null_cell(number, leaf).ok_or_else(|| misfit(leaf))?);
                continue;
            };
            let old = &from[mapping.source].kind;
            if mapping.is_same && *old != leaf.kind && !old.promotes_to(&leaf.kind) {
                return Err(misfit(leaf));
            }
            targets[mapping.source].push((number, mapping));
        }
        Ok(Self { from: from.clone(), to: to.clone(), targets, nulls })
    }

    pub(crate) fn apply(&self, old: &[u8]) -> Result<Vec<u8>> {
        let mut row = Vec::with_capacity(old.len() + self.nulls.len());
        for cell in cells(&self.from, old) {
            for (number, mapping) in &self.targets[cell.leaf] {
                if !mapping.push_head(*number, cell.bytes[2], cell.bytes[3], &mut row) {
                    return Err(misfit(&self.to[*number]));
                }
                match (cell.value, &self.from[cell.leaf].kind, &self.to[*number].kind) {
                    _ if !mapping.is_same => {}
                    (Some(value), Type::Int, Type::Long) => {
                        row.extend(i64::from(i32::from_le_bytes(array(value))).to_le_bytes());
                    }
                    (Some(value), Type::Float, Type::Double) => {
                        row.extend(f64::from(f32::from_le_bytes(array(value))).to_le_bytes());
                    }
                    _ => row.extend_from_slice(&cell.bytes[CELL_HEAD..]),
                }
            }
        }
        row.extend_from_slice(&self.nulls);
        Ok(row)
    }
}

fn misfit(leaf: &Leaf) -> Error {
    Error::data(format!("the column '{}' has become required, or has another type", leaf.path))
}
