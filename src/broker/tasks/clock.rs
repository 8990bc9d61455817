//! Polls the voters' clocks, keeps the verdict of the [`NodeClock`] up to date, and reports it.
//!
//! A learner that trusts its clock polls only the quorum leader, which relays the other voters' times.
//! Their load therefore does not grow with the cluster. Only direct responses can restore trust.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::{Discriminant, discriminant},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use metrics::{Counter, Gauge, counter, describe_counter, describe_gauge, gauge};
use ottla_cluster::clock::{
    ClockExchange, Distrust, Limits, NodeClock, ROUND_TRIP_MAX_MS, Reading, Trust, Vote,
};
use ottla_core::{
    base::NodeId,
    config::{NodeConfig, SelfCheckConfig},
};
use ottla_metadata::{ConfigResource, MetadataImage};
use ottla_quorum::Handle;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

/// The interval between decisions, and between polls while the clock is distrusted.
const TICK: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Shorter distrust is normal, for example until the first poll, and is not reported as a problem.
const REPORT_DELAY: Duration = Duration::from_secs(5);

struct Metrics {
    trusted: Gauge,
    offset: Gauge,
    jumps: Counter,
}

impl Metrics {
    fn new() -> Self {
        describe_gauge!(
            "ottla_clock_trusted",
            "0 while the node distrusts its wall clock and expires nothing by time, otherwise 1."
        );
        describe_gauge!(
            "ottla_clock_offset_seconds",
            "How far the node's wall clock is ahead of the median of the voters' clocks."
        );
        describe_counter!(
            "ottla_clock_jumps_total",
            "Jumps of the wall clock by more than ottla.clock.max.skew.ms."
        );
        Self {
            trusted: gauge!("ottla_clock_trusted"),
            offset: gauge!("ottla_clock_offset_seconds"),
            jumps: counter!("ottla_clock_jumps_total"),
        }
    }
}

/// The outcome of a request to one voter.
struct Response {
    from: NodeId,
    /// Whether it was requested in place of all voters.
    is_relay: bool,
    sent: Reading,
    votes: BTreeMap<NodeId, Vote>,
}

/// See the module.
pub struct ClockMonitor {
    node: Arc<NodeConfig>,
    clock: Arc<NodeClock>,
    exchange: Arc<ClockExchange>,
    quorum: Handle,
    trust: Trust,
    metrics: Metrics,
    /// The metadata index that the limits were resolved at.
    configured_at: u64,
    distrusted_since: Option<Instant>,
    /// The kind of distrust that was logged last.
    logged: Option<Discriminant<Distrust>>,
}

impl ClockMonitor {
    /// Makes the first decision, so a sole voter's clock is trusted on return. `stored_ms` is the last
    /// time that an earlier incarnation trusted. Metrics go to the current recorder.
    pub fn new(
        node: Arc<NodeConfig>,
        clock: Arc<NodeClock>,
        exchange: Arc<ClockExchange>,
        quorum: Handle,
        stored_ms: Option<i64>,
    ) -> Self {
        let (image, now) = (quorum.image(), clock.read());
        exchange.serve(Arc::clone(&clock));
        let mut monitor = Self {
            trust: Trust::new(node.node_id, limits(&node, &image), now, stored_ms),
            node,
            clock,
            exchange,
            quorum,
            metrics: Metrics::new(),
            configured_at: image.applied_index(),
            distrusted_since: None,
            logged: None,
        };
        monitor.decide(now, &monitor.voters());
        monitor
    }

    /// Runs until the task is aborted.
    pub async fn run(mut self) {
        let mut requests = FuturesUnordered::<BoxFuture<'static, Response>>::new();
        let mut polled: Option<(Instant, BTreeSet<NodeId>)> = None;
        loop {
            self.configure();
            let (now, voters) = (self.clock.read(), self.voters());
            if let Some(by_ms) = self.trust.handle_reading(now) {
                self.metrics.jumps.increment(1);
                warn!(by_ms, "the wall clock has jumped, or the machine was suspended");
                // The jump may be a correction, which the next poll confirms.
                (polled, self.distrusted_since) = (None, None);
            }
            self.decide(now, &voters);
            let interval = if self.distrusted_since.is_some() { TICK } else { POLL_INTERVAL };
            if polled.as_ref().is_none_or(|(at, of)| at.elapsed() >= interval || *of != voters) {
                match self.relay(&voters) {
                    Some(leader) => requests.push(self.request(leader, true)),
                    None => requests.extend(self.request_each(voters.iter().copied())),
                }
                polled = Some((Instant::now(), voters.clone()));
            }
            tokio::select! {
                biased;
                Some(Response { from, is_relay, sent, mut votes }) = requests.next() => {
                    let takes_relayed = is_relay && self.distrusted_since.is_none();
                    votes.retain(|voter, _| {
                        *voter == from || (takes_relayed && *voter != self.node.node_id)
                    });
                    if is_relay {
                        let missing = voters.iter().filter(|voter| !votes.contains_key(*voter));
                        requests.extend(self.request_each(missing.copied()));
                    }
                    for (voter, vote) in votes {
                        self.trust.handle_vote(voter, vote, sent, self.clock.read());
                    }
                }
                () = self.clock.wait_for_jump() => {}
                () = sleep(TICK) => {}
            }
        }
    }

