//! A run from within: the clients, what is done to the nodes, and what must come about then.

use std::{sync::Arc, time::Duration};

use ottla_log::{Dir as _, Open, SimDir};

use ottla_client::{Client, ClientConfig, Compression, Connect};
use ottla_core::base::PartitionIndex;
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep, sleep_until, timeout},
};
use tracing::info;

use super::{
    ClusterConfig, LONGEST, World,
    machines::Machines,
    seat::{KAFKA_PORT, REGISTRY_PORT, Site},
};
use crate::{
    check::{Anomaly, Kind, WRITTEN_AGAIN, check, undecided, unread, unwritten},
    drive::{Done, Driver},
    gray::{self, Plan, Stage},
    history::{History, Op, What},
    load::{
        Clients, Load, Role, Shared, Worker, Workload,
        queue::{self, Queue},
        registry::{Endpoint, RegistryClients},
        tiered::{self, Tiered},
        transactions::{OPERATION_TIMEOUT, Transactions},
    },
    scenario::Scenario,
    sim::{EPOCH_MS, SimConnect},
};

/// Where all clients are.
pub(super) const HOST: &str = "clients";
pub(super) const TOPIC: &str = "numbers";
const PARTITIONS: i32 = 3;
/// How long a cluster may take to come up.
const COMES_UP: Duration = Duration::from_secs(60);
/// How soon all replicas must be in sync.
const IN_SYNC: Duration = Duration::from_secs(60);
/// How soon consumers must have read everything.
const READ_AGAIN: Duration = Duration::from_secs(30);
/// How soon the replicas must be equal once nothing is written.
pub(super) const EQUAL: Duration = Duration::from_secs(10);
/// How long a client waits for an answer before it asks elsewhere.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const LOOK: Duration = Duration::from_millis(20);

/// What came of it.
#[derive(Default)]
pub(super) struct Result {
    pub(super) ops: Vec<Op>,
    pub(super) done: Done,
    pub(super) anomalies: Vec<Anomaly>,
    pub(super) longest_gap: Duration,
    /// After the last fault.
    pub(super) written: Option<Duration>,
    pub(super) in_sync: Option<Duration>,
}

/// A run that has not begun.
pub(super) struct Course {
    machines: Machines,
    scenario: Scenario,
    /// Replaces the scenario's steps.
    gray: Option<Plan>,
    load: Load,
    history: Shared,
    rng: StdRng,
    result: Result,
    /// When writers were told to end; none where the run broke off before.
    written_until: Option<Instant>,
}

impl Course {
    pub(super) fn new(
        config: &ClusterConfig,
        records_per_second: u32,
        world: Arc<World>,
        rng: &mut StdRng,
    ) -> anyhow::Result<Self> {
        let load = Load {
            topic: TOPIC.to_owned(),
            partitions: PARTITIONS,
            replication_factor: config.replication_factor,
            min_insync_replicas: 2.min(config.replication_factor),
            compression: Compression::None,
            pause: crate::run::pause(records_per_second, 2),
            filling_bytes: 300,
            started_ms: i64::try_from(EPOCH_MS)?,
            seed: rng.random(),
            emptied: Arc::default(),
        };
        let machines = Machines::new(
            world,
            config.replication_factor,
            Arc::clone(&load.emptied),
            StdRng::seed_from_u64(rng.random()),
        );
        Ok(Self {
            machines,
            scenario: config.scenario.clone(),
            gray: Plan::of(&config.scenario, config.nodes)?,
            load,
            history: Shared::default(),
            rng: StdRng::seed_from_u64(rng.random()),
            result: Result::default(),
            written_until: None,
        })
    }

    /// Runs to the end, or until it hangs; what is known by then is in `result`.
    pub(super) async fn run(mut self, workload: Workload, result: &Mutex<Result>) {
        *self.history.lock() = History::default();
        let ended = timeout(LONGEST, self.go(workload)).await.unwrap_or_else(|_| {
            let says = format!("the run did not finish within {LONGEST:?}");
            Err(Anomaly::of_cluster(Kind::Unavailable, says))
        });
        let mut history = self.history.lock();
        if let Err(anomaly) = ended {
            history.did(0, What::BrokenOff { reason: anomaly.says.clone() });
            self.result.anomalies.push(anomaly);
        }
        self.result.anomalies.extend(check(history.ops()));
        self.result.anomalies.extend(self.machines.world.exits());
        let until = self.written_until.unwrap_or_else(Instant::now);
        let events = self.result.done.events.iter_mut();
        events.for_each(|event| event.measure(&history, PARTITIONS, until));
        let gaps = (0..PARTITIONS)
            .map(|partition| history.longest_gap(partition, history.began(), until).0);
        self.result.longest_gap = gaps.fold(self.result.longest_gap, Duration::max);
        self.result.ops = history.ops().to_vec();
        *result.lock() = std::mem::take(&mut self.result);
    }

