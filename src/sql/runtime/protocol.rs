//! Decides when a group member restores, processes, commits and rejoins. It does no I/O.
//!
//! Invariants, which `simulation` checks:
//! - A task's state is restored only after its offsets are stable, and up to the changelog's high
//!   watermark. So it includes every transaction that the offsets include.
//! - State reaches the disk only after its transaction has committed.
//! - After any failure, the member discards its tasks, even if the commit may have succeeded.
//! - A member commits and closes its tasks before it rejoins, so a task lives in one generation.
//!
//! Reference: KIP-447.

use std::time::Duration;

use ottla_core::base::TopicId;
use tokio::time::Instant;

/// The changelogs' `delete.retention.ms`.
pub(super) const TOMBSTONE_RETENTION_MS: i64 = 24 * 60 * 60 * 1000;

/// The position of a local store in its changelog partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Checkpoint {
    pub(super) changelog: TopicId,
    /// The store includes every committed record before this offset.
    pub(super) offset: i64,
    /// A time at which the store had missed no tombstone.
    pub(super) complete_at_ms: i64,
}

/// A changelog partition as its leader reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Changelog {
    pub(super) id: TopicId,
    pub(super) start_offset: i64,
    pub(super) high_watermark: i64,
    pub(super) listed_at_ms: i64,
}

impl Checkpoint {
    /// The checkpoint of an empty store.
    pub(super) const fn empty(log: &Changelog) -> Self {
        Self { changelog: log.id, offset: log.start_offset, complete_at_ms: log.listed_at_ms }
    }

    /// Whether replaying from here gives the same state as replaying everything. That requires the
    /// tombstones since the checkpoint, which compaction eventually removes.
    pub(super) fn can_resume(&self, log: &Changelog) -> bool {
        let age_ms = log.listed_at_ms.abs_diff(self.complete_at_ms);
        self.changelog == log.id
            && log.id != TopicId::NONE
            && (log.start_offset..=log.high_watermark).contains(&self.offset)
            && age_ms < TOMBSTONE_RETENTION_MS.unsigned_abs() / 2
    }

    /// Records a time at which the task's owner had all its state, and the end of its last write.
    pub(super) fn advance(&mut self, end_offset: Option<i64>, complete_at_ms: i64) {
        self.offset = self.offset.max(end_offset.unwrap_or(0));
        self.complete_at_ms = self.complete_at_ms.max(complete_at_ms);
    }

    /// Records that the store was replayed up to `offset`. Returns whether that restores it.
    pub(super) fn replay_to(&mut self, offset: i64, log: &Changelog) -> bool {
        self.offset = offset;
        let is_restored = offset >= log.high_watermark;
        if is_restored {
            self.complete_at_ms = log.listed_at_ms;
        }
        is_restored
    }
}

/// What the member does next. It completes a step before it requests another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Join,
    /// Fetch the group's offsets with `require_stable`.
    FetchOffsets,
    /// List the changelogs' offsets with `read_uncommitted`.
    ListChangelogs,
    /// Replay the changelogs with `read_committed`, and then call [`Member::handle_restored`].
    Restore,
    /// Process some records, or wait for records or an event, at most until the given time.
    Process(Option<Instant>),
    /// Seal the tasks' writes, and start to commit them with their outputs and offsets.
    Commit,
    /// Write the sealed state to the disk.
    Apply,
    /// Drop the tasks, which have nothing uncommitted.
    Close,
    /// Wait for an event.
    Wait,
    /// Drop the tasks with their uncommitted state, and the producer. This member is finished.
    Discard,
    /// This member is finished, and has no tasks.
    Stop,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Unassigned,
    Assigned,
    HasOffsets,
    Restoring,
    Running,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Commit {
    None,
    InFlight,
    Succeeded,
}

/// What the group and the user want.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Wanted {
    pub(super) rejoin: bool,
    pub(super) pause: bool,
    pub(super) stop: bool,
}

impl Wanted {
    pub(super) const fn interrupts(self) -> bool {
        self.rejoin || self.pause || self.stop
    }
}

/// One member, from the initialization of its producer until it stops or fails. The `handle_*`
/// methods are its inputs, and [`next`](Self::next) is its output.
#[derive(Debug)]
pub(super) struct Member {
    commit_interval: Duration,
    uncommitted_limit: usize,
    phase: Phase,
    commit: Commit,
    commit_at: Instant,
    /// The size of the uncommitted state, if there is uncommitted work.
    uncommitted: Option<usize>,
    has_failed: bool,
}

impl Member {
    pub(super) const fn new(
        commit_interval: Duration,
        uncommitted_limit: usize,
        now: Instant,
    ) -> Self {
        Self {
            commit_interval,
            uncommitted_limit,
            phase: Phase::Unassigned,
            commit: Commit::None,
            commit_at: now,
            uncommitted: None,
            has_failed: false,
        }
    }

    pub(super) fn handle_restored(&mut self) {
        assert_eq!(self.phase, Phase::Restoring);
        self.phase = Phase::Running;
    }

    /// Tasks advanced. `state_bytes` is all state that they wrote since the last [`Step::Commit`].
    pub(super) fn handle_processed(&mut self, state_bytes: usize) {
        assert_eq!(self.phase, Phase::Running);
        self.uncommitted = Some(state_bytes);
    }

    pub(super) fn handle_committed(&mut self) {
        assert_eq!(self.commit, Commit::InFlight);
        self.commit = Commit::Succeeded;
    }

    /// A step or a commit failed, its outcome is unknown, or the group expelled the member.
    pub(super) const fn handle_failure(&mut self) {
        self.has_failed = true;
    }

    pub(super) fn next(&mut self, wanted: Wanted, now: Instant) -> Step {
        let (phase, step) = match self.phase {
            _ if self.has_failed => return Step::Discard,
            Phase::Unassigned | Phase::Assigned if wanted.stop => return Step::Stop,
            Phase::Unassigned => (Phase::Assigned, Step::Join),
            Phase::Assigned if wanted.rejoin => (Phase::Assigned, Step::Join),
            Phase::Assigned if wanted.pause => return Step::Wait,
            Phase::Assigned => (Phase::HasOffsets, Step::FetchOffsets),
            Phase::HasOffsets | Phase::Restoring if wanted.interrupts() => {
                (Phase::Assigned, Step::Close)
            }
            Phase::HasOffsets => (Phase::Restoring, Step::ListChangelogs),
            Phase::Restoring => return Step::Restore,
            Phase::Running => return self.run(wanted, now),
        };
        self.phase = phase;
        step
    }

    /// Processing continues while a commit is in flight, but only one commit is.
    fn run(&mut self, wanted: Wanted, now: Instant) -> Step {
        let is_full = self.uncommitted.is_some_and(|bytes| bytes >= self.uncommitted_limit);
        let must_commit = is_full || wanted.interrupts();
        match self.commit {
            Commit::Succeeded => {
                self.commit = Commit::None;
                Step::Apply
            }
            Commit::InFlight if must_commit => Step::Wait,
            Commit::InFlight => Step::Process(None),
            Commit::None
                if self.uncommitted.is_some() && (must_commit || now >= self.commit_at) =>
            {
                (self.commit, self.uncommitted) = (Commit::InFlight, None);
                self.commit_at = now + self.commit_interval;
                Step::Commit
            }
            Commit::None if wanted.interrupts() => {
                self.phase = Phase::Assigned;
                Step::Close
            }
            Commit::None => Step::Process(self.uncommitted.map(|_| self.commit_at)),
        }
    }
}
