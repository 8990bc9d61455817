//! The repairs in a seeded simulation of a database, a task that crashes, and a sink.

use ottla_connect_api::{Data, LossChanges, Losses, RawConfig, Schema, Type, Value};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde_json::json;

use super::*;
use crate::{
    envelope::{Event as Change, Op, Output},
    tests::support,
};

const TABLES: [&str; 2] = ["d.a", "d.b"];
const GAP_FIELD: &str = "gap.*";
const STEPS: usize = 150;

/// Each row's value is its table's generation, and the index of its change.
type Rows = BTreeMap<i64, (i64, i64)>;

fn settings(keys: &str) -> Common {
    let pairs = keys.split_whitespace().filter_map(|pair| pair.split_once('='));
    let mut config = RawConfig::from([("ottla.exact.copy".to_owned(), "true".to_owned())]);
    config.extend(pairs.map(|(key, value)| (key.to_owned(), value.to_owned())));
    support::settings(config)
}

fn start(settings: &Common, offset: Option<&SourceOffset>, now_ms: i64) -> Repairs {
    let context = Context {
        connector: "shop".to_owned(),
        report: Report::default(),
        outputs: OutputTopics::default(),
        gap_field: GAP_FIELD,
        partial: ["d.partial".to_owned()].into(),
        now_ms,
    };
    Repairs::new(settings, context, offset).unwrap()
}

fn offset(repairs: &mut Repairs) -> SourceOffset {
    let mut offset = SourceOffset::new();
    repairs.add_to_offset(&mut offset);
    offset
}

fn problems(repairs: &mut Repairs) -> Vec<String> {
    offset(repairs);
    repairs.report.problems().into_keys().collect()
}

/// Repairs an empty table, and returns its markers.
fn repair(repairs: &mut Repairs, table: &str) -> Vec<Marker> {
    assert!(repairs.due().iter().any(|due| due == table) && repairs.open(table, table));
    repairs.start();
    let markers = repairs.wrap(Vec::new(), Ok(true));
    assert!(repairs.drain(1).is_empty());
    markers.iter().filter_map(Record::marker).collect()
}

#[derive(Clone, Copy)]
enum Event {
    Write(i64, Option<(i64, i64)>),
    /// Removes all rows without changes.
    Gap,
    /// Another table takes the name.
    Replace,
    /// A row that cannot be published, and that is deleted again.
    BadRow,
}

#[derive(Clone, Copy, PartialEq)]
enum Bug {
    None,
    ForgetsAtRestart,
    BypassesSpool,
    StartsEarly,
    RepairsReplacement,
}

fn record(table: &str, key: i64, row: Option<(i64, i64)>) -> Record {
    let data = |value| Data { value, ..Data::default() };
    let value = row.map_or(Value::Null, |(a, b)| Value::Array([a, b].map(Value::Int64).into()));
    Record {
        topic: table.into(),
        key: data(Value::Int64(key)),
        value: data(value),
        ..Record::default()
    }
}

#[derive(Default)]
struct Replica {
    rows: Rows,
    staged: Option<(i64, Rows)>,
    last_id: i64,
    /// The newest generation that an operator has accepted.
    accepted: i64,
}

impl Replica {
    /// Returns whether the record keeps the protocol, and has no row of a table that must be held.
    fn apply(&mut self, record: &Record) -> bool {
        match record.marker() {
            Some(Marker { id, phase: Phase::Begin, .. }) => {
                self.staged = Some((id, Rows::new()));
                std::mem::replace(&mut self.last_id, id) < id
            }
            Some(Marker { id, .. }) => {
                let staged = self.staged.take().filter(|(begun, _)| *begun == id);
                staged.map(|(_, rows)| self.rows = rows).is_some()
            }
            None => {
                let rows = self.staged.as_mut().map_or(&mut self.rows, |(_, rows)| rows);
                let key = record.key.value.as_i64().unwrap();
                let Value::Array(row) = &record.value.value else {
                    rows.remove(&key);
                    return true;
                };
                let [generation, index] = [0, 1].map(|at| row[at].as_i64().unwrap());
                rows.insert(key, (generation, index));
                generation <= self.accepted
            }
        }
    }
}

