//! The context of one request: who sent it, how it arrived, and what its sender may do.

use std::{
    net::SocketAddr,
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use ottla_access::{
    auth::SessionCredential,
    net::{Origin, Shortage},
};
use ottla_channels::share_leader::ShareConnection;
use ottla_controller::{ControllerRequest, Requester};
use ottla_coordinators::group::Groups;
use ottla_core::{
    config::SecurityProtocol,
    protocol::Key,
    security::{
        CallerIdentity, Operation, Resource, ResourceType,
        acl::{Access, Session, Source},
    },
};
use ottla_metadata::MetadataImage;
use ottla_observability::telemetry::ClientSoftware;
use ottla_replication::Carrier;
use parking_lot::Mutex;

use super::{audit::Reasons, error::WireError, meter::Meter, reject::Reject, table};
use crate::{
    Context,
    groups::topic_ids::KnownTopics,
    records::fetch_session::ConnectionFetches,
    security::{grants::Grants, service_rights::service_may},
};

/// The client at the other end of a connection.
#[derive(Debug)]
pub(crate) struct Caller {
    pub(crate) identity: CallerIdentity,
    pub(crate) address: SocketAddr,
    /// The name of the listener that accepted the connection.
    pub(crate) listener: Arc<str>,
    pub(crate) protocol: SecurityProtocol,
    /// Whether the client logged in with a delegation token.
    pub(crate) is_token: bool,
    /// `None` if the cluster stores no credential of the client's login.
    pub(crate) credential: Option<SessionCredential>,
    pub(crate) origin: Origin,
    pub(crate) grants: Grants,
    pub(crate) session: Mutex<Session>,
    pub(crate) fetches: ConnectionFetches,
    pub(crate) known_topics: Arc<KnownTopics>,
    pub(crate) shares: Arc<ShareConnection>,
    pub(crate) software: Arc<ClientSoftware>,
    pub(crate) is_dismissed: Arc<AtomicBool>,
}

impl Deref for Caller {
    type Target = CallerIdentity;

    fn deref(&self) -> &CallerIdentity {
        &self.identity
    }
}

impl Caller {
    /// Whether the credential of the client's login was changed or deleted.
    pub(crate) fn is_revoked(&self, context: &Context) -> bool {
        self.credential.as_ref().is_some_and(|credential| {
            let image = context.image();
            !credential.is_valid(&context.authenticator, &context.node, &self.listener, &image)
        })
    }

    /// Closes the connection after the responses that are due, so that the client asks another broker.
    pub(crate) fn dismiss(&self) {
        self.is_dismissed.store(true, Ordering::Relaxed);
    }
}

/// The first argument of every handler. It dereferences to the node's [`Context`].
#[derive(Debug, Clone)]
pub(crate) struct RequestContext {
    pub(crate) shared: Context,
    pub(crate) caller: Arc<Caller>,
    pub(crate) client_id: Arc<str>,
    pub(crate) key: Key,
    pub(crate) version: i16,
    pub(crate) correlation_id: i32,
    /// The buffer that the records of a Produce request are slices of.
    pub(crate) carrier: Carrier,
    /// Ends a long poll early.
    pub(crate) shortage: Shortage,
    /// `None` if no quota applies to the request.
    pub(crate) meter: Option<Arc<Meter>>,
    /// `None` unless the request is an audited change.
    pub(crate) reasons: Option<Arc<Reasons>>,
}

impl Deref for RequestContext {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.shared
    }
}

impl RequestContext {
    /// The name of the listener, which selects the endpoints in a response.
    pub(crate) fn listener(&self) -> &str {
        &self.caller.listener
    }

    /// The group coordinator, which charges what a request creates to the caller.
    pub(crate) fn groups_of_caller(&self) -> Groups {
        self.groups.on_behalf_of(self.caller.principal.clone())
    }

    /// Releases the request's buffer, for a context that is kept until the response is sent.
    pub(crate) fn without_carrier(self) -> Self {
        Self { carrier: Carrier::default(), ..self }
    }

    /// Sends a request to the controller on behalf of the caller, who must be authorized already.
    ///
    /// # Errors
    /// If no controller responded in time.
    pub(crate) async fn try_forward<Q: ControllerRequest>(
        &self,
        request: Q,
        timeout_ms: i32,
    ) -> Result<Q::Response, WireError> {
        let requester = Requester {
            principal: self.caller.principal.clone(),
            client_id: Arc::clone(&self.client_id),
            enforcement: table::quota_class(self.key).enforcement(self.version),
        };
        self.call_controller(request, Some(requester), timeout_ms).await
    }

