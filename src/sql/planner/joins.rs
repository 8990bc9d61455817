//! Builds the operators of joins, and the shuffles that bring equal keys to the same task.

use std::collections::BTreeSet;

use super::{
    flow::{Builder, Content, Flow},
    join_analysis::{Side, Step, Strategy},
    names::{Names, Reference, references},
};
use crate::{
    expression::{self, Expression},
    model::{
        FormatKind, Result, SourceKind,
        ast::Within,
        plan::{Join, JoinKind, Node, Partitioning},
    },
    syntax,
};

/// Reads and joins all sources. The result has at least the `needed` columns.
pub(super) fn build(
    steps: &[Step],
    names: &Names,
    needed: &BTreeSet<Reference>,
    builder: &mut Builder,
) -> Result<Flow> {
    let first = &names.sources[0];
    let mut flow = Flow::read(first, first.source.kind, builder);
    for (index, (step, joined)) in steps.iter().zip(&names.sources[1..]).enumerate() {
        let later = steps[index + 1..].iter().map(|step| &step.left.expr);
        let mut needed = needed.clone();
        needed.extend(references(later, &[]));
        let right = Flow::read(joined, joined.source.kind, builder);
        flow = match step.strategy {
            Strategy::ForeignKey => foreign_key_join(flow, right, step, needed, builder)?,
            _ => key_join(flow, right, step, needed, builder)?,
        };
    }
    Ok(flow)
}

fn key_join(
    left: Flow,
    right: Flow,
    step: &Step,
    mut needed: BTreeSet<Reference>,
    builder: &mut Builder,
) -> Result<Flow> {
    // A new synthetic key replaces that of an earlier join.
    let synthetic_key = step.synthetic_key.clone().map(|name| (None, name));
    let synthetic_key = synthetic_key.filter(|reference| needed.remove(reference));

    let keyed = |flow: Flow, side: &Side| {
        if side.is_key { Ok(flow) } else { flow.rekey(std::slice::from_ref(&side.expr), false) }
    };
    let (left, right) = (keyed(left, &step.left)?, keyed(right, &step.right)?);
    // Shuffling a table would delay it behind the stream that looks it up.
    let (preferred, other) =
        if step.strategy == Strategy::StreamTable { (&right, &left) } else { (&left, &right) };
    let placement = preferred.placement.clone().or_else(|| other.placement.clone());
    let placement = placement.unwrap_or(Partitioning::Internal);

    let mut prepare = |mut flow: Flow, side: &Side, is_stored: bool| -> Result<Flow> {
        let is_placed = flow.placement.as_ref().is_some_and(|own| are_alike(own, &placement));
        if synthetic_key.is_some() {
            // After an outer join has added nulls, the expression may no longer yield the key.
            let key = flow.scope().compile(&side.expr)?;
            flow = flow.narrow(&needed, Some((Content::JoinKey, key)))?;
        } else if is_stored || !is_placed {
            flow = flow.narrow(&needed, None)?;
        }
        let partitions = flow.partitions;
        Ok(if is_placed { flow } else { flow.shuffle(placement.clone(), partitions, builder) })
    };
    let stores_left = step.strategy != Strategy::StreamTable;
    let left = prepare(left, &step.left, stores_left)?;
    let right = prepare(right, &step.right, true)?;

    let line = describe(step);
    let stored_left = if stores_left { left.layout() + " and " } else { String::new() };
    let state = builder.state(format!("the {line}, with {stored_left}{}", right.layout()));
    let (left_width, right_width) = (left.slots.len(), right.slots.len());
    let mut flow = left.merge(right, capitalized(&line), |left, right| {
        let join = Join { kind: step.kind, left, right, left_width, right_width, state };
        match step.strategy {
            Strategy::Streams(Within { before_ms, after_ms, grace_ms }) => {
                Node::StreamJoin { join, before_ms, after_ms, grace_ms }
            }
            Strategy::StreamTable => Node::StreamTableJoin(join),
            Strategy::Tables | Strategy::ForeignKey => Node::TableJoin(join),
        }
    });
    flow.has_old = flow.kind == SourceKind::Table;
    let Some(reference) = synthetic_key else { return Ok(flow) };
    let scope = flow.scope();
    let sides = vec![scope.column(left_width - 1), scope.column(left_width + right_width - 1)];
    flow.narrow(&needed, Some((Content::Column(reference), Expression::coalesce(sides)?)))
}

