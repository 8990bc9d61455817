//! Whether a reader's schema accepts every value that a writer's schema accepts.
//!
//! The rules are Confluent's published ones, extended to the keywords that they omit. A change
//! that no rule shows to be safe is incompatible. Two of Confluent's rules accept unsafe changes:
//! a newly required property with a default, and `oneOf` branches that overlap.
//!
//! The reader is taken apart keyword by keyword, and the writer is accumulated in a [`Writer`]. A
//! pair that recurs inside a property or an item is assumed to be compatible, which is sound by
//! induction on the depth of the value.

mod arrays;
mod combined;
mod objects;
mod scalars;
#[cfg(test)]
mod tests;
mod writer;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{
    graph::{ANY, Graph, NodeId, Types},
    validator::Validator,
    value::excerpt,
};
use crate::format::{Incompatibility, limits};
use writer::Writer;

/// The work of one check.
const STEPS: u64 = 10_000_000;
/// Nested comparisons, including those through references.
const DEPTH: usize = 2_000;

pub(super) fn check(reader: &Graph, writer: &Graph, is_lenient: bool) -> Vec<Incompatibility> {
    if reader.root == writer.root && reader.nodes == writer.nodes {
        return Vec::new();
    }
    let mut checker = Checker {
        reader,
        writer,
        is_lenient,
        mode: Mode::default(),
        steps: STEPS,
        depth: 0,
        results: BTreeMap::new(),
        assumed: Vec::new(),
        validators: BTreeMap::new(),
        last_branch: BTreeMap::new(),
    };
    let findings = checker.compare_nodes(reader.root, [writer.root]).unwrap_or_else(|TooComplex| {
        let limits = format!("{STEPS} steps or {DEPTH} levels");
        let description = format!("comparing the reader and the writer takes more than {limits}");
        Findings::one("SCHEMA_TOO_COMPLEX", "", description + "; simplify the schemas")
    });
    let rooted = |finding: Incompatibility| {
        let path = format!("#/{}", finding.path.strip_prefix('/').unwrap_or_default());
        Incompatibility { path, ..finding }
    };
    findings.0.into_iter().map(rooted).collect()
}

/// The check exceeded a limit.
struct TooComplex;

type Checked<T = Findings> = Result<T, TooComplex>;

/// Incompatibilities, with paths relative to the subschema that is being compared.
#[derive(Clone, Default)]
struct Findings(Vec<Incompatibility>);

impl Findings {
    fn one(rule: &'static str, path: &str, description: String) -> Self {
        Self(vec![Incompatibility { rule, path: path.to_owned(), description }])
    }

    const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn add(&mut self, rule: &'static str, path: &str, description: String) {
        self.merge("", Self::one(rule, path, description));
    }

    /// Adds the findings of the subschema at `path`.
    fn merge(&mut self, path: &str, nested: Self) {
        for mut finding in nested.0 {
            finding.path.insert_str(0, path);
            if self.0.len() < limits::INCOMPATIBILITIES && !self.0.contains(&finding) {
                self.0.push(finding);
            }
        }
    }

    fn weight(&self) -> usize {
        self.0.iter().map(|finding| 4 + finding.path.len() / 16).sum()
    }
}

