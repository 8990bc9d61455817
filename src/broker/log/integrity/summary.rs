//! What a segment must contain, in a form that is small enough for the log's manifest.
//!
//! A digest is the sum of one hash per batch or entry. An append adds to it and a truncation
//! subtracts from it, so neither reads the rest of the file. The hashes are part of the manifest's
//! format and must not change.

use bytes::{Buf, BufMut};
use ottla_core::{base::Offset, protocol::batch::Header};

use crate::segment::{
    AbortedTxn, Kind, Segment,
    txn_index::{Trust, TxnIndex},
};

/// A checksum of batch headers or of transaction index entries.
pub(crate) type Digest = std::num::Wrapping<u64>;

const HAS_GAPS: u8 = 1;
const HAS_KNOWN_ABORTS: u8 = 2;
const HAS_MAX_TIMESTAMP: u8 = 4;

/// See the module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentSummary {
    pub(crate) size_bytes: u32,
    /// The end offset of the last batch, or the base offset of an empty segment.
    pub(crate) end: Offset,
    pub(crate) digest: Digest,
    /// Whether a batch may start after the end of the previous one.
    pub(crate) has_gaps: bool,
    pub(crate) max_timestamp: Option<(i64, Offset)>,
    pub(crate) offset_entries: u32,
    pub(crate) time_entries: u32,
    /// The number and the digest of the transaction index's entries, if they are verified.
    pub(crate) aborts: Option<(u32, Digest)>,
}

impl SegmentSummary {
    pub(crate) const BYTES: usize = 57;

    pub(crate) fn encode(&self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        let mut out = &mut bytes[..];
        let (max_ms, max_offset) = self.max_timestamp.unwrap_or_default();
        let (aborts, aborts_digest) = self.aborts.unwrap_or_default();
        out.put_u8(
            u8::from(self.has_gaps) * HAS_GAPS
                + u8::from(self.aborts.is_some()) * HAS_KNOWN_ABORTS
                + u8::from(self.max_timestamp.is_some()) * HAS_MAX_TIMESTAMP,
        );
        out.put_u32(self.size_bytes);
        out.put_i64(self.end.0);
        out.put_u64(self.digest.0);
        out.put_i64(max_ms);
        out.put_i64(max_offset.0);
        out.put_u32(self.offset_entries);
        out.put_u32(self.time_entries);
        out.put_u32(aborts);
        out.put_u64(aborts_digest.0);
        bytes
    }

    pub(crate) fn decode(bytes: &[u8; Self::BYTES]) -> Self {
        let mut rest = &bytes[..];
        let flags = rest.get_u8();
        let has = |flag: u8| flags & flag != 0;
        Self {
            size_bytes: rest.get_u32(),
            end: Offset(rest.get_i64()),
            digest: std::num::Wrapping(rest.get_u64()),
            has_gaps: has(HAS_GAPS),
            // `then_some` is eager on purpose: an absent field still occupies its bytes.
            max_timestamp: has(HAS_MAX_TIMESTAMP)
                .then_some((rest.get_i64(), Offset(rest.get_i64()))),
            offset_entries: rest.get_u32(),
            time_entries: rest.get_u32(),
            aborts: has(HAS_KNOWN_ABORTS)
                .then_some((rest.get_u32(), std::num::Wrapping(rest.get_u64()))),
        }
    }

    /// Whether both describe the same `.log` file. Their derived files may differ.
    pub(crate) fn has_same_batches(&self, other: &Self) -> bool {
        (self.size_bytes, self.end, self.digest) == (other.size_bytes, other.end, other.digest)
    }
}

impl Segment {
    /// `None` for a segment that was opened without a summary and has not been scrubbed since, and
    /// during a truncation.
    pub(crate) fn summary(&self) -> Option<SegmentSummary> {
        let state = self.state.lock();
        state.has_digest().then(|| SegmentSummary {
            size_bytes: state.size_bytes,
            end: state.end.unwrap_or(self.base),
            digest: state.digest,
            has_gaps: state.has_gaps,
            max_timestamp: state.max_timestamp,
            offset_entries: state.offsets.len(),
            time_entries: state.times.len(),
            aborts: (state.txns.trust == Trust::Verified)
                .then_some((state.txns.count, state.txns.digest)),
        })
    }

    /// Sets what the files of a segment that was just opened must contain. Does no I/O. Derived
    /// files that contradict the summary are rebuilt before their next use.
    pub(crate) fn expect(&self, summary: SegmentSummary) {
        let mut state = self.state.lock();
        // A short index is detected here. Lookups check each entry that they use.
        if state.offsets.len() < summary.offset_entries {
            state.bad_index = Some(Kind::Index);
        } else if state.times.len() < summary.time_entries {
            state.bad_index = Some(Kind::TimeIndex);
        }
        state.size_bytes = summary.size_bytes;
        state.end = Some(summary.end);
        state.digest = summary.digest;
        state.has_gaps = summary.has_gaps;
        state.lacks_digest = false;
        state.is_max_unconfirmed = false;
        state.max_timestamp = summary.max_timestamp;
        state.txns = match summary.aborts {
            Some((count, digest)) => TxnIndex::expected(count, digest),
            None => TxnIndex::unchecked(state.txns.count),
        };
        state.txns.end = state.end;
    }
}

/// The hash of the batch at `position`. Its CRC stands for the fields that are not listed.
pub(crate) fn batch_hash(position: u64, header: &Header) -> Digest {
    hash([
        position.cast_signed(),
        header.base_offset.0,
        header.leader_epoch.0.into(),
        header.crc.into(),
    ])
}

/// The hash of entry `number` of a transaction index.
pub(crate) fn abort_hash(number: usize, txn: &AbortedTxn) -> Digest {
    let AbortedTxn { producer_id, first_offset, last_offset, last_stable_offset } = txn;
    hash([number as i64, producer_id.0, first_offset.0, last_offset.0, last_stable_offset.0])
}

/// Each round is a bijection, so a change of one field always changes the result.
fn hash<const N: usize>(fields: [i64; N]) -> Digest {
    const ODD: u64 = 0x9E37_79B9_7F4A_7C15;
    std::num::Wrapping(fields.into_iter().fold(ODD, |hash, field| {
        let mixed = (hash ^ field.cast_unsigned()).wrapping_mul(ODD);
        mixed ^ (mixed >> 32)
    }))
}
