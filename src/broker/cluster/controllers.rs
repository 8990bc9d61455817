//! Requests to the active controller, wherever it is.

use std::{
    fmt,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use ottla_controller::{
    Controller, Request, Response,
    wire::{self, former_resignations},
};
use ottla_core::base::NodeId;
use ottla_metadata::{ResignRequest, ResignResponse};
use tokio::time::Instant;

use super::{
    LeaderError, LocalNode,
    membership::voters,
    wire::{Answer, Ask, Decided, Done},
};
use crate::driver::{Client, RequestError, RequestId};

/// Sends requests to the active controller, and follows its failovers. Cheap to clone.
#[derive(Clone)]
pub struct Controllers {
    local: Arc<LocalNode>,
    /// This node's controller, which is active while the node leads the quorum.
    controller: Arc<OnceLock<Client<Controller>>>,
}

impl fmt::Debug for Controllers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Controllers").field("member", &self.local.member()).finish_non_exhaustive()
    }
}

impl Controllers {
    pub(crate) fn new(local: Arc<LocalNode>) -> Self {
        Self { local, controller: Arc::default() }
    }

    /// Sets this node's controller. Only the first call has an effect.
    pub fn serve(&self, controller: Client<Controller>) {
        drop(self.controller.set(controller));
    }

    /// Decides a request of another node, if the controller is here.
    pub(super) async fn handle_request(&self, request: Bytes, deadline: Instant) -> Answer {
        let (request, id) = match wire::decode_request(request) {
            Ok(decoded) => decoded,
            Err(error) => return Answer::refused(error),
        };
        match self.decide_here(request, id, deadline).await {
            Ok((response, index)) => {
                let response = wire::encode_response(&response);
                response.map_or_else(Answer::refused, |response| {
                    Answer::Decided(Decided { response, index })
                })
            }
            Err(RequestError::NotController) => self.local.not_leader(),
            // There is no more to say than that something was done.
            Err(RequestError::Begun) => Answer::Done(Done {}),
            Err(_) => Answer::Unknown(Done {}),
        }
    }

    pub(super) async fn decide_here(
        &self,
        request: Request,
        id: Option<RequestId>,
        deadline: Instant,
    ) -> Result<(Response, u64), RequestError> {
        let (Some(controller), Some(quorum)) = (self.controller.get(), self.local.quorum()) else {
            return Err(RequestError::NotController);
        };
        let leaves = match request.inner() {
            Request::UnregisterBroker(request) => u32::try_from(request.broker_id.0).ok(),
            _ => None,
        };
        let response = controller.request(request, id, deadline).await?;
        // Also where it was gone before: whoever asks again may do so for this.
        let is_gone = |node: &NodeId| quorum.image().broker(*node).is_none();
        if let Some(node) = leaves.map(NodeId).filter(is_gone) {
            voters::dismiss(quorum, node, deadline).await;
        }
        Ok((response, quorum.applied_index()))
    }

    /// Has the controller decide, and returns its answer with the index of an entry by which an
    /// image holds all that the answer says. A change of the controller meanwhile is waited out. A
    /// request with an `id` is not decided twice.
    ///
    /// # Errors
    /// Where no controller answered in time. See [`LeaderError`].
    pub async fn request(
        &self,
        request: Request,
        id: Option<RequestId>,
        deadline: Instant,
    ) -> Result<(Response, u64), LeaderError> {
        self.send(request, id, true, deadline).await
    }

    /// As [`Controllers::request`], for a request that must not be on its way twice: once it may
    /// have been taken, it is not sent again. Whoever asks has to know of every copy.
    ///
    /// # Errors
    /// See [`LeaderError`].
    pub async fn request_once(
        &self,
        request: Request,
        deadline: Instant,
    ) -> Result<(Response, u64), LeaderError> {
        self.send(request, None, false, deadline).await
    }

    /// Like [`Controllers::request_once`], in the form that the metadata level allows.
    ///
    /// # Errors
    /// See [`LeaderError`].
    pub async fn resign(
        &self,
        request: ResignRequest,
        deadline: Instant,
    ) -> Result<ResignResponse, LeaderError> {
        let quorum = self.local.quorum().ok_or(LeaderError::NoCluster)?;
        // Stale metadata can only show the lower level, whose requests every controller knows.
        if quorum.image().supports_resign_request() {
            return match self.request_once(Request::Resign(request), deadline).await? {
                (Response::Resign(response), _) => Ok(response),
                _ => Err(LeaderError::Unknown),
            };
        }
        let mut responses = Vec::new();
        for former in former_resignations::requests(&request) {
            let (response, _) = self.request_once(former, deadline).await?;
            responses.push(response);
        }
        former_resignations::response(&request, &responses).ok_or(LeaderError::Unknown)
    }

    async fn send(
        &self,
        request: Request,
        id: Option<RequestId>,
        may_repeat: bool,
        deadline: Instant,
    ) -> Result<(Response, u64), LeaderError> {
        let quorum = self.local.quorum().ok_or(LeaderError::NoCluster)?;
        let mut unknown = false;
        // While the controller is here, which on most clusters' first node it is, nothing is
        // encoded.
        if quorum.status().is_leader() {
            match self.decide_here(request.clone(), id, deadline).await {
                Ok(decided) => return Ok(decided),
                Err(RequestError::NotController) => {}
                Err(RequestError::Begun) => return Err(LeaderError::Unknown),
                Err(_) if !may_repeat => return Err(LeaderError::Unknown),
                Err(_) => unknown = true,
            }
        }
        let encoded = wire::encode_request(&request, id).map_err(|_| LeaderError::NoLeader)?;
        let ask = Ask::Controller(encoded.clone());
        let serve_here = || self.handle_request(encoded.clone(), deadline);
        match self.local.request_leader(&ask, may_repeat, deadline, serve_here).await {
            Ok(Answer::Decided(Decided { response, index })) => {
                let response = wire::decode_response(&request, response);
                Ok((response.map_err(|_| LeaderError::Unknown)?, index))
            }
            Ok(Answer::Done(_)) => Err(LeaderError::Unknown),
            Ok(_) => Err(LeaderError::NoLeader),
            Err(LeaderError::NoLeader) if unknown => Err(LeaderError::Unknown),
            Err(error) => Err(error),
        }
    }

    /// A name for a request that is to be decided once.
    #[must_use]
    pub fn new_id(&self) -> RequestId {
        RequestId(self.local.new_id())
    }
}
