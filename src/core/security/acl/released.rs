//! The released types, as adapters around their successors. They cannot express memberships, so
//! their decisions involve no roles.

use std::{fmt, net::IpAddr, sync::Arc};

use imbl::OrdMap;

use super::{
    Access, AclError, Authorizer, Decision, Hosts, ObjectType, Operation, PatternFilter,
    PatternType, Permission, Principal, Resource, ResourceType, Rule, RuleFilter, RuleSet, Session,
    Source, WireAcl,
};

/// Copies the fields that [`Acl`] and [`Rule`] share.
macro_rules! convert {
    ($from:ident => $to:ident, $kind:expr) => {
        $to {
            resource_type: $kind,
            pattern_type: $from.pattern_type,
            resource_name: Arc::clone(&$from.resource_name),
            principal: $from.principal.clone(),
            hosts: $from.hosts.clone(),
            operation: $from.operation,
            permission: $from.permission,
        }
    };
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

impl From<&Acl> for Rule {
    fn from(acl: &Acl) -> Self {
        convert!(acl => Self, acl.resource_type.into())
    }
}

fn released_type(kind: ObjectType) -> Result<ResourceType, AclError> {
    kind.released().ok_or(AclError::Code { field: "resource type", code: kind.code() })
}

impl Rule {
    /// # Errors
    /// If the released type lacks the rule's resource type.
    pub fn released(&self) -> Result<Acl, AclError> {
        let rule = self;
        Ok(convert!(rule => Acl, released_type(rule.resource_type)?))
    }
}

impl TryFrom<WireAcl<'_>> for Acl {
    type Error = AclError;

    fn try_from(wire: WireAcl<'_>) -> Result<Self, AclError> {
        Rule::try_from(wire)?.released()
    }
}

impl Acl {
    /// The length of the text that the memory budget charges for.
    #[must_use]
    pub fn text_bytes(&self) -> usize {
        Rule::from(self).text_bytes()
    }

    /// Whether the resource pattern includes `resource`.
    #[must_use]
    pub fn names(&self, resource: Resource<'_>) -> bool {
        self.resource_type == resource.kind
            && self.pattern_type.includes(&self.resource_name, resource.name)
    }
}

impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Rule::from(self).fmt(f)
    }
}

/// Selects ACLs. A field that is `None` matches every ACL, except that only a filter for subjects
/// matches their ACLs: Kafka's clients do not know that resource type.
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

impl<'a> From<AclFilter<'a>> for RuleFilter<'a> {
    fn from(filter: AclFilter<'a>) -> Self {
        let AclFilter { pattern, resource_name, principal, host, operation, permission, .. } =
            filter;
        let resource_type = filter.resource_type.map(Into::into);
        Self { resource_type, pattern, resource_name, principal, host, operation, permission }
    }
}

impl AclFilter<'_> {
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
        let RuleFilter { resource_type, pattern, operation, permission, .. } =
            RuleFilter::from_codes(resource_type, pattern_type, operation, permission)?;
        let resource_type = resource_type.map(released_type).transpose()?;
        Ok(Self { resource_type, pattern, operation, permission, ..Self::default() })
    }

    /// The wire codes of resource type, pattern type, operation and permission.
    #[must_use]
    pub fn codes(&self) -> [i8; 4] {
        RuleFilter::from(*self).codes()
    }

    /// Whether the filter selects `acl`.
    #[must_use]
    pub fn matches(&self, acl: &Acl) -> bool {
        RuleFilter::from(*self).matches(&acl.into())
    }
}

/// A set of ACLs. Clones share structure.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Acls {
    rules: RuleSet,
    /// What the methods lend out.
    acls: OrdMap<Rule, Acl>,
}

impl Acls {
    /// The number of ACLs.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.rules.len()
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// All ACLs, ordered by principal.
    pub fn iter(&self) -> impl Iterator<Item = &Acl> {
        self.scan(None)
    }

    /// The ACLs that `filter` selects. Scans all ACLs unless it names a principal.
    pub fn select<'a>(&'a self, filter: AclFilter<'a>) -> impl Iterator<Item = &'a Acl> {
        self.rules.select(filter.into()).map(|rule| &self.acls[rule])
    }

