//! A connection under its lock: handles its packets, sends its packets, and wakes who waits for it.

use std::{
    cell::Cell,
    collections::BTreeMap,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::Waker,
};

use bytes::Bytes;
use futures::task::AtomicWaker;
use ottla_core::base::{Planted, Workload};
use ottla_handoff::poll_woken;
use parking_lot::{Mutex, MutexGuard};
use quinn_proto::{
    self as proto, ConnectionError, ConnectionEvent, ConnectionHandle, EndpointEvent, Event,
    StreamEvent, StreamId, VarInt,
};
use tokio::{sync::Notify, time::Sleep};

use super::{endpoint::Router, now};
use crate::udp::Full;

/// The most packets that wait for a connection, about 24 MB on Ethernet. Further ones are lost, as
/// in a full socket buffer, and the peer sends them again.
const INBOX_MAX: usize = 16 << 10;
/// The most packets of a data connection that the control runtime decrypts at a time. That covers
/// keep-alive packets and acknowledgements.
const CONTROL_PACKETS_MAX: usize = 2;
/// A connection that sends more than this at a time sends bulk data. A reader leaves that to the
/// driver, so that a leader encrypts on all cores.
const BULK_BYTES: usize = 16 << 10;
/// The most that one thread sends before it releases the lock.
pub(super) const TRANSMIT_BYTES: usize = 512 << 10;

