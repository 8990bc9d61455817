//! Finds group and transaction coordinators, and remembers them between calls.

use kafka_protocol::{
    ResponseError,
    messages::{ApiKey, FindCoordinatorRequest},
    protocol::{Message as _, Request, VersionRange},
};

use super::{
    admin::words,
    cluster::{Client, Lane, Target},
    error::ClientError,
    network::codec::text,
    retrying,
    wire::Error as WireError,
};

/// The `key_type` of FindCoordinator.
#[derive(Debug, Clone, Copy)]
pub(crate) enum KeyType {
    Group = 0,
    Transaction = 1,
}

impl Client {
    /// The node that coordinates `group`. Makes one attempt.
    pub(crate) async fn coordinator(&self, group: &str) -> Result<i32, ClientError> {
        self.find_coordinator(KeyType::Group, group).await
    }

    async fn find_coordinator(&self, key_type: KeyType, key: &str) -> Result<i32, ClientError> {
        let api = ApiKey::FindCoordinator;
        let build = |version| {
            let request = FindCoordinatorRequest::default().with_key_type(key_type as i8);
            Ok(if version >= 4 {
                request.with_coordinator_keys(vec![text(key)])
            } else {
                request.with_key(text(key))
            })
        };
        let response = self
            .call_versioned::<FindCoordinatorRequest, FindCoordinatorRequest>(
                Target::Any,
                Lane::GENERAL,
                FindCoordinatorRequest::VERSIONS,
                build,
            )
            .await?;
        let (code, message, node) = match response.coordinators.first() {
            Some(found) => (found.error_code, &found.error_message, found.node_id),
            None => (response.error_code, &response.error_message, response.node_id),
        };
        if code == ResponseError::CoordinatorNotAvailable.code() {
            // This broker may be isolated, so the next attempt asks another.
            self.invalidate();
        }
        ClientError::check(api, code, words(message), || key.to_owned())?;
        Ok(node.0)
    }
}

/// The coordinator of one group or transactional id.
#[derive(Debug)]
pub(crate) struct Coordinator {
    client: Client,
    lane: Lane,
    key_type: KeyType,
    key: String,
    node: Option<i32>,
}

impl Coordinator {
    pub(crate) fn new(client: &Client, lane: Lane, key_type: KeyType, key: &str) -> Self {
        Self { client: client.clone(), lane, key_type, key: key.to_owned(), node: None }
    }

    pub(crate) fn key(&self) -> &str {
        &self.key
    }

    /// The coordinator's node id, from the cache or from one lookup.
    pub(crate) async fn node(&mut self) -> Result<i32, ClientError> {
        let node = match self.node {
            Some(node) => node,
            None => self.client.find_coordinator(self.key_type, &self.key).await?,
        };
        Ok(*self.node.insert(node))
    }

    /// Makes the next call look up the coordinator again.
    pub(crate) const fn forget(&mut self) {
        self.node = None;
    }

    /// Sends `request` once. `error_code` extracts the error from the response.
    pub(crate) async fn call_once<R: Request>(
        &mut self,
        versions: VersionRange,
        request: &R,
        error_code: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, ClientError> {
        let target = Target::Node(self.node().await?);
        let called =
            self.client.call_versioned::<R, &R>(target, self.lane, versions, |_| Ok(request));
        let result = called.await.and_then(|response| {
            let api = super::network::codec::key_of::<R>();
            ClientError::check(api, error_code(&response), None, || self.key.clone())?;
            Ok(response)
        });
        if let Err(error) = &result
            && error.is_retriable()
            && error.wire() != Some(WireError::ConcurrentTransactions)
        {
            self.forget();
        }
        result
    }

    /// Like [`Coordinator::call_once`], with retries until the operation timeout.
    pub(crate) async fn call<R: Request>(
        &mut self,
        versions: VersionRange,
        request: &R,
        error_code: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, ClientError> {
        let client = self.client.clone();
        retrying!(client, client.deadline(), self.call_once(versions, request, &error_code))
    }
}
