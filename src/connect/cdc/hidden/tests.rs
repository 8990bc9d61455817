//! Generated schema changes, on a model that knows which values each column has.

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use super::{
    numbers::{Attribute, State, identify},
    *,
};

/// The tables whose names start with `x` are not captured. Few names make their reuse likely.
const TABLES: [&str; 6] = ["a", "b", "c", "_a_gho", "x1", "x2"];
const COLUMNS: [&str; 6] = ["card", "note", "p", "q", "r", "s"];
pub(in crate::cdc) const SECRET: &str = "s3cret";
/// The model's first state. The config hides `a.card`.
pub(in crate::cdc) const SCHEMA: &str = "CREATE TABLE a (id int PRIMARY KEY, note text, card text, p text); \
    CREATE TABLE b (id int PRIMARY KEY, q text); INSERT INTO a VALUES (0, 'n', 's3cret', 'p')";

#[derive(Clone)]
struct Column {
    name: &'static str,
    number: u16,
    is_secret: bool,
    /// The number of the step that has last changed it.
    changed_at: u32,
}

#[derive(Clone)]
struct Table {
    oid: u32,
    last_number: u16,
    columns: Vec<Column>,
    dropped: Vec<Column>,
}

#[derive(Debug, Clone, Copy)]
pub(in crate::cdc) enum Step {
    Write(&'static str),
    Add(&'static str, &'static str),
    Drop(&'static str, &'static str),
    Rename(&'static str, &'static str, &'static str),
    Move(&'static str, &'static str),
    /// Creates the second table with the columns and the rows of the first.
    Copy(&'static str, &'static str),
    DropTable(&'static str),
    Restart,
}

/// A database, and the steps that are generated for it.
pub(in crate::cdc) struct Model {
    tables: BTreeMap<&'static str, Table>,
    /// MySQL's stream has DDL, and PostgreSQL's has numbers.
    has_ddl: bool,
    rng: StdRng,
    queue: Vec<Step>,
    writes: u32,
}

impl Model {
    pub(in crate::cdc) fn new(seed: u64, has_ddl: bool) -> Self {
        let table = |oid, names: &[&'static str]| {
            let column =
                |(name, number)| Column { name, number, is_secret: name == "card", changed_at: 0 };
            let columns: Vec<_> = names.iter().copied().zip(1..).map(column).collect();
            Table { oid, last_number: columns.len() as u16, columns, dropped: Vec::new() }
        };
        let tables = [("a", table(1, &["id", "note", "card", "p"])), ("b", table(2, &["id", "q"]))];
        let rng = StdRng::seed_from_u64(seed);
        Self { tables: tables.into(), has_ddl, rng, queue: Vec::new(), writes: 2 }
    }

    /// Applies a random step, and returns it with its SQL.
    pub(in crate::cdc) fn step(&mut self) -> (Step, String) {
        loop {
            let Some(step) = self.queue.pop() else {
                self.queue = self.plan();
                self.queue.reverse();
                continue;
            };
            match self.apply(step) {
                Some(sql) => return (step, sql),
                None if matches!(step, Step::Copy(..)) => self.queue.clear(),
                None => {}
            }
        }
    }

    /// The columns that have a secret, as `table.column`.
    pub(in crate::cdc) fn secrets(&self) -> BTreeSet<String> {
        let of_table = |(name, table): (&&str, &Table)| {
            let secrets = table.columns.iter().filter(|it| it.is_secret);
            Vec::from_iter(secrets.map(|it| format!("{name}.{}", it.name)))
        };
        self.tables.iter().flat_map(of_table).collect()
    }

    fn plan(&mut self) -> Vec<Step> {
        let existing = Vec::from_iter(self.tables.keys().copied());
        let rng = &mut self.rng;
        let (table, other) = (*existing.choose(rng).unwrap(), *TABLES.choose(rng).unwrap());
        let [one, two] = [(); 2].map(|()| *COLUMNS.choose(rng).unwrap());
        let own = self.tables[table].columns.choose(rng).unwrap().name;
        let change = |table| match (one, two) {
            ("card" | "note", _) => Step::Rename(table, own, two),
            ("p" | "q", _) => Step::Add(table, two),
            _ => Step::Drop(table, own),
        };
        match rng.random_range(0..16) {
            0..4 => vec![Step::Write(table)],
            4 | 5 => vec![change(table)],
            6 => vec![Step::Rename(table, own, one), Step::Add(table, own)],
            7 => vec![Step::Drop(table, one), Step::Rename(table, own, one), Step::Add(table, own)],
            8 => vec![
                Step::Rename(table, own, "swap"),
                Step::Rename(table, one, own),
                Step::Rename(table, "swap", one),
            ],
            9 => vec![Step::Move(table, other)],
            10 => vec![Step::Copy(table, other)],
            // An online schema change.
            11 => vec![
                Step::Restart,
                Step::Copy(table, other),
                change(other),
                Step::Write(other),
                Step::DropTable(table),
                Step::Move(other, table),
                Step::Write(table),
            ],
            12 => vec![Step::DropTable(table)],
            // Two columns change their names, and get them back after a row.
            13 => {
                let swap = [(own, "swap"), (one, own), ("swap", one)];
                let swap = swap.map(|(old, new)| Step::Rename(table, old, new));
                [&swap[..], &[Step::Write(table)], &swap].concat()
            }
            // A column is renamed in an uncaptured copy, which is captured later.
            14 => vec![
                Step::Copy(table, "x1"),
                Step::Rename("x1", own, one),
                Step::Move("x1", other),
                Step::Write(other),
            ],
            _ => vec![Step::Restart],
        }
    }

    /// Returns `None` if the step does not fit the database.
    fn apply(&mut self, step: Step) -> Option<String> {
        self.writes += 1;
        let changed_at = self.writes;
        let find = |table: &Table, name| table.columns.iter().position(|it| it.name == name);
        Some(match step {
            Step::Write(name) => {
                let value = |it: &Column| if it.is_secret { SECRET } else { "plain" };
                let values = self.tables.get(name)?.columns[1..].iter().map(value);
                let values: String = values.flat_map(|it| [", '", it, "'"]).collect();
                format!("INSERT INTO {name} VALUES ({}{values})", self.writes)
            }
            Step::Add(name, column) => {
                let table = self.tables.get_mut(name).filter(|it| find(it, column).is_none())?;
                table.last_number += 1;
                let number = table.last_number;
                table.columns.push(Column { name: column, number, is_secret: false, changed_at });
                format!("ALTER TABLE {name} ADD {column} text")
            }
            Step::Drop(name, column) => {
                let table = self.tables.get_mut(name)?;
                let dropped = table.columns.remove(find(table, column).filter(|at| *at > 0)?);
                table.dropped.push(Column { changed_at, ..dropped });
                format!("ALTER TABLE {name} DROP COLUMN {column}")
            }
            Step::Rename(name, old, new) => {
                let table = self.tables.get_mut(name).filter(|it| find(it, new).is_none())?;
                let at = find(table, old).filter(|at| *at > 0)?;
                (table.columns[at].name, table.columns[at].changed_at) = (new, changed_at);
                format!("ALTER TABLE {name} RENAME COLUMN {old} TO {new}")
            }
            Step::Move(_, to) | Step::Copy(_, to) if self.tables.contains_key(to) => return None,
            Step::Move(from, to) => {
                let table = self.tables.remove(from)?;
                self.tables.insert(to, table);
                format!("ALTER TABLE {from} RENAME TO {to}")
            }
            Step::Copy(from, to) => {
                let columns = self.tables.get(from)?.columns.iter().zip(1..);
                let columns: Vec<_> =
                    columns.map(|(it, number)| Column { number, changed_at, ..*it }).collect();
                let last_number = columns.len() as u16;
                self.tables.insert(
                    to,
                    Table { oid: self.writes, last_number, columns, dropped: Vec::new() },
                );
                let rows = format!("INSERT INTO {to} SELECT * FROM {from}");
                match (self.has_ddl, self.writes % 2) {
                    (true, 0) => format!("CREATE TABLE {to} LIKE {from}; {rows}"),
                    (true, _) => format!("CREATE TABLE {to} AS SELECT * FROM {from}"),
                    _ => format!("CREATE TABLE {to} (LIKE {from} INCLUDING ALL); {rows}"),
                }
            }
            Step::DropTable(name) if self.tables.len() > 1 => {
                self.tables.remove(name)?;
                format!("DROP TABLE {name}")
            }
            Step::DropTable(_) => return None,
            Step::Restart => String::new(),
        })
    }

    /// PostgreSQL's present catalog, for a slot that has no row from before the step `horizon`.
    fn attributes(&self, oid: u32, horizon: u32) -> Vec<Attribute> {
        let Some(table) = self.tables.values().find(|it| it.oid == oid) else { return Vec::new() };
        let attribute =
            |it: &Column, state| Attribute { name: it.name.to_owned(), number: it.number, state };
        let state =
            |it: &Column| if it.changed_at < horizon { State::Settled } else { State::Recent };
        let live = table.columns.iter().map(|it| attribute(it, state(it)));
        let dropped = table.dropped.iter().filter(|it| it.changed_at >= horizon);
        let mut all = Vec::from_iter(live.chain(dropped.map(|it| attribute(it, State::Uncertain))));
        all.sort_by_key(|it| it.number);
        all
    }

    fn layout(&self, table: &str) -> Layout {
        let Table { oid, columns, .. } = &self.tables[table];
        let column = |it: &Column| (it.name.to_owned(), if self.has_ddl { 0 } else { it.number });
        Layout {
            oid: if self.has_ddl { 0 } else { *oid },
            columns: columns.iter().map(column).collect(),
            ..Layout::default()
        }
    }
}

/// Follows an error as an operator does who knows the data. `secrets` are the columns that have had
/// a secret. The lists are the config's hidden and reviewed columns, without `prefix`.
pub(in crate::cdc) fn review(
    error: &Error,
    prefix: &str,
    secrets: &BTreeSet<String>,
    [hidden, reviewed]: &mut [BTreeSet<String>; 2],
) {
    let text = error.to_string();
    assert!(text.contains(REVIEWED_KEY) && !text.contains(SECRET), "{text}");
    let (_, advice) = text.split_once("may be in ").or(text.rsplit_once(", add ")).unwrap();
    let named = advice.split([' ', ',']).filter_map(|word| word.strip_prefix(prefix));
    let named = named.filter(|word| word.contains('.') && *word != REVIEWED_KEY);
    for column in named {
        let is_dropped = !text.contains("may be in ");
        let list =
            if secrets.contains(column) && !is_dropped { &mut *hidden } else { &mut *reviewed };
        assert!(list.insert(column.to_owned()), "the advice did not help: {text}");
    }
}

pub(super) fn guard(hidden: &str, reviewed: &str, offset: Option<&SourceOffset>) -> Guard {
    let hidden = Vec::from_iter(hidden.split(',').map(str::to_owned));
    let exposure = move |column: &str| match column {
        "a.short" => 3,
        _ if hidden.iter().any(|it| it == column) => 0,
        _ => WHOLE,
    };
    Guard::new(Box::new(exposure), Patterns::parse(reviewed).unwrap(), Patterns::default(), offset)
        .unwrap()
}

/// Follows statements with one clause each: `old>new`, `>added`, `dropped>`, or `first`.
fn alter(guard: &mut Guard, table: &str, clauses: &str) {
    for clause in clauses.split_whitespace() {
        let names = clause.split_once('>').map(|(old, new)| {
            (Some(old).filter(|name| !name.is_empty()), Some(new).filter(|name| !name.is_empty()))
        });
        guard.handle_alter(table, !table.starts_with('x'), names.as_slice(), clause == "first");
    }
}

pub(super) fn stored(guard: &mut Guard) -> SourceOffset {
    let mut offset = SourceOffset::new();
    guard.add_to_offset(&mut offset).unwrap();
    offset
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Bug {
    None,
    ForgetsAtRestart,
    IgnoresRenames,
    NumbersByName,
    TrustsNewTables,
}

/// Returns how many rows were published, or the steps that led to a secret among them.
fn simulate(seed: u64, has_ddl: bool, bug: Bug) -> Result<usize, Vec<Step>> {
    let (mut model, mut steps, mut rows) = (Model::new(seed, has_ddl), Vec::new(), 0);
    let mut lists = [BTreeSet::from(["a.card".to_owned()]), BTreeSet::new()];
    let is_captured = |table: &str| !table.starts_with('x');
    let start = |model: &Model, lists: &[BTreeSet<String>; 2], offset: Option<&SourceOffset>| {
        let [hidden, reviewed] = lists.clone().map(|it| Vec::from_iter(it).join(","));
        let tables = if bug == Bug::TrustsNewTables { r",\w+" } else { "" };
        let mut guard = guard(&hidden, &(reviewed + tables), offset);
        if guard.is_blank() {
            for table in model.tables.keys().filter(|it| is_captured(it)) {
                guard.trust((*table).to_owned(), model.layout(table), false);
            }
        }
        guard
    };
    let mut guard = start(&model, &lists, None);
    // PostgreSQL's task reads the rows of its backlog with the catalog of a later time.
    let (mut backlog, mut horizon) = (Vec::new(), 1);
    for _ in 0..60 {
        let (step, _) = model.step();
        steps.push(step);
        match step {
            Step::Restart => {
                let offset = (bug != Bug::ForgetsAtRestart).then_some(stored(&mut guard));
                guard = start(&model, &lists, offset.as_ref());
            }
            _ if !has_ddl => {}
            Step::Rename(..) if bug == Bug::IgnoresRenames => {}
            Step::Add(table, new) => alter(&mut guard, table, &format!(">{new}")),
            Step::Drop(table, old) => alter(&mut guard, table, &format!("{old}>")),
            Step::Rename(table, old, new) => alter(&mut guard, table, &format!("{old}>{new}")),
            Step::Move(from, to) => {
                guard.handle_move(from, is_captured(from), to);
                guard.handle_drop(|id| id == from);
            }
            Step::Copy(_, to) if is_captured(to) => guard.handle_create(to),
            Step::DropTable(table) => guard.handle_drop(|id| id == table),
            Step::Copy(..) | Step::Write(_) => {}
        }
        if let Step::Write(table) | Step::Copy(_, table) = step
            && is_captured(table)
        {
            let mut secrets = model.secrets();
            secrets.retain(|it| it.starts_with(&format!("{table}.")));
            backlog.push((table, model.layout(table), secrets));
        }
        if !has_ddl && !model.rng.random_bool([1.0, 0.3, 0.1][seed as usize % 3]) {
            continue;
        }
        for (table, written, secrets) in backlog.drain(..) {
            let mut layout = written.clone();
            if !has_ddl {
                let horizon = if bug == Bug::NumbersByName { u32::MAX } else { horizon };
                let attributes = model.attributes(written.oid, horizon);
                layout.columns =
                    identify(&Vec::from_iter(written.names().map(String::as_str)), &attributes);
                layout.may_omit = numbers::may_omit(&attributes);
                let is_right = written.columns.iter().all(|(name, number)| {
                    [0, *number].iter().any(|it| layout.columns.contains(&(name.clone(), *it)))
                });
                assert!(is_right || bug == Bug::NumbersByName, "seed {seed}: {steps:?}");
            }
            while let Err(error) = guard.accept(table, &layout) {
                review(&error, "", &secrets, &mut lists);
                guard = start(&model, &lists, Some(&stored(&mut guard)));
            }
            if !secrets.is_subset(&lists[0]) {
                return Err(steps);
            }
            rows += 1;
            if !std::mem::take(&mut lists[1]).is_empty() {
                guard = start(&model, &lists, Some(&stored(&mut guard)));
            }
        }
        if model.rng.random_bool(0.3) {
            horizon = model.writes + 1;
        }
    }
    Ok(rows)
}

#[test]
fn no_sequence_of_schema_changes_publishes_a_hidden_value() {
    for has_ddl in [true, false] {
        let run = |seed| {
            simulate(seed, has_ddl, Bug::None)
                .unwrap_or_else(|steps| panic!("seed {seed}, has_ddl {has_ddl}: {steps:?}"))
        };
        assert!((0..300).map(run).sum::<usize>() > 1000);
    }
}

mod long {
    use super::*;

    #[test]
    fn no_sequence_of_many_publishes_a_hidden_value() {
        for (seed, has_ddl) in (300..2000).flat_map(|seed| [(seed, true), (seed, false)]) {
            let result = simulate(seed, has_ddl, Bug::None);
            assert!(result.is_ok(), "seed {seed}, has_ddl {has_ddl}: {result:?}");
        }
    }
}

#[test]
fn the_simulation_finds_planted_bugs() {
    for (has_ddl, bug) in [
        (true, Bug::ForgetsAtRestart),
        (true, Bug::IgnoresRenames),
        (false, Bug::NumbersByName),
        (false, Bug::TrustsNewTables),
    ] {
        assert!((0..300).any(|seed| simulate(seed, has_ddl, bug).is_err()), "{bug:?}");
    }
}

/// Each column has its place as its number, unless a colon precedes another.
pub(super) fn layout(oid: u32, columns: &str) -> Layout {
    let column = |(column, place): (&str, u16)| match column.split_once(':') {
        Some((name, number)) => (name.to_owned(), number.parse().unwrap()),
        None => (column.to_owned(), if oid == 0 { 0 } else { place }),
    };
    Layout { oid, columns: columns.split(' ').zip(1..).map(column).collect(), ..Layout::default() }
}

#[track_caller]
pub(super) fn assert_outcome(result: Result<()>, expected: Option<&str>, case: &str) {
    match (result.map_err(|error| error.to_string()), expected) {
        (Err(error), Some(expected)) if error.contains(expected) => {}
        (Ok(()), None) => {}
        (result, _) => panic!("{case}: {result:?} instead of {expected:?}"),
    }
}

#[test]
fn a_layout_is_rejected_only_if_it_may_have_hidden_values() {
    for (table, oid, columns, expected) in [
        ("a", 1, "id note card added", None),
        ("a", 1, "id renamed card", None),
        ("a", 1, "id card:3", None),
        ("a", 1, "id note other", None),
        ("b", 2, "id card added", None),
        ("a", 9, "id note card", Some("a is new")),
        ("c", 9, "id title", Some("c is new")),
        ("c", 0, "id title", Some("c is new")),
        ("a", 1, "id note", Some("lacks the column a.card")),
        ("a", 1, "id note number", Some("a.number")),
        ("a", 1, "id note short", Some("a.short")),
        ("a", 1, "id note number card", Some("a.number")),
        ("a", 1, "id card note", Some("a.note")),
        ("a", 1, "id note:3 card:4", Some("a.note")),
        ("b", 1, "id note card", Some("b.card")),
        ("c", 1, "key text number", Some("c.number")),
        ("c", 9, "CARD", Some("c.CARD")),
        ("c", 9, "id note number", Some("c.number")),
    ] {
        let mut guard = guard("a.card,a.other", "", None);
        guard.trust("a".into(), layout(1, "id note card"), false);
        guard.trust("b".into(), layout(2, "id card"), false);
        assert_outcome(guard.accept(table, &layout(oid, columns)), expected, columns);
    }
}

#[test]
fn ddl_explains_only_the_changes_that_it_names() {
    for (clauses, columns, expected) in [
        ("card> >n", "id note n", None),
        (">n first", "n id note card", None),
        ("first", "id card note", None),
        ("note>text", "id text card", None),
        ("card> >card >n", "id note card n", None),
        (">n", "id note w n", Some("a.w")),
        (">n", "id card note n", Some("a.note")),
        ("card>misread", "id note w", Some("a.w")),
        ("note> >card", "id note card", Some("a.note")),
        ("w>v >card", "id note v card", Some("a.v")),
        (">card first", "id card note w", Some("a.w")),
        (">n", "id note n", Some("lacks")),
    ] {
        let mut first = guard("a.card", "", None);
        first.trust("a".into(), layout(0, "id note card"), true);
        first.handle_backlog_end();
        alter(&mut first, "a", clauses);
        let second = guard("a.card", "", Some(&stored(&mut first)));
        assert_outcome(second.check("a", &layout(0, columns)), expected, clauses);
    }
}

#[test]
fn the_review_of_a_drop_covers_no_new_name() {
    for (reviewed, columns, expected) in [
        ("a.card", "id note", None),
        ("a.card,a", "id note w:0", Some("a.w")),
        ("a.card", "id:0 note:0 card:0", Some("was dropped before")),
        ("a", "id:0 note:0 card:0", Some("a.note")),
        ("a.id,a.note", "id:0 note:0 card:0", None),
        ("a", "id:0 card:0 note:0", Some("a.note")),
    ] {
        let mut guard = guard("a.card", reviewed, None);
        guard.trust("a".into(), layout(1, "id note card"), false);
        assert_outcome(guard.check("a", &layout(1, columns)), expected, columns);
    }
}

#[test]
fn an_include_list_stops_for_moved_values_and_not_for_a_shared_name() {
    for (oid, clauses, table, columns, expected) in [
        (3, "", "c", "id name", None),
        (3, "", "c", "id mask", Some("c.mask")),
        (2, "", "b", "id name", Some("b.name")),
        (1, "", "a", "id note mask:4", None),
        (1, "", "a", "id note:3 mask:4", Some("a.note")),
        (0, ">nots nots>text", "b", "id text", None),
        (0, "card>name", "c", "id name", Some("c.name")),
    ] {
        let included = Patterns::parse(r"a.id,a.note,a.mask,b\..*,c.id,c\.name,c.mask").unwrap();
        let own = included.clone();
        let exposure = move |column: &str| {
            if own.position(column).is_some() && column != "a.mask" { WHOLE } else { 0 }
        };
        let mut guard =
            Guard::new(Box::new(exposure), Patterns::default(), included, None).unwrap();
        guard.trust("a".into(), layout(oid.min(1), "id note name mask"), false);
        guard.trust("b".into(), layout(oid.min(1) * 2, "id"), false);
        alter(&mut guard, table, clauses);
        assert_outcome(guard.check(table, &layout(oid, columns)), expected, columns);
    }
}

#[test]
fn after_a_skipped_log_any_new_column_and_any_later_table_is_suspect() {
    let tables =
        |columns| [("a", "id card"), ("b", columns)].map(|it| (it.0.to_owned(), layout(0, it.1)));
    let mut first = guard("a.card", "b", None);
    tables("id").into_iter().for_each(|(id, layout)| first.trust(id, layout, true));
    assert_outcome(first.handle_skip(&tables("id n").into()), Some("b.n"), "a new column");
    first.handle_skip(&tables("id").into()).unwrap();
    let mut second = guard("a.card", "", Some(&stored(&mut first)));
    second.handle_create("c");
    second.handle_move("x1", false, "b");
    for table in ["b", "c"] {
        assert_outcome(second.check(table, &layout(0, "id n")), Some("is new"), table);
    }
}

#[test]
fn a_pattern_that_hides_nothing_is_reported() {
    for (patterns, reviewed, missing, is_reported) in [
        ("a.card", "", "", false),
        (r"a\.gone,a.card", "", "a.gone", true),
        ("a.gone", "a.gone", "", false),
        ("a.gone.*,b.card", "", "", true),
    ] {
        let (mut guard, report) = (guard("a.card", reviewed, None), Report::default());
        guard.trust("a".into(), layout(1, "card"), false);
        let found = guard.report_unmatched(
            &[&Patterns::parse(patterns).unwrap()],
            &["a.card".into()],
            &[],
            &report,
        );
        assert_eq!((&*found.join(","), !report.problems().is_empty()), (missing, is_reported));
    }
}

/// The fixture of the stored format. Later releases must read it.
#[test]
fn a_stored_field_keeps_its_tables_and_names() {
    let offset = |text: &str| SourceOffset::from_iter([(FIELD.to_owned(), text.into())]);
    let field = "\
        eJyNkd0KwjAMhd8l10VUUGGPIXhVhmRrxELXSrqJInt3k1XwB0FvSpqefjmnvUGPTaAM1Q1Ql4DXNPRaJe+g2hho\
        Uxi6KAprQVpmURsLLbKUy7oeDRx97hNfoYJdpMspoI8kh5DTwK2iraqaL/T5K/0dtSUBtR8csagq9wW1/mXUAEah\
        CP6F9Id1uRd6YpqGonNaWIggB0xdOpf9NEZaPu+ZErty4YAh0zjKoIhdeeRJWAHOijGIQ9cQPzsaz+dHdtGvilnz\
        iLl6j1kgC/kGTcOkY4q/gq3HO/ownTY=";
    let guard = guard("a.card", "c,d", Some(&offset(field)));
    assert!(guard.check("a", &layout(7, "id card")).is_ok() && !guard.is_blank());
    assert!(guard.check("a", &layout(7, "id")).is_err());
    assert!(guard.check("c", &layout(8, "number")).is_err());
    assert!(guard.check("d", &layout(6, "id n:3")).is_ok());
    assert!(guard.check("d", &layout(6, "id card")).is_err());
    assert!(check_offset(&offset("AAAA")).is_err() && check_offset(&SourceOffset::new()).is_ok());
}

#[test]
fn too_many_columns_for_an_offset_are_an_error() {
    let (mut guard, mut rng) = (guard("a.card", "", None), StdRng::seed_from_u64(0));
    let names = (0..30_000).map(|_| format!("{:x}", rng.random::<u128>()));
    guard.trust("a".into(), Layout::of_names(names), false);
    let error = guard.add_to_offset(&mut SourceOffset::new()).unwrap_err();
    assert!(error.to_string().contains("512 KiB"), "{error}");
}
