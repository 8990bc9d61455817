//! Keeps every digit of an integer literal beyond 64 bits, which DataFusion would read as a double.

use datafusion::{
    arrow::datatypes::DataType,
    common::{
        DFSchema, ScalarValue,
        tree_node::{Transformed, TreeNode as _, TreeNodeRecursion},
    },
    config::ConfigOptions,
    error::Result,
    logical_expr::{Expr, ExprSchemable as _, expr_rewriter::FunctionRewrite, lit},
};
use sqlparser::ast::{self, CastKind, ExactNumberInfo, Value};

use crate::model::limits::DECIMAL_PRECISION;

/// 2⁶³ counts as a `BIGINT`, because it is one after a minus sign.
fn is_large(digits: &str) -> bool {
    digits.len() <= DECIMAL_PRECISION.into() && digits.parse().is_ok_and(|it: u128| it > 1 << 63)
}

/// Replaces a large integer with a cast of its digits to a `DECIMAL`.
pub(in crate::adhoc) fn make_exact(expr: &mut ast::Expr) {
    let ast::Expr::Value(literal) = expr else { return };
    let Value::Number(digits, _) = &literal.value else { return };
    if is_large(digits) {
        let size = ExactNumberInfo::PrecisionAndScale(digits.len() as u64, 0);
        let text = Value::SingleQuotedString(digits.clone()).with_span(literal.span);
        *expr = ast::Expr::Cast {
            kind: CastKind::Cast,
            expr: Box::new(ast::Expr::Value(text)),
            data_type: ast::DataType::Decimal(size),
            format: None,
        };
    }
}

/// Makes such an integer a double again if another operand is one. Type coercion would convert that
/// operand to a `DECIMAL`, which rounds it or overflows.
#[derive(Debug)]
pub(in crate::adhoc) struct BesideDoubles;

impl FunctionRewrite for BesideDoubles {
    fn name(&self) -> &str {
        "large_integers_beside_doubles"
    }

    fn rewrite(
        &self,
        expr: Expr,
        schema: &DFSchema,
        _: &ConfigOptions,
    ) -> Result<Transformed<Expr>> {
        let has_operand = |matches: &dyn Fn(&Expr) -> bool| {
            let visit = |operand: &Expr| {
                Ok(if matches(operand) {
                    TreeNodeRecursion::Stop
                } else {
                    TreeNodeRecursion::Continue
                })
            };
            expr.apply_children(visit).is_ok_and(|it| it == TreeNodeRecursion::Stop)
        };
        if !has_operand(&|it| as_double(it).is_some())
            || !has_operand(&|it| it.get_type(schema).is_ok_and(|it| it.is_floating()))
        {
            return Ok(Transformed::no(expr));
        }
        expr.map_children(|operand| {
            Ok(as_double(&operand).map_or(Transformed::no(operand), |it| Transformed::yes(lit(it))))
        })
    }
}

fn as_double(expr: &Expr) -> Option<f64> {
    match expr {
        Expr::Negative(operand) => as_double(operand).map(|number| -number),
        Expr::Cast(cast) if matches!(cast.field.data_type(), DataType::Decimal128(_, 0)) => {
            let Expr::Literal(ScalarValue::Utf8(Some(digits)), _) = &*cast.expr else {
                return None;
            };
            digits.parse().ok().filter(|_| is_large(digits))
        }
        _ => None,
    }
}
