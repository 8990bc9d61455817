//! Two clusters of real nodes with a link between them.
#![allow(clippy::print_stdout, reason = "the timeline of a failed test")]

use chaos::{
    kill,
    link::{self, Counts, Ending, LinkConfig},
};

async fn run(seed: u64, ending: Ending) -> Counts {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let binary = kill::binary().expect("built with the workspace's tests");
    let config = LinkConfig::new(seed, 10.0, Some(ending));
    let report = link::run_live(config, &binary, directory.path(), |line| println!("{line}")).await;
    let report = report.expect("both clusters start");
    assert!(report.anomalies.is_empty(), "see {}: {report:#?}", directory.keep().display());
    assert!(report.counts.compared_batches > 20, "{:?}", report.counts);
    report.counts
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_promoted_mirror_equals_its_source_after_faults() {
    assert_eq!(run(0, Ending::Promote).await.aborted_transactions, 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_failover_aborts_open_transactions_and_a_failback_restores_the_old_source() {
    assert!(run(1, Ending::Failback).await.aborted_transactions > 0);
}
