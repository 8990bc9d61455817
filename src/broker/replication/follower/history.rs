//! Starts a follower at its leader's local start offset, if the leader has evicted what it lacks.
//!
//! Invariant: the leader accepts no subscription below its local start, and the log reaches that
//! offset only together with the history. So the replica neither appends nor joins the ISR without it.

use ottla_log::History;

use super::{Action, Follower, State};
use crate::subscription::Session;

impl Follower {
    /// The leader has responded to a subscription with the state at its local start offset.
    pub(crate) fn handle_history(&mut self, session: Session, history: History, now_ms: u64) {
        if !matches!(self.state, State::Subscribing(asked, _) if asked == session) {
            return;
        }
        if self.probe.is_some() {
            // Evicted records are not compacted, so no gap explains the difference.
            return self.confirm_conflict(now_ms);
        }
        // Installing a history empties the log, which is justified only if the log ends before it.
        if history.end() <= self.log_end_offset {
            return self.wait(None, now_ms);
        }
        self.cut(Action::StartAt(history.end()));
        self.history = Some(Box::new(history));
    }

    /// The history that the [`Action::StartAt`] just polled must install, if any.
    pub(crate) fn take_history(&mut self) -> Option<History> {
        self.history.take().map(|history| *history)
    }
}
