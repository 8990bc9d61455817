//! The lock of a log's state, which checks each change in builds with debug assertions.
//!
//! A check takes constant time and no other lock. It covers only what the log itself maintains, so
//! neither a damaged file nor another node can fail one.

use std::{
    ops::{Deref, DerefMut},
    thread,
};

use ottla_core::base::Offset;
use parking_lot::RwLockWriteGuard;

use super::{RwLock, partition::State};

#[derive(Debug)]
pub(super) struct StateLock(RwLock<State>);

impl StateLock {
    pub(super) const fn new(state: State) -> Self {
        Self(RwLock::new(state))
    }

    #[track_caller]
    pub(super) fn read(&self) -> impl Deref<Target = State> {
        self.0.read()
    }

    pub(super) fn write(&self) -> StateGuard<'_> {
        let state = self.0.write();
        StateGuard { before: cfg!(debug_assertions).then(|| Checked::of(&state)), state }
    }
}

/// Panics when it is dropped if the change has broken an invariant.
#[must_use]
pub(super) struct StateGuard<'a> {
    state: RwLockWriteGuard<'a, State>,
    before: Option<Checked>,
}

impl StateGuard<'_> {
    /// Gives a copy the log start offset of its source, which may be below its own.
    pub(super) fn adopt_log_start(&mut self, offset: Offset) {
        self.state.log_start_offset = offset;
        if let Some(before) = &mut self.before {
            before.log_start_offset = offset;
        }
    }
}

impl Deref for StateGuard<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

impl DerefMut for StateGuard<'_> {
    fn deref_mut(&mut self) -> &mut State {
        &mut self.state
    }
}

impl Drop for StateGuard<'_> {
    fn drop(&mut self) {
        // A second panic would abort the process, and hide the first.
        if let Some(before) = &self.before
            && !thread::panicking()
        {
            Checked::of(&self.state).check_invariants(before);
        }
    }
}

/// The values that the invariants relate.
#[derive(Debug)]
struct Checked {
    log_start_offset: Offset,
    recovery_point: Offset,
    durable_offset: Offset,
    log_end_offset: Offset,
    active_base: Offset,
    generation: u64,
}

impl Checked {
    /// Panics if the log has no segment.
    fn of(state: &State) -> Self {
        Self {
            log_start_offset: state.log_start_offset,
            recovery_point: state.recovery_point,
            durable_offset: state.durable.offset(),
            log_end_offset: state.log_end_offset,
            active_base: state.active().base,
            generation: state.generation,
        }
    }

    fn check_invariants(&self, before: &Self) {
        assert!(
            self.log_start_offset <= self.log_end_offset,
            "a log starts at or before its end: {before:?} became {self:?}"
        );
        assert!(
            self.recovery_point.max(self.durable_offset) <= self.log_end_offset,
            "only appended records count as flushed: {before:?} became {self:?}"
        );
        if self.generation > before.generation {
            return;
        }
        assert!(
            self.generation == before.generation
                && self.log_start_offset >= before.log_start_offset
                && self.recovery_point >= before.recovery_point
                && self.durable_offset >= before.durable_offset
                && self.log_end_offset >= before.log_end_offset,
            "a log's offsets decrease only in a new generation: {before:?} became {self:?}"
        );
        // A truncation takes the end from unverified headers, which may put it below the base.
        assert!(
            (before.active_base..=self.log_end_offset).contains(&self.active_base)
                || before.active_base > before.log_end_offset,
            "segments are ordered, and the last has the log's end: {before:?} became {self:?}"
        );
    }
}

#[cfg(test)]
#[cfg(debug_assertions)]
mod tests {
    use ottla_core::base::Offset;

    use crate::{
        SimDir,
        partition::State,
        tests::{batch, client, create, directory, small},
    };

    /// Changes the state of a log that has one record, which is not flushed.
    fn change(apply: impl FnOnce(&mut State)) {
        let directory = directory(&SimDir::new());
        let log = create(&directory, small());
        log.append(&[batch(&[vec![1]], None)], client()).unwrap();
        let mut state = log.state.write();
        apply(&mut state);
    }

    #[test]
    #[should_panic(expected = "only appended records count as flushed")]
    fn the_invariants_catch_a_recovery_point_beyond_the_end() {
        change(|state| state.recovery_point = Offset(2));
    }

    #[test]
    #[should_panic(expected = "decrease only in a new generation")]
    fn the_invariants_catch_a_truncation_that_readers_cannot_notice() {
        change(|state| state.log_end_offset = Offset::ZERO);
    }
}
