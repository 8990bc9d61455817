//! Rewinds local groups after a failback or `resume --truncate` has truncated a mirror.
//!
//! An offset above the truncation point would skip the records that are copied there afterwards.
//! Each truncation is compared with all local groups once. Later rounds check only the groups that
//! could not be rewound.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_client::{Client, Committed, Partition};
use ottla_core::{
    base::{PartitionIndex, TopicPartition},
    link::{ChangeError, Link, LinkId, Links, Phase, Truncation},
};
use tokio::time::Instant;

use super::{
    groups,
    offset_rules::{Repair, repair, repair_share},
    offsets::CopiedOffsets,
    problems::{of_group, printable, some_of},
    round::{Findings, Impact, Round, Task, explain_local},
    selection::{is_consumer_group, is_empty_group, is_share_group},
    stores::{self, Shares},
};
use crate::environment::Environment;

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// The failback of a younger link may have finished before its first round started.
const NEW_LINK_MS: i64 = 60_000;

type Truncated = BTreeMap<TopicPartition, (Partition, Truncation)>;

/// The latest truncation of each partition of `link` that is still copied.
pub(super) fn of(links: &Links, link: LinkId) -> Truncated {
    let mut all = BTreeMap::new();
    for mirror in links.mirrors_of(link) {
        for (index, state) in (0..).zip(&mirror.partitions) {
            if let Some(truncation) = state.truncation.filter(|_| state.phase == Phase::Copying) {
                let id = TopicPartition { topic: mirror.id, partition: PartitionIndex(index) };
                all.insert(id, (Partition::new(Arc::clone(&mirror.name), index), truncation));
            }
        }
    }
    all
}

#[derive(Debug)]
pub(super) struct Truncations {
    /// Those that an earlier controller may have handled.
    inherited: Truncated,
    /// Those that were compared with all groups.
    scanned: Truncated,
    /// The offsets that are still above a truncation point, by group.
    suspects: BTreeMap<String, BTreeMap<TopicPartition, (i64, Repair)>>,
}

impl Truncations {
    pub(super) async fn start(
        environment: &Environment,
        link: &Link,
        deadline: Instant,
    ) -> Result<Self, ChangeError> {
        // With stale metadata, an old truncation would later appear to be new.
        environment.node.catch_up(deadline.min(Instant::now() + CATCH_UP_TIMEOUT)).await?;
        let mut inherited = of(&environment.node.links().borrow(), link.id);
        if environment.host.clock().wall_ms().saturating_sub(link.created_ms) < NEW_LINK_MS {
            inherited.clear();
        }
        Ok(Self { inherited, scanned: BTreeMap::new(), suspects: BTreeMap::new() })
    }

    pub(super) async fn repair(
        &mut self,
        environment: &Environment,
        local: &Client,
        task: &Task<'_>,
        copied: &mut CopiedOffsets,
        findings: &mut Findings,
    ) -> Result<(), String> {
        let current = of(&environment.node.links().borrow(), task.link.id);
        let has_new = current.iter().any(|(id, it)| self.scanned.get(id) != Some(it));
        if !has_new && self.suspects.is_empty() {
            return Ok(());
        }
        let listed = local.list_groups().await.map_err(|error| explain_local(&error))?;
        let listed = listed.into_iter().filter(is_consumer_group);
        let listed: BTreeMap<_, _> = listed
            .filter(|group| has_new || self.suspects.contains_key(&group.group))
            .map(|group| (group.group.clone(), group))
            .collect();
        let wanted = listed.iter().map(|(id, group)| (id.clone(), Some(group.coordinator)));
        let shares = listed.values().filter(|group| is_share_group(group));
        let shares: Shares = shares.map(|group| group.group.clone()).collect();
        let fetched = stores::read(local, wanted.collect(), &shares, false).await;
        let mut suspects = BTreeMap::new();
        for (group, offsets) in fetched {
            let offsets = offsets.map_err(|error| explain_local(&error))?;
            if let Some((partition, _)) =
                current.values().find(|it| offsets.failed.contains_key(&it.0))
            {
                return Err(format!(
                    "cannot read the offset of group {} in the truncated mirror {partition}; if \
                     this persists, run `ottla doctor`",
                    printable(&group)
                ));
            }
            let is_share = shares.contains(&group);
            let found = self.find_suspects(&group, is_share, &offsets.committed, &current);
            suspects.extend((!found.is_empty()).then_some((group, found)));
        }
        (self.suspects, self.scanned) = (suspects, current);

        let mut requests = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (group, suspects) in &self.suspects {
            let rewinds = suspects.iter().filter(|(_, (_, repair))| *repair == Repair::Rewind);
            for (id, (offset, _)) in rewinds {
                let (partition, truncation) = &self.scanned[id];
                let offset = Committed::at(truncation.offset.0.min(*offset));
                requests.entry(group.clone()).or_default().insert(partition.clone(), offset);
                copied.get_mut(group).and_then(|offsets| offsets.remove(id));
            }
        }
        let mut attempts = requests.clone();
        attempts.retain(|group, _| listed.get(group).is_some_and(is_empty_group));
        let results = stores::write(local, attempts, &shares).await;
        for (group, offsets) in requests {
            let partitions: Vec<_> = offsets.keys().map(Partition::to_string).collect();
            let partitions = some_of(&partitions);
            let next_step = match results.get(&group) {
                Some(Ok(())) => {
                    tracing::info!(
                        link = %task.link.spec.name, group = %printable(&group), %partitions,
                        "rewound the group to the offsets at which the mirror was truncated"
                    );
                    self.retain(|of, _, repair| of != group || repair != Repair::Rewind);
                    continue;
                }
                Some(Err(error)) if !groups::has_members(error) => explain_local(error),
                _ => "stop its consumers, so that the link can rewind it".to_owned(),
            };
            let message = if shares.contains(&group) {
                format!(
                    "it may have finished records that were truncated from {partitions}, so it \
                     would skip those that replace them; {next_step}"
                )
            } else {
                format!(
                    "its offsets in {partitions} are above the point at which the mirror was \
                     truncated, so it would skip records; {next_step}"
                )
            };
            let is_promoted =
                self.suspects[&group].keys().any(|it| task.promoting.contains(&it.topic));
            findings.report(of_group(&group, message), Impact::Blocks.only_if(is_promoted));
        }
        Ok(())
    }

