//! Stores a connector's pinned columns, and the approvals of their changes, in the status topic.

use std::sync::Arc;

use futures::future::BoxFuture;
use ottla_connect_api::{Error, PinChanges, PinStore, Pins, Result, Review};

use super::{HerderError, codec::Entry, publisher::publish, shared::Shared, statuses::Key};

pub(super) async fn load(shared: &Shared, connector: &str) -> Result<Pins, HerderError> {
    shared.refresh_statuses().await?;
    Ok(shared.read(|state| state.statuses.pins(connector)))
}

/// Approves the connector's proposals, if `digest` identifies them.
pub(super) async fn approve(
    shared: &Shared,
    connector: &str,
    digest: &str,
) -> Result<(), HerderError> {
    let review = Review::new(&load(shared, connector).await?);
    if review.digest.as_deref() != Some(digest) {
        return Err(HerderError::OutdatedReview(connector.to_owned()));
    }
    let approvals = review.tables.into_iter().map(|reviewed| {
        let key = Key::Approval { connector: connector.to_owned(), table: reviewed.table };
        Entry::new(&key, &reviewed.pin_digest)
    });
    publish(shared, approvals.collect()).await
}

pub(super) struct Store {
    pub shared: Arc<Shared>,
    pub connector: String,
}

impl PinStore for Store {
    fn load(&self) -> BoxFuture<'_, Result<Pins>> {
        Box::pin(async { load(&self.shared, &self.connector).await.map_err(Error::retriable) })
    }

    fn store<'a>(&'a self, changes: &'a PinChanges) -> BoxFuture<'a, Result<()>> {
        let mut entries = Vec::new();
        for (table, pin) in changes {
            let (connector, table) = (self.connector.clone(), table.clone());
            let key = Key::Pin { connector: connector.clone(), table: table.clone() };
            match pin {
                Some(pin) => entries.push(Entry::new(&key, pin)),
                // A later pin of the table could have the same digest.
                None => entries
                    .extend([Key::Approval { connector, table }, key].iter().map(Entry::tombstone)),
            }
        }
        Box::pin(async { publish(&self.shared, entries).await.map_err(Error::retriable) })
    }
}
