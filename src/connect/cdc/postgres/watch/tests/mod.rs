//! The ledger in a seeded simulation of tables and a publication that change, and its stored form.

use ottla_connect_api::SourcePartition;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde_json::json;

use super::{
    inventory::{Member, Publication, Relation},
    *,
};
use crate::postgres::settings;

fn inventory() -> Inventory {
    let main = Publication { oid: 1, operations: "cudt".into(), ..Publication::default() };
    Inventory { version: 150_000, main: Some(main), ..Inventory::default() }
}

fn table(oid: u32, name: &str) -> Relation {
    Relation {
        oid,
        schema: "public".into(),
        name: name.into(),
        is_captured: true,
        is_logged: true,
        has_identity: true,
        has_unique_key: true,
        is_original: true,
        ..Relation::default()
    }
}

fn observe<T>(inventory: &Inventory, then: impl FnOnce(&Observation<'_>) -> T) -> T {
    let settings = &settings::for_tests();
    let sources = &coverage::sources(inventory, settings);
    then(&Observation { selection: 0, ..Observation::new(inventory, sources, settings) })
}

fn restart(ledger: &Ledger) -> Ledger {
    let (offset, parts) = ledger.store("p");
    Ledger::load("p", &offset, &parts).unwrap().unwrap()
}

#[test]
fn a_table_whose_snapshot_is_due_is_behind_also_with_a_log() {
    let (mut inventory, mut settings) = (inventory(), settings::for_tests());
    inventory.relations.insert(2, table(2, "a"));
    let mut ledger = observe(&inventory, Ledger::new);
    settings.selection = 0;
    for (state, is_due) in
        [(State::Streaming, false), (State::Behind, true), (State::Reading, true)]
    {
        for has_log in [false, true] {
            let entry = ledger.tables.get_mut(&2).unwrap();
            (entry.state, entry.has_log) = (state, has_log);
            let (offset, parts) = ledger.store(&settings.prefix);
            assert_eq!(is_behind(&settings, &offset, &parts).unwrap(), is_due, "{state:?}");
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Bug {
    None,
    TrustsEveryChange,
    ForgetsAtRestart,
}

/// Returns whether every topic equals its table at the end, or a problem names it.
fn simulate(seed: u64, bug: Bug) -> bool {
    let rng = &mut StdRng::seed_from_u64(seed);
    let mut inventory = inventory();
    let mut ledger = observe(&inventory, Ledger::new);
    let [mut rows, mut topics] = [(); 2].map(|()| BTreeMap::<String, BTreeSet<u32>>::new());
    let mut gaps = Problems::new();
    for oid in 2..=60 {
        let name = ["a", "b"][rng.random_range(0..2)];
        let id = format!("public.{name}");
        let existing = inventory.relations.values().find(|it| it.name == name).map(|it| it.oid);
        let main = inventory.main.as_mut().unwrap();
        match (if oid == 60 { 9 } else { rng.random_range(0..12) }, existing) {
            (0..=3, None) => drop(inventory.relations.insert(oid, table(oid, name))),
            // The stream makes a check urgent when it meets a table, so this follows one.
            (0, Some(table)) if ledger.tables.contains_key(&table) => {
                inventory.relations.remove(&table);
                rows.remove(&id);
            }
            (1, Some(table)) => drop(main.tables.remove(&table)),
            (2..=4, Some(table)) => {
                main.tables.entry(table).or_insert(Member { oid, ..Member::default() });
            }
            (5..=8, Some(table)) => {
                let (row, rows) = (rng.random_range(0..3), rows.entry(id.clone()).or_default());
                let is_insert = !rows.remove(&row) && rows.insert(row);
                // A new table's log lets its first snapshot delete rows.
                let entry = ledger.tables.get(&table);
                let is_logged = entry.is_none_or(|it| it.is_new && it.state != State::Uncovered);
                if main.tables.contains_key(&table) && !is_logged {
                    let topic = topics.entry(id).or_default();
                    _ = if is_insert { topic.insert(row) } else { topic.remove(&row) };
                }
            }
            (9 | 10, _) => {
                observe(&inventory, |seen| {
                    ledger.compare(seen, bug == Bug::TrustsEveryChange);
                    ledger.adopt(seen);
                });
                gaps.extend(ledger.take_gaps(&mut Repairs::default()));
                let behind = ledger.tables.values_mut().filter(|it| it.state == State::Behind);
                for entry in behind.filter(|_| oid == 60 || rng.random_bool(0.7)) {
                    let found = rows.get(&*entry.name).into_iter().flatten();
                    topics.entry(entry.name.to_string()).or_default().extend(found);
                    (entry.state, entry.is_new) = (State::Streaming, false);
                }
            }
            (11, _) if bug == Bug::ForgetsAtRestart => ledger = observe(&inventory, Ledger::new),
            (11, _) => ledger = restart(&ledger),
            _ => {}
        }
    }
    coverage::sources(&inventory, &settings::for_tests()).iter().all(|source| {
        let id = source.target.id();
        let [rows, topic] = [&rows, &topics].map(|all| all.get(&id).cloned().unwrap_or_default());
        rows == topic || source.fault.is_some() || gaps.contains_key(&format!("gap.{id}"))
    })
}

#[test]
fn a_topic_equals_its_table_or_has_a_problem() {
    for seed in 0..300 {
        assert!(simulate(seed, Bug::None), "seed {seed}");
    }
}

#[test]
fn the_simulation_finds_planted_bugs() {
    for bug in [Bug::TrustsEveryChange, Bug::ForgetsAtRestart] {
        assert!((0..300).any(|seed| !simulate(seed, bug)));
    }
}

#[test]
fn a_long_ledger_has_offsets_of_its_own() {
    let mut inventory = inventory();
    inventory.relations.extend((2..5000).map(|oid| (oid, table(oid, &format!("é{oid:020}")))));
    let ledger = observe(&inventory, Ledger::new);
    let (offset, mut parts) = ledger.store("p");
    assert_eq!(json!(offset), json!({"tables": 2}));
    assert!(parts.keys().all(is_ledger_part));
    assert!(!is_ledger_part(&SourcePartition::new(&json!({"server": "p"}))));
    assert_eq!(restart(&ledger), ledger);
    parts.pop_last();
    assert!(Ledger::load("p", &offset, &parts).is_err());
}

#[test]
fn reads_the_stored_form() {
    let offset: SourceOffset = serde_json::from_str(include_str!("offset.json")).unwrap();
    let ledger = Ledger::load("p", &offset, &SourceOffsets::new()).unwrap().unwrap();
    let report = Report::default();
    import_gaps(&offset, &report);
    let states: Vec<_> = ledger.tables.values().map(|entry| entry.state).collect();
    let [uncovered, behind] = [State::Uncovered, State::Behind];
    let expected =
        [State::Streaming, State::Stale, uncovered, State::Unread, behind, behind, uncovered];
    assert_eq!(states, expected);
    assert!(report.problems().keys().eq(["gap.public.a"]));
    assert_eq!(ledger.slot, Some(9));
    let footprints = [16400, 16401].map(|oid| &ledger.tables[&oid].footprint);
    assert_eq!(footprints.map(|it| it.file), [16500, 0]);
    assert_eq!(names::digest(["debezium"]), 0x993b_4eb8);
}

#[test]
fn the_stored_columns_reveal_a_replaced_one() {
    let mut inventory = inventory();
    let kind = |oid| crate::postgres::types::ColumnType::new(oid, -1);
    let attributes = vec![(1, "id".to_owned(), kind(23)), (3, "v".to_owned(), kind(25))];
    inventory.relations.insert(16400, Relation { columns: 3, attributes, ..table(16400, "a") });
    let settings = &settings::for_tests();
    // Release 0.4.0 stored no columns.
    for (stored, expected) in [
        (include_str!("offset.json"), &[][..]),
        (include_str!("offset-columns.json"), &["gap.public.a.v"]),
    ] {
        let offset: SourceOffset = serde_json::from_str(stored).unwrap();
        let mut ledger = Ledger::load("p", &offset, &SourceOffsets::new()).unwrap().unwrap();
        columns::compare(&mut ledger, &coverage::sources(&inventory, settings), &[], settings);
        assert_eq!(Vec::from_iter(ledger.take_gaps(&mut Repairs::default()).into_keys()), expected);
        assert_eq!(ledger.tables[&16400].state, State::Streaming);
        assert!(restart(&ledger).layouts.keys().eq([&16400]));
    }
}
