//! What is known about the writer's values at one place.

use std::collections::BTreeSet;

use serde_json::Number;

use super::{Checked, Checker};
use crate::format::json::{
    graph::{ANY, Count, Graph, Node, NodeId, Types},
    value,
};

/// The values that have one of `types` and match the keywords of all `parts`. The default is every
/// value. Ignoring a constraint of the writer is always safe, because it only adds values.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Writer {
    pub(super) types: Types,
    /// Includes the conjuncts of each part.
    pub(super) parts: BTreeSet<NodeId>,
    /// The unions of `parts` that may still be split into their branches.
    pub(super) unions: BTreeSet<Union>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Union {
    AnyOf(NodeId),
    OneOf(NodeId),
}

impl Union {
    pub(super) fn branches(self, graph: &Graph) -> &[NodeId] {
        match self {
            Self::AnyOf(id) => &graph[id].any_of,
            Self::OneOf(id) => &graph[id].one_of,
        }
    }
}

impl Writer {
    pub(super) fn nodes<'a>(&self, graph: &'a Graph) -> impl Iterator<Item = &'a Node> {
        self.parts.iter().map(move |id| &graph[*id])
    }

    pub(super) fn only(&self, types: Types) -> Self {
        Self { types: self.types & types, ..self.clone() }
    }

    pub(super) fn count(&self, graph: &Graph, of: fn(&Node) -> Count) -> Count {
        self.nodes(graph).map(of).fold(Count::default(), Count::intersect)
    }

    pub(super) fn is_unconstrained(&self, graph: &Graph) -> bool {
        self.nodes(graph).all(|node| *node == graph[ANY])
    }
}

impl Checker<'_> {
    /// The values of `writer` that also match the writer's subschemas `ids`.
    pub(super) fn narrow(
        &mut self,
        writer: &Writer,
        ids: impl IntoIterator<Item = NodeId>,
    ) -> Checked<Writer> {
        self.pay(1 + writer.parts.len())?;
        let mut narrowed = writer.clone();
        let mut pending: Vec<_> = ids.into_iter().collect();
        while let Some(id) = pending.pop() {
            self.pay(1)?;
            if id == ANY || !narrowed.parts.insert(id) {
                continue;
            }
            let node = &self.writer[id];
            narrowed.types = narrowed.types & node.types;
            if node.multiple_of.as_ref().is_some_and(|n| value::is_multiple(n, &Number::from(1))) {
                narrowed.types = narrowed.types - Types::FRACTION;
            }
            let unions = [Union::AnyOf(id), Union::OneOf(id)].into_iter();
            narrowed.unions.extend(unions.filter(|union| !union.branches(self.writer).is_empty()));
            pending.extend(node.conjuncts());
        }
        Ok(narrowed)
    }
}
