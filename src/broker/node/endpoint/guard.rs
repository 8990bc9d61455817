//! Access control for a node's HTTP listeners, with the users and ACLs of the client listeners.
//!
//! | The node has | A request needs |
//! |---|---|
//! | Only plaintext listeners and no authorizer | Nothing |
//! | Only plaintext listeners and an authorizer | The right; without credentials it is anonymous |
//! | A secured listener | Credentials, and the right if there is an authorizer |
//!
//! A login needs a client certificate beside it if the client listeners require both.
//!
//! A controller-only node has no client listener. It counts as secured if its controller listener
//! or a listener of any broker is, and has an authorizer if any broker has.
//!
//! Missing metadata never allows more: until the node has a complete image, only the users and
//! superusers of its file count.

use std::{
    collections::BTreeMap,
    sync::{Arc, Once, OnceLock},
    time::Duration,
};

use metrics::{Counter, counter, describe_counter};
use ottla_access::{
    audit::{self, Kind},
    auth::AuthError,
};
use ottla_core::{
    base::{Clock as _, SystemClock},
    config::{HttpListener, Listener, ListenerSet, NodeConfig, SecurityProtocol},
    http::{Caller, Credentials, Event, Guard, HttpError, LoginError, Outcome, Policy},
    security::{
        CallerIdentity, LoginFactors, Operation, Resource, Secret,
        acl::{Authorizer, Decision, ResourceType, Session, Source},
        scram::ScramHash,
    },
};
use ottla_metadata::{ConfigResource, MetadataImage, security::Authorization};
use ottla_observability::http::Right;
use parking_lot::Mutex;
use tracing::warn;

use super::{STARTING, SecurityState, Services, password_cache::PasswordCache, state::Stage};
use crate::admission;

/// How long a request waits for a starting node.
const START_WAIT: Duration = Duration::from_secs(5);
const BEHIND: &str = "this node has not caught up with a quorum leader since it started: see \
    /readyz, or use another node";
const NO_METADATA: &str = "this node has no cluster metadata yet";

pub(crate) struct NodeGuard {
    listener: HttpListener,
    config: Arc<NodeConfig>,
    authorization: Authorization,
    state: SecurityState,
    passwords: PasswordCache,
    /// That of the last caller, who may be filtering a long list.
    session: Mutex<Session>,
    /// Present if other hosts can reach the endpoint and it has no TLS.
    plaintext_warning: Option<Once>,
    host_names: OnceLock<Vec<String>>,
    /// Those under the image with this applied index.
    login_factors: Mutex<Option<(u64, LoginFactors)>>,
    failed_logins: Counter,
    denials: Counter,
}

/// The dynamic settings of this broker, and the defaults for all brokers.
type Overrides = [BTreeMap<String, String>; 2];

impl NodeGuard {
    /// Its metrics use the current recorder.
    pub(crate) fn new(
        listener: HttpListener,
        config: Arc<NodeConfig>,
        state: SecurityState,
        exposes_credentials: bool,
    ) -> Self {
        let (metric, help) = if listener == HttpListener::OPERATOR {
            (
                "ottla_http_rejections_total",
                "Requests that the operator endpoint rejected, by reason.",
            )
        } else {
            (
                "ottla_registry_rejections_total",
                "Requests that the Schema Registry rejected, by reason.",
            )
        };
        describe_counter!(metric, help);
        let rejections = |reason: &'static str| counter!(metric, "reason" => reason);
        let guard = Self {
            listener,
            authorization: Authorization::new(&config),
            config,
            state,
            passwords: PasswordCache::new(),
            session: Mutex::default(),
            plaintext_warning: exposes_credentials.then(Once::new),
            host_names: OnceLock::new(),
            login_factors: Mutex::default(),
            failed_logins: rejections("login"),
            denials: rejections("denied"),
        };
        if guard.current_policy() == Policy::Authenticated {
            guard.warn_of_plaintext();
        }
        guard
    }

    /// `None` if every operation is allowed.
    pub(crate) fn authorizer(&self) -> Option<&Authorizer> {
        self.authorization.authorizer(|| self.state.metadata().1)
    }

