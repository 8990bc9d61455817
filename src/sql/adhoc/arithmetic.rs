//! Makes integer arithmetic fail on overflow. DataFusion's operators wrap around.
//!
//! The same pass applies `frames` and `zeros`, which also need the operands' final types.

use std::sync::Arc;

use datafusion::{
    arrow::{
        compute::kernels::numeric,
        datatypes::{DataType, Field, FieldRef},
        error::ArrowError,
    },
    common::{
        DFSchema, exec_err,
        tree_node::{Transformed, TransformedResult as _, TreeNode as _},
    },
    config::ConfigOptions,
    error::Result,
    logical_expr::{
        BinaryExpr, ColumnarValue, Expr, ExprSchemable as _, LogicalPlan, Operator,
        ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
        WindowFunctionDefinition, expr_rewriter::NamePreserver, utils::merge_schema,
    },
    optimizer::AnalyzerRule,
};

use super::{frames, zeros};

/// Runs after type coercion, so both operands of an operator have its result's type.
#[derive(Debug)]
pub(super) struct CheckOverflow;

impl AnalyzerRule for CheckOverflow {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let check_plan = |plan: LogicalPlan| {
            let (names, schema) = (NamePreserver::new(&plan), merge_schema(&plan.inputs()));
            let check_named = |expr: Expr| {
                let name = names.save(&expr);
                let checked = expr.transform_up(|mut expr| {
                    let is_unsigned = zeros::unsign(zeros::compared(&mut expr), &schema);
                    let mut checked = check(expr, &schema)?;
                    checked.transformed |= is_unsigned;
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
    use Operator::{Minus, Multiply, Plus};
    let is_integer = |operand: &Expr| operand.get_type(schema).map(|it| it.is_integer());
    let (operator, operands) = match expr {
        Expr::BinaryExpr(BinaryExpr { left, op: op @ (Plus | Minus | Multiply), right })
            if is_integer(&left)? && is_integer(&right)? =>
        {
            (op, vec![*left, *right])
        }
        Expr::Negative(operand) if is_integer(&operand)? => (Minus, vec![*operand]),
        Expr::WindowFunction(mut call) => {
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
            _ => "checked_multiply",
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
            (_, left, Some(right)) => numeric::mul(left, right),
        };
        match result {
            Err(ArrowError::ArithmeticOverflow(_)) => exec_err!(
                "the result of {} does not fit its integer type; cast an operand to DECIMAL(38, 0)",
                self.operator
            ),
            result => Ok(ColumnarValue::Array(result?)),
        }
    }
}
