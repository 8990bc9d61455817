//! Validates a query's joins, and decides the operator and the resulting key of each.

use sqlparser::ast::BinaryOperator;

use super::{
    error_at,
    flow::{Content, Key, Slot, key_type, scope_of, source_slots},
    names::{Names, as_column, column, references},
};
use crate::{
    model::{
        Error, Result, Source, SourceKind, WindowKind,
        ast::{Expr, JoinClause, Query, Within},
        plan::JoinKind,
    },
    syntax::{self, quote},
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Strategy {
    Streams(Within),
    StreamTable,
    Tables,
    ForeignKey,
}

/// One side of the equality in `ON`.
pub(super) struct Side {
    pub expr: Expr,
    /// Whether the side's events already have this key.
    pub is_key: bool,
}

/// The join of everything before a source to that source.
pub(super) struct Step {
    pub kind: JoinKind,
    pub strategy: Strategy,
    pub left: Side,
    pub right: Side,
    /// The name of the key column that this join creates, if no source has it.
    pub synthetic_key: Option<String>,
}

/// Returns the joins and the key of their result, and declares a synthetic key in `names`.
pub(super) fn analyze(query: &Query, names: &mut Names) -> Result<(Vec<Step>, Vec<Key>)> {
    let mut keys = Key::of_source(&names.sources[0]);
    let mut slots = source_slots(&names.sources[0]);
    let mut steps = Vec::new();
    for (index, join) in (1..).zip(&query.joins) {
        let (left, right) = equality(join, index, names)?;
        slots.extend(source_slots(&names.sources[index]));
        let is_key = |keys: &[Key], expr| matches!(keys, [key] if key.equals.contains(expr));
        let right_is_key = is_key(&Key::of_source(&names.sources[index]), &right);
        let left = Side { is_key: is_key(&keys, &left), expr: left };
        let right = Side { is_key: right_is_key, expr: right };
        let sources = (&*names.sources[0].source, &*names.sources[index].source);
        let at = |error: Error| error.at(join.relation.source.position);
        let strategy = strategy(join, sources, &left, &right).map_err(at)?;
        check_layout(strategy, sources, left.is_key && right.is_key).map_err(at)?;

        let mut visible = slots.clone();
        if let (Some(name), [key]) = (&names.synthetic_key, keys.as_slice()) {
            let content = Content::Column((None, name.clone()));
            visible.push(Slot { content, sql_type: key.sql_type.clone() });
        }
        let scope = scope_of(&visible);
        let (sql_type, right_type) =
            (key_type(&left.expr, &scope)?, key_type(&right.expr, &scope)?);
        if sql_type != right_type {
            return Err(error_at(
                &join.on,
                format!(
                    "the join compares {} of type {sql_type} with {} of type {right_type}; CAST one \
                     side so that the types are equal",
                    syntax::text(&left.expr),
                    syntax::text(&right.expr)
                ),
            ));
        }

        let mut step = Step { kind: join.kind, strategy, left, right, synthetic_key: None };
        if strategy != Strategy::ForeignKey {
            let (selectors, equals) = key_expressions(&step, keys.pop());
            let mut key = Key { selectors, equals, sql_type };
            if key.selectors.is_empty() {
                let name = synthetic_name(names);
                key.selectors.push(column(None, &name, None));
                key.equals.push(column(None, &name, None));
                step.synthetic_key = Some(name);
            }
            names.synthetic_key = key.selectors.iter().find_map(|expr| match as_column(expr) {
                Some((None, name)) => Some(name.to_owned()),
                _ => None,
            });
            keys = vec![key];
        }
        steps.push(step);
    }
    Ok((steps, keys))
}

/// The two sides of `ON`, of which the second reads source `index`.
fn equality(join: &JoinClause, index: usize, names: &Names) -> Result<(Expr, Expr)> {
    let Expr::BinaryOp { left, op: BinaryOperator::Eq, right } =
        names.condition(&join.on, index + 1, "ON")?
    else {
        return Err(error_at(
            &join.on,
            "the ON of a continuous query must be one equality; move other conditions to WHERE, or \
             compare two STRUCT values to join on several columns",
        ));
    };
    let alias = &names.sources[index].alias;
    // Whether the expression reads earlier sources, and whether it reads the joined one.
    let reads = |expr: &Expr| {
        let mut columns = references([expr], &[]);
        columns.retain(|(source, name)| {
            source.is_some() || names.synthetic_key.as_ref() == Some(name)
        });
        let joined = columns.iter().filter(|(source, _)| source.as_ref() == Some(alias)).count();
        (joined < columns.len(), joined > 0)
    };
    match (reads(&left), reads(&right)) {
        ((true, false), (false, true)) => Ok((*left, *right)),
        ((false, true), (true, false)) => Ok((*right, *left)),
        _ => Err(error_at(
            &join.on,
            format!(
                "one side of the join's equality must read only {}, and the other side only the \
                 sources before it",
                quote(alias)
            ),
        )),
    }
}

/// The kind of the left side is that of the first source, because only tables can follow a table.
fn strategy(
    join: &JoinClause,
    (first, joined): (&Source, &Source),
    left: &Side,
    right: &Side,
) -> Result<Strategy> {
    let name = quote(&joined.name);
    let reject = |message: String| Err(Error::statement(message));
    let preserves_right = matches!(join.kind, JoinKind::Right | JoinKind::Full);
    match (first.kind, joined.kind, join.within) {
        (SourceKind::Stream, SourceKind::Stream, Some(within)) => Ok(Strategy::Streams(within)),
        (SourceKind::Stream, SourceKind::Stream, None) => reject(format!(
            "the join with stream {name} needs a window; add one before ON, such as WITHIN 1 HOUR"
        )),
        (SourceKind::Table, SourceKind::Stream, _) => reject(format!(
            "a table cannot be joined to stream {name}; put the stream before the table"
        )),
        (_, SourceKind::Table, Some(_)) => {
            reject(format!("the join with table {name} has no window; remove WITHIN"))
        }
        _ if joined.keys.len() > 1 => reject(format!(
            "joins on several key columns are not supported, and table {name} has {}; create a \
             table whose primary key is one STRUCT",
            joined.keys.len()
        )),
        _ if !right.is_key => Err(error_at(
            &right.expr,
            format!(
                "table {name} can be joined only on its primary key, not on {}; create a table \
                 with that key by GROUP BY",
                syntax::text(&right.expr)
            ),
        )),
        (SourceKind::Stream, ..) if preserves_right => reject(format!(
            "RIGHT and FULL joins of a stream with table {name} are not supported; use an INNER or \
             LEFT join"
        )),
        (SourceKind::Stream, ..) => Ok(Strategy::StreamTable),
        _ if left.is_key => Ok(Strategy::Tables),
        _ if preserves_right => reject(format!(
            "RIGHT and FULL foreign-key joins are not supported, and {} is not the primary key of \
             the left side; use an INNER or LEFT join",
            syntax::text(&left.expr)
        )),
        _ => Ok(Strategy::ForeignKey),
    }
}

/// Checks that the two sides' windows and partitions can meet.
fn check_layout(
    strategy: Strategy,
    (first, joined): (&Source, &Source),
    is_on_keys: bool,
) -> Result<()> {
    let (left, right) = (quote(&first.name), quote(&joined.name));
    let size = |kind| match kind {
        WindowKind::Tumbling { size_ms } | WindowKind::Hopping { size_ms, .. } => Some(size_ms),
        WindowKind::Session { .. } => None,
    };
    let message = match (first.window, joined.window) {
        (Some(_), None) | (None, Some(_)) => format!(
            "only one of {left} and {right} is windowed; join two windowed sources, or two others"
        ),
        (Some(a), Some(b)) if size(a.kind) != size(b.kind) => format!(
            "the windows of {left} and {right} can never be equal; join two session windows, or two \
             time windows of the same size"
        ),
        (Some(_), Some(_)) if !is_on_keys => {
            format!("the windowed sources {left} and {right} can be joined only on their keys")
        }
        // After a foreign-key join, the result has the partitions of the left side again.
        _ if strategy != Strategy::ForeignKey && first.partitions != joined.partitions => format!(
            "cannot join {left} to {right}, because their numbers of partitions differ: {} and {}; \
             copy one with CREATE ... WITH (PARTITIONS = n) AS SELECT",
            first.partitions, joined.partitions
        ),
        _ => return Ok(()),
    };
    Err(Error::statement(message))
}

/// The selectors of a join's key, and the expressions that equal it. `before` is the left side's key.
fn key_expressions(step: &Step, before: Option<Key>) -> (Vec<Expr>, Vec<Expr>) {
    let if_column = |expr: &Expr| as_column(expr).map(|_| expr.clone());
    let (mut selectors, mut equals) = match before {
        Some(key) if step.left.is_key => (key.selectors, key.equals),
        _ => (Vec::from_iter(if_column(&step.left.expr)), vec![step.left.expr.clone()]),
    };
    selectors.extend(if_column(&step.right.expr));
    match step.kind {
        JoinKind::Inner => equals.push(step.right.expr.clone()),
        JoinKind::Left => {}
        JoinKind::Right => equals = vec![step.right.expr.clone()],
        JoinKind::Full => return (Vec::new(), Vec::new()),
    }
    (selectors, equals)
}

/// `ROWKEY`, or `ROWKEY_n` with the lowest number that no source uses.
fn synthetic_name(names: &Names) -> String {
    let mut name = "ROWKEY".to_owned();
    let mut number = 0;
    while names.count(&name) > 0 {
        number += 1;
        name = format!("ROWKEY_{number}");
    }
    name
}
