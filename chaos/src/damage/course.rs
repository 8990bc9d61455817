//! The steps of a round: write, back up, stop, damage, restart and verify.
//!
//! A round starts with identical replicas and three voters, and damages one node, or different
//! segments of each. So an intact copy of every committed record and Raft entry remains.

use std::{io, sync::Arc, time::Duration};

use ottla_client::{Client, ClientConfig, Connect, Partition};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use tokio::time::Instant;

use super::{
    Checked, NODES, Storage, failure,
    files::{FileKind, check_known},
    injury::{Backup, Damage, Injury},
    plan::{Cell, Plan, Role, Round, Stop},
    replicas::{Reader, check_in_sync, elect},
    sole,
    supervisor::Supervisor,
    workload::{CLIENT_TIMEOUT, OFFSETS_TOPIC, TRANSACTIONS_TOPIC, Workload, create_topic},
};
use crate::check::{Anomaly, Kind};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// A node serves a batch from the page cache without verification for a second after its append.
const TAIL_AGE: Duration = Duration::from_millis(1_100);
/// A node stores the owners of new producers every second.
const OWNERS_SAVE_DELAY: Duration = Duration::from_millis(1_500);
/// How many more steps are written for a file that is missing or a sync that has not failed yet.
const EXTRA_STEPS_MAX: u32 = 24;
const EXTRA_STEP_INTERVAL: Duration = Duration::from_millis(500);
/// Enough writes, and for long enough, that the nodes start to buffer appends.
const BUSY_WRITES: u32 = 60;
const BUSY_INTERVAL: Duration = Duration::from_millis(35);

struct Course<'a, S: Storage> {
    plan: &'a Plan,
    cluster: Supervisor<'a, S>,
    workload: Workload,
    rng: StdRng,
    /// The node that the current round damages, and its backups.
    node: u32,
    backups: Vec<Backup<S>>,
}

/// Runs `plan` on a new cluster, whose brokers are at `servers`.
pub(crate) async fn run<S: Storage>(
    plan: &Plan,
    storage: &mut S,
    (servers, connect): (Vec<String>, Arc<dyn Connect>),
    now_ms: i64,
    progress: fn(&str),
) -> Result<(), Vec<Anomaly>> {
    let mut rng = StdRng::seed_from_u64(plan.seed.rotate_left(32) ^ 1);
    let [impatient, patient] = [REQUEST_TIMEOUT, CLIENT_TIMEOUT].map(|operation_timeout| {
        let config = ClientConfig {
            bootstrap: servers.clone(),
            client_id: "chaos".to_owned(),
            connect_timeout: Duration::from_secs(1),
            request_timeout: REQUEST_TIMEOUT,
            operation_timeout,
            seed: rng.random(),
            ..ClientConfig::default()
        };
        Client::new(config, Arc::clone(&connect)).expect("the suite's own addresses are valid")
    });
    let mut cluster = Supervisor::new(storage, impatient, progress);
    let create = async |client: &Client| {
        let created = create_topic(client, plan.partitions, plan.nodes() as i16).await;
        created.map_err(|error| failure(Kind::Unavailable, error))
    };
    cluster.retry("create the topic", create).await?;
    let start = async {
        let mut workload = Workload::start(patient, plan.partitions, now_ms).await?;
        workload.step().await?;
        workload.advance_log_start().await?;
        Ok(workload)
    };
    let workload = cluster.run("start the clients", start).await?;
    if plan.is_sole() {
        return sole::run(plan, cluster, workload, rng).await;
    }
    let mut course = Course { plan, cluster, workload, rng, node: 1, backups: Vec::new() };
    for round in &plan.rounds {
        course.round(round).await?;
    }
    Ok(())
}

pub(super) fn not_applied(error: io::Error) -> Vec<Anomaly> {
    failure(Kind::NoWork, format!("cannot apply the damage: {error}"))
}

