//! Derives from a node's files what the damage destroyed, and what the node can know of that.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use super::copies::{Extent, extents, last_receipt, offsets, placed_in, salt, without};
use crate::damage::{
    Files,
    files::{FileKind, is_within},
    injury::{Damage, Injury},
    plan::{Cell, Stop},
};

/// The kernel reads whole pages, so a bad sector costs this much.
const PAGE_BYTES: usize = 4096;

/// The only losses that a node need not report, because a crash alone can leave the same files. Each
/// is the end of a log. docs/reference/limits.md has the same list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Traceless {
    /// The journal's newest frames are destroyed, and their receipts too: by damage, or by a power
    /// cut before their sync.
    JournalEnd,
    /// A log loses records that are newer than the last checkpoint, the journal has no entry of that
    /// log, and the node crashed.
    SegmentEnd,
    /// The whole node is restored, or a whole log directory from a copy made since the node's start.
    Snapshot,
}

/// What the damage did to one log.
#[derive(Debug, Default)]
pub(super) struct Harm {
    /// The offsets that have no intact copy left.
    pub(super) destroyed: BTreeSet<i64>,
    /// The offsets whose loss would leave no trace.
    pub(super) traceless: BTreeMap<i64, Traceless>,
    /// Whether the evidence of its end is gone, so that the node has to assume a loss.
    pub(super) is_end_unknown: bool,
}

/// An injury that was applied.
pub(super) struct Wound {
    pub(super) injury: Injury,
    pub(super) path: String,
    pub(super) unreadable: Option<Range<usize>>,
    /// Whether it restored a backup that was taken since the node's last start.
    pub(super) is_recent_backup: bool,
}

/// The injuries of a run, and the files just before and after them.
pub(super) struct Incident {
    pub(super) wounds: Vec<Wound>,
    /// The files just before the stop, including what a power cut tore.
    pub(super) unsynced: Files,
    pub(super) before: Files,
    pub(super) after: Files,
}

impl Incident {
    /// The harm to each log, if the node restarts on `remaining`.
    pub(super) fn assess(mut self, cell: &Cell, mut remaining: Files) -> BTreeMap<String, Harm> {
        let bad_pages = self.wounds.iter().filter_map(|it| {
            Some((&it.path, it.unreadable.as_ref()?.start / PAGE_BYTES * PAGE_BYTES))
        });
        let unreadable: Vec<_> = bad_pages
            .flat_map(|(path, at)| placed_in(&remaining, path, at..at + PAGE_BYTES))
            .collect();
        invert_bad_sectors(&self.wounds, &mut self.after);
        invert_bad_sectors(&self.wounds, &mut remaining);
        let mut all = extents(&self.before);
        // A power cut can tear a batch behind its header.
        all.retain(|it| cell.is_running || !cell.stop.cuts_power() || it.is_in(&self.unsynced));
        let hit = offsets(all.iter().filter(|it| self.hits(cell, it)));
        let kept = offsets(all.iter().filter(|it| self.keeps(cell, it, &remaining)));
        let mut destroyed = without(hit, &kept);
        // These disks accept a write to a part of a bad page, which stays unreadable.
        for (log, offsets) in unreadable {
            destroyed.entry(log).or_default().extend(offsets);
        }
        let journaled = offsets(all.iter().filter(|it| it.is_frame));
        let mut harms = BTreeMap::new();
        for extent in all.iter().filter(|it| !it.is_frame) {
            let mut parts = extent.path.split('/');
            let Some((disk, log)) = parts.next().zip(parts.next()) else { continue };
            harms.entry(log.to_owned()).or_insert_with(|| {
                let destroyed = destroyed.remove(log).unwrap_or_default();
                let mut harm = Harm { destroyed, ..Harm::default() };
                if cell.stop != Stop::Clean && !journaled.contains_key(log) {
                    let newer = harm.destroyed.range(self.recovery_point(disk, log)..);
                    harm.traceless.extend(newer.map(|at| (*at, Traceless::SegmentEnd)));
                }
                let on_disk = |it: &&Wound| it.path.is_empty() || is_within(&it.path, disk);
                for wound in self.wounds.iter().filter(on_disk) {
                    self.add_limits(cell, wound, &all, log, &mut harm);
                }
                harm
            });
        }
        harms
    }

    fn hits(&self, cell: &Cell, extent: &Extent<'_>) -> bool {
        let hits =
            |wound: &Wound| is_within(extent.path, &wound.path) && !is_harmless(cell, wound.injury);
        !extent.is_in(&self.after) && self.wounds.iter().any(hits)
    }

