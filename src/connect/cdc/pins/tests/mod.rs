//! Tests of the pins without a database, and the generator of schema changes for those with one.

use std::io::Read;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use flate2::{Compression, read::ZlibEncoder};
use ottla_connect_api::Review;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use serde_json::{Value as Json, json};

use super::*;
use crate::tests::support::{Reports, assert_fatal};

/// Every error that requests a review has this.
pub(crate) const REVIEW: &str = "run: ottla connect review";
const TABLES: [&str; 6] = ["a", "b", "c", "_a_gho", "x1", "x2"];
const COLUMNS: [&str; 6] = ["card", "note", "p", "q", "r", "s"];
pub(crate) const SECRET: &str = "s3cret";
/// The model's first state. The config hides `a.card`.
pub(crate) const SCHEMA: &str = "CREATE TABLE a (id int PRIMARY KEY, note text, card text, p text); \
    CREATE TABLE b (id int PRIMARY KEY, q text); INSERT INTO a VALUES (0, 'n', 's3cret', 'p')";

#[derive(Clone)]
struct Column {
    name: &'static str,
    is_secret: bool,
}

struct Table {
    columns: Vec<Column>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Step {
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
pub(crate) struct Model {
    tables: BTreeMap<&'static str, Table>,
    /// MySQL's stream has DDL, and PostgreSQL's has numbers.
    has_ddl: bool,
    rng: StdRng,
    queue: Vec<Step>,
    writes: u32,
}

impl Model {
    pub(crate) fn new(seed: u64, has_ddl: bool) -> Self {
        let table = |names: &[&'static str]| {
            let column = |name: &&'static str| Column { name, is_secret: *name == "card" };
            Table { columns: names.iter().map(column).collect() }
        };
        let tables = [("a", table(&["id", "note", "card", "p"])), ("b", table(&["id", "q"]))];
        let rng = StdRng::seed_from_u64(seed);
        Self { tables: tables.into(), has_ddl, rng, queue: Vec::new(), writes: 2 }
    }

    /// Applies a random step, and returns it with its SQL.
    pub(crate) fn step(&mut self) -> (Step, String) {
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
    pub(crate) fn secrets(&self) -> BTreeSet<String> {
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
                table.columns.push(Column { name: column, is_secret: false });
                format!("ALTER TABLE {name} ADD {column} text")
            }
            Step::Drop(name, column) => {
                let table = self.tables.get_mut(name)?;
                table.columns.remove(find(table, column).filter(|at| *at > 0)?);
                format!("ALTER TABLE {name} DROP COLUMN {column}")
            }
            Step::Rename(name, old, new) => {
                let table = self.tables.get_mut(name).filter(|it| find(it, new).is_none())?;
                let at = find(table, old).filter(|at| *at > 0)?;
                table.columns[at].name = new;
                format!("ALTER TABLE {name} RENAME COLUMN {old} TO {new}")
            }
            Step::Move(_, to) | Step::Copy(_, to) if self.tables.contains_key(to) => return None,
            Step::Move(from, to) => {
                let table = self.tables.remove(from)?;
                self.tables.insert(to, table);
                format!("ALTER TABLE {from} RENAME TO {to}")
            }
            Step::Copy(from, to) => {
                let columns = self.tables.get(from)?.columns.clone();
                self.tables.insert(to, Table { columns });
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
}

/// Does what an operator does who knows which `table.column` has had a secret: hides those that
/// the review would publish, or else approves it.
pub(crate) fn review(reports: &Reports, secrets: &BTreeSet<String>, hidden: &mut BTreeSet<String>) {
    let count = hidden.len();
    for reviewed in Review::new(&reports.pins().lock()).tables {
        let (_, table) = reviewed.table.split_once('.').unwrap();
        let columns = reviewed.proposed.unwrap().columns.into_iter();
        hidden.extend(
            columns.map(|it| format!("{table}.{}", it.name)).filter(|it| secrets.contains(it)),
        );
    }
    if hidden.len() == count {
        reports.approve();
    }
}

/// Adds the field in which release 0.5.0 kept its `memory` of the columns.
pub(crate) fn add_former_field(offset: &mut SourceOffset, memory: &Json) {
    let (json, mut bytes) = (memory.to_string(), Vec::new());
    ZlibEncoder::new(json.as_bytes(), Compression::default()).read_to_end(&mut bytes).unwrap();
    offset.insert("ottla_columns".to_owned(), BASE64_STANDARD.encode(bytes).into());
}

/// A table without numbers, in which the config hides `card`.
fn table(names: &str) -> Observed {
    let column = |name| PinnedColumn::new(name, 0, exposure(name));
    Layout { oid: 0, columns: names.split(' ').map(column).collect() }.into()
}

fn exposure(column: &str) -> usize {
    if column.ends_with("card") { 0 } else { WHOLE }
}

async fn open(reports: &Reports, offset: &SourceOffset) -> PinnedTables {
    let source = PinSource { connector: "c".to_owned(), store: reports.pins() };
    PinnedTables::open(source, true, Some(offset)).await.unwrap()
}

async fn first_start(names: &str) -> Reports {
    let reports = Reports::default();
    let mut pinned = open(&reports, &SourceOffset::new()).await;
    pinned.trust("d.a", &table(names));
    pinned.store().await.unwrap();
    reports
}

#[tokio::test]
async fn a_replayed_backlog_needs_one_review_for_each_layout_and_no_layout_returns() {
    let (reports, mut offset) = (first_start("id note card").await, SourceOffset::new());
    let mut reviews = 0;
    let mut pinned = loop {
        let mut pinned = open(&reports, &offset).await;
        let mut replay = || {
            pinned.accept("d.a", &table("id note card"))?;
            pinned.handle_end(|_| true, "has lost its column note");
            pinned.accept("d.a", &table("id card"))?;
            pinned.handle_add("d.a", "N");
            pinned.accept("d.a", &table("id card n"))?;
            pinned.accept("d.a", &table("id n card"))
        };
        let result = replay();
        pinned.store().await.unwrap();
        if result.is_ok() {
            break pinned;
        }
        assert_fatal(result, REVIEW);
        reports.approve();
        reviews += 1;
        assert!(reviews <= 2);
    };
    assert_eq!(reviews, 2);
    pinned.add_to_offset(&mut offset);
    assert_fatal(pinned.accept("d.a", &table("id card n")), "column card in place of n");
    open(&reports, &offset).await.store().await.unwrap();
    assert_eq!(reports.pins().lock()["d.a"].versions.len(), 1);
}

#[tokio::test]
async fn a_logged_rename_outlasts_a_reset_of_the_offsets() {
    let reports = first_start("id note card").await;
    let mut pinned = open(&reports, &SourceOffset::new()).await;
    pinned.handle_end(|_| true, "has had its column card renamed to note");
    pinned.store().await.unwrap();
    let mut pinned = open(&reports, &SourceOffset::new()).await;
    pinned.handle_skip();
    assert_fatal(pinned.accept("d.a", &table("id note card")), "card renamed to note");
}

#[tokio::test]
async fn a_review_shows_both_halves_of_a_swap() {
    let reports = first_start("id note card").await;
    let mut pinned = open(&reports, &SourceOffset::new()).await;
    let halves = ["card renamed to note", "note renamed to card"];
    for half in halves {
        pinned.handle_end(|_| true, &format!("has had its column {half}"));
    }
    for half in halves {
        assert_fatal(pinned.accept("d.a", &table("id note card")), half);
    }
}

#[tokio::test]
async fn a_config_that_hides_nothing_removes_the_pins_only_after_a_review() {
    let reports = first_start("id card").await;
    let source = || PinSource { connector: "c".to_owned(), store: reports.pins() };
    assert_fatal(PinnedTables::open(source(), false, None).await, "the config now publishes");
    reports.approve();
    let mut pinned = PinnedTables::open(source(), false, None).await.unwrap();
    assert!(pinned.accept("d.b", &table("id")).is_ok() && reports.pins().lock().is_empty());
}

#[tokio::test]
async fn an_import_passes_only_what_the_former_release_would_have_passed() {
    let altered = |added: &[&str], removed: &[&str]| json!({"added": added, "removed": removed, "is_reordered": false});
    for (altered, hidden_name, present, reviewed, passes) in [
        (altered(&[], &[]), "card", "id note card", "", true),
        (altered(&["n"], &["note"]), "card", "id card n", "", true),
        (altered(&[], &[]), "card", "id note w", "", false),
        (altered(&[], &[]), "card", "id card note", "", false),
        (altered(&["w"], &["card"]), "w", "id note w", "", false),
        (altered(&["w"], &["card"]), "w", "id note w", "d.a.w", true),
        (altered(&["card", "note"], &["card", "note"]), "note", "id note card", "", false),
    ] {
        let layout = json!({"oid": 0, "columns": [["id", 0], ["note", 0], ["card", 0]]});
        let known =
            json!({"layout": layout, "history": "Unexplained", "sources": [], "altered": altered});
        let memory = json!({"tables": {"d.a": known}, "names": {hidden_name: "d.a.card"}});
        let (reports, mut offset) = (Reports::default(), SourceOffset::new());
        add_former_field(&mut offset, &memory);
        let mut pinned = open(&reports, &offset).await;
        let catalog = BTreeMap::from([("d.a".to_owned(), table(present))]);
        let memory = import::Memory::read(Some(&offset)).unwrap().unwrap();
        memory.import(&mut pinned, &catalog, &Patterns::parse(reviewed).unwrap(), &exposure);
        pinned.store().await.unwrap();
        let result = open(&reports, &offset).await.accept("d.a", &table(present));
        assert_eq!(result.is_ok(), passes, "{present}: {result:?}");
    }
}
