//! Seeded random topologies and records, in the text form that `StreamsOracle.java` also reads.
//!
//! | topology | sources |
//! |---|---|
//! | `group` | stream L, with a HAVING clause |
//! | `regroup` | table L, grouped by its values' first character |
//! | `hopping SIZE ADVANCE GRACE RETENTION EMIT` | stream L, with a HAVING clause |
//! | `session GAP GRACE RETENTION EMIT` | stream L |
//! | `streams KIND BEFORE AFTER GRACE` | streams L and R |
//! | `streams-table KIND BEFORE AFTER GRACE` | streams L and R, then a left join with table T |
//! | `stream-table KIND` | stream L and table R |
//! | `tables KIND` | tables L and R |
//! | `foreign-key KIND` | tables L and R, joined on the first character of L's values |

use std::fmt;

use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

use super::fixtures::{
    aggregation, describe, event, expression, join, reference, shuffle, source, stage, stream,
    table, text, topology,
};
use crate::{
    model::{
        Event, SourceKind, Value, WindowKind, Windowing,
        plan::{Aggregation, Join, JoinKind, Node, Topology},
    },
    operators::{Driver, Options},
};

const HOUR_MS: i64 = 60 * 60 * 1000;
const RECORDS: usize = 60;

pub(super) struct Case {
    pub(super) topology: String,
    /// `SOURCE KEY VALUE TIMESTAMP`.
    pub(super) records: Vec<String>,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}\n{}\nend", self.topology, self.records.join("\n"))
    }
}

impl Case {
    pub(super) fn random(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        // Milliseconds hit the boundaries of windows, and hours reach the default grace period.
        let unit_ms = if rng.random_bool(0.25) { HOUR_MS } else { 1 };
        let (topology, streams, tables) = random_topology(seed, unit_ms, &mut rng);
        let sources: Vec<char> = streams.chars().chain(tables.chars()).collect();
        let (keys, max_step) = (rng.random_range(1..=5), rng.random_range(1..=5));
        let letter = |rng: &mut SmallRng, null: char| {
            if rng.random_bool(0.08) { null } else { char::from(b'a' + rng.random_range(0..keys)) }
        };
        let mut now = 0_i64;
        let records = (0..RECORDS).map(|index| {
            now += if rng.random_bool(0.03) { 30 } else { rng.random_range(0..=max_step) };
            let max_delay = [0, 0, 0, 4, 12, 40][rng.random_range(0..6)];
            let timestamp_ms = (now - rng.random_range(0..=max_delay)).max(0) * unit_ms;
            let source = sources[rng.random_range(0..sources.len())];
            let value = if tables.contains(source) && rng.random_bool(0.25) {
                "-".to_owned()
            } else {
                format!("{}{index}", letter(&mut rng, '_'))
            };
            format!("{source} {} {value} {timestamp_ms}", letter(&mut rng, '-'))
        });
        Self { records: records.collect(), topology }
    }

    pub(super) fn events(&self) -> Vec<(&str, Event)> {
        let records = self.records.iter().map(|record| record.split_once(' ').unwrap());
        records.map(|(source, record)| (source, event(record))).collect()
    }

    /// Every update without a cache, preceded by the index of the record that caused it.
    pub(super) fn updates(&self) -> Vec<String> {
        let mut driver = Driver::new(&plan(&self.topology), Options::default());
        let mut lines = Vec::new();
        for (index, (source, event)) in self.events().into_iter().enumerate() {
            let updates = driver.send(source, event);
            lines.extend(updates.iter().map(|update| format!("{index} {}", describe(update))));
        }
        lines
    }
}

