//! The seam between keyed operators and DataFusion's compiled expressions and aggregates.
//!
//! Each call takes a batch of rows. If an expression or a function in it fails for a row, it is null
//! for that row alone, and `errors` receives the cause.
//!
//! A call returns `None`, and reports no error, if the results of several rows would exceed
//! [`RESULT_BYTES`](super::limits::RESULT_BYTES). The caller then passes fewer rows. If those of a
//! single row exceed it, they are all null.

use std::{any::Any, fmt::Debug};

use super::{Error, Result, Row};

/// A list of scalar expressions.
pub(crate) trait Projection: Debug + Send + Sync {
    /// Returns one row of results for each row.
    fn evaluate(&self, rows: &[&Row], errors: &mut Vec<Error>) -> Option<Vec<Row>>;

    /// The expressions that compute the results for a stream's tombstone from its key, if any.
    fn for_tombstones(&self) -> Option<&dyn Projection> {
        None
    }
}

/// The table functions of one query, such as `EXPLODE`.
pub(crate) trait TableFunctions: Debug + Send + Sync {
    /// Returns the functions' results for each row, zipped and padded with nulls.
    fn evaluate(&self, rows: &[&Row], errors: &mut Vec<Error>) -> Option<Vec<Vec<Row>>>;
}

/// The evaluated arguments of a batch. Only the [`Aggregates`] that created them can read them.
pub(crate) type AggregateArguments = Box<dyn Any + Send>;

/// The aggregate calls of one query.
pub(crate) trait Aggregates: Debug + Send + Sync {
    fn arguments(
        &self,
        rows: &[&Row],
        errors: &mut Vec<Error>,
    ) -> Result<Option<AggregateArguments>>;

    /// The state of a group without rows.
    fn create(&self) -> Result<Box<dyn AggregateState>>;

    /// Reverses [`AggregateState::snapshot`].
    fn restore(&self, snapshot: &Row) -> Result<Box<dyn AggregateState>>;
}

/// The state of every aggregate call for one group.
pub(crate) trait AggregateState: Send {
    /// Adds row `index` of a batch. A `Data` error, such as an overflow, leaves a usable state.
    fn add(&mut self, arguments: &AggregateArguments, index: usize) -> Result<()>;

    /// Reverses [`add`](Self::add). Only aggregations of tables call it.
    fn retract(&mut self, arguments: &AggregateArguments, index: usize) -> Result<()>;

    /// Adds the snapshot of a later session.
    fn merge(&mut self, snapshot: &Row) -> Result<()>;

    /// One value for each call. It leaves the state unchanged.
    fn results(&mut self) -> Result<Row>;

    /// The form that is stored in changelogs. It leaves the state unchanged.
    fn snapshot(&mut self) -> Result<Row>;

    /// The approximate memory use, in bytes.
    fn size(&self) -> usize;
}
