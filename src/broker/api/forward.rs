//! Writes that reach a node that stops after others have taken over what it led.
//!
//! Whoever is turned away may pause: librdkafka for a tenth of a second, whatever it is told. So what an
//! idempotent producer sends goes on to the next leader, and the answer comes back the same way. One of
//! these answers tells who leads, and the producer writes there from then on: [`Referral`] says which.
//!
//! Those that do not look there, as Java's, or for which no moment was right are turned away
//! before the node goes. Producers that are not idempotent were told in time who leads next, and what they
//! sent could be doubled here.
//!
//! A producer counts its batches. So what a connection brings for a partition is forwarded one after the
//! other, and nothing after a batch that was refused. That one may be written all the same: librdkafka
//! would conclude so from the next acknowledgement, and report its records without their offsets.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use kafka_protocol::messages::{
    ApiKey, ProduceRequest, RequestKind, ResponseKind,
    produce_request::{PartitionProduceData, TopicProduceData},
    produce_response::PartitionProduceResponse,
};
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, oneshot},
    time::{Instant, sleep, timeout_at},
};

use super::{
    Context,
    produce::{self, Sender},
    referral::{Arrival, Referral},
};
use crate::{
    base::TopicPartition,
    protocol::{
        ResponseError,
        api::{self, FORWARDED},
        batch::Header,
        frame::LENGTH_BYTES,
    },
    replication::Carrier,
};

/// The first version of Produce in which topics have ids.
const VERSION: i16 = 13;
/// The acknowledgements that idempotent producers ask for.
const ALL: i16 = -1;
/// For how long at a time a node goes on forwarding, and how often.
const SPELL: Duration = Duration::from_millis(100);
const SPELLS_MAX: usize = 10;
/// How many batches are on their way at a time, and how large each may be: the next leader answers other
/// requests, too, and may have several nodes forward to it.
const BATCHES_MAX: usize = 16;
const BATCH_MAX_BYTES: usize = 2 << 20;

/// What this node forwards while it stops.
#[derive(Debug)]
pub(super) struct Forwarding {
    /// How many spells are over.
    spells: AtomicUsize,
    /// A batch was forwarded lately whose producer is not told yet who leads.
    is_needed: AtomicBool,
    room: Semaphore,
}

impl Default for Forwarding {
    fn default() -> Self {
        Self {
            spells: AtomicUsize::new(0),
            is_needed: AtomicBool::new(false),
            room: Semaphore::new(BATCHES_MAX),
        }
    }
}

impl Context {
    /// Whether writes are forwarded that this node does not lead any more.
    #[must_use]
    pub fn forwards(&self) -> bool {
        self.is_leaving() && self.forwarding.spells.load(Ordering::Relaxed) < SPELLS_MAX
    }

    /// Forwards for as long as there are producers to be told who leads, but not for long, and turns
    /// writers away from then on.
    pub async fn finish_forwarding(&self) {
        for _ in 0..SPELLS_MAX {
            sleep(SPELL).await;
            self.forwarding.spells.fetch_add(1, Ordering::Relaxed);
            if !self.forwarding.is_needed.swap(false, Ordering::Relaxed) {
                break;
            }
        }
        self.forwarding.spells.store(SPELLS_MAX, Ordering::Relaxed);
    }
}

/// What one connection brings for each partition while its node stops, in its order.
#[derive(Debug, Clone, Default)]
pub(super) struct Turns(Arc<Mutex<Lines>>);

#[derive(Debug, Default)]
struct Lines {
    /// Each ends with the last batch that came for its partition.
    last: BTreeMap<TopicPartition, oneshot::Receiver<Infallible>>,
    refused: BTreeSet<TopicPartition>,
    referral: Referral,
    /// The client does not look for a leader in acknowledgements.
    ignores_hints: bool,
}

/// The place of a batch among those of its connection for the same partition.
#[derive(Debug)]
pub(super) struct Turn {
    arrival: Arrival,
    records: Bytes,
    /// Of which the records are a part.
    _carrier: Carrier,
    before: Option<oneshot::Receiver<Infallible>>,
    _after: oneshot::Sender<Infallible>,
    turns: Turns,
}

impl Turns {
    /// The client has said what it is (KIP-511).
    pub(super) fn handle_software(&self, name: &str) {
        self.0.lock().ignores_hints = name == "apache-kafka-java";
    }

    /// Whether what comes now is forwarded where others lead.
    pub(super) fn is_forwarded(&self, context: &Context) -> bool {
        // After one spell all nodes know who leads, whichever of them the client asks.
        let is_first = || context.forwarding.spells.load(Ordering::Relaxed) == 0;
        context.forwards() && (is_first() || !self.0.lock().ignores_hints)
    }