#[derive(Default)]
struct Database {
    log: Vec<(usize, Event)>,
    tables: [Rows; 2],
    generations: [i64; 2],
}

impl Database {
    fn change(&mut self, rng: &mut StdRng) {
        let (table, key) = (rng.random_range(0..2), rng.random_range(0..4));
        let event = match rng.random_range(0..30) {
            0 | 1 => Event::Gap,
            2 => Event::Replace,
            3 => Event::BadRow,
            4..10 => Event::Write(key, None),
            _ => Event::Write(key, Some((self.generations[table], self.log.len() as i64))),
        };
        let rows = &mut self.tables[table];
        match event {
            Event::Write(key, Some(row)) => drop(rows.insert(key, row)),
            Event::Write(key, None) => drop(rows.remove(&key)),
            Event::Gap | Event::Replace => rows.clear(),
            Event::BadRow => {}
        }
        self.generations[table] += i64::from(matches!(event, Event::Replace));
        self.log.push((table, event));
    }
}

struct Task {
    repairs: Repairs,
    position: usize,
    /// The snapshot's point, its table and its unread rows.
    snapshot: Option<(usize, usize, Rows)>,
}

impl Task {
    fn poll(&mut self, database: &Database, rng: &mut StdRng, bug: Bug) -> Vec<Record> {
        let (repairs, mut records) = (&mut self.repairs, Vec::new());
        self.snapshot.take_if(|_| !repairs.is_active());
        if let Some(name) = repairs.due().first().filter(|name| repairs.open(name, name)) {
            let table = usize::from(name == TABLES[1]);
            self.snapshot = Some((database.log.len(), table, database.tables[table].clone()));
        }
        if let Some((point, table, rows)) = &mut self.snapshot {
            if self.position == *point || bug == Bug::StartsEarly {
                repairs.start();
            }
            if repairs.is_draining() {
                records = repairs.drain(1);
            } else if repairs.is_started() {
                let row = rows.pop_first().map(|(key, row)| record(TABLES[*table], key, Some(row)));
                let is_lost = rng.random_bool(0.03);
                let outcome =
                    if is_lost { Err(Error::retriable("lost")) } else { Ok(row.is_none()) };
                records = repairs.wrap(row.into_iter().collect(), outcome);
            }
        }
        let next = database.log.get(self.position).filter(|_| !repairs.pauses_stream());
        let Some((table, event)) = next.map(|(table, event)| (TABLES[*table], *event)) else {
            return records;
        };
        self.position += 1;
        match event {
            Event::Replace if bug != Bug::RepairsReplacement => {
                assert!(repairs.handle_replacement(table, "replaced", None));
            }
            Event::Gap | Event::Replace => assert!(repairs.handle_gap(table, "gap")),
            _ if repairs.drops(table, None) => {}
            Event::BadRow => repairs.handle_failure(table, Error::data("bad")).unwrap(),
            Event::Write(key, row) if repairs.spools(table) && bug != Bug::BypassesSpool => {
                repairs.spool(record(table, key, row));
            }
            Event::Write(key, row) => records.push(record(table, key, row)),
        }
        records
    }
}

