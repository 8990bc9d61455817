//! Does a scenario to a cluster, whatever that is made of, step by step, and makes it good again.
//!
//! A driver takes the steps in the order of time, chooses whom each hits with the generator that it
//! is given, keeps who is down and what is wrong with network and disks, and writes down what was
//! done. It holds no clock but tokio's and draws from no other generator: over a simulation equal
//! seeds give equal runs.

mod backend;
mod conditions;
mod gray;
mod recovery;
mod topology;
mod unclean;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rand::{RngExt as _, rngs::StdRng};
use tokio::time::{Instant, sleep, sleep_until};

use self::conditions::{DiskFaults, NetworkFaults};
pub(crate) use self::{
    backend::{Backend, Disks, Leads, Links, Traffic, Usage, VoterChange},
    gray::Injection,
    topology::{Overrides, Topology},
};
use crate::{
    disk::{PER_NODE, Stall},
    history::Partition,
    load::Shared,
    report::Event,
    scenario::{Fault, Files, Scenario, Step},
    store::Store,
};

/// When a log directory's replicas begin anew elsewhere; sooner than an operator would have it.
pub(crate) const REPLACED_AFTER_MS: &str = "3000";
/// How long a certificate lasts that is about to end.
const ENDS_AFTER: Duration = Duration::from_secs(3);
/// The minimum timeout for the removal of a voter.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(15);
/// How long it may take that a node is a voter again while others may be broken; what takes longer
/// is put off until all else is well.
const VOTES_AGAIN: Duration = Duration::from_secs(3);
/// How long a node may take to join, to become a voter again, or to be emptied, and all replicas to
/// get in sync.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
/// Why a node that everything lies on is not emptied.
pub(crate) const NO_ROOM: &str = "decommission: no spare node can take the replicas";
/// How often something is looked at again.
const LOOK: Duration = Duration::from_millis(20);

/// How long a starved node is paused in each period, and that period, as under a CPU quota of 15 %.
const THROTTLING: (Duration, Duration) = (Duration::from_millis(170), Duration::from_millis(200));

/// What happens to a step at one moment.
#[derive(Debug, Clone, Copy)]
enum Phase {
    Begin,
    /// The starved nodes pause or resume.
    Throttle {
        is_paused: bool,
    },
    End,
}

/// The moments of a step, in seconds and in order.
fn phases(step: &Step) -> Vec<(f64, Phase)> {
    let end = step.at + step.lasts;
    let mut phases = vec![(step.at, Phase::Begin)];
    if step.fault == Fault::StarvedCpu {
        let (pause, period) = (THROTTLING.0.as_secs_f64(), THROTTLING.1.as_secs_f64());
        let starts = (0..u32::MAX).map(|count| step.at + f64::from(count) * period);
        for start in starts.take_while(|start| start + period < end) {
            phases.push((start + pause, Phase::Throttle { is_paused: false }));
            phases.push((start + period, Phase::Throttle { is_paused: true }));
        }
    }
    phases.push((end, Phase::End));
    phases
}

/// What was done, and what was not.
#[derive(Debug, Default)]
pub(crate) struct Done {
    /// What was done, and to whom.
    pub(crate) events: Vec<Event>,
    /// What the cluster at hand cannot have done to it, and why.
    pub(crate) left_out: Vec<String>,
}

/// See the module.
pub(crate) struct Driver<'a, B, P> {
    backend: &'a mut B,
    /// Is told of everything that is done.
    progress: P,
    history: Shared,
    rng: &'a mut StdRng,
    /// Who does not run, and who stands still, because of which step.
    down: BTreeMap<u32, usize>,
    paused: BTreeMap<u32, usize>,
    /// Who is no voter, and is to be one again as soon as that is possible.
    no_voters: BTreeSet<u32>,
    /// Who was emptied, until it may hold replicas again.
    emptied: Option<u32>,
    /// Whose certificate ends, or has ended.
    expired: BTreeSet<u32>,
    /// Who lost what it had, until it has it again.
    bereft: Option<u32>,
    /// The node whose metadata store was damaged, until it is known to vote again.
    damaged_store: Option<u32>,
    network: NetworkFaults,
    disks: DiskFaults,
    /// Set for the tiered workload.
    tiering: Option<unclean::Tiering>,
    done: &'a mut Done,
}

