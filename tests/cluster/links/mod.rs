//! Cluster links from one Ottla cluster to another.

mod copying;
mod cutover;
mod long;
mod nodes;
mod restarts;
mod security;
mod share_groups;
mod source_changes;

use std::{collections::BTreeMap, ops::Deref, sync::Arc, time::Duration};

use ottla_client::{
    Client, Consumer, ConsumerConfig, Fetched, NewTopic, OffsetSpec, Partition, Producer,
    ProducerConfig, Record, TcpConnect, TransactionConfig, TransactionalProducer,
};
use ottla_core::{
    base::{Clock as _, SystemClock},
    link::{
        LinkSpec, Secrets,
        admin::{
            AdminError, Command, Cutover, ErrorKind, LinkStatus, PartitionState, PartitionStatus,
            Plan, Reply,
        },
    },
};
use ottla_link::LinkService;
use tokio::time::{sleep, timeout};

use crate::common::{LONG, Machine, TestCluster, TestNode, record};

/// The name of the link in most tests.
const LINK: &str = "dr";
const POLL: Duration = Duration::from_millis(20);

const SETTINGS: &[(&str, &str)] = &[
    ("ottla.link.secret.key", "a key that only these tests use.."),
    ("transaction.state.log.num.partitions", "1"),
    ("ottla.balancer.enable", "false"),
];

/// A node that runs the link service. Methods that take a topic use its partition 0.
pub(crate) struct Site(TestNode);

impl Deref for Site {
    type Target = TestNode;

    fn deref(&self) -> &TestNode {
        &self.0
    }
}

/// Two clusters of one node each.
pub(crate) async fn two_sites(settings: &[(&str, &str)]) -> (Site, Site) {
    let machines = [1_000, 2_000].map(Machine::with_seed);
    tokio::join!(Site::start(&machines[0], settings), Site::start(&machines[1], settings))
}

impl Site {
    pub(crate) async fn start(machine: &Machine, settings: &[(&str, &str)]) -> Self {
        Self::new(TestCluster::standalone(machine, &[SETTINGS, settings].concat()).await)
    }

    fn new(node: TestNode) -> Self {
        node.node.start_links(|host, links| LinkService::start(host, links, Arc::new(TcpConnect)));
        Self(node)
    }

    pub(crate) async fn stop(self) {
        self.0.stop().await;
    }

    /// The settings of a link that has this node as its source.
    pub(crate) fn as_source(&self) -> LinkSpec {
        LinkSpec {
            name: LINK.to_owned(),
            bootstrap_servers: vec![self.address.to_string()],
            sync_acls: false,
            sync_interval_ms: 200,
            ..LinkSpec::default()
        }
    }

    async fn run(&self, command: Command) -> Result<Reply, AdminError> {
        run(&self.shared_client, command).await
    }

