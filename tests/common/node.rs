//! Handles to nodes that the harness started.

use std::{net::SocketAddr, process::Output, sync::Arc, time::Duration};

use kafka_protocol::messages::ApiVersionsRequest;
use ottla_client::{
    Client, ClientConfig, ClientError, ConfigChange, ConsumedRecord, Consumer, ConsumerConfig,
    Delivery, NewTopic, OffsetSpec, Partition, Producer, ProducerConfig, Record, Resource,
    TcpConnect,
};
use ottla_cluster::{BootstrapError, Cluster, Description, Founded, VotersChange, VotersError};
use ottla_core::base::NodeId;
use ottla_node::{Node, Operator, StartError};
use ottla_observability::{Readiness, Registry};
use tokio::{
    net::TcpStream,
    process::Command,
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use super::{
    LONG, Machine, call, eventually,
    gate::{Closed, Gate},
    port::Port,
};

/// A node that was started and may still be waiting for a cluster.
pub(crate) struct StartingNode {
    pub(crate) operator: Operator,
    pub(crate) readiness: Readiness,
    /// The client listener. It rejects connections until the node serves.
    pub(crate) address: SocketAddr,
    pub(super) addresses: Vec<(String, SocketAddr)>,
    pub(super) registry: Registry,
    pub(super) port: Option<Port>,
    pub(super) machine: Machine,
    pub(super) node: JoinHandle<Result<Node, StartError>>,
}

impl StartingNode {
    /// Waits until the node has its cluster handle.
    pub(crate) async fn cluster(&self) -> Arc<Cluster> {
        eventually("the node has a cluster handle", || self.operator.cluster()).await
    }

    pub(crate) async fn bootstrap(&self, voters: &[u32]) -> Result<Founded, BootstrapError> {
        let voters = voters.iter().copied().map(NodeId).collect();
        timeout(LONG, self.cluster().await.formation.bootstrap(&voters)).await.unwrap()
    }

    /// Waits until the `quorum` readiness condition reports a reason that contains `text`.
    pub(crate) async fn waits_for(&self, text: &str) -> String {
        let reason = || {
            let conditions = self.readiness.conditions();
            let found = conditions.into_iter().find(|condition| condition.name == "quorum");
            found.and_then(|condition| condition.reason).filter(|reason| reason.contains(text))
        };
        eventually(text, reason).await
    }

    /// Waits until the node serves clients.
    pub(crate) async fn serves(self) -> TestNode {
        self.try_serves().await.unwrap()
    }

    pub(crate) async fn try_serves(self) -> Result<TestNode, StartError> {
        let Self { operator, readiness, address, addresses, registry, port, machine, node } = self;
        let node = timeout(LONG, node).await.expect("the node did not start").unwrap()?;
        Ok(TestNode {
            shared_client: new_client(&node),
            node,
            address,
            addresses,
            registry,
            readiness,
            operator,
            port,
            machine,
        })
    }
}

/// A node that serves clients.
pub(crate) struct TestNode {
    pub(crate) node: Node,
    /// The first client listener.
    pub(crate) address: SocketAddr,
    addresses: Vec<(String, SocketAddr)>,
    /// A client that keeps its connections and metadata cache between calls.
    pub(crate) shared_client: Client,
    pub(crate) registry: Registry,
    pub(crate) readiness: Readiness,
    operator: Operator,
    port: Option<Port>,
    /// Also keeps a temporary log directory from being deleted.
    machine: Machine,
}

impl TestNode {
    pub(crate) fn cluster(&self) -> Arc<Cluster> {
        self.operator.cluster().expect("a serving node has a cluster handle")
    }

    /// The value of a metric. `name` includes the labels.
    pub(crate) fn metric(&self, name: &str) -> Option<f64> {
        let text = self.registry.render();
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.map(|value| value.parse().unwrap())
    }

    /// Requests a voter change through this node.
    pub(crate) async fn voters(&self, change: VotersChange, node: u32) -> Result<(), VotersError> {
        let deadline = Instant::now() + LONG / 2;
        self.cluster().members.change_voters(change, NodeId(node), None, deadline).await
    }

    pub(crate) async fn describe(&self) -> Description {
        self.cluster().members.describe(Instant::now() + LONG).await.unwrap()
    }

    /// A new client that bootstraps from this node.
    pub(crate) fn client(&self) -> Client {
        new_client(&self.node)
    }

    pub(crate) async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }

    /// The address of a listener in the node's settings.
    pub(crate) fn address_of(&self, listener: &str) -> SocketAddr {
        self.addresses.iter().find(|(name, _)| name == listener).expect("no such listener").1
    }

    pub(crate) async fn connect_to(&self, listener: &str) -> TcpStream {
        TcpStream::connect(self.address_of(listener)).await.unwrap()
    }

    /// Asserts that the node responds to a valid request on a new connection.
    pub(crate) async fn assert_serves(&self) {
        let response = call(&mut self.connect().await, &ApiVersionsRequest::default(), 0).await;
        assert_eq!(response.error_code, 0);
        assert!(!response.api_keys.is_empty());
    }

    /// Runs the `ottla` binary against this node. `arguments` are separated by spaces.
    pub(crate) async fn command(&self, arguments: &str) -> CommandOutput {
        let servers: Vec<_> = self.node.bootstrap_servers().take(1).collect();
        let mut command = Command::new(env!("CARGO_BIN_EXE_ottla"));
        command.env("OTTLA_PROFILE", "");
        command.args(["--bootstrap-server", &servers.join(",")]).args(arguments.split(' '));
        let output = timeout(LONG, command.kill_on_drop(true).output()).await;
        let Output { status, stdout, stderr } = output.expect("the command did not exit").unwrap();
        let text = String::from_utf8([stdout, stderr].concat()).unwrap();
        CommandOutput { code: status.code(), text }
    }

    /// Waits until exactly these nodes vote.
    pub(crate) async fn wait_for_voters(&self, wanted: &[u32]) -> Description {
        let deadline = Instant::now() + LONG;
        loop {
            let description = self.describe().await;
            if voters(&description) == wanted && !description.is_changing {
                return description;
            }
            assert!(Instant::now() < deadline, "the voters are not {wanted:?}: {description:?}");
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Waits until this node's metadata contains a topic that was created through another node.
    pub(crate) async fn hears_of(&self, topic: &str) {
        let context = self.node.context();
        eventually(topic, || context.image().topic_by_name(topic).map(drop)).await;
        self.client().topic(topic).await.unwrap();
    }

    /// Creates a topic with one partition and one replica.
    pub(crate) async fn create_topic(&self, name: &str) {
        self.try_create_topic(name).await.unwrap();
    }

    pub(crate) async fn try_create_topic(&self, name: &str) -> Result<(), ClientError> {
        self.client().create_topic(&single_replica_topic(name, &[]), false).await.map(drop)
    }

    /// Like [`Self::create_topic`], with topic configs and through the shared client.
    pub(crate) async fn create_topic_with(&self, name: &str, configs: &[(&str, &str)]) {
        let topic = single_replica_topic(name, configs);
        self.shared_client.create_topic(&topic, false).await.unwrap();
    }

    /// Sets a dynamic config.
    pub(crate) async fn set(&self, resource: Resource, name: &str, value: &str) {
        let change = ConfigChange::Set(name.to_owned(), value.to_owned());
        self.shared_client.alter_configs(&resource, &[change], false).await.unwrap();
    }

    /// Produces to partition 0 and returns the outcome of each record.
    pub(crate) async fn produce(
        &self,
        topic: &str,
        records: impl IntoIterator<Item = Record>,
    ) -> Vec<Result<Delivery, ClientError>> {
        self.produce_within(LONG, topic, records).await
    }

    /// Like [`Self::produce`], for tests that expect the delivery to time out.
    pub(crate) async fn produce_within(
        &self,
        delivery_timeout: Duration,
        topic: &str,
        records: impl IntoIterator<Item = Record>,
    ) -> Vec<Result<Delivery, ClientError>> {
        let config = ProducerConfig { delivery_timeout, ..ProducerConfig::default() };
        let producer = Producer::new(self.shared_client.clone(), config);
        let mut receipts = Vec::new();
        for record in records {
            receipts.push(producer.send(topic, Some(0), record).await.unwrap());
        }
        producer.flush().await;
        let mut outcomes = Vec::with_capacity(receipts.len());
        for receipt in receipts {
            outcomes.push(receipt.delivered().await);
        }
        outcomes
    }

    /// Reads all records of partition 0.
    pub(crate) async fn consume(&self, topic: &str) -> Vec<ConsumedRecord> {
        let partition = Partition::new(topic, 0);
        let ends = [(partition.clone(), OffsetSpec::Latest)];
        let end = self.shared_client.list_offsets(&ends).await.unwrap()[&partition].unwrap();
        let config = ConsumerConfig { reset: Some(OffsetSpec::Earliest), ..Default::default() };
        let mut consumer = Consumer::new(self.shared_client.clone(), config);
        consumer.assign([(partition, 0)]);
        let mut records = Vec::new();
        let mut next = 0;
        while next < end {
            let fetched = consumer.poll(LONG).await.unwrap().expect("records are missing");
            next = fetched.batches().last().map_or(next, |batch| batch.last_offset + 1);
            records.extend(fetched.records().unwrap());
        }
        records
    }

    /// Blocks all writes to the node's log directories until the result is dropped.
    pub(crate) fn hold_logs(&self) -> [Closed; 2] {
        self.machine.gates.each_ref().map(Gate::close)
    }

    /// Performs a controlled shutdown and waits until the node has released its cluster port.
    pub(crate) async fn stop(self) {
        let Self { node, operator, registry, port, .. } = self;
        // These handles keep parts of the node alive.
        drop((operator, registry));
        timeout(LONG, node.stop()).await.expect("the node did not stop").unwrap();
        if let Some(port) = port {
            eventually("the node drops its socket", || (!port.is_leased()).then_some(())).await;
        }
    }
}

/// The result of [`TestNode::command`].
#[must_use]
pub(crate) struct CommandOutput {
    code: Option<i32>,
    /// Standard output followed by standard error.
    pub(crate) text: String,
}

impl CommandOutput {
    #[track_caller]
    pub(crate) fn assert(&self, code: i32, expected: &str) {
        let Self { code: actual, text } = self;
        assert!(*actual == Some(code) && text.contains(expected), "{actual:?}: {text}");
    }
}

/// The ids of the voters, sorted.
pub(crate) fn voters(description: &Description) -> Vec<u32> {
    let voters = description.replicas.iter().filter(|replica| replica.is_voter);
    let mut voters: Vec<u32> = voters.map(|replica| replica.node).collect();
    voters.sort_unstable();
    voters
}

pub(crate) fn record(key: &str, value: Option<Vec<u8>>, timestamp_ms: i64) -> Record {
    Record {
        key: Some(key.as_bytes().to_vec().into()),
        value: value.map(Into::into),
        timestamp_ms,
        ..Record::default()
    }
}

fn new_client(node: &Node) -> Client {
    let config = ClientConfig {
        bootstrap: node.bootstrap_servers().take(1).collect(),
        operation_timeout: LONG / 2,
        ..ClientConfig::default()
    };
    Client::new(config, Arc::new(TcpConnect)).unwrap()
}

fn single_replica_topic(name: &str, configs: &[(&str, &str)]) -> NewTopic {
    NewTopic {
        name: name.to_owned(),
        partitions: Some(1),
        replication_factor: Some(1),
        configs: configs.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect(),
    }
}
