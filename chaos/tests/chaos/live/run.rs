//! Short live runs with process, network, clock, certificate and voter faults.
//!
//! Without root, the nodes run behind a proxy instead of in network namespaces.
#![expect(clippy::print_stdout, reason = "shown where a test fails")]

use std::{fs, path::Path};

use chaos::{
    kill,
    load::{Clients, Workload},
    network::NetworkKind,
    report::Report,
    run::{self, RunConfig},
    scenario::{Fault, Scenario, Step, Target},
};

pub(super) fn step(at: f64, fault: Fault, target: Target) -> Step {
    Step { at, lasts: 2.0, fault, target }
}

/// The steps of a built-in scenario.
pub(super) fn steps_of(name: &str) -> Vec<Step> {
    Scenario::named().find(|scenario| scenario.name == name).expect("a built-in scenario").steps
}

/// Runs the steps. If `holds` rejects the report, keeps the node logs and fails.
pub(super) fn run(steps: Vec<Step>, flush: bool, holds: impl Fn(&Report) -> bool) -> Report {
    run_in(None, Workload::Records, steps, flush, holds)
}

fn run_in(
    network: Option<NetworkKind>,
    workload: Workload,
    steps: Vec<Step>,
    flush: bool,
    holds: impl Fn(&Report) -> bool,
) -> Report {
    let directory = tempfile::tempdir().unwrap();
    let seconds = steps.iter().map(|step| step.at + step.lasts).fold(0.0, f64::max);
    let (name, description) = ("short".to_owned(), "some of all".to_owned());
    let config = RunConfig {
        binary: kill::binary().unwrap(),
        directory: directory.path().to_owned(),
        nodes: 3,
        replication_factor: 3,
        flush,
        // Unoptimized nodes, two clusters at a time: what is tested is not how much they take.
        rate: 300,
        network,
        clients: Clients::Both,
        // The same program stands for both versions.
        old_binary: Some(kill::binary().unwrap()),
        scenario: Scenario { name, description, seconds, steps },
        seed: 1,
        repeat: String::new(),
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    match runtime.block_on(run::run(&config, workload, |line| println!("{line}"))) {
        Ok(outcome) if holds(&outcome.report) => outcome.report,
        broken => {
            let says = broken.map(|outcome| outcome.report.anomalies);
            let directory = directory.keep();
            println!("{}", last_words(&directory));
            panic!("{says:?}, see {}", directory.display());
        }
    }
}

/// What the nodes said of themselves last, for whoever cannot look into the directory.
fn last_words(directory: &Path) -> String {
    let mut lines = Vec::new();
    for node in 1..=3 {
        let said = fs::read_to_string(directory.join(format!("node-{node}.log"))).unwrap();
        let own =
            |line: &&str| !line.contains("::transport::") && !line.contains("::replication::");
        lines
            .extend(said.lines().rev().filter(own).take(40).map(|line| format!("{line} [{node}]")));
    }
    // Each begins with the time.
    lines.sort_unstable();
    lines.join("\n")
}

#[test]
#[ignore = "slow"]
fn every_promise_holds_through_a_kill_a_cut_and_a_bad_network() {
    let steps = vec![
        step(0.5, Fault::Lose { percent: 5.0 }, Target::All),
        step(1.0, Fault::Slow { delay_ms: 5, jitter_ms: 5 }, Target::One),
        step(4.0, Fault::CutFromNodes, Target::Leader),
        step(9.0, Fault::Kill, Target::Controller),
        step(13.0, Fault::Pause, Target::Leader),
    ];
    let report = run(steps, true, Report::holds);
    assert!(report.summary.acknowledged > 0 && report.summary.read > 0);
    assert_eq!(report.events.len(), 5, "{:?}", report.events);
}

#[test]
#[ignore = "slow"]
fn every_promise_holds_behind_a_proxy_that_cuts_loses_and_delays() {
    let steps = vec![
        step(0.5, Fault::Lose { percent: 5.0 }, Target::All),
        step(1.0, Fault::Slow { delay_ms: 5, jitter_ms: 5 }, Target::One),
        Step { lasts: 5.0, ..step(4.0, Fault::CutFromNodes, Target::Leader) },
        step(12.0, Fault::Cut, Target::Controller),
    ];
    let report = run_in(Some(NetworkKind::Proxy), Workload::Records, steps, true, Report::holds);
    assert!(report.summary.acknowledged > 0 && report.summary.read > 0);
    assert_eq!(report.events.len(), 4, "{:?}", report.events);
    assert!(report.packets_passed > 0 && report.packets_lost > 0);
    // There is no way around the cut: another node leads at last.
    let (cut, cut_off) = (&report.events[2], report.events[2].nodes[0] as i32);
    let mut since = report.leaders.iter().filter(|it| it.at_ms > cut.from_ms);
    assert!(since.any(|it| !it.partitions.contains(&cut_off)), "{:?}", report.leaders);
    assert_eq!(report.left_out.len(), 2, "{:?}", report.left_out);
}

#[test]
#[ignore = "slow"]
fn transactions_stay_atomic_through_kills_a_pause_and_a_partition() {
    let steps = vec![
        step(0.5, Fault::Kill, Target::Leader),
        step(5.0, Fault::CutFromNodes, Target::Controller),
        step(9.0, Fault::Pause, Target::One),
        step(13.0, Fault::Kill, Target::All),
    ];
    let report = run_in(None, Workload::Transactions, steps, true, Report::holds);
    assert!(report.summary.acknowledged > 0 && report.summary.read > 0);
    assert_eq!(report.events.len(), 4, "{:?}", report.events);
}

#[test]
#[ignore = "slow"]
fn a_queue_finishes_every_record_through_kills_a_pause_and_a_partition() {
    let steps = vec![
        step(2.0, Fault::Kill, Target::Leader),
        step(6.0, Fault::CutFromNodes, Target::Controller),
        step(10.0, Fault::Pause, Target::One),
        step(14.0, Fault::Kill, Target::All),
    ];
    let report = run_in(None, Workload::Queue, steps, true, Report::holds);
    assert!(report.summary.consumed > 0 && report.summary.read > 0);
    assert_eq!(report.events.len(), 4, "{:?}", report.events);
}

#[test]
#[ignore = "slow"]
fn the_registry_keeps_every_schema_through_kills_and_partitions() {
    let steps = steps_of("long-outages");
    let faults = steps.len();
    let report = run_in(None, Workload::Registry, steps, true, Report::holds);
    assert!(report.summary.acknowledged > 0 && report.summary.read > 0);
    assert_eq!(report.events.len(), faults, "{:?}", report.events);
}

#[test]
#[ignore = "slow"]
fn a_clock_past_the_retention_time_deletes_nothing() {
    let steps = steps_of("clock-past-retention");
    let faults = steps.len();
    let report = run(steps, true, Report::holds);
    assert!(report.summary.acknowledged > 0 && report.summary.read > 0);
    assert_eq!(report.events.len(), faults, "{:?}", report.events);
}

#[test]
#[ignore = "slow"]
fn every_promise_holds_while_clocks_certificates_and_voters_change() {
    let steps = vec![
        step(0.5, Fault::Skew { by_ms: 600_000 }, Target::Controller),
        // It ends after three seconds, while no node can reach another by the connections it has.
        Step { lasts: 6.0, ..step(1.0, Fault::ExpireCertificate, Target::All) },
        step(4.5, Fault::CutFromNodes, Target::One),
        step(9.0, Fault::RemoveVoter, Target::Controller),
        step(15.0, Fault::ChangeVersion, Target::Leader),
    ];
    let report = run(steps, true, Report::holds);
    assert!(report.summary.acknowledged > 0 && report.summary.read > 0);
    assert_eq!(report.events.len(), 5, "{:?}", report.events);
}
