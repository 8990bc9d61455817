//! Bounds the subschemas that apply to one value, through `$ref`, `allOf` and the like.
//!
//! Recursion through a property or an item ends with the payload. Any other cycle never ends, and
//! the specification leaves it undefined, so it is rejected.

use std::collections::BTreeSet;

use super::graph::{ANY, Node, NodeId};

/// The length of a chain of subschemas that apply to the same value.
const CHAIN: usize = 256;
/// Bounds what the subschemas with an `unevaluated` keyword apply to the same value: the longest
/// chain, and the weight of them all. This is before [`resolve_unevaluated`].
const UNEVALUATED: Expansion = Expansion { height: CHAIN, weight: 100_000 };
/// The same for the keywords that remain afterwards, for which the validator compiles a copy.
const UNRESOLVED: Expansion = Expansion { height: 12, weight: 10_000 };

pub(super) struct Excess {
    pub(super) node: NodeId,
    pub(super) message: String,
}

/// A node with every in-place subschema expanded to a tree.
#[derive(Clone, Copy)]
struct Expansion {
    height: usize,
    weight: usize,
}

#[derive(Clone, Copy)]
enum Visit {
    Pending,
    InProgress,
    Done(Expansion),
}

/// Checks the limits, and may add nodes.
pub(super) fn check_and_resolve(nodes: &mut Vec<Node>) -> Result<(), Excess> {
    check(nodes, UNEVALUATED)?;
    resolve_unevaluated(nodes);
    check(nodes, UNRESOLVED)
}

fn check(nodes: &[Node], limit: Expansion) -> Result<(), Excess> {
    let Expansion { height, weight } = limit;
    let mut visits = vec![Visit::Pending; nodes.len()];
    let mut unevaluated = 0_usize;
    for (id, node) in nodes.iter().enumerate() {
        let expansion = expand(nodes, &mut visits, id, 0)?;
        if !node.has_unevaluated() {
            continue;
        }
        unevaluated = unevaluated.saturating_add(expansion.weight);
        if unevaluated > weight || expansion.height > height {
            let message = format!(
                "`unevaluatedProperties` and `unevaluatedItems` depend on more than {weight} \
                 entries or {height} levels; use `additionalProperties` or `items`"
            );
            return Err(Excess { node: id, message });
        }
    }
    Ok(())
}

fn expand(
    nodes: &[Node],
    visits: &mut [Visit],
    id: NodeId,
    depth: usize,
) -> Result<Expansion, Excess> {
    let excess = |message| Err(Excess { node: id, message });
    match visits[id] {
        Visit::Done(expansion) if depth + expansion.height <= CHAIN => return Ok(expansion),
        Visit::Pending if depth < CHAIN => {}
        Visit::InProgress => {
            let advice = "a recursive `$ref` must be inside a property or an item";
            return excess(format!("the subschema refers to itself for the same value; {advice}"));
        }
        _ => {
            let advice = "refer to the last one directly";
            return excess(format!("more than {CHAIN} subschemas form a chain; {advice}"));
        }
    }
    visits[id] = Visit::InProgress;
    let mut total = Expansion { height: 1, weight: nodes[id].weight() };
    for child in nodes[id].in_place() {
        let Expansion { height, weight } = expand(nodes, visits, child, depth + 1)?;
        total.height = total.height.max(height + 1);
        total.weight = total.weight.saturating_add(weight);
    }
    visits[id] = Visit::Done(total);
    Ok(total)
}

/// Rewrites `unevaluatedProperties` and `unevaluatedItems` with ordinary keywords if the evaluated
/// properties or items do not depend on the value. The compatibility rules then apply to them.
fn resolve_unevaluated(nodes: &mut Vec<Node>) {
    for id in 0..nodes.len() {
        let (properties, items) = (nodes[id].unevaluated_properties, nodes[id].unevaluated_items);
        if properties.or(items).is_none() {
            continue;
        }
        let Some(parts) = unconditional_parts(nodes, id) else { continue };
        let mut rest = Node { additional_properties: properties, items, ..Node::default() };
        for part in parts {
            let node = &nodes[part];
            let nested = |keyword: Option<NodeId>| keyword.filter(|_| part != id);
            rest.properties.extend(node.properties.keys().map(|name| (name.clone(), ANY)));
            let patterns = node.pattern_properties.keys();
            rest.pattern_properties.extend(patterns.map(|pattern| (pattern.clone(), ANY)));
            rest.prefix_items.resize(rest.prefix_items.len().max(node.prefix_items.len()), ANY);
            if node.additional_properties.or(nested(node.unevaluated_properties)).is_some() {
                rest.additional_properties = None;
            }
            if node.items.or(nested(node.unevaluated_items)).is_some() {
                rest.items = None;
            }
        }
        let added = nodes.len();
        nodes.push(rest);
        let node = &mut nodes[id];
        (node.unevaluated_properties, node.unevaluated_items) = (None, None);
        node.references.push(added);
    }
}

/// A node and its conjuncts, unless one of them evaluates different parts of different values.
fn unconditional_parts(nodes: &[Node], id: NodeId) -> Option<BTreeSet<NodeId>> {
    let (mut parts, mut pending) = (BTreeSet::new(), vec![id]);
    while let Some(part) = pending.pop() {
        if nodes[part].alternatives().next().or(nodes[part].contains).is_some() {
            return None;
        }
        if parts.insert(part) {
            pending.extend(nodes[part].conjuncts());
        }
    }
    Some(parts)
}
