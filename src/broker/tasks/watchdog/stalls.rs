//! Decides from periodic samples which components are stuck. No I/O.
//!
//! A component is stuck if it has work and its progress marker stays the same for its limit. A slow
//! component still changes its marker, so overload is not a stall. Time is counted in samples, not
//! read from a clock, so a pause of the whole process counts as one interval.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ottla_replication::HANG_TIMEOUT;

/// A single thread or job can be slow for good reasons, so it gets this many times the timeout.
const PARTIAL_FACTOR: u32 = 3;

/// A part of the data plane.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Component {
    /// The data runtime runs no tasks or timers.
    DataRuntime,
    /// One of its workers does not return from a task.
    DataWorker,
    /// The oldest append or flush of a log directory does not complete.
    DiskWrite,
    /// No read thread of a log directory takes a waiting job.
    DiskRead,
}

impl Component {
    pub(super) const ALL: [Self; 4] =
        [Self::DataRuntime, Self::DataWorker, Self::DiskWrite, Self::DiskRead];

    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::DataRuntime => "data_runtime",
            Self::DataWorker => "data_worker",
            Self::DiskWrite => "disk_write",
            Self::DiskRead => "disk_read",
        }
    }

    /// Whether the node still serves most requests while this is stuck.
    const fn is_partial(self) -> bool {
        matches!(self, Self::DataWorker | Self::DiskRead)
    }

    fn limit(self, timeout: Duration) -> Duration {
        match self {
            Self::DataRuntime => timeout,
            Self::DiskWrite => HANG_TIMEOUT,
            Self::DataWorker | Self::DiskRead => timeout * PARTIAL_FACTOR,
        }
    }
}

/// The components that are stuck.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stuck(pub(super) BTreeSet<Component>);

impl Stuck {
    /// Whether the broker should request fencing, given how many other brokers are active and not.
    ///
    /// One request can block a thread on every node. A partial stall therefore fences a broker only
    /// while all others are active, so that it cannot take the cluster below `min.insync.replicas`.
    pub(crate) fn wants_fence(&self, active: usize, inactive: usize) -> bool {
        active > 0 && self.0.iter().any(|component| !component.is_partial() || inactive == 0)
    }
}

/// A component, the index of its worker or directory, and its progress marker if it has work.
pub(super) type Sample = (Component, usize, Option<u64>);

#[derive(Debug)]
pub(super) struct Stalls {
    /// `ottla.broker.stall.timeout.ms`
    timeout: Duration,
    /// The marker of each instance that has work, and for how long it has been the same.
    unchanged: BTreeMap<(Component, usize), (u64, Duration)>,
}

impl Stalls {
    pub(super) const fn new(timeout: Duration) -> Self {
        Self { timeout, unchanged: BTreeMap::new() }
    }

    /// Takes the samples of one round. `interval` is the planned time since the previous round.
    pub(super) fn observe(&mut self, interval: Duration, samples: &[Sample]) -> Stuck {
        let before = std::mem::take(&mut self.unchanged);
        let mut stuck = Stuck::default();
        for &(component, index, marker) in samples {
            let Some(marker) = marker else { continue };
            let same = before.get(&(component, index)).filter(|(former, _)| *former == marker);
            let duration = same.map_or(Duration::ZERO, |(_, duration)| *duration + interval);
            self.unchanged.insert((component, index), (marker, duration));
            if duration >= component.limit(self.timeout) {
                stuck.0.insert(component);
            }
        }
        stuck
    }
}

#[cfg(test)]
mod tests {
    use super::{Component::*, *};

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_component_is_stuck_after_its_limit_until_it_progresses_or_is_idle() {
        for (component, limit) in
            [(DataRuntime, 4), (DataWorker, 12), (DiskWrite, 10), (DiskRead, 12)]
        {
            let mut stalls = Stalls::new(4 * SECOND);
            for recovered in [Some(8), None] {
                for round in 0..=limit {
                    let samples = [(component, 0, Some(100 + round)), (component, 1, Some(7))];
                    let stuck = stalls.observe(SECOND, &samples);
                    assert_eq!(stuck.0.contains(&component), round == limit, "{component:?}");
                }
                assert_eq!(stalls.observe(SECOND, &[(component, 1, recovered)]), Stuck::default());
            }
        }
    }

    #[test]
    fn slow_progress_and_idleness_are_no_stall() {
        let mut stalls = Stalls::new(4 * SECOND);
        for round in 0..100 {
            let samples = [(DataRuntime, 0, Some(round / 4)), (DiskWrite, 0, None)];
            assert_eq!(stalls.observe(SECOND, &samples), Stuck::default());
        }
    }

    #[test]
    fn the_last_active_broker_stays_and_a_partial_stall_fences_only_one() {
        let stuck = |component| Stuck(BTreeSet::from([component]));
        let decisions =
            |stuck: Stuck| [(2, 0), (1, 1), (0, 2)].map(|(a, b)| stuck.wants_fence(a, b));
        assert_eq!(decisions(Stuck::default()), [false; 3]);
        assert_eq!(decisions(stuck(DataRuntime)), [true, true, false]);
        assert_eq!(decisions(stuck(DiskWrite)), [true, true, false]);
        assert_eq!(decisions(stuck(DataWorker)), [true, false, false]);
        assert_eq!(decisions(stuck(DiskRead)), [true, false, false]);
    }
}
