//! State of a mirror that must survive a restart.

use ottla_client::Committed;

use super::*;
use crate::{common::eventually, protocol::delete_records::checkpointed};

/// No periodic checkpoint stores the log start offset during a test.
const NO_CHECKPOINTS: [(&str, &str); 2] = [
    ("log.flush.start.offset.checkpoint.interval.ms", "3600000"),
    ("log.flush.offset.checkpoint.interval.ms", "3600000"),
];

async fn source_with_records() -> Site {
    let source = Site::start(&Machine::with_seed(1_000), &[]).await;
    source.create_topic("t").await;
    source.write("t", &["a"; 8]).await;
    source
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promotion_ends_after_the_latest_log_start_offset_is_durable() {
    let (source, machine) = (source_with_records().await, Machine::with_seed(2_000));
    let mirror = Site::start(&machine, &NO_CHECKPOINTS).await;
    mirror.create_link(source.as_source()).await;
    mirror.assert_copy(&source, "t").await;
    source.delete_before("t", 2).await;
    mirror.assert_copy(&source, "t").await;
    // The mirror delays a second deletion for longer than the quiet period.
    source.delete_before("t", 6).await;
    mirror.promote().await;
    assert_eq!(checkpointed(&machine).as_deref(), Some("t 0 6"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_ends_after_every_in_sync_replica_has_stored_the_log_start_offset() {
    let source = source_with_records().await;
    let (cluster, machines) = (TestCluster::new(3), [(); 3].map(|()| Machine::default()));
    let settings = [SETTINGS, &NO_CHECKPOINTS, &[("default.replication.factor", "3")]].concat();
    let nodes = cluster.all(&machines, &settings).await;
    let mirrors: Vec<_> = nodes.into_iter().map(Site::new).collect();
    mirrors[0].create_link(source.as_source()).await;
    mirrors[0].assert_copy(&source, "t").await;
    source.delete_before("t", 6).await;
    mirrors[0].assert_copy(&source, "t").await;
    source.stop().await;
    mirrors[0].fail_over().await;
    for machine in &machines {
        assert_eq!(checkpointed(machine).as_deref(), Some("t 0 6"));
    }
}

impl Site {
    /// Commits as a tool does, without a member or a leader epoch.
    async fn commit(&self, group: &str, offset: i64) {
        let offsets = BTreeMap::from([(first("t"), Committed::at(offset))]);
        self.shared_client.commit(group, &offsets).await.unwrap();
    }

    async fn committed(&self, group: &str) -> Option<Committed> {
        self.shared_client.committed(group, None).await.ok()?.remove(&first("t"))
    }

    async fn wait_for_commit(&self, group: &str, offset: i64) {
        let has_it = async || self.committed(group).await.filter(|it| it.offset == offset);
        self.until(&format!("{group} is at {offset}"), has_it).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_controller_keeps_local_commits_and_still_follows_the_source() {
    let (source, machine) = (source_with_records().await, Machine::with_seed(2_000));
    let mirror = Site::start(&machine, &[]).await;
    mirror.create_link(source.as_source()).await;
    for group in ["ahead", "rewound", "overtaken", "copied"] {
        source.commit(group, 3).await;
        mirror.wait_for_commit(group, 3).await;
    }
    for (group, offset) in [("ahead", 7), ("rewound", 1), ("overtaken", 4)] {
        mirror.commit(group, offset).await;
    }
    mirror.stop().await;
    source.commit("overtaken", 5).await;
    source.commit("copied", 2).await;

    let mirror = Site::start(&machine, &[]).await;
    mirror.wait_for_commit("copied", 2).await;
    let warnings = mirror.promote().await.warnings;
    for (group, offset) in [("ahead", 7), ("rewound", 1), ("overtaken", 5)] {
        assert_eq!(mirror.committed(group).await, Some(Committed::at(offset)), "{group}");
    }
    let kept: Vec<_> = warnings.iter().map(|warning| &*warning.subject).collect();
    assert_eq!(kept, ["group ahead", "group rewound"], "{warnings:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_that_is_copied_again_has_only_the_offsets_of_the_source() {
    let source = source_with_records().await;
    let mirror = Site::start(&Machine::with_seed(2_000), &[]).await;
    source.commit("shared", 3).await;
    mirror.create_link(source.as_source()).await;
    mirror.wait_for_commit("shared", 3).await;
    mirror.commit("shared", 7).await;
    mirror.commit("local", 7).await;

    let id = || Some(mirror.node.context().image().topic_by_name("t")?.id);
    let old = id();
    mirror.command("topic delete t").await.assert(0, "");
    eventually("the link creates the mirror again", || id().filter(|id| Some(*id) != old)).await;
    mirror.wait_for_commit("shared", 3).await;
    assert_eq!(mirror.shared_client.committed("local", None).await.unwrap(), BTreeMap::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_mirror_blocks_a_promotion_and_is_named_by_a_failover() {
    let (source, machine) = (source_with_records().await, Machine::with_seed(2_000));
    let mirror = Site::start(&machine, &[("ottla.log.scrub.interval.ms", "100")]).await;
    mirror.create_link(source.as_source()).await;
    mirror.assert_copy(&source, "t").await;
    machine.first().corrupt("t-0/00000000000000000000.log", 64, 1);
    let damaged = || {
        mirror
            .node
            .context()
            .partitions
            .all()
            .into_iter()
            .find(|it| it.log().segments().is_damaged())
    };
    eventually("the scrub finds the damage", damaged).await;

    let promote = format!("link promote {LINK} --dry-run --quiet-period 1s");
    mirror.command(&promote).await.assert(1, "has damaged records");
    let warnings = mirror.fail_over().await.warnings;
    assert!(warnings.iter().any(|it| it.message.contains("has damaged records")), "{warnings:?}");
}
