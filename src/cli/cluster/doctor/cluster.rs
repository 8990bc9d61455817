//! Checks of the cluster: its quorum, nodes, advertised addresses, partitions and releases.

use std::collections::{BTreeMap, BTreeSet};

use ottla_metadata::features::METADATA_VERSION;

use ottla_client::{Feature, Partition, inspect::Voter};
use ottla_core::security::acl::ROLES_VERSION;

use super::{
    diagnosis::{Check, Diagnosis, Fault},
    facts::{Contact, Facts, Gap, Node, Quorum, Topic, number},
    print::some_of,
    settings::{MIN_ISR, REDUNDANT_NODES, VOTERS_TARGET},
    slow_nodes,
};

/// A voter that lacks more committed entries than this is lagging, not just receiving them.
const VOTER_LAG_MAX: i64 = 1_000;

pub(super) fn quorum(facts: &Facts, out: &mut Diagnosis) {
    let mut reports = facts.reports().peekable();
    let has_no_leader = reports.peek().is_some() && reports.all(|it| !it.has_quorum_leader);
    let quorum_problem = facts.nodes.iter().find_map(|node| {
        Some(format!("node {} reports: {}", node.id, node.quorum_problem.as_ref()?))
    });
    match &facts.quorum {
        Quorum::Voters(all) => {
            voters(all, out);
            voter_count(all.len(), facts, out);
            super::controllers::check_votes(all, facts, out);
        }
        Quorum::NoResponse if has_no_leader => out.report(
            Fault::QuorumLeaderless,
            "cluster",
            "no reachable node knows a leader of the metadata quorum, so partition leaders cannot \
             be elected and metadata cannot change",
            quorum_problem.as_deref().unwrap_or(
                "start a majority of the voters, and check their /readyz and that they reach each \
                 other's ottla.cluster.advertised.listener over UDP; if a majority is permanently \
                 lost, see 'ottla quorum recover --help'",
            ),
        ),
        Quorum::NoResponse => {
            let gap = Gap::new(
                "the bootstrap server received no response from a quorum leader",
                "run the doctor again with another node as --bootstrap-server",
            );
            out.skip(Check::Quorum, "cluster", &gap);
        }
        Quorum::Unknown(gap) => out.skip(Check::Quorum, "cluster", gap),
    }
}

fn voters(voters: &[Voter], out: &mut Diagnosis) {
    let active = voters.iter().filter(|voter| voter.is_active).count();
    let spare = active.saturating_sub(voters.len() / 2 + 1);
    for Voter { node, is_active, lag } in voters {
        let object = format!("node {node}");
        if !is_active {
            out.report(
                Fault::VoterOffline,
                &object,
                format!(
                    "the voter does not respond to the quorum leader; the quorum survives {spare} \
                     more failure(s)"
                ),
                format!(
                    "start the node, and check its /readyz and its UDP connectivity; if its disk is \
                     lost, start it with the same node.id and empty directories; if a spare node \
                     replaces it, run 'ottla quorum remove-voter {node}' and add that node"
                ),
            );
        } else if *lag > VOTER_LAG_MAX {
            out.report(
                Fault::VoterLagging,
                &object,
                format!("the voter lacks {lag} committed entries of the metadata log"),
                "if the lag in 'ottla quorum describe' does not fall, check the node's metadata \
                 disk and its network",
            );
        }
    }
}

fn voter_count(voters: usize, facts: &Facts, out: &mut Diagnosis) {
    let nodes = facts.nodes.len();
    // Without a dynamic value, each node has its own file's, and any voter can become the leader.
    let targets =
        facts.nodes.iter().filter_map(|it| number(it.settings.as_ref().ok()?, VOTERS_TARGET));
    let target = targets.max().unwrap_or(0);
    // A target is an upper limit if the nodes, their racks or their roles allow fewer voters.
    let zones = facts.zones.as_ref().ok().and_then(Option::as_ref);
    let voters_max = zones.map_or(nodes, |zones| zones.voters_max);
    let reachable = target.min(voters_max.saturating_sub(1) | 1);
    if nodes >= REDUNDANT_NODES && voters < REDUNDANT_NODES {
        out.report(
            Fault::TooFewVoters,
            "cluster",
            format!("{voters} of {nodes} nodes vote, so one failure can stop the quorum"),
            "run 'ottla quorum add-voter ID' until three nodes vote",
        );
    } else if voters < reachable {
        out.report(
            Fault::TooFewVoters,
            "cluster",
            format!("{voters} of {nodes} nodes vote, but {VOTERS_TARGET} is {target}"),
            "start the learners that are offline; the leader does not promote one that was removed \
             from the voters, so run 'ottla quorum add-voter ID' or lower the target",
        );
    } else if voters > 0 && voters.is_multiple_of(2) {
        let fewer = voters - 1;
        let lower_target = if target > fewer {
            format!("set {VOTERS_TARGET}={fewer} and ")
        } else {
            String::new()
        };
        let add_node = if voters < nodes { "" } else { "add a node and " };
        out.report(
            Fault::EvenVoters,
            "cluster",
            format!("{voters} nodes vote, which tolerates no more failures than {fewer} would"),
            format!(
                "{add_node}run 'ottla quorum add-voter ID', or {lower_target}run 'ottla quorum \
                 remove-voter ID'"
            ),
        );
    }
}

