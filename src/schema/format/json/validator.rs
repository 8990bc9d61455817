//! Validates values with the `jsonschema` crate, within a work limit.
//!
//! The crate never sees the user's text, or any `$ref`. For each node of the [`Graph`], it compiles
//! a generated draft 2020-12 schema that has a [`meter`] and [links](super::link) to the others.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter,
    sync::Arc,
};

use serde_json::{Map, Value, json};

use super::{
    graph::{ANY, Conditional, Count, Graph, NEVER, Node, NodeId, Types},
    link::{Failure, LINK, Subschemas},
    meter::{self, ASSERT, Assertion, METER, Price},
    pattern::Cost,
    value::excerpt,
};
use crate::format::PayloadError;

pub(super) struct Validator {
    subschemas: Arc<Subschemas>,
    root: NodeId,
    /// The sum of [`Node::weight`] over the compiled nodes.
    pub(super) weight: usize,
}

impl Validator {
    pub(super) fn new(graph: &Graph, root: NodeId) -> Result<Self, PayloadError> {
        let mut generator =
            Generator { graph, linked: [root].into(), pending: vec![root], weight: 0 };
        let definitions = iter::from_fn(|| {
            let id = generator.pending.pop()?;
            Some((id, generator.definition(&graph[id], false)))
        });
        let options =
            meter::with_keywords(graph.patterns.options(), Arc::clone(&graph.patterns.probes));
        let subschemas = Subschemas::compile(options, graph.patterns.backtracking, definitions);
        let subschemas = subschemas.map_err(|error| {
            PayloadError::new(format!("cannot compile the schema: {}", excerpt(error)))
        })?;
        Ok(Self { subschemas, root, weight: generator.weight })
    }

    /// Deducts its work from `steps`, and fails if they reach zero. An error never holds the value.
    pub(super) fn validate(&self, value: &Value, steps: &mut u64) -> Result<(), PayloadError> {
        let limit = *steps;
        let result = meter::metered(steps, || self.subschemas.validate(self.root, value));
        if *steps == 0 {
            return Err(PayloadError::new(format!(
                "validating the value exceeds the limit on work ({limit} steps), backtracking or \
                 stack; simplify the schema's patterns and combinations, or the value"
            )));
        }
        result.map_err(|Failure { path, cause }| {
            PayloadError::new(format!("#{}: {cause}", excerpt(path)))
        })
    }
}

struct Generator<'a> {
    graph: &'a Graph,
    linked: BTreeSet<NodeId>,
    /// Linked nodes that have no definition yet.
    pending: Vec<NodeId>,
    weight: usize,
}

/// The keywords of a generated subschema.
#[derive(Default)]
struct Keywords(Map<String, Value>);

impl Keywords {
    fn set(&mut self, keyword: &str, value: Option<impl Into<Value>>) {
        self.0.extend(value.map(|value| (keyword.to_owned(), value.into())));
    }

    fn set_count(&mut self, min: &str, max: &str, count: Count) {
        self.set(min, Some(count.min).filter(|min| *min > 0));
        self.set(max, Some(count.max).filter(|max| *max < u64::MAX));
    }
}

