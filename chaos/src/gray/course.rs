//! Chooses the faulty nodes, observes the cluster during the faults, and judges its liveness.

use std::{collections::BTreeSet, convert::Infallible, sync::Arc, time::Duration};

use kafka_protocol::{
    messages::{BrokerId, MetadataRequest, TopicName, metadata_request::MetadataRequestTopic},
    protocol::StrBytes,
};
use ottla_client::{Client, ClientConfig, Connect, Lane};
use tokio::time::{Instant, sleep};

use super::{Plan, Target, pinned::PinnedClients};
use crate::{
    check::{
        Anomaly, Kind,
        liveness::{self, Placement},
    },
    drive::{Backend, Driver, Injection, PATIENCE},
    load::{Load, Shared},
    network::CLIENTS,
    scenario::Fault,
};

/// Lets all clients connect, and gives the usual latency.
const WARM_UP: Duration = Duration::from_secs(4);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A cluster under load, as its clients see it.
pub(crate) struct Stage<'a> {
    /// The address of node 1, node 2 and so on.
    pub(crate) addresses: Vec<String>,
    pub(crate) connect: Arc<dyn Connect>,
    pub(crate) load: &'a Load,
    pub(crate) history: &'a Shared,
}

impl Stage<'_> {
    /// A client that bootstraps from `node`. It has the default request timeout, which outlasts
    /// every bound, so only the node can make it move.
    pub(super) fn client(&self, node: u32, connect: Arc<dyn Connect>) -> Client {
        let config = ClientConfig {
            bootstrap: vec![self.addresses[node as usize - 1].clone()],
            client_id: "chaos".to_owned(),
            connect_timeout: Duration::from_secs(1),
            seed: self.load.seed,
            ..ClientConfig::default()
        };
        Client::new(config, connect).expect("each address has a host and a port")
    }
}

#[derive(Default)]
pub(crate) struct Verdict {
    /// Of any producer or consumer.
    pub(crate) longest_stall: Duration,
    pub(crate) anomalies: Vec<Anomaly>,
}

impl Verdict {
    fn no_work(reason: &str) -> Self {
        Self { anomalies: vec![Anomaly::of_cluster(Kind::NoWork, reason)], ..Self::default() }
    }
}

