//! Groups rows into few statements, whose result is that of writing the rows one by one.
//!
//! An independent row joins the latest group of its shape, unless a later group has changed its
//! key, and replaces an earlier row of its key in that group. Any other row keeps its place.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    foreign_keys::dependencies::Order,
    options::Operation,
    row::{Row, Shape},
};

/// Rows of one table and shape, or consecutive truncates.
#[derive(Default)]
pub(super) struct Group<'a> {
    pub(super) rows: Vec<&'a Row>,
    /// The rows that need no write, because one of `rows` has their key.
    pub(super) replaced: Vec<&'a Row>,
}

/// Returns the groups in the order to write them.
pub(super) fn group<'a>(rows: impl IntoIterator<Item = &'a Row>) -> Vec<Group<'a>> {
    let mut groups: Vec<Group<'_>> = Vec::new();
    let mut latest_of_shape = BTreeMap::new();
    // The group and the position of each key's latest row. A partition and its parent have the
    // same rows, so a key does not include its table.
    let mut latest_of_key: BTreeMap<&[Option<String>], (usize, usize)> = BTreeMap::new();
    // The first group that a row may join: of all tables, and of each with its key's columns.
    let (mut barrier, mut barriers) = (0, BTreeMap::new());
    for row in rows {
        let Shape { operation, order, has_exact_key, is_numbered, updates_first, .. } = row.shape;
        let (own_barrier, key_columns) =
            barriers.entry(row.table.id).or_insert((0, row.key_columns()));
        if *key_columns != row.key_columns() {
            (*own_barrier, *key_columns) = (groups.len(), row.key_columns());
        }
        let is_truncate = operation == Operation::Truncate;
        let is_free = order == Order::Free && has_exact_key && !is_numbered;
        let previous = latest_of_key.get(row.key()).copied();
        let can_join = |group: &usize| {
            let is_repeated = previous.is_some_and(|(other, _)| other == *group);
            match operation {
                // Tables that refer to each other can only be truncated together.
                Operation::Truncate => group + 1 == groups.len(),
                _ if order == Order::Single || *group < barrier.max(*own_barrier) => false,
                _ if is_free => previous.is_none_or(|(other, _)| other <= *group),
                _ if group + 1 < groups.len() => false,
                Operation::Insert | Operation::Delete => true,
                Operation::Upsert if !updates_first => !is_repeated,
                // Unlike ON CONFLICT, an update does not detect two rows for one key.
                _ => has_exact_key && !is_repeated,
            }
        };
        let shape = (!is_truncate).then_some((Arc::as_ptr(&row.table), &row.shape));
        let index = latest_of_shape.get(&shape).copied().filter(can_join).unwrap_or(groups.len());
        if index == groups.len() {
            groups.push(Group::default());
            latest_of_shape.insert(shape, index);
        }
        if order != Order::Free || is_truncate {
            barrier = index;
        } else if !is_free {
            *own_barrier = index;
        }
        let group = &mut groups[index];
        match previous {
            Some((other, position))
                if other == index && is_free && operation != Operation::Insert =>
            {
                group.replaced.push(std::mem::replace(&mut group.rows[position], row));
            }
            _ => {
                latest_of_key.insert(row.key(), (index, group.rows.len()));
                group.rows.push(row);
            }
        }
    }
    groups
}
