//! What the loss of one zone would cost: the quorum its majority, or partitions their writes.
//!
//! The status report, the metrics, the doctor, the console and the plans all use this analysis. A
//! zone is a value of `broker.rack`, and the nodes without one count as one zone, as in replica
//! placement. A cluster in a single zone has no risks.
//!
//! The analysis judges the layout, and assumes that every registered node outside the lost zone is
//! online and in sync. Other checks report the nodes that are not.

mod spread;
mod survey;

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

pub(super) use self::spread::{Spread, may_be_promoted};
pub use self::survey::ZoneSurvey;

/// With fewer zones, one of them always has at least half of the voters.
const REDUNDANT_ZONES: usize = 3;

/// The zones of a cluster. It names no topic, so DESCRIBE on the cluster suffices to see it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Zones {
    pub racks: Vec<Zone>,
    /// The controller-only nodes, whose racks do not matter to partitions.
    controllers: Vec<i32>,
    /// The number of voters that the racks and roles allow a target to reach.
    pub voters_max: usize,
    /// The nodes whose promotion or demotion would leave the quorum dependent on one zone.
    voter_changes: Vec<VoterChange>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Zone {
    pub rack: Option<String>,
    nodes: Vec<i32>,
    voters: Vec<i32>,
    /// Whether the other zones have no majority of the voters.
    pub quorum_at_risk: bool,
    /// The partitions that have fewer than `min.insync.replicas` replicas in the other zones.
    pub partitions_at_risk: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct VoterChange {
    node: i32,
    is_promotion: bool,
    warning: String,
}

/// A dependency on one zone.
#[derive(Debug)]
pub struct Risk {
    /// What the loss of which zone would cost.
    pub cause: String,
    /// How to remove the dependency.
    pub next: String,
}

impl fmt::Display for Risk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.cause, self.next)
    }
}

impl Zones {
    /// Whether the cluster has several zones.
    #[must_use]
    pub fn is_spread(&self) -> bool {
        self.racks.len() > 1
    }

    /// The nodes that have no rack although others have one.
    #[must_use]
    pub fn nodes_without_rack(&self) -> &[i32] {
        let zone = self.racks.iter().find(|zone| zone.rack.is_none() && self.is_spread());
        zone.map(|zone| zone.nodes.as_slice()).unwrap_or_default()
    }

    /// The risk to the current voters.
    #[must_use]
    pub fn quorum_risk(&self) -> Option<Risk> {
        let cause = self.quorum_loss(None)?;
        let next = self.advice(
            &[],
            "give each rack fewer than half of the voters: set ottla.quorum.voters.target, or run \
             'ottla quorum add-voter ID' and 'ottla quorum remove-voter ID'",
        );
        Some(Risk { cause, next })
    }

    /// The warning for promoting or demoting a node, if that changes the voters and leaves a risk.
    #[must_use]
    pub fn voter_change_warning(&self, node: i32, is_promotion: bool) -> Option<&str> {
        let change = self.voter_changes.iter().find(|change| change.node == node)?;
        (change.is_promotion == is_promotion).then_some(change.warning.as_str())
    }

    /// The risk to partitions, each given as its replicas and its topic's `min.insync.replicas`.
    #[must_use]
    pub fn partition_risk(
        &self,
        partitions: impl Iterator<Item = (Vec<i32>, usize)>,
    ) -> Option<Risk> {
        self.describe_partitions(&self.count_partitions(partitions))
    }

    /// Makes [`Self::partition_risk`] treat a learner as unregistered.
    pub fn remove_node(&mut self, node: i32) {
        for zone in &mut self.racks {
            zone.nodes.retain(|id| *id != node);
        }
    }

    /// The risks to the current voters and partitions.
    pub(super) fn warnings(&self) -> Vec<String> {
        let counts: Vec<usize> = self.racks.iter().map(|zone| zone.partitions_at_risk).collect();
        let risks = self.quorum_risk().into_iter().chain(self.describe_partitions(&counts));
        risks.chain(self.unknown_rack_risk()).map(|risk| risk.to_string()).collect()
    }

    /// Why the leader does not promote the nodes without a rack.
    fn unknown_rack_risk(&self) -> Option<Risk> {
        let nodes: Vec<String> = self.nodes_without_rack().iter().map(i32::to_string).collect();
        let racks = self.racks.iter();
        let racks = racks.flat_map(|it| std::iter::repeat_n(it.rack.as_deref(), it.voters.len()));
        (!nodes.is_empty() && Spread::of(racks).requires_rack()).then(|| Risk {
            cause: format!(
                "node(s) {} have no rack and may be in any zone, so no vote moves to them \
                 automatically",
                nodes.join(", ")
            ),
            next: "set broker.rack on them and restart them".to_owned(),
        })
    }

