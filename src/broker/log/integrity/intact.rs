//! Reads the intact parts of a damaged segment, once a patch has found them.
//!
//! Invariant: only certainly unchanged batches are served. The file may decay further, so each read
//! checks their CRCs, and compares their headers with the digests from the patch's survey.

use std::sync::Arc;

use ottla_core::base::Offset;

use super::{
    summary::{Digest, batch_hash},
    verify::Verified,
};
use crate::{
    error::LogError,
    fs::disk::Disk,
    partition::FileSlice,
    segment::{
        Kind, Segment,
        lookup::{Located, ReadLimits},
        positions::BatchPosition,
        scan::{Found, Scan},
    },
};

/// A boundary between batches in an intact part of a damaged segment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Mark {
    pub(crate) position: u64,
    /// The batches before it end here.
    pub(crate) offset: Offset,
    /// The digest of the part's batches before it.
    pub(crate) digest: Digest,
}

impl Segment {
    /// The batches from `from` on that fit `limits`, and the first of them. Fails with `damage` if
    /// `from` is not in an intact part.
    pub(crate) fn read_intact(
        self: &Arc<Self>,
        disk: &Arc<Disk>,
        from: Offset,
        limits: ReadLimits,
        damage: LogError,
    ) -> Result<Option<(FileSlice, Located, Verified)>, LogError> {
        let parts = self.state.lock().intact_parts.clone();
        let marks = parts.iter().find_map(|marks| {
            let after = marks.partition_point(|mark| mark.offset <= from);
            marks.get(after.checked_sub(1)?..).filter(|rest| rest.len() > 1)
        });
        let Some(marks) = marks else { return Err(damage) };
        let file = self.file(disk, Kind::Log)?;
        let mut scan =
            Scan::new(Arc::clone(&file), marks[0].position, marks[marks.len() - 1].position);
        let mut digest = marks[0].digest;
        let mut verified = Verified::default();
        let mut first: Option<Found> = None;
        let mut len_bytes = 0_u32;
        let mut is_full = false;
        // The digest is known only at marks, so the scan starts at one and continues to the next,
        // even beyond the batches that it returns.
        for mark in &marks[1..] {
            while scan.position() < mark.position {
                let found = scan.next_checked().map_err(|e| self.scan_failed(disk, e))?;
                let Some(found) = found else { break };
                digest += batch_hash(found.position, &found.header);
                let end = found.header.next_offset();
                if is_full || end <= from {
                    continue;
                }
                let total_bytes = len_bytes.saturating_add(found.header.size_bytes() as u32);
                let fits =
                    total_bytes <= limits.max_bytes || first.is_none() && limits.at_least_one;
                is_full = !fits || end > limits.upper_bound;
                if !is_full {
                    first = first.or(Some(found));
                    len_bytes = total_bytes;
                    verified.end = end;
                    verified.has_transactions |= found.header.is_transactional();
                }
            }
            if digest != mark.digest {
                return Err(damage);
            }
            if is_full || len_bytes >= limits.max_bytes {
                break;
            }
        }
        let Some(Found { position, header }) = first else { return Ok(None) };
        let slice = FileSlice {
            file,
            position,
            len_bytes,
            is_cut: verified.end < limits.upper_bound,
            disk: Arc::clone(disk),
            segment: Arc::clone(self),
        };
        let batch = BatchPosition::new(&header, position as u32);
        Ok(Some((slice, Located { batch, has_records: header.count > 0 }, verified)))
    }
}
