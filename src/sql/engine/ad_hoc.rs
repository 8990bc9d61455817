//! Admits and lists an ad-hoc query, and decides when it must stop.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::{StreamExt as _, TryStreamExt as _, future::OptionFuture, stream};
use ottla_service::security::Clients;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::{
    Batch, Ending, QueryKind, QueryListing, ResultRow, Rows, Session,
    access::{Grant, Needs},
    connect_error,
    properties::AD_HOC_TIMEOUT,
    query::random_id,
    session::Origin,
    state::State,
    transient::Transient,
};
use crate::{
    adhoc,
    model::{Error, Result},
};

/// No other listed query has it. A persistent query's ID is in upper case.
const ID_PREFIX: &str = "query_";
/// How long `TERMINATE` waits for a query's process to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

impl QueryListing {
    pub(crate) fn is_ad_hoc(&self) -> bool {
        self.id.starts_with(ID_PREFIX)
    }
}

impl Session {
    pub(super) async fn ad_hoc(&self, state: &State, origin: Origin<'_>) -> Result<Rows> {
        let (options, transients) = (&self.shared.options, &self.shared.transients);
        let slot = transients.admit(QueryKind::AdHoc)?;
        // The brokers authorize each of its requests, because it reads with the user's client.
        let grant = self.access.grant(Needs::default()).await?;
        let client = grant.client("ottla-sql-adhoc").await.map_err(connect_error)?;
        let mut catalog = state.catalog.clone();
        let topics = state.catalog.sources.values().map(|source| source.topic.as_str());
        let visible = self.access.visible(topics.collect()).await?;
        catalog.sources.retain(|_, source| visible.contains(&source.topic));
        let id = format!("{ID_PREFIX}{}", random_id());
        let (log, statistics) = options.runtime.logger(&id);
        *self.errors.lock() = statistics.clone().into();
        let listed =
            transients.enlist(Transient { statistics, ..self.listing(&id, origin, Vec::new()) });
        let query = Arc::clone(&listed.query);
        let request = adhoc::Request {
            text: origin.text.to_owned(),
            position: origin.position,
            catalog,
            client,
            registry: self.registry(),
            limits: options.ad_hoc_limits,
            on_rejected: Arc::new(move |rejected| log(&rejected)),
        };
        let choices = self.properties().ad_hoc_choices();
        let (warnings, interrupted) =
            (Arc::clone(&self.warnings), self.interruption(Arc::clone(&query), grant));
        // The slot is free before the listing reports the end.
        let adhoc::Response { columns, rows } =
            adhoc::query(request, choices, warnings, (slot, listed), interrupted).await?;
        let batches = rows.map_ok(move |rows| {
            query.rows.fetch_add(rows.len() as u64, Ordering::Relaxed);
            let row = |values| ResultRow { values, is_tombstone: false };
            Batch::Rows(rows.into_iter().map(row).collect())
        });
        let mut has_failed = false;
        let batches = batches.chain(stream::iter([Ok(Batch::End(Ending::Complete))]));
        let batches = batches.take_while(move |item| {
            std::future::ready(!std::mem::replace(&mut has_failed, item.is_err()))
        });
        Ok(Rows { id, kind: QueryKind::AdHoc, columns, keys: Vec::new(), batches: batches.boxed() })
    }

    /// Completes with the reason why a query must stop. Unlike a push query, a terminated one fails,
    /// because its result is incomplete.
    fn interruption(
        &self,
        query: Arc<Transient>,
        grant: Grant,
    ) -> impl Future<Output = Error> + Send + use<> {
        let (limit, stopped) =
            (self.properties().ad_hoc_timeout(), self.shared.transients.stopped());
        let (deadline, mut client) = (OptionFuture::from(limit.map(sleep)), self.client.clone());
        async move {
            tokio::select! {
                () = query.closed.notified() => Error::statement(format!(
                    "query {} was terminated, so its result is incomplete", query.id
                )),
                Some(()) = deadline => Error::statement(format!(
                    "the query exceeded its deadline of {} ms; make it read less, or raise \
                     {AD_HOC_TIMEOUT}",
                    limit.unwrap_or_default().as_millis()
                )),
                Some(_) = OptionFuture::from(client.as_mut().map(watch::Receiver::changed)) => {
                    Error::retriable("the query's client has disconnected")
                }
                error = grant.lost() => error,
                error = stopped => error,
            }
        }
    }

    /// For a caller that does not cancel its statements. Dropping the result stops their ad-hoc queries.
    pub(crate) fn watch_client(&mut self) -> watch::Sender<()> {
        let (connected, client) = watch::channel(());
        self.client = Some(client);
        connected
    }

    /// Ends a transient query. The slot of an ad-hoc query is then free.
    pub(super) async fn close(&self, query: &Transient) {
        self.shared.transients.close(&query.id);
        if query.id.starts_with(ID_PREFIX) {
            drop(timeout(STOP_TIMEOUT, query.ended.notified()).await);
        }
    }

    /// Ends the ad-hoc queries of this server that the user may manage, and counts them.
    pub(super) async fn terminate_ad_hoc_queries(&self) -> Result<usize> {
        let mut count = 0;
        for query in self.shared.transients.list() {
            if query.id.starts_with(ID_PREFIX) && self.access.may_manage(&query.user).await? {
                self.close(&query).await;
                count += 1;
            }
        }
        Ok(count)
    }
}
