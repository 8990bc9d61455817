//! A new node that advertises the client address of another broker.

use ottla_core::base::NodeId;

use crate::common::{Machine, TestCluster, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_copied_address_is_not_ready_until_its_owner_stops() {
    let cluster = TestCluster::new(3);
    let voter = cluster.all(&[Machine::default()], &[]).await.remove(0);
    let owner = cluster.start(2, &Machine::default(), &[1]).serves().await;
    let copied = format!("PLAINTEXT://{}", owner.address);
    let settings = [("advertised.listeners", copied.as_str())];
    let newcomer = cluster.start_with(3, &Machine::default(), &[1], &settings);

    let is_registered = || voter.node.context().image().broker(NodeId(3)).is_some();
    let reason = eventually("the node reports the conflict", || {
        assert!(!is_registered(), "the controller accepted the copied address");
        let mut conditions = newcomer.readiness.conditions().into_iter();
        let reason = conditions.find(|condition| condition.name == "registration")?.reason?;
        reason.contains("advertised.listeners").then_some(reason)
    })
    .await;
    assert!(reason.contains(&format!("{} (node 2)", owner.address)), "{reason}");
    assert!(!newcomer.readiness.is_ready());

    owner.stop().await;
    let newcomer = newcomer.serves().await;
    assert!(newcomer.readiness.is_ready());
    eventually("the node is registered", || is_registered().then_some(())).await;
}
