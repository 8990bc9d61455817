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
