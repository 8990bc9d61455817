//! ksqlDB's aggregate functions.
//!
//! `AVG`, `MIN`, `MAX`, `STDDEV_SAMP` and `CORRELATION` are DataFusion's accumulators. The others
//! keep their state as [`Value`]s, so that adding one row needs no Arrow array, and [`udafs`] offers
//! some to ad-hoc queries. The states of a group have at most [`GROUP_BYTES`] together.
//!
//! A snapshot is the version, then one value for each call:
//!
//! | function | value |
//! |---|---|
//! | `COUNT`, `SUM*`, `MIN`, `MAX`, `COLLECT_*`, `HISTOGRAM`, `TOPK*` | the result |
//! | an integer `SUM*` outside its range | an array of its carry, the negated carry and the wrapped sum |
//! | `ATTR` | an array of structs of a value and its count, sorted by value |
//! | `AVG` | a struct of the count and the sum |
//! | `STDDEV_SAMP` | a struct of the count, the mean and the sum of squared deviations |
//! | `CORRELATION` | a struct of the count, those two for each column, and the co-moment |
//! | `EARLIEST_BY_OFFSET`, `LATEST_BY_OFFSET` | an array of structs of a sequence number and a value |
//! | `COUNT_DISTINCT` | bytes: 0 and sorted big-endian hashes, or 1 and the HyperLogLog registers |
//! | a call that exceeded the limit | an empty struct |

mod by_offset;
mod collections;
mod distinct;
mod function;
mod native;
mod state;
#[cfg(test)]
mod tests;
mod totals;
mod udaf;

use std::sync::{
    Arc,
    atomic::{AtomicI64, Ordering},
};

use ottla_core::base::{Clock, SystemClock};

pub(crate) use self::udaf::udafs;
use self::{
    function::Call,
    state::{Input, Oversized, State, corrupt},
};
use crate::{
    expression::{self, Evaluator, Expression, Scope},
    functions::Description,
    model::{
        AggregateArguments, AggregateState, Aggregates, Error, Result, Row, SourceKind, SqlType,
        Value, ast::Expr, limits::GROUP_BYTES,
    },
    syntax,
};

const VERSION: Value = Value::Integer(1);

/// Sequence numbers start from the wall clock, shifted by this, so that they also increase across
/// restarts.
const SEQUENCE_BITS: u32 = 20;

/// Compiles calls for which [`is_aggregate`](crate::expression::is_aggregate) holds, and returns
/// the type of each. If `input` is a table, a function that cannot retract is rejected by name.
pub(crate) fn compile(
    scope: &Scope,
    calls: &[&Expr],
    input: SourceKind,
) -> Result<(Arc<dyn Aggregates>, Vec<SqlType>)> {
    let (mut resolved, mut arguments) = (Vec::new(), Vec::new());
    for expr in calls {
        let (call, own) =
            compile_call(scope, expr, input).map_err(|e| e.at(syntax::position(expr)))?;
        resolved.push(call);
        arguments.extend(own);
    }
    let types = resolved.iter().map(|call| call.result.clone()).collect();
    let arguments = Evaluator::new(arguments)?;
    Ok((Arc::new(Calls { calls: resolved, arguments, next_sequence: AtomicI64::new(0) }), types))
}

/// The aggregate functions and the functions with lambdas, for `SHOW FUNCTIONS`.
#[must_use]
pub(crate) fn descriptions() -> Vec<Description> {
    let mut descriptions = function::descriptions();
    descriptions.extend(expression::lambda_descriptions());
    descriptions
}

fn compile_call(scope: &Scope, expr: &Expr, input: SourceKind) -> Result<(Call, Vec<Expression>)> {
    let (name, arguments) = syntax::call(expr).unwrap_or_default();
    let arguments: Vec<_> =
        arguments.into_iter().map(|each| scope.compile(each)).collect::<Result<_>>()?;
    let types: Vec<_> = arguments.iter().map(Expression::column_type).collect::<Result<_>>()?;
    let literals: Vec<_> = arguments.iter().map(|each| each.as_literal().cloned()).collect();
    let mut call = Call::resolve(name, &types, &literals, scope.semantics)?;
    if input == SourceKind::Table && !call.retracts() {
        return Err(Error::statement(format!(
            "{name} cannot aggregate a table, because it cannot retract a row that changes; \
             aggregate a stream, or use ATTR, AVG, COLLECT_LIST, CORRELATION, COUNT, HISTOGRAM, \
             STDDEV_SAMPLE, SUM or SUM_LIST"
        )));
    }
    if input == SourceKind::Table {
        call.prepare_retractions();
    }
    let arguments = arguments.into_iter().zip(&call.inputs).map(|(each, to)| each.coerce(to));
    let arguments = arguments.collect::<Result<_>>()?;
    Ok((call, arguments))
}

