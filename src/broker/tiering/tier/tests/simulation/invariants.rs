//! What must hold after every event. Each message starts with the invariant's name.

use std::collections::{BTreeMap, BTreeSet};

use ottla_core::{base::Offset, protocol::batch::Header};

use super::{
    model::{RECORD_BYTES, Record, overlapping, state_of, transactions},
    world::World,
};
use crate::tier::{tests::format::PLACE, *};

#[derive(Debug, Default)]
pub(super) struct Checker {
    /// The log of each leadership.
    pub(super) histories: BTreeMap<Fence, Vec<Record>>,
    pub(super) unclean_elections: u32,
    /// Set by a scenario with more histories than a manifest keeps.
    pub(super) expects_gap: bool,
    /// Whether a manifest was rebuilt. It ends at its leader's local start, and a follower that has
    /// evicted more would rebuild it again.
    pub(super) is_rebuilt: bool,
    /// The highest log start offset that retention or DeleteRecords has chosen.
    pub(super) deleted_below: i64,
    pub(super) stored: Option<Manifest>,
    /// The records of the stored manifest, by offset.
    pub(super) records: BTreeMap<i64, Record>,
    /// The keys that the stored manifest lists.
    pub(super) listed: BTreeSet<String>,
    /// When each other key was dropped, by its writer's clock.
    dropped_ms: BTreeMap<String, i64>,
    superseded: BTreeSet<String>,
}

impl World {
    fn object(&self, key: &str) -> &[u8] {
        &self.objects.get(key).unwrap_or_else(|| panic!("listed objects exist: {key}")).0
    }

    pub(super) fn chunks_of(&self, manifest: &Manifest) -> Vec<Chunk> {
        let chunks = |part| match part {
            Part::Page(page) => page.decode(self.object(&page.object.page_key(PLACE))).unwrap(),
            Part::Chunk(chunk) => vec![*chunk],
        };
        manifest.parts().flat_map(chunks).collect()
    }

    /// Reads the whole manifest as a reader or a restore would.
    pub(super) fn check_manifest(&mut self) {
        let manifest = self.manifest().unwrap();
        // A leader repeats a commit if the manifest was lost before it learned the outcome. The
        // repetition differs only in that it withdraws the verification.
        let content = |it: &Manifest| {
            let cuts = it.cuts.iter().filter(|cut| !cut.is_withdrawal()).copied().collect();
            Manifest { cuts, ..it.clone() }
        };
        if self.checker.stored.as_ref().map(content) == Some(content(&manifest)) {
            self.checker.stored = Some(manifest);
            return;
        }
        let history = &self.checker.histories[&manifest.writer];
        let (aborted, _) = transactions(history);
        let mut listed: BTreeSet<_> =
            manifest.pages.iter().map(|it| it.object.page_key(PLACE)).collect();
        let (mut records, mut end) = (BTreeMap::new(), None);
        for chunk in self.chunks_of(&manifest) {
            let follows = end.map_or(chunk.start_offset <= manifest.start_offset, |end| {
                chunk.start_offset == end
            });
            let is_after_gap =
                manifest.gaps.iter().any(|gap| (gap.0..=gap.1).contains(&chunk.start_offset));
            assert!(follows || is_after_gap, "chunks are contiguous: {chunk:?}");
            end = Some(chunk.end_offset);
            let key = chunk.object.chunk_key(PLACE);
            let bytes = self.object(&key);
            let footer =
                chunk.decode_footer(&bytes[chunk.bytes as usize..bytes.len() - 4]).unwrap();
            let offsets = chunk.start_offset.max(manifest.start_offset)..chunk.end_offset;
            for batch in bytes[..chunk.bytes as usize].chunks(RECORD_BYTES as usize) {
                let at = Header::parse(batch).unwrap().base_offset;
                if offsets.contains(&at) {
                    let record = history.get(at.0 as usize).filter(|it| it.encode(at.0) == batch);
                    records
                        .insert(at.0, *record.unwrap_or_else(|| panic!("no wrong record: {at}")));
                }
            }
            let stable =
                offsets.start.max(manifest.gap_end())..offsets.end.min(manifest.stable_offset);
            if !manifest.is_copy && !stable.is_empty() {
                let found = manifest.aborted(&chunk, &footer, stable.clone());
                assert_eq!(found, overlapping(aborted.clone(), &stable), "no wrong abort");
            }
            listed.insert(key);
        }
        if manifest.is_copy {
            let whole = &history[manifest.start_offset.0 as usize..manifest.end_offset.0 as usize];
            assert_eq!(
                state_of(records.values().copied()),
                state_of(whole.iter().copied()),
                "a copy restores its log's state"
            );
        }
        let checker = &mut self.checker;
        assert!(manifest.start_offset.0 <= checker.deleted_below, "the log start rises first");
        let is_rebuilt = manifest.lineage.len() == 1 && manifest.revision > 1;
        checker.is_rebuilt |= is_rebuilt;
        if let Some(former) = &checker.stored {
            assert!(former.writer <= manifest.writer, "fences never fall");
            let follows = former.revision + 1 == manifest.revision;
            assert!(follows || is_rebuilt, "no write is overwritten unread");
        }
        let was_cut = manifest.cuts.iter().any(|cut| cut.revision == manifest.revision)
            || manifest.branches.iter().any(|branch| branch.ended_in == manifest.revision);
        assert!(!was_cut || checker.unclean_elections > 0, "only an unclean election truncates");
        for key in checker.listed.difference(&listed) {
            checker.dropped_ms.insert(key.clone(), manifest.written_ms);
            if was_cut && key.contains("/chunks/") {
                checker.superseded.insert(key.clone());
            }
        }
        checker.superseded.retain(|key| !listed.contains(key));
        (checker.stored, checker.records, checker.listed) = (Some(manifest), records, listed);
    }

