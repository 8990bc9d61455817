//! A connection, as the transport holds it.

use std::{any::Any, fmt, net::SocketAddr, sync::Arc};

use bytes::Bytes;
use quinn_proto::{self as proto, ConnectionError, ConnectionStats, Dir, StreamId, VarInt};
use tokio::sync::Notify;

use super::{
    RecvStream, SendStream, driver,
    state::{Core, State, TRANSMIT_BYTES},
};

/// A QUIC connection. It closes once it has no clone and no stream.
#[derive(Clone)]
pub(crate) struct Connection(Arc<Owner>);

struct Owner(Arc<Core>);

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.close(VarInt::from_u32(0), Bytes::new());
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Connection").field(&self.stable_id()).finish()
    }
}

impl Connection {
    pub(super) fn start(core: Arc<Core>) -> Self {
        driver::spawn(Arc::clone(&core));
        Self(Arc::new(Owner(core)))
    }

    pub(super) fn core(&self) -> &Core {
        &self.0.0
    }

    /// Differs from that of every other connection that exists.
    pub(crate) fn stable_id(&self) -> usize {
        Arc::as_ptr(&self.0).addr()
    }

    pub(crate) fn inspect<T>(&self, read: impl FnOnce(&proto::Connection) -> T) -> T {
        read(&self.core().state.lock().proto)
    }

    /// Changes a limit, and sends what follows from that.
    pub(crate) fn configure(&self, change: impl FnOnce(&mut proto::Connection)) {
        change(&mut self.core().state.lock().proto);
        self.core().wake_driver();
    }

    pub(crate) fn stats(&self) -> ConnectionStats {
        self.inspect(proto::Connection::stats)
    }

    pub(crate) fn remote_address(&self) -> SocketAddr {
        self.inspect(proto::Connection::remote_address)
    }

    /// The peer's certificate chain.
    pub(crate) fn peer_identity(&self) -> Option<Box<dyn Any>> {
        self.inspect(|proto| proto.crypto_session().peer_identity())
    }

    pub(crate) fn close_reason(&self) -> Option<ConnectionError> {
        self.core().state.lock().error.clone()
    }

    /// Moves its driver to the data runtime, if the node has one.
    pub(crate) fn move_to_data_runtime(&self) {
        self.core().move_to_data();
    }

    pub(crate) fn close(&self, code: VarInt, reason: &[u8]) {
        self.core().close(code, Bytes::copy_from_slice(reason));
    }

    /// Sends a QUIC datagram. Returns false if the connection is closed, or the peer accepts none.
    pub(crate) fn send_datagram(&self, datagram: Bytes) -> bool {
        let state = &mut *self.core().state.lock();
        let is_queued =
            state.error.is_none() && state.proto.datagrams().send(datagram, true).is_ok();
        self.core().transmit_now(state, TRANSMIT_BYTES);
        is_queued
    }

    /// Waits until `take` returns a value. It is called once more after the close, so that what has
    /// arrived can still be taken.
    async fn until<T>(
        &self,
        signal: &Notify,
        mut take: impl FnMut(&mut State) -> Option<T>,
    ) -> Result<T, ConnectionError> {
        loop {
            let signalled = signal.notified();
            {
                let state = &mut *self.core().state.lock();
                if let Some(outcome) = take(state).map(Ok).or_else(|| state.error.clone().map(Err))
                {
                    return outcome;
                }
            }
            signalled.await;
        }
    }

    /// Waits until the peer has responded to the handshake, or the connection has failed.
    pub(crate) async fn responded(&self) {
        drop(self.until(&self.core().changed, |state| state.has_response.then_some(())).await);
    }

    /// Waits for the end of the handshake.
    pub(crate) async fn established(self) -> Result<Self, ConnectionError> {
        self.until(&self.core().changed, |state| state.is_established.then_some(())).await?;
        Ok(self)
    }

    pub(crate) async fn closed(&self) -> ConnectionError {
        let Err(error) =
            self.until(&self.core().closed, |_| None::<std::convert::Infallible>).await;
        error
    }

    /// The latest QUIC datagram that is not empty, and has not been read.
    pub(crate) async fn read_datagram(&self) -> Result<Bytes, ConnectionError> {
        self.until(&self.core().changed, |state| state.datagram.take()).await
    }

    async fn open(&self, direction: Dir) -> Result<StreamId, ConnectionError> {
        let open = |state: &mut State| match state.error {
            None => state.proto.streams().open(direction),
            Some(_) => None,
        };
        self.until(&self.core().changed, open).await
    }

    async fn accept(&self, direction: Dir) -> Result<StreamId, ConnectionError> {
        let accept = |state: &mut State| {
            let id = state.proto.streams().accept(direction)?;
            // The peer may be owed credit for another stream.
            self.core().transmit_later(state);
            Some(id)
        };
        self.until(&self.core().changed, accept).await
    }

    fn both_sides(&self, id: StreamId) -> (SendStream, RecvStream) {
        (SendStream::new(self.clone(), id), RecvStream::new(self.clone(), id))
    }

    pub(crate) async fn open_uni(&self) -> Result<SendStream, ConnectionError> {
        let id = self.open(Dir::Uni).await?;
        Ok(SendStream::new(self.clone(), id))
    }

    pub(crate) async fn open_bi(&self) -> Result<(SendStream, RecvStream), ConnectionError> {
        Ok(self.both_sides(self.open(Dir::Bi).await?))
    }

    pub(crate) async fn accept_uni(&self) -> Result<RecvStream, ConnectionError> {
        let id = self.accept(Dir::Uni).await?;
        Ok(RecvStream::new(self.clone(), id))
    }

    pub(crate) async fn accept_bi(&self) -> Result<(SendStream, RecvStream), ConnectionError> {
        Ok(self.both_sides(self.accept(Dir::Bi).await?))
    }
}
