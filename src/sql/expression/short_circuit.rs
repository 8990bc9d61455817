//! `AND` and `OR` that evaluate their right side only for the rows that need it.
//!
//! DataFusion skips rows only if that looks cheaper, so `b <> 0 AND a / b > 1` could fail.

use std::{fmt, sync::Arc};

use datafusion::{
    arrow::{
        array::{AsArray, BooleanArray, RecordBatch},
        compute::{and_kleene, or_kleene},
        datatypes::{DataType, Schema},
    },
    common::tree_node::{Transformed, TreeNode},
    error::Result,
    logical_expr::{ColumnarValue, Operator},
    physical_expr::{
        HigherOrderFunctionExpr, PhysicalExpr, ScalarFunctionExpr, expressions::BinaryExpr,
    },
};

use super::kernels;

type Physical = Arc<dyn PhysicalExpr>;

/// Replaces each `AND` and `OR` whose right side can fail.
pub(super) fn apply(expr: Physical) -> Result<Physical> {
    let replaced = expr.transform_up(|expr| {
        if let Some(binary) = expr.downcast_ref::<BinaryExpr>()
            && binary.op().is_logic_operator()
            && binary.right().exists(|each| Ok(can_fail(each)))?
        {
            let operands = vec![Arc::clone(binary.left()), Arc::clone(binary.right())];
            let guarded: Physical = Arc::new(ShortCircuit { operator: *binary.op(), operands });
            return Ok(Transformed::yes(guarded));
        }
        Ok(Transformed::no(expr))
    });
    Ok(replaced?.data)
}

fn can_fail(expr: &Physical) -> bool {
    let is_division = |each: &BinaryExpr| matches!(each.op(), Operator::Divide | Operator::Modulo);
    expr.downcast_ref::<BinaryExpr>().is_some_and(is_division)
        || expr
            .downcast_ref::<ScalarFunctionExpr>()
            .is_some_and(|f| !kernels::is_infallible(f.name()))
        || expr.is::<HigherOrderFunctionExpr>()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct ShortCircuit {
    operator: Operator,
    /// The left and the right side.
    operands: Vec<Physical>,
}

impl fmt::Display for ShortCircuit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({} {} {})", self.operands[0], self.operator, self.operands[1])
    }
}

impl PhysicalExpr for ShortCircuit {
    fn data_type(&self, _: &Schema) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn nullable(&self, _: &Schema) -> Result<bool> {
        Ok(true)
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        let is_or = self.operator == Operator::Or;
        let left = self.operands[0].evaluate(batch)?.into_array(batch.num_rows())?;
        let undecided = left.as_boolean().iter().map(|value| value != Some(is_or));
        let undecided = BooleanArray::new(undecided.collect(), None);
        if undecided.true_count() == 0 {
            return Ok(ColumnarValue::Array(left));
        }
        let right = self.operands[1].evaluate_selection(batch, &undecided)?;
        let right = right.into_array(batch.num_rows())?;
        let combine = if is_or { or_kleene } else { and_kleene };
        Ok(ColumnarValue::Array(Arc::new(combine(left.as_boolean(), right.as_boolean())?)))
    }

    fn children(&self) -> Vec<&Physical> {
        self.operands.iter().collect()
    }

    fn with_new_children(self: Arc<Self>, operands: Vec<Physical>) -> Result<Physical> {
        Ok(Arc::new(Self { operator: self.operator, operands }))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
