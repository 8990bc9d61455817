//! Access control lists, with the semantics of Kafka's `StandardAuthorizer`.
//!
//! A superuser may do everything. Otherwise a matching DENY wins over a matching ALLOW. If neither
//! matches, the operation is denied, unless no ACL at all names the resource and
//! `allow.everyone.if.no.acl.found` is set.
//!
//! References: KIP-11, KIP-140, KIP-290 (prefixes), KIP-679 (write to any topic), KIP-801.

mod authorizer;
mod filter;
mod hosts;
mod index;
#[cfg(test)]
mod tests;

use std::{fmt, sync::Arc};

pub use authorizer::{Authorizer, Verdict};
pub use filter::{AclFilter, PatternFilter};
pub use hosts::Hosts;
pub use index::Acls;

use super::{
    CLUSTER_NAME, Operation, Principal, PrincipalError, Resource, ResourceType, wire_enum,
};

/// The literal resource name, principal name or host that matches all others.
pub const WILDCARD: &str = "*";
/// The longest resource name, principal or host in an ACL.
pub const TEXT_MAX_BYTES: usize = 4096;

wire_enum! {
    /// How an ACL's resource name is matched.
    PatternType {
        Literal = 3 "LITERAL",
        Prefixed = 4 "PREFIXED",
    }
}

wire_enum! {
    /// Whether an ACL allows or denies.
    Permission {
        Deny = 2 "DENY",
        Allow = 3 "ALLOW",
    }
}

/// One rule: a principal is allowed or denied an operation on some resources from some hosts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Acl {
    pub resource_type: ResourceType,
    pub pattern_type: PatternType,
    pub resource_name: Arc<str>,
    pub principal: Principal,
    pub hosts: Hosts,
    pub operation: Operation,
    pub permission: Permission,
}

/// An ACL as Kafka's messages and the metadata log carry it.
#[derive(Debug, Clone, Copy)]
pub struct WireAcl<'a> {
    pub resource_type: i8,
    pub pattern_type: i8,
    pub resource_name: &'a str,
    pub principal: &'a str,
    pub host: &'a str,
    pub operation: i8,
    pub permission: i8,
}

/// Why an ACL or a filter is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AclError {
    #[error("{code} is not a valid {field} here; use a specific, known value")]
    Code { field: &'static str, code: i8 },
    #[error("the resource name is empty; use * for all resources")]
    EmptyName,
    #[error("the cluster resource must be named {CLUSTER_NAME}")]
    ClusterName,
    #[error(transparent)]
    Principal(#[from] PrincipalError),
    #[error("the host {0:?} is not a valid CIDR block; write it like 10.0.0.0/8 or 2001:db8::/32")]
    Cidr(String),
    #[error("the {0} must be at most {TEXT_MAX_BYTES} bytes long and contain no NUL character")]
    Text(&'static str),
}

fn known<T>(field: &'static str, code: i8, parse: fn(i8) -> Option<T>) -> Result<T, AclError> {
    parse(code).ok_or(AclError::Code { field, code })
}

impl TryFrom<WireAcl<'_>> for Acl {
    type Error = AclError;

    fn try_from(wire: WireAcl<'_>) -> Result<Self, AclError> {
        let texts = [
            ("resource name", wire.resource_name),
            ("principal", wire.principal),
            ("host", wire.host),
        ];
        let is_invalid = |text: &str| text.len() > TEXT_MAX_BYTES || text.contains('\0');
        if let Some((field, _)) = texts.into_iter().find(|(_, text)| is_invalid(text)) {
            return Err(AclError::Text(field));
        }
        let resource_type = known("resource type", wire.resource_type, ResourceType::from_code)?;
        if resource_type == ResourceType::Cluster && wire.resource_name != CLUSTER_NAME {
            return Err(AclError::ClusterName);
        }
        if wire.resource_name.is_empty() {
            return Err(AclError::EmptyName);
        }
        Ok(Self {
            resource_type,
            pattern_type: known("pattern type", wire.pattern_type, PatternType::from_code)?,
            resource_name: wire.resource_name.into(),
            principal: wire.principal.parse()?,
            hosts: wire.host.parse()?,
            operation: known("operation", wire.operation, Operation::from_code)?,
            permission: known("permission type", wire.permission, Permission::from_code)?,
        })
    }
}

impl Acl {
    /// The length of the text that the memory budget charges for.
    #[doc(hidden)]
    #[must_use]
    pub fn text_bytes(&self) -> usize {
        self.resource_name.len() + self.principal.as_str().len() + self.hosts.as_str().len()
    }

    /// Whether the resource pattern includes `resource`.
    #[must_use]
    pub fn names(&self, resource: Resource<'_>) -> bool {
        self.resource_type == resource.kind
            && match self.pattern_type {
                PatternType::Literal => self.is_wildcard() || *self.resource_name == *resource.name,
                PatternType::Prefixed => resource.name.starts_with(&*self.resource_name),
            }
    }

    fn is_wildcard(&self) -> bool {
        self.pattern_type == PatternType::Literal && *self.resource_name == *WILDCARD
    }

    /// Whether it decides `operation`. An ALLOW also implies the matching describe operation.
    fn covers(&self, operation: Operation) -> bool {
        use Operation::*;
        let implied = matches!(
            (self.operation, operation),
            (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs)
        );
        self.operation == All
            || self.operation == operation
            || (implied && self.permission == Permission::Allow)
    }
}

impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {} to {} from host {} on {} {} {:?}",
            self.permission,
            self.operation,
            self.principal,
            self.hosts.as_str(),
            self.pattern_type,
            self.resource_type,
            self.resource_name
        )
    }
}
