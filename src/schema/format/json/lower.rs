//! Translates the documents of a schema, in any drafts, to a [`Graph`].
//!
//! A queue replaces recursion, so the length of a chain of references does not use stack. A
//! subschema becomes one node for each dynamic scope that reaches it, which resolves `$dynamicRef`
//! and `$recursiveRef` statically.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet, VecDeque},
    ptr,
};

use jsonschema::Draft;
use serde_json::Value;

use super::{
    graph::{ANY, Bound, Conditional, Count, Graph, NEVER, Node, NodeId, Types},
    index::{Document, Fault, Index, RECURSIVE_ANCHOR, SUBSCHEMAS, split_fragment},
    keywords,
    pattern::Patterns,
    recursion, value,
};

/// The sum of [`Node::weight`], and of the bytes of references in units of 32.
const WEIGHT: usize = 1_000_000;
/// The dynamic anchors in one scope.
const DYNAMIC_ANCHORS: usize = 16;

pub(super) fn lower<'a>(documents: &'a [Document<'a>]) -> Result<Graph, Fault<'a>> {
    let whole = &documents[0].root;
    let mut lowering = Lowering {
        index: Index::new(documents)?,
        nodes: vec![Node::default(), Node { types: Types::NONE, ..Node::default() }],
        sources: vec![whole; 2],
        ids: BTreeMap::new(),
        queue: VecDeque::new(),
        patterns: BTreeMap::new(),
        weight: 0,
    };
    let root = lowering.link(whole, &Scope::new())?;
    while let Some((id, source)) = lowering.queue.pop_front() {
        let node = lowering.node(&source)?;
        lowering.add_weight(node.weight(), source.schema)?;
        lowering.nodes[id] = node;
    }
    let Lowering { mut nodes, sources, patterns, .. } = lowering;
    recursion::check_and_resolve(&mut nodes)
        .map_err(|error| Fault::at(sources.get(error.node).unwrap_or(&whole), error.message))?;
    Ok(Graph { nodes, root, patterns: Patterns::compile(&patterns)? })
}

/// The outermost subschema for each dynamic anchor.
type Scope<'a> = BTreeMap<&'a str, &'a Value>;

/// A subschema in a dynamic scope.
struct Source<'a> {
    schema: &'a Value,
    draft: Draft,
    scope: Scope<'a>,
}

impl<'a> Source<'a> {
    fn get(&self, keyword: &str) -> Option<&'a Value> {
        self.schema.get(keyword).filter(|_| keywords::applies(self.draft, keyword))
    }

    fn members(&self, keyword: &str) -> impl Iterator<Item = (&'a String, &'a Value)> + use<'a> {
        self.get(keyword).and_then(Value::as_object).into_iter().flatten()
    }

    fn count(&self, min: &str, max: &str) -> Count {
        let get = |keyword| {
            let number = self.get(keyword)?.as_number()?;
            Some(number.as_u64().unwrap_or_else(|| value::float(number) as u64))
        };
        Count { min: get(min).unwrap_or(0), max: get(max).unwrap_or(u64::MAX) }
    }

    /// The stricter of two bounds. `inward` is how a stricter limit compares to a looser one.
    fn bound(&self, inclusive: &str, exclusive: &str, inward: Ordering) -> Option<Bound> {
        let number = |keyword| self.get(keyword)?.as_number().cloned();
        // Draft 4 has a flag where later drafts have a second limit.
        let flag = self.get(exclusive) == Some(&Value::Bool(true));
        let first = number(inclusive).map(|limit| Bound { limit, exclusive: flag });
        let second = number(exclusive).map(|limit| Bound { limit, exclusive: true });
        match (first, second) {
            (Some(a), Some(b)) if value::compare(&a.limit, &b.limit) == inward => Some(a),
            (first, second) => second.or(first),
        }
    }

    fn types(&self) -> Types {
        match self.get("type") {
            Some(Value::String(name)) => Types::named(name),
            Some(list) => strings(list).fold(Types::NONE, |all, name| all | Types::named(&name)),
            None => Types::ALL,
        }
    }

    fn values(&self) -> Option<BTreeMap<String, Value>> {
        let entry = |value: &Value| (value::identity(value), value.clone());
        let listed = self.get("enum").and_then(Value::as_array);
        let listed: Option<BTreeMap<_, _>> = listed.map(|list| list.iter().map(entry).collect());
        let Some(constant) = self.get("const").map(entry) else { return listed };
        let is_listed = listed.is_none_or(|listed| listed.contains_key(&constant.0));
        Some(is_listed.then_some(constant).into_iter().collect())
    }
}

