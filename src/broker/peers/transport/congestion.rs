//! Cubic congestion control, capped so that a burst fits in the peer's UDP receive buffer.
//!
//! Between nearby nodes, nearly all data in flight waits in the receiver's socket buffer. If the
//! window exceeds that buffer, the end of each burst is dropped, and tail loss is recovered only
//! after a probe timeout (RFC 9002, 6.2). Cubic alone keeps growing the window back into that loss.
//!
//! A peer announces its buffer size in its first frame. There is no cap before that, nor for a peer
//! that was granted the full buffer.

use std::{
    any::Any,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use quinn::{
    Connection,
    congestion::{Controller, ControllerFactory, Cubic, CubicConfig},
};
use quinn_proto::RttEstimator;

use super::socket::BUFFER_BYTES;

/// What may be in flight before the first acknowledgement; quinn's default of ten packets would
/// cost a large message several round trips.
const INITIAL_WINDOW_BYTES: u64 = 1 << 20;
/// All peers share the buffer. With three replicas, two of them send at the same time.
const SENDERS: u64 = 2;
/// The smallest cap, which leaves room for several datagrams of the largest size.
const CAP_MIN_BYTES: u64 = 32 << 10;
/// quinn's pacer sends this much of a round trip's window in one burst.
const BURST_INTERVAL: Duration = Duration::from_millis(2);
const NO_CAP: u64 = u64::MAX;

/// Caps the window of `connection` for a peer whose receive buffer holds `buffer_bytes`.
pub(super) fn fit_to_buffer(connection: &Connection, buffer_bytes: u64) {
    // quinn returns a clone of the controller, which shares the cap with the original.
    if buffer_bytes < BUFFER_BYTES as u64
        && let Ok(controller) = connection.congestion_state().into_any().downcast::<CappedCubic>()
    {
        controller.burst_bytes.store((buffer_bytes / SENDERS).max(CAP_MIN_BYTES), Relaxed);
    }
}

/// Creates the controller of each connection.
#[derive(Debug)]
pub(super) struct Factory;

impl ControllerFactory for Factory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(CappedCubic {
            cubic: cubic(INITIAL_WINDOW_BYTES, now, mtu),
            burst_bytes: Arc::new(AtomicU64::new(NO_CAP)),
            min_rtt: Duration::ZERO,
            mtu,
        })
    }
}

#[derive(Clone)]
struct CappedCubic {
    cubic: Cubic,
    /// The largest burst that the peer can buffer.
    burst_bytes: Arc<AtomicU64>,
    min_rtt: Duration,
    mtu: u16,
}

impl CappedCubic {
    /// On a long path most of the window is on the wire, so the cap grows with the round-trip time.
    fn cap(&self) -> u64 {
        let bursts = (self.min_rtt.as_micros() / BURST_INTERVAL.as_micros()).max(1);
        self.burst_bytes.load(Relaxed).saturating_mul(u64::try_from(bursts).unwrap_or(u64::MAX))
    }
}

fn cubic(window_bytes: u64, now: Instant, mtu: u16) -> Cubic {
    let mut config = CubicConfig::default();
    config.initial_window(window_bytes);
    Cubic::new(Arc::new(config), now, mtu)
}

impl Controller for CappedCubic {
    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        app_limited: bool,
        rtt: &RttEstimator,
    ) {
        self.min_rtt = rtt.min();
        // A window that is not used in full must not grow (RFC 9002, 7.8).
        let is_capped = self.cubic.window() >= self.cap();
        self.cubic.on_ack(now, sent, bytes, app_limited || is_capped, rtt);
    }

    fn on_congestion_event(
        &mut self,
        now: Instant,
        sent: Instant,
        is_persistent_congestion: bool,
        lost_bytes: u64,
    ) {
        // Loss must shrink the window that was in effect, not the larger one behind the cap.
        if self.cubic.window() > self.cap() {
            self.cubic = cubic(self.cap(), now, self.mtu);
        }
        self.cubic.on_congestion_event(now, sent, is_persistent_congestion, lost_bytes);
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.mtu = mtu;
        self.cubic.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        self.cubic.window().min(self.cap())
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        INITIAL_WINDOW_BYTES
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn controller(burst_bytes: u64, min_rtt: Duration) -> (CappedCubic, Instant) {
        let now = tokio::time::Instant::now().into_std();
        let cubic = cubic(INITIAL_WINDOW_BYTES, now, 1452);
        (CappedCubic { cubic, burst_bytes: Arc::new(burst_bytes.into()), min_rtt, mtu: 1452 }, now)
    }

    #[test]
    fn the_cap_grows_with_the_round_trip_time() {
        let window = |burst, ms| controller(burst, Duration::from_millis(ms)).0.window();
        assert_eq!(window(100_000, 0), 100_000);
        assert_eq!(window(100_000, 10), 500_000);
        assert_eq!(window(100_000, 100), INITIAL_WINDOW_BYTES);
        assert_eq!(window(NO_CAP, 100), INITIAL_WINDOW_BYTES);
    }

    #[test]
    fn the_first_loss_shrinks_a_capped_window() {
        let (mut controller, now) = controller(100_000, Duration::ZERO);
        controller.on_congestion_event(now, now, false, 1452);
        assert_eq!(controller.window(), 70_000);
    }
}
