//! Finds what a persistent query passes from its source to its sink without a change.

use super::{
    Planner, Purpose,
    names::{Names, as_column, references},
    select::{self, Item},
};
use crate::model::{
    Catalog, Column, Copying, Result,
    ast::{Expr, Query},
};

/// What the query could copy to a sink with the value columns `sink`.
pub(super) fn find(
    query: &Query,
    catalog: &Catalog,
    planner: Planner<'_>,
    sink: &[Column],
) -> Result<Option<Copying>> {
    if !(query.joins.is_empty() && query.group_by.is_empty() && query.partition_by.is_empty()) {
        return Ok(None);
    }
    let names = Names::new(query, catalog, planner)?;
    let source = &names.sources[0].source;
    let is = |expr: &Expr, column: &Column| as_column(expr).is_some_and(|it| it.1 == column.name);
    let items = select::items(query, &names, None, Purpose::Persistent)?;
    let (mut values, mut computed, mut has_expanded) = (vec![None; sink.len()], Vec::new(), false);
    let is_value =
        |item: &&Item| item.expands() || !source.keys.iter().any(|key| is(&item.expr, key));
    for (index, item) in items.iter().filter(is_value).enumerate() {
        // After `->*`, an item's position is not that of its column.
        has_expanded |= item.expands();
        let own = sink.get(index).filter(|_| !has_expanded).and_then(|column| {
            source.values.iter().position(|it| is(&item.expr, it) && it.sql_type == column.sql_type)
        });
        match own {
            Some(_) => values[index] = own,
            None => computed.push(&item.expr),
        }
    }
    let filter = query.filter.as_ref().map(|expr| names.condition(expr, 1, "WHERE")).transpose()?;
    let used = references(computed.into_iter().chain(&filter), &[]);
    let read = source.columns().enumerate();
    let read = read.filter(|(_, column)| used.iter().any(|(_, name)| *name == column.name));
    let read = read.map(|(position, _)| position).collect();
    Ok(Some(Copying { parts: [true; 2], values, read }))
}
