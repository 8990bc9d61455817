//! Neither several leaders nor restarts give a principal more than its share of `producers`.

use ottla_core::protocol::ResponseError;
use tokio::net::TcpStream;

use super::{OTHER, requests::*, retry};
use crate::common::{
    Machine, TestCluster, TestNode, eventually,
    secure::{PLAIN_USERS, plain_login},
};

const PRODUCER_BYTES: usize = 400;
/// Three quarters of the 96 producers that fit.
const SHARE: usize = 72;
const SETTINGS: &[(&str, &str)] = &[
    ("ottla.budget.producers.bytes", "38400"),
    ("listeners", "SASL_PLAINTEXT://127.0.0.1:0"),
    ("sasl.enabled.mechanisms", "PLAIN"),
    ("listener.name.sasl_plaintext.plain.sasl.jaas.config", PLAIN_USERS),
    ("ottla.balancer.enable", "false"),
    ("transaction.state.log.num.partitions", "1"),
    ("transaction.state.log.replication.factor", "1"),
    ("transaction.state.log.min.isr", "1"),
];

struct Nodes {
    cluster: TestCluster,
    machines: [Machine; 3],
    running: Vec<TestNode>,
}

impl Nodes {
    async fn start() -> Self {
        let (cluster, machines) = (TestCluster::new(3), [(); 3].map(|()| Machine::default()));
        let running = cluster.all(&machines, SETTINGS).await;
        Self { cluster, machines, running }
    }

    async fn restart(&mut self, index: usize) {
        self.running.remove(index).stop().await;
        let (id, machine) = (index as u32 + 1, &self.machines[index]);
        let node = self.cluster.start_with(id, machine, &[1, 2, 3], SETTINGS).serves().await;
        self.running.insert(index, node);
    }

    /// Sends a request to the node that is responsible for it, and also returns that node's index.
    async fn send(
        &self,
        user: &str,
        request: impl AsyncFn(&mut TcpStream) -> Outcome,
    ) -> (Outcome, usize) {
        let mut index = 0;
        let outcome = retry(async || {
            index = (index + 1) % 3;
            let mut stream = self.running[index].connect().await;
            let login = plain_login(&mut stream, user, &format!("{user}-secret")).await;
            assert_eq!(login.error_code, 0);
            request(&mut stream).await
        })
        .await;
        (outcome, index)
    }

    /// Whether the budget admits a request.
    async fn admits(&self, user: &str, request: impl AsyncFn(&mut TcpStream) -> Outcome) -> bool {
        let (outcome, _) = self.send(user, request).await;
        assert!(matches!(outcome, Ok(()) | Err(ResponseError::PolicyViolation)), "{outcome:?}");
        outcome.is_ok()
    }

    /// Waits until a node is charged for exactly this many producers.
    async fn wait_for_producers(&self, index: usize, count: usize) {
        let used = || self.running[index].metric("ottla_budget_used_bytes{budget=\"producers\"}");
        let has_all = || (used()? as usize == count * PRODUCER_BYTES).then_some(());
        eventually("the node holds the admitted producers", has_all).await;
    }
}

#[tokio::test]
async fn several_leaders_and_their_restarts_give_a_principal_one_share() {
    let mut nodes = Nodes::start().await;
    let replicas: [&[i32]; 3] = [&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]];
    nodes.send("admin", async |it| create_topic_on(it, &replicas).await).await.0.unwrap();
    let (mut admitted, mut others) = (0, 0);
    for round in 0..4 {
        for partition in 0..3 {
            let write = |id| {
                async move |it: &mut TcpStream| produce(it, id, partition..partition + 1).await
            };
            while nodes.admits("alice", write(admitted)).await {
                admitted += 1;
            }
            assert!(nodes.admits("admin", write(OTHER + others)).await);
            others += 1;
        }
        assert_eq!(admitted, SHARE, "in round {round}");
        for index in 0..3 {
            nodes.wait_for_producers(index, admitted + others).await;
        }
        nodes.restart(round % 3).await;
    }
}

#[tokio::test]
async fn a_coordinator_keeps_its_reservations_when_it_restarts() {
    let mut nodes = Nodes::start().await;
    nodes.send("admin", async |it| find_coordinator(it, 1).await).await.0.unwrap();
    let init = |id| async move |it: &mut TcpStream| init_transactions(it, id, 0).await.map(drop);
    let add = |id| async move |it: &mut TcpStream| add_partitions(it, id, 1).await;
    let (_, coordinator) = nodes.send("admin", init(OTHER)).await;
    let leader = (coordinator + 1) % 3;
    let replicas: [&[i32]; 1] = [&[leader as i32 + 1]];
    nodes.send("admin", async |it| create_topic_on(it, &replicas).await).await.0.unwrap();

    let (mut admitted, mut others) = (0, 0);
    // The first rounds use too little of the budget for the owners of producers to be stored.
    for wanted in [2, 4, 2 * SHARE, 2 * SHARE, 2 * SHARE] {
        while admitted < wanted && nodes.admits("alice", add(admitted)).await {
            // This aborts the transaction, and its marker creates the producer on the leader.
            assert!(nodes.admits("alice", init(admitted)).await);
            admitted += 1;
        }
        assert_eq!(admitted, wanted.min(SHARE));
        if admitted == SHARE {
            assert!(nodes.admits("admin", add(OTHER + others)).await);
            assert!(nodes.admits("admin", init(OTHER + others)).await);
            others += 1;
        }
        nodes.wait_for_producers(leader, admitted + others).await;
        nodes.restart(coordinator).await;
    }
    assert!(nodes.admits("alice", add(0)).await, "an existing reservation is unusable");
}