thread_local! {
    /// Packets are built in this buffer, and sent from it.
    static PACKETS: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// What a connection's handles, its driver and its endpoint share.
pub(super) struct Core {
    pub(super) router: Arc<Router>,
    pub(super) state: Mutex<State>,
    pub(super) driver: AtomicWaker,
    /// Signals progress of the handshake, new streams, stream credit, a datagram, and the close.
    pub(super) changed: Notify,
    /// Signals only the close.
    pub(super) closed: Notify,
    handle: ConnectionHandle,
    /// The received packets that are not decrypted yet.
    inbox: Mutex<Vec<ConnectionEvent>>,
    /// Whether it belongs on the data runtime.
    is_data: AtomicBool,
}

pub(super) struct State {
    pub(super) proto: proto::Connection,
    /// Why it is closed.
    pub(super) error: Option<ConnectionError>,
    pub(super) has_response: bool,
    pub(super) is_established: bool,
    /// The latest QUIC datagram that was not empty. Each replaces the one before.
    pub(super) datagram: Option<Bytes>,
    /// The tasks that wait to read a stream, and those that wait to write one or for its end.
    pub(super) readers: BTreeMap<StreamId, Waker>,
    pub(super) writers: BTreeMap<StreamId, Waker>,
    /// The driver's timer. Any thread may make it earlier, and only the driver makes it later, so
    /// that most packets do not touch it.
    pub(super) timer: Option<Pin<Box<Sleep>>>,
    /// Packets that wait for space in a send buffer.
    pub(super) blocked: Option<Blocked>,
    /// Whether the endpoint has forgotten it.
    pub(super) is_released: bool,
    /// The readers to wake, which are collected so that they can run without the lock.
    readable: Vec<Waker>,
    /// Changes places with the inbox.
    packets: Vec<ConnectionEvent>,
    /// The threads that will transmit once their inline readers have run.
    attendants: u32,
    /// Whether the last transmit exceeded [`BULK_BYTES`].
    is_sending_bulk: bool,
    /// For the meter.
    steps: u32,
}

pub(super) struct Blocked {
    pub(super) transmit: proto::Transmit,
    pub(super) contents: Vec<u8>,
    pub(super) full: Full,
}

impl Core {
    /// For a connection whose driver starts on the current runtime.
    pub(super) fn new(
        router: Arc<Router>,
        handle: ConnectionHandle,
        proto: proto::Connection,
    ) -> Arc<Self> {
        let state = State {
            proto,
            error: None,
            has_response: false,
            is_established: false,
            datagram: None,
            readers: BTreeMap::new(),
            writers: BTreeMap::new(),
            timer: None,
            blocked: None,
            is_released: false,
            readable: Vec::new(),
            packets: Vec::new(),
            attendants: 0,
            is_sending_bulk: false,
            steps: 0,
        };
        Arc::new(Self {
            is_data: AtomicBool::new(router.current_workload() == Workload::Data),
            router,
            state: Mutex::new(state),
            driver: AtomicWaker::new(),
            changed: Notify::new(),
            closed: Notify::new(),
            handle,
            inbox: Mutex::default(),
        })
    }

    pub(super) fn workload(&self) -> Workload {
        if self.is_data.load(Relaxed) { Workload::Data } else { Workload::Control }
    }

    pub(super) fn move_to_data(&self) {
        self.is_data.store(true, Relaxed);
        self.wake_driver();
    }

    pub(super) fn wake_driver(&self) {
        self.driver.wake();
    }

    /// Has the connection transmit soon, after a change that may need a packet.
    pub(super) fn transmit_later(&self, state: &State) {
        if state.attendants == 0 {
            self.wake_driver();
        }
    }

    /// Sends up to about `max_bytes` on this thread, and leaves the rest to the driver.
    pub(super) fn transmit_now(&self, state: &mut State, max_bytes: usize) {
        let has_more = self.transmit(state, max_bytes);
        if has_more || state.blocked.is_some() || state.is_released {
            self.wake_driver();
        }
    }

    /// Moves `packets` to the inbox.
    pub(super) fn enqueue(&self, packets: &mut Vec<ConnectionEvent>) {
        let mut inbox = self.inbox.lock();
        packets.truncate(INBOX_MAX.saturating_sub(inbox.len()));
        inbox.append(packets);
    }

    /// Handles the inbox on the thread of a socket's reader, if that is cheaper than waking the driver.
    pub(super) fn receive_for(&self, reader: Workload) {
        let is_foreign = (reader, self.workload()) == (Workload::Control, Workload::Data);
        if is_foreign && self.inbox.lock().len() > CONTROL_PACKETS_MAX {
            return self.wake_driver();
        }
        // Another thread may be encrypting a large write.
        let state = self.state.try_lock();
        let Some(mut state) = state.filter(|state| state.is_established && !state.is_sending_bulk)
        else {
            return self.wake_driver();
        };
        self.receive(&mut state, reader);
        self.transmit_now(&mut state, BULK_BYTES);
    }

    /// Decrypts the inbox, and wakes the streams' readers. A data thread also polls those that are
    /// inline, without the lock. The caller must transmit next.
    pub(super) fn receive(&self, state: &mut MutexGuard<'_, State>, thread: Workload) {
        let State { proto, packets, steps, .. } = &mut **state;
        std::mem::swap(packets, &mut self.inbox.lock());
        if !packets.is_empty() {
            let _sample = self.router.meter.start(steps);
            packets.drain(..).for_each(|packet| proto.handle_event(packet));
        }
        self.dispatch(state);
        if (thread, self.workload()) == (Workload::Data, Workload::Data)
            && !state.readable.is_empty()
        {
            let readable = std::mem::take(&mut state.readable);
            // The acknowledgement and the flow control credit of their reads then share a packet.
            state.attendants += 1;
            MutexGuard::unlocked(state, || {
                poll_woken(|| readable.into_iter().for_each(Waker::wake));
            });
            state.attendants -= 1;
        }
    }

    /// Sends until about `max_bytes` are sent, and then does what follows from any change. Returns
    /// whether the driver has to continue.
    pub(super) fn transmit(&self, state: &mut State, max_bytes: usize) -> bool {
        let _sample = self.router.meter.start(&mut state.steps);
        state.readable.drain(..).for_each(Waker::wake);
        let socket = &self.router.socket;
        let (mut packets, mut sent_bytes) = (PACKETS.take(), 0);
        while state.blocked.is_none() && sent_bytes < max_bytes {
            packets.clear();
            let datagrams_max = socket.datagrams_max(state.proto.current_mtu());
            let Some(transmit) = state.proto.poll_transmit(now(), datagrams_max, &mut packets)
            else {
                break;
            };
            sent_bytes += transmit.size;
            if let Err(full) = socket.send(&transmit, &packets) {
                state.blocked = Some(Blocked { transmit, contents: packets.clone(), full });
            }
        }
        PACKETS.set(packets);
        state.is_sending_bulk = sent_bytes > BULK_BYTES;
        let has_reply = self.dispatch(state);
        state.readable.drain(..).for_each(Waker::wake);
        let due = state.proto.poll_timeout();
        // A pause for pacing is often over by now, and a timer would round it up to a millisecond.
        if has_reply || sent_bytes >= max_bytes || due.is_some_and(|due| due <= now()) {
            return true;
        }
        if let Some((timer, due)) = state.timer.as_mut().zip(due)
            && due < timer.deadline().into_std()
            && !Planted::of_process(&[((), "quic-timer-stays-late")]).is(())
        {
            // The timer keeps the driver's waker.
            timer.as_mut().reset(due.into());
        }
        false
    }

    /// Passes on the events for the endpoint and for waiting tasks. Returns whether the endpoint has
    /// replied, which may need a packet.
    fn dispatch(&self, state: &mut State) -> bool {
        let mut has_reply = false;
        while let Some(event) = state.proto.poll_endpoint_events() {
            if let Some(reply) = self.report(state, event) {
                state.proto.handle_event(reply);
                has_reply = true;
            }
        }
        while let Some(event) = state.proto.poll() {
            self.handle_event(state, event);
        }
        has_reply
    }

    pub(super) fn report(
        &self,
        state: &mut State,
        event: EndpointEvent,
    ) -> Option<ConnectionEvent> {
        if state.is_released {
            return None;
        }
        state.is_released = event.is_drained();
        self.router.handle_event(self.handle, event)
    }

    fn handle_event(&self, state: &mut State, event: Event) {
        match event {
            Event::Stream(StreamEvent::Readable { id }) => {
                return state.readable.extend(state.readers.remove(&id));
            }
            Event::Stream(
                StreamEvent::Writable { id }
                | StreamEvent::Finished { id }
                | StreamEvent::Stopped { id, .. },
            ) => return state.writers.remove(&id).into_iter().for_each(Waker::wake),
            Event::ConnectionLost { reason } => return self.fail(state, reason),
            Event::DatagramsUnblocked => return,
            Event::DatagramReceived => {
                let datagrams = std::iter::from_fn(|| state.proto.datagrams().recv());
                // An empty one is a keep-alive packet, for which no task needs to wake.
                let Some(latest) = datagrams.filter(|one| !one.is_empty()).last() else { return };
                state.datagram = Some(latest);
            }
            Event::HandshakeDataReady => state.has_response = true,
            Event::Connected => state.is_established = true,
            Event::Stream(StreamEvent::Opened { .. } | StreamEvent::Available { .. }) => {}
        }
        self.changed.notify_waiters();
    }

    /// Closes the connection, unless it is closed. Does no I/O, so that it can run in a destructor.
    pub(super) fn close(&self, code: VarInt, reason: Bytes) {
        let state = &mut *self.state.lock();
        state.proto.close(now(), code, reason);
        self.fail(state, ConnectionError::LocallyClosed);
        self.wake_driver();
    }

    /// Ends every wait with the first `error`.
    pub(super) fn fail(&self, state: &mut State, error: ConnectionError) {
        state.error.get_or_insert(error);
        for wakers in [&mut state.readers, &mut state.writers] {
            std::mem::take(wakers).into_values().for_each(Waker::wake);
        }
        self.changed.notify_waiters();
        self.closed.notify_waiters();
    }
}
