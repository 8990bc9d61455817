//! Decides which appends a volume can still take. No I/O.
//!
//! The *reserve* is the free space that producers cannot use. Other writers get parts of it, so each
//! stops before the more important ones do, and the metadata always has space left.
//!
//! Invariant: admitted bytes count as used until a measurement that started after their admission.

use std::time::Duration;

use crate::fs::dir::Capacity;

const MIB: u64 = 1 << 20;
/// The estimate is replaced by a measurement after at most this many admitted bytes.
const UNMEASURED_MAX_BYTES: u64 = 64 * MIB;
const BALLAST_MAX_BYTES: u64 = 64 * MIB;
/// Only whole segments can be deleted, so none may take more than this fraction of its volume.
const SEGMENT_DIVISOR: u64 = 32;
/// Offset commits may use this fraction of the space above the reserve per second.
const COMMIT_HEADROOM_DIVISOR: u64 = 10;
/// They may always use this fraction of the default reserve per second.
const COMMIT_RESERVE_DIVISOR: u64 = 256;
const COMMIT_RATE_MIN: u64 = 16 << 10;

/// The source of an append, in the order in which they are stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Writer {
    /// A client or a cluster link.
    Producer,
    /// A replica outside the ISR, or a move between log directories.
    CatchUp,
    /// A follower in the ISR, a new partition, compaction, repair or the audit log.
    Replica,
    /// A coordinator or a transaction marker, also on a follower.
    Internal,
    /// Compaction while producers are stopped. Nothing else frees what coordinators have written.
    Reclaim,
}

impl Writer {
    /// The part of `reserve` that this writer leaves free.
    const fn floor(self, reserve: u64) -> u64 {
        match self {
            Self::Producer => reserve,
            Self::CatchUp => reserve / 4 * 3,
            Self::Replica => reserve / 2,
            Self::Internal => reserve / 4,
            Self::Reclaim => reserve / 64,
        }
    }
}

/// Why a write is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Shortage {
    #[error("{free} bytes are free, and {needed} are needed (ottla.log.reserve.bytes)")]
    Bytes { free: u64, needed: u64 },
    #[error("{free} inodes are free, and {needed} are needed")]
    Inodes { free: u64, needed: u64 },
    #[error("the volume has run out of space, inodes or disk quota")]
    Exhausted,
    #[error("ottla.log.reserve.bytes is {reserve}, but the whole volume has only {total} bytes")]
    Oversized { reserve: u64, total: u64 },
}

impl Shortage {
    /// What ends it.
    pub(crate) const fn remedy(self) -> &'static str {
        match self {
            Self::Oversized { .. } => "an operator lowers that setting, or sets it to -1",
            _ => "an operator deletes topics or records, lowers retention, or enlarges the volume",
        }
    }
}

/// The space accounting of one log directory.
#[derive(Debug, Default)]
pub(crate) struct Reserve {
    /// `None` derives it from the volume's size.
    configured_bytes: Option<u64>,
    /// Without a measurement, only a failed write stops producers.
    capacity: Option<Capacity>,
    admitted_bytes: u64,
    /// `admitted_bytes` when the measurement started.
    measured_at: u64,
    /// What internal writers have appended below their limit since producers were stopped.
    overdraft_bytes: u64,
    /// A write has failed. With a disk quota, measurements do not show the cause.
    is_exhausted: bool,
    /// Why producers are stopped.
    shortage: Option<Shortage>,
    /// The bytes per second by which its tiered logs grow, if it has any.
    pub(crate) tiered_rate: Option<u64>,
}

/// 1% of the volume, but at least an eighth of a small one.
fn scaled(total: u64, small: u64, max: u64) -> u64 {
    (total / 100).max(small.min(total / 8)).min(max)
}

pub(crate) fn default_bytes(total_bytes: u64) -> u64 {
    scaled(total_bytes, 256 * MIB, 10 << 30)
}

/// The size of the [ballast](super::ballast) on a volume.
pub(crate) fn ballast_bytes(total_bytes: u64) -> u64 {
    (default_bytes(total_bytes) / 2).min(BALLAST_MAX_BYTES)
}

impl Reserve {
    pub(crate) fn bytes(&self) -> u64 {
        self.configured_bytes.unwrap_or_else(|| default_bytes(self.total_bytes()))
    }

    pub(crate) const fn shortage(&self) -> Option<Shortage> {
        self.shortage
    }

    pub(crate) const fn is_exhausted(&self) -> bool {
        self.is_exhausted
    }

    /// The value for [`Self::handle_measured`] of a measurement that starts now.
    pub(crate) const fn admitted_bytes(&self) -> u64 {
        self.admitted_bytes
    }

    /// Indexes, the journal and other programs use space too, so the estimate drifts.
    pub(crate) fn needs_measurement(&self) -> bool {
        let step = (default_bytes(self.total_bytes()) / 16).min(UNMEASURED_MAX_BYTES);
        self.capacity.is_some() && self.admitted_bytes - self.measured_at > step
    }

