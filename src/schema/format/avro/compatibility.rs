//! Avro's schema resolution, with the verdicts, rule names and paths of Java's
//! `SchemaCompatibility`.
//!
//! The check has three phases, and none of them recurses:
//! 1. Collect each pair of a reader's and a writer's type that resolution reaches.
//! 2. Propagate failures from the pairs that break a rule to the pairs that depend on them. A cycle
//!    that no failure reaches is compatible.
//! 3. Walk the failed pairs from the root, and describe each one once.

use std::mem::discriminant;

use indexmap::IndexMap;

use super::model::{Enum, Field, Graph, Kind, Primitive, Record, Type, TypeId};
use crate::format::{Incompatibility, limits};

/// The work of one check. Looking at a field, an alias, a symbol or a union branch costs 1.
const WORK: usize = 10_000_000;
/// Also bounds the memory of a check.
const WORK_PER_LINK: usize = 20;
/// A longer path is shortened at its start.
const PATH_STEPS: usize = 200;
const SYMBOLS_SHOWN: usize = 10;

pub(super) fn check(reader: &Graph, writer: &Graph) -> Vec<Incompatibility> {
    let mut check = Check { reader, writer, pairs: IndexMap::new(), work: 0 };
    if check.collect().is_err() {
        return vec![Incompatibility {
            rule: "CHECK_TOO_COMPLEX",
            path: "/".to_owned(),
            description: format!(
                "comparing the reader with the writer takes more than {WORK} steps; \
                 use smaller unions or fewer types"
            ),
        }];
    }
    check.propagate();
    check.report()
}

struct OutOfWork;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Types {
    reader: TypeId,
    writer: TypeId,
}

/// The index of a pair in [`Check::pairs`].
type PairId = usize;

#[derive(Default)]
struct Pair {
    parts: Vec<Part>,
    /// The pairs that have this one as a part, once for each such part.
    dependents: Vec<PairId>,
    /// How many more parts must fail for this pair to fail: all candidate branches of a reader's
    /// union, or else any one.
    tolerance: usize,
    /// The index of the part whose failure made this pair fail. Following these leads to a rule.
    cause: Option<usize>,
}

/// One condition for a pair's compatibility.
#[derive(Clone, Copy)]
enum Part {
    Broken(Rule),
    Nested(Step, PairId),
}

#[derive(Clone, Copy)]
enum Rule {
    Type,
    Name,
    Size,
    Symbols,
    NoBranch,
    /// With the index of the reader's field.
    NoDefault(usize),
    AmbiguousAlias(usize),
}

/// The way from a pair to a nested one.
#[derive(Clone, Copy)]
enum Step {
    Items,
    Values,
    /// With the index of the reader's field.
    Field(usize),
    WriterBranch(usize),
    ReaderBranch,
}

impl Step {
    fn pointer(self) -> String {
        match self {
            Self::Items => "/items".to_owned(),
            Self::Values => "/values".to_owned(),
            Self::Field(index) => format!("/fields/{index}/type"),
            Self::WriterBranch(index) => format!("/{index}"),
            Self::ReaderBranch => String::new(),
        }
    }
}

/// A pair on the path from the root, during the report.
struct Visit<'a> {
    pair: PairId,
    next_part: usize,
    step: Option<Step>,
    /// The innermost field of the reader on the path.
    field: Option<&'a str>,
}

struct Check<'a> {
    reader: &'a Graph,
    writer: &'a Graph,
    pairs: IndexMap<Types, Pair>,
    work: usize,
}

impl<'a> Check<'a> {
    fn charge(&mut self, work: usize) -> Result<(), OutOfWork> {
        self.work += work;
        if self.work > WORK { Err(OutOfWork) } else { Ok(()) }
    }

    fn types(&self, pair: PairId) -> Types {
        self.pairs.keys()[pair]
    }

    fn collect(&mut self) -> Result<(), OutOfWork> {
        let root = Types { reader: self.reader.root, writer: self.writer.root };
        self.pairs.insert(root, Pair::default());
        let mut next = 0;
        while next < self.pairs.len() {
            self.pairs[next].tolerance = 1;
            self.expand(next)?;
            next += 1;
        }
        Ok(())
    }