    /// The ACLs of one principal, or all of them.
    pub fn scan<'a>(&'a self, principal: Option<&str>) -> impl Iterator<Item = &'a Acl> + use<'a> {
        self.rules.scan(principal).map(|rule| &self.acls[rule])
    }

    #[must_use]
    pub fn contains(&self, acl: &Acl) -> bool {
        self.rules.contains(&acl.into())
    }

    /// Adds an ACL unless it is present.
    pub fn insert(&mut self, acl: Acl) {
        self.rules.insert((&acl).into());
        self.acls.insert((&acl).into(), acl);
    }

    /// Removes an ACL if it is present.
    pub fn remove(&mut self, acl: &Acl) {
        self.rules.remove(&acl.into());
        self.acls.remove(&Rule::from(acl));
    }

    fn verdict(&self, decision: &Decision<'_>) -> Verdict<'_> {
        match decision {
            Decision::SuperUser => Verdict::SuperUser,
            Decision::Rule { rule, .. } => Verdict::Rule(&self.acls[*rule]),
            Decision::Unprotected => Verdict::Unprotected,
            Decision::NoRule => Verdict::NoRule,
            Decision::Reserved => Verdict::Reserved,
        }
    }
}

impl FromIterator<Acl> for Acls {
    fn from_iter<I: IntoIterator<Item = Acl>>(acls: I) -> Self {
        let mut set = Self::default();
        acls.into_iter().for_each(|acl| set.insert(acl));
        set
    }
}

/// A decision and its reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict<'a> {
    /// Allowed by `super.users`.
    SuperUser,
    /// Allowed or denied by this ACL.
    Rule(&'a Acl),
    /// Allowed by `allow.everyone.if.no.acl.found`.
    Unprotected,
    /// Denied, because no ACL allows it.
    NoRule,
    /// Denied, because the resource belongs to a service.
    Reserved,
}

impl Verdict<'_> {
    fn inspect<T>(self, inspect: impl FnOnce(Decision<'_>) -> T) -> T {
        match self {
            Self::SuperUser => inspect(Decision::SuperUser),
            Self::Rule(acl) => inspect(Decision::Rule { rule: &acl.into(), group: None }),
            Self::Unprotected => inspect(Decision::Unprotected),
            Self::NoRule => inspect(Decision::NoRule),
            Self::Reserved => inspect(Decision::Reserved),
        }
    }

    #[must_use]
    pub fn is_allowed(self) -> bool {
        self.inspect(|decision| decision.is_allowed())
    }
}

impl fmt::Display for Verdict<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inspect(|decision| decision.fmt(f))
    }
}

impl Authorizer {
    fn with_access<T>(
        &self,
        acls: &Acls,
        principal: &Principal,
        address: Option<IpAddr>,
        decide: impl FnOnce(Access<'_, '_>) -> T,
    ) -> T {
        let source = address.map_or(Source::Unknown, Source::Address);
        decide(Session::default().access(self, &acls.rules, principal, source))
    }

    /// Like [`Self::decide`], for a resource that belongs to a service. Only superusers may use it,
    /// but an ACL for ClusterAction on the cluster allows reading a topic, as a cluster link must.
    #[must_use]
    pub fn decide_reserved<'a>(
        &self,
        acls: &'a Acls,
        principal: &Principal,
        address: Option<IpAddr>,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Verdict<'a> {
        self.with_access(acls, principal, address, |mut access| {
            acls.verdict(&access.decide_reserved(operation, resource))
        })
    }

    /// Decides `operation` on `resource` for `principal` connected from `address`.
    #[must_use]
    pub fn decide<'a>(
        &self,
        acls: &'a Acls,
        principal: &Principal,
        address: Option<IpAddr>,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Verdict<'a> {
        self.with_access(acls, principal, address, |mut access| {
            acls.verdict(&access.decide(operation, resource))
        })
    }

    /// Whether the principal may perform `operation` on at least one resource of a type.
    #[must_use]
    pub fn allows_any(
        &self,
        acls: &Acls,
        principal: &Principal,
        address: Option<IpAddr>,
        operation: Operation,
        kind: ResourceType,
    ) -> bool {
        self.with_access(acls, principal, address, |mut access| {
            access.allows_any(operation, kind.into())
        })
    }
}
