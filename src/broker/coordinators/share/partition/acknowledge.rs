//! Validates a member's acknowledgements for one partition, and applies all of them or none.

use std::{ops::Range, sync::Arc};

use ottla_core::protocol::ResponseError;

use super::{Event, SharePartition, fail_delivery, spans::State};

/// Why acknowledgements were rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AckError {
    #[error("acknowledgement batches must be in ascending order and must not overlap")]
    Unordered,
    #[error("an acknowledgement batch needs one valid type, or one for each offset")]
    Types,
    #[error("the acknowledged offsets are beyond those that were delivered")]
    Undelivered,
    #[error("the member does not hold the records; their locks may have expired")]
    NotHeld,
    #[error("the group does not allow renewals; set share.renew.acknowledge.enable")]
    RenewalDisabled,
}

impl AckError {
    pub const fn code(self) -> ResponseError {
        match self {
            Self::Unordered | Self::Types | Self::Undelivered => ResponseError::InvalidRequest,
            Self::NotHeld | Self::RenewalDisabled => ResponseError::InvalidRecordState,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Gap,
    Accept,
    Release,
    Reject,
    Renew,
}

/// Ascending ranges of offsets, each with one type.
#[derive(Debug, Default)]
pub struct Acknowledgements(Vec<(Range<i64>, Kind)>);

impl Acknowledgements {
    /// Parses batches of a first offset, a last offset and types. `may_renew` is the request's flag.
    pub fn parse(
        batches: impl IntoIterator<Item = (i64, i64, impl AsRef<[i8]>)>,
        may_renew: bool,
    ) -> Result<Self, AckError> {
        let (mut ranges, mut previous, mut repeats) = (Vec::new(), None, false);
        for (first, last, types) in batches {
            let types = types.as_ref();
            if first > last || first < previous.unwrap_or(-1) {
                return Err(AckError::Unordered);
            }
            repeats |= previous.replace(last) == Some(first);
            let end = last.checked_add(1).ok_or(AckError::Undelivered)?;
            if types.len() != 1 && end.checked_sub(first) != Some(types.len() as i64) {
                return Err(AckError::Types);
            }
            let mut at = first;
            for run in types.chunk_by(PartialEq::eq) {
                let kind = match run[0] {
                    0 => Kind::Gap,
                    1 => Kind::Accept,
                    2 => Kind::Release,
                    3 => Kind::Reject,
                    4 if may_renew => Kind::Renew,
                    _ => return Err(AckError::Types),
                };
                let next = if types.len() == 1 { end } else { at + run.len() as i64 };
                ranges.push((at..next, kind));
                at = next;
            }
        }
        // Kafka reports an overlap of exactly one offset as a second acknowledgement of that record.
        if repeats { Err(AckError::NotHeld) } else { Ok(Self(ranges)) }
    }

    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl SharePartition {
    /// Applies acknowledgements. Offsets below the start offset are finished, and are ignored.
    /// The retry of one whose write failed changes nothing, and waits for the next write.
    ///
    /// Returns whether the member must wait for the next write from [`Self::poll_write`].
    pub fn acknowledge(
        &mut self,
        member: &str,
        acknowledgements: &Acknowledgements,
        now_ms: u64,
    ) -> Result<bool, AckError> {
        for (offsets, kind) in &acknowledgements.0 {
            self.check(member, offsets, *kind)?;
        }
        let (settings, mut needs_write) = (self.settings, false);
        for (offsets, kind) in &acknowledgements.0 {
            needs_write |= *kind != Kind::Renew && offsets.end > self.stored_start;
            self.spans.update(offsets.clone(), |span| {
                let holder = match &span.state {
                    State::Acquired { member: holder, .. } if **holder == *member => holder,
                    _ => return,
                };
                if *kind != Kind::Renew {
                    let offsets = span.first..span.end;
                    self.receipts.handle_acknowledged(Arc::clone(holder), offsets, *kind);
                }
                let event = match kind {
                    Kind::Gap => return span.change(State::Archived),
                    Kind::Accept => {
                        span.change(State::Acknowledged);
                        Event::Accepted
                    }
                    Kind::Release => {
                        fail_delivery(span, settings, &mut self.counts);
                        Event::Released
                    }
                    Kind::Reject => {
                        span.change(State::Archiving { is_rejected: true });
                        Event::Rejected
                    }
                    Kind::Renew => {
                        if let State::Acquired { resumes_ms, until_ms, .. } = &mut span.state {
                            *resumes_ms = now_ms.max(*resumes_ms);
                            *until_ms = *resumes_ms + settings.lock_ms;
                        }
                        Event::Renewed
                    }
                };
                self.counts.add(event, span.len());
            });
        }
        // Offsets below the start offset are ignored, so they show no progress.
        if acknowledgements.0.iter().any(|(offsets, _)| offsets.end > self.spans.start()) {
            self.mark_active(member, now_ms);
        }
        self.is_dirty |= needs_write;
        self.settle();
        Ok(needs_write)
    }

    fn mark_active(&mut self, member: &str, now_ms: u64) {
        for span in self.spans.iter_mut() {
            if let State::Acquired { member: holder, active_ms, .. } = &mut span.state
                && **holder == *member
            {
                *active_ms = now_ms;
            }
        }
    }

    fn check(&self, member: &str, offsets: &Range<i64>, kind: Kind) -> Result<(), AckError> {
        let (start, end) = (self.spans.start(), self.spans.end());
        if offsets.end > end {
            return Err(if start == end { AckError::NotHeld } else { AckError::Undelivered });
        }
        for span in self.spans.overlapping(offsets.clone()) {
            let is_held = matches!(&span.state, State::Acquired { member: holder, .. } if **holder == *member);
            let part = span.first.max(offsets.start)..span.end.min(offsets.end);
            if !is_held && !self.receipts.covers(member, part, kind) {
                return Err(AckError::NotHeld);
            }
            if kind == Kind::Renew && !self.settings.allows_renewal {
                return Err(AckError::RenewalDisabled);
            }
        }
        Ok(())
    }
}
