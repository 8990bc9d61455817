//! The rules for arrays and tuples.

use super::{
    Checked, Checker, Findings, Writer,
    scalars::{Limit, compare_counts},
};
use crate::format::json::graph::{ANY, Count, NEVER, Node, NodeId};

const ITEM_COUNT: [Limit; 2] = [
    Limit::new("minItems", "MIN_ITEMS_ADDED", "MIN_ITEMS_INCREASED"),
    Limit::new("maxItems", "MAX_ITEMS_ADDED", "MAX_ITEMS_DECREASED"),
];

fn item_at(node: &Node, index: usize) -> NodeId {
    node.prefix_items.get(index).copied().or(node.items).unwrap_or(ANY)
}

/// The number of items, which a closed tuple also limits.
fn item_count(node: &Node) -> Count {
    let max = if node.items == Some(NEVER) { node.prefix_items.len() as u64 } else { u64::MAX };
    node.item_count.intersect(Count { min: 0, max })
}

impl Checker<'_> {
    pub(super) fn compare_arrays(&mut self, reader: &Node, writer: &Writer) -> Checked {
        let count = writer.count(self.writer, item_count);
        let mut findings = compare_counts(&ITEM_COUNT, reader.item_count, count);
        let is_unique = count.max <= 1 || writer.nodes(self.writer).any(|part| part.unique_items);
        if reader.unique_items && !is_unique {
            let description = "the reader requires unique items, but the writer does not";
            findings.add("UNIQUE_ITEMS_ADDED", "/uniqueItems", description.to_owned());
        }
        let written = writer.nodes(self.writer).map(|part| part.prefix_items.len()).max();
        let written = written.unwrap_or(0);
        // The position after both tuples stands for all further items.
        let positions = 0..=written.max(reader.prefix_items.len());
        for index in positions.take_while(|index| (*index as u64) < count.max) {
            findings.merge("", self.compare_item(reader, writer, index, index < written)?);
        }
        findings.merge("", self.compare_contains(reader, writer)?);
        Ok(findings)
    }

    fn compare_item(
        &mut self,
        reader: &Node,
        writer: &Writer,
        index: usize,
        in_writer: bool,
    ) -> Checked {
        let ids = writer.nodes(self.writer).map(|part| item_at(part, index));
        let written = self.narrow(&Writer::default(), ids)?;
        let nested = self.compare(item_at(reader, index), &written)?;
        if nested.is_empty() {
            return Ok(nested);
        }
        let (is_open, is_closed) =
            (written.is_unconstrained(self.writer), reader.items == Some(NEVER));
        let (mut findings, mut path) = (Findings::default(), format!("/items/{index}"));
        let rule = match (index < reader.prefix_items.len(), in_writer) {
            (true, true) => None,
            (true, false) if is_open => Some("ITEM_ADDED_TO_OPEN_CONTENT_MODEL"),
            (true, false) => Some("ITEM_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL"),
            (false, true) if is_closed => Some("ITEM_REMOVED_FROM_CLOSED_CONTENT_MODEL"),
            (false, true) => Some("ITEM_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL"),
            (false, false) if index == 0 && !is_closed => {
                path = "/items".to_owned();
                None
            }
            (false, false) => {
                path = "/additionalItems".to_owned();
                Some(if is_closed {
                    "ADDITIONAL_ITEMS_REMOVED"
                } else {
                    "ADDITIONAL_ITEMS_NARROWED"
                })
            }
        };
        match rule {
            Some(rule) => {
                let description = format!("the writer allows items at index {index}");
                findings.add(rule, &path, description + " that the reader rejects");
            }
            None => findings.merge(&path, nested),
        }
        Ok(findings)
    }

    fn compare_contains(&mut self, reader: &Node, writer: &Writer) -> Checked {
        let Some(wanted) = reader.contains else { return Ok(Findings::default()) };
        let Count { min, max } = reader.contains_count;
        let mut has_min = min == 0;
        let mut has_max = writer.count(self.writer, item_count).max <= max;
        for part in writer.nodes(self.writer) {
            let Some(written) = part.contains else { continue };
            let count = part.contains_count;
            has_min =
                has_min || count.min >= min && self.compare_nodes(wanted, [written])?.is_empty();
            has_max = has_max || count.max <= max && self.writer_includes(written, wanted)?;
        }
        if has_min && has_max {
            return Ok(Findings::default());
        }
        let description =
            "the writer does not guarantee the items that the reader's `contains` counts";
        Ok(Findings::one("CONTAINS_NARROWED", "/contains", description.to_owned()))
    }
}
