//! The requests through which the cluster identifies and authorizes a principal.
//!
//! They use only Kafka's APIs, and every one has a short deadline.

use std::{sync::Arc, time::Duration};

use kafka_protocol::{
    messages::{
        CreateDelegationTokenRequest, DescribeClusterRequest,
        create_delegation_token_request::CreatableRenewers,
    },
    protocol::StrBytes,
};
use ottla_client::{
    Client, ClientConfig, ClientError, ClientSecurity, Lane, Target, TcpConnect, WireError,
    retrying,
};
use ottla_core::{
    protocol::tags::CALLER_GROUPS,
    security::{
        CallerIdentity, Operation, Principal, Resource,
        acl::{AclFilter, AclSet, Authorizer, Groups, ResourceType, Session, Source},
        random_bytes,
    },
};
use tokio::sync::OnceCell;

use super::{AccessSettings, Service};

const TIMEOUT: Duration = Duration::from_secs(5);

/// What a principal may do with the cluster resource. Each right includes the previous one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Right {
    None,
    Describe,
    Alter,
}

impl Right {
    /// The ACL operation that gives it.
    pub(super) const fn name(self) -> &'static str {
        if matches!(self, Self::Alter) { "ALTER" } else { "DESCRIBE" }
    }
}

/// Creates clients of the worker's cluster.
pub(super) struct Cluster {
    pub(super) service: &'static Service,
    bootstrap: Vec<String>,
    /// The listener on which callers and tokens log in.
    pub(super) sasl_bootstrap: Option<Vec<String>>,
    pub(super) security: ClientSecurity,
    /// Has the worker's rights and short deadlines.
    pub(super) worker: Client,
    principal: OnceCell<Option<Principal>>,
}

impl Cluster {
    pub(super) fn new(settings: AccessSettings) -> Result<Self, ClientError> {
        let AccessSettings { service, bootstrap, sasl_bootstrap, security, .. } = settings;
        let worker = client(brief(&bootstrap, &settings.client_id), security.clone())?;
        let principal = OnceCell::new();
        let cluster = Self { service, bootstrap, sasl_bootstrap, security, worker, principal };
        // Reports a malformed address at the start.
        cluster.login(cluster.security.clone())?;
        Ok(cluster)
    }

    /// A client with the worker's rights.
    pub(super) fn worker_client(&self, id: &str) -> Result<Client, ClientError> {
        client(config(&self.bootstrap, id), self.security.clone())
    }

    /// A client of the SASL listener, for a task.
    pub(super) fn task_client(
        &self,
        id: &str,
        login: ClientSecurity,
    ) -> Result<Client, ClientError> {
        client(config(self.sasl_bootstrap.as_deref().unwrap_or_default(), id), login)
    }

    /// A client of the SASL listener, to check a login.
    pub(super) fn login(&self, login: ClientSecurity) -> Result<Client, ClientError> {
        let bootstrap = self.sasl_bootstrap.as_deref().unwrap_or_default();
        client(brief(bootstrap, &self.worker.config().client_id), login)
    }

    /// The worker's own principal.
    pub(super) async fn principal(&self) -> Result<Option<&Principal>, ClientError> {
        Ok(self.principal.get_or_try_init(|| principal_of(&self.worker)).await?.as_ref())
    }

    /// Whether the cluster has an authorizer. Fails if the worker may not describe ACLs.
    pub(super) async fn has_authorizer(&self) -> Result<bool, ClientError> {
        match self.worker.describe_acls(AclFilter::of_type(ResourceType::Cluster)).await {
            Err(error) if error.wire() == Some(WireError::SecurityDisabled) => Ok(false),
            described => described.map(|_| true),
        }
    }

    /// The right that the ACLs give a caller, as [`right_in`] decides it.
    pub(super) async fn right_in_acls(
        &self,
        caller: &CallerIdentity,
    ) -> Result<Right, ClientError> {
        match self.worker.acl_set(&[AclFilter::of_type(ResourceType::Cluster)]).await {
            Err(error) if error.wire() == Some(WireError::SecurityDisabled) => Ok(Right::Alter),
            rules => Ok(right_in(&rules?, caller)),
        }
    }

    /// Whether the principal has SCRAM credentials.
    pub(super) async fn is_user(&self, principal: &Principal) -> Result<bool, ClientError> {
        Ok(!self.worker.describe_users(Some(principal.name())).await?.is_empty())
    }
}

fn config(bootstrap: &[String], id: &str) -> ClientConfig {
    let (bootstrap, seed) = (bootstrap.to_vec(), u64::from_le_bytes(random_bytes()));
    ClientConfig { bootstrap, client_id: id.to_owned(), seed, ..ClientConfig::default() }
}

fn brief(bootstrap: &[String], id: &str) -> ClientConfig {
    let attempts = u32::try_from(bootstrap.len()).unwrap_or(0).saturating_add(3);
    let (request_timeout, operation_timeout) = (TIMEOUT, 2 * TIMEOUT);
    ClientConfig { request_timeout, operation_timeout, attempts, ..config(bootstrap, id) }
}

