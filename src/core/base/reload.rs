//! Decides when to reload certificate files, when to retry, and what to report. Does no I/O.

use std::time::{Duration, Instant};

/// The usual interval between attempts to load rejected files.
pub const RETRY: Duration = Duration::from_secs(60);

/// When a poll leads to a load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// Two polls in a row found the same new version. A key and its certificate then need not be
    /// replaced at the same instant.
    Settled,
    /// The version is new.
    Changed,
    /// Even if the version is in use, or was just rejected.
    Always,
}

/// The reload state of a set of files. `V` is their version, such as their sizes and change times.
#[derive(Debug)]
pub struct Reload<V> {
    loaded: V,
    polled: V,
    /// The version and time of the last load, if it failed.
    rejected: Option<(V, Instant)>,
    retry: Duration,
}

impl<V: Clone + PartialEq> Reload<V> {
    /// Starts with `loaded` in use. A rejected version is due again after `retry`, because a read
    /// error may pass and a certificate may become valid.
    pub fn new(loaded: V, retry: Duration) -> Self {
        Self { polled: loaded.clone(), loaded, rejected: None, retry }
    }

    /// Whether newer files failed to load, so that earlier ones are still in use.
    pub fn is_rejected(&self) -> bool {
        self.rejected.is_some()
    }

    /// Returns whether to load the files. If so, pass the outcome to [`Self::record`]. Take `found`
    /// before reading them, so that the next poll notices a change in between.
    pub fn poll(&mut self, found: &V, when: When, now: Instant) -> bool {
        let is_settled = *found == self.polled;
        self.polled.clone_from(found);
        if when == When::Always {
            return true;
        }
        // If a rejected change was undone, as by pointing a symbolic link back, a load reports that.
        if *found == self.loaded && self.rejected.is_none() {
            return false;
        }
        let backs_off = |(version, at): &(V, Instant)| version == found && now - *at < self.retry;
        (is_settled || when == When::Changed) && !self.rejected.as_ref().is_some_and(backs_off)
    }

    /// Returns whether to report the outcome of a load: always, unless the same version failed again.
    pub fn record<T, E>(&mut self, version: V, outcome: &Result<T, E>, now: Instant) -> bool {
        let is_repeated = self.rejected.take().is_some_and(|(rejected, _)| rejected == version);
        match outcome {
            Ok(_) => self.loaded = version,
            Err(_) => self.rejected = Some((version, now)),
        }
        outcome.is_ok() || !is_repeated
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOADED: Result<(), ()> = Ok(());
    const FAILED: Result<(), ()> = Err(());

    #[expect(clippy::disallowed_methods, reason = "only the time since this instant matters")]
    fn start(retry: Duration) -> (Reload<u8>, Instant) {
        (Reload::new(0, retry), Instant::now())
    }

    #[test]
    fn a_new_version_is_due_once_it_has_settled_unless_the_caller_cannot_wait() {
        let (mut reload, now) = start(RETRY);
        let due = [0, 1, 2, 2].map(|found| reload.poll(&found, When::Settled, now));
        assert_eq!(due, [false, false, false, true]);
        assert!(reload.record(2, &LOADED, now));
        let due = [When::Settled, When::Changed, When::Always].map(|it| reload.poll(&2, it, now));
        assert_eq!(due, [false, false, true]);
        assert!(reload.poll(&3, When::Changed, now));
    }

    #[test]
    fn a_rejected_version_is_retried_after_the_interval_and_reported_once() {
        let (mut reload, now) = start(RETRY);
        assert!(reload.record(1, &FAILED, now));
        assert!(!reload.poll(&1, When::Changed, now + RETRY / 2));
        assert!(reload.poll(&1, When::Always, now + RETRY / 2));
        assert!(reload.poll(&1, When::Settled, now + RETRY));
        assert!(!reload.record(1, &FAILED, now + RETRY));
        assert!(!reload.poll(&1, When::Settled, now + RETRY));
        assert!(reload.poll(&2, When::Changed, now + RETRY));
        assert!(reload.record(2, &FAILED, now + RETRY));
    }

    #[test]
    fn a_rejection_ends_with_a_load_or_when_the_change_is_undone() {
        let (mut reload, now) = start(Duration::ZERO);
        assert!(reload.record(1, &FAILED, now) && reload.is_rejected());
        assert!(reload.poll(&0, When::Settled, now) && reload.record(0, &LOADED, now));
        assert!(!reload.poll(&0, When::Settled, now) && !reload.is_rejected());
        assert!(reload.record(1, &FAILED, now) && reload.poll(&1, When::Changed, now));
        assert!(reload.record(1, &LOADED, now) && !reload.is_rejected());
    }
}