impl Generator<'_> {
    fn link(&mut self, id: NodeId) -> Value {
        if id == ANY || id == NEVER {
            return Value::Bool(id == ANY);
        }
        if self.linked.insert(id) {
            self.pending.push(id);
        }
        json!({ LINK: id })
    }

    /// The `unevaluated` keywords cannot see through a link, so the subschemas that they depend on
    /// are `inline`.
    fn subschema(&mut self, id: NodeId, inline: bool) -> Value {
        if inline && id != ANY { self.definition(&self.graph[id], true) } else { self.link(id) }
    }

    fn list(&mut self, ids: &[NodeId], inline: bool) -> Option<Value> {
        (!ids.is_empty()).then(|| ids.iter().map(|id| self.subschema(*id, inline)).collect())
    }

    fn map(&mut self, ids: &BTreeMap<String, NodeId>, inline: bool) -> Option<Value> {
        let entries = ids.iter().map(|(name, id)| (name.clone(), self.subschema(*id, inline)));
        (!ids.is_empty()).then(|| entries.collect())
    }

    fn definition(&mut self, node: &Node, inline: bool) -> Value {
        let inline = inline || node.has_unevaluated();
        self.weight += node.weight();
        if node.types == Types::NONE {
            return Value::Bool(false);
        }
        let mut keywords = Keywords::default();
        scalar_keywords(node, &mut keywords);
        keywords.set("pattern", node.pattern.as_ref().map(|pattern| self.source(pattern)));
        self.container_keywords(node, &mut keywords);
        keywords.set("dependentSchemas", self.map(&node.dependencies, inline));
        keywords.set("allOf", Some(self.conjuncts(node, inline)).filter(|all| !all.is_empty()));
        let mut definition = json!({ "if": { METER: self.price(node) } });
        definition["then"] = Value::Object(keywords.0);
        definition
    }

    fn container_keywords(&mut self, node: &Node, keywords: &mut Keywords) {
        let single = [
            ("items", node.items),
            ("contains", node.contains),
            ("unevaluatedItems", node.unevaluated_items),
            ("additionalProperties", node.additional_properties),
            ("propertyNames", node.property_names),
            ("unevaluatedProperties", node.unevaluated_properties),
        ];
        for (keyword, id) in single {
            keywords.set(keyword, id.map(|id| self.link(id)));
        }
        keywords.set("prefixItems", self.list(&node.prefix_items, false));
        keywords.set_count("minItems", "maxItems", node.item_count);
        if node.contains.is_some() {
            keywords.set("minContains", Some(0));
            keywords.set_count("minContains", "maxContains", node.contains_count);
        }
        keywords.set("properties", self.map(&node.properties, false));
        let patterns = node.pattern_properties.iter();
        let patterns = patterns.map(|(pattern, id)| (self.source(pattern), *id)).collect();
        keywords.set("patternProperties", self.map(&patterns, false));
        let required: Vec<_> = node.required.iter().map(String::as_str).collect();
        keywords.set("required", Some(required).filter(|names| !names.is_empty()));
        keywords.set_count("minProperties", "maxProperties", node.property_count);
    }

    fn conjuncts(&mut self, node: &Node, inline: bool) -> Vec<Value> {
        let fail = |message: &str| json!({ ASSERT: Assertion::Fail(message.to_owned()) });
        let mut all: Vec<_> = node.conjuncts().map(|id| self.subschema(id, inline)).collect();
        if let Some(values) = &node.values {
            let listed: Value = values.values().take(50).cloned().collect();
            let message = format!("the value is not one of {}", excerpt(listed));
            let identities = values.keys().cloned().collect();
            all.push(json!({ ASSERT: Assertion::Among { identities, message } }));
        }
        if node.unique_items {
            all.push(json!({ ASSERT: Assertion::Unique }));
        }
        // Inside `if`, a union does not collect the errors of all its branches, which is unbounded.
        if let Some(branches) = self.list(&node.any_of, inline) {
            let failure = fail("the value matches no schema in `anyOf`");
            all.push(json!({ "if": { "anyOf": branches }, "else": failure }));
        }
        if let Some(branches) = self.list(&node.one_of, inline) {
            let failure = fail("the value does not match exactly one schema in `oneOf`");
            all.push(json!({ "if": { "oneOf": branches }, "else": failure }));
        }
        if let Some(id) = node.not {
            let failure = fail("the value matches the schema in `not`");
            all.push(json!({ "if": { "not": self.link(id) }, "else": failure }));
        }
        if let Some(Conditional { test, then, otherwise }) = node.conditional {
            let [test, then, otherwise] =
                [test, then, otherwise].map(|id| self.subschema(id, inline));
            all.push(json!({ "if": test, "then": then, "else": otherwise }));
        }
        all
    }

    fn source(&self, pattern: &str) -> String {
        self.graph.patterns.get(pattern).source.clone()
    }

    fn price(&self, node: &Node) -> Price {
        let cost = |pattern: &String| &self.graph.patterns.get(pattern).cost;
        let reads_string = node.pattern.is_some() || node.length != Count::default();
        let for_all_members =
            node.additional_properties.or(node.property_names).or(node.unevaluated_properties);
        let visits_members = for_all_members.is_some()
            || !node.properties.is_empty()
            || !node.pattern_properties.is_empty();
        let names = node.pattern_properties.keys().map(cost).fold(Cost::default(), Cost::plus);
        let required: usize = node.required.iter().map(|name| 1 + name.len() / 64).sum();
        let entries = required + node.prefix_items.len() + node.in_place().count();
        Price {
            fixed: 2 + entries as u64 / 2,
            string: reads_string
                .then(|| node.pattern.as_ref().map(cost).cloned().unwrap_or_default()),
            names: visits_members.then_some(names),
            visits_items: node.items.or(node.contains).or(node.unevaluated_items).is_some(),
        }
    }
}

fn scalar_keywords(node: &Node, keywords: &mut Keywords) {
    keywords.set("type", (node.types != Types::ALL).then(|| node.types.names()));
    let bounds = [
        (&node.minimum, "minimum", "exclusiveMinimum"),
        (&node.maximum, "maximum", "exclusiveMaximum"),
    ];
    for (bound, inclusive, exclusive) in bounds {
        let Some(bound) = bound else { continue };
        keywords
            .set(if bound.exclusive { exclusive } else { inclusive }, Some(bound.limit.clone()));
    }
    keywords.set("multipleOf", node.multiple_of.clone());
    keywords.set_count("minLength", "maxLength", node.length);
}
