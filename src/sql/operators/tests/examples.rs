//! Small examples with their exact results, and the stored bytes.

use std::{fmt::Write as _, sync::Arc};

use super::{
    cases::{Case, plan},
    fixtures::{aggregation, describe, event, source, stage, stream, text, topology},
};
use crate::{
    encoding,
    model::{
        Error, Event, RejectedAt, Row, TableFunctions, Value, Window, WindowKind, Windowing,
        plan::Node,
    },
    operators::{Driver, MemoryStore, Options, Task, tests::driver::Collected},
};

/// A topology, its records, and its updates.
const EXAMPLES: &[(&str, &str, &str)] = &[
    ("group", "L a 1 5, L - 2 6, L a 7 3, L a 3 4", "0 a - +1 5, 2 a - deleted 5, 3 a - +1+7+3 5"),
    (
        "regroup",
        "L k a1 1, L k a2 2, L k b3 3, L k - 4, L k - 5",
        "0 a - +a1 1, 1 a - +a1~a1+a2 2, 2 a - +a1~a1+a2~a2 3, 2 b - +b3 3, 3 b - +b3~b3 4",
    ),
    (
        "hopping 10 5 2 - changes",
        "L a 1 3, L b 2 11, L a 3 6, L b 4 12, L a 5 6",
        "0 a 0..10 +1 3, 1 b 5..15 +2 11, 1 b 10..20 +2 11, 2 a 0..10 +1+3 6, 2 a 5..15 +3 6, \
         3 b 5..15 +2+4 12, 3 b 10..20 +2+4 12, 4 a 5..15 +3+5 6",
    ),
    ("group", "L a 7 1, L a 7 2", "0 a - deleted 1"),
    ("hopping 10 10 0 - changes", "L a 7 1, L a 7 2", "0 a 0..10 deleted 1"),
    (
        "hopping 10 10 - - changes",
        "L b 1 86399999, L a 2 0, L b 3 86400000, L a 4 0",
        "0 b 86399990..86400000 +1 86399999, 1 a 0..10 +2 0, 2 b 86400000..86400010 +3 86400000",
    ),
    (
        "hopping 10 10 0 - final",
        "L b 1 1, L a 2 9, L a 3 2, L c 4 500, L a 5 3",
        "3 a 0..10 +2+3 9, 3 b 0..10 +1 1",
    ),
    (
        "session 5 20 - changes",
        "L a 1 0, L a 2 10, L a 3 5",
        "0 a 0..0 +1 0, 1 a 10..10 +2 10, \
         2 a 0..0 deleted 0, 2 a 10..10 deleted 10, 2 a 0..10 +1+2+3 10",
    ),
    (
        "session 5 0 - final",
        "L a 1 0, L b 2 5, L a 3 5, L c 4 10, L c 5 11",
        "4 a 0..5 +1+3 5, 4 b 5..5 +2 5",
    ),
    ("streams Left 5 5 -", "L a 1 10, R a 2 15, R a 3 16", "0 a - 1|- 10, 1 a - 1|2 15"),
    (
        "streams Full 5 5 1",
        "L a 1 10, R b 2 10, L - 3 11, R c 4 16, L c 5 17",
        "2 - - 3|- 11, 4 b - -|2 10, 4 a - 1|- 10, 4 c - 5|4 17",
    ),
    (
        "stream-table Left",
        "L a 1 1, R a 2 9, L a 3 3, R a - 4, L a 5 5, L - 6 6, L a - 7",
        "0 a - 1|- 1, 2 a - 3|2 3, 4 a - 5|- 5, 5 - - 6|- 6",
    ),
    (
        "tables Right",
        "L a 1 5, R a 2 3, L a - 4, R a - 6",
        "1 a - 1|2 5, 2 a - -|2 4, 3 a - deleted 6",
    ),
    (
        "foreign-key Inner",
        "L k a1 1, L m a2 2, R a x 3, L k b3 4, R a - 5",
        "2 k - a1|x 3, 2 m - a2|x 3, 3 k - deleted 4, 4 m - deleted 5",
    ),
];

fn case(topology: &str, records: &str) -> Case {
    Case { topology: topology.into(), records: records.split(", ").map(Into::into).collect() }
}

#[test]
fn examples_have_their_exact_updates() {
    for (topology, records, updates) in EXAMPLES {
        assert_eq!(case(topology, records).updates().join(", "), *updates, "{topology}");
    }
}

