//! Checks that the quorum and every partition survive the loss of one zone.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    cluster::{adding, topics},
    diagnosis::{Check, Diagnosis, Fault},
    facts::{Facts, number},
    settings::MIN_ISR,
};

pub(super) fn check(facts: &Facts, out: &mut Diagnosis) {
    similar_racks(facts, out);
    let zones = out.require(Check::Zones, "cluster", &facts.zones).and_then(Option::as_ref);
    let Some(zones) = zones.filter(|zones| zones.is_spread()) else { return };
    for node in zones.nodes_without_rack() {
        out.report(
            Fault::RackMissing,
            &format!("node {node}"),
            "the node has no rack although others have one, so replicas and voters may share a \
             zone unnoticed, and its automatic promotion to a voter may wait",
            "set broker.rack and restart the node",
        );
    }
    if let Some(risk) = zones.quorum_risk() {
        out.report(Fault::ZoneLossStopsQuorum, "cluster", risk.cause, risk.next);
    }
    for topic in topics(Check::Zones, facts, out) {
        let object = topic.object();
        let Some(settings) = out.require(Check::Zones, &object, &topic.settings) else { continue };
        let min_isr = number(settings, MIN_ISR).unwrap_or(1);
        // A replica that is still being copied gives no protection yet.
        let partitions = topic.description.partitions.iter().map(|one| {
            let adding = adding(facts, topic, one.partition);
            let settled = one.replicas.iter().copied().filter(|node| !adding.contains(node));
            (settled.collect::<Vec<_>>(), min_isr)
        });
        if let Some(risk) = zones.partition_risk(partitions) {
            out.report(Fault::ZoneLossStopsWrites, &object, risk.cause, risk.next);
        }
    }
}

fn similar_racks(facts: &Facts, out: &mut Diagnosis) {
    let mut spellings = BTreeMap::<String, BTreeSet<&str>>::new();
    for rack in facts.nodes.iter().filter_map(|node| node.rack.as_deref()) {
        spellings.entry(normalize(rack)).or_default().insert(rack);
    }
    for racks in spellings.values().filter(|racks| racks.len() > 1) {
        let names: Vec<String> = racks.iter().map(|rack| format!("{rack:?}")).collect();
        out.report(
            Fault::RacksSimilar,
            "cluster",
            format!(
                "the racks {} differ only in case, spaces or punctuation, but count as separate \
                 zones",
                names.join(" and ")
            ),
            "if they are one zone, find their nodes with 'ottla node list', give them the same \
             broker.rack and restart them",
        );
    }
}

/// The letters and digits in lower case. Numbers stay apart, because `r1-11` is not `r11-1`.
fn normalize(rack: &str) -> String {
    let mut name = String::new();
    for word in rack.split(|it: char| !it.is_alphanumeric()) {
        if name.ends_with(char::is_numeric) && word.starts_with(char::is_numeric) {
            name.push('-');
        }
        name.push_str(&word.to_lowercase());
    }
    name
}
