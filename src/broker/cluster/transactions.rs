//! Carries the calls of the transaction channel and the share channel. The payload is opaque here.
//!
//! A channel's calls to a peer share one stream. They are many and wait for flushes, so as ordinary
//! requests they would use up the streams that broker heartbeats need. A frame is a 64-bit call id and
//! a payload; an empty response payload rejects the call. Calls start in order and finish in any order.
//! The top bit of the id is set in the calls of the share channel.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::{Buf as _, Bytes};
use futures::{Stream as Frames, StreamExt as _, future::BoxFuture, stream};
use ottla_core::base::NodeId;
use ottla_transport::{Stream, StreamClass, StreamReceiver, StreamSender, Transport};
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout, timeout_at},
};

use super::LocalNode;

/// The limit on calls to one peer that are queued, and again on those in flight.
const MAX_CALLS: usize = 4_096;
const MAX_FRAME_BYTES: usize = 4 << 20;
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// A stream closes after this long without a call, which releases its connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves a peer's call, in bounded time. `None` rejects it.
pub(crate) type ServeCalls = Arc<dyn Fn(Bytes) -> BoxFuture<'static, Option<Bytes>> + Send + Sync>;

type Call = (Bytes, oneshot::Sender<Bytes>);

/// The users of the streams, each with its first call id.
#[derive(Debug, Clone, Copy)]
#[repr(u64)]
pub(crate) enum Channel {
    Transactions = 0,
    Shares = 1 << 63,
}

/// The calls of one channel, to and from this node's peers.
pub struct ChannelCalls {
    local: Arc<LocalNode>,
    channel: Channel,
    handler: OnceLock<ServeCalls>,
    /// The queue of each stream. A queue closes when its stream fails.
    queues: Mutex<BTreeMap<NodeId, mpsc::Sender<Call>>>,
}

impl ChannelCalls {
    pub(crate) fn new(local: Arc<LocalNode>, channel: Channel) -> Arc<Self> {
        Arc::new(Self { local, channel, handler: OnceLock::new(), queues: Mutex::default() })
    }

    /// Sets the handler for the calls of peers. Only the first one has an effect.
    pub fn serve(&self, serve: ServeCalls) {
        drop(self.handler.set(serve));
    }

    /// Returns the response of `node`. Without one, the call may still take effect.
    pub async fn call(&self, node: NodeId, request: Bytes, deadline: Instant) -> Option<Bytes> {
        // The peer would close the stream, and so fail the other calls.
        if request.len() + size_of::<u64>() > MAX_FRAME_BYTES {
            return None;
        }
        let (reply, response) = oneshot::channel();
        self.queue(node)?.try_send((request, reply)).ok()?;
        timeout_at(deadline, response).await.ok()?.ok().filter(|response| !response.is_empty())
    }

    fn queue(&self, node: NodeId) -> Option<mpsc::Sender<Call>> {
        let mut queues = self.queues.lock();
        if let Some(queue) = queues.get(&node).filter(|queue| !queue.is_closed()) {
            return Some(queue.clone());
        }
        let (queue, calls) = mpsc::channel(MAX_CALLS);
        tokio::spawn(send_calls(self.local.transport()?.clone(), node, self.channel, calls));
        queues.insert(node, queue.clone());
        Some(queue)
    }
}

/// Serves a peer's stream. While this node is starting, the peer sees the stream cancelled.
pub(super) fn accept(transactions: &ChannelCalls, shares: &ChannelCalls, stream: Stream) {
    if let Some((transactions, shares)) = transactions.handler.get().zip(shares.handler.get()) {
        tokio::spawn(serve_calls(Arc::clone(transactions), Arc::clone(shares), stream));
    }
}

/// Runs one stream until it is idle, or until it fails, which fails its calls.
async fn send_calls(
    transport: Transport,
    node: NodeId,
    channel: Channel,
    mut calls: mpsc::Receiver<Call>,
) {
    let opened =
        transport.open(node, StreamClass::Transactions, Instant::now() + OPEN_TIMEOUT).await;
    drop(transport);
    let Ok(Stream { mut sender, receiver, .. }) = opened else { return };
    let in_flight = Mutex::new(BTreeMap::new());
    let write = async {
        for id in channel as u64.. {
            let (request, reply) = match timeout(IDLE_TIMEOUT, calls.recv()).await {
                Ok(call) => call?,
                Err(_) if in_flight.lock().is_empty() => break,
                Err(_) => continue,
            };
            // A call that its caller gave up on must not take effect later than it has to.
            if !reply.is_closed() && in_flight.lock().len() < MAX_CALLS {
                in_flight.lock().insert(id, reply);
                write_frame(&mut sender, id, request).await?;
            }
        }
        Some(())
    };
    let read = frames(receiver).for_each(|(id, response)| {
        if let Some(reply) = in_flight.lock().remove(&id) {
            drop(reply.send(response));
        }
        std::future::ready(())
    });
    tokio::select! {
        _ = write => {}
        () = read => {}
    }
}

async fn serve_calls(
    transactions: ServeCalls,
    shares: ServeCalls,
    Stream { mut sender, receiver, .. }: Stream,
) {
    let responses = frames(receiver).map(move |(id, request)| {
        let serve = if id < Channel::Shares as u64 { &transactions } else { &shares };
        let response = serve(request);
        async move { (id, response.await.unwrap_or_default()) }
    });
    let mut responses = pin!(responses.buffer_unordered(MAX_CALLS));
    while let Some((id, response)) = responses.next().await {
        if write_frame(&mut sender, id, response).await.is_none() {
            return;
        }
    }
}

/// The call ids and payloads of a stream, up to its end or first error.
fn frames(receiver: StreamReceiver) -> impl Frames<Item = (u64, Bytes)> + Send {
    stream::unfold(receiver, |mut receiver| async move {
        let mut frame = receiver.read_frame(MAX_FRAME_BYTES).await.ok()??;
        Some(((frame.try_get_u64().ok()?, frame), receiver))
    })
}

async fn write_frame(sender: &mut StreamSender, id: u64, payload: Bytes) -> Option<()> {
    sender.write_frame(&mut [Bytes::copy_from_slice(&id.to_be_bytes()), payload]).await.ok()
}