/// Returns whether every record was allowed, and the copies end equal without a problem.
fn simulate(seed: u64, mut settings: Common, bug: Bug) -> bool {
    let rng = &mut StdRng::seed_from_u64(seed);
    let (mut database, mut copies) =
        (Database::default(), [Replica::default(), Replica::default()]);
    let (mut committed, mut now_ms) = ((0, SourceOffset::new()), 1);
    let restart = |settings: &Common, (position, stored): &(usize, SourceOffset), now_ms| {
        let stored = if bug == Bug::ForgetsAtRestart { &SourceOffset::new() } else { stored };
        Task { repairs: start(settings, Some(stored), now_ms), position: *position, snapshot: None }
    };
    let mut task = restart(&settings, &committed, now_ms);
    for step in 0..4 * STEPS {
        let is_busy = step < STEPS;
        now_ms += if is_busy { rng.random_range(1..3000) } else { MAX_PAUSE_MS / 10 };
        if is_busy && rng.random_bool(0.6) {
            database.change(rng);
        }
        task.repairs.handle_time(now_ms);
        let mut records = task.poll(&database, rng, bug);
        // Without exactly-once delivery, any part of a batch can outlast its offset.
        let mut has_crashed = is_busy && rng.random_bool(0.05);
        records.truncate(if has_crashed {
            rng.random_range(0..=records.len())
        } else {
            usize::MAX
        });
        if !records.iter().all(|it| copies[usize::from(*it.topic == *TABLES[1])].apply(it)) {
            return false;
        }
        let current = (task.position, offset(&mut task.repairs));
        assert_eq!(current.1.contains_key(GAP_FIELD), task.repairs.pending().next().is_some());
        if !has_crashed && rng.random_bool(0.5) {
            task.repairs.handle_commit(&current.1);
            committed = current.clone();
        }
        // An operator resyncs a held table, which commits the offset and restarts the task.
        for (index, table) in TABLES.into_iter().enumerate() {
            let is_held = task.repairs.report.problems().contains_key(&format!("held.{table}"));
            if is_held && !has_crashed && rng.random_bool(0.1) {
                settings.resyncs.insert(table.to_owned(), now_ms);
                copies[index].accepted = database.generations[index];
                (committed, has_crashed) = (current.clone(), true);
            }
        }
        if has_crashed {
            task = restart(&settings, &committed, now_ms);
        }
    }
    let is_equal = |(copy, rows): (&Replica, &Rows)| copy.rows == *rows && copy.staged.is_none();
    copies.iter().zip(&database.tables).all(is_equal) && problems(&mut task.repairs).is_empty()
}

#[test]
fn the_copies_end_equal_and_a_replaced_table_waits_for_a_resync() {
    let settings = settings("");
    for seed in 0..300 {
        assert!(simulate(seed, settings.clone(), Bug::None), "seed {seed}");
    }
}

#[test]
fn the_simulation_finds_planted_bugs() {
    let settings = settings("");
    for bug in
        [Bug::ForgetsAtRestart, Bug::BypassesSpool, Bug::StartsEarly, Bug::RepairsReplacement]
    {
        assert!((0..300).any(|seed| !simulate(seed, settings.clone(), bug)));
    }
}

#[test]
fn repairs_back_off_also_across_restarts() {
    let settings = &settings("");
    let (mut repairs, mut now_ms, mut pauses) = (start(settings, None, 1), 1, Vec::new());
    for is_interrupted in [false, false, false, true, true, true] {
        assert!(repairs.handle_gap("d.a", "gap"));
        let before_ms = now_ms;
        while repairs.due().is_empty() {
            now_ms += 1000;
            repairs.handle_time(now_ms);
        }
        pauses.push((now_ms - before_ms) / 1000);
        if is_interrupted {
            assert!(repairs.open("d.a", "a"));
        } else {
            assert!(repair(&mut repairs, "d.a").iter().all(|marker| marker.id == now_ms));
        }
        repairs = start(settings, Some(&offset(&mut repairs)), now_ms);
    }
    assert_eq!(pauses, [0, 1, 2, 4, 1, 2]);
}

#[test]
fn a_lasting_problem_is_resolved_only_once_the_end_is_committed() {
    let mut repairs = start(&settings("ottla.resync.d.a=5"), Some(&SourceOffset::new()), 1);
    repairs.report.set_past_problem("gap.d.a", "imported".to_owned());
    let before = offset(&mut repairs);
    assert_eq!(problems(&mut repairs), ["gap.d.a", "repair.d.a"]);
    let phases = repair(&mut repairs, "d.a").into_iter().map(|marker| marker.phase);
    assert!(phases.eq([Phase::Begin, Phase::End]));
    assert!(!repairs.handle_commit(&before));
    assert_eq!(problems(&mut repairs), ["gap.d.a"]);
    let after = offset(&mut repairs);
    assert!(repairs.handle_commit(&after) && problems(&mut repairs).is_empty());

    for (keys, stored, is_due) in [
        ("ottla.resync.d.a=5", Some(&after), false),
        ("ottla.resync.d.a=4", Some(&after), true),
        ("ottla.resync.d.a=4", None, false),
        ("", Some(&before), false),
    ] {
        assert_eq!(start(&settings(keys), stored, 2).is_pending("d.a"), is_due, "{keys}");
    }
}

