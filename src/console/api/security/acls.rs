//! ACLs. Types, patterns, operations and permissions have Kafka's names, such as `TRANSACTIONAL_ID`.

use std::fmt::Display;

use axum::Json;
use ottla_client::{Client, ClientError, WireError};
use ottla_core::security::{
    Operation, Principal,
    acl::{Acl, AclFilter, PatternType, Permission, ResourceType, WILDCARD, WireAcl},
};
use serde::{Deserialize, Serialize};

use super::Listing;
use crate::{
    ApiError,
    call::{self, Call, Input, Params},
};

/// The ACLs that one request may create.
const CREATE_MAX: usize = 1_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Binding {
    principal: String,
    #[serde(default = "any_host")]
    host: String,
    resource_type: String,
    resource_name: String,
    pattern_type: String,
    operation: String,
    permission: String,
}

fn any_host() -> String {
    WILDCARD.to_owned()
}

impl From<&Acl> for Binding {
    fn from(acl: &Acl) -> Self {
        Self {
            principal: acl.principal.as_str().to_owned(),
            host: acl.hosts.as_str().to_owned(),
            resource_type: acl.resource_type.to_string(),
            resource_name: acl.resource_name.to_string(),
            pattern_type: acl.pattern_type.to_string(),
            operation: acl.operation.to_string(),
            permission: acl.permission.to_string(),
        }
    }
}

impl Binding {
    /// Accepts every ACL that a broker can store, so that each can be deleted.
    fn parse(&self) -> Result<Acl, ApiError> {
        let acl = Acl::try_from(WireAcl {
            resource_type: variant("resource_type", &self.resource_type, ResourceType::VARIANTS)?
                .code(),
            pattern_type: variant("pattern_type", &self.pattern_type, PatternType::VARIANTS)?
                .code(),
            resource_name: &self.resource_name,
            principal: principal(&self.principal)?.as_str(),
            host: &self.host,
            operation: variant("operation", &self.operation, Operation::VARIANTS)?.code(),
            permission: variant("permission", &self.permission, Permission::VARIANTS)?.code(),
        });
        acl.map_err(ApiError::bad_request)
    }

    /// Also rejects an ACL that could never match a request.
    fn parse_new(&self) -> Result<Acl, ApiError> {
        let acl = self.parse()?;
        acl.check().map_err(ApiError::bad_request)?;
        acl.check_names().map_err(ApiError::bad_request)?;
        let (operation, kind) = (acl.operation, acl.resource_type);
        if operation != Operation::All && !kind.operations().contains(&operation) {
            let valid = names(kind.operations()).join(", ");
            let message = format!("{operation} does not apply to a {kind}; use one of {valid}");
            return Err(ApiError::bad_request(message));
        }
        if self.host.is_empty() || acl.hosts.is_name() {
            return Err(ApiError::bad_request(format!(
                "the host {:?} would match no client; give an IP address, a CIDR block or *",
                self.host
            )));
        }
        Ok(acl)
    }
}

fn variant<T: Copy + Display>(field: &str, text: &str, variants: &[T]) -> Result<T, ApiError> {
    variants.iter().copied().find(|one| one.to_string().eq_ignore_ascii_case(text)).ok_or_else(
        || {
            ApiError::bad_request(format!(
                "`{field}` must be one of {}",
                names(variants).join(", ")
            ))
        },
    )
}

fn names<T: Display>(variants: &[T]) -> Vec<String> {
    variants.iter().map(T::to_string).collect()
}

/// A bare name means `User:NAME`.
fn principal(text: &str) -> Result<Principal, ApiError> {
    if text.is_empty() {
        return Err(ApiError::bad_request("the principal is empty; give a user name or TYPE:NAME"));
    }
    Ok(text.parse().unwrap_or_else(|_| Principal::user(text)))
}

/// All ACLs, or `None` if the broker has no authorizer.
pub(super) async fn all(client: &Client) -> Result<Option<Vec<Acl>>, ClientError> {
    match client.describe_acls(AclFilter::default()).await {
        Err(error) if error.wire() == Some(WireError::SecurityDisabled) => Ok(None),
        acls => acls.map(Some),
    }
}

