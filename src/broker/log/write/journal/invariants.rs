//! Checks of the journal's invariants. Those that take constant time run in release builds too.
//!
//! They cover only the writer's own state, so no failed write or changed file can fail one.

use super::writer::{Generation, Writer};

impl Writer {
    /// Panics if an invariant is broken. Call this between frames.
    pub(super) fn check_invariants(&self) {
        assert!(
            self.summaries.is_empty(),
            "a frame is written or dropped before the next is built: {} entries are left",
            self.summaries.len()
        );
        let next = self.next_generation;
        for (age, generation) in (1_u64..).zip(self.active.iter().chain(&self.retired)) {
            let Generation { slot, end, newest_frame, .. } = *generation;
            assert!(
                next.checked_sub(age).is_some_and(|number| number % 2 == slot as u64),
                "the files take turns, and the older is freed first: file {slot} is in use {age} \
                 before generation {next}"
            );
            let len_bytes = self.files[slot].as_ref().map(|(_, len_bytes)| *len_bytes);
            // Before its first frame, a file has the length that another program may have left.
            let has_frames = |len_bytes: u64| {
                newest_frame.is_none_or(|position| position < end && end <= len_bytes)
            };
            assert!(
                len_bytes.is_some_and(has_frames),
                "a file in use is open and holds its frames: file {slot} has length \
                 {len_bytes:?}, and its newest frame is from {newest_frame:?} to {end}"
            );
        }
    }

    /// Call this before the entry of `log` in the newest frame counts as durable.
    pub(super) fn check_durable(&self, log: &str) {
        if !cfg!(debug_assertions) {
            return;
        }
        let active = self.active.as_ref();
        let is_anchored = active.is_some_and(|active| active.is_anchored);
        let is_listed = active.is_some_and(|active| active.logs.contains_key(log));
        assert!(
            is_anchored && is_listed,
            "an append is durable only in an anchored generation that lists its log: {log}, \
             anchored {is_anchored}, listed {is_listed}"
        );
    }
}

#[cfg(test)]
#[cfg(debug_assertions)]
mod tests {
    use std::slice;

    use crate::{
        SimDir,
        tests::{batch, client, create, directory, small},
    };

    #[test]
    #[should_panic(expected = "the files take turns")]
    fn the_invariants_catch_a_generation_that_would_overwrite_the_retired_file() {
        let directory = directory(&SimDir::new());
        directory.enable_journal(1 << 20, 1).unwrap();
        let log = create(&directory, small());
        log.append(&[batch(&[vec![1]], None)], client()).unwrap();
        log.flush().unwrap();
        log.append(&[batch(&[vec![2]], None)], client()).unwrap();
        assert_eq!(directory.commit(slice::from_ref(&log)).unwrap(), [true]);
        directory.disk.journal.writer.lock().next_generation += 1;
        directory.journal().retire();
    }
}
