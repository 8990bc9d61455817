//! Reads chunks back before their records are evicted, and replaces those that are damaged.
//!
//! Invariants:
//! - A leader evicts only records that it has read back itself, and only after a commit has
//!   recorded that for its followers.
//! - A replacement is read back before its commit, because a follower may be evicting its records on
//!   the strength of the old chunk. Afterwards it is read back like any other.

use std::ops::Range;

use super::{Action, Archiver, Backoff, InFlight, Inputs, Outcome, Step, Upload};
use crate::{
    base::Offset,
    tier::{bug::Bug, chunk::Chunk, keys::ObjectId, manifest::Part, policy::Now, status::Problem},
};

#[derive(Debug, Default)]
pub(super) struct Verification {
    /// The local records below this offset were intact in the bucket.
    pub(super) end: Offset,
    /// The offsets that are being uploaded again.
    damaged: Option<Range<Offset>>,
    /// Their new chunks so far, and the log offset below which those are decided.
    fresh: Vec<Chunk>,
    decided: Offset,
    /// The new chunk that is not read back yet.
    unread: Option<Chunk>,
    /// The damage that was found last, until its offsets are verified or deleted.
    unresolved: Option<Range<Offset>>,
    /// Separate, so that uploads continue.
    pub(super) retry: Backoff,
    /// Whether an upload goes next.
    has_had_turn: bool,
}

/// The action whose outcome is awaited.
#[derive(Debug)]
pub(super) enum Pending {
    /// `replaceable` are the chunk's offsets that the log has.
    Read {
        end: Offset,
        replaceable: Range<Offset>,
    },
    Upload {
        object: ObjectId,
        decided: Offset,
    },
    ReadFresh,
}

impl Verification {
    /// Damage is a problem once the first attempt to replace it has failed.
    pub(super) fn problem(&self) -> Option<Problem> {
        self.unresolved.clone().filter(|_| self.retry.failures > 1).map(Problem::DamagedChunk)
    }

    /// A spot check has found the chunk with these offsets.
    pub(super) fn handle_present(&mut self, offsets: &Range<Offset>) {
        self.unresolved.take_if(|damaged| offsets.contains(&damaged.end.plus(-1)));
        if self.unresolved.is_none() {
            self.retry = Backoff::default();
        }
    }

    pub(super) fn handle_damage(&mut self, offsets: Range<Offset>) {
        self.end = self.end.min(offsets.start);
        (self.damaged, self.unresolved) = (Some(offsets.clone()), Some(offsets));
    }
}

impl<V: Clone> Archiver<V> {
    /// The offset below which this log's records may be evicted.
    pub(crate) fn covered(&self) -> Offset {
        if Bug::EvictUnverified.is_planted() || Bug::EvictBeforeCommit.is_planted() {
            return self.uploaded();
        }
        self.uploaded().min(self.verification.end).min(self.manifest.verified_offset)
    }

    /// The two take turns, so that a backlog of one does not stop the other.
    pub(super) fn verify_or_upload(&mut self, inputs: Inputs<'_>) -> Step<V> {
        if std::mem::take(&mut self.verification.has_had_turn)
            && let Some(upload) = self.upload(inputs)
        {
            return Ok(Some(upload));
        }
        let action = self.verify(inputs);
        self.verification.has_had_turn = !matches!(action, Ok(None));
        let action = action?;
        let may_upload = !self.needs_load && self.replacement.is_none();
        Ok(action.or_else(|| may_upload.then(|| self.upload(inputs)).flatten()))
    }

    fn verify(&mut self, inputs: Inputs<'_>) -> Step<V> {
        let Inputs { log, policy, now } = inputs;
        if self.needs_load || self.replacement.is_some() {
            return Ok(None);
        }
        if self.manifest.is_copy {
            return self.scrub(inputs);
        }
        let evictable = log.eviction(self.uploaded().min(self.verification.end), policy, now);
        if evictable.is_some_and(|end| end > self.manifest.verified_offset) {
            return self.commit_changes(inputs).map(Some);
        }
        let local_start = log.local_start.max(self.manifest.start_offset);
        let from = self.verification.end.max(local_start);
        self.verification.unresolved.take_if(|damaged| damaged.end <= from);
        if self.verification.damaged.as_ref().is_some_and(|it| it.start < local_start) {
            self.abandon_fresh();
        }
        if self.verification.retry.deadline(now).is_some() {
            return Ok(None);
        }
        if let Some(damaged) = self.verification.damaged.clone() {
            return self.replace_damaged(damaged, inputs);
        }
        let due = log.eviction(self.manifest.stable_offset, policy, now);
        let Some(due) = due.filter(|end| *end > from) else {
            return self.spot_check(local_start, inputs);
        };
        let part = self.manifest.parts_from(from).next();
        let chunk = match part {
            None => return Ok(None),
            Some(Part::Chunk(chunk)) => *chunk,
            Some(Part::Page(page)) => match self.pages.chunks(page)? {
                Some(chunks) => chunks[chunks.partition_point(|it| it.end_offset <= from)],
                // The entries of evicted records cannot be written again.
                None if page.offsets().start.max(self.manifest.start_offset) < local_start => {
                    self.verification.retry.fail(&mut self.random, now);
                    return Ok(None);
                }
                None => {
                    let offsets = page.offsets().start.max(local_start)..page.end_offset;
                    return self.handle_unlisted(offsets, now);
                }
            },
        };
        if chunk.start_offset > from {
            return self.handle_unlisted(from..chunk.start_offset, now);
        }
        let end = due.min(chunk.end_offset);
        let replaceable = chunk.start_offset.max(local_start)..chunk.end_offset;
        let pending = InFlight::Verify(Pending::Read { end, replaceable });
        Ok(Some(self.start(pending, Action::Verify { chunk: Box::new(chunk), offsets: from..end })))
    }

