//! The stages of one request, with the boundaries of Kafka's `RequestMetrics`.
//!
//! | Stage | Ends when |
//! |---|---|
//! | `queue` | the handler starts |
//! | `local` | the handler first has to wait, or has the response |
//! | `remote` | the handler has the response |
//! | `response_queue` | the earlier responses of the connection have been sent |
//! | `send` | the socket has taken the last byte |
//!
//! Invariant: each stage starts when the previous one ends, so they add up to `total`.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::time::Instant;

use super::{
    activity::{Activity, WAITING_APIS},
    frame::PREFIX_BYTES,
    handler::Frame,
    metrics::Metrics,
};

pub(super) const STAGES: [&str; 6] =
    ["queue", "local", "remote", "response_queue", "send", "total"];

/// The times of one request. It also counts the request in its connection's queues. A timeline is
/// abandoned only if the connection closes, and the counts end with that.
pub(super) struct Timeline {
    activity: Arc<Activity>,
    api_key: Option<i16>,
    arrived_at: Instant,
    received_at: Instant,
    started_at: Instant,
    waiting_since: Option<Instant>,
    completed_at: Instant,
    dequeued_at: Instant,
}

impl Timeline {
    /// A request that has been read, and starts immediately unless [`Self::start_late`] is called.
    pub(super) fn new(activity: Arc<Activity>, frame: &Frame, arrived_at: Option<Instant>) -> Self {
        let received_at = frame.received_at;
        activity.count_request((PREFIX_BYTES + frame.payload.len()) as u64, received_at);
        Self {
            activity,
            api_key: frame.api_key(),
            arrived_at: arrived_at.map_or(received_at, |at| at.min(received_at)),
            received_at,
            started_at: received_at,
            waiting_since: None,
            completed_at: received_at,
            dequeued_at: received_at,
        }
    }

    pub(super) fn start_late(&mut self) {
        self.started_at = Instant::now();
    }

    /// The handler has to wait. Only the first call has an effect.
    pub(super) fn wait(&mut self) {
        if self.waiting_since.is_none() {
            self.waiting_since = Some(Instant::now());
            self.waiting().fetch_add(1, Relaxed);
        }
    }

    /// The handler has the response.
    pub(super) fn complete(&mut self) {
        self.completed_at = Instant::now();
        if self.waiting_since.is_some() {
            self.waiting().fetch_sub(1, Relaxed);
        }
        self.activity.queued_responses.fetch_add(1, Relaxed);
    }

    /// The response is the next one to be sent.
    pub(super) fn dequeue(&mut self) {
        self.dequeued_at = Instant::now();
        self.activity.queued_responses.fetch_sub(1, Relaxed);
    }

    /// The response has been sent, or the request has none.
    pub(super) fn finish(&self, metrics: &Metrics, sent_bytes: u64, now: Instant) {
        self.activity.count_response(sent_bytes, now);
        let api = metrics.api(self.api_key);
        api.response_bytes.record(sent_bytes as f64);
        api.seconds.record(now - self.received_at);
        for (histogram, duration) in api.stages.iter().zip(self.durations(now)) {
            histogram.record(duration);
        }
    }

    fn durations(&self, sent_at: Instant) -> [Duration; STAGES.len()] {
        let waiting_since = self.waiting_since.unwrap_or(self.completed_at);
        [
            self.started_at - self.arrived_at,
            waiting_since - self.started_at,
            self.completed_at - waiting_since,
            self.dequeued_at - self.completed_at,
            sent_at - self.dequeued_at,
            sent_at - self.arrived_at,
        ]
    }

    fn waiting(&self) -> &AtomicU32 {
        let index = WAITING_APIS.iter().position(|api| Some(*api as i16) == self.api_key);
        &self.activity.waiting[index.unwrap_or(WAITING_APIS.len())]
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn fetch() -> Frame {
        Frame { payload: Bytes::from_static(&[0, 1]), received_at: Instant::now() }
    }

    #[tokio::test(start_paused = true)]
    async fn the_stages_add_up_and_the_queues_follow_them() {
        let pass = |seconds| tokio::time::advance(Duration::from_secs(seconds));
        let (activity, arrived_at) = (Arc::new(Activity::default()), Instant::now());
        let queues = || {
            let sample = activity.sample(Instant::now());
            (sample.waiting, sample.queued_responses, sample.idle.as_secs())
        };
        pass(1).await;
        let mut timeline = Timeline::new(Arc::clone(&activity), &fetch(), Some(arrived_at));
        pass(2).await;
        timeline.wait();
        pass(3).await;
        timeline.wait();
        assert_eq!(queues(), ([0, 1, 0, 0], 0, 0));
        timeline.complete();
        assert_eq!(queues(), ([0; 4], 1, 5));
        pass(4).await;
        timeline.dequeue();
        pass(5).await;
        assert_eq!(timeline.durations(Instant::now()).map(|it| it.as_secs()), [1, 2, 3, 4, 5, 15]);
        timeline.finish(&Metrics::new(), 10, Instant::now());
        pass(6).await;
        assert_eq!(queues(), ([0; 4], 0, 6));
    }

    #[test]
    fn measuring_a_request_does_not_allocate() {
        let (activity, metrics, frame) = (Arc::new(Activity::default()), Metrics::new(), fetch());
        let allocations = allocation_counter::measure(|| {
            let mut timeline = Timeline::new(Arc::clone(&activity), &frame, None);
            timeline.wait();
            timeline.complete();
            timeline.dequeue();
            timeline.finish(&metrics, 10, Instant::now());
        });
        assert_eq!(allocations.count_total, 0);
    }
}
