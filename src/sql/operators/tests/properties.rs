//! Batch boundaries, restarts and cache sizes must not change results.

use std::collections::BTreeMap;

use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

use super::{
    cases::{Case, plan},
    fixtures::text,
};
use crate::{
    model::{Event, Row, Window},
    operators::{Driver, Options},
};

const CASES: u64 = 320;

fn one_by_one(case: &Case) -> Vec<Event> {
    let mut driver = Driver::new(&plan(&case.topology), Options::default());
    case.events().into_iter().flat_map(|(source, event)| driver.send(source, event)).collect()
}

fn with_random_batches_and_restarts(case: &Case, options: Options, seed: u64) -> Vec<Event> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut driver = Driver::new(&plan(&case.topology), options);
    let (events, mut results) = (case.events(), Vec::new());
    let mut rest = &events[..];
    while !rest.is_empty() {
        let batch = rest.split_off(..rng.random_range(0..=12).min(rest.len())).unwrap();
        results.extend(driver.send_batch(batch));
        match rng.random_range(0..4) {
            0 => results.extend(driver.restart()),
            1 => results.extend(driver.flush()),
            _ => {}
        }
    }
    results.extend(driver.flush());
    results
}

/// Applies the changes, and checks that each one's `old` is the row that it replaces.
fn final_table(case: &Case, changes: &[Event]) -> BTreeMap<(String, Option<Window>), Row> {
    let mut table = BTreeMap::new();
    for change in changes {
        let key = (text(&change.key[0]).to_owned(), change.window);
        let old = match &change.row {
            Some(row) => table.insert(key, row.clone()),
            None => table.remove(&key),
        };
        // A session can start again in the millisecond in which it expires.
        let is_restarted_session = case.topology.starts_with("session") && change.old.is_none();
        let is_new_group = old.is_none() && change.old == Some(vec!["".into()]);
        if !is_restarted_session && !is_new_group {
            assert_eq!(change.old, old, "{change:?} in {case}");
        }
    }
    table
}

/// The driver does not keep the order between a stage's shuffle and its source.
fn has_racing_inputs(case: &Case) -> bool {
    case.topology.starts_with("foreign-key")
}

#[test]
fn batches_restarts_and_evictions_change_no_update() {
    for seed in 0..CASES {
        let case = Case::random(seed);
        let live_state_bytes = [0, 600, 1 << 20][seed as usize % 3];
        let options = Options { cache_bytes: 0, live_state_bytes };
        let expected = one_by_one(&case);
        let actual = with_random_batches_and_restarts(&case, options, seed);
        if has_racing_inputs(&case) {
            assert_eq!(final_table(&case, &actual), final_table(&case, &expected), "{case}");
        } else {
            assert_eq!(actual, expected, "seed {seed}: {case}");
        }
    }
}

#[test]
fn a_cache_drops_only_intermediate_updates() {
    let (mut updates, mut coalesced_updates) = (0, 0);
    for seed in 0..CASES {
        let case = Case::random(seed);
        let cache_bytes = [1, 1500, 1 << 20][seed as usize % 3];
        let options = Options { cache_bytes, ..Options::default() };
        let expected = one_by_one(&case);
        let actual = with_random_batches_and_restarts(&case, options, seed);
        if case.topology.starts_with("stream") || case.topology.ends_with("final") {
            assert_eq!(actual, expected, "seed {seed}: {case}");
        } else {
            assert_eq!(final_table(&case, &actual), final_table(&case, &expected), "{case}");
            updates += expected.len();
            coalesced_updates += actual.len();
        }
    }
    assert!(coalesced_updates < updates * 4 / 5, "{coalesced_updates} of {updates}");
}
