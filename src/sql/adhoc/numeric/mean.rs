//! An `AVG` of integers that rounds only its result. DataFusion's adds them as doubles.
//!
//! DataFusion's accumulators for decimals add the integers, and the mean comes from their state.

use std::sync::Arc;

use datafusion::{
    arrow::{
        array::{ArrayRef, AsArray as _, BooleanArray, Float64Array},
        datatypes::{DataType, Decimal128Type, Field, FieldRef, UInt64Type},
    },
    common::{DFSchema, ScalarValue, internal_err},
    error::Result,
    functions_aggregate::average::Avg,
    logical_expr::{
        Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, Expr, ExprSchemable as _,
        GroupsAccumulator, ReversedUDAF, Signature, cast,
        function::{AccumulatorArgs, StateFieldsArgs},
        utils::AggregateOrderSensitivity,
    },
};

/// Holds every integer, and DataFusion adds it in 128 bits.
const ADDEND: DataType = DataType::Decimal128(20, 0);

/// Replaces an `AVG` whose argument was an integer before type coercion. Returns whether it did.
pub(in crate::adhoc) fn make_exact(
    function: &mut Arc<AggregateUDF>,
    arguments: &mut [Expr],
    schema: &DFSchema,
) -> bool {
    let [Expr::Cast(coerced)] = arguments else { return false };
    let is_of_integers = function.name() == "avg"
        && *coerced.field.data_type() == DataType::Float64
        && coerced.expr.get_type(schema).is_ok_and(|it| it.is_integer());
    if is_of_integers {
        arguments[0] = cast(std::mem::take(&mut *coerced.expr), ADDEND);
        *function = Arc::new(IntegerMean::default().into());
    }
    is_of_integers
}

#[derive(Debug, Default, PartialEq, Eq, Hash)]
struct IntegerMean(Avg);

impl IntegerMean {
    /// The result that DataFusion's accumulators expect to compute.
    fn decimal_result(&self) -> Result<FieldRef> {
        Ok(Arc::new(Field::new(self.name(), self.0.return_type(&[ADDEND])?, true)))
    }
}

impl AggregateUDFImpl for IntegerMean {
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
        self.0.state_fields(StateFieldsArgs { return_field: self.decimal_result()?, ..call })
    }

    fn accumulator(&self, call: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        let call = AccumulatorArgs { return_field: self.decimal_result()?, ..call };
        Ok(Box::new(Divided(self.0.accumulator(call)?)))
    }

    fn groups_accumulator_supported(&self, call: AccumulatorArgs<'_>) -> bool {
        self.0.groups_accumulator_supported(call)
    }

    fn create_groups_accumulator(
        &self,
        call: AccumulatorArgs<'_>,
    ) -> Result<Box<dyn GroupsAccumulator>> {
        let call = AccumulatorArgs { return_field: self.decimal_result()?, ..call };
        Ok(Box::new(Divided(self.0.create_groups_accumulator(call)?)))
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        ReversedUDAF::Identical
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        AggregateOrderSensitivity::Insensitive
    }
}

pub(in crate::adhoc) fn mean(sum: i128, count: u64) -> Option<f64> {
    let whole = sum.checked_div(count.into())?;
    Some(if sum.unsigned_abs() <= 1 << f64::MANTISSA_DIGITS {
        sum as f64 / count as f64
    } else {
        whole as f64 + (sum % i128::from(count)) as f64 / count as f64
    })
}

#[derive(Debug)]
struct Divided<A>(A);

impl Accumulator for Divided<Box<dyn Accumulator>> {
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
        Ok(ScalarValue::Float64(match &self.0.state()?[..] {
            [ScalarValue::UInt64(count), ScalarValue::Decimal128(sum, ..)] => {
                sum.zip(*count).and_then(|(sum, count)| mean(sum, count))
            }
            [ScalarValue::List(distinct)] => {
                let values = distinct.values().as_primitive::<Decimal128Type>().values();
                mean(values.iter().sum(), values.len() as u64)
            }
            _ => return internal_err!("the state of AVG has unexpected types"),
        }))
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

impl GroupsAccumulator for Divided<Box<dyn GroupsAccumulator>> {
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
        let state = self.0.state(emit_to)?;
        let (counts, sums) =
            (state[0].as_primitive::<UInt64Type>(), state[1].as_primitive::<Decimal128Type>());
        let means = sums.iter().zip(counts).map(|(sum, count)| mean(sum?, count?));
        Ok(Arc::new(means.collect::<Float64Array>()))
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