#[derive(Debug)]
struct Calls {
    calls: Vec<Call>,
    /// The inputs of every call, in order.
    arguments: Evaluator,
    next_sequence: AtomicI64,
}

impl Calls {
    fn group(&self) -> Result<Group> {
        Ok(Group(self.calls.iter().map(Call::state).collect::<Result<_>>()?))
    }

    /// Reserves a sequence number for each row, and returns the first.
    fn reserve(&self, rows: usize) -> i64 {
        self.next_sequence.fetch_max(SystemClock.wall_ms() << SEQUENCE_BITS, Ordering::Relaxed);
        self.next_sequence.fetch_add(rows as i64, Ordering::Relaxed)
    }
}

impl Aggregates for Calls {
    fn arguments(
        &self,
        rows: &[&Row],
        errors: &mut Vec<Error>,
    ) -> Result<Option<AggregateArguments>> {
        let Some(columns) = self.arguments.columns(rows, errors) else { return Ok(None) };
        let mut columns = columns.into_iter();
        let first_sequence = self.reserve(rows.len());
        let inputs = self.calls.iter().map(|call| {
            call.input(columns.by_ref().take(call.inputs.len()).collect(), first_sequence)
        });
        Ok(Some(Box::new(inputs.collect::<Result<Vec<Input>>>()?)))
    }

    fn create(&self) -> Result<Box<dyn AggregateState>> {
        Ok(Box::new(self.group()?))
    }

    fn restore(&self, snapshot: &Row) -> Result<Box<dyn AggregateState>> {
        let mut group = self.group()?;
        group.add_snapshot(snapshot)?;
        Ok(Box::new(group))
    }
}

/// The state of each call.
struct Group(Vec<Box<dyn State>>);

impl Group {
    /// Changes every state, even if one fails.
    fn update(
        &mut self,
        arguments: &AggregateArguments,
        change: impl Fn(&mut dyn State, &Input) -> Result<()>,
    ) -> Result<()> {
        let inputs = arguments.downcast_ref::<Vec<Input>>();
        let inputs =
            inputs.ok_or_else(|| Error::fatal("the arguments are of another aggregation"))?;
        let results =
            self.0.iter_mut().zip(inputs).map(|(state, input)| change(&mut **state, input));
        results.reduce(Result::and).unwrap_or(Ok(()))
    }

    fn add_snapshot(&mut self, snapshot: &Row) -> Result<()> {
        let merge = |(state, own): (&mut Box<dyn State>, &Value)| {
            if *own == Oversized::SNAPSHOT {
                *state = Box::new(Oversized);
            }
            state.merge(own)
        };
        match snapshot.split_first() {
            Some((version, values)) if *version == VERSION && values.len() == self.0.len() => {
                self.0.iter_mut().zip(values).map(merge).reduce(Result::and).unwrap_or(Ok(()))
            }
            _ => Err(corrupt()),
        }
    }

    /// Discards the largest states until the rest fit. A result without some of its values would
    /// look valid, so a discarded one is null.
    fn enforce_limit(&mut self) -> Result<()> {
        let mut result = Ok(());
        while self.0.iter().map(|state| state.heap_size()).sum::<usize>() > GROUP_BYTES
            && let Some((index, largest)) =
                self.0.iter_mut().enumerate().max_by_key(|(_, state)| state.heap_size())
        {
            *largest = Box::new(Oversized);
            result = Err(Error::data(format!(
                "the aggregates of a group exceed {GROUP_BYTES} bytes, so aggregate number {} is \
                 null for that group from now on; aggregate smaller values, or use smaller groups",
                index + 1
            )));
        }
        result
    }
}

impl AggregateState for Group {
    fn add(&mut self, arguments: &AggregateArguments, index: usize) -> Result<()> {
        let added = self.update(arguments, |state, input| state.add(input, index));
        // The limit is reported only once, so its error comes first.
        self.enforce_limit().and(added)
    }

    fn retract(&mut self, arguments: &AggregateArguments, index: usize) -> Result<()> {
        self.update(arguments, |state, input| state.retract(input, index))
    }

    fn merge(&mut self, snapshot: &Row) -> Result<()> {
        let merged = self.add_snapshot(snapshot);
        self.enforce_limit().and(merged)
    }

    fn results(&mut self) -> Result<Row> {
        self.0.iter_mut().map(|state| state.result()).collect()
    }

    fn snapshot(&mut self) -> Result<Row> {
        let mut snapshot = Vec::with_capacity(self.0.len() + 1);
        snapshot.push(VERSION);
        for state in &mut self.0 {
            snapshot.push(state.snapshot()?);
        }
        Ok(snapshot)
    }

    fn size(&self) -> usize {
        let size = |state: &dyn State| size_of_val(state) + state.heap_size();
        size_of_val(&self.0[..]) + self.0.iter().map(|state| size(&**state)).sum::<usize>()
    }
}
