//! The only live run in the default test suite. It asserts no duration and no throughput.

use chaos::{
    kill,
    quorum::{QuorumConfig, lost},
};

#[tokio::test(flavor = "multi_thread")]
async fn a_survivor_is_recovered_only_when_the_majority_is_lost_and_that_is_confirmed() {
    let directory = tempfile::tempdir().unwrap();
    let binary = kill::binary().expect("the ottla binary is built with the workspace's tests");
    let config = QuorumConfig {
        binary,
        directory: directory.path().to_owned(),
        nodes: 3,
        rounds: 0,
        seed: 7,
    };
    let report = lost::run(&config, |_| {}).await.unwrap();
    assert_eq!(report.broken, Vec::<String>::new());
    assert_eq!(report.kept, 20);
}