pub(super) fn nodes(facts: &Facts, out: &mut Diagnosis) {
    for node in &facts.nodes {
        for component in &node.health.stalled {
            let (cause, next) = match component.as_str() {
                // The `disks` check reports it.
                "disk_write" => continue,
                "disk_read" => (
                    "all read threads of a log directory are blocked",
                    "check the node's disks and the kernel log (dmesg)",
                ),
                _ => (
                    "a data thread of the node is stuck",
                    "save a stack dump of the process for a bug report, then restart the node",
                ),
            };
            out.report(Fault::NodeStalled, &node.object(), cause, next);
        }
    }
    for node in facts.nodes.iter().filter(|node| node.fenced) {
        let (cause, next) = match (&node.contact, node.rejection.as_deref()) {
            (_, Some(reason)) => ("the node is running, but is fenced and rejects clients", reason),
            (Contact::Reached, _) => (
                "the node is running but fenced, so it leads no partition",
                "check the node's /readyz and its log: it may be starting, stuck, have a hung disk \
                 or be unable to reach the controller over UDP",
            ),
            _ => (
                "the node is fenced and does not respond at its advertised address",
                "start the node, or check its /readyz if it is running; if its disk is lost, start \
                 it with the same node.id and empty directories; if other nodes can take its \
                 replicas, run 'ottla node unregister ID'",
            ),
        };
        let next = node.quorum_problem.as_deref().unwrap_or(next);
        out.report(Fault::NodeFenced, &node.object(), cause, next);
    }
    slow_nodes::check(facts, out);
    // DescribeCluster omits these nodes, so it is unknown whether they are fenced.
    for node in facts.nodes.iter().filter(|node| node.contact == Contact::NotAdvertised) {
        out.require(Check::Nodes, &node.object(), &node.report);
    }
    skip_if_stale(Check::Nodes, facts, out);
}

/// Without a quorum leader, the metadata does not show later failures.
fn skip_if_stale(check: Check, facts: &Facts, out: &mut Diagnosis) {
    if matches!(facts.quorum, Quorum::NoResponse) {
        let gap = Gap::new(
            "the bootstrap server has no quorum leader, so its metadata may be outdated",
            "restore the quorum, then run the doctor again",
        );
        out.skip(check, "cluster", &gap);
    }
}

pub(super) fn addresses(facts: &Facts, out: &mut Diagnosis) {
    for node in &facts.nodes {
        let (object, address) = (node.object(), &node.address);
        match &node.contact {
            Contact::Unreachable(error) if !node.fenced => out.report(
                Fault::AddressUnreachable,
                &object,
                format!("the advertised address {address} does not work from here: {error}"),
                "check that the node is running, that advertised.listeners has an address that \
                 clients can resolve and reach, and that its certificate is valid for that name",
            ),
            Contact::Misdirected(other) if !node.fenced => out.report(
                Fault::AddressMisdirected,
                &object,
                format!("the advertised address {address} leads to {other}"),
                "set advertised.listeners to an address of this node alone, not localhost or a \
                 load balancer that other nodes share",
            ),
            Contact::NotAdvertised => out.report(
                Fault::ListenerNotAdvertised,
                &object,
                "the node does not advertise the listener of the bootstrap server, so clients of \
                 that listener cannot use its partitions",
                "add the listener to the node's listeners and advertised.listeners",
            ),
            // Only a report confirms that the right node responded. A fenced node is probably
            // stopped, which proves nothing about its address.
            _ => {
                out.require(Check::Addresses, &object, &node.report);
            }
        }
    }
}