    /// Reports the offsets that may precede a truncation, except those that the link has copied.
    pub(super) fn report_uncertain(
        &mut self,
        round: &Round<'_>,
        copied: &CopiedOffsets,
        findings: &mut Findings,
    ) {
        self.retain(|group, id, _| copied.get(group).is_none_or(|it| !it.contains_key(&id)));
        for (group, suspects) in &self.suspects {
            let uncertain = suspects.iter().filter(|(_, (_, repair))| *repair == Repair::Uncertain);
            let Some((id, _)) = uncertain.min_by_key(|(id, _)| !round.promotes(id.topic)) else {
                continue;
            };
            let (partition, truncation) = &self.scanned[id];
            let message = format!(
                "its offset in {partition} is above {}, at which the mirror was truncated; if it \
                 was committed before that, reset the group to that offset",
                truncation.offset
            );
            findings
                .report(of_group(group, message), Impact::Warns.only_if(round.promotes(id.topic)));
        }
    }

    fn find_suspects(
        &self,
        group: &str,
        is_share: bool,
        offsets: &BTreeMap<Partition, Committed>,
        current: &Truncated,
    ) -> BTreeMap<TopicPartition, (i64, Repair)> {
        let suspects = current.iter().filter_map(|(id, truncated @ (partition, truncation))| {
            let local = offsets.get(partition)?;
            let is_recent = self.inherited.get(id) != Some(truncated);
            if self.scanned.get(id) == Some(truncated) {
                // An offset that has changed since was committed after the truncation. A start
                // offset may instead have moved past records that were finished before it.
                let (offset, repair) = *self.suspects.get(group)?.get(id)?;
                let remains = offset == local.offset || (is_share && is_recent);
                return remains.then_some((*id, (local.offset, repair)));
            }
            let repair = if is_share {
                repair_share(local.offset, *truncation, is_recent)
            } else {
                repair(local, *truncation, is_recent)
            };
            (repair != Repair::Unaffected).then_some((*id, (local.offset, repair)))
        });
        suspects.collect()
    }

    fn retain(&mut self, keep: impl Fn(&str, TopicPartition, Repair) -> bool) {
        self.suspects.retain(|group, suspects| {
            suspects.retain(|id, (_, repair)| keep(group, *id, *repair));
            !suspects.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::base::{LeaderEpoch, Offset};

    use super::*;
    use crate::sync::tests::fixtures::mirror;

    #[test]
    fn a_truncation_makes_only_the_offsets_that_precede_it_suspect() {
        let mut topic = mirror("orders", 2);
        topic.partitions[1].truncation =
            Some(Truncation { offset: Offset(80), epoch: LeaderEpoch(7) });
        let mut links = Links::default();
        links.mirrors.insert(topic.id, Arc::new(topic));
        let current = of(&links, LinkId(1));
        let find = |truncations: &Truncations, offset| {
            let offsets = [0, 1].map(|it| (Partition::new("orders", it), Committed::at(offset)));
            truncations.find_suspects("g", false, &offsets.into(), &current)
        };
        let (scanned, suspects) = Default::default();
        let mut truncations = Truncations { inherited: current.clone(), scanned, suspects };
        assert!(find(&truncations, 90).into_values().eq([(90, Repair::Uncertain)]));
        truncations.inherited.clear();
        let found = find(&truncations, 90);
        assert!(found.values().eq(&[(90, Repair::Rewind)]));

        truncations.scanned = current.clone();
        assert!(find(&truncations, 90).is_empty(), "committed after the scan");
        truncations.suspects.insert("g".to_owned(), found.clone());
        assert_eq!(find(&truncations, 90), found);
        assert!(find(&truncations, 95).is_empty());
    }
}
