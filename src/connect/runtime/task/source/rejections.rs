//! Lets an exact capture stop one table, instead of the task, at a record that cannot be converted.
//!
//! The capture has already read past that record. It learns of the rejection before a later poll, and
//! confirms it in a batch whose offsets have the table's need for a repair.
//!
//! Invariant: from the rejection until the confirmation, the topic's records and markers are discarded,
//! and nothing is passed to the writer. A commit therefore has the need, or precedes the record.

use std::{collections::BTreeSet, sync::Arc};

use futures::future::BoxFuture;
use ottla_client::Client;
use ottla_connect_api::{Error, OutputTopics, Result, Route};
use ottla_service::topic_log;

use super::{repairs, topics};
use crate::task::{
    keys,
    pipeline::{Pipeline, with_advice},
    supervisor::{Run, redact},
};

/// The cluster's topic configs. The simulation has no cluster.
pub(super) trait CleanupPolicies: Send + Sync {
    /// False for a topic that does not exist yet.
    fn is_compacted<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, Result<bool>>;
}

impl CleanupPolicies for Client {
    fn is_compacted<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            Ok(topic_log::exists(self, topic).await? && topics::is_compacted(self, topic).await?)
        })
    }
}

/// With the default, every rejected record fails the task.
#[derive(Default)]
pub(super) struct Rejections {
    pub(super) outputs: OutputTopics,
    /// `None` unless the source is an exact capture.
    policies: Option<Box<dyn CleanupPolicies>>,
    /// The topics, before the transforms, whose rejection the capture has not confirmed.
    unconfirmed: BTreeSet<Arc<str>>,
}

impl Rejections {
    pub(super) fn for_capture(
        outputs: OutputTopics,
        policies: impl CleanupPolicies + 'static,
    ) -> Self {
        Self { outputs, policies: Some(Box::new(policies)), unconfirmed: BTreeSet::new() }
    }

    pub(super) fn discards(&self, topic: &str) -> bool {
        self.unconfirmed.contains(topic)
    }

    pub(super) fn awaits_confirmation(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    pub(super) fn confirm(&mut self, withheld: &[Arc<str>]) {
        self.unconfirmed.retain(|topic| !withheld.contains(topic));
    }

    /// Passes the error of a record that may not be skipped to the capture. Returns the error if it must
    /// end the run instead.
    pub(super) async fn reject(
        &mut self,
        run: &Run,
        pipeline: &mut Pipeline,
        topic: Arc<str>,
        error: Error,
    ) -> Result<()> {
        // Any other kind of error, such as a rejected login, concerns every table.
        let (Error::Data(_), Some(policies)) = (&error, &self.policies) else {
            return Err(with_advice(error));
        };
        // A snapshot without markers would lack the deletes, which a failed task still has in its log.
        let is_repairable = match repairs::exclusive_route(run, pipeline, &topic).await? {
            Route::To(routed) if keys::topic(&routed).is_err() => false,
            Route::To(routed) => !policies.is_compacted(&routed).await?,
            Route::Dropped => true,
            Route::Mixed => false,
        };
        if !is_repairable {
            return Err(with_advice(error));
        }
        // The capture stores the message in its offset.
        self.outputs.reject(Arc::clone(&topic), redact(&run.prepared, error));
        self.unconfirmed.insert(topic);
        Ok(())
    }
}

/// The error to show after a poll has failed. A rejection that the capture has not accepted comes first,
/// because the later error may advise an offset that passes unwritten records.
pub(super) fn first_cause(outputs: &OutputTopics, error: Error) -> Error {
    match outputs.next_rejection() {
        Some((_, rejection)) if !matches!(error, Error::Retriable(_)) => with_advice(rejection),
        _ => error,
    }
}
