//! Traversal of parsed expressions.

use crate::{
    model::ast::Expr,
    syntax::{self, children},
};

/// The outermost calls in `expr` whose names match, from left to right. For example,
/// `calls(expr, is_aggregate)`.
#[must_use]
pub(crate) fn calls(expr: &Expr, matches: fn(&str) -> bool) -> Vec<Expr> {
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
