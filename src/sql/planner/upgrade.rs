//! Decides whether `CREATE OR REPLACE` can continue from a query's offsets, state and output.

use super::{continuous::Planned, list};
use crate::{
    model::{Column, Error, Result},
    syntax::quote,
};

pub(super) fn check(old: &Planned, new: &Planned) -> Result<()> {
    difference(old, new).map_or(Ok(()), |reason| {
        Err(Error::statement(format!(
            "cannot replace the query in place: {reason}; drop the stream or table and create it again"
        )))
    })
}

fn difference(old: &Planned, new: &Planned) -> Option<String> {
    let (before, after) = (&old.topology.result, &new.topology.result);
    let column = |column: &Column| format!("{} {}", quote(&column.name), column.sql_type);
    if before.kind != after.kind {
        return Some("one result is a stream, and the other is a table".to_owned());
    }
    if before.keys != after.keys {
        let [before, after] = [before, after].map(|result| list(result.keys.iter().map(column)));
        return Some(format!("the key changes from ({before}) to ({after})"));
    }
    // Some formats identify a column by its position.
    let mut values = before.values.iter().enumerate();
    if let Some((_, value)) = values.find(|(index, value)| after.values.get(*index) != Some(value))
    {
        return Some(format!(
            "column {} is removed, moved or changed, and columns can only be added at the end",
            column(value)
        ));
    }
    let count = old.stored.len().max(new.stored.len());
    let index = (0..count).find(|index| old.stored.get(*index) != new.stored.get(*index))?;
    let [before, after] =
        [old, new].map(|plan| plan.stored.get(index).map_or("nothing more", String::as_str));
    Some(format!("it has stored {before}, and the new query needs {after}"))
}