/// The topics to check. Records a skip if the user may not see all of them.
pub(super) fn topics<'a>(check: Check, facts: &'a Facts, out: &mut Diagnosis) -> &'a [Topic] {
    let Some(topics) = out.require(check, "cluster", &facts.topics) else { return &[] };
    let gap = match facts.reports().map(|report| report.hidden_topics).max() {
        Some(0) => return topics,
        Some(hidden) => Gap::new(
            format!("this user may not describe {hidden} topic(s)"),
            "grant DESCRIBE and DESCRIBE_CONFIGS on all topics with 'ottla acl add'",
        ),
        None => Gap::new(
            "no node confirmed that this user may describe all topics",
            "fix the cause of the skipped node checks",
        ),
    };
    out.skip(check, "cluster", &gap);
    topics
}

/// The replicas that a reassignment is adding to a partition.
pub(super) fn adding<'a>(facts: &'a Facts, topic: &Topic, partition: i32) -> &'a [i32] {
    let at = Partition::new(topic.description.name.clone(), partition);
    facts.adding.as_ref().ok().and_then(|adding| adding.get(&at)).map_or(&[], Vec::as_slice)
}

pub(super) fn partitions(facts: &Facts, out: &mut Diagnosis) {
    skip_if_stale(Check::Partitions, facts, out);
    out.require(Check::Partitions, "cluster", &facts.adding);
    for topic in topics(Check::Partitions, facts, out) {
        partitions_of(facts, topic, out);
    }
}

/// Reports each partition under its most severe fault only.
fn partitions_of(facts: &Facts, topic: &Topic, out: &mut Diagnosis) {
    let (object, name) = (topic.object(), &topic.description.name);
    let settings = out.require(Check::Partitions, &object, &topic.settings);
    let min_isr = settings.and_then(|settings| number(settings, MIN_ISR)).unwrap_or(1);
    // The partitions, and the nodes whose replicas are missing.
    let mut faults = BTreeMap::<Fault, (Vec<i32>, BTreeSet<i32>)>::new();
    for one in &topic.description.partitions {
        let adding = adding(facts, topic, one.partition);
        let settled: Vec<i32> =
            one.replicas.iter().copied().filter(|node| !adding.contains(node)).collect();
        let is_missing = |node: &i32| one.leader < 0 || !one.isr.contains(node);
        let fault = if one.leader < 0 {
            Fault::PartitionsLeaderless
        } else if one.isr.len() < min_isr.min(settled.len()) {
            Fault::PartitionsUnderMinIsr
        } else if settled.iter().any(is_missing) {
            Fault::PartitionsUnderReplicated
        } else {
            continue;
        };
        let (partitions, nodes) = faults.entry(fault).or_default();
        partitions.push(one.partition);
        nodes.extend(settled.into_iter().filter(is_missing));
    }
    for (fault, (partitions, nodes)) in faults {
        let (count, total) = (partitions.len(), topic.description.partitions.len());
        let partitions = some_of(&partitions);
        let restore = restore_replicas(facts, &nodes, fault == Fault::PartitionsLeaderless);
        let (state, step, filter) = match fault {
            Fault::PartitionsLeaderless => (
                "have no leader and cannot be read or written".to_owned(),
                format!("{restore}; 'ottla topic damage {name}' shows what the election waits for"),
                "unavailable",
            ),
            Fault::PartitionsUnderMinIsr => (
                format!("are below {MIN_ISR}={min_isr} and reject acks=all writes"),
                restore,
                "under-min-isr",
            ),
            _ => ("have a replica that is out of sync".to_owned(), restore, "under-replicated"),
        };
        out.report(
            fault,
            &object,
            format!("{count} of {total} partitions {state}: {partitions}"),
            format!("{step}; 'ottla topic describe {name} --{filter}-partitions' shows details"),
        );
    }
}

