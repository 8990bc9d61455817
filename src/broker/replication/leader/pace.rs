//! Judges whether one replica keeps up with its peers.
//!
//! A *probe* is an end offset of the leader's log. The replica is *late* if it acknowledges a probe
//! long after a quorum did, both in absolute terms and compared with the time that the quorum took.
//! So a partition whose replicas are all slow has no late one. A replica is *slow* once it has been
//! late for [`SLOW_AFTER_MS`] without a timely probe in between.

use ottla_core::base::Offset;

/// A replica is late only if it trails the quorum by this many times the quorum's own latency.
const RATIO: u64 = 10;
const SLOW_AFTER_MS: u64 = 1_000;
/// The most that one acknowledged probe counts, so that a pause of the leader makes no replica slow.
const PROBE_MAX_MS: u64 = 400;
/// After such a pause, timers fire before the waiting acknowledgements are read. So an overdue probe
/// counts only if it is still open this much later.
const CONFIRM_MS: u64 = 100;
/// The longest round trip that is put down to distance.
const ROUND_TRIP_MAX_MS: u64 = 250;
/// A late replica waits this long before it joins the ISR. Each removal doubles that.
const BACKOFF_MS: u64 = 1_000;
const DOUBLINGS_MAX: u32 = 5;
/// A replica's removals are forgotten after this long in the ISR.
const STABLE_MS: u64 = 300_000;

#[derive(Debug, Clone, Copy)]
pub(super) struct Probe {
    end: Offset,
    appended_ms: u64,
    /// When a quorum had acknowledged it.
    quorum_ms: Option<u64>,
}

impl Probe {
    pub(super) const fn new(end: Offset, appended_ms: u64) -> Self {
        Self { end, appended_ms, quorum_ms: None }
    }

    /// A replica has subscribed. The time in which no quorum was connected is not a quorum's latency.
    pub(super) const fn restart_without_quorum(&mut self, now_ms: u64) {
        if self.quorum_ms.is_none() {
            self.appended_ms = now_ms;
        }
    }

    /// A quorum has acknowledged the records before `quorum_end`.
    pub(super) fn handle_quorum(&mut self, quorum_end: Option<Offset>, now_ms: u64) {
        if quorum_end >= Some(self.end) {
            self.quorum_ms.get_or_insert(now_ms);
        }
    }
}

/// What the leader knows about all replicas after an input.
#[derive(Debug, Clone, Copy)]
pub(super) struct Peers {
    pub(super) now_ms: u64,
    pub(super) threshold_ms: u64,
    pub(super) quorum_end: Option<Offset>,
    /// The probe of the log's end.
    pub(super) latest: Option<Probe>,
}

/// The record of one replica, which may be the leader.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The probe that it has yet to acknowledge.
    probe: Option<Probe>,
    /// The last time at which that is timely. Known once a quorum has acknowledged it.
    due_ms: Option<u64>,
    /// When the leader first saw that the probe had been open for too long.
    overdue_ms: Option<u64>,
    /// How long it has trailed the quorum since its last timely probe.
    debt_ms: u64,
    /// When it was last late.
    late_ms: Option<u64>,
    removals: u32,
    was_fenced: bool,
    joined_ms: u64,
    /// When it subscribed, until its first acknowledgement. That needs no disk, so it shows the
    /// replica's distance.
    subscribed_ms: Option<u64>,
    round_trip_ms: Option<u64>,
    is_unreachable: bool,
}

impl Pace {
    /// An active replica that is outside the ISR when the leader takes over. The previous leader
    /// may have removed it, or it has resigned.
    pub(super) fn removed_earlier() -> Self {
        Self { removals: 1, ..Self::default() }
    }

    pub(super) fn is_slow(&self, now_ms: u64) -> bool {
        let is_overdue = self.overdue_ms.is_some_and(|seen_ms| now_ms >= seen_ms + CONFIRM_MS);
        self.is_unreachable || self.debt_ms >= SLOW_AFTER_MS || is_overdue
    }

    /// Whether it is slow, and was so before, unlike a new replica that is still catching up.
    pub(super) fn stays_slow(&self, now_ms: u64) -> bool {
        self.is_unreachable || (self.removals > 0 && self.is_slow(now_ms))
    }

    /// Whether it is timely and its back-off is over.
    pub(super) fn keeps_up(&self, now_ms: u64) -> bool {
        self.due_ms.is_none_or(|due_ms| now_ms <= due_ms)
            && self.backoff_end_ms().is_none_or(|end_ms| now_ms >= end_ms)
    }

    /// When [`Self::is_slow`] may change without an input.
    pub(super) fn verdict_ms(&self) -> Option<u64> {
        self.overdue_ms.map(|seen_ms| seen_ms + CONFIRM_MS).or_else(|| self.slow_from_ms())
    }

