//! Random requests, duplicated and delayed, against rejected appends, failovers and timeouts.

use std::collections::BTreeSet;

use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

use super::*;

/// The producer id and epoch of a transaction's records.
type Transaction = (i64, i16);

/// What the producers and partitions were told.
#[derive(Default)]
struct Observed {
    added: BTreeMap<Transaction, BTreeSet<i32>>,
    decisions: BTreeMap<Transaction, bool>,
    marked: BTreeMap<Transaction, BTreeSet<i32>>,
    producers: Vec<Producer>,
}

impl Observed {
    fn decide(&mut self, transaction: Transaction, commit: bool) {
        assert_eq!(*self.decisions.entry(transaction).or_insert(commit), commit, "{transaction:?}");
    }

    fn response(&mut self, operation: &Operation, next: Producer) {
        assert!(!next.is_retired());
        self.producers.push(next);
        match operation {
            Operation::Init { .. } => {}
            Operation::Add { producer, partitions, .. } => {
                let transaction = (producer.id.0, producer.epoch.0);
                self.added.entry(transaction).or_default().extend(&partitions["topic"]);
            }
            Operation::End { producer, commit, .. } => {
                self.decide((producer.id.0, producer.epoch.0), *commit);
            }
        }
    }

    fn markers(&mut self, WriteMarkers { marker, partitions, .. }: &WriteMarkers) {
        let transaction = (marker.producer_id.0, marker.producer_epoch.0 - 1);
        self.decide(transaction, marker.committed);
        self.marked.entry(transaction).or_default().extend(&partitions["topic"]);
    }
}

/// Returns the number of commits.
fn run(seed: u64) -> usize {
    let mut rng = SmallRng::seed_from_u64(seed);
    let (mut shard, first) =
        Harness::at_epoch(if seed.is_multiple_of(2) { 0 } else { i16::MAX - 5 });
    let mut observed = Observed { producers: vec![first], ..Observed::default() };
    let mut sent = BTreeMap::new();
    for step in 0..330 {
        // Mostly the newest epoch, sometimes that of a zombie or a delayed request.
        let age =
            if rng.random_bool(0.8) { 0 } else { rng.random_range(0..observed.producers.len()) };
        let producer = observed.producers[observed.producers.len() - 1 - age];
        let mut send =
            |operation: Operation| drop(sent.insert(shard.send(operation.clone()), operation));
        // The last steps have no faults, so that every transaction ends.
        match if step < 300 { rng.random_range(0..30) } else { [12, 20, 26][step % 3] } {
            0..=5 => send(add(producer, &[rng.random_range(0..4)], Protocol::V2)),
            6..=9 => send(end(producer, rng.random_bool(0.7), Protocol::V2)),
            10 | 11 => send(init(rng.random_bool(0.5).then_some(producer))),
            12..=19 => shard.commit(),
            20..=25 => {
                if let Some(markers) = shard.markers() {
                    observed.markers(&markers);
                    shard.request(Request::MarkersWritten(markers.id));
                }
            }
            26 => shard.advance(Duration::from_secs(3)),
            27 => shard.reject(),
            _ => {
                // The batch in flight may be committed without the old coordinator learning of it.
                if let Some((records, _)) = shard.pipeline.take_batch().filter(|_| rng.random()) {
                    shard.log.extend_from_slice(records);
                }
                // Its markers may still arrive.
                if let Some(markers) = shard.markers() {
                    observed.markers(&markers);
                }
                shard.fail_over();
            }
        }
        sent.retain(|token, operation| {
            let outcome = shard.outcome(*token);
            if let Some(Ok(next)) = outcome {
                observed.response(operation, next);
            }
            outcome.is_none()
        });
    }
    shard.commit();
    assert!(sent.is_empty(), "seed {seed}: no response to {sent:?}");
    for (transaction, added) in &observed.added {
        let is_marked = observed.marked.get(transaction).is_some_and(|it| it.is_superset(added));
        assert!(is_marked, "seed {seed}: {transaction:?} hangs");
    }
    let budgets = Budgets::default();
    let replayed = load(&shard.log, 0, shard.now, &budgets, true);
    assert_eq!(replayed.shard().checkpoint(), shard.pipeline.shard().checkpoint(), "seed {seed}");
    for kind in ottla_limits::budget::Kind::ALL {
        assert_eq!(budgets.of(kind).used(), shard.budgets.of(kind).used(), "seed {seed}");
    }
    observed.decisions.values().filter(|commit| **commit).count()
}

#[test]
fn every_transaction_has_one_decision_which_reaches_all_its_partitions() {
    let commits: usize = (0..500).map(run).sum();
    assert!(commits > 500, "only {commits} commits");
}