    pub(super) fn check_deletion(&self, key: &str) {
        assert!(!self.checker.listed.contains(key), "listed objects exist: {key}");
        assert!(!self.checker.superseded.contains(key), "superseded objects are kept: {key}");
        let due_ms =
            self.checker.dropped_ms.get(key).map(|at_ms| at_ms + self.policy.delete_delay_ms);
        assert!(due_ms.is_none_or(|at_ms| at_ms <= self.now.wall_ms), "deletion waits: {key}");
    }

    pub(super) fn check_decision(&self, node: usize, action: &Action<u64>) {
        let log = &self.nodes[node].log;
        match action {
            Action::RaiseStart(Offset(to)) => {
                assert!(*to <= log.high_watermark, "only committed records expire");
                for at in log.start.max(self.checker.deleted_below)..*to {
                    let remaining = (log.end() - at - 1) as u64 * RECORD_BYTES;
                    let timestamp_ms = log.records[at as usize].timestamp_ms;
                    let Retention { ms, bytes } = self.policy.total;
                    let is_old = ms.is_some_and(|ms| self.now.wall_ms - timestamp_ms > ms);
                    let is_excess = bytes.is_some_and(|limit| remaining >= limit);
                    assert!(
                        is_old && self.now.is_trusted || is_excess,
                        "nothing expires early: {at}"
                    );
                }
            }
            Action::Upload(upload) => {
                let limit = if upload.is_copy { log.high_watermark } else { log.stable() };
                assert!(upload.offsets.end.0 <= limit, "only stable records are uploaded");
            }
            _ => {}
        }
    }

    /// Every replica in the ISR could serve what it has evicted, once its leader has reconciled the
    /// manifest. Until then, a branch may have those records. So it may for a follower, while the
    /// leader uploads them again: the follower would take the branch back.
    pub(super) fn check_no_loss(&self) {
        let checker = &self.checker;
        let start = checker.stored.as_ref().map_or(0, |manifest| manifest.start_offset.0);
        let is_reconciled = checker.stored.as_ref().is_none_or(|it| it.writer == self.fence);
        if checker.expects_gap || checker.unclean_elections > 1 && !is_reconciled {
            return;
        }
        for node in (0..self.nodes.len()).filter(|node| self.nodes[*node].is_in_sync) {
            let log = &self.nodes[node].log;
            for at in log.start.max(start)..log.local_start() {
                let record = &log.records[at as usize];
                let is_stored = checker.records.get(&at) == Some(record)
                    || checker.is_rebuilt && checker.records.range(at..).next().is_none()
                    || node != self.leader && self.is_in_branch(Offset(at), record.epoch);
                assert!(is_stored || at < checker.deleted_below, "no evicted record is lost: {at}");
            }
        }
    }

    fn is_in_branch(&self, at: Offset, epoch: i32) -> bool {
        let Some(stored) = &self.checker.stored else { return false };
        stored.branches.iter().any(|branch| {
            let former = branch.manifest(stored);
            let written_in = former.epochs.iter().rfind(|it| it.start_offset <= at);
            (branch.live_from..former.end_offset).contains(&at)
                && written_in.is_some_and(|it| it.epoch.0 == epoch)
        })
    }
}