    /// When [`Self::keeps_up`] may change without an input.
    pub(super) fn keeps_up_deadlines_ms(&self) -> impl Iterator<Item = u64> {
        self.due_ms.map(|due_ms| due_ms + 1).into_iter().chain(self.backoff_end_ms())
    }

    /// Call after each input, with the end that the replica has acknowledged.
    pub(super) fn update(&mut self, acknowledged: Option<Offset>, peers: Peers) {
        let Peers { now_ms, threshold_ms, quorum_end, latest } = peers;
        if let Some(probe) = self.probe.filter(|probe| acknowledged >= Some(probe.end)) {
            match probe.quorum_ms.zip(self.due_ms) {
                Some((quorum_ms, due_ms)) if now_ms > due_ms => {
                    self.debt_ms += (now_ms - quorum_ms).min(PROBE_MAX_MS);
                    self.late_ms = Some(now_ms);
                }
                // It was timely, or no quorum was ahead of it. One such probe clears the debt.
                _ => self.debt_ms = 0,
            }
            self.set_probe(None);
        }
        // A replica keeps its probe until it acknowledges it. If each append replaced the probe,
        // that of a hung replica would never become overdue.
        if self.probe.is_none() {
            self.probe = latest.filter(|probe| acknowledged < Some(probe.end));
        }
        let Some(probe) = &mut self.probe else { return };
        probe.handle_quorum(quorum_end, now_ms);
        let floor_ms = threshold_ms.saturating_add(2 * self.round_trip_ms.unwrap_or(0));
        self.due_ms = probe.quorum_ms.map(|quorum_ms| {
            let latency_ms = quorum_ms.saturating_sub(probe.appended_ms);
            quorum_ms.saturating_add(floor_ms.max(RATIO * latency_ms))
        });
        if self.slow_from_ms().is_some_and(|end_ms| now_ms >= end_ms) {
            self.overdue_ms.get_or_insert(now_ms);
        }
    }

    /// `restart` replaces the probe of a replica outside the ISR, whose absence says nothing about
    /// its pace. One that was removed keeps an overdue probe, because a hung disk resubscribes.
    pub(super) fn handle_subscribed(&mut self, restart: Option<Probe>, now_ms: u64) {
        self.is_unreachable = false;
        self.subscribed_ms = Some(now_ms);
        if restart.is_some() && (self.removals == 0 || self.overdue_ms.is_none()) {
            self.set_probe(restart);
        }
    }

    pub(super) const fn probe_mut(&mut self) -> Option<&mut Probe> {
        self.probe.as_mut()
    }

    pub(super) fn handle_acknowledged(&mut self, now_ms: u64) {
        if let Some(subscribed_ms) = self.subscribed_ms.take() {
            // The shortest sample, so that one delayed subscription does not pass for distance.
            let shortest_ms = self.round_trip_ms.unwrap_or(ROUND_TRIP_MAX_MS);
            self.round_trip_ms = Some(shortest_ms.min(now_ms.saturating_sub(subscribed_ms)));
        }
    }

    pub(super) const fn handle_unreachable(&mut self) {
        self.is_unreachable = true;
    }

    pub(super) const fn handle_joined(&mut self, now_ms: u64) {
        self.joined_ms = now_ms;
        self.debt_ms = 0;
    }

    /// The replica has left the ISR. Its repeated fencing counts too, because the controller cannot
    /// hold a broker back while any partition needs it.
    pub(super) fn handle_left(&mut self, is_active: bool, now_ms: u64) {
        if now_ms.saturating_sub(self.joined_ms) >= STABLE_MS {
            (self.removals, self.was_fenced) = (0, false);
        }
        // The first fencing does not count, because an ordinary restart causes one.
        let counts = if is_active {
            self.is_slow(now_ms)
        } else {
            std::mem::replace(&mut self.was_fenced, true)
        };
        if counts {
            self.removals = self.removals.saturating_add(1);
            self.late_ms = Some(now_ms);
        }
    }

    /// The back-off after repeated fencing starts now, or a slow broker would spend all of it fenced.
    pub(super) const fn handle_unfenced(&mut self, now_ms: u64) {
        if self.was_fenced && self.removals > 0 {
            self.late_ms = Some(now_ms);
        }
    }

    const fn set_probe(&mut self, probe: Option<Probe>) {
        (self.probe, self.due_ms, self.overdue_ms) = (probe, None, None);
    }

    fn slow_from_ms(&self) -> Option<u64> {
        let end_ms = self.probe?.quorum_ms? + SLOW_AFTER_MS.saturating_sub(self.debt_ms);
        Some(end_ms.max(self.due_ms?.saturating_add(1)))
    }

    /// Counts from the last late probe, so the replica must keep up throughout. For one that was
    /// never removed, one timely probe is enough.
    fn backoff_end_ms(&self) -> Option<u64> {
        let late_ms = self.late_ms.filter(|_| self.removals > 0 || self.debt_ms > 0)?;
        Some(late_ms + (BACKOFF_MS << self.removals.min(DOUBLINGS_MAX)))
    }
}
