//! Tells a corrupted batch from a torn write, beyond the offset that is known to be flushed.
//!
//! A crash leaves a file short, or leaves zeros in sectors that were not written. It cannot change
//! other bytes. A bad batch that a crash could explain counts as torn, and so do the zeros with which
//! release 0.4.0 pads a follower's active segment. With `data=writeback`, a crash can also expose old
//! data (ext4(5)), which then counts as corruption.

use ottla_core::{base::Offset, protocol::batch::HEADER_BYTES};

use crate::{error::Damage, fs::dir::BLOCK_BYTES, integrity::suspect::SuspectFile};

const SECTOR_BYTES: u64 = 512;
/// A batch's CRC ends here, and covers everything that follows.
const CRC_END: u64 = 21;

/// The end of the bad batch at `position`, if no crash explains it. `expected` is the end offset of the
/// previous batch. `resumes` is the position of the next intact batch, or the end of the file.
pub(super) fn corrupted_until(
    file: &SuspectFile,
    (position, expected): (u64, Offset),
    damage: Damage,
    resumes: u64,
) -> Option<u64> {
    let fixed = file.read(position..position + CRC_END);
    if resumes < position + HEADER_BYTES as u64 {
        return None;
    }
    // The first bytes of a base offset are zeros anyway.
    let may_start_with_zeros = fixed.starts_with(&expected.0.to_be_bytes())
        && SECTOR_BYTES - position % SECTOR_BYTES <= size_of::<Offset>() as u64;
    let stated = file.stated_end(position);
    let padding = padding_start(file);
    // An intact batch is blamed if the next one has lost its base offset.
    let next = stated.filter(|end| *end < padding && matches!(damage, Damage::Offset { .. }));
    if (is_unwritten(file, position) && !may_start_with_zeros)
        || next.is_some_and(|next| is_unwritten(file, next))
    {
        return None;
    }
    // The last batch may itself end with zeros, so it can end anywhere in the padding.
    let earliest = padding.clamp(position + HEADER_BYTES as u64, resumes);
    let chunks = file.chunks(position + CRC_END..earliest);
    let mut crc = chunks.fold(0, |crc, (_, chunk)| crc32c::crc32c_append(crc, &chunk));
    // If the CRC matches at some end, the batch was written completely. The damage is then in a
    // field that the CRC does not cover, such as the length.
    for end in earliest..=resumes {
        if fixed.ends_with(&crc.to_be_bytes()) {
            return Some(end);
        }
        crc = crc32c::crc32c_append(crc, &[0]);
    }
    // Otherwise it is corrupt only if the file has all of it, and none of its sectors is unwritten.
    let sectors = (position + 1).next_multiple_of(SECTOR_BYTES)..stated?;
    stated.filter(|_| !sectors.step_by(SECTOR_BYTES as usize).any(|at| is_unwritten(file, at)))
}

/// The position of the zeros that may be padding, or the file's length.
pub(super) fn padding_start(file: &SuspectFile) -> u64 {
    if !file.len.is_multiple_of(BLOCK_BYTES as u64) {
        return file.len;
    }
    let last = file.read(file.len.saturating_sub(BLOCK_BYTES as u64 - 1)..file.len);
    file.len - last.iter().rev().take_while(|byte| **byte == 0).count() as u64
}

/// Whether the sector has only zeros from `position` on.
fn is_unwritten(file: &SuspectFile, position: u64) -> bool {
    file.read(position..(position + 1).next_multiple_of(SECTOR_BYTES)).iter().all(|byte| *byte == 0)
}
