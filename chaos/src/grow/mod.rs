//! Live scenario: an empty node joins a cluster under a record workload.
//!
//! Checks that the balancer brings every node within 10% of the mean in replicas, bytes and
//! leaders; that reassignment traffic stays under the throttle in every second; that produce p99
//! stays under twice its baseline; that no live node is fenced; that no acknowledged record is lost
//! or duplicated; and that replicas end up byte-identical.
//!
//! Traffic is measured as bytes received by the new node, independently of the throttle's count.

mod report;

use std::{ops::Range, path::PathBuf, time::Duration};

use ottla_client::{Acks, ClientConfig, Compression, NewTopic, Producer, ProducerConfig, Record};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::time::{Instant, interval, sleep};

pub use self::report::{Latency, Report, Share};
use crate::{
    history::What,
    live::{self, LiveScenario, Records, TOPIC as LOAD, compare, in_sync},
    load::Load,
    nodes::{Nodes, NodesError},
    replicas::ReplicasError,
};

/// The node that is added; those before it are the voters.
const ADDED: u32 = 4;
const VOTERS: [u32; 3] = [1, 2, 3];
/// The topic that is filled once, to give the balancer data to move.
const BALLAST: &str = "ballast";
const LOAD_PARTITIONS: i32 = 12;
const BALLAST_PARTITIONS: i32 = 36;
const REPLICATION_FACTOR: i16 = 3;
/// How large the ballast's records are.
const RECORD_BYTES: usize = 16 << 10;
/// How often it is looked how much has arrived.
const WATCH: Duration = Duration::from_millis(100);
/// How long the new node may take beyond what the rate gives.
const LATE: Duration = Duration::from_secs(180);
const RECEIVED: &str = "ottla_replication_received_bytes_total";
const THROTTLED: &str =
    "ottla_replication_throttled_bytes_total{side=\"follower\",by=\"balancer\"}";
const SILENCED: &str = "ottla_silent_brokers_fenced_total";

/// What to run.
#[derive(Debug, Clone)]
pub struct GrowConfig {
    /// The program; see [`crate::kill::binary`].
    pub binary: PathBuf,
    /// Where the nodes keep their data and output.
    pub directory: PathBuf,
    /// How much lies on each of the first three nodes, besides the load.
    pub ballast_mib: u64,
    /// The balancer's throttle.
    pub throttle_bytes_per_second: u64,
    /// How many records a second are written meanwhile.
    pub records_per_second: u32,
    /// How long it is measured what is usual.
    pub usual: Duration,
    /// Decides the load.
    pub seed: u64,
}

struct Run<'a> {
    config: &'a GrowConfig,
    nodes: Nodes,
    records: Records,
    report: Report,
}

/// Each scrape of the new node's received bytes, with the time from its request to its response.
type Arrivals = Vec<(Range<Instant>, f64)>;

/// Runs the scenario and reports each phase to `progress`.
///
/// # Errors
/// If a node fails to start or stop, or the cluster does not become balanced.
pub async fn run(
    config: &GrowConfig,
    progress: impl FnMut(String),
) -> Result<Report, ReplicasError> {
    let mut nodes = Nodes::prepare(&config.binary, &config.directory, ADDED)?;
    let rate = config.throttle_bytes_per_second.to_string();
    nodes.set("ottla.balancer.throttle.bytes.per.second", &rate);
    // The default intervals would dominate the measured time.
    nodes.set("ottla.balancer.check.interval.seconds", "2");
    nodes.set("leader.imbalance.check.interval.seconds", "2");
    live::run(nodes, ADDED - 1, |nodes| Run::start(config, nodes), progress).await
}