fn strings(list: &Value) -> impl Iterator<Item = String> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned)
}

struct Lowering<'a> {
    index: Index<'a>,
    nodes: Vec<Node>,
    /// The subschema of each node, for errors.
    sources: Vec<&'a Value>,
    /// The nodes by the addresses of their subschema and of their scope's anchors.
    ids: BTreeMap<Vec<*const Value>, NodeId>,
    queue: VecDeque<(NodeId, Source<'a>)>,
    /// Each regular expression, with a place that uses it.
    patterns: BTreeMap<&'a str, &'a Value>,
    weight: usize,
}

impl<'a> Lowering<'a> {
    /// Returns the node of a subschema, and queues the subschema if it is new.
    fn link(&mut self, schema: &'a Value, outer: &Scope<'a>) -> Result<NodeId, Fault<'a>> {
        if let Value::Bool(accepts) = schema {
            return Ok(if *accepts { ANY } else { NEVER });
        }
        let resource = self.index.resource_of(schema);
        let (draft, mut scope) = (resource.draft, resource.dynamic_anchors.clone());
        scope.extend(outer);
        if scope.len() > DYNAMIC_ANCHORS || scope.keys().any(|name| name.len() > 256) {
            let message = format!("use at most {DYNAMIC_ANCHORS} dynamic anchors of 256 bytes");
            return Err(Fault::at(schema, message));
        }
        let key = scope.values().copied().chain([schema]).map(ptr::from_ref).collect();
        if let Some(id) = self.ids.get(&key) {
            return Ok(*id);
        }
        let id = self.add(Node::default(), schema)?;
        self.ids.insert(key, id);
        self.queue.push_back((id, Source { schema, draft, scope }));
        Ok(id)
    }

    fn add(&mut self, node: Node, source: &'a Value) -> Result<NodeId, Fault<'a>> {
        if self.nodes.len() >= SUBSCHEMAS + 2 {
            let message = format!("the schema expands to more than {SUBSCHEMAS} subschemas");
            return Err(Fault::at(source, message + "; simplify it"));
        }
        self.add_weight(node.weight(), source)?;
        self.nodes.push(node);
        self.sources.push(source);
        Ok(self.nodes.len() - 1)
    }

    fn add_weight(&mut self, weight: usize, source: &'a Value) -> Result<(), Fault<'a>> {
        self.weight += weight;
        if self.weight > WEIGHT {
            let message = format!("the schema expands to more than {WEIGHT} entries; simplify it");
            return Err(Fault::at(source, message));
        }
        Ok(())
    }

    fn node(&mut self, source: &Source<'a>) -> Result<Node, Fault<'a>> {
        let mut node = Node {
            references: self.references(source)?,
            has_default: source.get("default").is_some(),
            ..Node::default()
        };
        // Up to draft 7, `$ref` replaces the keywords beside it.
        if node.references.is_empty() || source.draft > Draft::Draft7 {
            self.scalar_keywords(source, &mut node);
            self.array_keywords(source, &mut node)?;
            self.object_keywords(source, &mut node)?;
            self.combining_keywords(source, &mut node)?;
        }
        Ok(node)
    }

    fn references(&mut self, source: &Source<'a>) -> Result<Vec<NodeId>, Fault<'a>> {
        let mut targets = Vec::new();
        for keyword in ["$ref", "$dynamicRef", "$recursiveRef"] {
            let Some(reference) = source.get(keyword) else { continue };
            let written = reference.as_str().unwrap_or_default();
            self.add_weight(written.len() / 32, reference)?;
            let mut target = self.index.resolve(source.schema, reference)?;
            let anchor = match keyword {
                "$dynamicRef" => Some(split_fragment(written).1),
                "$recursiveRef" => Some(RECURSIVE_ANCHOR),
                _ => None,
            };
            let declared = &self.index.resource_of(target).dynamic_anchors;
            if let Some(anchor) = anchor.filter(|anchor| declared.contains_key(anchor)) {
                target = source.scope.get(anchor).copied().unwrap_or(target);
            }
            targets.push(self.link(target, &source.scope)?);
        }
        Ok(targets)
    }

    fn scalar_keywords(&mut self, source: &Source<'a>, node: &mut Node) {
        node.types = source.types();
        node.values = source.values();
        node.minimum = source.bound("minimum", "exclusiveMinimum", Ordering::Greater);
        node.maximum = source.bound("maximum", "exclusiveMaximum", Ordering::Less);
        node.multiple_of = source.get("multipleOf").and_then(Value::as_number).cloned();
        node.length = source.count("minLength", "maxLength");
        if let Some(place @ Value::String(pattern)) = source.get("pattern") {
            self.patterns.insert(pattern, place);
            node.pattern = Some(pattern.clone());
        }
    }

    fn array_keywords(&mut self, source: &Source<'a>, node: &mut Node) -> Result<(), Fault<'a>> {
        let (prefix, rest) = match source.get("items") {
            Some(Value::Array(_)) => ("items", "additionalItems"),
            _ => ("prefixItems", "items"),
        };
        node.prefix_items = self.list(source, prefix)?;
        node.items = self.single(source, rest)?;
        node.item_count = source.count("minItems", "maxItems");
        node.unique_items = source.get("uniqueItems") == Some(&Value::Bool(true));
        node.unevaluated_items = self.single(source, "unevaluatedItems")?;
        node.contains = self.single(source, "contains")?;
        if node.contains.is_some() {
            node.contains_count = source.count("minContains", "maxContains");
            if source.get("minContains").is_none() {
                node.contains_count.min = 1;
            }
        }
        Ok(())
    }

    fn object_keywords(&mut self, source: &Source<'a>, node: &mut Node) -> Result<(), Fault<'a>> {
        for (name, schema) in source.members("properties") {
            node.properties.insert(name.clone(), self.link(schema, &source.scope)?);
        }
        for (pattern, schema) in source.members("patternProperties") {
            self.patterns.insert(pattern, schema);
            node.pattern_properties.insert(pattern.clone(), self.link(schema, &source.scope)?);
        }
        node.additional_properties = self.single(source, "additionalProperties")?;
        node.unevaluated_properties = self.single(source, "unevaluatedProperties")?;
        node.property_names = self.single(source, "propertyNames")?;
        node.required = source.get("required").map(strings).into_iter().flatten().collect();
        node.property_count = source.count("minProperties", "maxProperties");
        let spellings = ["dependencies", "dependentRequired", "dependentSchemas"];
        for (name, dependency) in spellings.into_iter().flat_map(|keyword| source.members(keyword))
        {
            let mut id = if dependency.is_array() {
                let required: BTreeSet<_> = strings(dependency).collect();
                self.add(Node { required, ..Node::default() }, dependency)?
            } else {
                self.link(dependency, &source.scope)?
            };
            if let Some(earlier) = node.dependencies.get(name) {
                id =
                    self.add(Node { all_of: vec![*earlier, id], ..Node::default() }, dependency)?;
            }
            node.dependencies.insert(name.clone(), id);
        }
        Ok(())
    }

    fn combining_keywords(
        &mut self,
        source: &Source<'a>,
        node: &mut Node,
    ) -> Result<(), Fault<'a>> {
        node.all_of = self.list(source, "allOf")?;
        node.any_of = self.list(source, "anyOf")?;
        node.one_of = self.list(source, "oneOf")?;
        node.not = self.single(source, "not")?;
        if let Some(test) = self.single(source, "if")? {
            let then = self.single(source, "then")?.unwrap_or(ANY);
            let otherwise = self.single(source, "else")?.unwrap_or(ANY);
            node.conditional = Some(Conditional { test, then, otherwise });
        }
        Ok(())
    }

    fn single(&mut self, source: &Source<'a>, keyword: &str) -> Result<Option<NodeId>, Fault<'a>> {
        source.get(keyword).map(|schema| self.link(schema, &source.scope)).transpose()
    }

    fn list(&mut self, source: &Source<'a>, keyword: &str) -> Result<Vec<NodeId>, Fault<'a>> {
        let schemas = source.get(keyword).and_then(Value::as_array).into_iter().flatten();
        schemas.map(|schema| self.link(schema, &source.scope)).collect()
    }
}