    /// The place of a batch that comes now.
    pub(super) fn take(&self, partition: TopicPartition, records: Bytes, carrier: Carrier) -> Turn {
        let (after, next) = oneshot::channel();
        let mut lines = self.0.lock();
        Turn {
            arrival: lines.referral.handle_batch(partition, Instant::now()),
            records,
            _carrier: carrier,
            before: lines.last.insert(partition, next),
            _after: after,
            turns: self.clone(),
        }
    }

    /// A batch is refused, and so are all that come after it.
    pub(super) fn refuse(&self, partition: TopicPartition) {
        self.0.lock().refused.insert(partition);
    }

    fn is_refused(&self, partition: TopicPartition) -> bool {
        self.0.lock().refused.contains(&partition)
    }
}

impl Turn {
    /// Has the next leader append what this node has refused, if that was since it leads no more. What
    /// that one does not append in time stays refused, and the producer is to ask there itself.
    pub(super) async fn forward(
        mut self: Box<Self>,
        context: &Context,
        response: &mut PartitionProduceResponse,
    ) {
        let deadline = self.turns.0.lock().referral.deadline(self.arrival);
        let before = self.before.take();
        let forwarding = async {
            if let Some(before) = before {
                // It ends by being dropped.
                let _ = before.await;
            }
            if response.error_code == ResponseError::NotLeaderOrFollower.code()
                && let Some(appended) = self.send(context, deadline).await
            {
                *response = appended;
            }
        };
        let _ = timeout_at(deadline, forwarding).await;
        self.turns.0.lock().referral.handle_answer(self.arrival);
        if response.error_code == ResponseError::NotLeaderOrFollower.code() {
            self.turns.refuse(self.arrival.partition);
        }
    }

    /// Sends the batch to the next leader. `None` where that has not appended it, as far as is known.
    async fn send(&self, context: &Context, deadline: Instant) -> Option<PartitionProduceResponse> {
        let may_be_sent_again = Header::parse(&self.records).ok()?.has_producer();
        if !may_be_sent_again || self.records.len() > BATCH_MAX_BYTES {
            return None;
        }
        let partition = self.arrival.partition;
        let (leader, epoch) = context.current_leader(partition)?;
        if leader == context.node_id() || self.turns.is_refused(partition) {
            return None;
        }
        let request = RequestKind::Produce(self.request(deadline));
        let frame = api::encode_request(ApiKey::Produce, VERSION, 0, None, &request).ok()?;
        let _room = context.forwarding.room.acquire().await.ok()?;
        let answer = context.cluster.produce(leader, frame.slice(LENGTH_BYTES..), deadline).await?;
        let answer = api::decode_response(ApiKey::Produce, VERSION, answer).ok()?;
        let ResponseKind::Produce(mut answer) = answer.body else { return None };
        let mut answer = answer.responses.pop()?.partition_responses.pop()?;
        if answer.error_code != 0 || self.turns.is_refused(partition) {
            return None;
        }
        let Lines { referral, ignores_hints, .. } = &mut *self.turns.0.lock();
        if answer.current_leader.leader_id.0 == leader.wire() {
            referral.handle_connection(leader);
        }
        let is_told =
            !*ignores_hints && referral.handle_appended(self.arrival, leader, Instant::now());
        context.forwarding.is_needed.fetch_or(!is_told && !*ignores_hints, Ordering::Relaxed);
        answer.current_leader = produce::led_by(is_told.then_some((leader, epoch)));
        answer.unknown_tagged_fields.insert(FORWARDED, Bytes::new());
        Some(answer)
    }

    fn request(&self, deadline: Instant) -> ProduceRequest {
        let left_ms = deadline.saturating_duration_since(Instant::now()).as_millis();
        let data = PartitionProduceData::default()
            .with_index(self.arrival.partition.partition.0)
            .with_records(Some(self.records.clone()));
        let topic = TopicProduceData::default()
            .with_topic_id(self.arrival.partition.topic.0)
            .with_partition_data(vec![data]);
        ProduceRequest::default()
            .with_acks(ALL)
            .with_timeout_ms(i32::try_from(left_ms).unwrap_or(i32::MAX))
            .with_topic_data(vec![topic])
    }
}

/// Appends what another node forwards, as soon as this one leads. `None` where `frame` is no request to
/// produce.
pub async fn serve_forwarded(context: &Context, frame: Bytes) -> Option<Bytes> {
    let carrier = Carrier { bytes: frame.len(), memory: None };
    let request = api::decode_request(frame).ok()?;
    let version = request.version();
    let RequestKind::Produce(body) = request.body else { return None };
    let response =
        produce::start(context, body, carrier, version, "", Sender::Peer).await.await.ok()??;
    let response = ResponseKind::Produce(response);
    let frame = api::encode_response(ApiKey::Produce, version, 0, &response).ok()?;
    Some(frame.slice(LENGTH_BYTES..))
}