/// Returns the topology, and the names of its streams and its tables.
fn random_topology(
    seed: u64,
    unit_ms: i64,
    rng: &mut SmallRng,
) -> (String, &'static str, &'static str) {
    let optional = |ms: Option<i64>| ms.map_or("-".to_owned(), |ms| ms.to_string());
    let kind = ["Inner", "Left", "Right", "Full", "Full"][rng.random_range(0..5)];
    let inner_or_left = ["Inner", "Left"][rng.random_range(0..2)];
    let length = rng.random_range(1..=8_i64);
    let length_ms = length * unit_ms;
    let grace_ms = [None, Some(0), Some(unit_ms), Some(3 * unit_ms), Some(10 * unit_ms)];
    let grace_ms = grace_ms[rng.random_range(0..5)];
    let grace = optional(grace_ms);
    let open_ms = grace_ms.map_or(24 * HOUR_MS, |grace_ms| length_ms + grace_ms);
    let emit = if rng.random_bool(0.35) {
        // Kafka Streams' in-memory stores would expire windows before it emits them.
        format!("{} final", 10_000 * HOUR_MS)
    } else {
        let extra_ms = rng.random_bool(0.4).then(|| rng.random_range(0..15_i64) * unit_ms);
        format!("{} changes", optional(extra_ms.map(|extra_ms| open_ms + extra_ms)))
    };
    let before_ms = rng.random_range(0..=8_i64) * unit_ms;
    let after_ms = if rng.random_bool(0.5) { before_ms } else { length_ms - unit_ms };
    let within = format!("{kind} {before_ms} {after_ms} {grace}");
    let advance_ms = rng.random_range(1..=length) * unit_ms;
    match seed % 16 {
        0 if seed.is_multiple_of(32) => ("group".to_owned(), "L", ""),
        0 => ("regroup".to_owned(), "", "L"),
        1 => (format!("hopping {length_ms} {length_ms} {grace} {emit}"), "L", ""),
        2 | 3 => (format!("hopping {length_ms} {advance_ms} {grace} {emit}"), "L", ""),
        4..=6 => (format!("session {length_ms} {grace} {emit}"), "L", ""),
        7..=11 => (format!("streams {within}"), "LR", ""),
        12 => (format!("streams-table {within}"), "LR", "T"),
        13 if seed % 32 == 13 => (format!("stream-table {inner_or_left}"), "L", "R"),
        13 | 14 => (format!("tables {kind}"), "", "LR"),
        _ => (format!("foreign-key {inner_or_left}"), "", "LR"),
    }
}

pub(super) fn plan(description: &str) -> Topology {
    let words: Vec<&str> = description.split(' ').collect();
    let optional = |index: usize| words[index].parse::<i64>().ok();
    let number = |index: usize| optional(index).unwrap();
    let kind = || match words[1] {
        "Inner" => JoinKind::Inner,
        "Left" => JoinKind::Left,
        "Right" => JoinKind::Right,
        _ => JoinKind::Full,
    };
    let windowed = |kind: WindowKind, next: usize| {
        let window = Windowing { kind, grace_ms: optional(next), retention_ms: optional(next + 1) };
        let emits_final = words[next + 2] == "final";
        sums(Aggregation { emits_final, ..aggregation(Some(window)) })
    };
    let streams = || Node::StreamJoin {
        join: join(kind(), stream(0), stream(1)),
        before_ms: number(2),
        after_ms: number(3),
        grace_ms: optional(4),
    };
    let root = match words[0] {
        "group" => having(sums(aggregation(None))),
        "regroup" => return regroup(),
        "hopping" => {
            having(windowed(WindowKind::Hopping { size_ms: number(1), advance_ms: number(2) }, 3))
        }
        "session" => windowed(WindowKind::Session { gap_ms: number(1) }, 2),
        "streams" => streams(),
        "streams-table" => Node::StreamTableJoin(Join {
            left_width: 2,
            state: 2,
            ..join(JoinKind::Left, Box::new(streams()), table(2))
        }),
        "stream-table" => Node::StreamTableJoin(join(kind(), stream(0), table(1))),
        "tables" => Node::TableJoin(join(kind(), table(0), table(1))),
        "foreign-key" => return foreign_key(kind()),
        other => panic!("unknown topology {other}"),
    };
    topology(vec![stage(["L", "R", "T"].map(source).into(), root)])
}

/// Keeps only the aggregate's result.
fn sums(aggregation: Aggregation) -> Node {
    let input = Box::new(Node::Aggregate(aggregation));
    Node::Project { input, columns: expression(|row| row[1].clone()) }
}

fn having(input: Node) -> Node {
    let predicate = expression(|row| Value::Boolean(!text(&row[0]).ends_with('7')));
    Node::Filter { input: Box::new(input), kind: SourceKind::Table, predicate }
}

fn materialized() -> Box<Node> {
    Box::new(Node::Materialize { input: table(0), state: 1 })
}

fn regroup() -> Topology {
    let (input, kind, key) = (materialized(), SourceKind::Table, expression(reference));
    let rekey = Node::Rekey { input, kind, key, drops_null_keys: true };
    let aggregate = sums(Aggregation { input: table(0), input_kind: kind, ..aggregation(None) });
    topology(vec![stage(vec![source("L")], rekey), stage(vec![shuffle(0)], aggregate)])
}

fn foreign_key(kind: JoinKind) -> Topology {
    let (input, foreign_key) = (materialized(), expression(reference));
    topology(vec![
        stage(vec![source("L")], Node::ForeignKeySubscribe { input, foreign_key, state: 2 }),
        stage(vec![shuffle(0), source("R")], Node::ForeignKeyJoin(join(kind, table(0), table(1)))),
        stage(vec![shuffle(1)], Node::ForeignKeyResolve { input: table(0), state: 1 }),
    ])
}