#[derive(Debug, Deserialize)]
pub(super) struct Filter {
    principal: Option<String>,
    resource_type: Option<String>,
    permission: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct Acls {
    has_authorizer: bool,
    /// Whether the ACLs of groups and roles apply.
    has_roles: bool,
    acls: Vec<Binding>,
    total: usize,
    resource_types: Vec<TypeDescription>,
}

/// The operations that apply to a resource type, and those of the two presets.
#[derive(Debug, Serialize)]
struct TypeDescription {
    name: &'static str,
    operations: Vec<String>,
    producer: Vec<String>,
    consumer: Vec<String>,
}

pub(super) async fn list(
    call: Call,
    Params(listing): Params<Listing>,
    Params(filter): Params<Filter>,
) -> Result<Json<Acls>, ApiError> {
    let principal = filter.principal.as_deref().map(principal).transpose()?;
    let kind = filter.resource_type.map(|it| variant("resource_type", &it, ResourceType::VARIANTS));
    let permission = filter.permission.map(|it| variant("permission", &it, Permission::VARIANTS));
    let filter = AclFilter {
        principal: principal.as_ref().map(Principal::as_str),
        resource_type: kind.transpose()?,
        permission: permission.transpose()?,
        ..AclFilter::default()
    };
    let client = call.client()?;
    let (acls, has_roles) = (all(&client).await?, client.has_roles().await?);
    let has_authorizer = acls.is_some();
    let mut acls = acls.unwrap_or_default();
    acls.retain(|acl| {
        let texts = [acl.principal.as_str(), &acl.resource_name, acl.hosts.as_str()];
        // A filter without a resource type would leave out the hidden types.
        let resource_type = filter.resource_type.or(Some(acl.resource_type));
        AclFilter { resource_type, ..filter }.matches(acl)
            && texts.iter().any(|text| listing.search.matches(text))
    });
    acls.sort_unstable_by(|one, other| (&one.principal, one).cmp(&(&other.principal, other)));
    let (acls, total) = listing.page(acls)?;

    let presets = &call.shared.tools.security;
    let resource_types = ResourceType::VARIANTS.iter().map(|kind| TypeDescription {
        name: kind.name(),
        operations: names(kind.operations()),
        producer: names(presets.producer_operations(*kind)),
        consumer: names(presets.consumer_operations(*kind)),
    });
    let acls = acls.iter().map(Binding::from).collect();
    Ok(Json(Acls {
        has_authorizer,
        has_roles,
        acls,
        total,
        resource_types: resource_types.collect(),
    }))
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Bindings {
    acls: Vec<Binding>,
}

pub(super) async fn create(
    call: Call,
    Input(input): Input<Bindings>,
) -> Result<Json<Bindings>, ApiError> {
    if !(1..=CREATE_MAX).contains(&input.acls.len()) {
        return Err(ApiError::bad_request(format!("give 1 to {CREATE_MAX} ACLs")));
    }
    let acls = input.acls.iter().map(Binding::parse_new).collect::<Result<Vec<_>, _>>()?;
    call.client()?.create_acls(&acls).await?;
    Ok(Json(Bindings { acls: acls.iter().map(Binding::from).collect() }))
}

#[derive(Debug, Deserialize)]
pub(super) struct Deletion {
    #[serde(flatten)]
    binding: Binding,
    confirm: Option<String>,
}

pub(super) async fn delete(
    call: Call,
    Params(deletion): Params<Deletion>,
) -> Result<Json<Bindings>, ApiError> {
    let acl = deletion.binding.parse()?;
    call::confirm(&acl.resource_name, deletion.confirm.as_deref())?;
    let client = call.client()?;
    let filter = AclFilter {
        principal: Some(acl.principal.as_str()),
        resource_type: Some(acl.resource_type),
        ..AclFilter::default()
    };
    if !client.describe_acls(filter).await?.contains(&acl) {
        return Err(ApiError::not_found(format!("this ACL does not exist: {acl}")));
    }
    client.delete_acls(std::slice::from_ref(&acl)).await?;
    Ok(Json(Bindings { acls: vec![Binding::from(&acl)] }))
}

#[cfg(test)]
mod tests {
    use axum::extract::Query;

    use super::*;

    fn binding() -> Binding {
        let uri = "/?principal=alice&resource_type=group&resource_name=billing\
                   &pattern_type=LITERAL&operation=READ&permission=ALLOW&confirm=billing";
        Query::<Deletion>::try_from_uri(&uri.parse().unwrap()).unwrap().0.binding
    }

    #[test]
    fn a_bare_name_is_a_user_on_any_host() {
        let acl = binding().parse_new().unwrap();
        assert_eq!((acl.principal.as_str(), acl.hosts.as_str()), ("User:alice", "*"));
        assert_eq!(Binding::from(&acl).parse(), Ok(acl));
    }

    #[test]
    fn an_acl_that_never_matches_can_be_deleted_but_not_created() {
        let wrong_operation = Binding { operation: "WRITE".to_owned(), ..binding() };
        let host_name = Binding { host: "node1".to_owned(), ..binding() };
        let lower_case = Binding { principal: "user:alice".to_owned(), ..binding() };
        let pattern = Binding { resource_name: "billing*".to_owned(), ..binding() };
        for binding in [wrong_operation, host_name, lower_case, pattern] {
            assert!(binding.parse().is_ok() && binding.parse_new().is_err(), "{binding:?}");
        }
    }
}
