//! The queries that stream to one client: their limits, their registry and their end.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, OptionFuture},
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};

use super::{Batch, Ending, Options, QueryKind, ResultRow, User, access::Grant};
use crate::{
    model::{Error, Result},
    runtime::SharedStatistics,
};

/// A place among the concurrent queries of one kind.
pub(super) type Slot = OwnedSemaphorePermit;

pub(super) type RowBatches = BoxStream<'static, Result<Vec<ResultRow>>>;

pub(super) struct Transients {
    push: Limit,
    pull: Limit,
    ad_hoc: Limit,
    listed: Mutex<BTreeMap<String, Arc<Transient>>>,
    stopping: watch::Sender<bool>,
}

struct Limit {
    slots: Arc<Semaphore>,
    count: usize,
    key: &'static str,
}

/// A push query, an ad-hoc query or a `PRINT`, which can be listed and closed.
pub(super) struct Transient {
    pub(super) id: String,
    pub(super) user: User,
    pub(super) statement: String,
    pub(super) sources: Vec<String>,
    /// The rows that were sent.
    pub(super) rows: AtomicU64,
    pub(super) statistics: SharedStatistics,
    pub(super) closed: Notify,
    /// Notified when the query has stopped.
    pub(super) ended: Notify,
}

/// A query's entry in the listing, which lasts as long as this value.
pub(super) struct Listed {
    pub(super) query: Arc<Transient>,
    transients: Arc<Transients>,
}

/// What a running query holds.
pub(super) struct Supervision {
    pub(super) slot: Slot,
    pub(super) grant: Grant,
    pub(super) listing: Option<Transient>,
    pub(super) limit: Option<u64>,
}

struct Supervised {
    batches: RowBatches,
    interrupted: BoxFuture<'static, Result<Batch>>,
    remaining: Option<u64>,
    listing: Option<Listed>,
    _slot: Slot,
}

impl Transients {
    pub(super) fn new(options: &Options) -> Self {
        let limit = |count: usize, key| Limit {
            slots: Arc::new(Semaphore::new(count.min(Semaphore::MAX_PERMITS))),
            count,
            key,
        };
        Self {
            push: limit(options.max_push_queries, "ksql.max.push.queries"),
            pull: limit(options.max_pull_queries, "ksql.query.pull.max.concurrent.requests"),
            ad_hoc: limit(options.max_ad_hoc_queries, "ottla.sql.adhoc.max.queries"),
            listed: Mutex::default(),
            stopping: watch::Sender::new(false),
        }
    }

    pub(super) fn admit(&self, kind: QueryKind) -> Result<Slot> {
        let (Limit { slots, count, key }, noun) = match kind {
            QueryKind::Pull => (&self.pull, "pull queries"),
            QueryKind::AdHoc => (&self.ad_hoc, "ad-hoc queries"),
            _ => (&self.push, "push queries, PRINT and ASSERT statements, and insert streams"),
        };
        Arc::clone(slots).try_acquire_owned().map_err(|_| {
            Error::retriable(format!(
                "this server is at its limit of {count} {noun}; try again later, or raise {key}"
            ))
        })
    }

    /// An unquoted ID arrives in upper case.
    pub(super) fn find(&self, id: &str) -> Option<Arc<Transient>> {
        self.listed.lock().values().find(|query| query.id.eq_ignore_ascii_case(id)).cloned()
    }

    pub(super) fn list(&self) -> Vec<Arc<Transient>> {
        self.listed.lock().values().cloned().collect()
    }

    pub(super) fn enlist(self: &Arc<Self>, query: Transient) -> Listed {
        let query = Arc::new(query);
        self.listed.lock().insert(query.id.clone(), Arc::clone(&query));
        Listed { query, transients: Arc::clone(self) }
    }

    pub(super) fn close(&self, id: &str) {
        if let Some(query) = self.listed.lock().remove(id) {
            query.closed.notify_one();
        }
    }

    pub(super) fn stop_all(&self) {
        self.stopping.send_replace(true);
    }

    /// Completes when the server stops.
    pub(super) fn stopped(&self) -> impl Future<Output = Error> + Send + use<> {
        let mut stopping = self.stopping.subscribe();
        async move {
            drop(stopping.wait_for(|is_stopping| *is_stopping).await);
            Error::retriable("the server is stopping; run the query again on another server")
        }
    }

    /// Passes `batches` on until the limit, a close, a revocation or a shutdown.
    pub(super) fn supervise(
        self: &Arc<Self>,
        batches: RowBatches,
        supervision: Supervision,
    ) -> BoxStream<'static, Result<Batch>> {
        let Supervision { slot, grant, listing, limit } = supervision;
        let listing = listing.map(|query| self.enlist(query));
        let closable = listing.as_ref().map(|listed| Arc::clone(&listed.query));
        let stopped = self.stopped();
        let interrupted = async move {
            tokio::select! {
                Some(()) = OptionFuture::from(closable.as_ref().map(|it| it.closed.notified())) => {
                    Ok(Batch::End(Ending::Complete))
                }
                error = grant.lost() => Err(error),
                error = stopped => Err(error),
            }
        };
        let query = Supervised {
            batches,
            interrupted: interrupted.boxed(),
            remaining: limit,
            listing,
            _slot: slot,
        };
        stream::unfold(Some(query), |query| async {
            let mut query = query?;
            let item = query.next().await;
            let continues = matches!(item, Ok(Batch::Rows(_)));
            Some((item, continues.then_some(query)))
        })
        .boxed()
    }
}

impl Supervised {
    async fn next(&mut self) -> Result<Batch> {
        loop {
            if self.remaining == Some(0) {
                return Ok(Batch::End(Ending::LimitReached));
            }
            let rows = tokio::select! {
                biased;
                last = &mut self.interrupted => return last,
                rows = self.batches.next() => rows,
            };
            let Some(mut rows) = rows.transpose()? else { return Ok(Batch::End(Ending::Complete)) };
            if let Some(remaining) = &mut self.remaining {
                rows.truncate(usize::try_from(*remaining).unwrap_or(usize::MAX));
                *remaining -= rows.len() as u64;
            }
            if let Some(Listed { query, .. }) = &self.listing {
                query.rows.fetch_add(rows.len() as u64, Ordering::Relaxed);
            }
            if !rows.is_empty() {
                return Ok(Batch::Rows(rows));
            }
        }
    }
}

impl Drop for Listed {
    fn drop(&mut self) {
        self.transients.listed.lock().remove(&self.query.id);
        self.query.ended.notify_one();
    }
}
