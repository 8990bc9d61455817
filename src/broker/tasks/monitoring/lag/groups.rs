//! The series of the groups' states and members.

use std::collections::BTreeMap;

use ottla_coordinators::group::{CommittedOffsets, GROUP_STATES, GroupSummary};
use ottla_observability::Render;

use super::series::is_label;

#[derive(Debug, Default)]
pub(super) struct GroupSeries {
    /// All groups, by protocol and state.
    counts: BTreeMap<(&'static str, &'static str), usize>,
    /// The groups that have their own series.
    named: Vec<GroupSummary>,
    offsets: usize,
}

impl GroupSeries {
    /// Gives at most `limit` groups their own series, and prefers those with members.
    pub(super) fn fit(shards: &[CommittedOffsets], limit: usize) -> Self {
        let groups = || shards.iter().flat_map(|shard| &shard.groups);
        let mut counts = BTreeMap::new();
        for group in groups() {
            *counts.entry((group.protocol, group.state)).or_insert(0) += 1;
        }
        let ranked =
            groups().filter(|it| it.members > 0).chain(groups().filter(|it| it.members == 0));
        let named = ranked.filter(|group| is_label(&group.id)).take(limit).cloned().collect();
        Self { counts, named, offsets: shards.iter().map(CommittedOffsets::count).sum() }
    }

    pub(super) fn render(&self, render: &mut Render) {
        for (protocol, states) in GROUP_STATES {
            for &state in states {
                render.gauge(
                    "ottla_groups",
                    "Groups that this node coordinates.",
                    &[("protocol", protocol), ("state", state)],
                    self.counts.get(&(protocol, state)).copied().unwrap_or(0) as f64,
                );
            }
        }
        let help = "Committed offsets that this node's coordinator stores.";
        render.gauge("ottla_group_offsets", help, &[], self.offsets as f64);
        if !render.is_detailed() {
            return;
        }
        for group in &self.named {
            let id = ("group", &*group.id);
            let labels = [id, ("protocol", group.protocol), ("state", group.state)];
            render.gauge("ottla_group_state", "The group's current state.", &labels, 1.0);
            render.gauge(
                "ottla_group_members",
                "The group's members.",
                &[id],
                group.members as f64,
            );
            let help = "The group's epoch or generation, which each rebalance raises.";
            render.gauge("ottla_group_epoch", help, &[id], f64::from(group.epoch));
        }
        render.gauge(
            "ottla_groups_left_out",
            "Groups without their own series because they exceed ottla.metrics.max.group.lag.series.",
            &[],
            (self.counts.values().sum::<usize>() - self.named.len()) as f64,
        );
    }
}
