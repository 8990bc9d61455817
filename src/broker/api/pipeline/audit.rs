//! The request pipeline's audit events: denials, and the outcomes of admin changes.
//!
//! The table wraps each handler in a [`PendingChange`], after the access rule has removed what the
//! caller may not do. That needs an [`Audited`] implementation in `changes`, so an API cannot be
//! added without stating whether it changes anything.

use std::{collections::BTreeMap, future, mem, sync::Arc};

use kafka_protocol::protocol::Request;
use ottla_access::audit::{
    Audit, DETAIL_MAX_BYTES, Entry, Kind, Outcome, denial_detail, quoted, resource_name, truncate,
    via_item,
};
use ottla_core::{
    protocol::{CONTROLLER_ID_NOT_REGISTERED, Key, ResponseError},
    security::{CLUSTER_NAME, Operation, Principal, Resource, acl::Decision},
};
use parking_lot::Mutex;

use super::request::RequestContext;

/// Separates the items of an event's detail.
const SEPARATOR: &str = ", ";

/// Describes what a request changes.
pub(crate) trait Audited: Request<Response: Default> + Clone {
    /// Whether the request is an admin change. A validate-only request is not.
    fn is_change(&self) -> bool;

    /// The name of a resource that the request identifies only by a secret.
    fn resolve(&self, _: &RequestContext) -> impl Future<Output = Option<Arc<str>>> + Send {
        future::ready(None)
    }

    /// Adds each changed resource to `changes`. It must add no secret. If the handler was cancelled,
    /// `response` is empty.
    fn describe(&self, response: &Self::Response, changes: &Changes<'_>);
}

/// For each resource on which a request was allowed, the item that names the group or role.
pub(crate) type Reasons = Mutex<BTreeMap<String, Option<String>>>;

/// A request whose handler is running. If it is dropped, for example because the connection closed,
/// its changes are recorded with an unknown outcome.
#[must_use]
pub(crate) struct PendingChange<Q: Audited>(Option<Box<Started<Q>>>);

struct Started<Q> {
    context: RequestContext,
    request: Q,
    resolved: Option<Arc<str>>,
}

impl<Q: Audited> PendingChange<Q> {
    pub(crate) async fn start(context: &RequestContext, request: &Q) -> Self {
        let principal = context.caller.principal.as_str();
        if !request.is_change() || !context.audit.wants(Kind::Change, principal) {
            return Self(None);
        }
        let resolved = request.resolve(context).await;
        let (context, request) = (context.clone(), request.clone());
        Self(Some(Box::new(Started { context, request, resolved })))
    }

    /// Records the outcome, and returns `response`.
    pub(crate) fn finish(mut self, response: Q::Response) -> Q::Response {
        self.record(Some(&response));
        response
    }

    fn record(&mut self, response: Option<&Q::Response>) {
        let Some(started) = self.0.take() else { return };
        let changes = Changes {
            context: &started.context,
            key: Key::from_code(Q::KEY).unwrap_or(started.context.key),
            has_response: response.is_some(),
            resolved: started.resolved.as_deref(),
        };
        started.request.describe(response.unwrap_or(&Default::default()), &changes);
    }
}

impl<Q: Audited> Drop for PendingChange<Q> {
    fn drop(&mut self) {
        self.record(None);
    }
}

/// The event of a change that no Kafka API describes. It is recorded when it is dropped, so a
/// cancelled change keeps its initial outcome. The default records nothing.
#[derive(Default)]
#[must_use]
pub(crate) struct PendingEntry(Option<(Audit, Entry, u16)>);

impl PendingEntry {
    pub(crate) fn start(context: &RequestContext, entry: Entry) -> Self {
        Self(Some((context.audit.clone(), context.identify(entry), context.caller.address.port())))
    }

    /// `error` is a variant of an enum.
    pub(crate) fn set(&mut self, outcome: Outcome, error: Option<impl std::fmt::Debug>) {
        if let Some((_, entry, _)) = &mut self.0 {
            entry.outcome = outcome;
            entry.error = error.map(constant_name).unwrap_or_default();
        }
    }
}

impl Drop for PendingEntry {
    fn drop(&mut self) {
        if let Some((audit, entry, port)) = self.0.take() {
            audit.record_entry(entry, Some(port));
        }
    }
}

/// Records the changes of one request.
pub(crate) struct Changes<'a> {
    context: &'a RequestContext,
    /// Differs from the context's API if a topic is created automatically.
    key: Key,
    has_response: bool,
    /// The result of [`Audited::resolve`].
    pub(crate) resolved: Option<&'a str>,
}