    fn link(&mut self, pair: PairId, step: Step, types: Types) -> Result<(), OutOfWork> {
        let entry = self.pairs.entry(types);
        let nested = entry.index();
        entry.or_default().dependents.push(pair);
        self.pairs[pair].parts.push(Part::Nested(step, nested));
        self.charge(WORK_PER_LINK)
    }

    fn require(&mut self, pair: PairId, holds: bool, rule: Rule) -> Result<(), OutOfWork> {
        if holds {
            return Ok(());
        }
        self.pairs[pair].parts.push(Part::Broken(rule));
        self.charge(WORK_PER_LINK)
    }

    fn expand(&mut self, pair: PairId) -> Result<(), OutOfWork> {
        let types = self.types(pair);
        let (reader, writer) = (&self.reader[types.reader], &self.writer[types.writer]);
        if discriminant(&reader.kind) == discriminant(&writer.kind) {
            self.require(pair, names_match(reader, writer), Rule::Name)?;
        }
        match (&reader.kind, &writer.kind) {
            (_, Kind::Union(branches)) => {
                branches.iter().enumerate().try_for_each(|(index, &writer)| {
                    self.link(pair, Step::WriterBranch(index), Types { writer, ..types })
                })
            }
            (Kind::Union(branches), _) => self.expand_reader_union(pair, branches),
            (&Kind::Primitive(reader), &Kind::Primitive(writer)) => {
                self.require(pair, can_read(reader, writer), Rule::Type)
            }
            (&Kind::Array(reader), &Kind::Array(writer)) => {
                self.link(pair, Step::Items, Types { reader, writer })
            }
            (&Kind::Map(reader), &Kind::Map(writer)) => {
                self.link(pair, Step::Values, Types { reader, writer })
            }
            (Kind::Fixed(reader), Kind::Fixed(writer)) => {
                self.require(pair, reader == writer, Rule::Size)
            }
            (Kind::Enum(reader), Kind::Enum(writer)) => {
                self.charge(writer.symbols.len())?;
                let complete = missing_symbols(reader, writer).next().is_none();
                self.require(pair, complete || reader.default.is_some(), Rule::Symbols)
            }
            (Kind::Record(reader), Kind::Record(writer)) => {
                self.expand_record(pair, reader, writer)
            }
            _ => self.require(pair, false, Rule::Type),
        }
    }

    fn expand_reader_union(&mut self, pair: PairId, branches: &[TypeId]) -> Result<(), OutOfWork> {
        self.charge(branches.len())?;
        let types = self.types(pair);
        for &reader in branches {
            if is_candidate(&self.reader[reader], &self.writer[types.writer]) {
                self.link(pair, Step::ReaderBranch, Types { reader, ..types })?;
            }
        }
        let candidates = self.pairs[pair].parts.len();
        self.pairs[pair].tolerance = candidates.max(1);
        self.require(pair, candidates > 0, Rule::NoBranch)
    }

    fn expand_record(
        &mut self,
        pair: PairId,
        reader: &Record,
        writer: &Record,
    ) -> Result<(), OutOfWork> {
        for (index, (name, field)) in reader.fields.iter().enumerate() {
            self.charge(1 + field.aliases.iter().map(|alias| 1 + alias.len() / 64).sum::<usize>())?;
            let mut sources = sources(name, field, writer);
            match (sources.next(), sources.next()) {
                (Some(source), None) => {
                    let types = Types { reader: field.type_id, writer: source.type_id };
                    self.link(pair, Step::Field(index), types)?;
                }
                (Some(_), Some(_)) => self.require(pair, false, Rule::AmbiguousAlias(index))?,
                (None, _) => self.require(pair, field.default.is_some(), Rule::NoDefault(index))?,
            }
        }
        Ok(())
    }

