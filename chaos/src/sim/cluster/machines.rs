//! Simulated machines, as a scenario needs them.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use ottla_log::{Dir as _, SimDir, SimFault, SimOperation};
use ottla_metadata::{MetadataImage, Release};

use ottla_client::{Client, ConfigChange};
use ottla_core::base::NodeId;
use rand::{RngExt as _, rngs::StdRng, seq::IndexedRandom as _};
use tokio::time::{Instant, sleep};

use super::{
    Command, World,
    course::{HOST, TOPIC},
    seat::{Life, Seat},
};
use crate::{
    check::{Anomaly, Kind},
    damage::reported_damage,
    disk,
    drive::{Backend, Disks, Leads, Links, NO_ROOM, PATIENCE, Usage, VoterChange},
    load::OTHER_TOPICS,
    network::CLIENTS,
    scenario::{Fault, Files, Which},
};

/// How long a node may take to end in order.
const STOPS: Duration = Duration::from_secs(30);
/// Has a broker be emptied of replicas.
const DRAIN: &str = "ottla.broker.drain";
/// How often it is seen whether what was asked of the simulation is done.
const LOOK: Duration = Duration::from_millis(1);
/// The system's number of an I/O error.
const EIO: i32 = 5;

/// All machines, and what is wrong with them.
pub(super) struct Machines {
    pub(super) world: Arc<World>,
    /// The links to clients that are cut, in which direction.
    cut: BTreeSet<(u32, u32)>,
    /// Who stands still.
    paused: BTreeSet<u32>,
    /// The links on which everything waits, the lower end first.
    held: BTreeSet<(u32, u32)>,
    disks: Disks,
    /// On how many nodes a partition is.
    factor: i16,
    /// As [`Load::emptied`](crate::load::Load::emptied).
    emptied: Arc<AtomicU32>,
    /// Whoever runs the cluster, once somebody does.
    operator: Option<Client>,
    /// What a power cut leaves where a scenario does not ask for torn writes.
    rng: StdRng,
    /// The first report of damage by any node.
    damage_report: Option<String>,
}

impl Machines {
    pub(super) fn new(
        world: Arc<World>,
        factor: i16,
        emptied: Arc<AtomicU32>,
        rng: StdRng,
    ) -> Self {
        Self {
            world,
            cut: BTreeSet::new(),
            paused: BTreeSet::new(),
            held: BTreeSet::new(),
            disks: Disks::new(),
            factor,
            emptied,
            operator: None,
            rng,
            damage_report: None,
        }
    }

    /// What needs a client is done through this one from now on.
    pub(super) fn operates_through(&mut self, client: Client) {
        self.operator = Some(client);
    }

    fn seat(&self, node: u32) -> &Seat {
        self.world.seat(node)
    }

    /// The host name of a node, or of all clients.
    fn name(&self, end: u32) -> String {
        if end == CLIENTS { HOST.to_owned() } else { self.world.site.host(end) }
    }

    /// Has everything wait that is on its way to or from nodes that stand still, but on links that
    /// are cut, where it is lost.
    fn hold(&mut self) {
        let ends = || CLIENTS..=self.world.seats.len() as u32;
        let all = ends().flat_map(|one| ends().map(move |other| (one, other)));
        let held: BTreeSet<_> = all
            .filter(|(one, other)| one < other)
            .filter(|(one, other)| self.paused.contains(one) || self.paused.contains(other))
            .filter(|(one, other)| {
                !self.cut.contains(&(*one, *other)) && !self.cut.contains(&(*other, *one))
            })
            .collect();
        for (one, other) in self.held.difference(&held) {
            turmoil::release(self.name(*one), self.name(*other));
        }
        for (one, other) in held.difference(&self.held) {
            turmoil::hold(self.name(*one), self.name(*other));
        }
        self.held = held;
    }

    /// The first report of damage by `nodes`, or by any node before it was stopped.
    pub(super) fn damage_report(&mut self, nodes: &[u32]) -> Option<&str> {
        let of = |node: &u32| {
            let metrics = self.world.seat(*node).metrics()?;
            Some(format!("node {node} reports {}", reported_damage(&metrics)?))
        };
        self.damage_report = self.damage_report.take().or_else(|| nodes.iter().find_map(of));
        self.damage_report.as_deref()
    }

