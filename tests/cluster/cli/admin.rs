//! Administration with nothing but `--bootstrap-server`: replicas, leaders, voters and nodes.

use ottla_metadata::Partition;

use ottla_client::{VoterAction, WireError};
use ottla_core::base::{NodeId, PartitionIndex};

use super::{Shell, node_with_topic};
use crate::common::{Machine, TestCluster, TestNode, eventually, serve_with, voters};

const MANUAL: [(&str, &str); 2] =
    [("ottla.balancer.enable", "false"), ("auto.leader.rebalance.enable", "false")];

/// Waits until `t-0` meets the condition on all of these nodes, since a command may use any.
async fn wait_for(nodes: &[TestNode], condition: impl Fn(&Partition) -> bool) {
    for node in nodes {
        let context = node.node.context();
        eventually("the partition changes", || {
            let image = context.image();
            condition(image.topic_by_name("t")?.partition(PartitionIndex(0))?).then_some(())
        })
        .await;
    }
}

async fn wait_until_fenced(nodes: &[TestNode], id: u32) {
    for node in nodes {
        let context = node.node.context();
        eventually("it is fenced", || context.image().broker(NodeId(id))?.fenced.then_some(()))
            .await;
    }
}

/// Creates `t` with one partition on nodes 1 and 2, led by node 1.
async fn create_on_first_two(nodes: &[TestNode]) {
    let node = &nodes[0];
    node.command("topic create t -p 1 -r 2 -c min.insync.replicas=1").await.assert(0, "created");
    wait_for(nodes, |_| true).await;
    node.command("topic reassign t:0 --replicas 1,2 --execute").await.assert(0, "started");
    wait_for(nodes, |it| *it.replicas == [NodeId(1), NodeId(2)] && it.isr.len() == 2).await;
    node.command("topic elect-leaders t").await.assert(0, "elect");
    wait_for(nodes, |it| it.leader == Some(NodeId(1))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_are_assigned_by_hand_and_the_preferred_leader_is_elected() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.three(&MANUAL).await;
    create_on_first_two(&nodes).await;
    let (node, shell) = (&nodes[0], Shell::new(&nodes[0]));
    let reassign = async |fields: &str, action: &str| {
        let json =
            format!(r#"{{"version":1,"partitions":[{{"topic":"t","partition":0,{fields}}}]}}"#);
        std::fs::write(shell.directory.path().join("plan.json"), json).unwrap();
        shell.run(&format!("ottla topic reassign --file plan.json {action}")).await
    };

    reassign(r#""replicas":[1,9]"#, "--execute").await.reports(1, "node 9 is not registered");
    reassign(r#""replicas":[1,1]"#, "--execute").await.reports(2, "node 1 is listed twice");
    let misplaced = r#""replicas":[3,1],"log_dirs":["/none","any"]"#;
    reassign(misplaced, "--execute").await.reports(1, "no online log directory");
    reassign(r#""replicas":[3]"#, "--plan").await.reports(0, "changes the replication factor");
    node.command("topic reassign t:0 --plan").await.assert(2, "needs --replicas");

    let directory = node.client().directories(3).await.unwrap().remove(0).path;
    let wanted = format!(r#""replicas":[3,1],"log_dirs":["{directory}","any"]"#);
    assert!(reassign(&wanted, "--plan").await.ok().contains("nothing changed"));
    assert!(reassign(&wanted, "--verify").await.reports(1, "--execute").contains("differs"));
    assert!(reassign(&wanted, "--execute --throttle 20MiB").await.ok().contains("started"));
    wait_for(&nodes, |it| *it.replicas == [NodeId(3), NodeId(1)] && it.isr.len() == 2).await;
    let rate = "config get --broker 3 follower.replication.throttled.rate";
    node.command(rate).await.assert(0, "20971520");
    let verified = reassign(&wanted, "--verify --remove-throttles").await.ok();
    assert!(verified.contains("complete") && verified.contains("Removed"), "{verified}");

    node.command("topic elect-leaders --all").await.assert(0, "elect");
    wait_for(&nodes, |it| it.leader == Some(NodeId(3))).await;
    node.command("topic elect-leaders t:0").await.assert(0, "No election is needed");
}

#[tokio::test(flavor = "multi_thread")]
async fn voters_change_and_a_stopped_node_is_unregistered() {
    let cluster = TestCluster::new(3);
    let mut nodes = cluster.three(&MANUAL).await;
    let third = nodes.pop().unwrap();
    let node = &nodes[0];
    node.command("cluster status -o json").await.assert(0, r#""under_replicated": 0"#);
    node.command("quorum transfer-leader 2").await.assert(0, "node 2 is the quorum leader");
    node.command("quorum describe").await.assert(0, "leader 2,");
    node.command("quorum add-voter 99").await.assert(1, "not part of the cluster");
    for _ in 0..2 {
        node.command("quorum remove-voter 3").await.assert(0, "no longer a voter");
    }
    node.command("quorum transfer-leader 3").await.assert(1, "node 3 is a learner");
    assert_eq!(voters(&node.describe().await), [1, 2]);
    node.command("quorum add-voter 3").await.assert(0, "node 3 is a voter");

    node.command("node unregister 3 --execute").await.assert(1, "it is online");
    third.stop().await;
    wait_until_fenced(&nodes, 3).await;
    node.command("node unregister 3 --execute").await.assert(1, "quorum remove-voter 3");
    node.command("quorum remove-voter 3").await.assert(0, "no longer a voter");
    node.command("node unregister 3").await.assert(0, "Dry run");
    node.command("node unregister 3 --execute").await.assert(0, "unregistered");
    for context in nodes.iter().map(|node| node.node.context()) {
        eventually("it is gone", || context.image().broker(NodeId(3)).is_none().then_some(()))
            .await;
    }
    node.command("node unregister 3 --execute").await.assert(1, "node 3 is not registered");
    node.command("node unregister 3 --execute --if-exists").await.assert(0, "not found");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_machine_inherits_nothing_from_a_removed_node_with_its_id() {
    let cluster = TestCluster::new(3);
    let mut nodes = cluster.three(&MANUAL).await;
    let third = nodes.pop().unwrap();
    let node = &nodes[0];
    node.command("config set --broker 3 message.max.bytes=2000").await.assert(0, "");
    node.command("node decommission 3").await.assert(0, "is drained");
    node.command("quorum remove-voter 3").await.assert(0, "no longer a voter");
    node.command("config set --brokers ottla.quorum.voters.target=3").await.assert(0, "");
    third.stop().await;
    wait_until_fenced(&nodes, 3).await;
    node.command("node unregister 3 --execute").await.assert(0, "unregistered");

    let new = cluster.start_with(3, &Machine::default(), &[1, 2], &MANUAL).serves().await;
    node.wait_for_voters(&[1, 2, 3]).await;
    let resource = ottla_metadata::ConfigResource::broker(NodeId(3));
    assert_eq!(new.node.context().image().config(&resource), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unclean_election_needs_execute() {
    let cluster = TestCluster::new(3);
    let machines = [(); 3].map(|()| Machine::default());
    let mut nodes = cluster.all(&machines, &MANUAL).await;
    create_on_first_two(&nodes).await;
    // Node 3 alone is the quorum, so that both replicas can be offline.
    for id in [1, 2] {
        nodes[2].command(&format!("quorum remove-voter {id}")).await.assert(0, "no longer");
    }
    nodes.remove(1).stop().await;
    wait_for(&nodes, |it| it.isr.len() == 1).await;
    // Without this record, node 2 could be proven complete and elected cleanly.
    Shell::new(&nodes[0]).run("echo a | ottla produce t").await.reports(0, "");
    nodes.remove(0).stop().await;
    wait_until_fenced(&nodes, 1).await;
    nodes.push(cluster.start_with(2, &machines[1], &[1, 2, 3], &MANUAL).serves().await);
    wait_for(&nodes, |it| it.leader.is_none()).await;

    let node = &nodes[0];
    node.command("node unregister 1 --execute").await.assert(1, "pass --force");
    node.command("node unregister 1 --force").await.assert(0, "1 leaderless partition(s) lose");
    node.command("topic elect-leaders t").await.assert(1, "PreferredLeaderNotAvailable");
    let (damage, preview) =
        tokio::join!(node.command("topic damage"), node.command("topic elect-leaders t --unclean"));
    damage.assert(3, "waiting for node 1");
    for part in ["END OFFSET", "node 1 was not checked", "permanently lost"] {
        preview.assert(0, part);
    }
    node.command("topic elect-leaders t --unclean --execute").await.assert(0, "elected");
    wait_for(&nodes, |it| it.leader == Some(NodeId(2))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn quorum_commands_need_the_acls_of_their_apis() {
    let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let node = serve_with(&[("authorizer.class.name", authorizer)]).await;
    for command in ["cluster status", "quorum describe", "topic damage"] {
        node.command(command).await.assert(1, "requires DESCRIBE on the cluster");
    }
    for action in [VoterAction::Add, VoterAction::Remove, VoterAction::TransferLeader] {
        let error = node.client().change_voter(action, 1, None).await.unwrap_err();
        assert_eq!(error.wire(), Some(WireError::ClusterAuthorizationFailed));
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn config_values_take_units() {
    let node = node_with_topic().await;
    node.command("topic create u -c retention.ms=7d").await.assert(0, "created");
    node.command("config set --topic u segment.bytes=1GiB").await.assert(0, "configs set");
    node.command("config get --topic u retention.ms").await.assert(0, "604800000");
    node.command("config get --topic u").await.assert(0, "1073741824");
    node.command("topic alter u -c segment.bytes=8GiB").await.assert(2, "must be at most");
    node.command("feature finalize ottla.metadata.version=99").await.assert(1, "UpdateFeatures");
}

#[test]
fn manual_pages_have_the_options_and_examples_of_each_command() {
    let directory = tempfile::tempdir().unwrap();
    let pages = directory.path().join("share/man1");
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_ottla"));
    let output = command.arg("man").arg(&pages).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let page = |name: &str| std::fs::read_to_string(pages.join(name)).unwrap().replace("\\-", "-");
    let (root, create) = (page("ottla.1"), page("ottla-topic-create.1"));
    assert!(root.contains("ottla-topic(1)") && root.contains("EXIT CODES"), "{root}");
    for part in [".TH OTTLA-TOPIC-CREATE 1", "--partitions", "--bootstrap-server", ".SH EXAMPLES"] {
        assert!(create.contains(part), "{part}: {create}");
    }
    assert!(!pages.join("ottla-help.1").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_replicas_are_listed_by_size_with_units() {
    let node = node_with_topic().await;
    let shell = Shell::new(&node);
    // Neither order of the names is the order of the sizes.
    for (topic, bytes) in [("a", 20_000), ("b", 90_000), ("c", 50_000)] {
        node.create_topic(topic).await;
        let script = format!("head -c {bytes} /dev/urandom | base64 | ottla produce {topic}");
        shell.run(&script).await.ok();
    }

    let table = shell.run("ottla node directories --largest 2").await.ok();
    let rows: Vec<Vec<_>> = table.lines().map(|line| line.split_whitespace().collect()).collect();
    let listed: Vec<_> = rows[1..].iter().map(|row| (row[2], row[5])).collect();
    assert_eq!(listed, [("b", "KiB"), ("c", "KiB")], "{table}");
    let json = shell.run("ottla node directories --replicas --largest 1 -o json").await.ok();
    let rows: Vec<serde_json::Value> = serde_json::from_str(&json).unwrap();
    assert!(rows.len() == 1 && rows[0]["bytes"].as_u64() > Some(90_000), "{json}");
    let all = shell.run("ottla node directories --replicas").await.ok();
    assert!(all.contains("BYTES") && !all.contains("KiB"), "{all}");
    shell.run("ottla node directories --largest 0").await.reports(2, "--largest");
}
