//! Plans `GROUP BY`, `WINDOW` and aggregate functions.

use super::{
    flow::{Builder, Content, Flow, Key, window_text},
    list,
    names::{WINDOW_BOUNDS, column, references},
};
use crate::{
    aggregates,
    expression::Scope,
    model::{
        Column, Error, Result, SourceKind, SqlType, WindowKind, Windowing,
        ast::{Emit, Expr, Query},
        limits::WINDOWS_PER_RECORD,
        plan::{Aggregation, Node, Partitioning},
    },
    syntax,
};

pub(super) struct Grouping<'a> {
    pub query: &'a Query,
    /// The resolved expressions of `GROUP BY`.
    pub by: &'a [Expr],
    pub calls: &'a [&'a Expr],
    /// The alias of the only source, whose `ROWTIME` then stands for that of the result.
    pub alias: Option<&'a str>,
}

/// Aggregates `flow`, which has `keys`. Returns the result with the scope of its rows and its keys.
pub(super) fn build(
    mut flow: Flow,
    keys: &[Key],
    grouping: &Grouping<'_>,
    builder: &mut Builder,
) -> Result<(Flow, Scope, Vec<Key>)> {
    let &Grouping { query, by, calls, alias } = grouping;
    let window = query.window.map(|window| validated(window, query.emit)).transpose()?;
    let input_scope = flow.scope();
    let group_keys = Key::of_clause(by, &input_scope, "GROUP BY")?;
    let is_grouped = keys.len() == by.len()
        && keys.iter().zip(by).all(|(key, expr)| key.equals.contains(expr))
        && !by.is_empty();
    if !is_grouped || flow.placement.is_none() {
        let computed = flow.slots.iter().filter_map(|slot| match &slot.content {
            Content::Computed(call) => Some(&**call),
            _ => None,
        });
        let needed = references(calls.iter().copied(), &Vec::from_iter(computed));
        let partitions = if by.is_empty() { 1 } else { flow.partitions };
        flow = flow.rekey(by, true)?.narrow(&needed, None)?;
        flow = flow.shuffle(Partitioning::Internal, partitions, builder);
    }

    let input_kind = flow.kind;
    let (aggregates, types) = aggregates::compile(&flow.scope(), calls, input_kind)?;
    let mut line = list(calls.iter().copied().map(syntax::text));
    line.extend(window.map(|window| format!(" in {}", window_text(&window))));
    let emits_final = query.emit == Some(Emit::Final);
    if emits_final {
        line.push_str(", final results only");
    }
    let state = builder.state(format!(
        "the aggregates {line}, of types ({}), by ({})",
        list(&types),
        list(by.iter().map(syntax::text))
    ));
    let emits_old = query.having.is_some();
    flow = flow.then(format!("Aggregate {line}"), |input| {
        let aggregation =
            Aggregation { input, input_kind, aggregates, window, emits_final, emits_old, state };
        Node::Aggregate(aggregation)
    });
    flow.kind = SourceKind::Table;
    flow.window = window;
    flow.has_old = emits_old;

    let mut scope = Scope::grouped(&input_scope);
    for (expr, key) in by.iter().zip(&group_keys) {
        let position = scope.push_unnamed(key.sql_type.clone());
        scope.bind(expr, position);
    }
    for (call, sql_type) in calls.iter().zip(types) {
        let position = scope.push_unnamed(sql_type);
        scope.bind(call, position);
    }
    let position = scope.push_unnamed(SqlType::Bigint);
    let rowtime = alias.map(|alias| column(Some(alias), "ROWTIME", None));
    if let Some(rowtime) = rowtime.filter(|rowtime| !by.contains(rowtime)) {
        scope.bind(&rowtime, position);
    }
    if window.is_some() {
        for name in WINDOW_BOUNDS {
            scope.push(None, Column::new(name, SqlType::Bigint));
        }
    }
    Ok((flow, scope, group_keys))
}

fn validated(mut window: Windowing, emit: Option<Emit>) -> Result<Windowing> {
    // With the usual default, a final result would wait for a day.
    if emit == Some(Emit::Final) {
        window.grace_ms.get_or_insert(0);
    }
    let (length_ms, length) = match window.kind {
        WindowKind::Tumbling { size_ms } | WindowKind::Hopping { size_ms, .. } => (size_ms, "SIZE"),
        WindowKind::Session { gap_ms } => (gap_ms, "gap"),
    };
    let open_ms = length_ms.saturating_add(window.grace_ms.unwrap_or(0));
    let message = match window.kind {
        _ if length_ms <= 0 => format!("the window's {length} must be greater than zero"),
        WindowKind::Hopping { size_ms, advance_ms } if !(1..=size_ms).contains(&advance_ms) => {
            "ADVANCE BY must be greater than zero and at most the window's SIZE".to_owned()
        }
        WindowKind::Hopping { size_ms, advance_ms }
            if (size_ms - 1) / advance_ms >= WINDOWS_PER_RECORD =>
        {
            format!(
                "a record would fall into more than {WINDOWS_PER_RECORD} hopping windows; increase \
                 ADVANCE BY"
            )
        }
        _ if window.retention_ms.is_some_and(|retention_ms| retention_ms < open_ms) => format!(
            "RETENTION must be at least the window's {length} plus its GRACE PERIOD, which is \
             {open_ms} ms"
        ),
        _ => return Ok(window),
    };
    Err(Error::statement(message))
}
