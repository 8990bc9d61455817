//! The promises, held against the run after every event.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use ottla_metadata::{MetadataImage, Partition};
use ottla_replication::leader::{AlterPartition, Registration};

use ottla_core::base::{LeaderEpoch, NodeId, Offset};

use super::host::{At, Host, Stored};
use crate::check::{Checked, Violation, promise};

/// What has been seen so far, of all replicas together.
#[derive(Debug, Default)]
pub(super) struct Checker {
    leaders: BTreeMap<LeaderEpoch, At>,
    /// The end of what the leader of each epoch has shown to be committed.
    shown: BTreeMap<LeaderEpoch, Offset>,
    /// What was committed, by the offset of each batch, and in which epoch that was first seen.
    committed: BTreeMap<Offset, (Stored, LeaderEpoch)>,
    acknowledged: BTreeMap<Offset, u64>,
    served: BTreeMap<Offset, u64>,
    /// Somebody asked to delete what is before.
    deleted: Offset,
    /// The highest offset of the deletions that the leader of each epoch acknowledged.
    deletions: BTreeMap<LeaderEpoch, Offset>,
}

/// A leader requests an ISR before any follower can have exceeded `replica.lag.time.max.ms`.
pub(super) fn keeps_quorum(
    known: &Registration,
    asked: &AlterPartition,
    leader: NodeId,
) -> Checked {
    let stays = |node: &NodeId| asked.isr.iter().any(|(member, _)| member == node);
    let quorum = known.min_insync_replicas.max(known.replicas.len() / 2 + 1);
    promise!(
        known.isr.iter().all(stays) || !stays(&leader) || asked.isr.len() >= quorum,
        "the removal of a slow replica leaves min.insync.replicas and a majority",
        "{asked:?} with {known:?}"
    );
    Ok(())
}

impl Checker {
    pub(super) fn acknowledged_count(&self) -> u64 {
        self.acknowledged.len() as u64
    }

    pub(super) fn leaders_count(&self) -> u64 {
        self.leaders.len() as u64
    }

    pub(super) fn served_count(&self) -> u64 {
        self.served.len() as u64
    }

    /// The end of what was ever committed.
    pub(super) fn committed_end(&self) -> Offset {
        self.committed.last_key_value().map_or(Offset::ZERO, |(_, (last, _))| last.end)
    }

    pub(super) fn deleted(&mut self, to: Offset) {
        self.deleted = self.deleted.max(to);
    }

    /// The leader of `epoch` acknowledges DeleteRecords up to `to`.
    pub(super) fn acknowledges_deletion(&mut self, epoch: LeaderEpoch, to: Offset) {
        let known = self.deletions.entry(epoch).or_default();
        *known = to.max(*known);
    }

    /// A node becomes the leader; `log` holds all its batches.
    pub(super) fn leads(
        &mut self,
        at: At,
        epoch: LeaderEpoch,
        log_start_offset: Offset,
        log: &[Stored],
    ) -> Checked {
        let deleted = self.deletions.range(..epoch).map(|(_, to)| *to).max().unwrap_or_default();
        promise!(
            log_start_offset >= deleted,
            "an acknowledged deletion survives a leader change",
            "node {} in epoch {epoch}: log start offset {log_start_offset}, expected {deleted}",
            at.host + 1
        );
        let known = self.leaders.insert(epoch, at);
        promise!(
            known.is_none_or(|known| known == at),
            "at most one leader per epoch",
            "epoch {epoch}: {known:?} and {at:?}"
        );
        let start = log.first().map_or(self.deleted, |first| first.base);
        let held: BTreeMap<Offset, &Stored> = log.iter().map(|s| (s.base, s)).collect();
        let earlier = self.committed.range(start.max(self.deleted)..);
        // One that hears late of its election does not count for what came after.
        for (base, (stored, _)) in earlier.filter(|(_, (_, by))| *by < epoch) {
            promise!(
                held.get(base).is_some_and(|held| *held == stored),
                "a new leader has all committed records",
                "node {} in epoch {epoch}: expected {stored:?}, found {:?}",
                at.host + 1,
                held.get(base)
            );
        }
        Ok(())
    }

    /// A leader shows that all before `end` is committed; `news` is what it had not shown before.
    pub(super) fn commits(
        &mut self,
        epoch: LeaderEpoch,
        end: Offset,
        is_settled: bool,
        news: &[Stored],
    ) -> Checked {
        let shown = self.shown.insert(epoch, end).unwrap_or(end);
        promise!(
            end >= shown,
            "a leader's high watermark never decreases",
            "epoch {epoch}: from {shown} to {end}"
        );
        for stored in news {
            self.commit(stored, epoch)?;
        }
        // An earlier leader that nobody has told may show less, but no more.
        let earlier = self.shown.range(..epoch).map(|(_, end)| *end).max();
        promise!(
            !is_settled || earlier.is_none_or(|earlier| end >= earlier),
            "the visible high watermark never decreases across leaders",
            "epoch {epoch}: {end} after {earlier:?}"
        );
        Ok(())
    }