    /// Derives the risks from the nodes and voters of each zone.
    fn assess(&mut self, partitions: impl Iterator<Item = (Vec<i32>, usize)>) {
        if !self.is_spread() {
            return;
        }
        let counts = self.count_partitions(partitions);
        let (critical, _) = self.critical_zones(None);
        let is_critical =
            |zone: &Zone| critical.iter().any(|(rack, _)| *rack == zone.rack.as_deref());
        let risks: Vec<(bool, usize)> = self.racks.iter().map(is_critical).zip(counts).collect();
        for (zone, risk) in self.racks.iter_mut().zip(risks) {
            (zone.quorum_at_risk, zone.partitions_at_risk) = risk;
        }
        let mut changes = Vec::new();
        for zone in &self.racks {
            changes.extend(zone.nodes.iter().filter_map(|node| self.voter_change(zone, *node)));
        }
        self.voter_changes = changes;
    }

    fn voter_change(&self, zone: &Zone, node: i32) -> Option<VoterChange> {
        let cause = self.quorum_loss(Some(node))?;
        let is_promotion = !zone.voters.contains(&node);
        let has_learner = zone.nodes.len() > zone.voters.len();
        let next = self.advice(
            &[],
            if !is_promotion && has_learner && !zone.quorum_at_risk {
                "check that another node of its rack takes over the vote"
            } else {
                "add or remove voters until each rack has fewer than half of them"
            },
        );
        let with = if is_promotion { "with" } else { "without" };
        let warning = format!("{with} node {node} as a voter, {cause}; {next}");
        Some(VoterChange { node, is_promotion, warning })
    }

    /// The zones that the quorum needs, each with its number of voters, and the number of all
    /// voters, after `changed` is promoted or demoted.
    fn critical_zones(&self, changed: Option<i32>) -> (Vec<(Option<&str>, usize)>, usize) {
        let mut racks = Vec::new();
        for zone in &self.racks {
            let votes = |node: &i32| zone.voters.contains(node) != (Some(*node) == changed);
            racks.extend(zone.nodes.iter().copied().filter(votes).map(|_| zone.rack.as_deref()));
        }
        let (voters, spread) = (racks.len(), Spread::of(racks.into_iter()));
        (spread.critical(voters).collect(), voters)
    }

    fn quorum_loss(&self, changed: Option<i32>) -> Option<String> {
        let (critical, voters) = self.critical_zones(changed);
        let zones = critical
            .iter()
            .map(|(rack, count)| format!("{} ({count} of {voters} voters)", name(*rack)));
        let zones = zones.collect::<Vec<_>>().join(" or ");
        (self.is_spread() && !zones.is_empty())
            .then(|| format!("the loss of {zones} would cost the quorum its majority"))
    }

    /// For each zone, the partitions that would fall below their minimum without it. A replica on
    /// an unregistered node is already lost.
    fn count_partitions(&self, partitions: impl Iterator<Item = (Vec<i32>, usize)>) -> Vec<usize> {
        let mut zone_of = BTreeMap::<i32, usize>::new();
        for (index, zone) in self.racks.iter().enumerate() {
            zone_of.extend(zone.nodes.iter().map(|node| (*node, index)));
        }
        let (mut counts, mut zones) = (vec![0; self.racks.len()], Vec::<usize>::new());
        for (replicas, min_isr) in partitions {
            zones.clear();
            zones.extend(replicas.iter().filter_map(|node| zone_of.get(node)));
            zones.sort_unstable();
            // As for a produce, the minimum is at most the replication factor.
            let needed = min_isr.min(replicas.len());
            for lost in zones.chunk_by(|a, b| a == b) {
                counts[lost[0]] += usize::from(zones.len() - lost.len() < needed);
            }
        }
        counts
    }

    fn describe_partitions(&self, counts: &[usize]) -> Option<Risk> {
        let zones = self.racks.iter().zip(counts).filter(|(_, count)| **count > 0);
        let zones = zones.map(|(zone, count)| {
            let plural = if *count == 1 { "" } else { "s" };
            format!("{} ({count} partition{plural})", name(zone.rack.as_deref()))
        });
        let zones = zones.collect::<Vec<_>>().join(" or ");
        (self.is_spread() && !zones.is_empty()).then(|| Risk {
            cause: format!("the loss of {zones} would stop acks=all writes"),
            next: self.advice(
                &self.controllers,
                "give each partition replicas in three racks, and a min.insync.replicas that any \
                 two of them satisfy; 'ottla topic alter NAME --replication-factor 3' adds replicas",
            ),
        })
    }

    /// `step`, unless the racks themselves must change first. Those of `ignored` nodes do not count.
    fn advice(&self, ignored: &[i32], step: &str) -> String {
        let counts = |node: &i32| !ignored.contains(node);
        let zones = self.racks.iter().filter(|zone| zone.nodes.iter().any(counts)).count();
        if self.nodes_without_rack().iter().any(counts) {
            "set broker.rack on every node".to_owned()
        } else if zones < REDUNDANT_ZONES {
            let nodes = if ignored.is_empty() { "nodes" } else { "brokers" };
            format!("add {nodes} in a third rack")
        } else {
            step.to_owned()
        }
    }
}