    /// No readable entry has these offsets, but the log does.
    pub(super) fn handle_unlisted(&mut self, offsets: Range<Offset>, now: Now) -> Step<V> {
        self.verification.handle_damage(offsets);
        self.verification.retry.fail(&mut self.random, now);
        Ok(None)
    }

    fn replace_damaged(&mut self, damaged: Range<Offset>, inputs: Inputs<'_>) -> Step<V> {
        let Inputs { log, policy, now } = inputs;
        if let Some(chunk) = self.verification.unread {
            let action = Action::Verify { chunk: Box::new(chunk), offsets: chunk.offsets() };
            return Ok(Some(self.start(InFlight::Verify(Pending::ReadFresh), action)));
        }
        let from = self.verification.fresh.last().map_or(damaged.start, |last| last.end_offset);
        if from < damaged.end {
            let is_decided = self.has_caught_up(log)
                && damaged.end <= log.stable
                && self.manifest.stable_offset == self.manifest.end_offset;
            if !policy.uploads || !is_decided {
                // The next attempt reads the chunk again, which an operator may have restored.
                self.abandon_fresh();
                self.verification.retry.fail(&mut self.random, now);
                return Ok(None);
            }
            let (object, offsets, max_bytes) =
                (self.new_name(), from..damaged.end, policy.upload_bytes);
            let upload =
                Upload { object, offsets, max_bytes, is_copy: false, must_be_dense: false };
            let pending = Pending::Upload { object, decided: log.high_watermark };
            return Ok(Some(self.start(InFlight::Verify(pending), Action::Upload(upload))));
        }
        let (mut next, page) = (self.next_revision(), self.new_name());
        let Verification { fresh, decided, .. } = &self.verification;
        let Some(written) = next.splice(fresh, *decided, &self.pages, page, now.wall_ms)? else {
            self.abandon_fresh();
            self.verification.retry.fail(&mut self.random, now);
            return Ok(None);
        };
        let chunks = fresh.iter().map(|chunk| chunk.object.chunk_key(self.place)).collect();
        let action = self.begin_commit_with(next, written, chunks, inputs)?;
        self.verification.damaged = None;
        self.verification.fresh.clear();
        Ok(Some(action))
    }

    pub(super) fn handle_verification(&mut self, pending: Pending, outcome: Outcome<V>, now: Now) {
        let verification = &mut self.verification;
        match (pending, outcome) {
            (Pending::Read { end, .. }, Outcome::Done) => {
                verification.end = end;
                // The intact start of a damaged chunk does not end the backoff.
                if verification.unresolved.as_ref().is_none_or(|damaged| damaged.end <= end) {
                    verification.retry = Backoff::default();
                }
                return;
            }
            (Pending::Upload { decided, .. }, Outcome::Uploaded(chunk)) => {
                verification.fresh.push(chunk);
                (verification.decided, verification.unread) = (decided, Some(chunk));
                return;
            }
            (Pending::ReadFresh, Outcome::Done) => {
                verification.unread = None;
                return;
            }
            (Pending::ReadFresh, Outcome::Damaged) => self.abandon_fresh(),
            (Pending::Read { replaceable, .. }, Outcome::Damaged) => {
                verification.handle_damage(replaceable);
                // A later leader may have deleted the chunk.
                self.needs_load = true;
            }
            (Pending::Read { .. } | Pending::ReadFresh, _) => {}
            (Pending::Upload { object, .. }, outcome) => {
                if matches!(outcome, Outcome::Unknown) {
                    self.collector.abandon_if_few(object.chunk_key(self.place));
                }
                if verification.fresh.is_empty() {
                    verification.damaged = None;
                }
            }
        }
        self.verification.retry.fail(&mut self.random, now);
    }

    fn abandon_fresh(&mut self) {
        let (place, fresh) = (self.place, self.verification.fresh.drain(..));
        self.collector.abandon(fresh.map(|chunk| chunk.object.chunk_key(place)));
        (self.verification.damaged, self.verification.unread) = (None, None);
    }

    /// For a manifest that may list other chunks.
    pub(super) fn restart_verification(&mut self) {
        self.abandon_fresh();
        self.verification = Verification::default();
    }
}