    async fn plan(&self, command: Command) -> Plan {
        match self.run(command).await.unwrap() {
            Reply::Plan(plan) => plan,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) async fn create_link(&self, spec: LinkSpec) -> Plan {
        self.plan(create(spec)).await
    }

    async fn cut_over(&self, command: Command) -> Cutover {
        match self.run(command).await.unwrap() {
            Reply::Cutover(cutover) => {
                assert!(cutover.partitions.iter().all(|one| one.is_writable), "{cutover:?}");
                cutover
            }
            other => panic!("{other:?}"),
        }
    }

    pub(crate) async fn promote(&self) -> Cutover {
        self.cut_over(promote()).await
    }

    async fn fail_over(&self) -> Cutover {
        let link = LINK.to_owned();
        self.cut_over(Command::Failover { link, topics: Vec::new(), dry_run: false }).await
    }

    async fn pause(&self, topic: &str) {
        self.run(Command::Pause { link: LINK.to_owned() }).await.unwrap();
        self.wait_for_state(topic, PartitionState::Paused).await;
    }

    async fn resume(&self, truncate: bool) {
        let link = LINK.to_owned();
        self.run(Command::Resume { link, topics: Vec::new(), truncate, confirmed: None })
            .await
            .unwrap();
    }

    pub(crate) async fn status(&self) -> LinkStatus {
        match self.run(Command::Describe { link: LINK.to_owned() }).await.unwrap() {
            Reply::Link(status) => *status,
            other => panic!("{other:?}"),
        }
    }

    /// Polls until `poll` returns a value. After a timeout, shows the link's status.
    pub(crate) async fn until<T>(
        &self,
        condition: &str,
        mut poll: impl AsyncFnMut() -> Option<T>,
    ) -> T {
        let found = timeout(LONG, async {
            loop {
                if let Some(found) = poll().await {
                    return found;
                }
                sleep(POLL * 2).await;
            }
        });
        match found.await {
            Ok(found) => found,
            Err(_) => {
                let status = self.run(Command::Describe { link: LINK.to_owned() }).await;
                panic!("timed out waiting until {condition}: {status:#?}")
            }
        }
    }

    async fn wait_for_state(&self, topic: &str, state: PartitionState) -> PartitionStatus {
        self.until(&format!("{topic} is {state:?}"), async || {
            let status = self.status().await.topics.into_iter().find(|one| one.name == topic)?;
            status.partitions.into_iter().next().filter(|partition| partition.state == state)
        })
        .await
    }

    async fn add_topic(&self, name: &str, partitions: i32, replicas: i16) {
        let topic = NewTopic {
            name: name.to_owned(),
            partitions: Some(partitions),
            replication_factor: Some(replicas),
            configs: Vec::new(),
        };
        self.shared_client.create_topic(&topic, false).await.unwrap();
    }

    /// Writes one batch per value, without using a producer ID.
    pub(crate) async fn write(&self, topic: &str, values: &[&str]) {
        self.write_with(plain(), &first(topic), values.iter().map(|one| value(one))).await;
    }

    async fn write_with(
        &self,
        config: ProducerConfig,
        at: &Partition,
        records: impl IntoIterator<Item = Record>,
    ) {
        let producer = Producer::new(self.client(), config);
        for record in records {
            let receipt = producer.send(&at.topic, Some(at.partition), record).await.unwrap();
            producer.flush().await;
            receipt.delivered().await.unwrap();
        }
    }

    async fn transactional_producer(&self) -> TransactionalProducer {
        TransactionalProducer::init(self.client(), TransactionConfig::new("id")).await.unwrap()
    }

    async fn delete_before(&self, topic: &str, offset: i64) {
        let results = self.client().delete_records(&BTreeMap::from([(first(topic), offset)])).await;
        assert_eq!(*results[&first(topic)].as_ref().unwrap(), offset);
    }

    /// `None` if the partition does not exist or is unavailable.
    async fn offset(&self, at: &Partition, spec: OffsetSpec) -> Option<i64> {
        let image = self.node.context().image();
        image
            .topic_by_name(&at.topic)?
            .partition(ottla_core::base::PartitionIndex(at.partition))?;
        self.client().list_offsets(&[(at.clone(), spec)]).await.ok()?[at]
    }

    /// Fetches from the log start offset to the high watermark or the last stable offset.
    async fn fetch(&self, at: &Partition, read_committed: bool) -> Vec<Fetched> {
        let (client, latest) = (self.client(), [(at.clone(), OffsetSpec::Latest)]);
        let start = self.offset(at, OffsetSpec::Earliest).await.unwrap();
        let ends = match read_committed {
            true => client.list_stable_offsets(&latest).await,
            false => client.list_offsets(&latest).await,
        };
        let end = ends.unwrap()[at].unwrap();
        let config = ConsumerConfig { read_committed, max_wait: POLL, ..ConsumerConfig::default() };
        let mut consumer = Consumer::new(client, config);
        consumer.assign([(at.clone(), start)]);
        let mut all = Vec::new();
        let fetch_all = async {
            while consumer.has_ready() || consumer.positions()[at] < end {
                all.extend(consumer.poll(POLL).await.unwrap());
            }
        };
        timeout(LONG, fetch_all).await.expect("the consumer did not reach the end");
        all
    }

    /// What a `read_committed` consumer receives, as `OFFSET:VALUE` separated by spaces.
    async fn read(&self, topic: &str) -> String {
        let fetched = self.fetch(&first(topic), true).await;
        let records = fetched.iter().flat_map(|fetched| fetched.records().unwrap());
        let shown = records.map(|record| {
            format!("{}:{}", record.offset, String::from_utf8_lossy(&record.value.unwrap()))
        });
        shown.collect::<Vec<_>>().join(" ")
    }

    /// The bytes of each batch, with the leader epoch set to 0.
    async fn batches(&self, at: &Partition) -> Vec<Vec<u8>> {
        let fetched = self.fetch(at, false).await;
        let batches = fetched.iter().flat_map(Fetched::batches);
        batches.map(|batch| [&batch.bytes[..12], &[0; 4], &batch.bytes[16..]].concat()).collect()
    }

    async fn wait_for_offset(&self, at: &Partition, spec: OffsetSpec, offset: i64) {
        let condition = format!("{spec:?} of {at} is {offset}");
        self.until(&condition, async || (self.offset(at, spec).await? == offset).then_some(()))
            .await;
    }

    /// Waits until the partition has the source's offsets, and compares its batches.
    async fn assert_copy_at(&self, source: &Self, at: &Partition) {
        for spec in [OffsetSpec::Latest, OffsetSpec::Earliest] {
            self.wait_for_offset(at, spec, source.offset(at, spec).await.unwrap()).await;
        }
        assert_eq!(self.batches(at).await, source.batches(at).await, "{at}");
    }

    pub(crate) async fn assert_copy(&self, source: &Self, topic: &str) {
        self.assert_copy_at(source, &first(topic)).await;
    }
}

async fn run(client: &Client, command: Command) -> Result<Reply, AdminError> {
    client.link_command(command, LONG / 2).await.unwrap()
}

fn create(spec: LinkSpec) -> Command {
    let secrets = Secrets::default();
    Command::Create { spec, secrets, dry_run: false, failback: false, truncate: false }
}

fn promote() -> Command {
    Command::Promote { link: LINK.to_owned(), topics: Vec::new(), quiet_ms: 50, dry_run: false }
}

#[track_caller]
fn assert_fails(result: Result<Reply, AdminError>, kind: ErrorKind, part: &str) -> AdminError {
    let error = result.unwrap_err();
    assert!(error.kind == kind && error.message.contains(part), "{error:?}");
    error
}

fn first(topic: &str) -> Partition {
    Partition::new(topic, 0)
}

fn plain() -> ProducerConfig {
    ProducerConfig { idempotent: false, ..ProducerConfig::default() }
}

fn value(text: &str) -> Record {
    record(text, Some(text.into()), SystemClock.wall_ms())
}

/// Starts a transaction and writes one record.
async fn open(producer: &mut TransactionalProducer, topic: &str, text: &str) {
    producer.begin().await.unwrap();
    producer.send(topic, Some(0), value(text)).await.unwrap();
    producer.flush().await.unwrap();
}
