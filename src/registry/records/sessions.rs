//! Each caller's Kafka client and producers, kept between its requests.
//!
//! A request has a producer to itself. The broker rejects whole batches, so a shared producer would
//! let one request's invalid record fail another request.

use std::{sync::Arc, time::Duration};

use ottla_client::{Client, ClientConfig, Delivery, Producer, ProducerConfig, Record};
use ottla_core::{
    http::Caller,
    service::{Actor, Host},
};
use ottla_service::CallerCache;
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};

use super::failure::{TOO_MANY_REQUESTS, from_kafka, from_send};
use crate::{
    connect,
    error::{ApiError, code},
    service::Share,
};

/// The cached sessions. A further one replaces the least recently used.
const SESSIONS: usize = 128;
/// The produce requests of one caller that run concurrently. Further ones wait.
const PRODUCERS: usize = 8;
/// The same for all callers.
const NODE_PRODUCERS: usize = 32;
/// The bound on each Kafka operation, and on the wait for a producer.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
/// The encoded records of one request.
pub(super) const REQUEST_BYTES: usize = 32 << 20;

pub(super) fn client_config(host: &dyn Host) -> ClientConfig {
    ClientConfig {
        bootstrap: host.bootstrap_servers(),
        operation_timeout: TIMEOUT,
        request_timeout: TIMEOUT / 2,
        // Another node may have just created the topic.
        unknown_topic_patience: Duration::from_millis(300),
        ..ClientConfig::default()
    }
}

pub(super) struct Sessions {
    host: Arc<dyn Host>,
    cache: CallerCache<Arc<Session>>,
    turns: Arc<Semaphore>,
}

impl Sessions {
    pub(super) fn new(host: Arc<dyn Host>) -> Self {
        let turns = Arc::new(Semaphore::new(NODE_PRODUCERS));
        Self { host, cache: CallerCache::new(SESSIONS), turns }
    }

    /// A client that is not cached.
    pub(super) fn new_client(&self, caller: &Caller) -> Result<Client, ApiError> {
        connect::client_of(&self.host, Actor::Caller(caller.clone()), client_config(&*self.host))
            .map_err(|error| from_kafka(&error))
    }

    pub(super) fn of(&self, caller: &Caller) -> Result<Arc<Session>, ApiError> {
        let session = |client: &Client| {
            Arc::new(Session {
                client: client.clone(),
                idle: Mutex::default(),
                turns: Semaphore::new(PRODUCERS),
                node_turns: Arc::clone(&self.turns),
            })
        };
        self.cache.get_or_create(caller, || self.new_client(caller), session)
    }
}

pub(super) struct Session {
    pub(super) client: Client,
    idle: Mutex<Vec<Producer>>,
    turns: Semaphore,
    node_turns: Arc<Semaphore>,
}

/// A produce request's share of the caller's and the node's limits.
pub(super) struct Admission<'a> {
    _caller: SemaphorePermit<'a>,
    _node: SemaphorePermit<'a>,
}

/// A record, and its partition if the caller chose one.
pub(super) struct Outgoing {
    pub(super) partition: Option<i32>,
    pub(super) record: Record,
}

/// Returns a producer to its session, also if the request is cancelled. A new one would open further
/// connections.
struct Lease<'a> {
    session: &'a Session,
    producer: Option<Producer>,
}

impl Drop for Lease<'_> {
    fn drop(&mut self) {
        self.session.idle.lock().extend(self.producer.take());
    }
}

impl Session {
    /// Admits a produce request. It must precede the encoding, because a schema's defaults can make
    /// the records of a waiting request much larger than its body.
    pub(super) async fn admit(&self) -> Result<Admission<'_>, ApiError> {
        let admission = async {
            let caller = self.turns.acquire().await.ok()?;
            Some(Admission { _caller: caller, _node: self.node_turns.acquire().await.ok()? })
        };
        timeout(TIMEOUT, admission).await.ok().flatten().ok_or_else(|| {
            let message = "No record was written, because too many earlier requests are still in \
                           progress; retry later";
            ApiError::new(TOO_MANY_REQUESTS, message)
        })
    }

    /// Writes records idempotently with `acks=all`, and returns the outcome of each.
    pub(super) async fn produce(
        &self,
        _admission: Admission<'_>,
        share: &Share,
        topic: &str,
        records: Vec<Outgoing>,
    ) -> Result<Vec<Result<Delivery, ApiError>>, ApiError> {
        let bytes = records.iter().map(|it| it.record.size_bytes()).sum();
        let _memory = share.reserve(bytes).ok_or_else(|| {
            let message = "No record was written, because the node holds too many requests in \
                           memory; retry shortly";
            ApiError::new(code::UNAVAILABLE, message)
        })?;
        let mut lease = Lease { session: self, producer: self.idle.lock().pop() };
        let producer = lease.producer.get_or_insert_with(|| self.new_producer());
        let mut receipts = Vec::with_capacity(records.len());
        let mut routing_error = None;
        for Outgoing { partition, record } in records {
            // Each further record would wait for the same missing topic.
            let receipt = match &routing_error {
                None => producer.send(topic, partition, record).await.map_err(|error| {
                    let message = format!("The record was not written: {error}");
                    ApiError::new(from_kafka(&error).code, message)
                }),
                Some(error) => Err(ApiError::clone(error)),
            };
            routing_error = receipt.as_ref().err().cloned();
            receipts.push(receipt);
        }
        producer.flush().await;
        let mut outcomes = Vec::with_capacity(receipts.len());
        for receipt in receipts {
            outcomes.push(match receipt {
                Ok(mut receipt) => receipt.outcome().await.map_err(|failed| from_send(&failed)),
                Err(error) => Err(error),
            });
        }
        Ok(outcomes)
    }

    fn new_producer(&self) -> Producer {
        let config = ProducerConfig {
            batch_bytes: 64 << 10,
            request_bytes: REQUEST_BYTES,
            buffer_bytes: REQUEST_BYTES,
            delivery_timeout: TIMEOUT,
            ..ProducerConfig::default()
        };
        Producer::new(self.client.clone(), config)
    }
}
