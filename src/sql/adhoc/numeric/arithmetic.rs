//! Makes integer arithmetic fail on overflow. DataFusion's operators wrap around.
//!
//! The same pass applies `doubles`, `frames`, `mean`, `median` and `zeros`, which also need the
//! operands' final types.

use std::sync::Arc;

use datafusion::{
    arrow::{
        array::{ArrayRef, AsArray as _},
        compute::{CastOptions, cast, cast_with_options, kernels::numeric, try_binary},
        datatypes::{DataType, Decimal128Type, Field, FieldRef},
        error::ArrowError,
    },
    common::{
        DFSchema, exec_err, plan_err,
        tree_node::{Transformed, TransformedResult as _, TreeNode as _},
    },
    config::ConfigOptions,
    error::Result,
    logical_expr::{
        BinaryExpr, ColumnarValue, Expr, ExprSchemable as _, LogicalPlan, Operator,
        ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
        WindowFunctionDefinition, expr_rewriter::NamePreserver, simplify::SimplifyContext,
        utils::merge_schema,
    },
    optimizer::{AnalyzerRule, simplify_expressions::ExprSimplifier},
};

use super::{doubles, frames, mean, median, zeros};

/// Runs after type coercion, so both operands of an operator have its result's type.
#[derive(Debug)]
pub(in crate::adhoc) struct CheckOverflow;

impl AnalyzerRule for CheckOverflow {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let check_plan = |plan: LogicalPlan| {
            let (names, schema) = (NamePreserver::new(&plan), merge_schema(&plan.inputs()));
            let check_named = |expr: Expr| {
                let name = names.save(&expr);
                let checked = expr.transform_up(|expr| {
                    let mut checked = check(expr, &schema)?;
                    checked.transformed |=
                        zeros::unsign(zeros::compared(&mut checked.data), &schema);
                    Ok(checked)
                })?;
                Ok(checked.update_data(|expr| name.restore(expr)))
            };
            let mut checked = plan.map_expressions(|expr| match expr {
                // With an alias, it would no longer be a grouping set.
                Expr::GroupingSet(_) => expr.map_children(check_named),
                _ => check_named(expr),
            })?;
            if let LogicalPlan::Sort(sort) = &mut checked.data {
                let keys = sort.expr.iter_mut().map(|key| &mut key.expr).collect();
                checked.transformed |= zeros::unsign(keys, &schema);
            }
            Ok(checked)
        };
        plan.transform_up_with_subqueries(check_plan).data()
    }

    fn name(&self) -> &str {
        "check_overflow"
    }
}

fn check(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    use Operator::{BitwiseShiftLeft, BitwiseShiftRight, Minus, Multiply, Plus};
    let is_integer = |operand: &Expr| operand.get_type(schema).map(|it| it.is_integer());
    let (operator, operands) = match expr {
        Expr::BinaryExpr(BinaryExpr {
            left,
            op: op @ (Plus | Minus | Multiply | BitwiseShiftLeft | BitwiseShiftRight),
            right,
        }) if is_integer(&left)? && is_integer(&right)? => (op, vec![*left, *right]),
        Expr::Negative(operand) if is_integer(&operand)? => (Minus, vec![*operand]),
        Expr::ScalarFunction(call) => return doubles::make_exact(call, schema),
        Expr::AggregateFunction(mut call) => {
            let has_changed = mean::make_exact(&mut call.func, &mut call.params.args, schema)
                || median::make_exact(&mut call.func, &mut call.params.args, schema);
            return Ok(Transformed::new_transformed(Expr::AggregateFunction(call), has_changed));
        }
        Expr::WindowFunction(mut call) => {
            if let ("lag" | "lead", [value, _, default]) = (call.fun.name(), &call.params.args[..])
            {
                check_default(&value.get_type(schema)?, default)?;
            }
            if let WindowFunctionDefinition::AggregateUDF(function) = &mut call.fun
                && (mean::make_exact(function, &mut call.params.args, schema)
                    || median::make_exact(function, &mut call.params.args, schema))
            {
                return Ok(Transformed::yes(Expr::WindowFunction(call)));
            }
            let is_double = |it: &Expr| it.get_type(schema).is_ok_and(|it| it.is_floating());
            if let WindowFunctionDefinition::AggregateUDF(function) = &mut call.fun
                && !call.params.distinct
                && call.params.args.iter().all(is_double)
                && let Some(replacement) = frames::without_subtraction(function)
            {
                *function = Arc::new(replacement);
                return Ok(Transformed::yes(Expr::WindowFunction(call)));
            }
            return Ok(Transformed::no(Expr::WindowFunction(call)));
        }
        other => return Ok(Transformed::no(other)),
    };
    let signature = Signature::any(operands.len(), Volatility::Immutable);
    Ok(Transformed::yes(ScalarUDF::from(Checked { operator, signature }).call(operands)))
}