    /// The newest metadata that any node serves.
    pub(super) fn image(&self) -> Option<Arc<MetadataImage>> {
        let images = self.world.seats.iter().filter_map(|seat| seat.image());
        images.max_by_key(|image| image.applied_index())
    }

    /// Which partition has a replica out of sync, or on the move.
    pub(super) fn out_of_sync(&self) -> Option<String> {
        let Some(image) = self.image() else { return Some("no node is ready".to_owned()) };
        [TOPIC].iter().chain(&OTHER_TOPICS).find_map(|name| {
            let topic = image.topic_by_name(name)?;
            topic.partitions.iter().find_map(|(index, partition)| {
                let is_settled = partition.isr.len() == partition.replicas.len()
                    && partition.adding_replicas.is_empty()
                    && partition.removing_replicas.is_empty();
                (!is_settled).then(|| format!("{name}-{index}: {partition:?}"))
            })
        })
    }
}

impl Backend for Machines {
    type Error = Anomaly;

    fn nodes(&self) -> u32 {
        self.world.seats.len() as u32
    }

    fn cannot(&self, fault: Fault) -> Option<String> {
        // Otherwise the lost half may have had the only copy of acknowledged metadata or records.
        let nodes = self.nodes();
        let is_survivable = nodes.is_multiple_of(2) && self.factor as u32 > nodes / 2;
        if fault == Fault::LoseQuorum && !is_survivable {
            return Some("lose-quorum: pass --nodes 4".to_owned());
        }
        let has_room = (self.factor as usize) < self.world.seats.len();
        let missing = match fault {
            Fault::Decommission if !has_room => return Some(NO_ROOM.to_owned()),
            Fault::UnreadLog => "standard error",
            Fault::DeadSeeds => "ARP or socket buffers",
            Fault::Stall { disk: Which::First, operation: disk::Operation::Read, .. } => {
                "separate reads of the metadata store"
            }
            _ => return None,
        };
        Some(format!("{fault}: the simulation has no {missing}; use real processes"))
    }

    fn leads(&self) -> Leads {
        let leader = || {
            let image = self.image()?;
            image.topic_by_name(TOPIC)?.partitions.values().find_map(|it| Some(it.leader?.0))
        };
        let terms = self.world.seats.iter().filter_map(|it| Some((it.leads_quorum()?, it.node)));
        Leads { partition: leader(), controller: terms.max().map(|(_, node)| node) }
    }

    async fn is_in_sync(&self) -> bool {
        self.out_of_sync().is_none()
    }

    /// A node that ends by itself is an anomaly of its own, told at the end.
    fn are_alive(&mut self) -> Result<(), Anomaly> {
        Ok(())
    }

    fn is_running(&self, node: u32) -> bool {
        self.seat(node).life() == Life::Up
    }

    async fn is_member(&self, node: u32) -> bool {
        self.seat(node).is_member()
    }

    async fn metrics(&self, node: u32) -> Option<String> {
        self.seat(node).metrics()
    }

    fn usage(&self, node: u32) -> Usage {
        Usage { sent: Some(self.world.links.sent_by(node)), cpu: None }
    }

    fn excuse(&mut self, node: u32, excused: bool) {
        self.seat(node).excuse(excused);
    }

    async fn start(&mut self, node: u32) -> Result<(), Anomaly> {
        // It may have ended by itself.
        self.kill(&[node]).await?;
        let lives = self.seat(node).lives();
        self.world.ask(Command::Start(node));
        // Not as long as it is off: it may have given up at once.
        while self.seat(node).lives() == lives {
            sleep(LOOK).await;
        }
        Ok(())
    }

    async fn stop(&mut self, nodes: &[u32]) -> Result<(), Anomaly> {
        nodes.iter().for_each(|node| self.seat(*node).ask_to_stop());
        let asked = Instant::now();
        for node in nodes {
            while self.seat(*node).life() == Life::Up {
                if asked.elapsed() > STOPS {
                    let says = format!("node {node} did not stop within {STOPS:?}");
                    return Err(Anomaly::of_cluster(Kind::NodeFailed, says));
                }
                sleep(LOOK).await;
            }
        }
        self.kill(nodes).await
    }

    async fn kill(&mut self, nodes: &[u32]) -> Result<(), Anomaly> {
        self.damage_report(nodes);
        for node in nodes {
            self.world.ask(Command::Crash(*node));
        }
        while nodes.iter().any(|node| self.seat(*node).life() != Life::Off) {
            sleep(LOOK).await;
        }
        Ok(())
    }

