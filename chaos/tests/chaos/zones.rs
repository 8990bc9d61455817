//! Simulated clusters in three zones: the loss of a zone, resizing, and the messages of each node.

use std::process::{Command, Output};

use serde_json::Value;

/// A cluster that needs no change of voters, on a network without retransmissions.
const STEADY: &str = "--racks interleaved --voters 3 --initial-voters 3 --dedicated false --delay-ms 0 --loss-percent 0";

/// Two connections, each with two keep-alive packets per second and their acknowledgements.
const MESSAGES_PER_PEER: f64 = 8.0;

fn simulate(arguments: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_chaos"));
    command.args(["zones", "--sim"]).args(arguments.split_whitespace()).output().unwrap()
}

fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stderr[..], &output.stdout[..]].concat()).into_owned()
}

/// The reports of the steps after the start, from a run that must pass.
fn steps(arguments: &str) -> Vec<Value> {
    let output = simulate(&format!("{arguments} --output json"));
    assert!(output.status.success(), "{}", printed(&output));
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    report["steps"].as_array().unwrap()[1..].to_vec()
}

/// The costs of all idle nodes but the controller.
fn idle_nodes(nodes: u32, partitions: u32) -> Vec<Value> {
    let steps =
        steps(&format!("{STEADY} --nodes {nodes} --partitions {partitions} --steps idle=4"));
    let nodes = steps[0]["nodes"].as_array().unwrap();
    nodes.iter().filter(|node| node["is_controller"] == false).cloned().collect()
}

/// Checks that a voter or learner sends more than in a cluster of six only because of its peers.
fn assert_idle_cost_follows_peers(nodes: u32, partitions: u32) {
    let rate = |node: &Value| node["messages_per_second"].as_f64().unwrap();
    let small = idle_nodes(6, 1);
    for node in idle_nodes(nodes, partitions) {
        let same_role = small.iter().filter(|other| other["is_voter"] == node["is_voter"]);
        let base = same_role.map(rate).reduce(f64::min).unwrap();
        assert!(base > 0.0, "no message was counted");
        let limit = 1.3 * base + MESSAGES_PER_PEER * node["peers"].as_f64().unwrap();
        assert!(rate(&node) <= limit, "{node} exceeds {limit}; six nodes: {small:#?}");
    }
}

#[test]
fn six_nodes_survive_the_zone_that_had_three_of_five_voters() {
    let steps = steps(
        "--nodes 6 --racks skewed --voters 5 --initial-voters 5 --dedicated false --steps kill=a",
    );
    assert_eq!(steps[0]["writable_partitions"], 12);
    assert_eq!(steps[0]["voters"].as_array().unwrap().len(), 5);
}

#[test]
fn four_nodes_survive_the_zone_of_the_two_lowest_ids() {
    let steps = steps(
        "--nodes 4 --racks blocks --voters 3 --initial-voters 1 --dedicated false --steps isolate=a",
    );
    assert_eq!(steps[0]["writable_partitions"], 8);
}

#[test]
fn metadata_requests_cause_no_messages_between_nodes() {
    let steps = steps(&format!("{STEADY} --nodes 4 --partitions 1 --steps metadata"));
    let count = |window: &str, name: &str| steps[0][window][name].as_u64().unwrap();
    let requests = count("with_requests", "metadata_requests");
    let (idle, busy) = (count("without_requests", "messages"), count("with_requests", "messages"));
    assert!(requests > 150 && idle > 0 && busy < idle + requests / 5, "{}", steps[0]);
}

#[test]
fn an_idle_node_sends_no_more_in_a_larger_cluster() {
    assert_idle_cost_follows_peers(12, 1);
}

mod long {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn an_idle_node_of_thirty_sends_in_proportion_to_its_peers() {
        assert_idle_cost_follows_peers(30, 20);
    }

    #[test]
    #[ignore = "slow"]
    fn a_cluster_survives_a_zone_after_growing_and_after_shrinking() {
        let steps = steps("--nodes 6 --dedicated false --steps grow,cut=voters,shrink,stop=voters");
        let sizes: Vec<_> = steps.iter().map(|step| step["brokers"].as_u64().unwrap()).collect();
        assert_eq!(sizes, [9, 9, 6, 6]);
    }

    #[test]
    #[ignore = "slow"]
    fn dedicated_voters_survive_each_zone() {
        let steps = steps("--nodes 3 --dedicated --voters 3 --steps power-cut=a,isolate=b,stop=c");
        assert_eq!(steps[2]["voters"], serde_json::json!([1, 2, 3]));
    }

    #[test]
    #[ignore = "slow"]
    fn a_quorum_within_one_zone_fails_the_run() {
        let output = simulate(
            "--nodes 3 --racks blocks --initial-voters 1 --dedicated false --steps kill=a \
             --override ottla.quorum.voters.target=0",
        );
        let text = printed(&output);
        assert_eq!(output.status.code(), Some(1), "{text}");
        assert!(text.contains("zone a holds [1]") && text.contains("0 of 6 partitions"), "{text}");
    }

    #[test]
    #[ignore = "slow"]
    fn a_false_fencing_fails_a_calm_step() {
        let output = simulate(
            "--nodes 3 --dedicated false --rate 2 --loss-percent 20 --steps calm=60 \
             --override ottla.cluster.failure.detector.timeout.ms=200",
        );
        let text = printed(&output);
        assert_eq!(output.status.code(), Some(1), "{text}");
        assert!(text.contains("false fencings during calm=60"), "{text}");
    }

    #[test]
    #[ignore = "slow"]
    fn equal_seeds_give_equal_runs() {
        let run = || steps("--seed 7 --nodes 6 --steps kill=controller,calm=1");
        assert_eq!(run(), run());
    }
}
