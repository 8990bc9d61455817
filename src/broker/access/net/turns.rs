//! Makes connections take turns by the work that they cause.
//!
//! The runtime counts I/O calls, not work, and runs ready tasks in order. With many costly clients,
//! each step of a small request would wait for all of them. A connection that has kept its thread
//! for a [`TURN`] therefore queues here before its next request. The queue releases one connection
//! per core at a time, after the runtime has polled its sockets and run its other tasks.
//!
//! The order is that of weighted fair queueing: a connection whose last turn was half as long gets
//! twice as many. One that always returns its thread in time never queues.
//!
//! Work is measured on tokio's clock. In a simulation that clock stands still during a poll, so no
//! real time affects the order.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use tokio::{sync::oneshot, task::yield_now, time::Instant};

/// Queueing costs a few microseconds, which is under 1 % of this.
pub(super) const TURN: Duration = Duration::from_micros(500);
/// The least charge for a listing, whose cost is unknown and may be large even on a new connection.
const LISTING_WORK_MIN: Duration = Duration::from_millis(2);
/// The most that one turn is charged, because the measured time includes pauses of the thread.
const WORK_MAX: Duration = Duration::from_millis(20);

/// The connections of a node that wait for a turn.
pub(super) struct Turns(Mutex<Queue>);

/// A virtual time, and the number of the ticket.
type Position = (Duration, u64);

struct Queue {
    free_slots: usize,
    /// The work that a connection which has always been waiting would have been granted.
    virtual_time: Duration,
    tickets: u64,
    /// With the work that each is charged.
    waiting: BTreeMap<Position, (Duration, oneshot::Sender<()>)>,
}

/// A place in the queue, and then a slot. Dropping it releases either.
struct Ticket<'a> {
    turns: &'a Turns,
    position: Position,
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut queue = self.turns.0.lock();
        if queue.waiting.remove(&self.position).is_some() {
            return;
        }
        let Some((_, (work, next))) = queue.waiting.pop_first() else {
            queue.free_slots += 1;
            return;
        };
        let share = work / (queue.waiting.len() as u32 + 1);
        queue.virtual_time += share;
        drop(queue);
        // If the receiver is gone, its ticket is being dropped and passes the slot on.
        let _ = next.send(());
    }
}

impl Turns {
    pub(super) fn new(cores: usize) -> Self {
        Self(Mutex::new(Queue {
            free_slots: cores.max(1),
            virtual_time: Duration::ZERO,
            tickets: 0,
            waiting: BTreeMap::new(),
        }))
    }

    pub(super) fn connection(&self) -> Turn<'_> {
        let usage = Usage { polled_at: Instant::now(), debt: Duration::ZERO };
        Turn { turns: self, usage: Mutex::new(usage) }
    }

    fn enter(&self, work: Duration) -> (Ticket<'_>, Option<oneshot::Receiver<()>>) {
        let mut queue = self.0.lock();
        queue.tickets += 1;
        let position = (queue.virtual_time + work, queue.tickets);
        let called = if queue.free_slots > 0 {
            queue.free_slots -= 1;
            None
        } else {
            let (call, called) = oneshot::channel();
            queue.waiting.insert(position, (work, call));
            Some(called)
        };
        (Ticket { turns: self, position }, called)
    }

    /// The slot is released before the work starts, so a request that hangs blocks no other.
    async fn wait(&self, work: Duration) {
        let (_ticket, called) = self.enter(work);
        if let Some(called) = called {
            // The sender is dropped only after it has sent, or with the ticket.
            let _ = called.await;
        }
        yield_now().await;
    }
}

/// The work of one connection. Only the connection's task uses it.
pub(super) struct Turn<'a> {
    turns: &'a Turns,
    usage: Mutex<Usage>,
}

struct Usage {
    /// When the current poll began.
    polled_at: Instant,
    /// The time of the polls that have exceeded a turn since the connection last queued.
    debt: Duration,
}

impl Turn<'_> {
    /// Runs one poll of the connection's task.
    pub(super) fn timed<T>(&self, poll: impl FnOnce() -> T) -> T {
        let polled_at = Instant::now();
        self.usage.lock().polled_at = polled_at;
        let polled = poll();
        let work = polled_at.elapsed();
        if work >= TURN {
            self.usage.lock().debt += work;
        }
        polled
    }

    /// Whether the next request must wait for another turn.
    pub(super) fn is_over(&self, now: Instant) -> bool {
        self.work(now) >= TURN
    }

    /// Waits for the connection's next turn.
    pub(super) async fn wait(&self, is_listing: bool) {
        let least = if is_listing { LISTING_WORK_MIN } else { TURN };
        self.turns.wait(self.work(Instant::now()).clamp(least, WORK_MAX)).await;
        self.usage.lock().debt = Duration::ZERO;
    }

    fn work(&self, now: Instant) -> Duration {
        let usage = self.usage.lock();
        usage.debt + now.saturating_duration_since(usage.polled_at)
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;

    use super::*;

    #[tokio::test]
    async fn less_work_goes_first_and_a_closed_connection_keeps_no_slot() {
        let turns = Turns::new(1);
        let mut waits = [1, 9, 2, 3].map(|count| Box::pin(turns.wait(TURN * count)));
        for wait in &mut waits {
            assert!(poll!(wait).is_pending());
        }
        let [running, mut long, closed, short] = waits;
        drop((running, closed));
        for _ in 0..2 {
            assert!(poll!(&mut long).is_pending());
        }
        short.await;
        long.await;
        assert_eq!(turns.0.lock().free_slots, 1);
    }
}
