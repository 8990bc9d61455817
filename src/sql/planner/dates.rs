//! Lets `ROWTIME`, `WINDOWSTART` and `WINDOWEND`, which are `BIGINT`, be compared with date strings.

use sqlparser::ast::{BinaryOperator as Op, Value};

use super::{
    error_at,
    names::{WINDOW_BOUNDS, as_column},
};
use crate::{
    expression::text::parse_timestamp,
    model::{Result, ast::Expr},
    syntax,
};

/// If `expr` compares one of these columns, replaces its string operands with milliseconds.
pub(super) fn rewrite_comparison(expr: &mut Expr) -> Result<()> {
    let is_comparison = matches!(
        expr,
        Expr::BinaryOp { op: Op::Eq | Op::NotEq | Op::Lt | Op::LtEq | Op::Gt | Op::GtEq, .. }
            | Expr::Between { .. }
            | Expr::InList { .. }
            | Expr::IsDistinctFrom(..)
            | Expr::IsNotDistinctFrom(..)
    );
    let is_time = |operand: &Expr| {
        as_column(operand)
            .is_some_and(|(_, name)| name == "ROWTIME" || WINDOW_BOUNDS.contains(&name))
    };
    if !is_comparison || !syntax::children(expr).into_iter().any(is_time) {
        return Ok(());
    }
    for operand in syntax::children_mut(expr) {
        let Expr::Value(literal) = operand else { continue };
        let Value::SingleQuotedString(text) = &literal.value else { continue };
        let Ok(ms) = parse_timestamp(text) else {
            return Err(error_at(
                operand,
                "the string is not a timestamp; write yyyy-MM-ddTHH:mm:ss.SSS or a prefix of it, \
                 with an optional offset such as +02:00",
            ));
        };
        literal.value = Value::Number(ms.to_string(), false);
    }
    Ok(())
}
