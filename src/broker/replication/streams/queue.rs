//! The order in which a stream serves its subscriptions.

use std::collections::VecDeque;

use crate::subscription::Session;

/// This many in-sync replicas are served for each lagging one.
const IN_SYNC_RUN_MAX: u32 = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Priority {
    /// Writes wait for this replica.
    InSync,
    /// It is catching up, and yields to the others.
    Lagging,
}

/// Prefers in-sync replicas without starving lagging ones.
#[derive(Debug, Default)]
pub(super) struct SendQueue {
    in_sync: VecDeque<Session>,
    lagging: VecDeque<Session>,
    /// How many in-sync replicas were served since the last lagging one.
    run: u32,
}

impl SendQueue {
    pub(super) fn push(&mut self, session: Session, priority: Priority) {
        match priority {
            Priority::InSync => self.in_sync.push_back(session),
            Priority::Lagging => self.lagging.push_back(session),
        }
    }

    pub(super) fn pop(&mut self) -> Option<Session> {
        if (self.in_sync.is_empty() || self.run >= IN_SYNC_RUN_MAX)
            && let Some(session) = self.lagging.pop_front()
        {
            self.run = 0;
            return Some(session);
        }
        self.run = IN_SYNC_RUN_MAX.min(self.run + 1);
        self.in_sync.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lagging_replicas_neither_delay_the_others_nor_starve() {
        let mut queue = SendQueue::default();
        queue.lagging.extend([Session(1), Session(2)]);
        let mut order = Vec::new();
        for session in 3..43 {
            queue.push(Session(session), Priority::InSync);
            order.extend(queue.pop());
        }
        let at = |session| order.iter().position(|it| *it == Session(session));
        assert_eq!([at(3), at(1), at(2)], [Some(0), Some(16), Some(33)]);
        queue.in_sync.clear();
        assert_eq!(queue.pop(), None);
    }
}
