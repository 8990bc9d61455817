//! A coordinator's budget leaves memory for the shards that a failover brings.

use ottla_core::protocol::ResponseError;

use super::{requests::*, retry};
use crate::common::{TestCluster, TestNode, eventually};

const LIMIT: f64 = 600_000.0;
const SETTINGS: &[(&str, &str)] = &[
    ("ottla.budget.transactional.ids.bytes", "600000"),
    ("transaction.state.log.num.partitions", "6"),
];

fn total(nodes: &[TestNode], metric: &str) -> f64 {
    let series = format!("ottla_budget_{metric}{{budget=\"transactional_ids\"}}");
    nodes.iter().map(|node| node.metric(&series).unwrap()).sum()
}

/// Initializes an id on whichever node coordinates it.
async fn init(nodes: &[TestNode], id: usize) -> Outcome {
    retry(async || {
        for node in nodes {
            match init_transactions(&mut node.connect().await, id, 5_000).await {
                Err(ResponseError::NotCoordinator) => {}
                outcome => return outcome.map(drop),
            }
        }
        Err(ResponseError::NotCoordinator)
    })
    .await
}

#[tokio::test]
async fn the_ids_of_a_full_cluster_fit_the_nodes_that_remain() {
    let cluster = TestCluster::new(3);
    let mut nodes = cluster.three(SETTINGS).await;
    retry(async || find_coordinator(&mut nodes[0].connect().await, 1).await).await.unwrap();
    for id in 0..200 {
        let outcome = init(&nodes, id).await;
        assert!(matches!(outcome, Ok(()) | Err(ResponseError::PolicyViolation)), "{outcome:?}");
    }
    let used = total(&nodes, "used_bytes");
    assert!(used > LIMIT / 2.0 && used < LIMIT, "{used}");

    nodes.pop().unwrap().stop().await;
    let is_loaded = || total(&nodes, "used_bytes") >= used && total(&nodes, "limit_bytes") >= LIMIT;
    eventually("the other nodes load the ids", || is_loaded().then_some(())).await;
    for id in 200..400 {
        let outcome = init(&nodes, id).await;
        assert!(matches!(outcome, Ok(()) | Err(ResponseError::PolicyViolation)), "{outcome:?}");
    }
    assert!(total(&nodes, "used_bytes") < LIMIT, "the failover gave the principal a new share");
    assert_eq!(init(&nodes, 0).await, Ok(()));
}
