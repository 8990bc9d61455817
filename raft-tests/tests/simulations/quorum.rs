//! A fixed range of seeds of the quorum simulation.

use raft_tests::{Options, Trace, run, sim::damage, sweep::sweep};

#[test]
fn the_same_seed_gives_the_same_trace() {
    for (seed, nodes) in [(1, 1), (2, 3), (3, 5), (4, 5)] {
        let options = Options { nodes: Some(nodes), trace: Trace::All, ..Options::new(seed) };
        let (first, second) = (run(options).unwrap(), run(options).unwrap());
        assert!(first.trace.len() > 500);
        assert!(first == second, "seed {seed}");
    }
}

#[test]
fn every_invariant_holds_over_a_few_seeds() {
    let result = sweep(0..60, true, |seed| run(Options::new(seed)), |_| {});
    assert_eq!(result.error, None);
    assert!(result.broken.is_empty(), "{:?}", result.broken);
    assert!(result.counts.leaders > 30 && result.counts.crashes > 30, "{:?}", result.counts);
}

fn stores_are_repaired(seeds: u64) {
    let result = sweep(0..seeds, true, |seed| damage::run(Options::new(seed)), |_| {});
    assert_eq!(result.error, None);
    assert!(result.broken.is_empty(), "{:?}", result.broken);
    let counts = result.counts;
    assert!(counts.damaged.min(counts.rolled_back).min(counts.outages) > seeds / 10, "{counts:?}");
}

#[test]
fn damaged_and_rolled_back_stores_are_repaired_over_a_few_seeds() {
    stores_are_repaired(20);
}

mod long {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn damaged_and_rolled_back_stores_are_repaired_over_many_seeds() {
        stores_are_repaired(200);
    }

    #[test]
    #[ignore = "slow"]
    fn every_invariant_holds_over_many_seeds() {
        let result = sweep(0..400, true, |seed| run(Options::new(seed)), |_| {});
        assert_eq!(result.error, None);
        assert!(result.broken.is_empty(), "{:?}", result.broken);
        // A simulation in which nothing goes wrong would prove nothing.
        let counts = result.counts;
        assert!(
            counts.leaders > 800 && counts.crashes > 1000 && counts.snapshots > 200,
            "{counts:?}"
        );
        assert!(counts.points > 200 && counts.wipes > 30 && counts.misdirected > 5, "{counts:?}");
        assert!(counts.configurations > 900 && counts.calls > 10_000, "{counts:?}");
    }
}