/// Waits for all brokers, so that the topic is spread over them. After a timeout the run continues,
/// and its checks report what is missing.
pub(crate) async fn await_brokers(client: &Client, count: u32) {
    let deadline = Instant::now() + PATIENCE;
    while Instant::now() < deadline {
        let brokers = client.describe_brokers().await.unwrap_or_default();
        if brokers.iter().filter(|broker| !broker.fenced).count() == count as usize {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Injects the plan's faults. If the backend lacks one of them, it injects none.
pub(crate) async fn run<B: Backend, P: FnMut(String)>(
    plan: &Plan,
    mut driver: Driver<'_, B, P>,
    stage: Stage<'_>,
) -> Result<Verdict, B::Error> {
    if !plan.faults().all(|fault| driver.supports(fault)) {
        return Ok(Verdict::default());
    }
    let nodes: Vec<u32> = (1..=stage.addresses.len() as u32).collect();
    let topic = stage.load.topic.as_str();
    let before = placements(&stage.client(1, Arc::clone(&stage.connect)), topic).await;
    let Some((before, controller)) = before.zip(driver.controller()) else {
        return Ok(Verdict::no_work("the cluster has no controller or returns no metadata"));
    };
    let chosen = choose(plan, &before, controller, &nodes, stage.load.seed);
    let Some(Choice { injections, faulty, pinned }) = chosen else {
        let reason = "no partition has the leader and followers that it needs; try another seed";
        driver.leave_out(format!("the case: {reason}"));
        return Ok(Verdict::default());
    };
    let pinned = pinned.map(|(node, partition)| PinnedClients::start(&stage, node, partition));
    sleep(WARM_UP).await;
    pinned.iter().for_each(PinnedClients::arm);

    let healthy = nodes.iter().copied().find(|node| !faulty.contains(node)).unwrap_or(1);
    let observer = stage.client(healthy, Arc::clone(&stage.connect));
    let lasts = Duration::from_secs(plan.0.iter().map(|case| case.seconds).max().unwrap_or(0));
    let mut seen = Vec::new();
    let (window, controller_losses) = tokio::select! {
        injected = driver.inject(injections, lasts) => injected?,
        never = observe(&observer, topic, &mut seen) => match never {},
    };
    let mut progress = liveness::Progress::new();
    if let Some(pinned) = pinned {
        progress = pinned.finish().await;
    }

    let history = stage.history.lock();
    progress.extend(liveness::progress(history.ops()));
    let mut bound = Duration::from_secs(plan.0.iter().map(|case| case.stall_seconds).sum());
    if faulty.len() > 1 {
        driver.leave_out("the bound on stalls: two faulty nodes can be a majority".to_owned());
        bound = Duration::MAX;
    }
    let (longest_stall, mut anomalies) = liveness::stalls(&progress, &window, bound);
    if let [case] = plan.0.as_slice() {
        if let Some(seconds) = case.recovery_seconds {
            anomalies.extend(liveness::slow_writes(
                history.ops(),
                &window,
                seconds * 1_000_000,
                case.is_latent,
            ));
        }
        anomalies.extend(liveness::flapping(&seen, case.isr_changes, case.leader_changes));
        if controller_losses > case.controller_losses {
            let message = format!(
                "the quorum lost its leader {controller_losses} times; the bound is {}",
                case.controller_losses
            );
            anomalies.push(Anomaly::of_cluster(Kind::Unavailable, message));
        }
        if seen.is_empty() {
            let message = format!("node {healthy} returned no metadata during the fault");
            anomalies.push(Anomaly::of_cluster(Kind::Unavailable, message));
        }
    }
    Ok(Verdict { longest_stall, anomalies })
}

struct Choice {
    injections: Vec<Injection>,
    faulty: BTreeSet<u32>,
    /// A faulty node that keeps running, and a partition that it leads.
    pinned: Option<(u32, i32)>,
}

/// Each case draws its own partition from `seed`, so two cases may or may not share a node.
fn choose(
    plan: &Plan,
    placements: &[Placement],
    controller: u32,
    nodes: &[u32],
    mut seed: u64,
) -> Option<Choice> {
    let (mut injections, mut faulty, mut led) = (Vec::new(), BTreeSet::new(), Vec::new());
    for case in &plan.0 {
        let spares_controller =
            case.faults.iter().any(|(_, fault)| *fault == Fault::CutFromFollowers);
        let is_suitable = |placement: &&Placement| {
            placement.leader.is_some_and(|leader| leader != controller)
                && !(spares_controller && placement.replicas.contains(&controller))
        };
        let suitable: Vec<&Placement> = placements.iter().filter(is_suitable).collect();
        let partition = suitable[seed.checked_rem(suitable.len() as u64)? as usize];
        seed /= suitable.len() as u64;
        let leader = partition.leader?;
        let mut followers: Vec<u32> = partition.replicas.iter().copied().collect();
        followers.retain(|node| ![leader, controller].contains(node));
        for &(target, fault) in &case.faults {
            let targets = match target {
                Target::Broker => vec![leader],
                Target::Controller => vec![controller],
                Target::All => nodes.to_vec(),
            };
            if target != Target::All {
                let node = targets[0];
                faulty.insert(node);
                let mut candidates = std::iter::once(partition).chain(placements);
                let own = candidates.find(|placement| placement.leader == Some(node));
                led.extend(own.map(|placement| (node, placement.partition)));
            }
            let peers = match fault {
                Fault::CutFromFollowers => followers.clone(),
                Fault::CutFromFollower => vec![*followers.first()?],
                Fault::HostOff => [&[CLIENTS][..], nodes].concat(),
                _ => nodes.to_vec(),
            };
            injections.push(Injection { fault, nodes: targets, peers, flaps: case.flaps });
        }
    }
    let is_off = |node: &u32| {
        let mut off = injections.iter().filter(|injection| injection.fault == Fault::HostOff);
        off.any(|injection| injection.nodes.contains(node))
    };
    let pinned = led.into_iter().find(|(node, _)| !is_off(node));
    Some(Choice { injections, faulty, pinned })
}

async fn observe(client: &Client, topic: &str, seen: &mut Vec<Placement>) -> Infallible {
    loop {
        seen.extend(placements(client, topic).await.into_iter().flatten());
        sleep(POLL_INTERVAL).await;
    }
}

/// Requests metadata once. A client that is used for nothing else asks only its bootstrap server.
pub(super) async fn placements(client: &Client, topic: &str) -> Option<Vec<Placement>> {
    let name = TopicName(StrBytes::from_string(topic.to_owned()));
    let request = MetadataRequest::default()
        .with_topics(Some(vec![MetadataRequestTopic::default().with_name(Some(name))]))
        .with_allow_auto_topic_creation(false);
    let response = client.call(ottla_client::Target::Any, Lane::GENERAL, &request).await.ok()?;
    let ids = |nodes: &[BrokerId]| nodes.iter().map(|id| id.0 as u32).collect::<BTreeSet<_>>();
    let placements = response.topics.first()?.partitions.iter().map(|partition| Placement {
        partition: partition.partition_index,
        leader: u32::try_from(partition.leader_id.0).ok(),
        replicas: ids(&partition.replica_nodes),
        isr: ids(&partition.isr_nodes),
    });
    Some(placements.collect())
}
