//! The rules for objects: content models, required properties and dependencies.
//!
//! A content model is *open* if undeclared properties may hold anything, *closed* if they are
//! forbidden, and *partially open* if `additionalProperties` or `patternProperties` constrain them.

use std::collections::BTreeSet;

use super::{
    Checked, Checker, Findings, TooComplex, Writer, entry_path,
    scalars::{Limit, compare_counts},
};
use crate::format::json::{
    graph::{ANY, Count, Graph, NEVER, Node, NodeId, Types},
    pattern,
    value::excerpt,
};

const PROPERTY_COUNT: [Limit; 2] = [
    Limit::new("minProperties", "MIN_PROPERTIES_ADDED", "MIN_PROPERTIES_INCREASED"),
    Limit::new("maxProperties", "MAX_PROPERTIES_ADDED", "MAX_PROPERTIES_DECREASED"),
];

/// The number of properties, which `required` and a closed content model also limit.
fn property_count(node: &Node) -> Count {
    let is_closed = node.additional_properties == Some(NEVER) && node.pattern_properties.is_empty();
    let max = if is_closed { node.properties.len() as u64 } else { u64::MAX };
    node.property_count.intersect(Count { min: node.required.len() as u64, max })
}

impl Checker<'_> {
    pub(super) fn compare_objects(&mut self, reader: &Node, writer: &Writer) -> Checked {
        let count = writer.count(self.writer, property_count);
        let mut findings = compare_counts(&PROPERTY_COUNT, reader.property_count, count);
        let written: BTreeSet<_> =
            writer.nodes(self.writer).flat_map(|part| part.properties.keys()).collect();
        for name in written.union(&reader.properties.keys().collect()) {
            findings
                .merge("", self.compare_property(reader, writer, name, written.contains(name))?);
        }
        findings.merge("", self.compare_patterns(reader, writer)?);
        findings.merge("", self.compare_additional(reader, writer)?);
        findings.merge("", self.compare_required(reader, writer)?);
        findings.merge("", self.compare_dependencies(reader, writer)?);
        findings.merge("/propertyNames", self.compare_names(reader, writer)?);
        Ok(findings)
    }

    /// The subschemas of `node` that apply to a property.
    fn schemas_for(&mut self, graph: &Graph, node: &Node, name: &str) -> Checked<Vec<NodeId>> {
        self.pay(1 + name.len() / 32)?;
        let mut ids: Vec<_> = node.properties.get(name).copied().into_iter().collect();
        for (pattern, id) in &node.pattern_properties {
            let pattern = graph.patterns.get(pattern);
            self.pay((pattern.cost.steps(name.len()) as usize).saturating_add(4))?;
            if pattern.matches(name).ok_or(TooComplex)? {
                ids.push(*id);
            }
        }
        if ids.is_empty() {
            ids.extend(node.additional_properties);
        }
        Ok(ids)
    }

    /// The values that the writer allows in a property.
    fn written_property(&mut self, writer: &Writer, name: &str) -> Checked<Writer> {
        let mut ids = Vec::new();
        for part in writer.nodes(self.writer) {
            ids.extend(self.schemas_for(self.writer, part, name)?);
        }
        self.narrow(&Writer::default(), ids)
    }

    fn compare_property(
        &mut self,
        reader: &Node,
        writer: &Writer,
        name: &str,
        in_writer: bool,
    ) -> Checked {
        let ids = self.schemas_for(self.reader, reader, name)?;
        let mut findings = Findings::default();
        if ids.is_empty() {
            return Ok(findings);
        }
        let written = self.written_property(writer, name)?;
        if self.is_lenient
            && !self.mode.strict
            && !in_writer
            && reader.properties.contains_key(name)
        {
            let is_required = writer.nodes(self.writer).any(|part| part.required.contains(name));
            if !is_required && written.is_unconstrained(self.writer) {
                return Ok(findings);
            }
        }
        for id in ids {
            let nested = self.compare(id, &written)?;
            if nested.is_empty() {
                continue;
            }
            let path = entry_path("properties", name);
            let (rule, problem) = match (reader.properties.contains_key(name), in_writer) {
                (true, true) => {
                    findings.merge(&path, nested);
                    continue;
                }
                (true, false) if written.is_unconstrained(self.writer) => (
                    "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL",
                    "is only in the reader, and the writer's open content model allows any value",
                ),
                (true, false) => (
                    "PROPERTY_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
                    "is only in the reader, and the writer's content model allows other values",
                ),
                (false, _) if id == NEVER => (
                    "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL",
                    "is only in the writer, and the reader's closed content model forbids it",
                ),
                (false, _) => (
                    "PROPERTY_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
                    "is only in the writer, and the reader's content model rejects some values",
                ),
            };
            findings.add(rule, &path, format!("the property \"{}\" {problem}", excerpt(name)));
        }
        Ok(findings)
    }

    /// Whether `reader` accepts the writer's undeclared properties. Those that match one of the
    /// writer's patterns only count if `is_relevant` holds for that pattern.
    fn accepts_undeclared(
        &mut self,
        reader: NodeId,
        writer: &Writer,
        is_relevant: impl Fn(&str) -> bool,
    ) -> Checked<bool> {
        'parts: for part in writer.nodes(self.writer).chain([&self.writer[ANY]]) {
            self.pay(part.pattern_properties.keys().map(|pattern| 1 + pattern.len() / 32).sum())?;
            let patterns = part.pattern_properties.iter().filter(|entry| is_relevant(entry.0));
            let additional = part.additional_properties.unwrap_or(ANY);
            for written in patterns.map(|entry| *entry.1).chain([additional]) {
                if !self.compare_nodes(reader, [written])?.is_empty() {
                    continue 'parts;
                }
            }
            return Ok(true);
        }
        Ok(false)
    }

    fn compare_patterns(&mut self, reader: &Node, writer: &Writer) -> Checked {
        let mut findings = Findings::default();
        for (pattern, id) in &reader.pattern_properties {
            self.pay(writer.parts.len())?;
            let path = entry_path("patternProperties", pattern);
            let same = writer.nodes(self.writer).filter_map(|p| p.pattern_properties.get(pattern));
            let same: Vec<_> = same.copied().collect();
            let may_overlap = |other: &str| !pattern::are_disjoint(pattern, other);
            if !same.is_empty() {
                findings.merge(&path, self.compare_nodes(*id, same)?);
            } else if !self.accepts_undeclared(*id, writer, may_overlap)? {
                let description = "the reader constrains the properties that match this pattern, \
                                   but the writer allows other values in them";
                findings.add("PATTERN_PROPERTY_ADDED", &path, description.to_owned());
            }
        }
        Ok(findings)
    }

    fn compare_additional(&mut self, reader: &Node, writer: &Writer) -> Checked {
        let id = reader.additional_properties.unwrap_or(ANY);
        let is_additional = |pattern: &str| !reader.pattern_properties.contains_key(pattern);
        if id == ANY || self.accepts_undeclared(id, writer, is_additional)? {
            return Ok(Findings::default());
        }
        let rule = match id {
            NEVER => "ADDITIONAL_PROPERTIES_REMOVED",
            _ => "ADDITIONAL_PROPERTIES_NARROWED",
        };
        let description = "the writer allows undeclared properties that the reader rejects";
        Ok(Findings::one(rule, "/additionalProperties", description.to_owned()))
    }

    fn compare_required(&mut self, reader: &Node, writer: &Writer) -> Checked {
        let mut findings = Findings::default();
        for name in &reader.required {
            self.pay(writer.parts.len())?;
            if writer.nodes(self.writer).any(|part| part.required.contains(name)) {
                continue;
            }
            if !self.mode.strict && self.has_default(reader.properties.get(name).copied())? {
                continue;
            }
            let rule = match self.written_property(writer, name)?.types {
                Types::NONE => "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL",
                _ => "REQUIRED_ATTRIBUTE_ADDED",
            };
            let description = format!(
                "the reader requires the property \"{}\" and has no default for it, but the \
                 writer may omit it",
                excerpt(name)
            );
            findings.add(rule, &entry_path("required", name), description);
        }
        Ok(findings)
    }

    fn has_default(&mut self, mut property: Option<NodeId>) -> Checked<bool> {
        while let Some(id) = property.filter(|id| !self.reader[*id].has_default) {
            self.pay(1)?;
            property = self.reader[id].references.first().copied();
        }
        Ok(property.is_some())
    }

    fn compare_dependencies(&mut self, reader: &Node, writer: &Writer) -> Checked {
        let mut findings = Findings::default();
        for (name, id) in &reader.dependencies {
            if self.written_property(writer, name)?.types == Types::NONE {
                continue;
            }
            let written = writer.nodes(self.writer).filter_map(|part| part.dependencies.get(name));
            let written: Vec<_> = written.copied().collect();
            let is_new = written.is_empty();
            let with_property = self.narrow(&writer.only(Types::OBJECT), written)?;
            let nested = self.compare(*id, &with_property)?;
            if nested.is_empty() {
                continue;
            }
            let (path, node) = (entry_path("dependencies", name), &self.reader[*id]);
            self.pay(node.weight())?;
            let is_list = *node == Node { required: node.required.clone(), ..Node::default() };
            let rule = match (is_list, is_new) {
                (true, true) => "DEPENDENCY_ARRAY_ADDED",
                (true, false) => "DEPENDENCY_ARRAY_EXTENDED",
                (false, true) => "DEPENDENCY_SCHEMA_ADDED",
                (false, false) => {
                    findings.merge(&path, nested);
                    continue;
                }
            };
            let condition = format!("if the property \"{}\" is present", excerpt(name));
            findings.add(rule, &path, condition + ", the reader requires more than the writer");
        }
        Ok(findings)
    }

    fn compare_names(&mut self, reader: &Node, writer: &Writer) -> Checked {
        let Some(id) = reader.property_names else { return Ok(Findings::default()) };
        let written = writer.nodes(self.writer).filter_map(|part| part.property_names);
        let names = self.narrow(&Writer::default().only(Types::STRING), written)?;
        self.compare(id, &names)
    }
}