#[test]
fn a_gap_that_no_complete_snapshot_can_repair_is_a_loss() {
    for (keys, table) in [
        ("ottla.exact.copy=false", "d.a"),
        ("snapshot.mode=no_data", "d.a"),
        ("snapshot.include.collection.list=d.b", "d.a"),
        ("", "d.partial"),
    ] {
        let mut repairs = start(&settings(keys), None, 1);
        assert!(!repairs.handle_gap(table, "gap") && !repairs.handle_replacement(table, "", None));
        assert!(repairs.handle_failure(table, Error::fatal("bad")).is_err(), "{keys}");
    }
    let mut repairs = start(&settings("ottla.resync.d.partial=1"), Some(&SourceOffset::new()), 1);
    assert!(!repairs.open("d.partial", "partial"));
    assert_eq!(problems(&mut repairs), ["gap.d.partial"]);
}

/// Does what the runtime does with a record that its converter rejects.
fn reject(repairs: &mut Repairs, topic: &str) -> Result<Vec<Arc<str>>> {
    repairs.outputs.reject(topic.into(), Error::data("incompatible ".repeat(100)));
    repairs.handle_rejections()
}

#[test]
fn a_rejected_record_withholds_only_its_table_and_the_problem_names_the_remedy() {
    let mut repairs = start(&settings(""), None, 1);
    for table in TABLES {
        repairs.handle_record(table, &format!("p.{table}").into(), true);
    }
    assert_eq!(reject(&mut repairs, "p.d.a"), Ok(vec!["p.d.a".into()]));
    assert!(repairs.due().is_empty(), "the repair waits until its need is committed");
    let restarted = start(&settings(""), Some(&offset(&mut repairs)), 2);
    assert_eq!(TABLES.map(|table| restarted.drops(table, None)), [true, false]);
    let problem = &repairs.report.problems()["repair.d.a"];
    for part in
        ["copies of d.a", "because incompatible", "rejected a schema.", "connect restart shop"]
    {
        assert!(problem.contains(part), "{problem}");
    }
}

#[test]
fn a_rejected_record_that_no_repair_can_replace_fails_the_task() {
    for (keys, table, has_key, topic) in [
        ("ottla.exact.copy=false", "d.a", true, "t"),
        ("snapshot.mode=no_data", "d.a", true, "t"),
        ("", "d.partial", true, "t"),
        ("", "d.a", false, "t"),
        ("", "d.a", true, "heartbeats"),
    ] {
        for is_dropped in [false, true] {
            let mut repairs = start(&settings(keys), None, 1);
            repairs.handle_record(table, &"t".into(), has_key);
            if is_dropped {
                repairs.handle_drop(table);
            }
            assert!(reject(&mut repairs, topic).is_err(), "{keys} {table} {has_key} {topic}");
            assert!(repairs.outputs.next_rejection().is_some() && !repairs.is_pending(table));
        }
    }
}

#[test]
fn a_rejection_that_arrives_after_the_drop_of_its_table_is_a_loss_and_leaves_no_need() {
    let mut repairs = start(&settings(""), None, 1);
    repairs.handle_record("d.a", &"t".into(), true);
    repairs.handle_drop("d.a");
    assert!(reject(&mut repairs, "t").is_ok() && problems(&mut repairs) == ["gap.d.a"]);
    repairs.handle_record("d.a", &"t".into(), true);
    assert!(reject(&mut repairs, "t").is_ok() && repairs.drops("d.a", None));
}