impl<'a, B: Backend, P: FnMut(String)> Driver<'a, B, P> {
    pub(crate) fn new(
        backend: &'a mut B,
        history: Shared,
        rng: &'a mut StdRng,
        done: &'a mut Done,
        progress: P,
    ) -> Self {
        Self {
            backend,
            progress,
            history,
            rng,
            down: BTreeMap::new(),
            paused: BTreeMap::new(),
            no_voters: BTreeSet::new(),
            emptied: None,
            expired: BTreeSet::new(),
            bereft: None,
            damaged_store: None,
            network: NetworkFaults::default(),
            disks: DiskFaults::default(),
            tiering: None,
            done,
        }
    }

    /// With a store, the run has unclean elections between the scenario's steps. `partitions` is the
    /// partition count of the load's topic.
    pub(crate) fn with_store(self, store: Option<Store>, partitions: Partition) -> Self {
        Self { tiering: store.map(|store| (store, partitions)), ..self }
    }

    /// Does what the scenario says, each step when its time has come. Returns when the last fault was
    /// over, with all that ending it takes: from then on the cluster must serve.
    pub(crate) async fn run(mut self, scenario: &Scenario) -> Result<Instant, B::Error> {
        let mut begun = Instant::now();
        let version = Fault::ChangeVersion;
        let upgrades = scenario.has(version) && self.backend.cannot(version).is_none();
        let mut moments = Vec::new();
        for (index, step) in scenario.steps.iter().enumerate() {
            if let Some(why) = self.backend.cannot(step.fault) {
                self.leave_out(why);
                continue;
            }
            if matches!(step.fault, Fault::CutFromFollowers | Fault::CutFromFollower) {
                self.leave_out(format!("{}: only `chaos gray` chooses a partition", step.fault));
                continue;
            }
            moments.extend(phases(step).into_iter().map(|(at, phase)| (at, phase, index)));
        }
        moments.sort_by(|a, b| a.0.total_cmp(&b.0));
        let latest = scenario.seconds.clamp(0.0, unclean::INTERVAL_SECONDS);
        let mut unclean_at = self.tiering.is_some().then(|| self.rng.random_range(0.0..=latest));
        for (at, phase, index) in moments {
            sleep_until(begun + Duration::from_secs_f64(at)).await;
            self.backend.are_alive()?;
            if unclean_at.is_some_and(|due| due <= at) && self.is_whole() {
                let started = Instant::now();
                self.elect_uncleanly().await?;
                begun += started.elapsed();
                unclean_at = Some(at + unclean::INTERVAL_SECONDS);
            }
            let step = &scenario.steps[index];
            match phase {
                Phase::Begin => self.begin(index, step).await?,
                Phase::Throttle { is_paused } => {
                    for (node, _) in self.paused.iter().filter(|(_, cause)| **cause == index) {
                        self.backend.pause(*node, is_paused)?;
                    }
                }
                Phase::End => self.end(index, step).await?,
            }
        }
        for node in std::mem::take(&mut self.no_voters) {
            self.joins(node, PATIENCE).await?;
            self.change_voter(node, VoterChange::Add, PATIENCE).await?;
        }
        if self.damaged_store.is_some() && !self.gets_in_sync().await {
            return Err(self.backend.too_late("a node to repair its metadata store"));
        }
        self.refill().await?;
        if unclean_at.is_some_and(|due| due <= scenario.seconds.max(0.0)) {
            self.elect_uncleanly().await?;
        }
        if upgrades {
            self.upgrade().await?;
        }
        Ok(Instant::now())
    }

    fn say(&mut self, line: String) {
        (self.progress)(line);
    }

    pub(crate) fn leave_out(&mut self, why: String) {
        if !self.done.left_out.contains(&why) {
            self.say(format!("skipped: {why}"));
            self.done.left_out.push(why);
        }
    }

    fn now_ms(&self) -> u64 {
        self.history.lock().now_us() / 1_000
    }

    fn is_well(&self, node: u32) -> bool {
        !self.down.contains_key(&node) && !self.paused.contains_key(&node)
    }

    /// Whether neither the network nor a disk is disturbed.
    fn is_calm(&self) -> bool {
        self.network.is_empty() && self.disks.is_empty()
    }

    /// Whether every fault has ended, and every node votes and may hold replicas.
    fn is_whole(&self) -> bool {
        self.done.events.iter().all(|event| event.to_ms.is_some())
            && self.no_voters.is_empty()
            && self.emptied.is_none()
    }

