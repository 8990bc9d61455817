//! Reads and walks the expression nodes that the parser creates.

use sqlparser::ast::{
    AccessExpr, BinaryOperator, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Subscript,
    Value,
};

use crate::model::Position;

/// The body of [`children`] and [`children_mut`], which differ only in mutability.
macro_rules! children {
    ($expr:expr, $($borrow:tt)+) => {
        match $expr {
            Expr::UnaryOp { expr, .. }
            | Expr::Cast { expr, .. }
            | Expr::IsNull(expr)
            | Expr::IsNotNull(expr)
            | Expr::BinaryOp { left: expr, op: BinaryOperator::Arrow, .. } => {
                vec![$($borrow)+ **expr]
            }
            Expr::BinaryOp { left, right, .. }
            | Expr::IsDistinctFrom(left, right)
            | Expr::IsNotDistinctFrom(left, right)
            | Expr::Like { expr: left, pattern: right, .. } => {
                vec![$($borrow)+ **left, $($borrow)+ **right]
            }
            Expr::Between { expr, low, high, .. } => {
                vec![$($borrow)+ **expr, $($borrow)+ **low, $($borrow)+ **high]
            }
            Expr::InList { expr, list, .. } => {
                std::iter::once($($borrow)+ **expr).chain(list).collect()
            }
            Expr::CompoundFieldAccess { root, access_chain } => {
                let mut all = vec![$($borrow)+ **root];
                for access in access_chain {
                    if let AccessExpr::Subscript(Subscript::Index { index }) = access {
                        all.push(index);
                    }
                }
                all
            }
            Expr::Case { operand, conditions, else_result, .. } => {
                let mut all = Vec::new();
                if let Some(operand) = operand {
                    all.push($($borrow)+ **operand);
                }
                for when in conditions {
                    all.extend([$($borrow)+ when.condition, $($borrow)+ when.result]);
                }
                if let Some(result) = else_result {
                    all.push($($borrow)+ **result);
                }
                all
            }
            Expr::Array(array) => Vec::from_iter($($borrow)+ array.elem),
            Expr::Map(map) => {
                let mut all = Vec::new();
                for entry in $($borrow)+ map.entries {
                    all.extend([$($borrow)+ *entry.key, $($borrow)+ *entry.value]);
                }
                all
            }
            Expr::Dictionary(fields) => {
                IntoIterator::into_iter(fields).map(|field| $($borrow)+ *field.value).collect()
            }
            Expr::Lambda(lambda) => vec![$($borrow)+ *lambda.body],
            Expr::Function(function) => {
                let mut all = Vec::new();
                if let FunctionArguments::List(list) = $($borrow)+ function.args {
                    for argument in $($borrow)+ list.args {
                        if let FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) = argument {
                            all.push(expr);
                        }
                    }
                }
                all
            }
            _ => Vec::new(),
        }
    };
}

/// The operands of a node, in the order of the text. A field's name is not an operand.
pub(crate) fn children(expr: &Expr) -> Vec<&Expr> {
    children!(expr, &)
}

/// Like [`children`], for rewriting.
pub(crate) fn children_mut(expr: &mut Expr) -> Vec<&mut Expr> {
    children!(expr, &mut)
}

/// The name and the arguments, if `expr` is a function call.
pub(crate) fn call(expr: &Expr) -> Option<(&str, Vec<&Expr>)> {
    let Expr::Function(function) = expr else { return None };
    Some((&function.name.0.first()?.as_ident()?.value, children(expr)))
}

/// The struct and the field's name, if `expr` is `a->b`.
pub(crate) fn field(expr: &Expr) -> Option<(&Expr, &str)> {
    if let Expr::BinaryOp { left, op: BinaryOperator::Arrow, right } = expr
        && let Expr::Value(name) = &**right
        && let Value::SingleQuotedString(name) = &name.value
    {
        return Some((left, name));
    }
    None
}

/// The position of an expression's first name or literal.
pub(crate) fn position(expr: &Expr) -> Option<Position> {
    let span = match expr {
        Expr::Identifier(name) => name.span,
        Expr::CompoundIdentifier(names) => names.first()?.span,
        Expr::Value(value) => value.span,
        Expr::Function(function) => function.name.0.first()?.as_ident()?.span,
        Expr::Case { case_token, .. } => case_token.0.span,
        Expr::Dictionary(fields) => fields.first()?.key.span,
        Expr::Lambda(lambda) => lambda.params.first()?.name.span,
        _ => return children(expr).into_iter().find_map(position),
    };
    (span.start.line > 0).then_some(Position { line: span.start.line, column: span.start.column })
}