    fn keeps(&self, cell: &Cell, extent: &Extent<'_>, remaining: &Files) -> bool {
        let [then, now] = [&self.after, remaining].map(|files| salt(files.get(extent.path)?));
        let is_freed = extent.is_frame && then != now;
        // A running node continues the log in its old place, so a copy elsewhere is a stray.
        (extent.is_in(remaining) && !is_freed) || (!cell.is_running && extent.is_moved(remaining))
    }

    /// Adds what a wound in the directory of `log` keeps the node from knowing.
    fn add_limits(
        &self,
        cell: &Cell,
        wound: &Wound,
        all: &[Extent<'_>],
        log: &str,
        harm: &mut Harm,
    ) {
        let Injury { file, damage } = wound.injury;
        match file {
            _ if is_harmless(cell, wound.injury) => {}
            FileKind::Journal => self.add_journal_limits(cell, wound, all, log, harm),
            FileKind::LogDirectory | FileKind::Node => {
                harm.is_end_unknown = true;
                if file == FileKind::Node || wound.is_recent_backup {
                    harm.traceless
                        .extend(harm.destroyed.iter().map(|at| (*at, Traceless::Snapshot)));
                }
            }
            // Large appends bypass the journal, so a log may have ended after its last entry.
            FileKind::ActiveSegment
            | FileKind::OffsetsSegment
            | FileKind::TransactionsSegment
            | FileKind::Partition => {
                harm.is_end_unknown |= cell.stop != Stop::Clean
                    && wound.path.split('/').nth(1) == Some(log)
                    && matches!(damage, Damage::Truncate | Damage::Remove | Damage::Older);
            }
            _ => {}
        }
    }

    fn add_journal_limits(
        &self,
        cell: &Cell,
        wound: &Wound,
        all: &[Extent<'_>],
        log: &str,
        harm: &mut Harm,
    ) {
        let has_all_receipts =
            !cell.stop.cuts_power() && !cell.has(|it| it.file == FileKind::Receipts);
        if has_all_receipts {
            return;
        }
        let [end, length] = last_receipt(&wound.path, &self.unsynced, &self.after);
        let [before, after] =
            [&self.before, &self.after].map(|it| it.get(&wound.path).map(Vec::len));
        let frames = || all.iter().rev().filter(|it| it.path == wound.path);
        let is_unknown = |frame: &&Extent<'_>| frame.position >= end && !frame.is_in(&self.after);
        harm.is_end_unknown |= before != after
            || frames().next().is_some_and(|newest| !newest.is_in(&self.after))
            || frames().any(|frame| is_unknown(&frame));
        if after >= Some(length) && wound.unreadable.is_none() && !cell.is_running {
            let newest = offsets(frames().take_while(is_unknown)).remove(log).into_iter().flatten();
            harm.traceless.extend(newest.map(|at| (at, Traceless::JournalEnd)));
        }
    }

    fn recovery_point(&self, disk: &str, log: &str) -> i64 {
        let find = || {
            let file = self.before.get(&format!("{disk}/recovery-point-offset-checkpoint"))?;
            let (topic, partition) = log.rsplit_once('-')?;
            let (prefix, mut lines) =
                (format!("{topic} {partition} "), str::from_utf8(file).ok()?.lines());
            lines.find_map(|line| line.strip_prefix(&prefix)?.parse().ok())
        };
        find().unwrap_or(0)
    }
}

/// Whether the node has every record despite the injury, if only in its memory or an open file.
fn is_harmless(cell: &Cell, Injury { file, damage }: Injury) -> bool {
    match (file, damage) {
        (_, Damage::Copy | Damage::Replace | Damage::Link | Damage::FailedSync) => true,
        (FileKind::Journal | FileKind::ActiveSegment, Damage::Remove | Damage::Move) => {
            cell.is_running
        }
        (FileKind::Journal, Damage::Truncate) => cell.is_running,
        (FileKind::Journal, _) => cell.stop == Stop::Clean,
        _ => false,
    }
}

fn invert_bad_sectors(wounds: &[Wound], files: &mut Files) {
    for Wound { path, unreadable, .. } in wounds {
        let page = files.get_mut(path).and_then(|file| {
            file.chunks_mut(PAGE_BYTES).nth(unreadable.as_ref()?.start / PAGE_BYTES)
        });
        page.into_iter().flatten().for_each(|byte| *byte = !*byte);
    }
}
