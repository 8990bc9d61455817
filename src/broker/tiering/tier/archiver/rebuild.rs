//! Rebuilds a manifest that no leader has in memory from the chunks in its directory.
//!
//! Invariants:
//! - It is written only if it has every record that the log has evicted. Otherwise the bucket stays as
//!   it is, so that an operator can put objects back and a follower with the records can take over.
//! - As for a rewrite, the leadership is confirmed between the read that found the loss and the write.

use std::ops::Range;

use ottla_core::base::Offset;
use rand::RngExt;

use super::{Action, Archiver, InFlight, Inputs, Outcome, Step};
use crate::tier::{
    edit::NeedsPage,
    garbage::Collector,
    manifest::{Cut, Manifest},
    policy::Now,
    rebuild::{Listed, rebuild_for_log},
    status::Problem,
};

/// Fewer reads in a row may have been damaged in transit.
const DAMAGED_READS: u32 = 3;
/// The pause after a listing that did not suffice, for each request that it took.
const LISTING_PAUSE_MS: u64 = 30_000;
const CHUNKS_PER_REQUEST: u64 = 1_000;

#[derive(Debug)]
pub(super) struct Rebuild<V> {
    /// With the version that the manifest must have. `None` between attempts.
    attempt: Option<(Stage, Option<V>)>,
    pub(super) damaged_reads: u32,
    failure: Option<Failure>,
}

#[derive(Debug)]
enum Stage {
    List,
    Choose(Vec<Listed>),
    Confirm(Box<Manifest>),
    Write(Box<Manifest>),
}

/// What the last listing lacked. It is repeated later, or when the log start offset has risen.
#[derive(Debug)]
struct Failure {
    lost: Range<Offset>,
    log_start: Offset,
    until_ms: u64,
}

impl<V> Default for Rebuild<V> {
    fn default() -> Self {
        Self { attempt: None, damaged_reads: 0, failure: None }
    }
}

impl<V> Rebuild<V> {
    pub(super) const fn has_failed(&self) -> bool {
        self.failure.is_some()
    }
}

impl<V: Clone> Archiver<V> {
    /// The manifest ends at `from`, below the local log. It is read again until it is rebuilt, or an
    /// operator has restored it or deleted the records.
    pub(super) fn handle_missing(&mut self, from: Offset, Inputs { log, now, .. }: Inputs<'_>) {
        let failure = self.rebuild.failure.as_ref().filter(|it| it.log_start == log.start);
        let lost = failure.map_or(from..log.local_start, |it| it.lost.clone());
        self.problem = Some(Problem::Missing(lost));
        self.rebuild.attempt = Some((Stage::List, self.version.clone()));
        self.needs_load = true;
        self.retry.fail(&mut self.random, now);
    }

    /// For a manifest that this leader has not committed. Without a version, it is never replaced.
    pub(super) fn handle_damaged_manifest(&mut self, version: Option<V>, now: Now) {
        self.problem = Some(Problem::DamagedManifest);
        self.rebuild.damaged_reads = self.rebuild.damaged_reads.saturating_add(1);
        if version.is_some() && self.rebuild.damaged_reads >= DAMAGED_READS {
            self.rebuild.attempt = Some((Stage::List, version));
        }
        self.retry.fail(&mut self.random, now);
    }

    pub(super) fn continue_rebuild(&mut self, inputs: Inputs<'_>) -> Step<V> {
        let Inputs { log, policy, now } = inputs;
        let Some((stage, version)) = self.rebuild.attempt.take() else { return Ok(None) };
        let is_paused = |it: &Failure| it.log_start == log.start && now.monotonic_ms < it.until_ms;
        let listed = match stage {
            Stage::List if self.rebuild.failure.as_ref().is_some_and(is_paused) => return Ok(None),
            Stage::List if log.local_start > log.start => {
                self.rebuild.attempt = Some((stage, version));
                return Ok(Some(self.start(InFlight::Rebuild, Action::ListChunks)));
            }
            // An empty manifest would hide the loss until the log can be uploaded.
            Stage::List if !policy.uploads || log.is_damaged() => return Ok(None),
            Stage::List if self.problem == Some(Problem::DamagedManifest) => Vec::new(),
            Stage::Choose(listed) => listed,
            Stage::Write(found) => return self.commit_rebuilt(*found, version, inputs).map(Some),
            Stage::List | Stage::Confirm(_) => return Ok(None),
        };
        match rebuild_for_log(&listed, log, self.place, self.fence) {
            Ok(found) => {
                self.rebuild.attempt = Some((Stage::Confirm(Box::new(found)), version));
                Ok(Some(self.start(InFlight::Rebuild, Action::ConfirmLeadership)))
            }
            Err(lost) => {
                let requests = 1 + listed.len() as u64 / CHUNKS_PER_REQUEST;
                let until_ms = now.after(requests * LISTING_PAUSE_MS);
                self.rebuild.failure = Some(Failure { lost, log_start: log.start, until_ms });
                Ok(None)
            }
        }
    }

    /// The evicted offsets that keep a damaged manifest from being rebuilt.
    pub(super) fn rebuild_problem(&self) -> Option<Problem> {
        let is_damaged = self.problem == Some(Problem::DamagedManifest);
        let failure = self.rebuild.failure.as_ref().filter(|_| is_damaged)?;
        Some(Problem::Missing(failure.lost.clone()))
    }

    fn commit_rebuilt(
        &mut self,
        found: Manifest,
        version: Option<V>,
        inputs: Inputs<'_>,
    ) -> Result<Action<V>, NeedsPage> {
        let is_copy = inputs.policy.is_copy && found.is_empty();
        let next = found.rebuilt(self.fence, self.random.random(), inputs.now.wall_ms);
        self.adopt(Manifest::empty(self.place, self.fence, next.start_offset), version);
        // It may list chunks that this leader has given up.
        (self.collector, self.rebuild) = (Collector::default(), Rebuild::default());
        (self.needs_load, self.is_overdue) = (false, true);
        let mut next = Manifest { is_copy, ..next };
        // Only footers were read, so followers read the records back before they evict them.
        next.cuts.insert(0, Cut { revision: 0, offset: inputs.log.local_start, bytes: 0 });
        self.begin_commit(next, inputs)
    }

    pub(super) fn handle_rebuild_step(&mut self, outcome: Outcome<V>, now: Now) {
        self.rebuild.attempt = match (self.rebuild.attempt.take(), outcome) {
            (Some((Stage::List, version)), Outcome::Chunks(listed)) => {
                Some((Stage::Choose(listed), version))
            }
            (Some((Stage::Confirm(found), version)), Outcome::Done) => {
                Some((Stage::Write(found), version))
            }
            _ => {
                self.retry.fail(&mut self.random, now);
                None
            }
        };
    }
}