    async fn go(&mut self, workload: Workload) -> std::result::Result<(), Anomaly> {
        let nodes: Vec<u32> = self.machines.world.seats.iter().map(|seat| seat.node).collect();
        let client = self.client(&nodes, COMES_UP)?;
        let operator = self.client(&nodes, COMES_UP)?;
        self.machines.operates_through(operator);
        if self.gray.is_some() {
            gray::await_brokers(&client, nodes.len() as u32).await;
        }
        if workload != Workload::Tiered {
            create_topic(&self.load, &client).await?;
        }
        match workload {
            Workload::Records => self.run_records(&nodes, client).await?,
            Workload::Transactions => self.run_transactions(&nodes, client).await?,
            Workload::Registry => self.run_registry(&nodes).await?,
            Workload::Queue => self.run_queue(&nodes, client).await?,
            Workload::Tiered => self.run_tiered(&nodes, client).await?,
        }
        if let Some(says) = self.comes_about(EQUAL, |this| unequal(&this.machines)).await {
            self.result.anomalies.push(Anomaly::of_cluster(Kind::Diverged, says));
        }
        if !self.scenario.can_damage()
            && let Some(report) = self.machines.damage_report(&nodes)
        {
            let message = format!("no file was damaged, but {report}");
            self.result.anomalies.push(Anomaly::of_cluster(Kind::NodeFailed, message));
        }
        if !self.scenario.can_fail_disks() {
            for seat in &self.machines.world.seats {
                if seat.working_disks().len() < seat.disks().logs.len() {
                    let message = format!("no disk failed, but node {} has one offline", seat.node);
                    self.result.anomalies.push(Anomaly::of_cluster(Kind::NodeFailed, message));
                }
            }
        }
        Ok(())
    }

    async fn run_transactions(
        &mut self,
        nodes: &[u32],
        client: Client,
    ) -> std::result::Result<(), Anomaly> {
        create_topic(&self.load.of_outputs(), &client).await?;
        let (load, history) = (self.load.clone(), Arc::clone(&self.history));
        let clients =
            Transactions::start(&load, &history, || self.client(nodes, OPERATION_TIMEOUT))?;
        self.inject_faults().await?;
        self.written_until = Some(Instant::now());
        let finished = clients.finish(&client, &mut self.result.anomalies).await;
        finished.map_err(|error| failed("the final read", &error))
    }

    async fn run_registry(&mut self, nodes: &[u32]) -> std::result::Result<(), Anomaly> {
        let endpoint =
            |&node: &u32| Endpoint { node, host: Site::SINGLE.host(node), port: REGISTRY_PORT };
        let endpoints: Vec<_> = nodes.iter().map(endpoint).collect();
        let connect: Arc<dyn Connect> = Arc::new(SimConnect);
        let clients = RegistryClients::start(&self.load, &self.history, &connect, &endpoints);
        self.inject_faults().await?;
        self.written_until = Some(Instant::now());
        self.result.anomalies.extend(clients.finish().await);
        Ok(())
    }

    async fn run_queue(
        &mut self,
        nodes: &[u32],
        client: Client,
    ) -> std::result::Result<(), Anomaly> {
        let prepared = queue::prepare(&self.load, &client).await;
        prepared.map_err(|error| failed("cannot prepare the queue", &error))?;
        let (load, history) = (self.load.clone(), Arc::clone(&self.history));
        let clients =
            Queue::start(&load, &history, nodes, || self.client(nodes, OPERATION_TIMEOUT))?;
        self.inject_faults().await?;
        self.written_until = Some(Instant::now());
        clients.finish(&client).await.map_err(|error| failed("the final drain", &error))
    }

    async fn run_tiered(
        &mut self,
        nodes: &[u32],
        client: Client,
    ) -> std::result::Result<(), Anomaly> {
        let prepared = tiered::prepare(&self.load, &client, tiered::SIMULATED_INTERVAL_MS).await;
        prepared.map_err(|error| failed("cannot create the tiered topics", &error))?;
        let (load, history) = (self.load.clone(), Arc::clone(&self.history));
        let store = self.machines.world.store.clone().expect("the tiered workload has a store");
        let clients =
            Tiered::start(&load, &history, &store, |timeout| self.client(nodes, timeout))?;
        self.inject_faults().await?;
        self.written_until = Some(Instant::now());
        let finished = clients.finish(&client, &mut self.result.anomalies).await;
        finished.map_err(|error| failed("the final read", &error))
    }