    fn propagate(&mut self) {
        let mut failed = Vec::new();
        for (id, pair) in self.pairs.values_mut().enumerate() {
            pair.cause = pair.parts.iter().position(|part| matches!(part, Part::Broken(_)));
            failed.extend(pair.cause.map(|_| id));
        }
        while let Some(nested) = failed.pop() {
            for id in std::mem::take(&mut self.pairs[nested].dependents) {
                let pair = &mut self.pairs[id];
                pair.tolerance = pair.tolerance.saturating_sub(1);
                if pair.tolerance == 0 && pair.cause.is_none() {
                    let is_cause = |part: &Part| matches!(part, Part::Nested(_, p) if *p == nested);
                    pair.cause = pair.parts.iter().position(is_cause);
                    failed.push(id);
                }
            }
        }
    }

    fn report(&self) -> Vec<Incompatibility> {
        let mut found = Vec::new();
        let mut visited = vec![false; self.pairs.len()];
        visited[0] = true;
        let root = Visit { pair: 0, next_part: 0, step: None, field: None };
        let mut path = Vec::from_iter(self.pairs[0].cause.map(|_| root));
        while found.len() < limits::INCOMPATIBILITIES
            && let Some(visit) = path.last_mut()
        {
            let (id, field) = (visit.pair, visit.field);
            let part = self.pairs[id].parts.get(visit.next_part);
            visit.next_part += 1;
            match part {
                None => drop(path.pop()),
                Some(&Part::Broken(rule)) => found.push(self.describe(id, rule, &path)),
                Some(&Part::Nested(_, nested)) if self.pairs[nested].cause.is_none() => {}
                Some(Part::Nested(Step::ReaderBranch, _)) => {
                    found.push(self.describe(id, Rule::NoBranch, &path));
                    path.pop();
                }
                Some(&Part::Nested(step, nested)) => {
                    if !std::mem::replace(&mut visited[nested], true) {
                        let field = self.field_at(id, step).or(field);
                        path.push(Visit { pair: nested, next_part: 0, step: Some(step), field });
                    }
                }
            }
        }
        found
    }