impl Changes<'_> {
    /// Whether the handler returned a response.
    pub(crate) const fn has_response(&self) -> bool {
        self.has_response
    }

    /// An item for each role that lists the user.
    pub(crate) fn roles_of(&self, user: &str) -> Vec<String> {
        let image = self.context.image();
        let roles = image.acls().roles_listing(&Principal::user(user));
        roles.map(|role| format!("keeps_role={}", quoted(role))).collect()
    }

    /// Records a change to `resource` with the error code of its result, if the response has one.
    ///
    /// Items that exceed the length of a detail continue in further events, so padding a request
    /// hides nothing.
    pub(crate) fn add(
        &self,
        resource: &str,
        code: Option<i16>,
        items: impl IntoIterator<Item = String>,
    ) {
        use ResponseError as E;
        let (outcome, error) = match code.filter(|_| self.has_response).map(E::try_from_code) {
            None => (Outcome::Unknown, None),
            Some(None) => (Outcome::Success, None),
            Some(error @ Some(E::RequestTimedOut)) => (Outcome::Unknown, error),
            // The handler has recorded a denial.
            Some(Some(E::TopicAuthorizationFailed | E::GroupAuthorizationFailed)) => return,
            Some(error) => (Outcome::Failure, error),
        };
        let record = |detail| {
            let (resource, error) =
                (resource.to_owned(), error.map(error_name).unwrap_or_default());
            let entry = Entry::new(Kind::Change, outcome, format!("{:?}", self.key));
            self.context.record(Entry { resource, detail, error, ..entry });
        };
        let automatic = (self.key != self.context.key).then(|| "automatic".to_owned());
        let mut detail = String::new();
        for item in automatic.into_iter().chain(items).chain(self.context.reason(resource)) {
            if detail.is_empty() {
                detail = item;
            } else if detail.len() + SEPARATOR.len() + item.len() > DETAIL_MAX_BYTES {
                record(mem::replace(&mut detail, item));
            } else {
                detail.extend([SEPARATOR, &item]);
            }
        }
        record(detail);
    }
}

impl RequestContext {
    /// Prepares a change's events to name the group or role that allowed it.
    pub(crate) fn keep_reasons(&mut self, request: &impl Audited) {
        self.reasons = request.is_change().then(Arc::default);
    }

    pub(super) fn keep_reason(
        &self,
        operation: Operation,
        resource: Resource<'_>,
        decision: &Decision<'_>,
    ) {
        if let Some(reasons) = &self.reasons
            && decision.is_allowed()
            && !matches!(operation, Operation::Describe | Operation::DescribeConfigs)
        {
            let name = resource_name(resource.kind.name(), resource.name);
            reasons.lock().entry(name).or_insert_with(|| via_item(decision));
        }
    }

    /// A change that needed no right on its own resource needed one on the cluster.
    fn reason(&self, resource: &str) -> Option<String> {
        let reasons = self.reasons.as_ref()?.lock();
        let of_cluster = || reasons.get(&resource_name("cluster", CLUSTER_NAME));
        reasons.get(resource).or_else(of_cluster)?.clone()
    }

    /// Records that the caller was denied `operation` on `resource`.
    pub(crate) fn record_denial(&self, operation: Operation, resource: Resource<'_>) {
        if self.audit.wants(Kind::Denial, self.caller.principal.as_str()) {
            let image = self.image();
            let decision = self.with_access(&image, |it| image.decide(it, operation, resource));
            let denial = decision.filter(|decision| !decision.is_allowed());
            self.record(Entry {
                resource: resource_name(resource.kind.name(), resource.name),
                detail: denial_detail(operation, denial.as_ref()),
                ..Entry::new(Kind::Denial, Outcome::Failure, format!("{:?}", self.key))
            });
        }
    }

    /// Records an entry with the caller's identity.
    pub(crate) fn record(&self, entry: Entry) {
        self.audit.record_entry(self.identify(entry), Some(self.caller.address.port()));
    }

    /// Adds the caller's identity to an entry.
    pub(crate) fn identify(&self, entry: Entry) -> Entry {
        Entry {
            principal: truncate(self.caller.principal.as_str()).into(),
            address: Some(self.caller.address.ip().to_canonical()),
            listener: self.listener().to_owned(),
            client_id: truncate(&self.client_id).into(),
            ..entry
        }
    }
}

/// Kafka's name of an error code. The message is left out, because it can quote a config value.
fn error_name(error: ResponseError) -> String {
    if error == CONTROLLER_ID_NOT_REGISTERED {
        return "CONTROLLER_ID_NOT_REGISTERED".to_owned();
    }
    constant_name(error)
}

/// The name of an enum's variant in upper case with underscores.
fn constant_name(variant: impl std::fmt::Debug) -> String {
    let mut name = String::new();
    for letter in format!("{variant:?}").chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_uppercase());
    }
    name
}
