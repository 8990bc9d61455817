//! Checks `ottla.leader.zones` against the nodes' racks and the partitions' leaders.
//!
//! `settings` records the skips for the facts that are missing here.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    diagnosis::{Diagnosis, Fault},
    facts::{Contact, Facts, Topic},
    print::some_of,
};
use crate::placement::leader_zones::{LEADER_ZONES, zones_in};

/// The rack of each broker.
type Racks<'a> = BTreeMap<i32, Option<&'a str>>;

pub(super) fn check(facts: &Facts, out: &mut Diagnosis) {
    // The cluster does not list the rack of such a node.
    if facts.brokers().any(|node| node.contact == Contact::NotAdvertised) {
        return;
    }
    let racks: Racks<'_> = facts.brokers().map(|node| (node.id, node.rack.as_deref())).collect();
    let settings = facts.nodes.iter().filter_map(|node| node.settings.as_ref().ok());
    let defaults: BTreeSet<_> = settings.map(zones_in).collect();
    for zones in &defaults {
        unknown("cluster", "--brokers", zones, &racks, out);
    }
    for topic in facts.topics.iter().flatten() {
        let Ok(settings) = &topic.settings else { continue };
        let zones = zones_in(settings);
        if !defaults.contains(&zones) {
            unknown(&topic.object(), "--topic NAME", &zones, &racks, out);
        }
        if zones.iter().any(|zone| has_broker(&racks, zone)) {
            leaders(topic, &zones, &racks, out);
        }
    }
}

fn has_broker(racks: &Racks<'_>, zone: &str) -> bool {
    racks.values().any(|rack| *rack == Some(zone))
}

fn unknown(
    object: &str,
    scope: &str,
    zones: &BTreeSet<&str>,
    racks: &Racks<'_>,
    out: &mut Diagnosis,
) {
    let unknown: Vec<&str> =
        zones.iter().copied().filter(|zone| !has_broker(racks, zone)).collect();
    if !unknown.is_empty() {
        out.report(
            Fault::LeaderZoneUnknown,
            object,
            format!("{LEADER_ZONES} names zones without a broker: {}", some_of(unknown)),
            format!(
                "run 'ottla config set {scope} {LEADER_ZONES}=ZONE' with a rack from 'ottla node \
                 list', or add a broker with that broker.rack"
            ),
        );
    }
}

fn leaders(topic: &Topic, zones: &BTreeSet<&str>, racks: &Racks<'_>, out: &mut Diagnosis) {
    let is_outside = |leader: i32| {
        racks.get(&leader).is_some_and(|rack| rack.is_none_or(|rack| !zones.contains(rack)))
    };
    let partitions = &topic.description.partitions;
    let outside: Vec<i32> =
        partitions.iter().filter(|it| is_outside(it.leader)).map(|it| it.partition).collect();
    if !outside.is_empty() {
        let (count, total, list) = (outside.len(), partitions.len(), some_of(&outside));
        out.report(
            Fault::LeadersOutsideZones,
            &topic.object(),
            format!("{count} of {total} partitions are led from outside {LEADER_ZONES}: {list}"),
            "start the nodes in those zones and wait, or run 'ottla topic reassign NAME --execute' \
             and 'ottla topic elect-leaders NAME'; if the partitions are pinned, unpin them or set \
             the topic's zones to an empty value",
        );
    }
}
