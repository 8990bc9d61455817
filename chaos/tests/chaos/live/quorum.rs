//! Kills and pauses the quorum leader of a live cluster.

use chaos::{
    kill,
    quorum::{self, QuorumConfig},
};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn no_change_is_lost_or_doubled_while_leaders_are_killed_and_paused() {
    let directory = tempfile::tempdir().unwrap();
    let binary = kill::binary().expect("the ottla binary is built with the workspace's tests");
    let config = QuorumConfig {
        binary,
        directory: directory.path().to_owned(),
        nodes: 3,
        rounds: 4,
        seed: 7,
    };
    let report = quorum::break_leaders(&config, |_| {}).await.unwrap();
    assert_eq!(report.broken, Vec::<String>::new());
    assert!(report.created > 50 && report.deleted > 10, "{report:?}");
    assert_eq!(report.rounds.len(), 4);
}
