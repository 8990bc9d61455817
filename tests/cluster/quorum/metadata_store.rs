//! Nodes whose metadata store is damaged, missing or restored from a backup.

use futures::future::join_all;
use ottla_cluster::VotersChange;
use ottla_metadata::Release;
use ottla_quorum::{MemStore, Store as _};

use crate::{
    common::{Machine, StartingNode, TestCluster, TestNode, eventually},
    disks::returning_disk::create_on,
};

const SETTINGS: &[(&str, &str)] = &[("ottla.balancer.enable", "false")];

/// Three voters, and backups of their stores from before the topic `newer` was created on node 3.
struct Voters {
    cluster: TestCluster,
    machines: [Machine; 3],
    backups: [MemStore; 3],
}

impl Voters {
    async fn new() -> (Self, Vec<TestNode>) {
        let (cluster, machines) = (TestCluster::new(3), [(); 3].map(|()| Machine::default()));
        let nodes = cluster.all(&machines, SETTINGS).await;
        let backups = machines.each_ref().map(|machine| machine.store().backup());
        create_on(&nodes[2], "newer", &[3]).await;
        // Each node stores what the others have acknowledged together with a later entry.
        for topic in ["second", "third"] {
            nodes[2].create_topic(topic).await;
            join_all(nodes.iter().map(|node| node.hears_of(topic))).await;
        }
        (Self { cluster, machines, backups }, nodes)
    }

    /// The same after all nodes were stopped and the stores of `restored` were rolled back.
    async fn restored(restored: &[u32]) -> Self {
        let (voters, nodes) = Self::new().await;
        stop(nodes).await;
        restored.iter().for_each(|id| voters.restore(*id));
        voters
    }

    fn store(&self, id: u32) -> &MemStore {
        self.machines[id as usize - 1].store()
    }

    fn restore(&self, id: u32) {
        self.store(id).restore(&self.backups[id as usize - 1]);
    }

    fn start(&self, id: u32) -> StartingNode {
        self.cluster.start_with(id, &self.machines[id as usize - 1], &[1, 2, 3], SETTINGS)
    }
}

async fn stop(nodes: Vec<TestNode>) {
    join_all(nodes.into_iter().map(TestNode::stop)).await;
}

async fn serve(nodes: impl IntoIterator<Item = StartingNode>) -> Vec<TestNode> {
    join_all(nodes.into_iter().map(StartingNode::serves)).await
}

/// Waits until the node is one of exactly three members, all voters. Returns its peer id.
async fn votes(node: &TestNode) -> u64 {
    eventually("the node is a voter", || {
        let status = node.node.context().quorum.status();
        let (configuration, peer_id) = (&status.configuration, status.identity.peer_id);
        let is_complete =
            configuration.members.len() == 3 && configuration.conf_state.voters.len() == 3;
        (is_complete && configuration.is_voter(peer_id)).then_some(peer_id)
    })
    .await
}

