//! Drives quinn-proto, which is QUIC without I/O, on a system or a simulated socket.
//!
//! quinn's own drivers pass every packet and every write to a task of the connection. Here the thread
//! that has the data does the work: a socket's reader decrypts what it has read, and a stream's writer
//! builds and sends its packets. A connection's own task (`driver`) handles its timers, and whatever is
//! too much for those threads.
//!
//! | File | Job |
//! |---|---|
//! | `endpoint` | One socket's connections: dials, accepts and routes |
//! | `reader`, `buffers` | Reading the socket, on whichever runtime suits the load |
//! | `connection`, `streams` | What the transport holds |
//! | `state` | A connection under its lock: packets in, packets out, wake-ups |
//! | `driver` | A connection's task |
//!
//! # Invariants
//! - Locks are taken in this order: a socket's buffers or a connection's state, then the endpoint's
//!   routes, then a connection's inbox. None is held over an `await` or any disk I/O.
//! - A reader never waits for a connection while it holds the buffers, so a busy connection delays
//!   no other's packets.
//! - Each change of a connection is followed by a transmit, on the same thread or by its driver.
//! - The driver's timer expires no later than the connection's next timeout.
//! - The control runtime polls no inline future, and leaves a data connection's bulk to its driver.

mod buffers;
mod connection;
mod driver;
mod endpoint;
mod meter;
mod reader;
mod state;
mod streams;

pub(super) use self::{
    connection::Connection,
    endpoint::{Endpoint, Incoming},
    meter::Meter,
    streams::{Flush, RecvStream, SendStream},
};

/// The time for quinn-proto. It is virtual in the simulation.
fn now() -> std::time::Instant {
    tokio::time::Instant::now().into_std()
}