impl<S: Storage> Course<'_, S> {
    async fn round(&mut self, round: &Round) -> Checked {
        let cell = &round.cell;
        self.prepare(round).await?;
        let damaged = self.damaged_nodes(cell);
        self.cluster.committed = self.cluster.identical_logs(&self.workload).await?;
        self.cluster.check_reports(&damaged).await?;
        self.cluster.intact = NODES.into_iter().filter(|it| !damaged.contains(it)).collect();
        self.cluster.ever_damaged.extend(&damaged);
        // The open transaction hides all later records from this reader.
        let reader = self.reader(self.node);
        if cell.is_running {
            self.damage_running(cell).await?;
        } else if self.plan.seed % 2 == 1 && cell.has(|it| it.file == FileKind::ActiveSegment) {
            self.keep_busy().await?;
        }
        self.cluster.run("send", self.workload.send()).await?;
        self.cluster.pause(Duration::from_millis(self.rng.random_range(0..30))).await?;
        self.cluster.stop(self.node, cell.stop, &mut self.rng).await?;
        self.cluster.storage.evict(self.node).map_err(not_applied)?;
        // A simulated node cannot restart itself if it finds damage in its open metadata store.
        self.cluster.allow_exit(cell.has(|it| it.file.is_of_metadata()).then_some(self.node));
        if !cell.is_running {
            self.damage(cell)?;
        }
        self.restart(round).await?;
        self.read(reader).await?;
        self.verify().await?;
        self.cluster.allow_exit(None);
        self.cluster.log("all replicas are complete and in sync");
        Ok(())
    }

    /// Makes the stop find nodes with buffered batches.
    async fn keep_busy(&mut self) -> Checked {
        for _ in 0..BUSY_WRITES {
            self.cluster.run("send", self.workload.send()).await?;
            self.cluster.pause(BUSY_INTERVAL).await?;
        }
        Ok(())
    }

    fn damaged_nodes(&self, cell: &Cell) -> Vec<u32> {
        match cell.role {
            _ if cell.injuries.is_empty() => Vec::new(),
            Role::All => NODES.into(),
            _ => vec![self.node],
        }
    }

    /// The node at `distance` after the damaged one.
    const fn neighbour(&self, distance: u32) -> u32 {
        (self.node - 1 + distance) % 3 + 1
    }

    /// Gives the node its role, files of every kind and backups. Leaves a transaction open.
    async fn prepare(&mut self, round: &Round) -> Checked {
        let cell = &round.cell;
        self.cluster.intact.clear();
        self.backups.clear();
        self.await_in_sync().await?;
        self.node = self.controller().await?;
        self.node = self.neighbour(match cell.role {
            Role::Leader | Role::Sole => 0,
            Role::Follower => 1,
            Role::Mixed | Role::All => (self.plan.seed % 3) as u32,
        });
        self.cluster.log(format_args!("{cell}, node {}", self.node));
        self.cluster.run("abort", self.workload.write_aborted()).await?;
        if round.has_cold_backup {
            self.back_up_stopped().await?;
        }
        self.step().await?;
        let distances = match cell.role {
            Role::Leader | Role::Sole => 0..1,
            Role::Follower => 1..3,
            Role::Mixed | Role::All => 0..3,
        };
        self.move_leaders(distances.clone()).await?;
        self.cluster.run("delete records", self.workload.advance_log_start()).await?;
        self.cluster.run("abort", self.workload.write_aborted()).await?;
        for _ in 0..if cell.role == Role::All { 4 } else { 2 } {
            self.step().await?;
            self.workload.roll();
            self.step().await?;
        }
        for extra in 0..EXTRA_STEPS_MAX {
            let Some(file) = self.missing_target(cell) else { break };
            if file == FileKind::LeaderEpochs {
                self.move_leaders(2..3).await?;
                self.step().await?;
                self.move_leaders(distances.clone()).await?;
            } else if file == FileKind::ProducerOwners {
                // Only the leader that admits a producer stores its owner.
                self.move_leaders(0..1).await?;
                self.workload.replace_producer();
                self.step().await?;
                self.cluster.pause(OWNERS_SAVE_DELAY).await?;
                self.move_leaders(distances.clone()).await?;
            } else if extra > 0 {
                self.cluster.pause(EXTRA_STEP_INTERVAL).await?;
            }
            if extra % 4 == 3 {
                self.workload.roll();
            }
            self.step().await?;
        }
        self.cluster.run("open a transaction", self.workload.begin()).await?;
        self.await_in_sync().await
    }

    async fn controller(&mut self) -> Checked<u32> {
        let started = Instant::now();
        loop {
            if let Some(node) = self.cluster.storage.leads().controller {
                return Ok(node);
            }
            if !self.cluster.back_off(started).await? {
                return Err(failure(Kind::Unavailable, "the quorum has no leader"));
            }
        }
    }

    /// Backs up the node after a controlled shutdown, which costs it the quorum's leadership.
    async fn back_up_stopped(&mut self) -> Checked {
        self.cluster.stop(self.node, Stop::Clean, &mut self.rng).await?;
        self.backups.push(Backup::take(self.cluster.storage, self.node));
        self.cluster.start(self.node).await?;
        self.await_in_sync().await
    }

    async fn step(&mut self) -> Checked {
        self.cluster.run("write", self.workload.step()).await?;
        self.backups.push(Backup::take(self.cluster.storage, self.node));
        Ok(())
    }

    /// Each injury with its partition.
    fn injuries<'c>(&self, cell: &'c Cell) -> impl Iterator<Item = (i32, &'c Injury)> + use<'c, S> {
        (0..self.plan.partitions).cycle().zip(&cell.injuries)
    }

    fn missing_target(&self, cell: &Cell) -> Option<FileKind> {
        let files = self.cluster.storage.files(self.node);
        let mut injuries = self.injuries(cell).filter(|it| it.1.file != FileKind::CleanShutdown);
        let missing = injuries.find(|(at, it)| it.targets(*at, &files, &self.backups).is_empty());
        missing.map(|(_, injury)| injury.file)
    }

    fn damage(&mut self, cell: &Cell) -> Checked {
        let storage = &*self.cluster.storage;
        for node in self.damaged_nodes(cell) {
            check_known(&storage.files(node))?;
            for (partition, injury) in self.injuries(cell) {
                if injury.damage.needs_disk_faults() && !storage.has_disk_faults() {
                    self.cluster.log(format_args!("skipped: {injury} needs root and /dev/fuse"));
                    continue;
                }
                let files = storage.files(node);
                let targets = injury.targets(partition, &files, &self.backups);
                let target = match cell.role {
                    Role::All => targets.iter().nth_back(node as usize - 1),
                    // The oldest backup, which may be the cold one, loses the most.
                    _ if injury.file == FileKind::Node && self.rng.random() => targets.first(),
                    _ => targets.choose(&mut self.rng),
                };
                let applied = match target {
                    Some(target) => injury.apply(storage, node, &files, *target, &mut self.rng),
                    None => Err(io::Error::new(io::ErrorKind::NotFound, "no matching file")),
                };
                match applied {
                    Ok(change) => self
                        .cluster
                        .log(format_args!("damaged node {node}: {}", change.description)),
                    Err(error) => self.skip(&format!("{injury}: {error}"))?,
                }
            }
        }
        Ok(())
    }

    fn skip(&self, reason: &str) -> Checked {
        if self.plan.is_strict {
            return Err(not_applied(io::Error::other(reason)));
        }
        self.cluster.log(format_args!("skipped: {reason}"));
        Ok(())
    }

    async fn damage_running(&mut self, cell: &Cell) -> Checked {
        let fails_sync = cell.has(|it| it.damage == Damage::FailedSync);
        // A failed write takes the log directory offline, and with it the metadata store.
        let may_exit = fails_sync
            || cell.has(|it| it.file.is_of_metadata() || it.file >= FileKind::LogDirectory);
        self.cluster.allow_exit(may_exit.then_some(self.node));
        self.cluster.pause(TAIL_AGE).await?;
        self.damage(cell)?;
        if fails_sync {
            return self.restart_after_failed_sync().await;
        }
        // Otherwise the stop may come before the node has noticed.
        if self.rng.random_bool(0.7) {
            let reader = self.reader(self.node);
            self.cluster.run("send", self.workload.send()).await?;
            if !may_exit {
                self.read(reader).await?;
            }
            self.step().await?;
        }
        Ok(())
    }

    /// Restarts the node on its page cache, and writes records behind the unwritten pages.
    async fn restart_after_failed_sync(&mut self) -> Checked {
        let is_pending = |this: &Self| this.cluster.storage.is_sync_failure_pending(this.node);
        for extra in 0..EXTRA_STEPS_MAX {
            if is_pending(self) {
                self.step().await?;
                // A roll syncs the segment. Further rolls would keep the writes out of the journal.
                if extra == 0 {
                    self.workload.roll();
                }
                self.cluster.pause(EXTRA_STEP_INTERVAL).await?;
            }
        }
        if is_pending(self) {
            return self.skip("the node did not sync the file");
        }
        self.cluster.stop(self.node, Stop::Killed, &mut self.rng).await?;
        self.cluster.start(self.node).await?;
        self.step().await?;
        self.await_in_sync().await?;
        self.step().await
    }

    async fn restart(&mut self, round: &Round) -> Checked {
        let Round { cell, outage, .. } = round;
        let order = round.order.map(|distance| self.neighbour(distance));
        let mut last = self.node;
        if cell.stop.is_of_all() {
            last = order[2];
            for node in &order[..2] {
                self.cluster.start(*node).await?;
                self.cluster.pause(Duration::from_millis(self.rng.random_range(0..300))).await?;
            }
        }
        let are_others_intact = self.damaged_nodes(cell).iter().all(|node| *node == last);
        if are_others_intact && !outage.is_zero() {
            self.cluster.run("write to two intact nodes", self.workload.step()).await?;
        } else {
            self.cluster.run("send", self.workload.send()).await?;
            self.cluster.pause(*outage).await?;
        }
        self.cluster.start(last).await?;
        if let Some((after, stop)) = round.interruption {
            self.cluster.pause(after).await?;
            let distance = self.rng.random_range(0..4);
            let node = self.neighbour(distance);
            self.cluster.stop(node, stop, &mut self.rng).await?;
            for node in order.into_iter().rev().filter(|it| stop.is_of_all() || *it == node) {
                self.cluster.start(node).await?;
            }
        }
        Ok(())
    }

    /// Lets the once damaged node lead and coordinate everything, and reads all its records.
    async fn verify(&mut self) -> Checked {
        self.cluster.run("write after the restart", self.workload.flush()).await?;
        self.await_in_sync().await?;
        self.move_leaders(0..1).await?;
        self.cluster.run("commit the open transaction", self.workload.commit()).await?;
        self.step().await?;
        self.cluster.run("look up offsets", self.workload.check_steps()).await??;
        for node in NODES {
            if node == self.node || !self.cluster.intact.contains(&node) {
                self.read(self.reader(node)).await?;
            }
        }
        self.cluster.identical_logs(&self.workload).await?;
        self.await_in_sync().await?;
        self.cluster.check_reports(&NODES).await
    }

    fn reader(&self, node: u32) -> Reader {
        Reader::new(node, &self.workload, &self.cluster.committed)
    }

    async fn read(&mut self, mut reader: Reader) -> Checked {
        self.cluster.retry("read every record", async |client| reader.read(client).await).await
    }

    async fn await_in_sync(&mut self) -> Checked {
        self.cluster.retry("reach a full ISR and three voters", check_in_sync).await
    }

    /// Moves each leader to a node at one of the `distances` from the damaged one.
    async fn move_leaders(&mut self, distances: std::ops::Range<u32>) -> Checked {
        let internal = [OFFSETS_TOPIC, TRANSACTIONS_TOPIC].map(|topic| Partition::new(topic, 0));
        let mut leaders = Vec::new();
        for partition in self.workload.partitions().chain(internal) {
            let distance = self.rng.random_range(distances.clone());
            leaders.push((partition, self.neighbour(distance)));
        }
        self.cluster.retry("move the leaders", async |client| elect(client, &leaders).await).await
    }
}
