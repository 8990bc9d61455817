//! Ad-hoc queries: full SQL over topics, streams and tables, which DataFusion runs once.
//!
//! Each query has a DataFusion session of its own, with only the tables that it names. The session
//! has no object store, file format or spill directory, so SQL cannot reach files or the network.
//!
//! | module | job |
//! |---|---|
//! | `parse` | accepts only a query of bounded size, and lists its names |
//! | `tables`, `names` | find each table and its columns, and decide how each name is spelled |
//! | `topic`, `sampled`, `attempts` | infer a topic's columns, notice a record that differs, and widen them |
//! | `skipped` | reports each skipped record once |
//! | `rewrite`, `constructors` | translate the statement to what DataFusion's planner expects |
//! | `clauses`, `using` | reject or plan what that planner would answer wrongly |
//! | `arithmetic`, `sum` | fail on an overflow, where DataFusion would wrap around |
//! | `frames`, `literals`, `mean` | keep the digits that DataFusion would lose |
//! | `doubles`, `median` | fail if a `DOUBLE` cannot hold the result for integers |
//! | `zeros` | makes -0.0 equal to 0.0 |
//! | `scan`, `bounds`, `reader` | read a table, within the bounds that its filters give |
//! | `session`, `ksql_function`, `contain` | set up DataFusion and limit what it can do |
//! | `isolation` | runs all of this in a process of its own, under a memory limit |
//! | `threads`, `batches` | its threads, and the sizes of its batches |

mod attempts;
mod batches;
mod bounds;
mod clauses;
mod constructors;
mod contain;
mod errors;
mod isolation;
mod ksql_function;
mod names;
mod numeric;
mod parse;
mod reader;
mod rewrite;
mod sampled;
mod scan;
mod session;
mod skipped;
mod tables;
#[cfg(test)]
mod tests;
mod threads;
mod topic;
mod using;

use std::{collections::BTreeSet, sync::Arc};

use datafusion::{
    arrow::{array::RecordBatch, compute::cast, datatypes::DataType},
    common::{
        DFSchema,
        tree_node::{TreeNode as _, TreeNodeRecursion},
    },
    execution::TaskContext,
    logical_expr::{Expr, LogicalPlan},
    physical_plan::{ExecutionPlan, execute_stream},
};
use futures::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use ottla_client::Client;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub use self::isolation::exit_if_child;
pub(crate) use self::skipped::SKIPPED_AS_ERROR;
use self::{
    errors::from_datafusion,
    isolation::{CHILD_ARGUMENTS, Cluster},
    names::Names,
    tables::Inputs,
    using::UsingPlanner,
};
use crate::{
    expression::arrow,
    format::Registry,
    model::{Catalog, Column, Error, Position, Rejected, Result, Row, SqlType, limits},
};

#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// What the sorts, joins, aggregations and scans of one query may hold. The limit of its process
    /// is derived from it.
    pub memory_bytes: usize,
    /// The partitions of one topic that are read concurrently.
    pub parallelism: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { memory_bytes: 256 << 20, parallelism: 4 }
    }
}

pub(crate) struct Request {
    /// One query, or `EXPLAIN` of one, with variables substituted.
    pub text: String,
    /// Where `text` starts in the request.
    pub position: Position,
    pub catalog: Catalog,
    /// Has the user's rights. Every topic is described and read with it.
    pub client: Client,
    pub registry: Registry,
    pub limits: Limits,
    /// Receives an entry for each skipped record.
    pub on_rejected: Arc<dyn Fn(Rejected) + Send + Sync>,
}

pub(crate) struct Response {
    pub columns: Vec<Column>,
    /// Batches that are not empty. The query waits while a batch is unread, ends after an error,
    /// and is cancelled when the stream is dropped.
    pub rows: BoxStream<'static, Result<Vec<Row>>>,
}

/// Receives a query's warnings, which contain no text of the user's.
pub(crate) type Warnings = Arc<Mutex<Vec<String>>>;

pub(crate) const SAMPLE_ALL: &str = "ottla.sql.adhoc.sample.all";

/// The properties of one query.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Choices {
    /// Selects the meaning of the functions that have two. If it is `None`, they have DataFusion's,
    /// and using one adds a warning.
    pub(crate) matches_ksqldb: Option<bool>,
    /// Whether a topic's columns come from all its records, at the cost of reading it twice.
    pub(crate) samples_all: bool,
}

/// Plans the query. The result of `EXPLAIN` has the `STRING` columns `PLAN_TYPE` and `PLAN`.
///
/// The query keeps `slot`, its admission, until its process has stopped, even if the caller has
/// cancelled. It releases it before the rows end. It fails as soon as `interrupted` completes,
/// whatever it is doing.
pub(crate) async fn query(
    request: Request,
    choices: Choices,
    warnings: Warnings,
    slot: impl Send + 'static,
    interrupted: impl Future<Output = Error> + Send + 'static,
) -> Result<Response> {
    let start = request.position;
    let response = isolation::start(CHILD_ARGUMENTS, request, choices, warnings, slot, interrupted);
    response.await.map_err(|error| error.at(start))
}

/// A [`Request`] inside the query's process.
struct Task {
    text: String,
    position: Position,
    catalog: Catalog,
    client: Cluster,
    registry: Registry,
    limits: Limits,
    on_rejected: Arc<dyn Fn(Rejected) + Send + Sync>,
}

