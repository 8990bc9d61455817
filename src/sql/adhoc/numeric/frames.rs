//! Computes sums, means and variances of doubles over a sliding frame without subtracting.
//!
//! DataFusion subtracts the rows that leave a frame. That loses the small values that were added beside
//! a large one, and one infinity spoils every later row. Here a frame is a queue of two stacks: each
//! older row has the state of the rows from it to the newest older one. So a row costs two merges.

use std::sync::Arc;

use datafusion::{
    arrow::{
        array::ArrayRef,
        datatypes::{DataType, FieldRef, Schema},
    },
    common::{ScalarValue, internal_err},
    error::Result,
    logical_expr::{
        Accumulator, AggregateUDF, AggregateUDFImpl, Signature, function::AccumulatorArgs,
    },
};

/// Returns the replacement for an aggregate of doubles, if it subtracts.
pub(in crate::adhoc) fn without_subtraction(function: &Arc<AggregateUDF>) -> Option<AggregateUDF> {
    let subtracts = matches!(function.name(), "sum" | "avg" | "corr")
        || ["var", "stddev", "covar", "regr_"].iter().any(|it| function.name().starts_with(it));
    subtracts.then(|| Sliding(Arc::clone(function)).into())
}

/// Serves only as a window function, so it has no partial states.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Sliding(Arc<AggregateUDF>);

impl AggregateUDFImpl for Sliding {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.0.return_type(types)
    }

    fn return_field(&self, fields: &[FieldRef]) -> Result<FieldRef> {
        self.0.return_field(fields)
    }

    fn accumulator(&self, call: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        self.0.accumulator(call)
    }

    fn create_sliding_accumulator(
        &self,
        call: AccumulatorArgs<'_>,
    ) -> Result<Box<dyn Accumulator>> {
        let (function, schema) = (Arc::clone(&self.0), Schema::clone(call.schema));
        let (exprs, fields) = (call.exprs.to_vec(), call.expr_fields.to_vec());
        let return_field = Arc::clone(&call.return_field);
        let create = move || {
            function.accumulator(AccumulatorArgs {
                return_field: Arc::clone(&return_field),
                schema: &schema,
                ignore_nulls: false,
                order_bys: &[],
                is_reversed: false,
                name: function.name(),
                is_distinct: false,
                exprs: &exprs,
                expr_fields: &fields,
            })
        };
        let total = create()?;
        Ok(Box::new(Frame {
            create: Box::new(create),
            older: Vec::new(),
            newer: Vec::new(),
            total,
        }))
    }
}

struct Frame {
    create: Box<dyn Fn() -> Result<Box<dyn Accumulator>> + Send + Sync>,
    /// The oldest row is last.
    older: Vec<Vec<ScalarValue>>,
    /// The arguments of each batch that arrived since `older` was filled.
    newer: Vec<Vec<ArrayRef>>,
    /// Of `newer`.
    total: Box<dyn Accumulator>,
}

impl std::fmt::Debug for Frame {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Frame").field("total", &self.total).finish_non_exhaustive()
    }
}

impl Frame {
    fn fill_older(&mut self) -> Result<()> {
        let mut suffix = (self.create)()?;
        for batch in self.newer.drain(..).rev() {
            for row in (0..batch[0].len()).rev() {
                suffix.update_batch(&Vec::from_iter(batch.iter().map(|it| it.slice(row, 1))))?;
                self.older.push(suffix.state()?);
            }
        }
        self.total = (self.create)()?;
        Ok(())
    }
}

impl Accumulator for Frame {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.newer.push(values.to_vec());
        self.total.update_batch(values)
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for _ in 0..values[0].len() {
            if self.older.is_empty() {
                self.fill_older()?;
            }
            self.older.pop();
        }
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let mut all = (self.create)()?;
        for state in self.older.last().into_iter().chain([&self.total.state()?]) {
            all.merge_batch(&state.iter().map(ScalarValue::to_array).collect::<Result<Vec<_>>>()?)?;
        }
        all.evaluate()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        internal_err!("a window frame has no partial state")
    }

    fn merge_batch(&mut self, _: &[ArrayRef]) -> Result<()> {
        internal_err!("a window frame has no partial state")
    }

    fn size(&self) -> usize {
        let state = self.older.last().map_or(0, ScalarValue::size_of_vec);
        size_of_val(self) + (self.older.len() + self.newer.len()) * state.max(size_of::<Self>())
    }
}
