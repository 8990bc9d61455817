//! Traversal of parsed expressions.

use crate::{model::ast::Expr, syntax::children};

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