    /// Runs the scenario and waits for the cluster to recover. Returns when the last fault ended.
    async fn inject_faults(&mut self) -> std::result::Result<Instant, Anomaly> {
        if self.written_since(Instant::now(), COMES_UP).await.is_none() {
            return Err(failed("before any fault", &"some partitions accept no writes"));
        }
        let until = Instant::now() + self.scenario.length();
        let store = self.machines.world.store.clone();
        let hosts = self.machines.world.seats.iter().map(|seat| Site::SINGLE.host(seat.node));
        let addresses = hosts.map(|host| format!("{host}:{KAFKA_PORT}")).collect();
        let driver = Driver::new(
            &mut self.machines,
            Arc::clone(&self.history),
            &mut self.rng,
            &mut self.result.done,
            |line| info!("{line}"),
        );
        let over = if let Some(plan) = &self.gray {
            let (load, history) = (&self.load, &self.history);
            let stage = Stage { addresses, connect: Arc::new(SimConnect), load, history };
            let verdict = gray::run(plan, driver, stage).await?;
            self.result.anomalies.extend(verdict.anomalies);
            self.result.longest_gap = verdict.longest_stall;
            Instant::now()
        } else {
            driver.with_store(store, PARTITIONS).run(&self.scenario).await?
        };

        self.result.written = self.written_since(over, WRITTEN_AGAIN).await;
        self.result.anomalies.extend(unwritten(&self.history.lock(), PARTITIONS, over));
        self.result.in_sync = self.gets_in_sync().await.then(|| over.elapsed());
        sleep_until(until).await;
        Ok(over)
    }

    async fn run_records(
        &mut self,
        nodes: &[u32],
        client: Client,
    ) -> std::result::Result<(), Anomaly> {
        let (stop_writing, writing) = watch::channel(false);
        let (stop_reading, reading) = watch::channel(false);
        let (mut writers, mut readers) = (Vec::new(), Vec::new());
        for worker in Clients::Own.workers() {
            let client = self.client(nodes, COMES_UP * 3)?;
            let writes = matches!(worker.role, Role::Writer | Role::Impatient);
            let of = if writes { &writing } else { &reading };
            let task = self.work(worker, client, of.clone());
            if writes { writers.push(task) } else { readers.push(task) }
        }
        let asked = nodes.iter().map(|node| Ok((*node, self.client(&[*node], REQUEST_TIMEOUT)?)));
        let asked = asked.collect::<std::result::Result<Vec<_>, Anomaly>>()?;
        // A reassignment would change the leaders and ISRs that a gray run counts.
        let mover = self.gray.is_none().then(|| client.clone());
        let (changing, watching) =
            self.load.operate_with(asked.clone(), mover, &self.history, &writing, &reading);
        writers.extend(changing);
        readers.extend(watching);
        let over = self.inject_faults().await?;
        while undecided(&self.history.lock(), over).is_some() && over.elapsed() < WRITTEN_AGAIN {
            sleep(LOOK * 10).await;
        }
        self.result.anomalies.extend(undecided(&self.history.lock(), over));
        self.written_until = Some(Instant::now());
        stop_writing.send_replace(true);
        join(writers).await;
        info!("all records written");
        // What was moved last arrives, too.
        if self.result.in_sync.is_some() {
            self.gets_in_sync().await;
        }
        let read = Instant::now();
        let left = loop {
            let left = unread(self.history.lock().ops(), &Clients::Own.readers());
            if left.is_empty() || read.elapsed() >= READ_AGAIN {
                break left;
            }
            sleep(LOOK * 10).await;
        };
        self.result.anomalies.extend(left);
        stop_reading.send_replace(true);
        join(readers).await;
        let of_reader = 0;
        let read = async {
            self.load.committed(of_reader, &client, &self.history).await?;
            self.load.read(of_reader, &client, &self.history).await
        };
        read.await.map_err(|error| failed("the final read", &error))?;
        self.load.read_topics(of_reader, &asked, &self.history).await;
        Ok(())
    }

    /// A client that knows these nodes, and others only if it is told of them.
    fn client(
        &mut self,
        nodes: &[u32],
        operation_timeout: Duration,
    ) -> std::result::Result<Client, Anomaly> {
        let config = ClientConfig {
            bootstrap: nodes
                .iter()
                .map(|it| format!("{}:{KAFKA_PORT}", Site::SINGLE.host(*it)))
                .collect(),
            client_id: "chaos".to_owned(),
            connect_timeout: Duration::from_secs(1),
            request_timeout: REQUEST_TIMEOUT,
            operation_timeout,
            seed: self.rng.random(),
            ..ClientConfig::default()
        };
        Client::new(config, Arc::new(SimConnect))
            .map_err(|error| Anomaly::of_cluster(Kind::Unavailable, error.to_string()))
    }

