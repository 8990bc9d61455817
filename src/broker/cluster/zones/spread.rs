//! The arithmetic of a majority across zones, which the choice of voters and the warnings share.

use std::collections::BTreeMap;

use ottla_core::config::ProcessRoles;

use super::REDUNDANT_ZONES;

/// The number of nodes in each zone.
#[derive(Debug)]
pub(crate) struct Spread<'a>(BTreeMap<Option<&'a str>, usize>);

impl<'a> Spread<'a> {
    pub(crate) fn of(racks: impl Iterator<Item = Option<&'a str>>) -> Self {
        let mut counts = BTreeMap::new();
        for rack in racks {
            *counts.entry(rack).or_insert(0) += 1;
        }
        Self(counts)
    }

    /// The number of nodes in the largest zone.
    pub(crate) fn largest(&self) -> usize {
        self.0.values().copied().max().unwrap_or(0)
    }

    /// The zones without which these nodes are no majority of `voters`, each with its size.
    pub(crate) fn critical(&self, voters: usize) -> impl Iterator<Item = (Option<&'a str>, usize)> {
        let total = self.total();
        let zones = self.0.iter().map(|(rack, count)| (*rack, *count));
        zones.filter(move |(_, count)| total - count <= voters / 2)
    }

    /// Whether only a node with a rack may join these voters automatically: they use racks, and may
    /// survive the loss of any zone. A node without a rack could be in any of their zones.
    pub(crate) fn requires_rack(&self) -> bool {
        let voters = self.total();
        voters >= REDUNDANT_ZONES
            && self.0.keys().any(Option::is_some)
            && self.critical(voters).all(|(rack, _)| rack.is_none())
    }

    /// The most voters among these nodes, up to `limit`, that survive the loss of any zone.
    pub(crate) fn largest_safe_quorum(&self, limit: usize) -> Option<usize> {
        let usable = |zone_max: usize| self.0.values().map(|it| zone_max.min(*it)).sum::<usize>();
        (1..=limit).rfind(|voters| usable((voters - 1) / 2) >= *voters)
    }

    /// The number of voters that a high enough target is certain to reach with these nodes.
    pub(super) fn voters_max(&self) -> usize {
        let total = self.total();
        if self.0.len() <= 1 {
            return total;
        }
        (self.largest_safe_quorum(total).unwrap_or(total) - 1) | 1
    }

    fn total(&self) -> usize {
        self.0.values().sum()
    }
}

/// Whether the leader may promote a node with these roles automatically.
pub(crate) fn may_be_promoted(roles: ProcessRoles, has_dedicated_voter: bool) -> bool {
    !has_dedicated_voter || roles != ProcessRoles::BrokerOnly
}
