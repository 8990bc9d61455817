//! Turns a query into stages of operators.

use std::{ops::RangeInclusive, sync::Arc};

use crate::model::{Catalog, Error, Result, Row, Source, ast::Query, plan::Topology};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The result goes to a topic. Its keys must be selected, and are not among its values. The
    /// caller compares the result's kind and columns with the sink's.
    Persistent,
    /// The result goes to a client. Its values are all selected columns. The caller applies `LIMIT`.
    Push,
}

/// A query that reads the current contents of one stream or table.
#[derive(Debug, Clone)]
pub struct PullPlan {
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

fn pending<T>() -> Result<T> {
    Err(Error::statement("the planner is not implemented"))
}

/// Plans a continuous query. The same query and sources always give the same plan.
pub fn plan(_query: &Query, _catalog: &Catalog, _purpose: Purpose) -> Result<Topology> {
    pending()
}

/// Plans a query without `EMIT`. Returns `None` if it is an ad-hoc query.
pub fn pull(_query: &Query, _catalog: &Catalog) -> Result<Option<PullPlan>> {
    pending()
}

/// The plan as text, for `EXPLAIN`. For a client's query without `EMIT`, it is the pull plan.
pub fn explain(_query: &Query, _catalog: &Catalog, _purpose: Purpose) -> Result<String> {
    pending()
}

/// Checks that the persistent query `new` can continue from the state, offsets and output of `old`.
/// Each query comes with the sources that it is planned against.
pub fn check_upgrade(_old: (&Query, &Catalog), _new: (&Query, &Catalog)) -> Result<()> {
    pending()
}