struct Planned {
    columns: Vec<Column>,
    physical: Arc<dyn ExecutionPlan>,
    context: Arc<TaskContext>,
    /// The folded names that a subquery may have taken from an outer query for lack of a qualifier.
    outer_names: BTreeSet<String>,
}

/// The current runtime must be the one with sockets.
async fn plan(
    request: &Task,
    inputs: &mut Inputs,
    choice: Option<bool>,
    warnings: &Warnings,
) -> Result<Planned> {
    let (mut statement, outline) = parse::parse(&request.text, request.position, &request.catalog)?;
    let mut tables = tables::open(request, inputs, &outline).await?;
    let names = Names::new(&mut tables, &outline);
    let matches_ksqldb = choice == Some(true);
    let ambiguous = rewrite::rewrite(&mut statement, &names, &tables, matches_ksqldb)?;
    if choice.is_none() {
        *warnings.lock() = ambiguous.iter().map(|name| ksql_function::warning(name)).collect();
    }
    clauses::check(&statement)?;
    let using = UsingPlanner { qualified: outline.qualified };
    let session = session::Session::new(request.limits, using, tables, matches_ksqldb)
        .map_err(from_datafusion)?;
    let logical = session.logical_plan(statement).await.map_err(from_datafusion)?;
    let mut outer_names = outer_names(&logical).map_err(from_datafusion)?;
    outer_names.retain(|name| outline.unqualified_in_subqueries.contains(name));
    let mut columns = result_columns(logical.schema())?;
    if matches!(logical, LogicalPlan::Explain(_) | LogicalPlan::Analyze(_)) {
        columns.iter_mut().for_each(|column| column.name.make_ascii_uppercase());
    }
    let (physical, context) = session.physical_plan(&logical).await.map_err(from_datafusion)?;
    // The optimizer's type coercion can change a column's type.
    for (column, field) in columns.iter_mut().zip(physical.schema().fields()) {
        column.sql_type = result_type(field.data_type());
    }
    let physical = batches::unbuffered(physical).map_err(from_datafusion)?;
    Ok(Planned { columns, physical, context, outer_names })
}

/// The folded names of the columns that subqueries take from their outer queries.
fn outer_names(plan: &LogicalPlan) -> datafusion::error::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    let mut add = |expr: &Expr| {
        if let Expr::OuterReferenceColumn(_, column) = expr {
            names.insert(column.name.to_uppercase());
        }
        Ok(TreeNodeRecursion::Continue)
    };
    plan.apply_with_subqueries(|node| node.apply_expressions(|expr| expr.apply(&mut add)))?;
    Ok(names)
}

/// DataFusion spawns its tasks on the current runtime.
fn execute(planned: Planned) -> Result<Response> {
    let Planned { columns, physical, context, .. } = planned;
    let batches = execute_stream(physical, context).map_err(from_datafusion)?;
    let batches = batches.map_ok(|batch| stream::iter(batches::slices(batch)));
    let rows = batches.try_flatten().map(|batch| rows(&batch.map_err(from_datafusion)?));
    Ok(Response { columns, rows: rows.boxed() })
}

/// A type that the dialect lacks, such as an interval, is returned as text.
fn result_type(data_type: &DataType) -> SqlType {
    arrow::sql_type(data_type).unwrap_or(SqlType::String)
}

/// As in a join of ksqlDB, columns with the same name get their table's name as a prefix.
fn result_columns(schema: &DFSchema) -> Result<Vec<Column>> {
    const LIMIT: usize = limits::COLUMNS;
    if schema.fields().len() > LIMIT {
        return Err(Error::statement(format!("the result has over {LIMIT} columns; select fewer")));
    }
    // DataFusion names the field of a struct `table.column[field]`.
    let own_name = |name: &'_ str| match name.strip_suffix(']').and_then(|it| it.rsplit_once('[')) {
        Some((path, field)) if path.contains('.') => field.to_owned(),
        _ => name.to_owned(),
    };
    let names: Vec<String> = schema.fields().iter().map(|field| own_name(field.name())).collect();
    let (mut columns, mut taken) = (Vec::new(), BTreeSet::new());
    for ((table, field), name) in schema.iter().zip(&names) {
        let is_shared = names.iter().filter(|other| *other == name).count() > 1;
        let table = table.filter(|_| is_shared);
        let base = table.map_or_else(|| name.clone(), |table| format!("{}_{name}", table.table()));
        let (mut name, mut suffix) = (base.clone(), 0);
        while !taken.insert(name.clone()) {
            suffix += 1;
            name = format!("{base}_{suffix}");
        }
        columns.push(Column::new(name, result_type(field.data_type())));
    }
    Ok(columns)
}

fn rows(batch: &RecordBatch) -> Result<Vec<Row>> {
    let mut rows: Vec<Row> =
        (0..batch.num_rows()).map(|_| Row::with_capacity(batch.num_columns())).collect();
    for column in batch.columns() {
        let values = match arrow::sql_type(column.data_type()) {
            Some(_) => arrow::values(column)?,
            None => arrow::values(&cast(column, &DataType::Utf8).map_err(Error::statement)?)?,
        };
        rows.iter_mut().zip(values).for_each(|(row, value)| row.push(value));
    }
    Ok(rows)
}