    pub(crate) fn current_policy(&self) -> Policy {
        let is_secured = |listeners: &[Listener]| {
            listeners.iter().any(|one| one.protocol != SecurityProtocol::Plaintext)
        };
        let is_secured_dynamically = || {
            let [broker, cluster_default] = self.overrides(&self.state.metadata().1);
            let resolved = ListenerSet::resolve(self.config.layers(&broker, &cluster_default));
            !resolved.is_ok_and(|set| !is_secured(&set.listeners))
        };
        let is_secured_controller = || {
            let own = || ListenerSet::resolve(self.config.layers(&(), &())).unwrap_or_default();
            self.config.is_controller_only()
                && (is_secured(&own().controller) || self.state.metadata().1.has_secured_listener())
        };
        // The file's listeners always count, because they serve if the dynamic ones cannot open.
        if is_secured(&self.config.listeners) || is_secured_dynamically() || is_secured_controller()
        {
            Policy::Authenticated
        } else if self.authorizer().is_some() {
            Policy::Authorized
        } else {
            Policy::Open
        }
    }

    pub(crate) fn warn_of_plaintext(&self) {
        let Some(once) = &self.plaintext_warning else { return };
        once.call_once(|| {
            let HttpListener { address_key, tls_key, .. } = self.listener;
            warn!(
                "passwords and tokens for {address_key} cross the network in plain text; set \
                 {tls_key}=true, or listen on a loopback address"
            );
        });
    }

    /// Counts and audits an event that concerns `resource`.
    pub(crate) fn record(&self, event: Event, resource: String) {
        let Event { outcome, principal, address, action, detail } = event;
        let kind = match outcome {
            Outcome::LoginFailed => {
                self.failed_logins.increment(1);
                Kind::Login
            }
            Outcome::Denied => {
                self.denials.increment(1);
                Kind::Denial
            }
            Outcome::Changed | Outcome::ChangeFailed | Outcome::ChangeUnknown => Kind::Change,
        };
        let Some(services) = self.state.services() else { return };
        let event = audit::Event {
            kind,
            succeeded: outcome == Outcome::Changed,
            principal,
            address,
            listener: self.listener.name.into(),
            action,
            resource: if kind == Kind::Login { String::new() } else { resource },
            detail,
        };
        match outcome {
            Outcome::ChangeUnknown => services.audit.record_as(event, audit::Outcome::Unknown),
            _ => services.audit.record(event),
        }
    }

    /// Whether a response to `caller` may name the topic.
    pub(super) fn may_describe_topic(&self, caller: &Caller, name: &str) -> bool {
        let image = self.trusted_metadata().1;
        self.decide(&image, caller, Operation::Describe, Resource::topic(name))
            .is_none_or(|decision| decision.is_allowed())
    }

