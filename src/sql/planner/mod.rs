//! Turns a query into stages of operators.
//!
//! `names` first qualifies every column, so that equal expressions compare as equal. `continuous`
//! then applies the clauses in order to a `Flow`, which is the stage under construction.
//!
//! Every server plans a persistent query again from its text. A plan's stages, state IDs and stored
//! columns are therefore a stored format: for a query that was accepted once, they must not change.

mod aggregation;
mod continuous;
mod dates;
mod flow;
mod guard;
mod join_analysis;
mod joins;
mod names;
mod passed;
mod pull;
mod select;
#[cfg(test)]
mod tests;
mod tombstones;
mod upgrade;

use std::{fmt::Display, ops::RangeInclusive, sync::Arc};

pub(crate) use self::pull::is_key_range;
use crate::{
    model::{
        Catalog, Column, Copying, Error, Result, Row, Semantics, Source,
        ast::{Expr, Query},
        plan::Topology,
    },
    syntax,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The result goes to a topic. Its keys must be selected, and are not among its values. The
    /// caller compares the result's kind and columns with the sink's.
    Persistent,
    /// The result goes to a client. Its values are all selected columns. The caller applies `LIMIT`.
    Push,
}

/// A query that reads the current contents of one stream or table.
#[derive(Debug, Clone)]
pub(crate) struct PullPlan {
    pub source: Arc<Source>,
    /// The distinct keys to look up in a table, with the types of its key columns. `None` is a scan.
    pub keys: Option<Vec<Row>>,
    /// Windows that start outside this range cannot match. It may be empty.
    pub window_start_ms: RangeInclusive<i64>,
    /// Windows that end outside this range cannot match. It may be empty.
    pub window_end_ms: RangeInclusive<i64>,
    /// One stateless stage that filters and projects the rows that were read.
    pub topology: Topology,
    pub limit: Option<u64>,
}

/// What a plan depends on, besides the query and its sources.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Planner<'a> {
    pub semantics: Semantics,
    /// The value columns of an existing sink. A selected value is coerced to its column's type, if
    /// that is possible.
    pub sink: &'a [Column],
}

impl Planner<'_> {
    pub(crate) const fn new(semantics: Semantics) -> Self {
        Self { semantics, sink: &[] }
    }

    /// Plans a continuous query. The same query and sources always give the same plan.
    pub(crate) fn plan(
        self,
        query: &Query,
        catalog: &Catalog,
        purpose: Purpose,
    ) -> Result<Topology> {
        planning(query, || Ok(continuous::plan(query, catalog, purpose, self)?.topology))
    }

    /// Plans a query without `EMIT`. Returns `None` if it is an ad-hoc query.
    pub(crate) fn pull(self, query: &Query, catalog: &Catalog) -> Result<Option<PullPlan>> {
        planning(query, || Ok(pull::plan(query, catalog, self)?.map(|(plan, _)| plan)))
    }

    /// `None` if a result of the persistent query can have another key than its record.
    pub(crate) fn passed(
        self,
        query: &Query,
        catalog: &Catalog,
        sink: &[Column],
    ) -> Result<Option<Copying>> {
        planning(query, || passed::find(query, catalog, self, sink))
    }

    /// The plan as text, for `EXPLAIN`. For a client's query without `EMIT`, it is the pull plan.
    pub(crate) fn explain(
        self,
        query: &Query,
        catalog: &Catalog,
        purpose: Purpose,
    ) -> Result<String> {
        planning(query, || {
            if purpose == Purpose::Persistent || query.emit.is_some() {
                return Ok(continuous::plan(query, catalog, purpose, self)?.text);
            }
            let text = pull::plan(query, catalog, self)?.map(|(_, text)| text);
            Ok(text.unwrap_or_else(|| "Ad-hoc query\n".to_owned()))
        })
    }
}

/// Checks that the persistent query `new` can continue from the state, offsets and output of `old`.
/// Each query comes with the sources that it is planned against.
pub(crate) fn check_upgrade(old: (&Query, &Catalog), new: (&Query, &Catalog)) -> Result<()> {
    planning(new.0, || {
        let plan = |(query, catalog)| {
            continuous::plan(query, catalog, Purpose::Persistent, Planner::default())
        };
        upgrade::check(&plan(old)?, &plan(new)?)
    })
}

/// Runs `work` with enough stack for the deepest expression, and gives every error a position.
fn planning<T>(query: &Query, work: impl FnOnce() -> Result<T>) -> Result<T> {
    stacker::maybe_grow(4 << 20, 8 << 20, work).map_err(|error| error.at(query.position))
}

fn error_at(expr: &Expr, message: impl Display) -> Error {
    Error::statement(message).at(syntax::position(expr))
}

fn list<T: Display>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}
