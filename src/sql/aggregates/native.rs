//! The aggregates that DataFusion's own accumulators compute.

use std::sync::Arc;

use datafusion::{
    arrow::array::{ArrayRef, Float64Array, UInt64Array},
    common::ScalarValue,
    error::DataFusionError,
    functions_aggregate::{
        average::AvgAccumulator,
        correlation::CorrelationAccumulator,
        min_max::{MaxAccumulator, MinAccumulator},
        variance::VarianceAccumulator,
    },
    logical_expr::Accumulator,
    physical_expr::expressions::StatsType,
};

use super::state::{Input, State, corrupt};
use crate::{
    expression::{arrow, cause},
    model::{Error, Result, SqlType, Value},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Statistic {
    Average,
    Deviation,
    Correlation,
}

/// An accumulator of doubles, whose state is a count and then doubles.
#[derive(Debug)]
pub(super) struct Moments {
    statistic: Statistic,
    accumulator: Box<dyn Accumulator>,
    /// DataFusion's count underflows if a row that was never added is retracted.
    count: i64,
}

impl Moments {
    pub(super) fn new(statistic: Statistic) -> Result<Self> {
        let accumulator: Box<dyn Accumulator> = match statistic {
            Statistic::Average => Box::<AvgAccumulator>::default(),
            Statistic::Deviation => {
                Box::new(VarianceAccumulator::try_new(StatsType::Sample).map_err(failed)?)
            }
            Statistic::Correlation => Box::new(CorrelationAccumulator::try_new().map_err(failed)?),
        };
        Ok(Self { statistic, accumulator, count: 0 })
    }
}

impl State for Moments {
    fn add(&mut self, input: &Input, row: usize) -> Result<()> {
        if has_null(input, row) {
            return Ok(());
        }
        self.count += 1;
        with_row(input, row, |arrays| self.accumulator.update_batch(arrays))
    }

    fn retract(&mut self, input: &Input, row: usize) -> Result<()> {
        if has_null(input, row) {
            return Ok(());
        }
        if self.count <= 1 {
            // This also discards the rounding errors of earlier rows.
            *self = Self::new(self.statistic)?;
            return Ok(());
        }
        self.count -= 1;
        with_row(input, row, |arrays| self.accumulator.retract_batch(arrays))
    }

    fn merge(&mut self, snapshot: &Value) -> Result<()> {
        let Value::Struct(members) = snapshot else { return Err(corrupt()) };
        let [Value::Bigint(count @ 0..), moments @ ..] = &members[..] else {
            return Err(corrupt());
        };
        let mut state: Vec<ArrayRef> =
            vec![Arc::new(UInt64Array::from(vec![count.cast_unsigned()]))];
        for moment in moments {
            let Value::Double(number) = moment else { return Err(corrupt()) };
            state.push(Arc::new(Float64Array::from(vec![*number])));
        }
        let expected = match self.statistic {
            Statistic::Average => 1,
            Statistic::Deviation => 2,
            Statistic::Correlation => 5,
        };
        self.count = (self.count.checked_add(*count))
            .filter(|_| moments.len() == expected)
            .ok_or_else(corrupt)?;
        self.accumulator.merge_batch(&state).map_err(failed)
    }

    fn result(&mut self) -> Result<Value> {
        let number = match self.accumulator.evaluate().map_err(failed)? {
            ScalarValue::Float64(number) => number,
            _ => None,
        };
        Ok(Value::Double(match (self.statistic, number) {
            (Statistic::Correlation, None) => f64::NAN,
            (Statistic::Correlation, Some(number)) => number.clamp(-1.0, 1.0),
            (_, None) => 0.0,
            // Rounding in a retraction can make a variance negative.
            (Statistic::Deviation, Some(variance)) if variance < 0.0 => 0.0,
            (Statistic::Deviation, Some(variance)) => variance.sqrt(),
            (Statistic::Average, Some(number)) => number,
        }))
    }

    fn snapshot(&mut self) -> Result<Value> {
        let state = self.accumulator.state().map_err(failed)?;
        let moments = state.iter().skip(1).map(|moment| match moment {
            ScalarValue::Float64(Some(number)) => Value::Double(*number),
            _ => Value::Double(0.0),
        });
        Ok(Value::Struct([Value::Bigint(self.count)].into_iter().chain(moments).collect()))
    }

    fn heap_size(&self) -> usize {
        self.accumulator.size()
    }
}

/// `MIN` or `MAX`.
#[derive(Debug)]
pub(super) struct Extreme {
    accumulator: Box<dyn Accumulator>,
    sql_type: SqlType,
}

impl Extreme {
    pub(super) fn new(is_max: bool, sql_type: &SqlType) -> Result<Self> {
        let data_type = arrow::data_type(sql_type);
        let accumulator: Box<dyn Accumulator> = if is_max {
            Box::new(MaxAccumulator::try_new(&data_type).map_err(failed)?)
        } else {
            Box::new(MinAccumulator::try_new(&data_type).map_err(failed)?)
        };
        Ok(Self { accumulator, sql_type: sql_type.clone() })
    }
}

impl State for Extreme {
    fn add(&mut self, input: &Input, row: usize) -> Result<()> {
        with_row(input, row, |arrays| self.accumulator.update_batch(arrays))
    }

    fn merge(&mut self, snapshot: &Value) -> Result<()> {
        let array = arrow::array(&self.sql_type, [snapshot])?;
        if array.is_null(0) != snapshot.is_null() {
            return Err(corrupt());
        }
        self.accumulator.merge_batch(&[array]).map_err(failed)
    }

    fn result(&mut self) -> Result<Value> {
        arrow::value(&self.accumulator.evaluate().map_err(failed)?)
    }

    fn heap_size(&self) -> usize {
        self.accumulator.size()
    }
}

fn has_null(input: &Input, row: usize) -> bool {
    input.columns.iter().any(|column| column[row].is_null())
}

/// Passes one row of the one or two arguments.
fn with_row(
    input: &Input,
    row: usize,
    apply: impl FnOnce(&[ArrayRef]) -> Result<(), DataFusionError>,
) -> Result<()> {
    let first = input.arrays[0].slice(row, 1);
    let result = match input.arrays.get(1) {
        Some(second) => apply(&[first, second.slice(row, 1)]),
        None => apply(&[first]),
    };
    result.map_err(failed)
}

fn failed(error: DataFusionError) -> Error {
    cause(&error).context("an aggregate function failed")
}