/// DataFusion casts the default of `LAG` and `LEAD` to the value's type, which can drop digits.
fn check_default(target: &DataType, default: &Expr) -> Result<()> {
    // DataFusion rejects a default that is not a constant.
    if let Ok(Expr::Literal(default, _)) =
        ExprSimplifier::new(SimplifyContext::default()).simplify(default.clone())
        && (target.is_integer() || target.is_decimal())
        && default.data_type().is_numeric()
        && default.cast_to(target)?.cast_to(&default.data_type())? != default
    {
        return plan_err!(
            "the default {default} of LAG or LEAD does not fit the type of its first argument; cast \
             that argument to DOUBLE"
        );
    }
    Ok(())
}

/// Multiplies or divides by a power of two. DataFusion drops the high bits of the result and the count.
fn shift(operator: Operator, values: &ArrayRef, counts: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    const WIDE: DataType = DataType::Decimal128(38, 0);
    let overflow = || ArrowError::ArithmeticOverflow(String::new());
    let (wide, counts) = (cast(values, &WIDE)?, cast(counts, &WIDE)?);
    let (wide, counts) =
        (wide.as_primitive::<Decimal128Type>(), counts.as_primitive::<Decimal128Type>());
    let shifted = try_binary::<_, _, _, Decimal128Type>(wide, counts, |value, count| {
        if count < 0 {
            let message = format!("the count of {operator} is negative; use the opposite shift");
            return Err(ArrowError::ComputeError(message));
        }
        let factor = 1_i128 << count.min(64);
        match operator {
            Operator::BitwiseShiftLeft => value.checked_mul(factor).ok_or_else(overflow),
            _ => Ok(value.div_euclid(factor)),
        }
    })?;
    let options = CastOptions { safe: false, ..CastOptions::default() };
    cast_with_options(&shifted.with_data_type(WIDE), values.data_type(), &options)
        .map_err(|_| overflow())
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Checked {
    operator: Operator,
    signature: Signature,
}

impl ScalarUDFImpl for Checked {
    fn name(&self) -> &str {
        match self.operator {
            Operator::Plus => "checked_add",
            Operator::Minus => "checked_subtract",
            Operator::Multiply => "checked_multiply",
            Operator::BitwiseShiftLeft => "checked_shift_left",
            _ => "checked_shift_right",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(types[0].clone())
    }

    /// The plan's schemas were computed for the operator, so the nullability must be the same.
    fn return_field_from_args(&self, call: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let is_nullable = call.arg_fields.iter().any(|field| field.is_nullable());
        Ok(Arc::new(Field::new(self.name(), call.arg_fields[0].data_type().clone(), is_nullable)))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let operands = ColumnarValue::values_to_arrays(&call.args)?;
        let result = match (self.operator, &operands[0], operands.get(1)) {
            (_, operand, None) => numeric::neg(operand),
            (Operator::Plus, left, Some(right)) => numeric::add(left, right),
            (Operator::Minus, left, Some(right)) => numeric::sub(left, right),
            (Operator::Multiply, left, Some(right)) => numeric::mul(left, right),
            (operator, left, Some(right)) => shift(operator, left, right),
        };
        match result {
            Err(ArrowError::ArithmeticOverflow(_))
                if self.operator == Operator::BitwiseShiftLeft =>
            {
                exec_err!(
                    "the result of << does not fit its integer type; multiply a DECIMAL(38, 0)"
                )
            }
            Err(ArrowError::ArithmeticOverflow(_)) => exec_err!(
                "the result of {} does not fit its integer type; cast an operand to DECIMAL(38, 0)",
                self.operator
            ),
            result => Ok(ColumnarValue::Array(result?)),
        }
    }
}
