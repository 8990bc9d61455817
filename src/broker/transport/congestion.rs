//! Cubic congestion control, capped so that a burst fits in the peer's UDP receive buffer.
//!
//! Between nearby nodes, nearly all data in flight waits in the receiver's socket buffer. If the
//! window exceeds that buffer, the end of each burst is dropped, and tail loss is recovered only
//! after a probe timeout (RFC 9002, 6.2). Cubic alone keeps growing the window back into that loss.
//!
//! A peer announces its buffer size in its first frame. There is no cap before that, nor for a peer
//! that was granted the full buffer.
//!
//! All senders to a socket share its buffer, and only the receiver knows how many there are. It
//! reports their number to each in a QUIC datagram (RFC 9221) of one byte.

use std::{
    any::Any,
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use quinn::congestion::{Controller, ControllerFactory, Cubic, CubicConfig};
use quinn_proto::RttEstimator;

use super::{endpoint::Shared, quic::Connection, socket::BUFFER_BYTES};

/// What may be in flight before the first acknowledgement; quinn's default of ten packets would
/// cost a large message several round trips.
const INITIAL_WINDOW_BYTES: u64 = 1 << 20;
/// With three replicas, two peers can start to send at any time.
const SENDERS_MIN: u64 = 2;
/// The smallest cap, in bytes and in datagrams. Loss detection needs several in flight.
const CAP_MIN_BYTES: u64 = 16 << 10;
const CAP_MIN_DATAGRAMS: u64 = 4;
/// How often a receiver counts its senders.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// quinn's pacer sends this much of a round trip's window in one burst.
const BURST_INTERVAL: Duration = Duration::from_millis(2);
const NO_CAP: u64 = u64::MAX;

/// Caps the window of `connection` for a peer whose receive buffer holds `buffer_bytes`.
pub(super) fn fit_to_buffer(connection: &Connection, buffer_bytes: u64) {
    if buffer_bytes < BUFFER_BYTES as u64
        && let Some(buffer) = peer_buffer(connection)
    {
        buffer.bytes.store(buffer_bytes, Relaxed);
    }
}

/// Applies a datagram of [`report_senders`]. Further bytes are for later releases.
pub(super) fn handle_report(connection: &Connection, report: &[u8]) {
    if let Some((senders, buffer)) = report.first().zip(peer_buffer(connection)) {
        buffer.senders.store(u64::from(*senders).max(SENDERS_MIN), Relaxed);
    }
}

fn peer_buffer(connection: &Connection) -> Option<Arc<PeerBuffer>> {
    // Only a clone of the controller can be downcast. It shares this with the original.
    let controller = connection.inspect(|proto| proto.congestion_state().clone_box());
    Some(controller.into_any().downcast::<CappedCubic>().ok()?.buffer)
}

/// Reports to the leaders that send to this node how many share a socket, if its buffer is small.
pub(super) async fn report_senders(shared: Arc<Shared>) {
    let small = shared.receive_buffer_bytes.filter(|bytes| *bytes < BUFFER_BYTES as u64);
    let Some(buffer_bytes) = small else { return };
    let mut totals = BTreeMap::<usize, u64>::new();
    loop {
        tokio::time::sleep(REPORT_INTERVAL).await;
        let before = std::mem::take(&mut totals);
        let mut sockets = BTreeMap::<u8, (Vec<Connection>, Vec<u64>)>::new();
        for (index, connection) in shared.dialed_bulk_connections() {
            let (id, total) = (connection.stable_id(), connection.stats().udp_rx.bytes);
            totals.insert(id, total);
            let bytes = total.saturating_sub(before.get(&id).copied().unwrap_or(0));
            // No cap affects a sender of less, so an idle one gets no report.
            if bytes >= CAP_MIN_BYTES {
                let (connections, received) = sockets.entry(index).or_default();
                connections.push(connection);
                received.push(bytes);
            }
        }
        for (connections, received) in sockets.values() {
            let report = Bytes::from(vec![count_senders(received, buffer_bytes)]);
            for connection in connections {
                // The next report replaces a lost one.
                connection.send_datagram(report.clone());
            }
        }
    }
}

/// Weighs each sender by its bytes, relative to the busiest one or a full buffer. Many light senders
/// therefore do not slow down a replica that catches up.
fn count_senders(received_bytes: &[u64], buffer_bytes: u64) -> u8 {
    let unit = received_bytes.iter().copied().fold(buffer_bytes.max(1), u64::max);
    u8::try_from(received_bytes.iter().sum::<u64>().div_ceil(unit)).unwrap_or(u8::MAX)
}

/// What a sender knows about its peer's receive buffer.
#[derive(Debug)]
struct PeerBuffer {
    bytes: AtomicU64,
    senders: AtomicU64,
}

impl PeerBuffer {
    fn new(bytes: u64) -> Arc<Self> {
        Arc::new(Self { bytes: bytes.into(), senders: SENDERS_MIN.into() })
    }
}

/// Creates the controllers of one connection. Each network path has its own, and the cap must outlast
/// a change of the peer's address.
#[derive(Debug)]
pub(super) struct Factory(Arc<PeerBuffer>);

impl Factory {
    pub(super) fn new() -> Self {
        Self(PeerBuffer::new(NO_CAP))
    }
}

impl ControllerFactory for Factory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(CappedCubic {
            cubic: cubic(INITIAL_WINDOW_BYTES, now, mtu),
            buffer: Arc::clone(&self.0),
            min_rtt: Duration::ZERO,
            mtu,
        })
    }
}