fn repairs(node: &TestNode, cause: &str) -> Option<f64> {
    node.metric(&format!("ottla_metadata_store_repairs_total{{cause=\"{cause}\"}}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_repairs_its_store_keeps_its_records_and_votes_again() {
    let (voters, mut nodes) = Voters::new().await;
    let mut peer_id = 3;
    // The second restore brings back a peer id that has been retired.
    for cause in ["outdated", "damaged", "missing", "outdated"] {
        nodes.pop().unwrap().stop().await;
        match cause {
            "damaged" => voters.store(3).rot(),
            "missing" => voters.store(3).restore(&MemStore::new()),
            _ => voters.restore(3),
        }
        let node = voters.start(3).serves().await;
        let former = std::mem::replace(&mut peer_id, votes(&node).await);
        assert!(peer_id > former, "{cause}");
        assert_eq!(repairs(&node, cause), Some(1.0), "{cause}");
        assert_eq!(node.consume("newer").await.len(), 10, "{cause}");
        nodes.push(node);
    }
    nodes[0].voters(VotersChange::Lead, 3).await.unwrap();
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_votes_again_on_a_new_disk_and_then_on_a_backup_of_its_old_one() {
    let (voters, mut nodes) = Voters::new().await;
    nodes.pop().unwrap().stop().await;
    let replaced = voters.cluster.start_with(3, &Machine::default(), &[1, 2, 3], SETTINGS);
    let replaced = replaced.serves().await;
    let on_new_disk = votes(&replaced).await;
    replaced.stop().await;

    voters.restore(3);
    nodes.push(voters.start(3).serves().await);
    assert!(votes(&nodes[2]).await > on_new_disk);
    nodes[0].voters(VotersChange::Lead, 3).await.unwrap();
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolled_back_voter_does_not_elect_a_lagging_one() {
    let (voters, mut nodes) = Voters::new().await;
    nodes.remove(0).stop().await;
    create_on(&nodes[0], "missed", &[2]).await;
    stop(nodes).await;
    voters.restore(3);

    let (lagging, restored) = (voters.start(1), voters.start(3));
    restored.waits_for("went back in time").await;
    lagging.waits_for("until their metadata stores are repaired").await;
    assert_eq!(voters.store(3).durable(), voters.backups[2].durable());

    let nodes = serve([lagging, voters.start(2), restored]).await;
    assert!(votes(&nodes[2]).await > 3);
    assert_eq!(nodes[2].consume("missed").await.len(), 10);
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_store_is_kept_until_a_leader_readmits_its_node() {
    let voters = Voters::restored(&[]).await;
    voters.store(3).rot();
    let damaged = voters.start(3);
    damaged.waits_for("no other member responds").await;
    damaged.bootstrap(&[3]).await.unwrap_err();
    let first = voters.start(1);
    damaged.waits_for("has no leader").await;
    voters.store(3).verify().unwrap_err();
    assert_eq!(voters.store(3).applied().configuration.members.len(), 3);

    let nodes = serve([first, voters.start(2), damaged]).await;
    assert!(votes(&nodes[2]).await > 3);
    stop(nodes).await;
}

/// This is also what backups of all nodes look like if they were taken at different times.
#[tokio::test(flavor = "multi_thread")]
async fn a_rolled_back_majority_follows_the_newest_log_once_all_voters_run() {
    let voters = Voters::restored(&[1, 2]).await;
    let (intact, first) = (voters.start(3), voters.start(1));
    first.waits_for("went back in time").await;
    let nodes = serve([first, voters.start(2), intact]).await;
    for node in &nodes {
        votes(node).await;
        assert_eq!(node.consume("newer").await.len(), 10);
    }
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_intact_node_keeps_its_data_if_a_rolled_back_majority_has_continued() {
    let voters = Voters::restored(&[]).await;
    // Backups of running nodes can differ by an entry, and the older one would then abstain.
    let backups = [1, 2].map(|id| voters.store(id).backup());
    // Both histories continue with the same term, unless a vote is split.
    let nodes = serve([1, 2, 3].map(|id| voters.start(id))).await;
    create_on(&nodes[2], "forgotten", &[3]).await;
    stop(nodes).await;
    (1..).zip(&backups).for_each(|(id, backup)| voters.store(id).restore(backup));
    let nodes = serve([1, 2].map(|id| voters.start(id))).await;
    let (log, image) = (voters.store(3).log(), voters.store(3).image());
    for number in 0.. {
        if nodes[0].describe().await.commit > log.get_max().unwrap().0 {
            break;
        }
        nodes[0].create_topic(&format!("other-{number}")).await;
    }

    let reason = voters.start(3).waits_for("changes that the other voters lack").await;
    assert!(reason.contains("ottla quorum recover"), "{reason}");
    assert_eq!(voters.store(3).log(), log);
    assert!(image.keys().all(|key| voters.store(3).image().contains_key(key)));
    assert_eq!(voters.machines[2].files("forgotten-0", ".log").len(), 1);
    nodes[0].create_topic("undisturbed").await;
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standalone_node_keeps_serving_and_keeps_its_damaged_store() {
    let machine = Machine::default();
    let node = TestCluster::standalone(&machine, &[("ottla.log.scrub.interval.ms", "100")]).await;
    machine.store().rot();
    let is_reported = || node.metric("ottla_metadata_store_damaged").filter(|value| *value > 0.0);
    eventually("the damage is reported", is_reported).await;
    node.create_topic("kept").await;
    node.stop().await;

    let log = machine.store().log();
    assert!(TestCluster::try_standalone(Release::THIS, &machine, &[]).await.is_err());
    assert_eq!(machine.store().log(), log);
}

/// It could not start again.
#[tokio::test(flavor = "multi_thread")]
async fn a_voter_without_seeds_keeps_serving_with_a_damaged_store() {
    let (voters, mut nodes) = Voters::new().await;
    nodes.pop().unwrap().stop().await;
    let settings = [SETTINGS[0], ("ottla.log.scrub.interval.ms", "100")];
    let node = voters.cluster.start_with(3, &voters.machines[2], &[], &settings).serves().await;
    voters.store(3).rot();
    let is_reported = || node.metric("ottla_metadata_store_damaged").filter(|value| *value > 0.0);
    eventually("the damage is reported", is_reported).await;
    assert_eq!(node.consume("newer").await.len(), 10);
    nodes.push(node);
    stop(nodes).await;
}

/// The snapshot's log directory looks like one after a crash. Only the store shows its age.
#[tokio::test(flavor = "multi_thread")]
async fn an_only_replica_does_not_lead_from_a_snapshot_of_a_running_node() {
    let (voters, mut nodes) = Voters::new().await;
    let (directory, store) = (voters.machines[2].first(), voters.store(3));
    let snapshot = (directory.backup(), store.backup());
    create_on(&nodes[2], "lost", &[3]).await;
    for topic in ["fourth", "fifth"] {
        nodes[2].create_topic(topic).await;
        join_all(nodes.iter().map(|node| node.hears_of(topic))).await;
    }
    nodes.pop().unwrap().stop().await;
    directory.restore(&snapshot.0, "");
    store.restore(&snapshot.1);

    let node = voters.start(3).serves().await;
    node.command("topic damage lost").await.assert(0, "lost tail");
    node.command("topic accept-loss lost --partition 0 --execute").await.assert(0, "");
    let elections = || node.metric("ottla_unclean_leaderships_total").filter(|count| *count > 0.0);
    eventually("the election counts as unclean", elections).await;
    nodes.push(node);
    stop(nodes).await;
}
