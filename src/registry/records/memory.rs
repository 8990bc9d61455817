//! Charges a consumer's records to the `http.consumers` budget while the node holds them.
//!
//! Records can be fetched again, so a full budget first delays them: idle instances lose what they
//! have prefetched, and a consumer that still gets no memory drops its fetch and repeats it.

use std::{
    fmt, io,
    sync::{Arc, Weak},
};

use futures::future::BoxFuture;
use ottla_client::{Client, Connect, FetchMemory, HostConnect, Stream};
use ottla_core::{
    http::Caller,
    service::{Actor, Host},
};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    consumers::Instances,
    failure::from_kafka,
    sessions::{TIMEOUT, client_config},
};
use crate::{charge::Charge, connect, error::ApiError};

/// The estimated memory of a client with its tasks and its connections for metadata and the group.
const CLIENT_BYTES: usize = 64 << 10;
/// The same for a connection that fetches, and for a partition's positions and metadata.
const CONNECTION_BYTES: usize = 16 << 10;
const PARTITION_BYTES: usize = 1 << 10;
/// A full page, both decoded and as JSON.
const WORKING_MAX_BYTES: usize = 3 << 20;

/// What a fetch's charge includes for its pages. Otherwise fetches could fill the budget, and none
/// of them could be decoded.
pub(super) fn working_bytes(fetch_bytes: usize) -> usize {
    WORKING_MAX_BYTES.min(8 * fetch_bytes)
}

/// The estimated memory of a consumer without its records.
pub(super) fn consumer_bytes(client: &Client, partitions: usize) -> usize {
    let leaders = partitions.min(client.view().brokers.len()).max(1);
    CLIENT_BYTES + leaders * CONNECTION_BYTES + partitions * PARTITION_BYTES
}

/// The rejections of a consumer's records since its last page.
struct Shortage {
    first: Instant,
    last: Instant,
    error: ApiError,
}

/// The budget as one instance, tail or read uses it.
pub(super) struct Memory {
    host: Arc<dyn Host>,
    caller: Caller,
    /// The group or topic that the log names.
    object: String,
    instances: Weak<Instances>,
    /// Each charged fetch has a clone.
    fetches: Arc<()>,
    shortage: Mutex<Option<Shortage>>,
}

impl Memory {
    pub(super) fn new(
        host: Arc<dyn Host>,
        caller: Caller,
        object: &str,
        instances: &Arc<Instances>,
    ) -> Arc<Self> {
        Arc::new(Self {
            host,
            caller,
            object: object.to_owned(),
            instances: Arc::downgrade(instances),
            fetches: Arc::new(()),
            shortage: Mutex::default(),
        })
    }

    /// A client whose fetches are charged. Each Kafka consumer needs a new one, because its
    /// connections close only with its client.
    pub(super) fn client(self: &Arc<Self>) -> Result<Client, ApiError> {
        self.client_as(&self.caller)
    }

    /// The same for a later request of the principal, which may come from another address.
    pub(super) fn client_as(self: &Arc<Self>, caller: &Caller) -> Result<Client, ApiError> {
        let streams = HostConnect::new(&self.host, Actor::Caller(caller.clone()));
        let streams = Arc::new(ChargedConnect { streams, memory: Arc::clone(self) });
        connect::client_over(&self.host, streams, client_config(&*self.host))
            .map_err(|error| from_kafka(&error))
    }

    pub(super) fn holds_fetches(&self) -> bool {
        Arc::strong_count(&self.fetches) > 1
    }

    /// The latest rejection, if records are waiting for memory.
    pub(super) fn shortage(&self) -> Option<ApiError> {
        self.shortage.lock().as_ref().map(|shortage| shortage.error.clone())
    }

    /// Fails once if records have been rejected for [`TIMEOUT`].
    pub(super) fn check_shortage(&self) -> Result<(), ApiError> {
        let overdue = self.shortage.lock().take_if(|it| it.last - it.first >= TIMEOUT);
        overdue.map_or(Ok(()), |shortage| Err(shortage.error))
    }

    pub(super) fn end_shortage(&self) {
        *self.shortage.lock() = None;
    }

    pub(super) fn empty_charge(&self) -> Charge {
        Charge::for_consumer(&*self.host, &self.caller, &self.object)
    }

    /// Admits a new consumer.
    pub(super) fn admit(&self, bytes: usize) -> Result<Charge, ApiError> {
        self.evicting(|| self.empty_charge().admit(bytes))
    }

    pub(super) fn resize(&self, charge: &mut Charge, bytes: usize) -> Result<(), ApiError> {
        self.evicting(|| charge.try_resize(bytes))
    }

    /// Resizes a charge for records. If it returns false, they must be dropped and fetched again.
    pub(super) fn fit_records(&self, charge: &mut Charge, bytes: usize) -> bool {
        let Err(error) = self.resize(charge, bytes) else { return true };
        let (mut shortage, last) = (self.shortage.lock(), Instant::now());
        let first = shortage.as_ref().map_or(last, |shortage| shortage.first);
        *shortage = Some(Shortage { first, last, error });
        false
    }

    fn evicting<T>(&self, mut request: impl FnMut() -> Result<T, ApiError>) -> Result<T, ApiError> {
        request().or_else(|error| {
            let has_freed = self.instances.upgrade().is_some_and(|it| it.drop_prefetched());
            if has_freed { request() } else { Err(error) }
        })
    }
}

impl FetchMemory for Memory {
    fn reserve(&self, bytes: usize) -> Option<Box<dyn Send>> {
        let (mut charge, working) = (self.empty_charge(), working_bytes(bytes));
        // The margin remains for smaller fetches, and for pages that exceed their estimate.
        if !self.fit_records(&mut charge, bytes + working + working / 2) {
            return None;
        }
        charge.resize(bytes + working);
        Some(Box::new((charge, Arc::clone(&self.fetches))))
    }
}

struct ChargedConnect {
    streams: HostConnect,
    memory: Arc<Memory>,
}

impl fmt::Debug for ChargedConnect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.streams, f)
    }
}

impl Connect for ChargedConnect {
    fn connect<'a>(
        &'a self,
        host: &'a str,
        port: u16,
    ) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        self.streams.connect(host, port)
    }

    fn fetch_memory(&self) -> Option<Arc<dyn FetchMemory>> {
        Some(Arc::clone(&self.memory) as Arc<dyn FetchMemory>)
    }
}