impl LiveScenario for Run<'_> {
    type Report = Report;
    type Error = ReplicasError;

    fn nodes(&mut self) -> &mut Nodes {
        &mut self.nodes
    }

    async fn steps(&mut self, progress: &mut impl FnMut(String)) -> Result<(), ReplicasError> {
        progress("writing the initial data".to_owned());
        self.fill().await?;
        in_sync(&mut self.nodes, &self.records.client, BALLAST, REPLICATION_FACTOR).await?;
        self.report.before = self.shares(&VOTERS).await?;
        self.records.start_producer();
        // Warm-up: connections open, and the disk finishes writing the initial data.
        sleep(self.config.usual).await;
        let from_us = self.now_us();
        sleep(self.config.usual).await;
        let grown_us = self.now_us();
        progress(format!("baseline latency: {}", self.latency(from_us, grown_us)));
        self.nodes.start(ADDED, &VOTERS)?;
        let (started, arrivals) = self.until_even(progress).await?;
        let even_us = self.now_us();
        self.report.took_ms = started.elapsed().as_millis() as u64;
        sleep(self.config.usual).await;
        let ended_us = self.now_us();
        self.report.after = self.shares(&[1, 2, 3, ADDED]).await?;
        let throttled = self.nodes.metric(ADDED, THROTTLED).await.unwrap_or_default();
        self.report.throttled_bytes = throttled as u64;
        for node in VOTERS {
            let fenced = self.nodes.metric(node, SILENCED).await;
            self.report.false_alarms +=
                fenced.ok_or(NodesError::TooLate("a node's metrics"))? as u64;
        }
        self.report.throttle_bytes_per_second = self.config.throttle_bytes_per_second;
        self.report.most_bytes_per_second = self.fastest(&arrivals);
        self.report.usual = self.latency(from_us, grown_us);
        self.report.meanwhile = self.latency(grown_us, even_us);
        self.report.afterwards = self.latency(even_us, ended_us);
        Ok(())
    }

    async fn check_running(
        &mut self,
        progress: &mut impl FnMut(String),
    ) -> Result<(), ReplicasError> {
        self.records.finish(progress).await?;
        for topic in [LOAD, BALLAST] {
            in_sync(&mut self.nodes, &self.records.client, topic, REPLICATION_FACTOR).await?;
        }
        Ok(())
    }

    async fn check_stopped(&mut self) -> Result<(), ReplicasError> {
        for (topic, partitions) in [(LOAD, LOAD_PARTITIONS), (BALLAST, BALLAST_PARTITIONS)] {
            let directories = (1..=ADDED).map(|node| self.nodes.data(node)).collect();
            let binary = &self.config.binary;
            let found = compare(binary, directories, topic, partitions, REPLICATION_FACTOR).await?;
            self.report.compared_batches += found.batches;
            self.report.missed.extend(found.problems);
        }
        Ok(())
    }

    async fn report(self) -> Result<Report, ReplicasError> {
        let (summary, anomalies) = self.records.check();
        let mut report = Report { summary, ..self.report };
        report.missed.extend(anomalies.iter().map(ToString::to_string));
        report.judge();
        Ok(report)
    }
}

impl<'a> Run<'a> {
    /// Creates both topics.
    async fn start(config: &'a GrowConfig, nodes: Nodes) -> Result<Self, ReplicasError> {
        let mut rng = StdRng::seed_from_u64(config.seed);
        let client = nodes.client(VOTERS, rng.random(), ClientConfig::default())?;
        let load = Load {
            compression: Compression::None,
            // The mean pause is half of this.
            pause: Duration::from_secs(2) / config.records_per_second.max(1),
            ..live::default_load(LOAD_PARTITIONS, REPLICATION_FACTOR, rng.random())
        };
        let records = Records::create(client, load).await?;
        let ballast = NewTopic {
            name: BALLAST.to_owned(),
            partitions: Some(BALLAST_PARTITIONS),
            replication_factor: Some(REPLICATION_FACTOR),
            configs: vec![("min.insync.replicas".to_owned(), "2".to_owned())],
        };
        records.client.create_topic(&ballast, false).await?;
        Ok(Self { config, nodes, records, report: Report::default() })
    }

    /// Partitions of three sizes.
    async fn fill(&self) -> Result<(), ReplicasError> {
        let config = ProducerConfig { acks: Acks::All, ..ProducerConfig::default() };
        let producer = Producer::new(self.records.client.clone(), config);
        let records = (self.config.ballast_mib << 20) / RECORD_BYTES as u64;
        let weight = |partition: i32| u64::try_from(partition % 3 + 1).unwrap_or(1);
        let weights: u64 = (0..BALLAST_PARTITIONS).map(weight).sum();
        let mut receipts = Vec::new();
        for partition in 0..BALLAST_PARTITIONS {
            for _ in 0..records * weight(partition) / weights {
                let value = Some(vec![b'b'; RECORD_BYTES].into());
                let record = Record { value, ..Record::default() };
                receipts.push(producer.send(BALLAST, Some(partition), record).await?);
            }
        }
        producer.flush().await;
        for receipt in receipts {
            receipt.delivered().await?;
        }
        Ok(())
    }

