//! Traversal of parsed expressions.

use sqlparser::ast::{AccessExpr, Subscript};

use crate::{model::ast::Expr, syntax};

/// The outermost calls in `expr` whose names match, from left to right. For example,
/// `calls(expr, is_aggregate)`.
#[must_use]
pub fn calls(expr: &Expr, matches: fn(&str) -> bool) -> Vec<Expr> {
    let (mut found, mut pending) = (Vec::new(), vec![expr]);
    while let Some(expr) = pending.pop() {
        match syntax::call(expr) {
            Some((name, _)) if matches(name) => found.push(expr.clone()),
            _ => pending.extend(children(expr).into_iter().rev()),
        }
    }
    found
}

/// Whether `matches` holds for `expr` or any expression inside it.
pub(super) fn any<'a>(expr: &'a Expr, matches: &mut impl FnMut(&'a Expr) -> bool) -> bool {
    matches(expr) || children(expr).into_iter().any(|child| any(child, matches))
}

/// The qualifier and the name, if `expr` is a name.
pub(super) fn name(expr: &Expr) -> Option<(Option<&str>, &str)> {
    match expr {
        Expr::Identifier(name) => Some((None, &name.value)),
        Expr::CompoundIdentifier(parts) => match &parts[..] {
            [qualifier, name] => Some((Some(&qualifier.value), &name.value)),
            _ => None,
        },
        _ => None,
    }
}

/// The parameters, if `expr` is a lambda.
pub(super) fn parameters(expr: &Expr) -> Vec<&str> {
    let Expr::Lambda(lambda) = expr else { return Vec::new() };
    lambda.params.iter().map(|parameter| parameter.name.value.as_str()).collect()
}

/// The operands of one of the nodes that the parser produces, from left to right.
pub(super) fn children(expr: &Expr) -> Vec<&Expr> {
    match expr {
        Expr::Nested(operand)
        | Expr::IsNull(operand)
        | Expr::IsNotNull(operand)
        | Expr::UnaryOp { expr: operand, .. }
        | Expr::Cast { expr: operand, .. } => vec![operand],
        Expr::BinaryOp { left, right, .. }
        | Expr::IsDistinctFrom(left, right)
        | Expr::IsNotDistinctFrom(left, right)
        | Expr::Like { expr: left, pattern: right, .. }
        | Expr::AtTimeZone { timestamp: left, time_zone: right } => vec![left, right],
        Expr::Between { expr, low, high, .. } => vec![expr, low, high],
        Expr::InList { expr, list, .. } => [&**expr].into_iter().chain(list).collect(),
        Expr::CompoundFieldAccess { root, access_chain } => match &access_chain[..] {
            [AccessExpr::Subscript(Subscript::Index { index })] => vec![root, index],
            _ => vec![root],
        },
        Expr::Case { operand, conditions, else_result, .. } => {
            let branches = conditions.iter().flat_map(|when| [&when.condition, &when.result]);
            operand.as_deref().into_iter().chain(branches).chain(else_result.as_deref()).collect()
        }
        Expr::Array(array) => array.elem.iter().collect(),
        Expr::Map(map) => map.entries.iter().flat_map(|each| [&*each.key, &*each.value]).collect(),
        Expr::Dictionary(fields) => fields.iter().map(|field| &*field.value).collect(),
        Expr::Lambda(lambda) => vec![&lambda.body],
        _ => syntax::call(expr).map(|(_, arguments)| arguments).unwrap_or_default(),
    }
}
