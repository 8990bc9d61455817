//! The rules for `anyOf`, `oneOf`, `not`, `if` and the `unevaluated` keywords.

use std::{collections::BTreeSet, mem};

use super::{Aspect, Checked, Checker, Findings, Mode, Writer};
use crate::format::json::graph::{ANY, Conditional, Node, NodeId, Types};

impl Checker<'_> {
    /// For each of the writer's types, one of the reader's branches must accept all its values.
    pub(super) fn compare_union(
        &mut self,
        reader: NodeId,
        aspect: Aspect,
        writer: &Writer,
    ) -> Checked {
        let (keyword, branches) = match aspect {
            Aspect::OneOf => ("oneOf", &self.reader[reader].one_of),
            _ => ("anyOf", &self.reader[reader].any_of),
        };
        let (path, mut findings) = (format!("/{keyword}"), Findings::default());
        for single in writer.types.each() {
            let written = writer.only(single);
            if self.any_branch_accepts(reader, branches, &written)? {
                if self.mode.strict
                    && keyword == "oneOf"
                    && self.candidates(branches, single)?.len() > 1
                {
                    let description = "a value may match several branches of the reader".to_owned();
                    findings.add("COMBINED_TYPE_CHANGED", &path, description);
                }
                continue;
            }
            let description =
                format!("no branch of the reader accepts every {single} of the writer");
            match self.candidates(branches, single)?[..] {
                [] => findings.add("SUM_TYPE_NARROWED", &path, description),
                [index] => {
                    let nested = self.compare(branches[index], &written)?;
                    findings.merge(&format!("{path}/{index}"), nested);
                }
                _ => findings.add("COMBINED_TYPE_SUBSCHEMAS_CHANGED", &path, description),
            }
        }
        Ok(findings)
    }

    fn any_branch_accepts(
        &mut self,
        union: NodeId,
        branches: &[NodeId],
        writer: &Writer,
    ) -> Checked<bool> {
        let start = self.last_branch.get(&union).copied().unwrap_or(0);
        for index in (0..branches.len()).map(|offset| (start + offset) % branches.len()) {
            let has_type = self.reader_types(branches[index])?.overlaps(writer.types);
            if has_type && self.compare(branches[index], writer)?.is_empty() {
                self.last_branch.insert(union, index);
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The indexes of the branches that may accept a value of these types.
    fn candidates(&mut self, branches: &[NodeId], types: Types) -> Checked<Vec<usize>> {
        let mut found = Vec::new();
        for (index, branch) in branches.iter().enumerate() {
            if self.reader_types(*branch)?.overlaps(types) {
                found.push(index);
            }
        }
        Ok(found)
    }

    /// The types that a subschema of the reader and its references allow.
    fn reader_types(&mut self, id: NodeId) -> Checked<Types> {
        let (mut types, mut next) = (Types::ALL, Some(id));
        while let Some(id) = next {
            self.pay(1)?;
            types = types & self.reader[id].types;
            next = self.reader[id].references.first().copied();
        }
        Ok(types)
    }

    pub(super) fn compare_not(&mut self, reader: &Node, writer: &Writer) -> Checked {
        match reader.not {
            Some(excluded) if !self.writer_excludes(writer, excluded)? => {
                let description = "the writer allows values that the reader's `not` excludes";
                Ok(Findings::one("NOT_TYPE_EXTENDED", "/not", description.to_owned()))
            }
            _ => Ok(Findings::default()),
        }
    }

    /// Whether none of the writer's values matches a subschema of the reader.
    fn writer_excludes(&mut self, writer: &Writer, excluded: NodeId) -> Checked<bool> {
        if !self.reader_types(excluded)?.overlaps(writer.types) {
            return Ok(true);
        }
        for written in writer.nodes(self.writer).filter_map(|part| part.not) {
            if self.writer_includes(written, excluded)? {
                return Ok(true);
            }
        }
        let Some(values) = &self.reader[excluded].values else { return Ok(false) };
        for value in values.values() {
            self.pay(1)?;
            if self.writer_accepts(writer, value)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether a subschema of the writer accepts every value that one of the reader does.
    pub(super) fn writer_includes(&mut self, writer: NodeId, reader: NodeId) -> Checked<bool> {
        if self.are_identical(reader, writer)? {
            return Ok(true);
        }
        let outer = self.mode;
        self.mode = Mode { swapped: !outer.swapped, strict: true };
        mem::swap(&mut self.reader, &mut self.writer);
        let findings = self.compare_nodes(writer, [reader]);
        mem::swap(&mut self.reader, &mut self.writer);
        self.mode = outer;
        Ok(findings?.is_empty())
    }

    pub(super) fn compare_conditional(&mut self, reader: &Node, writer: &Writer) -> Checked {
        let mut findings = Findings::default();
        let Some(Conditional { test, then, otherwise }) = reader.conditional else {
            return Ok(findings);
        };
        // The writer's own branches apply if it has the same test.
        let (mut if_true, mut if_false) = (Vec::new(), Vec::new());
        for written in writer.nodes(self.writer).filter_map(|part| part.conditional) {
            if self.are_identical(test, written.test)? {
                if_true.extend([written.test, written.then]);
                if_false.push(written.otherwise);
            }
        }
        if then != ANY && !self.writer_excludes(writer, test)? {
            let written = self.narrow(writer, if_true)?;
            findings.merge("/then", self.compare(then, &written)?);
        }
        let written = self.narrow(writer, if_false)?;
        findings.merge("/else", self.compare(otherwise, &written)?);
        Ok(findings)
    }

    /// These keywords remain in the graph only if their effect depends on the value. Almost any
    /// change beside them can then reject a value, so none is allowed.
    pub(super) fn compare_unevaluated(&mut self, reader: NodeId, writer: &Writer) -> Checked {
        let node = &self.reader[reader];
        let applies =
            |id: Option<NodeId>, types| id.unwrap_or(ANY) != ANY && writer.types.overlaps(types);
        let keyword = if applies(node.unevaluated_properties, Types::OBJECT) {
            "unevaluatedProperties"
        } else if applies(node.unevaluated_items, Types::ARRAY) {
            "unevaluatedItems"
        } else {
            return Ok(Findings::default());
        };
        for part in &writer.parts {
            if self.are_identical(reader, *part)? {
                return Ok(Findings::default());
            }
        }
        let description = format!(
            "the reader's `{keyword}` depends on a union or a condition, so its subschema must \
             equal the writer's"
        );
        Ok(Findings::one("UNEVALUATED_CHANGED", &format!("/{keyword}"), description))
    }

    /// Whether two subschemas and all that they refer to have the same constraints.
    fn are_identical(&mut self, reader: NodeId, writer: NodeId) -> Checked<bool> {
        let unlinked = |node: &Node| {
            let mut node = Node { has_default: false, ..node.clone() };
            let links: Vec<_> = node.links_mut().map(mem::take).collect();
            (node, links)
        };
        let (mut seen, mut pending) = (BTreeSet::new(), vec![(reader, writer)]);
        while let Some((reader, writer)) = pending.pop() {
            if !seen.insert((reader, writer)) {
                continue;
            }
            self.pay(8 + self.reader[reader].weight() + self.writer[writer].weight())?;
            let (reader, reader_links) = unlinked(&self.reader[reader]);
            let (writer, writer_links) = unlinked(&self.writer[writer]);
            if reader != writer {
                return Ok(false);
            }
            pending.extend(reader_links.into_iter().zip(writer_links));
        }
        Ok(true)
    }
}