    /// The quorum leader, if this node may get the voters' times from it.
    fn relay(&self, voters: &BTreeSet<NodeId>) -> Option<NodeId> {
        let (own, leader) = (self.node.node_id, self.quorum.status().leader()?.node_id);
        (self.distrusted_since.is_none() && !voters.contains(&own) && leader != own)
            .then_some(leader)
    }

    fn request_each(
        &self,
        voters: impl Iterator<Item = NodeId>,
    ) -> Vec<BoxFuture<'static, Response>> {
        let others = voters.filter(|voter| *voter != self.node.node_id);
        others.map(|voter| self.request(voter, false)).collect()
    }

    fn request(&self, from: NodeId, is_relay: bool) -> BoxFuture<'static, Response> {
        let (exchange, sent) = (Arc::clone(&self.exchange), self.clock.read());
        let deadline = Instant::now() + Duration::from_millis(ROUND_TRIP_MAX_MS.unsigned_abs());
        Box::pin(async move {
            Response { from, is_relay, sent, votes: exchange.request_times(from, deadline).await }
        })
    }

    fn configure(&mut self) {
        let image = self.quorum.image();
        if self.configured_at != image.applied_index() {
            self.configured_at = image.applied_index();
            self.trust.set_limits(limits(&self.node, &image));
        }
    }

    fn voters(&self) -> BTreeSet<NodeId> {
        let status = self.quorum.status();
        let members = status.configuration.members.iter();
        let voters = members.filter(|(peer, _)| status.configuration.is_voter(**peer));
        voters.map(|(_, member)| member.node_id).collect()
    }

    fn decide(&mut self, now: Reading, voters: &BTreeSet<NodeId>) {
        let verdict = self.trust.decide(now, voters);
        let is_leader = self.quorum.status().is_leader();
        self.clock.set_relayed(if is_leader { self.trust.recent_offsets(now) } else { Vec::new() });
        self.clock.set_verdict(verdict);
        self.metrics.trusted.set(u8::from(verdict.distrust.is_none()));
        self.metrics.offset.set(verdict.ahead_ms as f64 / 1e3);
        let Some(distrust) = verdict.distrust else {
            self.distrusted_since = None;
            if self.logged.take().is_some() {
                self.clock.set_problem(None);
                info!("the wall clock is trusted again; expiry by time resumes");
            }
            return;
        };
        if self.distrusted_since.get_or_insert_with(Instant::now).elapsed() >= REPORT_DELAY {
            let (cause, next) = explain(distrust);
            if self.logged.replace(discriminant(&distrust)) != Some(discriminant(&distrust)) {
                warn!("{cause}: {next}");
            }
            self.clock.set_problem(Some((cause, next.to_owned())));
        }
    }
}

fn limits(node: &NodeConfig, image: &MetadataImage) -> Limits {
    let broker = image.config_map(&ConfigResource::broker(node.node_id));
    let cluster_default = image.config_map(&ConfigResource::all_brokers());
    let config = SelfCheckConfig::resolve(node.layers(&broker, &cluster_default));
    Limits { max_skew_ms: config.clock_max_skew_ms, hold_ms: config.clock_jump_hold_ms }
}

/// The cause and the next step.
fn explain(distrust: Distrust) -> (String, &'static str) {
    let (cause, next) = match distrust {
        Distrust::Outvoted { ahead_ms } => (
            format!("its clock is {} the majority of the voters", difference(ahead_ms)),
            "synchronize the host's clock with NTP; 'timedatectl' shows its status",
        ),
        Distrust::Jumped { by_ms, hold_left_ms, is_at_start } => (
            format!(
                "its clock is {} the time before {}; it accepts the new time in {}",
                difference(by_ms),
                if is_at_start { "it last stopped" } else { "a jump" },
                span(hold_left_ms),
            ),
            "correct the host's clock before then if it is wrong; to accept it now, run 'ottla \
             config set --brokers ottla.clock.jump.hold.ms=0', and unset that key afterwards",
        ),
        Distrust::Unconfirmed { agreeing, disagreeing, voters } => (
            format!(
                "no majority confirms its clock: of {voters} voters, {agreeing} agree, \
                 {disagreeing} disagree, and the others report no usable time"
            ),
            "check that the voters are running, and synchronize their clocks with NTP",
        ),
    };
    (format!("the node expires nothing by time, because {cause}"), next)
}

fn difference(ahead_ms: i64) -> String {
    format!("{} {}", span(ahead_ms), if ahead_ms < 0 { "behind" } else { "ahead of" })
}

fn span(ms: i64) -> String {
    let seconds = ms.unsigned_abs() as f64 / 1e3;
    let units = [(86_400.0, "days"), (3_600.0, "hours"), (60.0, "minutes")];
    let (size, unit) =
        units.into_iter().find(|(size, _)| seconds >= 2.0 * size).unwrap_or((1.0, "seconds"));
    format!("{:.0} {unit}", seconds / size)
}
