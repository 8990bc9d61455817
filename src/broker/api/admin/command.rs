//! The common steps of the commands that travel as JSON in a tagged field of DescribeQuorum.

use ottla_access::audit::{Entry, Kind, Outcome, resource_name};
use ottla_core::{
    protocol::ResponseError,
    security::{Operation, Resource},
};
use serde::{Serialize, de::DeserializeOwned};

use crate::pipeline::{audit::PendingEntry, error::WireError, request::RequestContext};

/// Checks that the caller may describe the cluster, and parses its request.
pub(super) fn decode<T: DeserializeOwned>(
    context: &RequestContext,
    field: &[u8],
    max_bytes: usize,
) -> Result<T, WireError> {
    context.authorize(Operation::Describe, Resource::CLUSTER)?;
    let request = (field.len() <= max_bytes).then(|| serde_json::from_slice(field).ok());
    request.flatten().ok_or_else(malformed)
}

pub(super) fn malformed() -> WireError {
    let message = "the request is malformed or too large; use the cluster's release";
    WireError::new(ResponseError::InvalidRequest, message)
}

pub(super) fn encode(result: &impl Serialize) -> Result<Vec<u8>, WireError> {
    serde_json::to_vec(result)
        .map_err(|error| WireError::new(ResponseError::UnknownServerError, error.to_string()))
}

/// A change to a topic that needs Alter on the cluster, as the audit log names it.
pub(super) struct Change<'a> {
    pub(super) action: &'static str,
    pub(super) topic: &'a str,
    pub(super) detail: String,
}

impl Change<'_> {
    fn entry(&self, kind: Kind, outcome: Outcome, detail: String) -> Entry {
        let resource = resource_name("topic", self.topic);
        Entry { resource, detail, ..Entry::new(kind, outcome, self.action) }
    }

    /// Authorizes the change, runs `work` and records its outcome.
    pub(super) async fn run<T>(
        self,
        context: &RequestContext,
        work: impl Future<Output = Result<T, WireError>>,
    ) -> Result<T, WireError> {
        if !context.may(Operation::Alter, Resource::CLUSTER) {
            let detail = format!("operation={}, {}", Operation::Alter, self.detail);
            context.record(self.entry(Kind::Denial, Outcome::Failure, detail));
            return Err(ResponseError::ClusterAuthorizationFailed.into());
        }
        context.authorize(Operation::Describe, Resource::topic(self.topic))?;
        let entry = self.entry(Kind::Change, Outcome::Unknown, self.detail.clone());
        let mut audit = PendingEntry::start(context, entry);
        let result = work.await;
        let code = result.as_ref().err().map(|error| error.code);
        let outcome = match code {
            None => Outcome::Success,
            Some(ResponseError::RequestTimedOut) => Outcome::Unknown,
            Some(_) => Outcome::Failure,
        };
        audit.set(outcome, code);
        result
    }
}
