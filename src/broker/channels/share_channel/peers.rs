//! Sends calls to other nodes. The calls that are queued for a node when its sender runs share a request.

use std::{collections::BTreeMap, mem, sync::Arc};

use ottla_cluster::ChannelCalls;
use ottla_coordinators::share::StateError;
use ottla_core::{base::NodeId, protocol::ResponseError};
use parking_lot::Mutex;
use tokio::{sync::oneshot, time::Instant};

use super::wire::{self, Call, Reply};

/// The limit on the size of a request and its response together, unless it has only one call. The
/// cluster plane allows 4 MiB for each.
const REQUEST_BYTES: usize = 3 << 20;

struct Queued {
    call: Call,
    deadline: Instant,
    reply: oneshot::Sender<Result<Reply, StateError>>,
}

pub(super) struct Peers {
    peer_calls: Arc<ChannelCalls>,
    /// A node has an entry while a task is about to send its calls.
    queued: Mutex<BTreeMap<NodeId, Vec<Queued>>>,
}

impl Peers {
    pub(super) fn new(peer_calls: Arc<ChannelCalls>) -> Self {
        Self { peer_calls, queued: Mutex::default() }
    }

    /// After `NetworkException`, the call may still take effect.
    pub(super) async fn call(
        self: &Arc<Self>,
        node: NodeId,
        call: Call,
        deadline: Instant,
    ) -> Result<Reply, StateError> {
        let (reply, response) = oneshot::channel();
        let is_first = {
            let mut queued = self.queued.lock();
            let queue = queued.entry(node).or_default();
            queue.push(Queued { call, deadline, reply });
            queue.len() == 1
        };
        if is_first {
            tokio::spawn(Arc::clone(self).flush(node));
        }
        response.await.unwrap_or_else(|_| Err(ResponseError::NetworkException.into()))
    }

    async fn flush(self: Arc<Self>, node: NodeId) {
        // The other partitions of a client's request are about to add their calls.
        tokio::task::yield_now().await;
        let queue = self.queued.lock().remove(&node).unwrap_or_default();
        let (mut request, mut request_bytes) = (Vec::new(), 0);
        for queued in queue {
            // An append waits for another topic, which must not delay acknowledgements.
            if matches!(queued.call, Call::Append(..)) {
                tokio::spawn(Arc::clone(&self).send(node, vec![queued]));
                continue;
            }
            let bytes = queued.call.max_bytes();
            if request_bytes + bytes > REQUEST_BYTES {
                tokio::spawn(Arc::clone(&self).send(node, mem::take(&mut request)));
                request_bytes = 0;
            }
            request_bytes += bytes;
            request.push(queued);
        }
        self.send(node, request).await;
    }

    async fn send(self: Arc<Self>, node: NodeId, mut request: Vec<Queued>) {
        request.retain(|queued| !queued.reply.is_closed());
        let Some(deadline) = request.iter().map(|queued| queued.deadline).max() else { return };
        let (calls, callers): (Vec<_>, Vec<_>) =
            request.into_iter().map(|queued| (queued.call, queued.reply)).unzip();
        let response = self.peer_calls.call(node, wire::encode_calls(calls), deadline).await;
        let replies = response.and_then(wire::decode_replies);
        let replies = replies.filter(|replies| replies.len() == callers.len());
        for (caller, reply) in callers.into_iter().zip(replies.unwrap_or_default()) {
            drop(caller.send(reply));
        }
    }
}