    /// It hears nothing and nobody hears of it until it goes on, and then all at once. What it does
    /// without others it does meanwhile: a simulated node cannot stand still altogether.
    fn pause(&mut self, node: u32, paused: bool) -> Result<(), Anomaly> {
        if paused {
            self.paused.insert(node);
        } else {
            self.paused.remove(&node);
        }
        self.hold();
        Ok(())
    }

    /// Sets the links between nodes, and cuts those to the clients. Other faults do not reach the
    /// clients' TCP, which would make good for them.
    fn set_links(&mut self, links: Links) {
        let of_clients = links.iter().filter(|((from, to), conditions)| {
            (*from == CLIENTS || *to == CLIENTS) && conditions.cut
        });
        let cut: BTreeSet<(u32, u32)> = of_clients.map(|(link, _)| *link).collect();
        let before = std::mem::replace(&mut self.cut, cut);
        for (from, to) in before.difference(&self.cut) {
            turmoil::repair_oneway(self.name(*from), self.name(*to));
        }
        // What waits is let go before its link is cut, and waits after that has ended.
        self.hold();
        for (from, to) in self.cut.difference(&before) {
            turmoil::partition_oneway(self.name(*from), self.name(*to));
        }
        self.world.links.set(links);
    }

    fn set_disks(&mut self, disks: Disks) {
        for ((node, number), conditions) in &disks {
            let before = self.disks.get(&(*node, *number)).copied().unwrap_or_default();
            if before == *conditions {
                continue;
            }
            let seat = self.seat(*node);
            let disks = seat.disks();
            set_disk(&disks.logs[*number as usize - 1], *conditions);
            if *number == 1 {
                disks.store.set_full(conditions.full);
            }
            if *number == 1 && conditions.fails_writes && !before.fails_writes {
                disks.store.fail_next_persist();
            }
            if *number == 1 && conditions.fails_reads {
                disks.store.fail_reads();
            }
            seat.slow_disk(*number, conditions.delay);
        }
        self.disks = disks;
    }

    fn stall_disk(&mut self, node: u32, number: u32, stall: disk::Stall) {
        self.seat(node).stall_disk(number, stall);
    }

    /// What survives is by lot in either case, as on a disk.
    fn cut_power(&mut self, node: u32, torn: Option<&mut StdRng>) -> Result<(), Anomaly> {
        let disks = self.world.seat(node).disks();
        let rng = torn.unwrap_or(&mut self.rng);
        for dir in &disks.logs {
            dir.crash(rng.random());
        }
        disks.store.crash(rng.random_range(0..=disks.store.unsynced()));
        Ok(())
    }

    fn wipe(&mut self, node: u32) -> Result<(), Anomaly> {
        self.seat(node).wipe();
        Ok(())
    }

    fn unmount(&mut self, node: u32, disks: Option<Which>) {
        match disks {
            Some(which) => self.seat(node).unmount(which),
            None => self.seat(node).mount(),
        }
    }

    fn recover_quorum(&mut self, lost: &[u32]) -> Result<(), Anomaly> {
        let failed = |error: ottla_quorum::RecoverError| {
            Anomaly::of_cluster(Kind::Unavailable, format!("cannot recover the quorum: {error}"))
        };
        let mut survivors = Vec::new();
        for seat in self.world.seats.iter().filter(|seat| !lost.contains(&seat.node)) {
            let store = seat.disks().store;
            survivors.push((ottla_quorum::survey(&*store).map_err(failed)?, store));
        }
        let best = survivors.iter().max_by_key(|(survey, _)| (survey.last_term, survey.last_index));
        let (survey, store) = best.expect("half of the nodes survive");
        let lost = lost.iter().copied().map(NodeId).collect();
        ottla_quorum::recover(&**store, &survey.confirmation(), &lost, &[])
            .map(drop)
            .map_err(failed)
    }