    fn now_us(&self) -> u64 {
        self.records.history.lock().now_us()
    }

    /// Of the records that were due in that time.
    fn latency(&self, from_us: u64, to_us: u64) -> Latency {
        let history = self.records.history.lock();
        let took = history.ops().iter().filter_map(|op| match op.what {
            What::Send { due_us, .. } if (from_us..to_us).contains(&due_us) => {
                Some(op.ended_us?.saturating_sub(due_us))
            }
            _ => None,
        });
        Latency::of(took.collect())
    }

    /// What each node has of both topics.
    async fn shares(&self, nodes: &[u32]) -> Result<Vec<Share>, ReplicasError> {
        self.records.client.refresh(&[LOAD, BALLAST], false).await?;
        let ids: Vec<i32> = nodes.iter().filter_map(|node| i32::try_from(*node).ok()).collect();
        let disks = self.records.client.disk_use(&ids).await;
        let view = self.records.client.view();
        let topics = [LOAD, BALLAST].iter().filter_map(|name| view.topic(name));
        let all: Vec<_> = topics.flat_map(|topic| &topic.partitions).collect();
        let share = |(node, id): (&u32, i32)| {
            let sizes = disks.get(&id).and_then(Option::as_ref).map(|disk| &disk.replicas);
            let ours = |topic: &str| topic == LOAD || topic == BALLAST;
            let sizes = sizes.into_iter().flatten().filter(|(at, _)| ours(&at.topic));
            Share {
                node: *node,
                replicas: all.iter().filter(|one| one.replicas.contains(&id)).count() as u64,
                bytes: sizes.map(|(_, bytes)| *bytes).sum(),
                preferred: all.iter().filter(|one| one.replicas.first() == Some(&id)).count()
                    as u64,
                leads: all.iter().filter(|one| one.leader == id).count() as u64,
            }
        };
        Ok(nodes.iter().zip(ids).map(share).collect())
    }

    /// Waits until all nodes have their share and nothing moves. Returns when the first replica
    /// began to move, and what arrived at the new node since.
    async fn until_even(
        &mut self,
        progress: &mut impl FnMut(String),
    ) -> Result<(Instant, Arrivals), ReplicasError> {
        let began = Instant::now();
        let bytes = self.config.ballast_mib << 20;
        let least = bytes / self.config.throttle_bytes_per_second.max(1);
        let until = began + Duration::from_secs(least) + LATE;
        let (mut looks, mut arrivals) = (interval(WATCH), Arrivals::new());
        let mut look = 0_u32;
        loop {
            looks.tick().await;
            self.nodes.are_alive()?;
            let requested = Instant::now();
            if let Some(bytes) = self.nodes.metric(ADDED, RECEIVED).await {
                arrivals.push((requested..Instant::now(), bytes));
            }
            look += 1;
            if !look.is_multiple_of(10) {
                continue;
            }
            let shares = self.shares(&[1, 2, 3, ADDED]).await?;
            let moving = self.records.client.list_reassignments().await?.len();
            if look.is_multiple_of(50) {
                let waited = began.elapsed().as_secs();
                progress(format!(
                    "after {waited} s: {moving} partitions being reassigned, {}",
                    shares[3]
                ));
            }
            if moving == 0 && report::off(&shares).is_empty() {
                return Ok((began, arrivals));
            }
            if Instant::now() >= until {
                progress(format!("{shares:?}"));
                return Err(NodesError::TooLate("the cluster to become balanced").into());
            }
        }
    }

    /// The highest rate over any second, without the load's share. A window includes both of its
    /// scrapes, because a slow one would otherwise shorten it and raise the rate.
    fn fastest(&self, arrivals: &Arrivals) -> u64 {
        let mut most = 0.0_f64;
        let second = Duration::from_secs(1);
        for (at, (first, bytes_before)) in arrivals.iter().enumerate() {
            let mut later = arrivals[at..].iter();
            let Some((last, bytes)) = later.find(|(last, _)| last.start >= first.end + second)
            else {
                break;
            };
            most = most.max((bytes - bytes_before) / (last.end - first.start).as_secs_f64());
        }
        let load =
            u64::from(self.config.records_per_second) * self.records.load.filling_bytes as u64;
        (most as u64).saturating_sub(load / 2)
    }
}