#[test]
fn a_drop_is_a_loss_only_after_a_bad_row_or_inside_a_snapshot() {
    let mut repairs = start(&settings(""), None, 1);
    repairs.handle_failure("d.keyless", Error::fatal(NO_KEY)).unwrap();
    repairs.handle_failure("d.bad", Error::data("bad")).unwrap();
    assert!(repairs.handle_gap("d.due", "gap") && repairs.handle_gap("d.started", "gap"));
    assert!(repairs.open("d.started", "t"));
    repairs.start();
    let mut repairs = start(&settings(""), Some(&offset(&mut repairs)), 5000);
    for table in ["d.keyless", "d.bad", "d.due", "d.started"] {
        repairs.handle_drop(table);
    }
    assert_eq!(problems(&mut repairs), ["gap.d.bad", "gap.d.started"]);
    let problem = &repairs.report.problems()["gap.d.bad"];
    assert!(problem.contains("1970-01-01T00:00:00Z") && !problem.contains("resync"), "{problem}");
}

#[test]
fn a_rejection_that_arrives_after_the_end_of_its_repair_fails_that_repair() {
    let (mut repairs, mut now_ms, mut pauses) = (start(&settings(""), None, 1), 1, Vec::new());
    repairs.report.set_past_problem("gap.d.a", "imported".to_owned());
    assert!(repairs.handle_gap("d.a", "gap"));
    for _ in 0..8 {
        repair(&mut repairs, "d.a");
        reject(&mut repairs, "d.a").unwrap();
        let (stored, before_ms) = (offset(&mut repairs), now_ms);
        assert!(!repairs.handle_commit(&stored));
        while repairs.due().is_empty() {
            now_ms += 1000;
            repairs.handle_time(now_ms);
        }
        pauses.push((now_ms - before_ms) / 1000);
    }
    assert_eq!(pauses, [1, 2, 4, 8, 16, 32, 64, 128]);
    assert_eq!(problems(&mut repairs), ["gap.d.a", "repair.d.a"]);
    let problem = &repairs.report.problems()["repair.d.a"];
    assert!(problem.contains("1970-01-01T00:00:00Z, because gap"), "{problem}");
}

#[test]
fn the_spool_and_the_problems_are_bounded() {
    let mut repairs = start(&settings(""), None, 1);
    assert!((0..100).all(|number| repairs.handle_gap(&format!("d.t{number}"), "gap")));
    assert_eq!(problems(&mut repairs).len(), MAX_PROBLEMS + 1);
    assert_eq!(json!(offset(&mut repairs)).to_string().matches("since_ms").count(), 1);
    assert!(repairs.open("d.t0", "t0"));
    repairs.start();
    let mut output = Output::new(settings(""), "mysql", Report::default());
    output.repairs = repairs;
    let push = |output: &mut Output, table: &str, op| {
        let change = Change::new(op, Data::default(), Value::Null, Value::Null);
        let schema = Schema::new(Type::String).into();
        output.push(table, &table.into(), &schema, change, Value::Null, Value::Null);
    };
    let spooled = (0..MAX_SPOOL_BYTES).position(|_| {
        push(&mut output, "d.t0", Op::Create);
        output.repairs.pauses_stream()
    });
    assert!(spooled < Some(MAX_SPOOL_BYTES / size_of::<Record>()) && spooled.is_some());
    push(&mut output, "d.t0", Op::Read);
    push(&mut output, "d.t1", Op::Create);
    assert_eq!(output.records.len(), 2);
}

#[test]
fn changes_are_marked_while_a_repair_reorders_them() {
    let mut output = Output::new(settings(""), "mysql", Report::default());
    output.repairs = start(&settings(""), None, 1);
    let push = |output: &mut Output, table: &str, op| {
        let change = Change::new(op, Data::default(), Value::Null, Value::Null);
        let schema = Schema::new(Type::String).into();
        output.push(table, &table.into(), &schema, change, Value::Null, Value::Null);
    };
    assert!(output.repairs.handle_gap("d.a", "of a test") && output.repairs.open("d.a", "d.a"));
    push(&mut output, "d.b", Op::Create);
    output.repairs.start();
    for (table, op) in [("d.a", Op::Create), ("d.b", Op::Create), ("d.a", Op::Delete)] {
        push(&mut output, table, op);
    }
    output.repairs.wrap(Vec::new(), Ok(true));
    let spooled = output.repairs.drain(9);
    output.records.extend(spooled);
    push(&mut output, "d.b", Op::Create);
    let marks = output.records.iter().map(|record| {
        let header = record.headers.iter().find(|it| &*it.name == "__ottla.reordered");
        header.and_then(|it| it.data.value.as_str()).unwrap_or_default()
    });
    assert_eq!(Vec::from_iter(marks), ["", "early", "late", "last", "late", ""]);
}

