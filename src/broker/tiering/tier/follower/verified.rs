//! Which records a follower need not download before it evicts them, because its leader just has.

use std::{collections::VecDeque, ops::Range};

use ottla_core::base::Offset;

use crate::tier::{action::Depth, keys::Fence, manifest::Manifest, policy::Now, replica::Replica};

/// How long a follower relies on the leader's verification.
const TRUST_MS: u64 = 3_600_000;
const SAMPLES_MAX: usize = 32;

/// The values of [`Manifest::verified_offset`] that a follower has seen under one leader, each with the
/// time until which it counts. That leader verified the offsets from a value on after it wrote the value.
#[derive(Debug, Default)]
pub(super) struct Verified {
    writer: Option<Fence>,
    samples: VecDeque<(Offset, u64)>,
}

/// What a follower does with one manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Clearance {
    /// It evicts at most the records below this offset.
    pub(super) end: Offset,
    trusted: Range<Offset>,
}

impl Verified {
    /// `covered` is the offset below which `manifest` has the records of `log`. A follower that
    /// `waits` leaves the records to the leader that it has not verified yet.
    pub(super) fn clear(
        &mut self,
        manifest: &Manifest,
        log: &Replica,
        covered: Offset,
        waits: bool,
        now: Now,
    ) -> Clearance {
        let (samples, verified) = (&mut self.samples, manifest.verified_offset);
        if self.writer.replace(manifest.writer) != Some(manifest.writer) {
            samples.clear();
        }
        samples.retain(|(offset, until_ms)| *offset < verified && now.monotonic_ms < *until_ms);
        // The time of this read proves nothing, because the manifest may have been rolled back.
        let age_ms = now.wall_ms.abs_diff(manifest.written_ms);
        samples.push_back((verified, now.after(TRUST_MS.saturating_sub(age_ms))));
        samples.drain(..samples.len().saturating_sub(SAMPLES_MAX));
        // The rest of a damaged segment may be what another replica needs for its repair.
        let from = if log.is_damaged() { verified } else { samples[0].0 };
        // The leader has passed these offsets without a local copy. This follower may have the last.
        let shortened = manifest.cuts.iter().filter(|cut| cut.is_replacement()).map(|it| it.offset);
        let from = shortened.fold(from.max(manifest.gap_end()), Offset::max).min(verified);
        Clearance {
            end: if waits { covered.min(verified) } else { covered },
            trusted: from..verified,
        }
    }
}

impl Clearance {
    /// The check that the records from `from` on need, and the offset up to which that holds.
    pub(super) fn check(&self, from: Offset) -> (Depth, Offset) {
        match from {
            _ if self.trusted.contains(&from) => (Depth::Footer, self.trusted.end),
            _ if from < self.trusted.start => (Depth::Records, self.trusted.start),
            _ => (Depth::Records, self.end),
        }
    }
}