    fn work(&self, worker: Worker, client: Client, stop: watch::Receiver<bool>) -> JoinHandle<()> {
        let (load, history) = (self.load.clone(), Arc::clone(&self.history));
        tokio::spawn(async move {
            match worker.role {
                Role::Writer => load.write(worker.process, &client, &history, stop).await,
                Role::Impatient => {
                    load.write_impatiently(worker.process, &client, &history, stop).await;
                }
                Role::Reader => load.consume(worker.process, &client, &history, stop).await,
                Role::Member => {
                    load.consume_in_group(worker.process, &client, &history, stop).await;
                }
            }
        })
    }

    /// Waits until a write to each partition is acknowledged that was sent after `since`.
    async fn written_since(&self, since: Instant, within: Duration) -> Option<Duration> {
        while since.elapsed() < within {
            let after: Option<Vec<_>> = {
                let history = self.history.lock();
                (0..PARTITIONS).map(|partition| history.first_after(partition, since)).collect()
            };
            if let Some(after) = after {
                return after.into_iter().max();
            }
            sleep(LOOK).await;
        }
        None
    }

    async fn gets_in_sync(&mut self) -> bool {
        let missing = self.comes_about(IN_SYNC, |this| this.machines.out_of_sync()).await;
        let Some(says) = missing else { return true };
        let says = format!("not in sync within {IN_SYNC:?}: {says}");
        self.result.anomalies.push(Anomaly::of_cluster(Kind::Unavailable, says));
        false
    }

    /// Waits until nothing is `missing`, and else returns what still is.
    async fn comes_about(
        &self,
        within: Duration,
        missing: impl Fn(&Self) -> Option<String>,
    ) -> Option<String> {
        let from = Instant::now();
        loop {
            let says = missing(self)?;
            if from.elapsed() >= within {
                return Some(says);
            }
            sleep(LOOK * 10).await;
        }
    }
}

/// Describes the first partition whose replicas are not byte-identical. Tiered replicas evict
/// independently, so only the bytes that both have are compared.
pub(super) fn unequal(machines: &Machines) -> Option<String> {
    let Some(image) = machines.image() else { return Some("no node is ready".to_owned()) };
    let topic = image.topic_by_name(TOPIC)?;
    topic.partitions.iter().find_map(|(index, partition)| {
        let mut replicas = partition.replicas.iter().map(|node| {
            let bytes = bytes_of(&machines.world.seat(node.0).working_disks(), *index);
            (node.0, bytes)
        });
        let (first, expected) = replicas.next()?;
        let other = replicas.find(|(_, bytes)| match machines.world.store {
            Some(_) => !bytes.ends_with(&expected) && !expected.ends_with(bytes),
            None => *bytes != expected,
        })?;
        Some(format!(
            "{TOPIC}-{index}: node {first} has {} bytes, node {} has {}, and they differ",
            expected.len(),
            other.0,
            other.1.len()
        ))
    })
}

fn failed(what: &str, error: &dyn std::fmt::Display) -> Anomaly {
    Anomaly::of_cluster(Kind::Unavailable, format!("{what}: {error}"))
}

/// Creates the load's topic, retrying until enough brokers have registered.
async fn create_topic(load: &Load, client: &Client) -> std::result::Result<(), Anomaly> {
    let started = Instant::now();
    while let Err(error) = load.create_topic(client).await {
        if started.elapsed() > COMES_UP {
            return Err(failed("cannot create the topic", &error));
        }
        sleep(LOOK).await;
    }
    Ok(())
}

/// All segments of a replica, one after the other.
fn bytes_of(disks: &[SimDir], partition: PartitionIndex) -> Vec<u8> {
    let name = format!("{TOPIC}-{partition}");
    let mut all = Vec::new();
    for dir in disks {
        for entry in dir.list(&name).unwrap_or_default() {
            if !entry.name.ends_with(".log") {
                continue;
            }
            let path = format!("{name}/{}", entry.name);
            let Ok(file) = dir.open(&path, Open::Existing) else { continue };
            let mut bytes = vec![0; file.len_bytes().unwrap_or(0) as usize];
            let read = file.read_at(0, &mut bytes).unwrap_or(0);
            all.extend_from_slice(&bytes[..read]);
        }
    }
    all
}

async fn join(tasks: Vec<JoinHandle<()>>) {
    for task in tasks {
        // A panic in a client ends the simulation.
        let _ = task.await;
    }
}