/// The path of an entry of a keyword, such as `/properties/age`.
fn entry_path(keyword: &str, name: &str) -> String {
    format!("/{keyword}/{}", excerpt(name).replace('~', "~0").replace('/', "~1"))
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Mode {
    /// The reader and the writer have changed places, as they do inside `not`.
    swapped: bool,
    /// The two unsafe rules are off.
    strict: bool,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Pair {
    mode: Mode,
    reader: NodeId,
    writer: Writer,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Reader,
    Writer,
}

/// A part of a reader's node that is compared separately, because each may correspond to a
/// different union of the writer.
#[derive(Clone, Copy)]
enum Aspect {
    Keywords,
    AnyOf,
    OneOf,
}

struct Checker<'a> {
    reader: &'a Graph,
    writer: &'a Graph,
    /// Whether the reader may add a property to the writer's open content model.
    is_lenient: bool,
    mode: Mode,
    steps: u64,
    depth: usize,
    /// Finished comparisons, and those in progress, which have no findings.
    results: BTreeMap<Pair, Findings>,
    /// The compatible pairs in `results`. Each may rely on an earlier one that is in progress.
    assumed: Vec<Pair>,
    /// By whether the node is in the original writer's graph.
    validators: BTreeMap<(bool, NodeId), Validator>,
    /// The branch of each reader's union that matched last. The search for the next starts there.
    last_branch: BTreeMap<NodeId, usize>,
}

impl Checker<'_> {
    fn pay(&mut self, steps: usize) -> Checked<()> {
        self.steps = self.steps.checked_sub(steps as u64).ok_or(TooComplex)?;
        Ok(())
    }

    /// Compares with a writer whose values match all of `writer`.
    fn compare_nodes(
        &mut self,
        reader: NodeId,
        writer: impl IntoIterator<Item = NodeId>,
    ) -> Checked {
        let writer = self.narrow(&Writer::default(), writer)?;
        self.compare(reader, &writer)
    }

    fn compare(&mut self, reader: NodeId, writer: &Writer) -> Checked {
        self.pay(4 + writer.parts.len())?;
        if reader == ANY || writer.types == Types::NONE {
            return Ok(Findings::default());
        }
        let pair = Pair { mode: self.mode, reader, writer: writer.clone() };
        if let Some(known) = self.results.get(&pair).cloned() {
            self.pay(known.weight())?;
            return Ok(known);
        }
        let assumed_before = self.assumed.len();
        self.results.insert(pair.clone(), Findings::default());
        self.assumed.push(pair.clone());
        let findings = self.nested(|checker| checker.compare_new(reader, writer))?;
        self.pay(16 + findings.weight())?;
        if !findings.is_empty() {
            for refuted in self.assumed.drain(assumed_before..) {
                self.results.remove(&refuted);
            }
            self.results.insert(pair, findings.clone());
        }
        Ok(findings)
    }

    fn nested(&mut self, compare: impl FnOnce(&mut Self) -> Checked) -> Checked {
        if self.depth == DEPTH {
            return Err(TooComplex);
        }
        self.depth += 1;
        let findings = compare(self);
        self.depth -= 1;
        findings
    }

    fn compare_new(&mut self, reader: NodeId, writer: &Writer) -> Checked {
        if let Some(findings) = self.compare_values(reader, writer)? {
            return Ok(findings);
        }
        let node = &self.reader[reader];
        let mut findings = self.compare_aspect(reader, Aspect::Keywords, writer)?;
        for target in &node.references {
            findings.merge("", self.compare(*target, writer)?);
        }
        for (index, part) in node.all_of.iter().enumerate() {
            findings.merge(&format!("/allOf/{index}"), self.compare(*part, writer)?);
        }
        for (aspect, branches) in [(Aspect::AnyOf, &node.any_of), (Aspect::OneOf, &node.one_of)] {
            if !branches.is_empty() {
                findings.merge("", self.compare_aspect(reader, aspect, writer)?);
            }
        }
        Ok(findings)
    }

    /// Compares with the writer as a whole, and then with the branches of each of its unions.
    /// Combining the branches of several unions would take exponential time.
    fn compare_aspect(&mut self, reader: NodeId, aspect: Aspect, writer: &Writer) -> Checked {
        let mut whole = writer.clone();
        if whole.unions.len() == 1 {
            whole.unions.clear();
        }
        let mut findings = match aspect {
            Aspect::Keywords => self.compare_keywords(reader, &whole)?,
            Aspect::AnyOf | Aspect::OneOf => self.compare_union(reader, aspect, &whole)?,
        };
        let base = Writer { unions: BTreeSet::new(), ..whole };
        for union in &writer.unions {
            if findings.is_empty() {
                break;
            }
            findings = Findings::default();
            for branch in union.branches(self.writer) {
                let branch = self.narrow(&base, [*branch])?;
                let nested = match self.compare_values(reader, &branch)? {
                    Some(nested) => nested,
                    None => {
                        self.nested(|checker| checker.compare_aspect(reader, aspect, &branch))?
                    }
                };
                self.pay(nested.weight())?;
                findings.merge("", nested);
            }
        }
        Ok(findings)
    }

    fn compare_keywords(&mut self, reader: NodeId, writer: &Writer) -> Checked {
        let node = &self.reader[reader];
        let written: usize = writer.nodes(self.writer).map(|part| part.weight()).sum();
        self.pay(node.weight() + written)?;
        let mut findings = Findings::default();
        if writer.types - node.types != Types::NONE {
            findings = scalars::type_mismatch(node.types, writer.types);
        } else if node.values.is_some() {
            let description = "the reader accepts only listed values, but the writer has no list";
            findings.add("ENUM_ADDED", "/enum", description.to_owned());
        }
        let shared = writer.types & node.types;
        if shared.overlaps(Types::NUMBER) {
            findings.merge("", self.compare_numbers(node, writer));
        }
        if shared.overlaps(Types::STRING) {
            findings.merge("", self.compare_strings(node, writer));
        }
        if shared.overlaps(Types::ARRAY) {
            findings.merge("", self.compare_arrays(node, writer)?);
        }
        if shared.overlaps(Types::OBJECT) {
            findings.merge("", self.compare_objects(node, writer)?);
        }
        findings.merge("", self.compare_not(node, writer)?);
        findings.merge("", self.compare_conditional(node, writer)?);
        findings.merge("", self.compare_unevaluated(reader, writer)?);
        Ok(findings)
    }

    /// Validates one value against one subschema.
    fn accepts(&mut self, side: Side, id: NodeId, value: &Value) -> Checked<bool> {
        /// Compiling takes about this many steps for each unit of weight.
        const COMPILATION: usize = 100;
        let graph = if side == Side::Reader { self.reader } else { self.writer };
        let key = ((side == Side::Writer) != self.mode.swapped, id);
        if !self.validators.contains_key(&key) {
            let validator = Validator::new(graph, id).map_err(|_| TooComplex)?;
            self.pay(COMPILATION * (2 + validator.weight))?;
            self.validators.insert(key, validator);
        }
        self.pay(4)?;
        let accepted = self.validators[&key].validate(value, &mut self.steps).is_ok();
        self.pay(1)?;
        Ok(accepted)
    }
}
