//! What the group coordinator counts, and what it reports about each group.

use metrics::{Counter, counter, describe_counter};

use super::{GroupShard, Str, describe::CLASSIC, types::GroupType};

/// Kafka's names of each [`GroupType`] and of its states.
pub const GROUP_STATES: [(&str, &[&str]); 4] = [
    (CLASSIC, &["Empty", "PreparingRebalance", "CompletingRebalance", "Stable"]),
    ("consumer", &["Empty", "Assigning", "Reconciling", "Stable"]),
    ("share", &["Empty", "Stable"]),
    ("streams", &["Empty", "NotReady", "Assigning", "Reconciling", "Stable"]),
];

/// A group's status, with the names of ListGroups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupSummary {
    pub id: Str,
    pub protocol: &'static str,
    pub state: &'static str,
    pub members: usize,
    /// The group epoch, or a classic group's generation.
    pub epoch: i32,
}

/// Shared by the shards of a node.
#[derive(Debug, Clone)]
pub struct GroupMetrics {
    rebalances: [Counter; 4],
    pub(super) offset_commits: Counter,
}

impl GroupMetrics {
    /// Registers with the current recorder.
    pub fn new() -> Self {
        const REBALANCES: &str = "ottla_group_rebalances_total";
        const COMMITS: &str = "ottla_group_offset_commits_total";
        describe_counter!(REBALANCES, "Rebalances of the groups that this node coordinates.");
        describe_counter!(COMMITS, "Accepted offset commits, one for each partition.");
        Self {
            rebalances: GROUP_STATES.map(|(name, _)| counter!(REBALANCES, "protocol" => name)),
            offset_commits: counter!(COMMITS),
        }
    }

    pub(super) fn count_rebalance(&self, group_type: GroupType) {
        self.rebalances[group_type as usize].increment(1);
    }
}

impl Default for GroupMetrics {
    fn default() -> Self {
        Self::new()
    }
}

impl GroupShard {
    pub fn with_metrics(mut self, metrics: GroupMetrics) -> Self {
        self.metrics = metrics;
        self
    }

    pub(super) fn summaries(&self) -> Vec<GroupSummary> {
        let classic = self.groups.values().map(|group| GroupSummary {
            id: group.id.clone(),
            protocol: CLASSIC,
            state: group.state.name(),
            members: group.members.len(),
            epoch: group.generation,
        });
        classic.chain(self.decided.managed_groups().map(|(id, group)| group.summary(id))).collect()
    }
}