    fn flip_bit(
        &mut self,
        node: u32,
        files: Files,
        rng: &mut StdRng,
    ) -> Result<Option<String>, Anomaly> {
        let disks = self.seat(node).disks();
        if files == Files::Metadata {
            disks.store.rot();
            return Ok(Some("the metadata store".to_owned()));
        }
        let mut segments = Vec::new();
        for dir in &disks.logs {
            segments.extend(segments_of(dir).into_iter().map(|(path, len)| (dir, path, len)));
        }
        let Some((dir, path, len_bytes)) = segments.choose(rng) else { return Ok(None) };
        let (at, bit) = (rng.random_range(0..*len_bytes), rng.random_range(0..8));
        dir.corrupt(path, at, 1 << bit);
        Ok(Some(format!("byte {at} of {path} of {len_bytes}")))
    }

    fn skew(&mut self, node: u32, by_ms: i64) -> Result<(), Anomaly> {
        self.seat(node).skew(by_ms);
        Ok(())
    }

    async fn renew_certificate(
        &mut self,
        node: u32,
        ends: Option<Duration>,
    ) -> Result<(), Anomaly> {
        self.seat(node).renew_certificate(ends).map_err(|error| {
            let says = format!("cannot replace the certificate of node {node}: {error}");
            Anomaly::of_cluster(Kind::NodeFailed, says)
        })
    }

    async fn change_voter(
        &mut self,
        node: u32,
        change: VoterChange,
        within: Duration,
    ) -> Result<(), Anomaly> {
        let others = (1..=self.nodes()).filter(|it| *it != node && self.is_running(*it));
        let through = match change {
            VoterChange::Add => node,
            VoterChange::Remove => others.min().unwrap_or(node),
        };
        let changed = self.seat(through).change_voter(node, change, within).await;
        changed.map_err(|error| {
            let says = format!("node {through} rejected {change:?} of voter {node}: {error}");
            Anomaly::of_cluster(Kind::Unavailable, says)
        })
    }

    async fn decommission(&mut self, node: u32, cancel: bool) -> Result<(), Anomaly> {
        let Some(client) = &self.operator else { return Ok(()) };
        self.emptied.store(if cancel { 0 } else { node }, Ordering::Relaxed);
        let drain = match cancel {
            false => ConfigChange::Set(DRAIN.to_owned(), "true".to_owned()),
            true => ConfigChange::Unset(DRAIN.to_owned()),
        };
        let changed = client.alter_broker_anywhere(node as i32, &[drain]).await;
        changed.map_err(|error| {
            let says = format!("node {node} cannot be drained: {error}");
            Anomaly::of_cluster(Kind::Unavailable, says)
        })?;
        let asked = Instant::now();
        let holds = |image: Arc<MetadataImage>| image.partitions_of(NodeId(node)).next().is_some();
        while !cancel && self.image().is_none_or(holds) {
            if asked.elapsed() > PATIENCE {
                return Err(self.too_late("a node to be drained"));
            }
            sleep(LOOK).await;
        }
        Ok(())
    }

    fn runs_older(&self, node: u32) -> bool {
        self.seat(node).release() == Release::OLDEST
    }

    fn change_version(&mut self, node: u32) -> Option<String> {
        let other = if self.runs_older(node) { Release::THIS } else { Release::OLDEST };
        self.seat(node).install(other);
        Some(format!("{other:?}"))
    }

    fn operator(&self) -> Option<&Client> {
        self.operator.as_ref()
    }

    fn too_late(&self, what: &'static str) -> Anomaly {
        Anomaly::of_cluster(Kind::Unavailable, format!("timed out waiting for {what}"))
    }
}

fn set_disk(dir: &SimDir, conditions: disk::Conditions) {
    dir.set_capacity(conditions.full.then_some(0));
    dir.clear_faults();
    let fail = |operation| {
        dir.inject(SimFault { operation, path_contains: String::new(), after: 0, errno: EIO });
    };
    if conditions.fails_reads {
        fail(SimOperation::Read);
    }
    if conditions.fails_writes {
        fail(SimOperation::Write);
        fail(SimOperation::Sync);
    }
}

/// The segments that are not empty, with their lengths.
fn segments_of(dir: &SimDir) -> Vec<(String, usize)> {
    let mut segments = Vec::new();
    for partition in dir.list("").unwrap_or_default() {
        let files = dir.list(&partition.name).unwrap_or_default();
        let files = files.into_iter().filter(|it| it.name.ends_with(".log") && it.len_bytes > 0);
        segments.extend(
            files.map(|it| (format!("{}/{}", partition.name, it.name), it.len_bytes as usize)),
        );
    }
    segments
}