fn name(rack: Option<&str>) -> String {
    rack.map_or_else(
        || "the nodes without a rack".to_owned(),
        |rack| format!("rack {}", rack.escape_debug()),
    )
}

#[cfg(test)]
mod tests {
    //! The risks of small layouts.

    use super::{Spread, Zone, Zones};

    /// The nodes of the racks a, b and c.
    fn zones(nodes: &[&[i32]], voters: &[i32]) -> Zones {
        let racks = nodes.iter().zip(["a", "b", "c"]).map(|(nodes, rack)| Zone {
            rack: Some(rack.to_owned()),
            nodes: nodes.to_vec(),
            voters: nodes.iter().copied().filter(|node| voters.contains(node)).collect(),
            ..Zone::default()
        });
        let mut zones = Zones { racks: racks.collect(), ..Zones::default() };
        zones.assess(std::iter::empty());
        zones
    }

    const THREE: &[&[i32]] = &[&[1, 2], &[3, 4], &[5]];

    #[test]
    fn a_zone_with_half_of_the_voters_is_a_risk() {
        let at_risk = |voters: &[i32]| -> Vec<bool> {
            zones(THREE, voters).racks.iter().map(|zone| zone.quorum_at_risk).collect()
        };
        assert_eq!(at_risk(&[1, 3, 5]), [false; 3]);
        assert_eq!(at_risk(&[1, 2, 3, 4, 5]), [false; 3]);
        assert_eq!(at_risk(&[1, 2, 3, 5]), [true, false, false]);
        assert_eq!(at_risk(&[1, 3]), [true, true, false]);
    }

    #[test]
    fn only_a_voter_change_that_leaves_a_risk_has_a_warning() {
        let three = zones(THREE, &[1, 3, 5]);
        assert!(three.voter_change_warning(2, true).unwrap().contains("rack a (2 of 4 voters)"));
        assert!(three.voter_change_warning(1, false).unwrap().contains("another node of its rack"));
        assert_eq!(three.voter_change_warning(1, true), None);
        assert_eq!(zones(THREE, &[1, 2, 3, 5]).voter_change_warning(2, false), None);
    }

    #[test]
    fn a_partition_needs_its_minimum_outside_each_zone() {
        let zones = zones(THREE, &[1, 3, 5]);
        for (replicas, min_isr, expected) in [
            (vec![1, 3, 5], 2, [0, 0, 0]),
            (vec![1, 3, 5], 3, [1, 1, 1]),
            (vec![1, 3, 2], 2, [1, 0, 0]),
            (vec![1, 3, 2], 1, [0, 0, 0]),
            (vec![1, 2, 3, 4], 2, [0, 0, 0]),
            (vec![5], 2, [0, 0, 1]),
            // Node 9 is unregistered.
            (vec![1, 3, 9], 2, [1, 1, 0]),
        ] {
            let counts = zones.count_partitions(std::iter::once((replicas.clone(), min_isr)));
            assert_eq!(counts, expected, "{replicas:?}, minimum {min_isr}");
        }
    }

    #[test]
    fn one_zone_has_no_risk_and_two_need_a_third() {
        let one = zones(&[&[1, 2, 3]], &[1, 2, 3]);
        assert!(one.warnings().is_empty());
        assert!(one.partition_risk(std::iter::once((vec![1], 1))).is_none());
        let mut two = zones(&[&[1, 2], &[3]], &[1, 2, 3]);
        assert_eq!(two.quorum_risk().unwrap().next, "add nodes in a third rack");
        two.racks[0].rack = None;
        assert_eq!(two.quorum_risk().unwrap().next, "set broker.rack on every node");
    }

    #[test]
    fn the_racks_limit_the_number_of_voters() {
        for (racks, expected) in [("a a", 2), ("a b", 1), ("a a a b c", 3), ("a a a b b c", 5)] {
            assert_eq!(Spread::of(racks.split(' ').map(Some)).voters_max(), expected, "{racks}");
        }
    }

    #[test]
    fn a_promotion_that_waits_for_a_rack_has_a_warning() {
        let mut zones = zones(THREE, &[1, 3, 5]);
        assert!(zones.warnings().is_empty());
        zones.racks.push(Zone { nodes: vec![101, 102], ..Zone::default() });
        assert!(zones.warnings()[0].starts_with("node(s) 101, 102 have no rack"));
    }

    #[test]
    fn the_remedy_for_a_partition_ignores_the_racks_of_controllers() {
        let mut zones = zones(THREE, &[1, 3, 5]);
        zones.racks.push(Zone { nodes: vec![101], ..Zone::default() });
        for (controllers, expected) in [
            (vec![], "set broker.rack"),
            (vec![101], "give each partition replicas"),
            (vec![5, 101], "add brokers in a third rack"),
        ] {
            zones.controllers = controllers;
            let risk = zones.partition_risk(std::iter::once((vec![1], 1))).unwrap();
            assert!(risk.next.starts_with(expected), "{risk}");
        }
    }
}
