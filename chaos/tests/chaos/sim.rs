//! Whole nodes in simulation, alone and in clusters: no acknowledged record is lost, and a seed says
//! all.

use std::process::{Command, Output};

use chaos::{
    history::TransactionSummary,
    sim::{self, SimConfig},
};

fn equal(of: &[&str]) {
    replays(&[&["sim"], of].concat());
}

/// Each run has its own process, because the order in which tokio drops a crashed node's tasks
/// depends on how many tasks the process has had.
fn replays(arguments: &[&str]) {
    let run = || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_chaos"));
        command.args(arguments).args(["--seed", "7", "--trace"]).output().expect("it runs")
    };
    let (first, second) = (run(), run());
    assert!(first.status.success(), "{}", String::from_utf8_lossy(&first.stderr));
    let lines = |output: &Output| output.stdout.split(|byte| *byte == b'\n').count();
    assert!(lines(&first) > 1_000, "the trace has {} lines", lines(&first));
    assert!(first.stdout == second.stdout, "two runs of seed 7 differ");
}

/// Runs a scenario, checks that no step was skipped, and returns the trace.
fn trace(arguments: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_chaos"));
    let ran = command.arg("sim").args(arguments).arg("--trace").output().expect("it runs");
    let trace = String::from_utf8_lossy(&ran.stdout).into_owned();
    let last: Vec<_> = trace.lines().rev().take(20).collect();
    assert!(ran.status.success() && !trace.contains("skipped: "), "{last:#?}");
    trace
}

/// Its process may have a second of the processor's time; the system ends it then, as a panic does.
#[test]
fn a_simulation_that_ends_by_itself_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new("prlimit");
    command.args(["--cpu=1:1", env!("CARGO_BIN_EXE_chaos"), "sim", "--seconds", "600", "--dir"]);
    let ran = command.arg(dir.path()).output().unwrap();
    assert!(!ran.status.success());
    let report = dir.path().join("random-3-simulated-seed-0/report.json");
    let report = std::fs::read_to_string(report).unwrap();
    assert!(report.contains("the simulation exited unexpectedly"), "{report}");
}

#[test]
fn a_scenario_can_have_gray_faults() {
    let trace = trace(&["half-working"]);
    for fault in ["starved-cpu", "stall each sync", "saturated-link", "host-off"] {
        assert!(trace.contains(fault), "{fault} was not injected");
    }
}

/// These run in the `sweep` step of `scripts/test long`.
mod long {
    use super::*;

    /// Its nodes begin as ones of an older release, and are replaced one by one.
    #[test]
    #[ignore = "slow"]
    fn a_simulated_cluster_is_upgraded_while_clients_work() {
        let mut command = Command::new(env!("CARGO_BIN_EXE_chaos"));
        let ran = command.args(["sim", "change-version", "--trace"]).output().unwrap();
        let said = String::from_utf8_lossy(&ran.stdout);
        assert!(ran.status.success(), "{said}");
        assert!(said.contains("ottla.metadata.version is raised"));
    }

    #[test]
    #[ignore = "slow"]
    fn nodes_with_full_disks_keep_running_and_resume_without_a_restart() {
        trace(&["disks-all-full"]);
    }

    #[test]
    #[ignore = "slow"]
    fn a_clock_past_the_retention_time_deletes_nothing() {
        trace(&["clock-past-retention"]);
    }

    #[test]
    #[ignore = "slow"]
    fn outdated_disks_return_without_losing_a_record() {
        let trace = trace(&["unmounted"]);
        assert_eq!(trace.matches("rejoining as a learner").count(), 2);
    }

    #[test]
    #[ignore = "slow"]
    fn equal_seeds_give_equal_runs() {
        equal(&["--nodes", "1"]);
    }

    #[test]
    #[ignore = "slow"]
    fn equal_seeds_give_equal_transactional_runs() {
        equal(&["--workload", "transactions", "--fault", "kill,power-cut"]);
    }

    #[test]
    #[ignore = "slow"]
    fn equal_seeds_give_equal_registry_runs() {
        equal(&["--workload", "registry", "--fault", "kill,power-cut"]);
    }

    #[test]
    #[ignore = "slow"]
    fn equal_seeds_give_equal_queue_runs() {
        equal(&["--workload", "queue", "--fault", "kill,power-cut"]);
    }

