//! Finds what a persistent query passes from its source to its sink without a change.

use super::{
    Planner, Purpose,
    names::{Names, as_column, references},
    select,
};
use crate::model::{
    Catalog, Column, Result,
    ast::{Expr, Query},
};

/// Describes a query whose results each have the key of one record of its only source.
pub(crate) struct Passed {
    /// Whether its value columns are those of the source, in their order.
    pub has_value: bool,
    /// The positions of the source's columns that its filter or its expressions read.
    pub read: Vec<usize>,
}

pub(super) fn find(
    query: &Query,
    catalog: &Catalog,
    planner: Planner<'_>,
) -> Result<Option<Passed>> {
    if !(query.joins.is_empty() && query.group_by.is_empty() && query.partition_by.is_empty()) {
        return Ok(None);
    }
    let names = Names::new(query, catalog, planner)?;
    let source = &names.sources[0].source;
    let is = |expr: &Expr, column: &Column| as_column(expr).is_some_and(|it| it.1 == column.name);
    let items = select::items(query, &names, None, Purpose::Persistent)?;
    let mut values = Vec::from_iter(items.iter().map(|item| &item.expr));
    values.retain(|expr| !source.keys.iter().any(|key| is(expr, key)));
    let has_value = values.len() == source.values.len()
        && values.iter().zip(&source.values).all(|(expr, column)| is(expr, column));
    if has_value {
        values.clear();
    }
    let filter = query.filter.as_ref().map(|expr| names.condition(expr, 1, "WHERE")).transpose()?;
    let used = references(values.into_iter().chain(&filter), &[]);
    let read = source.columns().enumerate();
    let read = read.filter(|(_, column)| used.iter().any(|(_, name)| *name == column.name));
    Ok(Some(Passed { has_value, read: read.map(|(position, _)| position).collect() }))
}
