//! Prints names and expressions in the dialect, for messages and `EXPLAIN`.

use sqlparser::ast::{BinaryOperator, Expr, UnaryOperator, Value};

use super::{
    expressions::{INTERVAL_FUNCTIONS, Level},
    parser::is_reserved,
    tree::{call, children, field},
};

/// An identifier as SQL, in backquotes only if it needs them.
pub(crate) fn quote(name: &str) -> String {
    let is_plain = name.starts_with(|ch: char| ch.is_ascii_uppercase() || ch == '_')
        && name.chars().all(|ch| ch.is_ascii_uppercase() || ch.is_ascii_digit() || ch == '_')
        && !is_reserved(name);
    if is_plain { name.to_owned() } else { format!("`{}`", name.replace('`', "``")) }
}

/// An expression as SQL, with only the parentheses that it needs.
pub(crate) fn text(expr: &Expr) -> String {
    if let Some((base, name)) = field(expr) {
        return format!("{}->{}", operand(base, Level::Primary), quote(name));
    }
    if let Some((name, arguments)) = call(expr) {
        return function(name, &arguments);
    }
    match expr {
        Expr::Identifier(name) => quote(&name.value),
        Expr::CompoundIdentifier(names) => {
            names.iter().map(|name| quote(&name.value)).collect::<Vec<_>>().join(".")
        }
        Expr::Value(literal) => match &literal.value {
            Value::SingleQuotedString(text) => format!("'{}'", text.replace('\'', "''")),
            Value::Number(digits, _) => digits.clone(),
            other => other.to_string().to_uppercase(),
        },
        Expr::UnaryOp { op: UnaryOperator::Not, expr } => {
            format!("NOT {}", operand(expr, Level::Not))
        }
        Expr::UnaryOp { op, expr } => format!("{op}{}", operand(expr, Level::Primary)),
        Expr::BinaryOp { left, op, right } => {
            let level = Level::of(op);
            let is_associative = matches!(op, BinaryOperator::And | BinaryOperator::Or);
            let right = operand(right, if is_associative { level } else { level.tighter() });
            format!("{} {op} {right}", operand(left, level))
        }
        Expr::Cast { expr, data_type, .. } => format!("CAST({} AS {data_type})", text(expr)),
        Expr::CompoundFieldAccess { root, .. } => {
            let indexes = children(expr).into_iter().skip(1);
            format!("{}[{}]", operand(root, Level::Primary), list(indexes.map(text)))
        }
        Expr::Lambda(lambda) => {
            let names = lambda.params.iter().map(|parameter| quote(&parameter.name.value));
            format!("({}) => {}", list(names), text(&lambda.body))
        }
        _ => predicate(expr).unwrap_or_else(|| constructor(expr)),
    }
}

fn function(name: &str, arguments: &[&Expr]) -> String {
    let mut arguments: Vec<String> = arguments.iter().copied().map(text).collect();
    match arguments.first_mut() {
        None if name == "COUNT" => arguments.push("*".to_owned()),
        Some(unit) if INTERVAL_FUNCTIONS.contains(&name) => unit.retain(|ch| ch != '\''),
        _ => {}
    }
    format!("{}({})", quote(name), arguments.join(", "))
}

fn predicate(expr: &Expr) -> Option<String> {
    let value = |expr: &Expr| operand(expr, Level::Concatenation);
    let not = |negated: &bool| if *negated { "NOT " } else { "" };
    let (left, rest) = match expr {
        Expr::IsNull(left) => (left, "IS NULL".to_owned()),
        Expr::IsNotNull(left) => (left, "IS NOT NULL".to_owned()),
        Expr::IsDistinctFrom(left, right) => (left, format!("IS DISTINCT FROM {}", value(right))),
        Expr::IsNotDistinctFrom(left, right) => {
            (left, format!("IS NOT DISTINCT FROM {}", value(right)))
        }
        Expr::Between { expr, negated, low, high } => {
            (expr, format!("{}BETWEEN {} AND {}", not(negated), value(low), value(high)))
        }
        Expr::InList { expr, list: items, negated } => {
            (expr, format!("{}IN ({})", not(negated), list(items.iter().map(text))))
        }
        Expr::Like { negated, expr, pattern, escape_char, .. } => {
            let escape = escape_char.as_ref().map(|escape| format!(" ESCAPE {}", text(escape)));
            (expr, format!("{}LIKE {}{}", not(negated), value(pattern), escape.unwrap_or_default()))
        }
        _ => return None,
    };
    Some(format!("{} {rest}", value(left)))
}

fn constructor(expr: &Expr) -> String {
    match expr {
        Expr::Array(array) => format!("ARRAY[{}]", list(array.elem.iter().map(text))),
        Expr::Map(map) => {
            let entries = map.entries.iter();
            let entries =
                entries.map(|entry| format!("{} := {}", text(&entry.key), text(&entry.value)));
            format!("MAP({})", list(entries))
        }
        Expr::Dictionary(fields) => {
            let fields = fields.iter();
            let fields = fields
                .map(|field| format!("{} := {}", quote(&field.key.value), text(&field.value)));
            format!("STRUCT({})", list(fields))
        }
        Expr::Case { operand, conditions, else_result, .. } => {
            let mut parts = vec!["CASE".to_owned()];
            parts.extend(operand.as_deref().map(text));
            for when in conditions {
                parts.push(format!("WHEN {} THEN {}", text(&when.condition), text(&when.result)));
            }
            parts.extend(else_result.as_ref().map(|result| format!("ELSE {}", text(result))));
            parts.join(" ") + " END"
        }
        other => other.to_string(),
    }
}

fn list(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(", ")
}

/// `expr` in a place that requires at least `level`.
fn operand(expr: &Expr, level: Level) -> String {
    let own = match expr {
        Expr::BinaryOp { op, .. } => Level::of(op),
        Expr::UnaryOp { op: UnaryOperator::Not, .. } => Level::Not,
        Expr::UnaryOp { .. } => Level::Sign,
        Expr::Value(literal) if matches!(literal.value, Value::Number(..)) => Level::Sign,
        Expr::IsNull(_)
        | Expr::IsNotNull(_)
        | Expr::IsDistinctFrom(..)
        | Expr::IsNotDistinctFrom(..)
        | Expr::Between { .. }
        | Expr::InList { .. }
        | Expr::Like { .. } => Level::Comparison,
        _ => Level::Primary,
    };
    if own < level { format!("({})", text(expr)) } else { text(expr) }
}