/// The left table sends subscriptions to the right table's tasks, which send responses back.
fn foreign_key_join(
    left: Flow,
    right: Flow,
    step: &Step,
    mut needed: BTreeSet<Reference>,
    builder: &mut Builder,
) -> Result<Flow> {
    let mut right = right.narrow(&needed, None)?;
    let right_partitions = right.partitions;
    if right.placement.is_none() {
        right = right.shuffle(Partitioning::Internal, right_partitions, builder);
    }
    let placement = right.placement.clone().unwrap_or(Partitioning::Internal);

    needed.extend(references([&step.left.expr], &[]));
    let left = left.narrow(&needed, None)?.with_old(builder);
    let left_partitions = left.partitions;
    let foreign_key = expression::projection(vec![left.scope().compile(&step.left.expr)?])?;
    let line = format!("Subscribe to {}", syntax::text(&step.left.expr));
    let state = builder.state("the subscriptions of a foreign-key join".to_owned());
    let left = left
        .then(line, |input| Node::ForeignKeySubscribe { input, foreign_key, state })
        .shuffle(placement, right_partitions, builder);

    let line = describe(step);
    let state = builder.state(format!("the {line}, with {} and {}", left.layout(), right.layout()));
    let (left_width, right_width) = (left.slots.len(), right.slots.len());
    let responses = left.merge(right, capitalized(&line), |left, right| {
        Node::ForeignKeyJoin(Join { kind: step.kind, left, right, left_width, right_width, state })
    });

    let state = builder.state("the results of a foreign-key join".to_owned());
    Ok(responses
        .shuffle(Partitioning::Internal, left_partitions, builder)
        .then("Drop stale responses".to_owned(), |input| Node::ForeignKeyResolve { input, state }))
}

/// Whether both partitionings send equal keys of one type to the same partition.
fn are_alike(a: &Partitioning, b: &Partitioning) -> bool {
    match (a, b) {
        (Partitioning::Internal, Partitioning::Internal) => true,
        // A wrapped key contains the column's name.
        (Partitioning::Like(a), Partitioning::Like(b)) => {
            let has_names = a.key_format.kind() == FormatKind::Json;
            let has_quotes = a.key_format.kind() == FormatKind::Delimited;
            a.key_format == b.key_format
                && (!has_quotes || a.matches_ksqldb() == b.matches_ksqldb())
                && (!has_names || a.key_format.is_unwrapped || a.keys == b.keys)
        }
        _ => false,
    }
}

fn describe(step: &Step) -> String {
    let kind = match step.kind {
        JoinKind::Inner => "inner",
        JoinKind::Left => "left",
        JoinKind::Right => "right",
        JoinKind::Full => "full",
    };
    let strategy = match step.strategy {
        Strategy::Streams(_) => "stream-stream",
        Strategy::StreamTable => "stream-table",
        Strategy::Tables => "table-table",
        Strategy::ForeignKey => "foreign-key",
    };
    let (left, right) = (syntax::text(&step.left.expr), syntax::text(&step.right.expr));
    let mut text = format!("{kind} {strategy} join on {left} = {right}");
    if let Strategy::Streams(Within { before_ms, after_ms, grace_ms }) = step.strategy {
        text.push_str(&format!(" from {before_ms} ms before to {after_ms} ms after"));
        text.extend(grace_ms.map(|ms| format!(", grace {ms} ms")));
    }
    text
}

fn capitalized(line: &str) -> String {
    let (first, rest) = line.split_at(1);
    first.to_uppercase() + rest
}
