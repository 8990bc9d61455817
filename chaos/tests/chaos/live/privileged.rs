//! Live runs with disk faults, which need root and FUSE. They fail if either is unavailable.

use chaos::{
    check::Kind,
    report::Report,
    scenario::{Failing, Fault, Target, Which},
};

use super::run::{run, step, steps_of};

#[track_caller]
fn assert_nothing_left_out(report: &Report) {
    assert!(report.left_out.is_empty(), "faults were not injected: {:?}", report.left_out);
}

#[test]
#[ignore = "needs root and FUSE"]
fn every_promise_holds_through_power_cuts_and_disks_that_fail() {
    let steps = vec![
        step(0.5, Fault::SlowDisk { disk: Which::All, delay_ms: 20 }, Target::One),
        step(3.0, Fault::PowerCut { torn: false }, Target::All),
        step(9.0, Fault::DiskFails { disk: Which::Second, on: Failing::Writes }, Target::Leader),
        step(14.0, Fault::DiskFull { disk: Which::First }, Target::Controller),
        step(19.0, Fault::PowerCut { torn: true }, Target::All),
    ];
    let report = run(steps, true, Report::holds);
    assert_nothing_left_out(&report);
    assert!(report.summary.acknowledged > 0 && report.summary.read > 0);
    assert_eq!(report.events.len(), 5, "{:?}", report.events);
}

#[test]
#[ignore = "needs root and FUSE"]
fn nodes_with_full_disks_keep_running_and_resume_without_a_restart() {
    let report = run(steps_of("disks-all-full"), true, Report::holds);
    assert_nothing_left_out(&report);
    assert!(report.summary.acknowledged > 0 && report.summary.read > 0);
}

#[test]
#[ignore = "needs root and FUSE"]
fn what_kafkas_flush_policy_loses_in_a_power_cut_is_found() {
    let lost_a_write = |report: &Report| {
        assert_nothing_left_out(report);
        report.anomalies.iter().any(|anomaly| anomaly.kind == Kind::LostWrite)
    };
    run(vec![step(2.0, Fault::PowerCut { torn: false }, Target::All)], false, lost_a_write);
}
