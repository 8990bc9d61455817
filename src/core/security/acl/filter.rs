//! The filters of DescribeAcls and DeleteAcls.

use super::{Acl, AclError, Operation, PatternType, Permission, ResourceType, known};

/// Kafka's code for "any value" in every enum of a filter.
const ANY: i8 = 1;
/// Kafka's pattern type `MATCH`.
const MATCH: i8 = 2;

/// How a filter's resource name selects ACLs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PatternFilter {
    /// ACLs with exactly this name, of either pattern type.
    #[default]
    Any,
    /// ACLs that apply to the resource with this name.
    Match,
    /// ACLs with exactly this name and pattern type.
    Exactly(PatternType),
}

/// Selects ACLs. A field that is `None` matches every ACL, except those of [`ResourceType::HIDDEN`].
#[derive(Debug, Clone, Copy, Default)]
pub struct AclFilter<'a> {
    pub resource_type: Option<ResourceType>,
    pub pattern: PatternFilter,
    pub resource_name: Option<&'a str>,
    pub principal: Option<&'a str>,
    pub host: Option<&'a str>,
    pub operation: Option<Operation>,
    pub permission: Option<Permission>,
}

impl AclFilter<'_> {
    /// Selects every ACL of one type.
    #[must_use]
    pub fn of_type(kind: ResourceType) -> Self {
        Self { resource_type: Some(kind), ..Self::default() }
    }

    /// A filter with these wire codes and no names.
    ///
    /// # Errors
    /// If a code is unknown.
    pub fn from_codes(
        resource_type: i8,
        pattern_type: i8,
        operation: i8,
        permission: i8,
    ) -> Result<Self, AclError> {
        fn optional<T>(
            field: &'static str,
            code: i8,
            parse: fn(i8) -> Option<T>,
        ) -> Result<Option<T>, AclError> {
            (code != ANY).then(|| known(field, code, parse)).transpose()
        }
        let pattern = match pattern_type {
            ANY => PatternFilter::Any,
            MATCH => PatternFilter::Match,
            code => PatternFilter::Exactly(known("pattern type", code, PatternType::from_code)?),
        };
        Ok(Self {
            resource_type: optional("resource type", resource_type, ResourceType::from_code)?,
            pattern,
            operation: optional("operation", operation, Operation::from_code)?,
            permission: optional("permission type", permission, Permission::from_code)?,
            ..Self::default()
        })
    }

    /// The wire codes of resource type, pattern type, operation and permission.
    #[must_use]
    pub fn codes(&self) -> [i8; 4] {
        let pattern = match self.pattern {
            PatternFilter::Any => ANY,
            PatternFilter::Match => MATCH,
            PatternFilter::Exactly(pattern) => pattern.code(),
        };
        [
            self.resource_type.map_or(ANY, ResourceType::code),
            pattern,
            self.operation.map_or(ANY, Operation::code),
            self.permission.map_or(ANY, Permission::code),
        ]
    }

    /// Whether the filter selects `acl`.
    #[must_use]
    pub fn matches(&self, acl: &Acl) -> bool {
        let name_matches = |name| match self.pattern {
            PatternFilter::Match => acl.pattern_type.includes(&acl.resource_name, name),
            _ => *acl.resource_name == *name,
        };
        !matches!(self.pattern, PatternFilter::Exactly(pattern) if pattern != acl.pattern_type)
            && self
                .resource_type
                .map_or(!ResourceType::HIDDEN.contains(&acl.resource_type), |kind| {
                    kind == acl.resource_type
                })
            && self.resource_name.is_none_or(name_matches)
            && self.principal.is_none_or(|principal| principal == acl.principal.as_str())
            && self.host.is_none_or(|host| host == acl.hosts.as_str())
            && self.operation.is_none_or(|operation| operation == acl.operation)
            && self.permission.is_none_or(|permission| permission == acl.permission)
    }
}
