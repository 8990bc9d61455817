//! A `MEDIAN` and a `PERCENTILE_CONT` of integers that are exact or fail.
//!
//! DataFusion's accumulators for decimals interpolate, and only the result becomes a double.

use std::sync::Arc;

use datafusion::{
    arrow::{
        array::{ArrayRef, AsArray as _, BooleanArray, Float64Array},
        datatypes::{DataType, Decimal128Type, Field, FieldRef},
        error::ArrowError,
    },
    common::{DFSchema, ScalarValue, internal_err},
    error::Result,
    logical_expr::{
        Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, Expr, GroupsAccumulator, Signature,
        cast,
        function::{AccumulatorArgs, StateFieldsArgs},
        utils::AggregateOrderSensitivity,
    },
};

use super::{doubles, mean::mean};

/// DataFusion interpolates in millionths, so this type holds every result for 64-bit integers.
const OPERAND: DataType = DataType::Decimal128(38, 6);
const UNIT: u64 = 1_000_000;

pub(in crate::adhoc) fn interpolates(function: &str) -> bool {
    matches!(function, "median" | "percentile_cont")
}

/// Replaces such a function if its argument was an integer before type coercion. Returns whether it did.
pub(in crate::adhoc) fn make_exact(
    function: &mut Arc<AggregateUDF>,
    arguments: &mut [Expr],
    schema: &DFSchema,
) -> bool {
    let first = arguments.first().filter(|_| interpolates(function.name()));
    let Some(integer) = first.and_then(|it| doubles::coerced_integer(it, schema)) else {
        return false;
    };
    arguments[0] = cast(integer.clone(), OPERAND);
    *function = Arc::new(OfIntegers(Arc::clone(function)).into());
    true
}

/// A fraction such as 0.1 is rounded as usual, as long as a double can still hold a half.
fn to_double(millionths: i128) -> Result<f64, ArrowError> {
    let (whole, fraction) = (millionths / i128::from(UNIT), millionths % i128::from(UNIT));
    let result = match fraction {
        0 => doubles::to_double(whole),
        _ if whole.unsigned_abs() < 1 << (f64::MANTISSA_DIGITS - 1) => mean(millionths, UNIT),
        _ => None,
    };
    result.ok_or_else(|| doubles::inexact("MEDIAN or PERCENTILE_CONT"))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct OfIntegers(Arc<AggregateUDF>);

impl OfIntegers {
    /// The result that DataFusion's accumulators expect to compute.
    fn decimal_result(&self) -> FieldRef {
        Arc::new(Field::new(self.name(), OPERAND, true))
    }
}

impl AggregateUDFImpl for OfIntegers {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Float64)
    }

    fn state_fields(&self, call: StateFieldsArgs<'_>) -> Result<Vec<FieldRef>> {
        self.0.state_fields(StateFieldsArgs { return_field: self.decimal_result(), ..call })
    }

    fn accumulator(&self, call: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        let call = AccumulatorArgs { return_field: self.decimal_result(), ..call };
        Ok(Box::new(Converted(self.0.accumulator(call)?)))
    }

    fn groups_accumulator_supported(&self, call: AccumulatorArgs<'_>) -> bool {
        self.0.groups_accumulator_supported(call)
    }

    fn create_groups_accumulator(
        &self,
        call: AccumulatorArgs<'_>,
    ) -> Result<Box<dyn GroupsAccumulator>> {
        let call = AccumulatorArgs { return_field: self.decimal_result(), ..call };
        Ok(Box::new(Converted(self.0.create_groups_accumulator(call)?)))
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        self.0.order_sensitivity()
    }

    fn supports_within_group_clause(&self) -> bool {
        self.0.supports_within_group_clause()
    }
}

#[derive(Debug)]
struct Converted<A>(A);

impl Accumulator for Converted<Box<dyn Accumulator>> {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.0.update_batch(values)
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.0.retract_batch(values)
    }

    fn supports_retract_batch(&self) -> bool {
        self.0.supports_retract_batch()
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let ScalarValue::Decimal128(result, ..) = self.0.evaluate()? else {
            return internal_err!("a percentile has an unexpected type");
        };
        Ok(ScalarValue::Float64(result.map(to_double).transpose()?))
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.0.state()
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.0.merge_batch(states)
    }

    fn size(&self) -> usize {
        self.0.size()
    }
}

impl GroupsAccumulator for Converted<Box<dyn GroupsAccumulator>> {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        group_count: usize,
    ) -> Result<()> {
        self.0.update_batch(values, groups, filter, group_count)
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let results = self.0.evaluate(emit_to)?;
        let results: Float64Array =
            results.as_primitive::<Decimal128Type>().try_unary(to_double)?;
        Ok(Arc::new(results))
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        self.0.state(emit_to)
    }

    fn merge_batch(
        &mut self,
        states: &[ArrayRef],
        groups: &[usize],
        group_count: usize,
    ) -> Result<()> {
        self.0.merge_batch(states, groups, group_count)
    }

    fn convert_to_state(
        &self,
        values: &[ArrayRef],
        filter: Option<&BooleanArray>,
    ) -> Result<Vec<ArrayRef>> {
        self.0.convert_to_state(values, filter)
    }

    fn size(&self) -> usize {
        self.0.size()
    }
}
