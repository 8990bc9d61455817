//! Finds the stored rows that a [`Removal`] removes, so that the task can process their tombstones.
//!
//! A repair's `Begin` appends its ID to every stored row. Writing a row drops that mark, so the rows
//! that still have it at the `End` are stale. Other records therefore cost nothing.
//!
//! Invariant: repeating a sweep from its start changes nothing that it has already done. So a task may
//! commit between any two pages, with its input's offset still at the removal.

use super::state::{Pages, Prefix, Space, read_key};
use crate::{
    encoding::{self, Reader},
    model::{
        Event, Removal, Result, Store, Window,
        plan::{Aggregation, Node, Stage},
    },
};

/// Visits the stored rows of one of a stage's inputs.
pub(crate) struct Sweep {
    rows: Prefix,
    /// The rows that the current removal has yet to visit.
    pages: Option<Pages>,
}

impl Sweep {
    /// `None` unless the stage stores this input's rows by their own keys.
    pub(crate) fn new(stage: &Stage, input: usize) -> Option<Self> {
        stored_rows(&stage.root, input).map(|rows| Self { rows, pages: None })
    }

    /// Returns the tombstones for the next page of rows, or `None` after the last page. The store must
    /// have all earlier events of the input, and no later one.
    pub(crate) fn next(
        &mut self,
        removal: Removal,
        timestamp_ms: i64,
        store: &mut dyn Store,
    ) -> Result<Option<Vec<Event>>> {
        let pages = self.pages.get_or_insert_with(|| Pages::of(self.rows));
        let Some(page) = pages.next(store)? else {
            self.pages = None;
            return Ok(None);
        };
        let mut tombstones = Vec::new();
        for (key, value) in page {
            let (row, mark) = split_mark(&value)?;
            match removal {
                Removal::Begin(id) if mark != Some(id) => {
                    let mut marked = row.to_vec();
                    encoding::write_signed(id, &mut marked);
                    store.put(&key, marked.into_boxed_slice().into())?;
                }
                Removal::Truncate => tombstones.push(tombstone(&key, timestamp_ms)?),
                Removal::End(id) if mark == Some(id) => {
                    tombstones.push(tombstone(&key, timestamp_ms)?);
                }
                Removal::Begin(_) | Removal::End(_) | Removal::UnorderedTruncate => {}
            }
        }
        Ok(Some(tombstones))
    }
}

/// Splits a stored value into its [`Stamped`](super::state::Stamped) and the ID of a repair.
fn split_mark(value: &[u8]) -> Result<(&[u8], Option<i64>)> {
    let mut reader = Reader::versioned(value)?;
    reader.signed()?;
    reader.row()?;
    let row = &value[..value.len() - reader.rest().len()];
    Ok((row, if reader.rest().is_empty() { None } else { Some(reader.signed()?) }))
}

fn tombstone(key: &[u8], timestamp_ms: i64) -> Result<Event> {
    let mut reader = read_key(key);
    let mut event = Event { key: reader.row()?, timestamp_ms, ..Event::default() };
    if !reader.rest().is_empty() {
        event.window = Some(Window { start_ms: reader.ordered()?, end_ms: reader.ordered()? });
    }
    Ok(event)
}

fn stored_rows(node: &Node, index: usize) -> Option<Prefix> {
    match node {
        Node::Input { .. } => None,
        Node::Materialize { input, state } if is_input(input, index) => {
            Some(Prefix::new(*state, Space::Rows))
        }
        Node::TableJoin(join) if is_input(&join.left, index) => {
            Some(Prefix::new(join.state, Space::Rows))
        }
        Node::TableJoin(join) | Node::StreamTableJoin(join) | Node::ForeignKeyJoin(join)
            if is_input(&join.right, index) =>
        {
            Some(Prefix::new(join.state, Space::RightRows))
        }
        // Plans are left-deep, so a right side stores nothing.
        Node::StreamJoin { join, .. }
        | Node::StreamTableJoin(join)
        | Node::TableJoin(join)
        | Node::ForeignKeyJoin(join) => stored_rows(&join.left, index),
        Node::Materialize { input, .. }
        | Node::Filter { input, .. }
        | Node::Project { input, .. }
        | Node::Explode { input, .. }
        | Node::Rekey { input, .. }
        | Node::Aggregate(Aggregation { input, .. })
        | Node::ForeignKeySubscribe { input, .. }
        | Node::ForeignKeyResolve { input, .. } => stored_rows(input, index),
    }
}

/// Whether `node` passes on every event of the input `index`, with its key.
fn is_input(node: &Node, index: usize) -> bool {
    match node {
        Node::Input { input, .. } => *input == index,
        Node::Project { input, .. } => is_input(input, index),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{MemoryStore, state::PAGE, table::Table},
        *,
    };
    use crate::model::Value;

    fn row(key: usize) -> Event {
        let (key, window) = (vec![Value::Bigint(key as i64)], Window { start_ms: -1, end_ms: 5 });
        Event { row: Some(key.clone()), key, window: Some(window), ..Event::default() }
    }

    #[test]
    fn a_repair_removes_each_stale_row_once_wherever_the_task_restarts() {
        for restart_after in 0..5 {
            let (mut store, mut table) = (MemoryStore::default(), Table::new(1, Space::Rows));
            let mut neighbor = Table::new(1, Space::RightRows);
            neighbor.apply(&row(1), &mut store).unwrap();
            let run = |removal, table: &mut Table, store: &mut MemoryStore| {
                let mut removed = 0;
                for pages in [restart_after, usize::MAX] {
                    let mut sweep = Sweep { rows: Prefix::new(1, Space::Rows), pages: None };
                    for _ in 0..pages {
                        let Some(page) = sweep.next(removal, 9, store).unwrap() else { break };
                        assert!(page.len() <= PAGE);
                        page.iter().for_each(|tombstone| table.apply(tombstone, store).unwrap());
                        removed += page.len();
                    }
                }
                removed
            };
            let keys = 0..3 * PAGE;
            keys.clone().for_each(|key| table.apply(&row(key), &mut store).unwrap());

            // The first repair is interrupted after one row.
            assert_eq!(run(Removal::Begin(1), &mut table, &mut store), 0);
            table.apply(&row(1), &mut store).unwrap();
            assert_eq!(run(Removal::Begin(2), &mut table, &mut store), 0);
            assert_eq!(run(Removal::End(1), &mut table, &mut store), 0);
            assert_eq!(table.get(&row(2), &mut store).unwrap().map(|it| it.row), row(2).row);
            keys.clone().step_by(3).for_each(|key| table.apply(&row(key), &mut store).unwrap());
            assert_eq!(run(Removal::End(2), &mut table, &mut store), 2 * PAGE);
            for key in keys {
                assert_eq!(table.get(&row(key), &mut store).unwrap().is_some(), key % 3 == 0);
            }

            assert_eq!(run(Removal::Truncate, &mut table, &mut store), PAGE);
            assert!(neighbor.get(&row(1), &mut store).unwrap().is_some());
            assert_eq!(store.entries.len(), 1);
        }
    }
}