fn client(config: ClientConfig, security: ClientSecurity) -> Result<Client, ClientError> {
    Client::with_security(config, security, Arc::new(TcpConnect))
}

/// The right of the client's principal, from the authorized operations of KIP-700.
pub(super) async fn right_of(client: &Client, target: Target) -> Result<Right, ClientError> {
    let request =
        DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
    let response =
        retrying!(client, client.deadline(), client.call(target, Lane::GENERAL, &request))?;
    let has = |operation: Operation| {
        response.error_code == 0
            && response.cluster_authorized_operations & (1 << operation.code()) != 0
    };
    Ok(match (has(Operation::Alter), has(Operation::Describe)) {
        (true, _) => Right::Alter,
        (false, true) => Right::Describe,
        (false, false) => Right::None,
    })
}

/// The groups of a client's login. Kafka reports none. `None` if the report is malformed.
pub async fn groups_of(client: &Client) -> Result<Option<Groups>, ClientError> {
    let request = DescribeClusterRequest::default()
        .with_unknown_tagged_field(CALLER_GROUPS, Default::default());
    let response =
        retrying!(client, client.deadline(), client.call(Target::Any, Lane::GENERAL, &request))?;
    let field = response.unknown_tagged_fields.get(&CALLER_GROUPS).map_or(&[][..], |field| field);
    Ok(str::from_utf8(field).ok().and_then(|text| Groups::decode(text).ok()))
}

/// The principal that the cluster gives a client.
///
/// Kafka has no request for this. A response to CreateDelegationToken names the principal even if
/// it is a rejection, and the invalid renewer ensures that no token is created.
pub(super) async fn principal_of(client: &Client) -> Result<Option<Principal>, ClientError> {
    let renewer = CreatableRenewers::default()
        .with_principal_type(StrBytes::from_static_str("Probe"))
        .with_principal_name(StrBytes::from_static_str("ottla-connect"));
    let request = CreateDelegationTokenRequest::default().with_renewers(vec![renewer]);
    let response =
        retrying!(client, client.deadline(), client.call(Target::Any, Lane::GENERAL, &request))?;
    let principal = Principal::user(&response.principal_name);
    let is_known = response.principal_type.as_str() == principal.kind()
        && !principal.name().is_empty()
        && principal != Principal::anonymous();
    Ok(is_known.then_some(principal))
}

/// The right that ACLs give a caller. Superusers are not visible in them. A denial applies
/// whatever its host is, and a permission only if it is for every host.
fn right_in(rules: &AclSet, caller: &CallerIdentity) -> Right {
    let mut session = Session::default();
    let mut access = session.access(&Authorizer::default(), rules, caller, Source::Anywhere);
    let mut may = |operation| access.decide(operation, Resource::CLUSTER).is_allowed();
    match (may(Operation::Describe), may(Operation::Alter)) {
        (false, _) => Right::None,
        (true, false) => Right::Describe,
        (true, true) => Right::Alter,
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::security::acl::{Acl, CLUSTER_NAME, Permission, WireAcl};

    use super::*;

    fn right(rules: &[(&str, &str, Operation, Permission)]) -> Right {
        let acl = |&(principal, host, operation, permission): &(_, _, Operation, Permission)| {
            Acl::try_from(WireAcl {
                resource_type: ResourceType::Cluster.code(),
                pattern_type: 3,
                resource_name: CLUSTER_NAME,
                principal,
                host,
                operation: operation.code(),
                permission: permission.code(),
            })
            .unwrap()
        };
        let mut rules: AclSet = rules.iter().map(acl).collect();
        rules.insert(Acl::membership("r", Principal::user("a")));
        rules.set_roles(true);
        right_in(&rules, &CallerIdentity::user("a"))
    }

    #[test]
    fn acls_give_a_right_only_if_it_is_certain() {
        use {Operation::*, Permission::*};
        let all = ("User:*", "*", All, Allow);
        assert_eq!(right(&[]), Right::None);
        assert_eq!(right(&[all]), Right::Alter);
        assert_eq!(right(&[("User:a", "*", Describe, Allow)]), Right::Describe);
        assert_eq!(right(&[("User:b", "*", Alter, Allow)]), Right::None);
        assert_eq!(right(&[("User:a", "10.0.0.1", Alter, Allow)]), Right::None);
        assert_eq!(right(&[all, ("User:a", "10.0.0.1", Alter, Deny)]), Right::Describe);
        assert_eq!(right(&[all, ("User:a", "*", All, Deny)]), Right::None);
        assert_eq!(right(&[("Role:r", "*", Alter, Allow)]), Right::Alter);
        assert_eq!(right(&[all, ("Role:r", "*", Alter, Deny)]), Right::Describe);
    }
}