    /// The name of the reader's field that `step` enters.
    fn field_at(&self, pair: PairId, step: Step) -> Option<&'a str> {
        let (Kind::Record(record), Step::Field(index)) =
            (&self.reader[self.types(pair).reader].kind, step)
        else {
            return None;
        };
        record.fields.get_index(index).map(|(name, _)| name.as_str())
    }

    fn describe(&self, pair: PairId, rule: Rule, path: &[Visit<'_>]) -> Incompatibility {
        let (name, suffix) = match rule {
            Rule::Type => ("TYPE_MISMATCH", String::new()),
            Rule::Name => ("NAME_MISMATCH", "/name".to_owned()),
            Rule::Size => ("FIXED_SIZE_MISMATCH", "/size".to_owned()),
            Rule::Symbols => ("MISSING_ENUM_SYMBOLS", "/symbols".to_owned()),
            Rule::NoBranch => ("MISSING_UNION_BRANCH", String::new()),
            Rule::NoDefault(i) => ("READER_FIELD_MISSING_DEFAULT_VALUE", format!("/fields/{i}")),
            Rule::AmbiguousAlias(i) => ("AMBIGUOUS_FIELD_ALIAS", format!("/fields/{i}")),
        };
        let skipped = path.len().saturating_sub(PATH_STEPS);
        let mut pointer = if skipped > 0 { "/...".to_owned() } else { String::new() };
        pointer.extend(path[skipped..].iter().filter_map(|visit| visit.step).map(Step::pointer));
        pointer.push_str(if pointer.is_empty() && suffix.is_empty() { "/" } else { &suffix });
        let mut description = self.sentence(pair, rule, path.last().and_then(|visit| visit.field));
        if matches!(rule, Rule::NoBranch)
            && let Some(cause) = self.root_cause(pair)
        {
            description = format!("{description}, because {cause}");
        }
        Incompatibility { rule: name, path: pointer, description }
    }

    /// The rule that a union's candidate branch breaks, if it has a candidate.
    fn root_cause(&self, union: PairId) -> Option<String> {
        let (mut id, mut field) = (union, None);
        loop {
            let pair = &self.pairs[id];
            match pair.parts[pair.cause?] {
                Part::Broken(rule) => return (id != union).then(|| self.sentence(id, rule, field)),
                Part::Nested(step, nested) => {
                    (id, field) = (nested, self.field_at(id, step).or(field));
                }
            }
        }
    }

    fn sentence(&self, pair: PairId, rule: Rule, field: Option<&str>) -> String {
        let types = self.types(pair);
        let (reader_type, writer_type) = (&self.reader[types.reader], &self.writer[types.writer]);
        let (reader, writer) = (reader_type.describe(), writer_type.describe());
        let place = field.map(|name| format!(" in the field '{name}'")).unwrap_or_default();
        let own_field = |index| self.field_at(pair, Step::Field(index)).unwrap_or_default();
        match (rule, &reader_type.kind, &writer_type.kind) {
            (Rule::Name, ..) => {
                format!(
                    "the reader's {reader}{place} has neither the name of the writer's {writer} nor an alias for it"
                )
            }
            (Rule::Size, Kind::Fixed(ours), Kind::Fixed(theirs)) => {
                format!("the reader's {reader} has {ours} bytes, but the writer's has {theirs}")
            }
            (Rule::Symbols, Kind::Enum(ours), Kind::Enum(theirs)) => {
                let mut missing = missing_symbols(ours, theirs);
                let mut shown: Vec<_> = missing.by_ref().take(SYMBOLS_SHOWN).collect();
                shown.extend(missing.next().map(|_| "..."));
                let shown = shown.join(", ");
                format!(
                    "the reader's {reader} has no default and lacks the writer's symbols {shown}"
                )
            }
            (Rule::NoBranch, ..) => {
                format!("no branch of the reader's union{place} can read the writer's {writer}")
            }
            (Rule::NoDefault(index), ..) => format!(
                "the field '{}' of the reader's {reader} has no default, and the writer lacks it",
                own_field(index)
            ),
            (Rule::AmbiguousAlias(index), ..) => format!(
                "the field '{}' of the reader's {reader} matches several of the writer's fields",
                own_field(index)
            ),
            _ => format!("the reader's {reader}{place} cannot read the writer's {writer}"),
        }
    }
}

/// The namespaces may differ, but an alias must equal the writer's full name.
fn names_match(reader: &Type, writer: &Type) -> bool {
    match (&reader.named, &writer.named) {
        (Some(reader), Some(writer)) => {
            reader.name.short() == writer.name.short() || reader.aliases.contains(&writer.name)
        }
        _ => true,
    }
}

/// Whether a branch of the reader's union can read the writer's type, apart from their contents.
fn is_candidate(reader: &Type, writer: &Type) -> bool {
    match (&reader.kind, &writer.kind) {
        (&Kind::Primitive(reader), &Kind::Primitive(writer)) => can_read(reader, writer),
        (ours, theirs) => discriminant(ours) == discriminant(theirs) && names_match(reader, writer),
    }
}

fn can_read(reader: Primitive, writer: Primitive) -> bool {
    use Primitive::{Bytes, Double, Float, Int, Long, String};
    reader == writer
        || matches!(
            (writer, reader),
            (Int, Long | Float | Double)
                | (Long, Float | Double)
                | (Float, Double)
                | (String, Bytes)
                | (Bytes, String)
        )
}

fn missing_symbols<'a>(reader: &Enum, writer: &'a Enum) -> impl Iterator<Item = &'a str> {
    writer.symbols.iter().filter(|symbol| !reader.symbols.contains(*symbol)).map(String::as_str)
}

/// The writer's fields that have the name or an alias of the reader's field.
fn sources<'a>(
    name: &'a str,
    field: &'a Field,
    writer: &'a Record,
) -> impl Iterator<Item = &'a Field> {
    let aliases = field.aliases.iter().map(String::as_str).filter(move |alias| *alias != name);
    std::iter::once(name).chain(aliases).filter_map(|name| writer.fields.get(name))
}