    /// The same, but a failure becomes an error response.
    pub(crate) async fn forward<Q>(
        &self,
        request: Q,
        timeout_ms: i32,
    ) -> <Q as ControllerRequest>::Response
    where
        Q: Clone
            + Reject
            + ControllerRequest<Response = <Q as kafka_protocol::protocol::Request>::Response>,
    {
        let result = self.try_forward(request.clone(), timeout_ms).await;
        result.unwrap_or_else(|error| request.reject(self.version, &error))
    }

    /// Calls `decide` with the caller's rights under the ACLs of `image`. `None` if the node has no
    /// authorizer. The rights of a service that acts for itself are not in the ACLs.
    pub(crate) fn with_access<'r, T>(
        &self,
        image: &'r MetadataImage,
        decide: impl FnOnce(&mut Access<'_, 'r>) -> T,
    ) -> Option<T> {
        let Caller { identity, address, session, .. } = &*self.caller;
        let (authorizer, source) = (self.authorizer()?, Source::Address(address.ip()));
        Some(decide(&mut session.lock().access(authorizer, image.acls(), identity, source)))
    }

    /// Whether the caller may perform `operation` on `resource`. Use it to filter a listing or to
    /// try an alternative right; use [`Self::authorize`] if `false` would reject something.
    pub(crate) fn may(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.may_unmasked(operation, resource) || self.may_masked(operation, resource)
    }

    /// Like [`Self::may`], without the masked right. That stays out of the connection's grants, which
    /// hold for every API.
    pub(crate) fn may_unmasked(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let Caller { grants, origin, .. } = &*self.caller;
        if let Origin::Service(service) = *origin {
            return service_may(service, self.key, operation, resource);
        }
        self.authorizer().is_none() || {
            let image = self.image();
            grants.allows(image.applied_index(), operation, resource, || {
                if self.reasons.is_none() {
                    let allows =
                        self.with_access(&image, |it| image.allows(it, operation, resource));
                    return allows.unwrap_or(true);
                }
                self.with_access(&image, |access| image.decide(access, operation, resource))
                    .inspect(|decision| self.keep_reason(operation, resource, decision))
                    .is_none_or(|decision| decision.is_allowed())
            })
        }
    }

    /// Whether the caller may perform `operation` on at least one resource of a type.
    pub(crate) fn may_any(&self, operation: Operation, kind: ResourceType) -> bool {
        if let Origin::Service(service) = self.caller.origin {
            let state_topic = Resource { kind, name: service.state_topic() };
            return service_may(service, self.key, operation, state_topic);
        }
        let image = self.image();
        self.with_access(&image, |access| access.allows_any(operation, kind)).unwrap_or(true)
    }

    /// Checks an operation that the caller requested, and records a denial.
    ///
    /// # Errors
    /// The authorization error for the resource's type. It does not name the resource, because the
    /// caller may have given only a topic id.
    pub(crate) fn authorize(
        &self,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), WireError> {
        if self.may_unmasked(operation, resource) || self.authorize_masked(operation, resource) {
            return Ok(());
        }
        self.record_denial(operation, resource);
        let principal = &self.caller.principal;
        let kind = resource.kind;
        let message = if self.image().belongs_to_service(resource) {
            let readers = match kind {
                ResourceType::Topic => ", but ClusterAction on the cluster allows reading it",
                _ => "",
            };
            format!(
                "this {kind} belongs to the Schema Registry; only superusers may use it{readers}"
            )
        } else {
            format!("{principal} needs an ACL for {operation} on this {kind}")
        };
        Err(WireError::new(resource.kind.denied(), message))
    }

    /// The group or role with a DENY that a job or a token without the caller's groups would escape.
    pub(crate) fn group_denial(&self) -> Option<String> {
        let image = self.image();
        self.with_access(&image, |access| access.group_denial())??.via_text()
    }

    /// The `authorized_operations` bit field for a resource (KIP-430).
    pub(crate) fn authorized_operations(&self, resource: Resource<'_>) -> i32 {
        let operations = resource.kind.operations().iter();
        let allowed = operations.filter(|operation| self.may(**operation, resource));
        allowed.fold(0, |bits, operation| bits | 1 << operation.code())
    }

    /// The same for the cluster, whose bits are shown only to a caller that may describe it.
    pub(crate) fn cluster_operations(&self) -> i32 {
        if self.may(Operation::Describe, Resource::CLUSTER) {
            self.authorized_operations(Resource::CLUSTER)
        } else {
            0
        }
    }
}