    /// `segment_bytes`, lowered to suit the volume.
    pub(crate) fn limit_segment(&self, segment_bytes: u32) -> u32 {
        let max = self.capacity.map_or(u64::MAX, |it| (it.total_bytes / SEGMENT_DIVISOR).max(MIB));
        segment_bytes.min(u32::try_from(max).unwrap_or(u32::MAX))
    }

    /// The free space that `writer` must leave. A raised reserve all goes to the other writers.
    pub(crate) fn floor_bytes(&self, writer: Writer) -> u64 {
        match writer {
            Writer::Producer => self.bytes(),
            _ => writer.floor(self.bytes().min(default_bytes(self.total_bytes()))),
        }
    }

    /// Whether less than one default reserve is left for producers.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.headroom_bytes() < default_bytes(self.total_bytes())
    }

    /// The time until producers are stopped if nothing is evicted. `None` if they never are.
    pub(crate) fn outage_margin(&self) -> Option<Duration> {
        let rate = self.tiered_rate.filter(|_| self.total_bytes() > 0)?;
        match self.headroom_bytes() {
            0 => Some(Duration::ZERO),
            bytes => bytes.checked_div(rate).map(Duration::from_secs),
        }
    }

    /// The bytes per second that offset commits may use. The rate falls with the free space, so
    /// compaction catches up before they reach the reserve.
    pub(crate) fn commit_rate(&self) -> u64 {
        let min = (default_bytes(self.total_bytes()) / COMMIT_RESERVE_DIVISOR).max(COMMIT_RATE_MIN);
        (self.headroom_bytes() / COMMIT_HEADROOM_DIVISOR).max(min)
    }

    pub(crate) const fn configure(&mut self, bytes: Option<u64>) {
        self.configured_bytes = bytes;
    }

    pub(crate) fn handle_measured(&mut self, capacity: Capacity, started_at: u64) {
        // Measurements run without the lock, so an older one can finish after a newer one.
        if started_at < self.measured_at {
            return;
        }
        self.capacity = Some(capacity);
        self.measured_at = started_at;
        // Keeps producers from starting and stopping with every measurement.
        let margin = self.shortage.map_or(0, |_| self.floor_bytes(Writer::Replica) / 4);
        self.shortage = self.check(Writer::Producer, margin).err();
        if self.shortage.is_none() {
            self.overdraft_bytes = 0;
        }
    }

    /// The file system has rejected a write.
    pub(crate) const fn handle_exhausted(&mut self) {
        self.is_exhausted = true;
        self.shortage = Some(Shortage::Exhausted);
    }

    /// The file system takes writes again. Producers resume with the next measurement, or
    /// immediately if the volume reports no size.
    pub(crate) const fn handle_recovered(&mut self) {
        self.is_exhausted = false;
        if self.capacity.is_none() {
            self.shortage = None;
        }
    }

    /// Counts `bytes` as used, unless `writer` may not write them.
    pub(crate) fn admit(&mut self, writer: Writer, bytes: u64) -> Result<(), Shortage> {
        if self.capacity.is_none() {
            return self.shortage.filter(|_| writer == Writer::Producer).map_or(Ok(()), Err);
        }
        if writer == Writer::Producer {
            // One large batch must not stop all producers, nor take the followers' part.
            self.shortage = self.shortage.or_else(|| self.check(writer, 0).err());
            self.shortage.map_or_else(|| self.check(Writer::Replica, bytes), Err)?;
        } else if let Err(shortage) = self.check(writer, bytes) {
            // So that consumer groups work for a while after another program has filled the disk.
            let overdraft = self.overdraft_bytes + bytes;
            if writer != Writer::Internal || overdraft > ballast_bytes(self.total_bytes()) / 4 {
                return Err(shortage);
            }
            self.overdraft_bytes = overdraft;
        }
        self.admitted_bytes += bytes;
        Ok(())
    }

    pub(super) fn total_bytes(&self) -> u64 {
        self.capacity.map_or(0, |capacity| capacity.total_bytes)
    }

    pub(super) fn free_bytes(&self) -> u64 {
        let unmeasured = self.admitted_bytes - self.measured_at;
        self.capacity.map_or(u64::MAX, |capacity| capacity.free_bytes.saturating_sub(unmeasured))
    }

    /// What producers can still use.
    fn headroom_bytes(&self) -> u64 {
        self.shortage.map_or_else(|| self.free_bytes().saturating_sub(self.bytes()), |_| 0)
    }

    fn check(&self, writer: Writer, bytes: u64) -> Result<(), Shortage> {
        let Some(capacity) = self.capacity else { return Ok(()) };
        let reserve = self.floor_bytes(writer);
        let total = capacity.total_bytes;
        if (1..=reserve).contains(&total) {
            return Err(Shortage::Oversized { reserve, total });
        }
        let free = self.free_bytes();
        let needed = reserve.saturating_add(bytes).max(1);
        if free < needed {
            return Err(Shortage::Bytes { free, needed });
        }
        if let Some((total, free)) = capacity.inodes {
            let reserved = if self.bytes() == 0 { 0 } else { scaled(total, 1_024, 100_000) };
            let needed = writer.floor(reserved).max(1);
            if free < needed {
                return Err(Shortage::Inodes { free, needed });
            }
        }
        // Exhaustion ends only when the ballast fits again, which may need a compaction.
        if self.is_exhausted && writer != Writer::Reclaim {
            return Err(Shortage::Exhausted);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(free_bytes: u64) -> Capacity {
        Capacity { total_bytes: 128 * MIB, free_bytes, inodes: None }
    }

    fn measured(capacity: Capacity) -> Reserve {
        let mut reserve = Reserve::default();
        reserve.handle_measured(capacity, 0);
        reserve
    }

    /// The MiB that `writer` gets without another measurement.
    fn fill(reserve: &mut Reserve, writer: Writer) -> usize {
        (0..1_000).take_while(|_| reserve.admit(writer, MIB).is_ok()).count()
    }

    #[test]
    fn the_default_scales_from_small_to_large_volumes() {
        let totals = [128 * MIB, 2 << 30, 100 << 30, 64 << 40];
        assert_eq!(totals.map(default_bytes), [16 * MIB, 256 * MIB, 1 << 30, 10 << 30]);
        assert_eq!(totals.map(ballast_bytes), [8 * MIB, 64 * MIB, 64 * MIB, 64 * MIB]);
        assert_eq!(measured(volume(0)).limit_segment(1 << 30), 4 << 20);
    }

    #[test]
    fn writers_stop_in_turn_without_a_measurement_and_leave_space() {
        let mut reserve = measured(volume(100 * MIB));
        let writers = [Writer::Producer, Writer::CatchUp, Writer::Replica, Writer::Internal];
        assert_eq!(writers.map(|writer| fill(&mut reserve, writer)), [85, 3, 4, 6]);
        assert_eq!(reserve.admitted_bytes(), 98 * MIB);
        reserve.handle_exhausted();
        assert_eq!(fill(&mut reserve, Writer::Reclaim), 1);
    }

    #[test]
    fn a_volume_without_a_size_stops_producers_after_a_failed_write() {
        let mut reserve = Reserve::default();
        reserve.handle_exhausted();
        assert_eq!(reserve.admit(Writer::Producer, 1), Err(Shortage::Exhausted));
        assert_eq!(reserve.admit(Writer::Internal, 1), Ok(()));
        reserve.handle_recovered();
        assert_eq!(reserve.admit(Writer::Producer, 1), Ok(()));
    }

    #[test]
    fn a_slow_measurement_forgets_no_admitted_bytes() {
        let mut reserve = measured(volume(20 * MIB));
        let started_at = reserve.admitted_bytes();
        assert_eq!(fill(&mut reserve, Writer::Producer), 5);
        reserve.handle_measured(volume(20 * MIB), started_at);
        assert_eq!(fill(&mut reserve, Writer::Producer), 0);
    }

    #[test]
    fn producers_resume_a_little_above_the_reserve() {
        let mut reserve = measured(volume(15 * MIB));
        for (free, is_stopped) in [(17, true), (18, false), (17, false)] {
            reserve.handle_measured(volume(free * MIB), 0);
            assert_eq!(reserve.shortage().is_some(), is_stopped, "{free}");
        }
        assert!(reserve.admit(Writer::Producer, 10 * MIB).is_err());
        assert_eq!(reserve.admit(Writer::Producer, MIB), Ok(()));
    }

    #[test]
    fn commits_slow_down_towards_the_reserve_but_never_stop() {
        let at = |free: u64| {
            let reserve = measured(volume(free * MIB));
            (reserve.commit_rate(), reserve.is_nearly_full())
        };
        let expected = [(10 * MIB, false), (MIB, true), (64 << 10, true), (64 << 10, true)];
        assert_eq!([116, 26, 16, 0].map(at), expected);
    }

    #[test]
    fn the_outage_margin_is_the_space_above_the_reserve_at_the_tiered_rate() {
        let margin = |free: u64, tiered_rate| {
            let reserve = Reserve { tiered_rate, ..measured(volume(free * MIB)) };
            reserve.outage_margin().map(|it| it.as_secs())
        };
        assert_eq!(
            [Some(2 * MIB), Some(0), None].map(|it| margin(116, it)),
            [Some(50), None, None]
        );
        assert_eq!([Some(MIB), Some(0), None].map(|it| margin(15, it)), [Some(0), Some(0), None]);
        let unmeasured = Reserve { tiered_rate: Some(1), ..Reserve::default() };
        assert_eq!(unmeasured.outage_margin(), None);
    }

    #[test]
    fn a_lack_of_inodes_or_quota_stops_producers_but_not_commits() {
        let few_inodes = measured(Capacity { inodes: Some((800, 99)), ..volume(100 * MIB) });
        let mut over_quota = measured(volume(100 * MIB));
        over_quota.handle_exhausted();
        over_quota.handle_measured(volume(100 * MIB), 0);
        for mut reserve in [few_inodes, over_quota] {
            assert!(reserve.admit(Writer::Producer, 1).is_err());
            assert_eq!(reserve.admit(Writer::Internal, 1), Ok(()));
        }
    }
}