    async fn begin(&mut self, index: usize, step: &Step) -> Result<(), B::Error> {
        let fault = step.fault;
        // A fault of the network may hit who does not run; a process is hit by one at a time.
        let nodes = self.backend.nodes();
        let may_be_hit = |node: &u32| !fault.needs_process() || self.is_well(*node);
        let all: Vec<u32> = (1..=nodes).filter(may_be_hit).collect();
        let leads = self.backend.leads();
        let known = |node: Option<u32>| node.filter(|node| all.contains(node));
        let (leader, controller) = (known(leads.partition), known(leads.controller));
        let mut hits = step.target.choose(&all, leader, controller, self.rng);
        if fault.destroys() || fault == Fault::RemoveVoter {
            // One after the other, as an operator would, and never so many that none is left.
            hits.truncate(1);
            let is_any_away = !self.down.is_empty() || !self.paused.is_empty();
            // A node with a full disk cannot vote, and a wiped one could not format its disk.
            let can_spare_one =
                !is_any_away && self.no_voters.is_empty() && !self.disks.is_any_full();
            // Emptying a node takes others that answer, and no fault ends meanwhile.
            let is_possible = can_spare_one && (fault != Fault::Decommission || self.is_calm());
            if !is_possible || !self.gets_in_sync().await {
                self.leave_out(format!("{fault} at {} s: some replicas were out of sync", step.at));
                return Ok(());
            }
            self.damaged_store = None;
            self.bereft = hits.first().copied().filter(|_| fault.destroys());
        } else if (fault.ends_uncleanly() || matches!(fault, Fault::DiskFull { .. }))
            && !self.is_made_good().await
        {
            // The only replica in the ISR may be the wiped one, and a crash makes the others
            // ineligible. The wiped node also needs free space to join.
            self.leave_out(format!("{fault} at {} s: a node had already lost its disk", step.at));
            return Ok(());
        }
        if hits.is_empty() {
            self.leave_out(format!("{fault} at {} s: no target node was available", step.at));
            return Ok(());
        }
        if fault == Fault::LoseQuorum {
            hits = (0..nodes / 2).map(|offset| (hits[0] - 1 + offset) % nodes + 1).collect();
        }
        let (from_ms, what) = (self.now_ms(), fault.to_string());
        self.say(format!("{:>6.2} s: {what}, node {hits:?}, {} s", step.at, step.lasts));
        self.done.events.push(Event {
            step: index,
            what,
            nodes: hits.clone(),
            from_ms,
            to_ms: None,
            longest_gap_ms: 0,
        });
        if fault.is_of_network() {
            self.network.begin(index, fault, hits);
            self.set_links();
        } else if fault.is_of_disk() {
            if fault.needs_process() {
                for node in &hits {
                    self.backend.excuse(*node, true);
                    self.down.insert(*node, index);
                }
            }
            for node in &hits {
                self.stall(fault, *node, Duration::from_secs_f64(step.lasts));
            }
            self.disks.begin(index, fault, hits);
            self.set_disks();
        } else if fault.is_of_cluster() {
            let changed = self.change(fault, hits).await?;
            // What all refused was not done.
            if changed.is_empty() {
                self.done.events.pop();
            } else if let Some(event) = self.done.events.last_mut() {
                event.nodes = changed;
            }
        } else if fault == Fault::LoseQuorum {
            self.lose_quorum(index, &hits).await?;
        } else {
            self.hit(index, fault, &hits).await?;
        }
        Ok(())
    }

    /// Starts the stall of a [`Fault::Stall`], which expires after `lasts`.
    fn stall(&mut self, fault: Fault, node: u32, lasts: Duration) {
        let Fault::Stall { operation, delay_ms, .. } = fault else { return };
        let stall = Stall { operation, delay: delay_ms.map(Duration::from_millis), lasts };
        for number in (1..=PER_NODE).filter(|number| conditions::is_on(fault, *number)) {
            self.backend.stall_disk(node, number, stall);
        }
    }

    /// Whether whoever lost what it had has it again.
    async fn is_made_good(&mut self) -> bool {
        if let Some(node) = self.bereft {
            let is_back = self.is_well(node) && self.backend.is_member(node).await;
            if !is_back || !self.backend.is_in_sync().await {
                return false;
            }
            self.bereft = None;
        }
        true
    }

    /// How long to wait for what may need every node. Where a fault keeps one away, waiting would only
    /// draw that fault out.
    fn patience(&self) -> Duration {
        if self.is_calm() && self.expired.is_empty() { PATIENCE } else { Duration::ZERO }
    }

    /// Whether every replica is in sync, after a while where nothing is wrong any more.
    async fn gets_in_sync(&self) -> bool {
        let until = Instant::now() + self.patience();
        loop {
            let is_in_sync = self.backend.is_in_sync().await && self.is_store_repaired().await;
            if is_in_sync || Instant::now() >= until {
                return is_in_sync;
            }
            sleep(LOOK * 5).await;
        }
    }