/// The next step for the replicas on `nodes`. The cluster would reject an unregistered node.
fn restore_replicas(facts: &Facts, nodes: &BTreeSet<i32>, is_leaderless: bool) -> String {
    let is_registered = |id: &i32| facts.nodes.iter().any(|node| node.id == *id);
    let (registered, unregistered): (Vec<i32>, Vec<i32>) =
        nodes.iter().copied().partition(is_registered);
    let (slow, others): (Vec<i32>, Vec<i32>) =
        registered.into_iter().partition(|id| !is_leaderless && slow_nodes::is_slow(facts, *id));
    let mut steps = Vec::new();
    if !slow.is_empty() {
        steps.push(format!(
            "node(s) {} are running, but slow or unreachable from a leader: fix the cause that \
             'ottla doctor --only nodes' names",
            some_of(&slow)
        ));
    }
    if !others.is_empty() {
        let nodes = some_of(&others);
        steps.push(if is_leaderless {
            format!("start the nodes with a replica: {nodes}")
        } else {
            format!("start or repair node(s) {nodes}, and let the replicas catch up")
        });
    }
    if let Some(first) = unregistered.first() {
        let nodes = some_of(&unregistered);
        steps.push(if is_leaderless {
            format!("node(s) {nodes} are unregistered, so their replicas cannot lead")
        } else {
            format!(
                "node(s) {nodes} are unregistered: wait for the balancer to re-create their \
                 replicas or run 'ottla node decommission {first}', and add a node if no other can \
                 host them"
            )
        });
    }
    steps.join("; ")
}

pub(super) fn upgrade(facts: &Facts, out: &mut Diagnosis) {
    let mut known: Vec<(&Node, &Vec<Feature>)> = Vec::new();
    for node in &facts.nodes {
        let features = out.require(Check::Upgrade, &node.object(), &node.features);
        known.extend(features.map(|features| (node, features)));
    }
    // The finalized level and the highest supported one. A node's metadata can lag.
    let mut levels = BTreeMap::<&str, (i16, i16)>::new();
    for feature in known.iter().flat_map(|(_, features)| features.iter()) {
        let (level, highest) = levels.entry(&feature.name).or_default();
        (*level, *highest) = (feature.level.max(*level), feature.max_supported.max(*highest));
    }
    let finish = "finish the rolling upgrade; the feature levels cannot rise until then";
    let mut is_mixed = false;
    for (node, features) in &known {
        let outdated = levels.iter().find_map(|(name, (_, highest))| {
            let own = features.iter().find(|feature| feature.name == *name);
            let own = own.map_or(0, |feature| feature.max_supported);
            (own < *highest).then(|| {
                format!("the node supports {name} up to level {own}, and others up to {highest}")
            })
        });
        if let Some(cause) = outdated {
            out.report(Fault::MixedReleases, &node.object(), cause, finish);
            is_mixed = true;
        }
    }
    let versions: BTreeSet<&str> = facts.reports().map(|report| report.version.as_str()).collect();
    if !is_mixed && versions.len() > 1 {
        let cause = format!("the nodes run different releases: {}", some_of(&versions));
        out.report(Fault::MixedReleases, "cluster", cause, finish);
        is_mixed = true;
    }
    if let Some((level, highest)) =
        levels.get(METADATA_VERSION).filter(|(level, highest)| level < highest)
    {
        for node in facts.nodes.iter().filter(|node| node.fenced) {
            out.report(
                Fault::UpgradeNotFinalized,
                &node.object(),
                format!("the node is fenced, so {METADATA_VERSION} stays at {level} instead of {highest}"),
                format!(
                    "start it with the new release, or run 'ottla node unregister {}' if it will not return",
                    node.id
                ),
            );
        }
    }
    let behind = levels.iter().filter(|(_, (level, highest))| level < highest);
    let behind: Vec<_> =
        behind.map(|(name, (level, highest))| format!("{name} {level} of {highest}")).collect();
    // An unchecked node may not support the higher levels.
    if !is_mixed && known.len() == facts.nodes.len() && !behind.is_empty() {
        out.report(
            Fault::UpgradeNotFinalized,
            "cluster",
            format!("all nodes support higher feature levels: {}", some_of(&behind)),
            match &behind[..] {
                [only] if only.starts_with(ROLES_VERSION) => "run 'ottla role enable'",
                _ if behind.iter().any(|feature| feature.starts_with(METADATA_VERSION)) => {
                    "run 'ottla feature upgrade' once you no longer need to downgrade; from level 6, \
                     the controller does so after ottla.feature.upgrade.delay.ms, unless that is -1"
                }
                _ => {
                    "unless you have lowered them on purpose, run 'ottla feature upgrade'; it names \
                     the topic or the ACLs that keep a feature off"
                }
            },
        );
    }
}