    #[test]
    #[ignore = "slow"]
    fn equal_seeds_give_equal_tiered_runs() {
        equal(&["--workload", "tiered", "--fault", "kill,power-cut"]);
    }

    #[test]
    #[ignore = "slow"]
    fn equal_seeds_give_equal_runs_of_linked_clusters() {
        replays(&["link", "--sim", "--seconds", "4", "--ending", "failback"]);
    }

    #[test]
    #[ignore = "slow"]
    fn different_seeds_give_different_runs() {
        let digest = |seed| sim::run(SimConfig::of_seed(seed)).unwrap().trace.digest();
        assert_ne!(digest(1), digest(2));
    }

    /// Three nodes with network, disk and process faults. These seeds have found bugs.
    #[test]
    #[ignore = "slow"]
    fn simulated_clusters_keep_their_promises() {
        let mut command = Command::new(env!("CARGO_BIN_EXE_chaos"));
        let ran = command.args(["sim", "--seeds", "2", "--seed", "379"]).output().unwrap();
        assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stdout));
    }

    /// Further faults of disks, clocks and voters.
    const FURTHER: &str = "wipe,corrupt,slow-disk,skew,remove-voter";

    #[test]
    #[ignore = "slow"]
    fn equal_seeds_give_equal_runs_of_clusters_whose_disks_clocks_and_voters_change() {
        equal(&["--nodes", "3", "--fault", FURTHER]);
    }

    /// The longest time without a write, in milliseconds, in each of two runs of a scenario.
    fn gaps(scenario: &str) -> [u64; 2] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_chaos"));
        let ran = command.args(["sim", scenario, "--seeds", "2"]).output().expect("it runs");
        let said = String::from_utf8_lossy(&ran.stdout);
        assert!(ran.status.success(), "{said}");
        let gaps =
            said.lines().filter_map(|line| line.split("longest gap ").nth(1)?.split(' ').next());
        let gaps: Vec<u64> = gaps.map(|ms| ms.parse().expect("a number")).collect();
        gaps.try_into().expect("one for each run")
    }

    /// The partition lasts 40 seconds.
    #[test]
    #[ignore = "slow"]
    fn clients_go_on_while_the_leader_that_they_reach_is_cut_off() {
        let gaps = gaps("leader-out-of-touch");
        assert!(gaps.iter().all(|ms| *ms < 6_000), "{gaps:?}");
    }

    /// The disk hangs for 35 seconds.
    #[test]
    #[ignore = "slow"]
    fn clients_go_on_while_a_disk_of_the_leader_hangs() {
        let gaps = gaps("disk-hangs");
        assert!(gaps.iter().all(|ms| *ms < 20_000), "{gaps:?}");
    }

    #[test]
    #[ignore = "slow"]
    fn no_crash_loses_duplicates_or_moves_an_acknowledged_record() {
        for seed in 0..6 {
            let report = sim::run(SimConfig::of_seed(seed)).unwrap();
            assert!(
                report.holds(),
                "seed {seed}: {:?} {:?}",
                report.broken,
                report.anomalies.iter().take(5).collect::<Vec<_>>()
            );
            assert!(report.summary.acknowledged > 100, "seed {seed}: {:?}", report.summary);
        }
    }

    #[test]
    #[ignore = "slow"]
    fn equal_seeds_give_equal_runs_of_clusters() {
        equal(&["--nodes", "3"]);
    }

    #[test]
    #[ignore = "slow"]
    fn the_survivors_of_a_quorum_recovery_keep_every_record() {
        let trace = trace(&["quorum-recovered", "--nodes", "4"]);
        assert_eq!(trace.matches("rejoining as a learner").count(), 1);
    }

    /// A run passes only if it committed, aborted and rebalanced, and no check failed.
    #[test]
    #[ignore = "slow"]
    fn committed_transactions_survive_power_cuts_of_all_nodes() {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_chaos"));
        command.args(["sim", "blackout", "--workload", "transactions", "--dir"]).arg(dir.path());
        let ran = command.output().unwrap();
        let printed = String::from_utf8_lossy(&ran.stdout);
        assert!(ran.status.success() && !printed.contains("skipped: "), "{printed}");
        let total = printed.lines().find_map(|line| line.strip_prefix("all seeds: ")).unwrap();
        assert!(total.parse::<TransactionSummary>().unwrap().committed >= 20, "{printed}");
    }
}