    /// Changes what nodes go by. Returns those that did not refuse.
    async fn change(&mut self, fault: Fault, hits: Vec<u32>) -> Result<Vec<u32>, B::Error> {
        let mut changed = Vec::new();
        for node in hits {
            match fault {
                Fault::Skew { by_ms } => self.backend.skew(node, by_ms)?,
                Fault::UnreadLog => self.backend.block_log(node, true),
                // The nodes started with those seeds.
                Fault::DeadSeeds => {}
                Fault::ExpireCertificate => {
                    self.backend.renew_certificate(node, Some(ENDS_AFTER)).await?;
                    self.expired.insert(node);
                }
                _ => {
                    let within = self.patience().max(REMOVAL_TIMEOUT);
                    let removed = self.change_voter(node, VoterChange::Remove, within).await;
                    if let Err(error) = removed {
                        self.leave_out(format!("{fault} of node {node}: {error}"));
                        continue;
                    }
                    self.no_voters.insert(node);
                }
            }
            changed.push(node);
        }
        Ok(changed)
    }

    /// Does something to processes.
    async fn hit(&mut self, index: usize, fault: Fault, hits: &[u32]) -> Result<(), B::Error> {
        let is_power_cut = matches!(fault, Fault::PowerCut { .. });
        if is_power_cut {
            for node in hits {
                // It may notice that its disk is gone, and end by itself.
                self.backend.excuse(*node, true);
                self.backend.switch_off(*node);
            }
        }
        if fault == Fault::HostOff {
            self.network.begin(index, fault, hits.to_vec());
            self.set_links();
        }
        if fault.kills() {
            self.backend.kill(hits).await?;
        }
        if is_power_cut {
            hits.iter().for_each(|node| self.backend.excuse(*node, false));
        }
        if matches!(fault, Fault::Stop | Fault::ChangeVersion | Fault::Unmount { .. }) {
            self.backend.stop(hits).await?;
        }
        for node in hits {
            if fault == Fault::Decommission {
                self.decommission(*node).await?;
            }
            if fault.pauses() {
                self.backend.pause(*node, true)?;
                self.paused.insert(*node, index);
            } else {
                self.down.insert(*node, index);
            }
        }
        // Power fails everywhere before any disk is looked at.
        for node in hits {
            match fault {
                Fault::PowerCut { torn } => {
                    self.backend.cut_power(*node, torn.then_some(&mut *self.rng))?;
                }
                Fault::Wipe => self.backend.wipe(*node)?,
                Fault::Unmount { disk } => {
                    self.backend.unmount(*node, Some(disk));
                    self.backend.start(*node).await?;
                }
                Fault::Corrupt { files } => match self.backend.flip_bit(*node, files, self.rng)? {
                    Some(at) => {
                        self.say(format!("         flipped a bit at {at}"));
                        self.damaged_store = (files == Files::Metadata).then_some(*node);
                    }
                    None => self.leave_out(format!("{fault} of node {node}: no matching file")),
                },
                _ => {}
            }
        }
        Ok(())
    }

    async fn end(&mut self, index: usize, step: &Step) -> Result<(), B::Error> {
        let Some(at) = self.done.events.iter().position(|event| event.step == index) else {
            return Ok(());
        };
        let hits = self.done.events[at].nodes.clone();
        let fault = step.fault;
        if fault.is_of_network() || fault == Fault::HostOff {
            self.network.end(index);
            self.set_links();
        } else if fault.is_of_disk() {
            self.disks.end(index);
            self.set_disks();
        } else if fault == Fault::LoseQuorum {
            self.restart_recovered().await?;
        }
        for node in hits {
            match fault {
                Fault::Skew { .. } => self.backend.skew(node, 0)?,
                Fault::ExpireCertificate => {
                    self.backend.renew_certificate(node, None).await?;
                    self.expired.remove(&node);
                }
                Fault::RemoveVoter => self.votes_again(node).await,
                Fault::UnreadLog => self.backend.block_log(node, false),
                Fault::Pause | Fault::StarvedCpu => {
                    self.paused.remove(&node);
                    self.backend.pause(node, false)?;
                }
                Fault::LoseQuorum => {}
                _ if !fault.needs_process() => {}
                _ => {
                    self.come_back(node, fault).await?;
                    self.down.remove(&node);
                }
            }
        }
        self.done.events[at].to_ms = Some(self.now_ms());
        Ok(())
    }

    fn set_links(&mut self) {
        let all: Vec<u32> = (1..=self.backend.nodes()).collect();
        self.backend.set_links(self.network.conditions(&all));
    }

    fn set_disks(&mut self) {
        self.backend.set_disks(self.disks.conditions(self.backend.nodes()));
    }
}