#[derive(Clone)]
struct CappedCubic {
    cubic: Cubic,
    buffer: Arc<PeerBuffer>,
    min_rtt: Duration,
    mtu: u16,
}

impl CappedCubic {
    /// On a long path most of the window is on the wire, so the cap grows with the round-trip time.
    fn cap(&self) -> u64 {
        let buffer_bytes = self.buffer.bytes.load(Relaxed);
        // quinn calls this three times per packet, and the divisions are slow.
        if buffer_bytes == NO_CAP {
            return NO_CAP;
        }
        let bursts = (self.min_rtt.as_micros() / BURST_INTERVAL.as_micros()).max(1);
        let share = buffer_bytes / self.buffer.senders.load(Relaxed);
        let burst_bytes = share.max(CAP_MIN_BYTES).max(CAP_MIN_DATAGRAMS * u64::from(self.mtu));
        burst_bytes.saturating_mul(u64::try_from(bursts).unwrap_or(u64::MAX))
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

/// The number of senders that the peer has reported.
#[cfg(test)]
pub(super) fn reported_senders(connection: &Connection) -> Option<u64> {
    Some(peer_buffer(connection)?.senders.load(Relaxed))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn controller(burst_bytes: u64, min_rtt: Duration) -> (CappedCubic, Instant) {
        let now = tokio::time::Instant::now().into_std();
        let cubic = cubic(INITIAL_WINDOW_BYTES, now, 1452);
        let buffer = PeerBuffer::new(burst_bytes.saturating_mul(SENDERS_MIN));
        (CappedCubic { cubic, buffer, min_rtt, mtu: 1452 }, now)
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
    fn busy_senders_divide_the_buffer_and_light_ones_do_not() {
        let window = |received: &[u64]| {
            let (controller, _) = controller(100_000, Duration::ZERO);
            controller.buffer.senders.store(count_senders(received, 200_000).into(), Relaxed);
            controller.window()
        };
        assert_eq!(window(&[5_000_000; 10]), 20_000);
        assert_eq!(window(&[5_000_000; 99]), CAP_MIN_BYTES);
        let mut catching_up = [100_000; 99];
        catching_up[0] = 50_000_000;
        assert_eq!(window(&catching_up), 100_000);
    }

    #[test]
    fn a_new_path_keeps_the_cap() {
        let (factory, now) = (Arc::new(Factory::new()), tokio::time::Instant::now().into_std());
        let first = Arc::clone(&factory).build(now, 1452).into_any();
        first.downcast_ref::<CappedCubic>().unwrap().buffer.bytes.store(200_000, Relaxed);
        assert_eq!(factory.build(now, 1452).window(), 100_000);
    }

    #[test]
    fn the_first_loss_shrinks_a_capped_window() {
        let (mut controller, now) = controller(100_000, Duration::ZERO);
        controller.on_congestion_event(now, now, false, 1452);
        assert_eq!(controller.window(), 70_000);
    }
}
