//! Access control lists, with the semantics of Kafka's `StandardAuthorizer`. It does no I/O.
//!
//! A caller has several principals: its user, `User:*`, its groups, and the roles of all those. A
//! superuser may do everything. Otherwise a matching DENY of any principal wins over every ALLOW. If
//! neither matches, the operation is denied, unless no ACL at all names the resource and
//! `allow.everyone.if.no.acl.found` is set.
//!
//! References: KIP-11, KIP-140, KIP-290 (prefixes), KIP-679 (write to any topic), KIP-801.
#![cfg_attr(doc, doc = include_str!("authorizer.md"))]

mod authorizer;
mod caller;
mod filter;
mod hosts;
mod index;
mod masked;
mod names;
mod principal;
mod resource;
#[cfg(test)]
mod tests;

use std::{fmt, sync::Arc};

pub use authorizer::{Access, Authorizer, Decision, Session, Source};
pub use caller::{CallerIdentity, Groups, GroupsError};
pub use filter::{AclFilter, PatternFilter};
pub use hosts::Hosts;
pub use index::AclSet;
pub use names::{NameError, check_user_name};
pub use principal::{GROUP, Principal, PrincipalError, ROLE, USER};
pub use resource::{CLUSTER_NAME, Operation, Resource, ResourceType};

/// Defines an enum whose variants have Kafka's wire codes and names.
macro_rules! wire_enum {
    ($(#[$doc:meta])* $name:ident { $($variant:ident = $code:literal $text:literal),* $(,)? }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $name {
            $($variant = $code),*
        }

        impl $name {
            /// Every variant, in the order of the codes.
            pub const VARIANTS: &[Self] = &[$(Self::$variant),*];

            /// The code in Kafka's protocol.
            #[must_use]
            pub const fn code(self) -> i8 {
                self as i8
            }

            /// The variant with this code. Kafka's `UNKNOWN` and `ANY` have none.
            #[must_use]
            pub const fn from_code(code: i8) -> Option<Self> {
                match code {
                    $($code => Some(Self::$variant),)*
                    _ => None,
                }
            }

            /// Kafka's name for it.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $text),*
                }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.name())
            }
        }
    };
}
use wire_enum;

/// The literal resource name, principal name or host that matches all others.
pub const WILDCARD: &str = "*";
/// The principal in an ACL that matches every principal.
pub const EVERYONE: &str = "User:*";
/// The feature whose level 1 makes the ACLs of groups and roles apply.
pub const ROLES_VERSION: &str = "ottla.roles.version";
/// The longest resource name, principal or host in an ACL.
pub const TEXT_MAX_BYTES: usize = 4096;

wire_enum! {
    /// How an ACL's resource name is matched.
    PatternType {
        Literal = 3 "LITERAL",
        Prefixed = 4 "PREFIXED",
    }
}

impl PatternType {
    fn includes(self, pattern: &str, name: &str) -> bool {
        match self {
            Self::Literal => pattern == WILDCARD || pattern == name,
            Self::Prefixed => name.starts_with(pattern),
        }
    }
}

wire_enum! {
    /// Whether an ACL allows or denies.
    Permission {
        Deny = 2 "DENY",
        Allow = 3 "ALLOW",
    }
}

/// Allows or denies a principal an operation on some resources from some hosts.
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
    #[must_use]
    pub fn text_bytes(&self) -> usize {
        self.resource_name.len() + self.principal.as_str().len() + self.hosts.as_str().len()
    }

    /// Whether the resource pattern includes `resource`.
    #[must_use]
    pub fn names(&self, resource: Resource<'_>) -> bool {
        let Resource { kind, name } = resource;
        self.resource_type == kind && self.pattern_type.includes(&self.resource_name, name)
    }

    /// The ACL that makes `member` a member of the role.
    #[must_use]
    pub fn membership(role: &str, member: Principal) -> Self {
        Self {
            resource_type: ResourceType::Role,
            pattern_type: PatternType::Literal,
            resource_name: role.into(),
            principal: member,
            hosts: WILDCARD.parse().expect("the wildcard is a valid host"),
            operation: Operation::All,
            permission: Permission::Allow,
        }
    }

    /// Whether its principal is a group or a role.
    #[must_use]
    pub fn is_shared(&self) -> bool {
        matches!(self.principal.kind(), GROUP | ROLE)
    }

    /// Checks a new ACL. Kafka stores an ACL that can have no effect, but the types that it lacks
    /// are strict.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn check(&self) -> Result<(), &'static str> {
        let (name, member) = (&*self.resource_name, &self.principal);
        let is_single = |name: &str| !name.is_empty() && name != WILDCARD;
        let is_member = match member.kind() {
            GROUP => is_single(member.name()),
            kind => kind == USER && !member.name().is_empty(),
        };
        match self.resource_type {
            ResourceType::Role if !is_member => {
                Err("a member of a role is User:NAME, User:* or Group:NAME, and never another role")
            }
            ResourceType::Role if !is_single(name) || name.starts_with("Role:") => {
                Err("give one role by its name, such as payments, without 'Role:'")
            }
            ResourceType::Role if *self != Self::membership(name, member.clone()) => {
                Err("a membership allows ALL from every host on one role; put denials, hosts and \
                 prefixes in the ACLs of the role")
            }
            ResourceType::MaskedTopic
                if !matches!(self.operation, Operation::Read | Operation::All) =>
            {
                Err("the only operation on a masked topic is READ")
            }
            _ => Ok(()),
        }
    }

    /// Whether it decides `operation`. An ALLOW also implies the matching describe operation.
    #[must_use]
    pub fn covers(&self, operation: Operation) -> bool {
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