/// The fixture of the stored format. Later releases must read it.
#[test]
fn a_stored_hold_names_its_table_its_time_and_its_remedy() {
    let text = r#"[[{"need":{"reason":"it was swapped","since_ms":1800000000000,"is_held":true,
        "is_withheld":true,"former_oid":7,"obstacle":null},"resync":null,"last_id":9,
        "ended_id":null,"not_before_ms":0,"attempts":0,"streak":0},["d.a"]]]"#;
    let stored = SourceOffset::from_iter([(FIELD.to_owned(), text.into())]);
    let repairs = start(&settings(""), Some(&stored), 1);
    let problem = &repairs.report.problems()["held.d.a"];
    for part in ["2027-01-15T08:00:00Z, because it was swapped", "ottla connect resync shop d.a"] {
        assert!(problem.contains(part), "{problem}");
    }
    assert_eq!([None, Some(7), Some(8)].map(|oid| repairs.drops("d.a", oid)), [true, false, true]);
    let inexact = start(&settings("ottla.exact.copy=false"), Some(&stored), 1);
    assert!(!inexact.drops("d.a", None) && inexact.report.problems().contains_key("gap.d.a"));
    assert!(check_offset(&SourceOffset::from_iter([(FIELD.to_owned(), "[1]".into())])).is_err());
}

#[test]
fn only_a_new_resync_lets_other_offsets_forget_a_hold() {
    let mut repairs = start(&settings("ottla.resync.d.a=1"), None, 1);
    assert!(
        repairs.handle_replacement("d.a", "restored", None) && repairs.handle_gap("d.b", "gap")
    );
    let stored = offset(&mut repairs);
    for (number, next, is_forgotten) in [
        ("", None, true),
        ("1", None, true),
        ("1", Some(&SourceOffset::new()), true),
        ("1", Some(&stored), false),
        ("2", None, false),
    ] {
        let config = RawConfig::from([("ottla.resync.d.a".to_owned(), number.to_owned())]);
        let expected = Vec::from_iter(is_forgotten.then_some("d.a"));
        assert_eq!(forgotten_holds(&config, &stored, next), expected, "{number}");
    }
}

#[test]
fn a_change_of_the_offsets_is_resolved_by_a_later_repair_of_every_table() {
    let mut repairs = start(&settings(""), None, 1);
    let (mut changes, mut losses) = (LossChanges::default(), Losses::new());
    changes.raise(CHANGED_OFFSETS, "reset".to_owned());
    changes.apply(&mut losses, 0, 5000);
    repairs.report.offer_losses(&losses);
    for (table, now_ms, is_resolved) in
        [("d.a", 1, false), ("d.b", 6000, false), ("d.a", 7000, true)]
    {
        repairs.handle_time(now_ms);
        assert!(repairs.handle_gap(table, "gap"));
        repair(&mut repairs, table);
        for is_committed in [false, true] {
            if is_committed {
                let stored = offset(&mut repairs);
                repairs.handle_commit(&stored);
            }
            repairs.handle_tables(TABLES.into_iter().map(str::to_owned));
            repairs.report.take_loss_changes().apply(&mut losses, 0, now_ms);
            assert_eq!(losses.is_empty(), is_resolved && is_committed, "{table} at {now_ms}");
        }
    }
}

#[test]
fn a_truncate_needs_a_repair_only_in_a_topic_with_several_partitions() {
    let mut repairs = start(&settings(""), None, 1);
    for (table, partitions) in TABLES.into_iter().zip([1, 3]) {
        repairs.outputs.set_partitions(table, partitions);
        repairs.handle_truncate(table, table);
    }
    assert_eq!(repairs.due(), ["d.b"]);
}