    /// `None` if every operation is allowed.
    pub(crate) fn decide<'r>(
        &self,
        image: &'r MetadataImage,
        caller: &Caller,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Option<Decision<'r>> {
        let (authorizer, source) = (self.authorizer()?, Source::Address(caller.address.ip()));
        let mut session = self.session.lock();
        let mut access = session.access(authorizer, image.acls(), &caller.identity, source);
        let decision = image.decide(&mut access, operation, resource);
        if !decision.is_allowed() && caller.is_masked {
            return image.masked_grant(&mut access, operation, resource).or(Some(decision));
        }
        Some(decision)
    }

    /// The DENY that withholds the masked view of a topic from a caller with an ACL for that view.
    pub(crate) fn masked_denial<'r>(
        &self,
        image: &'r MetadataImage,
        caller: &Caller,
        topic: &str,
    ) -> Option<Decision<'r>> {
        let (authorizer, source) = (self.authorizer()?, Source::Address(caller.address.ip()));
        let mut session = self.session.lock();
        let mut access = session.access(authorizer, image.acls(), &caller.identity, source);
        let view = Resource { kind: ResourceType::MaskedTopic, name: topic };
        let has_acl = matches!(access.decide(Operation::Read, view), Decision::Acl { .. });
        Some(access.decide_masked(topic)).filter(|it| has_acl && it.is_denied_by_acl())
    }

    fn overrides(&self, image: &MetadataImage) -> Overrides {
        [ConfigResource::broker(self.config.node_id), ConfigResource::all_brokers()]
            .map(|resource| image.config_map(&resource))
    }

    /// The stage, and the image with the users and ACLs that count in it.
    fn trusted_metadata(&self) -> (Stage, Arc<MetadataImage>) {
        let (stage, image) = self.state.metadata();
        (stage, if stage < Stage::Stored { Arc::default() } else { image })
    }

    async fn verify_password(
        &self,
        services: &Services,
        image: &MetadataImage,
        user: &str,
        password: &Secret,
    ) -> Result<CallerIdentity, AuthError> {
        let is_pending_superuser = self.config.bootstrap_superuser_name() == Some(user)
            && !image.has_scram_user(user)
            && !image.has_bootstrapped_superuser(user);
        let mut file_error = None;
        if is_pending_superuser {
            let config = Arc::clone(&self.config);
            let read = services.blocking.run(move || config.bootstrap_superuser()).await;
            match read.map_err(AuthError::new)? {
                Ok(Some(first)) if first.password == *password => {
                    return Ok(CallerIdentity::user(user));
                }
                Ok(_) => file_error = Some("the password is not the one in its file".to_owned()),
                Err(error) => file_error = Some(error.to_string()),
            }
        }

        let overrides = self.overrides(image);
        let stored = ScramHash::ALL.map(|hash| image.scram_credential(user, hash));
        let keys = stored.map(|one| one.map_or(&[][..], |credential| &credential.stored_key[..]));
        let mut inputs = keys.to_vec();
        for layer in &overrides {
            // The JAAS users can be set dynamically. No key is empty, so this separates the layers.
            inputs.push(&[]);
            inputs.extend(layer.iter().flat_map(|(key, value)| [key.as_bytes(), value.as_bytes()]));
        }
        let verification = async {
            let layers = || self.config.layers(&overrides[0], &overrides[1]);
            let login = services.authenticator.verify_password(layers(), image, user, password);
            login.await.map(drop)
        };
        match (self.passwords.verify(user, password, &inputs, verification).await, file_error) {
            (Ok(()), _) => Ok(CallerIdentity::user(user)),
            (Err(_), Some(cause)) => Err(AuthError::bad_credentials(user, cause)),
            (Err(error), None) => Err(error),
        }
    }

    async fn verify_bearer(
        &self,
        services: &Services,
        image: &MetadataImage,
        token: &Secret,
    ) -> Result<CallerIdentity, AuthError> {
        let [broker, cluster_default] = self.overrides(image);
        let layers = || self.config.layers(&broker, &cluster_default);
        let login =
            services.authenticator.verify_bearer(layers(), token.expose(), SystemClock.wall_ms());
        services.authenticator.warn_of_ignored_groups(image);
        Ok(login.await?.identity)
    }
}

impl Guard for NodeGuard {
    type Right = Right;

    async fn policy(&self, right: Right) -> Result<Policy, HttpError> {
        if right == Right::ReadMetrics && self.config.http_allows_anonymous_metrics() {
            return Ok(Policy::Open);
        }
        // The store may hold a secured listener, users and ACLs.
        if !self.state.reaches(Stage::Incomplete, START_WAIT).await {
            return Err(HttpError::unavailable(STARTING));
        }
        // Without a leader, a node that will not be admitted can wait here indefinitely.
        let (stage, image) = self.state.metadata();
        if stage < Stage::CaughtUp {
            admission::check_authorizer(&self.config, &image).map_err(HttpError::unavailable)?;
        }
        let is_behind =
            right == Right::ChangeVoters && !self.state.reaches(Stage::CaughtUp, START_WAIT).await;
        let policy = self.current_policy();
        // The missing metadata may add a secured listener. Under the other policies `authorize`
        // reports this, but only to a caller that has the right.
        if is_behind && policy == Policy::Open {
            return Err(HttpError::unavailable(BEHIND));
        }
        if policy == Policy::Authenticated {
            self.warn_of_plaintext();
        }
        Ok(policy)
    }