#[test]
fn an_aggregation_logs_bad_rows_and_continues() {
    let kind = WindowKind::Tumbling { size_ms: 10 };
    let window = Windowing { kind, grace_ms: None, retention_ms: None };
    let root = Node::Aggregate(aggregation(Some(window)));
    let options = Options { cache_bytes: 1 << 20, ..Options::default() };
    let mut driver = Driver::new(&topology(vec![stage(vec![source("L")], root)]), options);
    let records = ["a 1 12", "- 2 13", "a ! 14", "a 3 11"].map(|record| ("L", event(record)));
    assert_eq!(driver.send_batch(&records), []);
    let rows: Vec<_> = driver.flush().into_iter().map(|event| event.row).collect();
    let [time, start, end] = [14, 10, 20].map(Value::Bigint);
    assert_eq!(rows, [Some(vec!["a".into(), "+1+3".into(), time, start, end])]);
    let [null_key, overflow] = &driver.rejected[..] else { panic!("{:?}", driver.rejected) };
    assert!(null_key.error.message.contains("key is null"));
    assert_eq!((overflow.at, &overflow.error), (RejectedAt::Processing, &Error::data("overflow")));
}

#[test]
fn each_late_record_is_counted_once() {
    for (topology, records, late) in [
        ("hopping 10 10 5 - changes", "a 1 14, a 2 9, a 3 15", 0),
        ("hopping 10 10 5 - changes", "a 1 15, a 2 9, a 3 10", 1),
        ("hopping 10 5 0 - final", "a 1 21, a 2 17, a 3 7", 2),
        ("session 5 0 - changes", "a 1 20, a 2 16, b 3 15", 0),
        ("session 5 0 - changes", "a 1 20, a 2 3, b 3 14", 2),
        ("streams Inner 5 5 0", "a 1 20, a 2 11, a 3 10", 1),
    ] {
        let events = records.split(", ").map(event);
        let mut task = Task::new(plan(topology).stages.remove(0), Options::default());
        let output = Collected::of(&mut task, &mut MemoryStore::default(), 0, events);
        assert_eq!(output.late, late, "{topology}: {records}");
    }
}

#[test]
fn explode_appends_each_result() {
    #[derive(Debug)]
    struct Digits;
    impl TableFunctions for Digits {
        fn evaluate(&self, rows: &[&Row], _: &mut Vec<Error>) -> Option<Vec<Vec<Row>>> {
            let digits = |row: &&Row| {
                text(&row[0]).matches(char::is_numeric).map(|digit| vec![digit.into()]).collect()
            };
            Some(rows.iter().map(digits).collect())
        }
    }
    let root = Node::Explode { input: stream(0), functions: Arc::new(Digits) };
    let topology = topology(vec![stage(vec![source("L")], root)]);
    let records = ["a x 1", "b - 2", "c 45 3"].map(|record| ("L", event(record)));
    let results = Driver::new(&topology, Options::default()).send_batch(&records);
    assert_eq!(results.iter().map(describe).collect::<Vec<_>>(), ["c - 45|4 3", "c - 45|5 3"]);
}

#[test]
fn windowed_keys_match_only_in_the_same_window() {
    let records = [("R", 0, 10), ("R", 0, 20), ("R", 5, 10), ("L", 0, 10)];
    let records = records.map(|(source, start_ms, end_ms)| {
        let window = Some(Window { start_ms, end_ms });
        (source, Event { window, ..event(&format!("a {start_ms}..{end_ms} 1")) })
    });
    for topology in ["streams Inner 5 5 -", "stream-table Inner", "tables Inner"] {
        let results = Driver::new(&plan(topology), Options::default()).send_batch(&records);
        assert_eq!(results.iter().map(describe).collect::<Vec<_>>(), ["a 0..10 0..10|0..10 1"]);
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Changelogs and repartition topics contain these bytes.
#[test]
fn stored_bytes_do_not_change() {
    let mut actual = String::new();
    for (topology, records) in [
        ("group", "L a x 1"),
        ("hopping 10 10 0 - changes", "L a x 11"),
        ("session 5 0 - changes", "L a x 1, L a y 2"),
        ("streams Full 5 5 0", "L a x 11, R b y 12"),
        ("tables Inner", "L a x 1, R a y 2"),
        ("foreign-key Left", "R b y 1, L a bx 2"),
    ] {
        let mut driver = Driver::new(&plan(topology), Options::default());
        driver.send_batch(&case(topology, records).events());
        driver.flush();
        writeln!(actual, "{topology}").unwrap();
        for (key, value) in driver.stores.iter().flat_map(|store| &store.entries) {
            writeln!(actual, "  {} {}", hex(key), hex(value)).unwrap();
        }
    }
    writeln!(actual, "subscriptions, then responses").unwrap();
    let mut events = ["k ax 1", "k bx 2", "k _x 3", "k ax 4", "k - 5"].map(event).to_vec();
    for stage in &plan("foreign-key Left").stages[..2] {
        let mut task = Task::new(stage.clone(), Options::default());
        events = Collected::of(&mut task, &mut MemoryStore::default(), 0, events).into_events();
        for event in &events {
            writeln!(actual, "  {}", hex(&encoding::encode_event(event))).unwrap();
        }
    }
    assert!(actual == include_str!("stored_bytes.txt"), "the bytes are now:\n{actual}");
}
