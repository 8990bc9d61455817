//! Fills a patch from the bucket's copy of a compacted log.
//!
//! The copy takes no part in the floor that holds tombstones back. It can have a value whose tombstone
//! every replica has removed since, and that value must not return.
//!
//! Invariant: a segment that compaction may have changed gets exactly the batches that it had. If the
//! copy lacks those, `live` compacts it instead.

use std::collections::BTreeSet;

use bytes::Bytes;
use ottla_core::base::Offset;

use super::{Patch, PatchError};
use crate::{
    integrity::summary::{Digest, SegmentSummary, batch_hash},
    segment::header,
};

/// What the damaged segment had.
pub(super) struct Original {
    pub(super) digest: Digest,
    /// The base offsets of the missing batches, if the file's headers are intact.
    bases: Option<BTreeSet<Offset>>,
}

impl Patch {
    /// [`Self::append`] for batches of a copy. This or [`Self::commit`] fails with
    /// [`PatchError::Differs`] if the copy may be compacted differently.
    pub fn append_copy(&mut self, batches: &[Bytes]) -> Result<(), PatchError> {
        if self.original.is_none() && self.may_have_gaps() {
            match self.old.summary().filter(|summary| summary.end == self.end) {
                Some(summary) => self.original = Some(self.read_original(&summary)),
                None if self.is_uncompacted() => {}
                None => return Err(PatchError::Differs),
            }
        }
        // Without intact headers, nothing shows which batches to skip. If the original digest is
        // known, `commit` still compares it.
        if self.original.as_ref().is_none_or(|original| original.bases.is_none()) {
            return self.append(batches);
        }
        for bytes in batches {
            let header = header::parse(bytes)?;
            let offsets = header.base_offset..header.next_offset();
            let bases = self.original.as_ref().and_then(|original| original.bases.as_ref());
            // The file's own intact batches may be compacted further than the copy's.
            if bases.is_some_and(|it| it.contains(&offsets.start))
                && self.runs_in(&offsets).is_empty()
            {
                self.copy_own(self.written_end..offsets.start)?;
                self.append(std::slice::from_ref(bytes))?;
            }
        }
        Ok(())
    }

    fn read_original(&self, summary: &SegmentSummary) -> Original {
        let mut bases = BTreeSet::new();
        let mut digest = Digest::default();
        for found in self.file.scan(0..summary.size_bytes.into()).map_while(Result::ok) {
            digest += batch_hash(found.position, &found.header);
            if self.missing.contains(&found.header.last_offset()) {
                bases.insert(found.header.base_offset);
            }
        }
        Original { digest: summary.digest, bases: (digest == summary.digest).then_some(bases) }
    }

    /// A segment lacks a summary if it was active at a crash.
    fn is_uncompacted(&self) -> bool {
        let points = self.log.disk.cleaner_points.offsets.lock();
        points.get(&*self.log.name).is_none_or(|point| *point <= self.old.base)
            && !self.runs.iter().any(|run| run.has_gaps)
    }
}