    /// A listener that other machines can reach has names that the node cannot know.
    fn serves_host(&self, name: &str) -> bool {
        let is_on_loopback = self.plaintext_warning.is_none();
        let known = || self.host_names.get_or_init(|| self.config.http_host_names());
        !is_on_loopback || known().iter().any(|one| one == "*" || one.eq_ignore_ascii_case(name))
    }

    fn login_factors(&self) -> LoginFactors {
        let image = self.state.metadata().1;
        let known = self.login_factors.lock().filter(|(index, _)| *index == image.applied_index());
        if let Some((_, factors)) = known {
            return factors;
        }
        let client_auth = self.config.http_client_auth(self.listener);
        let factors = if client_auth.is_some_and(|value| value.eq_ignore_ascii_case("none")) {
            LoginFactors::default()
        } else if self.config.is_controller_only() {
            image.login_factors_of_brokers()
        } else {
            let [broker, cluster_default] = self.overrides(&image);
            self.config.layers(&broker, &cluster_default).login_factors()
        };
        *self.login_factors.lock() = Some((image.applied_index(), factors));
        factors
    }

    async fn authenticate(&self, credentials: &Credentials) -> Result<CallerIdentity, LoginError> {
        self.warn_of_plaintext();
        let (stage, image) = self.trusted_metadata();
        let verified = match (self.state.services(), credentials) {
            (None, _) => Err(AuthError::new(STARTING)),
            (Some(services), Credentials::Basic { user, password }) => {
                self.verify_password(services, &image, user, password).await
            }
            (Some(services), Credentials::Bearer(token)) => {
                self.verify_bearer(services, &image, token).await
            }
        };
        verified.map_err(|error| {
            let message = if stage < Stage::Stored {
                format!("{error}; {NO_METADATA}, so it knows only the users in its config file")
            } else {
                error.to_string()
            };
            LoginError { message, cause: error.cause().to_owned() }
        })
    }

    fn authorize(&self, caller: &Caller, right: Right) -> Result<(), HttpError> {
        let (stage, image) = self.trusted_metadata();
        let (principal, operation) = (&caller.principal, operation(right));
        if let Some(verdict) = self.decide(&image, caller, operation, Resource::CLUSTER) {
            // An ACL that is not loaded yet must not count as one that does not exist.
            if stage < Stage::Stored && verdict != Decision::SuperUser {
                return Err(HttpError::forbidden(format!(
                    "{principal} needs {operation} on the cluster, and {NO_METADATA}, so only \
                     super.users and ottla.bootstrap.superuser.name have that right"
                )));
            }
            if !verdict.is_allowed() {
                let message = match verdict.via_text() {
                    Some(via) => {
                        format!("{principal} is denied {operation} on the cluster through {via}")
                    }
                    None => format!("{principal} needs an ACL for {operation} on the cluster"),
                };
                return Err(HttpError::forbidden(message));
            }
        }
        // The leader trusts this node's decision, and the caller may have lost its password or its
        // right while this node was offline.
        if right == Right::ChangeVoters && stage < Stage::CaughtUp {
            return Err(HttpError::unavailable(BEHIND));
        }
        Ok(())
    }

    fn audit(&self, event: Event) {
        self.record(event, format!("cluster:{}", Resource::CLUSTER.name));
    }

    fn failure_delay(&self) -> Duration {
        self.config.failed_login_delay()
    }
}

/// The operation on the cluster that grants a right.
const fn operation(right: Right) -> Operation {
    match right {
        Right::Read | Right::ReadMetrics => Operation::Describe,
        Right::ReadLogs | Right::ChangeLogLevel => Operation::AlterConfigs,
        Right::Bootstrap | Right::ChangeVoters => Operation::Alter,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_that_is_behind_changes_no_voter_even_if_its_file_is_unsecured() {
        let config = NodeConfig::from_settings([("node.id".into(), "1".into())].into()).unwrap();
        let state = SecurityState::default();
        state.loaded(None);
        let guard = NodeGuard::new(HttpListener::OPERATOR, Arc::new(config), state, false);
        assert_eq!(guard.policy(Right::Bootstrap).await, Ok(Policy::Open));
        assert_eq!(guard.policy(Right::ChangeVoters).await, Err(HttpError::unavailable(BEHIND)));
    }
}
