//! The free space of a node's directories.

use ottla_log::Dir as _;

use super::series;
use crate::{
    common::{Machine, TestCluster, eventually, serve},
    topics::write,
};

#[tokio::test(flavor = "multi_thread")]
async fn each_directory_reports_its_own_volume() {
    const CAPACITY: u64 = 8 << 30;
    let machine = Machine::with_metadata_directory();
    machine.first().set_capacity(Some(CAPACITY));
    let node = TestCluster::standalone(&machine, &[]).await;
    let metric = |name: &str, directory: &str, role: &str| {
        node.metric(&format!("ottla_directory_{name}{{directory=\"{directory}\",role=\"{role}\"}}"))
    };
    let (first, second) = (machine.first().location(), machine.second().location());
    for (directory, role, bytes) in [
        (&*first, "log", CAPACITY),
        (&second, "log", 1 << 40),
        ("/simulated-metadata", "metadata", 1 << 40),
    ] {
        assert_eq!(
            eventually(directory, || metric("total_bytes", directory, role)).await,
            bytes as f64
        );
    }

    let free = || metric("free_bytes", &first, "log");
    let before = eventually("the free space", free).await;
    node.create_topic("t").await;
    write(&node.client(), "t", 10, 100_000).await;
    eventually("the space shrinks", || free().filter(|now| *now <= before - 1e6)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_real_directory_that_stores_logs_and_metadata_has_one_series() {
    let node = serve().await;
    let values = |name| Some(series(&node, name)).filter(|values| !values.is_empty());
    let free = eventually("the free space", || values("ottla_directory_free_bytes")).await;
    let total = eventually("the size", || values("ottla_directory_total_bytes")).await;
    assert!(free.len() == 1 && 0.0 < free[0] && free[0] <= total[0], "{free:?} of {total:?}");
    // Some file systems, such as Btrfs, have no limit on inodes.
    let inodes = rustix::fs::statvfs(std::env::temp_dir()).unwrap().f_files;
    let (free, total) =
        (values("ottla_directory_free_inodes"), values("ottla_directory_total_inodes"));
    assert_eq!(total.is_some(), inodes > 0);
    assert!(free <= total, "{free:?} of {total:?}");
    assert!(node.registry.render().contains("role=\"log,metadata\""));
}