    fn commit(&mut self, stored: &Stored, by: LeaderEpoch) -> Checked {
        let end = self.committed_end();
        let known = self.committed.get(&stored.base).map(|(known, _)| known);
        promise!(
            known.map_or(stored.base >= end || self.is_gap(stored), |known| known == stored),
            "committed records never change",
            "{known:?} became {stored:?}"
        );
        self.committed.entry(stored.base).or_insert_with(|| (stored.clone(), by));
        Ok(())
    }

    /// Whether nothing that is known overlaps: records that were deleted elsewhere before anybody
    /// looked.
    fn is_gap(&self, stored: &Stored) -> bool {
        let before = self.committed.range(..stored.base).next_back();
        let after = self.committed.range(stored.base..).next();
        before.is_none_or(|(_, (before, _))| before.end <= stored.base)
            && after.is_none_or(|(base, _)| stored.end <= *base)
    }

    /// A follower takes what it holds for committed.
    pub(super) fn follows(&self, host: usize, news: &[Stored]) -> Checked {
        for stored in news {
            let known = self.committed.get(&stored.base).map(|(known, _)| known);
            promise!(
                known == Some(stored),
                "replicas are identical below the high watermark",
                "node {} has {stored:?}, but {known:?} was committed",
                host + 1
            );
        }
        Ok(())
    }

    /// A log is about to be truncated.
    pub(super) fn truncates(&self, host: usize, to: Offset, high_watermark: Offset) -> Checked {
        promise!(
            to >= high_watermark,
            "no log is truncated below its high watermark",
            "node {} truncates to {to} with high watermark {high_watermark}",
            host + 1
        );
        Ok(())
    }

    /// A producer hears that its batch is there to stay.
    pub(super) fn acknowledges(&mut self, base: Offset, body: u64) -> Checked {
        self.acknowledged.insert(base, body);
        let known = self.committed.get(&base).map(|(stored, _)| stored.body);
        promise!(
            known == Some(body),
            "acknowledged records are committed",
            "offset {base}: expected {body}, found {known:?}"
        );
        Ok(())
    }

    /// A consumer reads.
    pub(super) fn serves(&mut self, host: usize, batches: &[Stored]) -> Checked {
        for stored in batches {
            let known = self.served.insert(stored.base, stored.body);
            promise!(
                known.is_none_or(|known| known == stored.body),
                "consumed records never change",
                "node {} at offset {}",
                host + 1,
                stored.base
            );
            let committed = self.committed.get(&stored.base).map(|(stored, _)| stored.body);
            promise!(
                committed == Some(stored.body),
                "consumers read only committed records",
                "node {} at offset {}",
                host + 1,
                stored.base
            );
        }
        Ok(())
    }

    /// Every replica that may be elected has all committed records and acknowledged deletions.
    pub(super) fn in_sync(
        &self,
        image: &MetadataImage,
        partition: &Partition,
        hosts: &[Host],
    ) -> Checked {
        let end = self.committed_end();
        let deleted = self.deletions.values().max().copied().unwrap_or_default();
        // That a disk is another one is not known before its node says so.
        for host in hosts.iter().filter(|host| host.has_its_disk(image)) {
            let is_in_sync = partition.isr.contains(&host.node);
            let is_eligible = partition.eligible_leader_replicas.contains(&host.node);
            promise!(
                host.holds >= end || !(is_in_sync || is_eligible),
                "ISR and ELR members have all committed records",
                "node {} ends at {}, committed up to {end}; in ISR {is_in_sync}, in ELR {is_eligible}",
                host.node,
                host.holds
            );
            // A node that is down is checked when it has restarted.
            let start = host.life.as_ref().map_or(deleted, |life| life.log.log_start_offset());
            promise!(
                start >= deleted || !(is_in_sync || is_eligible),
                "ISR and ELR members keep every acknowledged deletion",
                "node {}: log start offset {start}, expected {deleted}",
                host.node
            );
        }
        Ok(())
    }

    /// At the end: somebody knows everything that was ever committed to be so.
    pub(super) fn reaches(&self, end: Offset) -> Checked {
        promise!(
            end >= self.committed_end(),
            "committed records stay committed",
            "high watermark {end}, but committed up to {}",
            self.committed_end()
        );
        Ok(())
    }

    /// At the end: what was acknowledged or seen is there, in `log`, which is what one replica
    /// holds for committed.
    pub(super) fn kept(&self, between: Range<Offset>, log: &[Stored]) -> Checked {
        let held: BTreeMap<Offset, u64> = log.iter().map(|s| (s.base, s.body)).collect();
        let from = between.start.max(self.deleted).min(between.end);
        for (promised, by) in [(&self.acknowledged, "acknowledged"), (&self.served, "consumed")] {
            for (base, body) in promised.range(from..between.end) {
                promise!(
                    held.get(base) == Some(body),
                    "acknowledged and consumed records are retained",
                    "the {by} batch at offset {base} is missing"
                );
            }
        }
        let bodies: BTreeSet<u64> = held.values().copied().collect();
        promise!(
            bodies.len() == held.len(),
            "a batch is stored once",
            "{} distinct batches among {}",
            bodies.len(),
            held.len()
        );
        Ok(())
    }
}
