//! Decides whether a caller may perform an operation.
//!
//! A [`Session`] resolves the caller's principals once for each version of the ACLs. A decision
//! then finds the patterns that include the resource, and intersects the principals of each with the
//! caller's. If both are many, the session remembers the result. So the cost of a repeated decision
//! depends on neither the number of ACLs nor that of groups.

use std::{collections::BTreeSet, fmt, net::IpAddr, sync::Arc};

use rustc_hash::FxHashMap;

use super::{
    Acl, AclSet, CallerIdentity, Groups, Operation, PatternType, Permission, Principal,
    PrincipalError, ROLE, Resource, ResourceType, USER, WILDCARD, index::Holders,
};

/// The most lookups for which an intersection is not worth remembering.
const CHEAP_LOOKUPS: usize = 4;
/// Bounds a session's memory, at about 40 bytes each.
const REMEMBERED_MAX: usize = 4096;

/// The authorizer's settings. The ACLs are passed to each call.
#[derive(Debug, Clone, Default)]
pub struct Authorizer {
    super_users: BTreeSet<Principal>,
    allow_if_no_acl: bool,
}

impl Authorizer {
    /// Takes the values of `super.users`, a list separated by semicolons, and of
    /// `allow.everyone.if.no.acl.found`.
    ///
    /// # Errors
    /// If an entry of the list is not a principal.
    pub fn new(super_users: &str, allow_if_no_acl: bool) -> Result<Self, PrincipalError> {
        let entries = super_users.split(';').map(str::trim).filter(|entry| !entry.is_empty());
        Ok(Self {
            super_users: entries.map(str::parse).collect::<Result<_, _>>()?,
            allow_if_no_acl,
        })
    }

    /// The same, as with `allow.everyone.if.no.acl.found=false`.
    #[must_use]
    pub fn denying_if_no_acl(self) -> Self {
        Self { allow_if_no_acl: false, ..self }
    }

    /// Adds principals that may do everything.
    #[must_use]
    pub fn with_super_users(mut self, principals: impl IntoIterator<Item = Principal>) -> Self {
        self.super_users.extend(principals);
        self
    }
}

/// Where a caller connects from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    Address(IpAddr),
    /// Only the ACLs for every host apply.
    Unknown,
    /// The worst case: a DENY applies whatever its host is, and an ALLOW only if it is for every host.
    Anywhere,
}

impl Source {
    fn matches(self, acl: &Acl) -> bool {
        match self {
            Self::Address(address) => acl.hosts.contains(Some(address)),
            Self::Anywhere if acl.permission == Permission::Deny => true,
            Self::Unknown | Self::Anywhere => acl.hosts.as_str() == WILDCARD,
        }
    }
}

/// A decision and its reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision<'a> {
    /// Allowed by `super.users`.
    SuperUser,
    /// Allowed or denied by this ACL. If that is a role's, `group` may be the member.
    Acl { acl: &'a Acl, group: Option<Principal> },
    /// Allowed by `allow.everyone.if.no.acl.found`.
    Unprotected,
    /// Denied, because no ACL allows it.
    NoAcl,
    /// Denied, because the resource belongs to a service.
    Reserved,
}

impl Decision<'_> {
    #[must_use]
    pub fn is_allowed(&self) -> bool {
        match self {
            Self::SuperUser | Self::Unprotected => true,
            Self::Acl { acl, .. } => acl.permission == Permission::Allow,
            Self::NoAcl | Self::Reserved => false,
        }
    }

    /// The group, the role or both through which the decisive ACL applies to the caller.
    pub fn via(&self) -> impl Iterator<Item = &Principal> {
        let (group, holder) = match self {
            Self::Acl { acl, group } if acl.is_shared() => (group.as_ref(), Some(&acl.principal)),
            _ => (None, None),
        };
        group.into_iter().chain(holder)
    }

    /// [`Self::via`] as `Group:sales/Role:billing`, unless it is empty.
    #[must_use]
    pub fn via_text(&self) -> Option<String> {
        self.via().map(Principal::to_string).reduce(|group, role| format!("{group}/{role}"))
    }
}

impl fmt::Display for Decision<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SuperUser => f.write_str("the principal is in super.users"),
            Self::Acl { acl, group: None } => write!(f, "the ACL: {acl}"),
            Self::Acl { acl, group: Some(group) } => {
                write!(f, "the ACL: {acl}, through the member {group}")
            }
            Self::Unprotected => {
                f.write_str("no ACL names the resource, and allow.everyone.if.no.acl.found is true")
            }
            Self::NoAcl => f.write_str("no ACL allows it"),
            Self::Reserved => f.write_str("only the Schema Registry and superusers may use it"),
        }
    }
}

/// Keeps the resolved principals of its last caller.
#[derive(Debug, Default)]
pub struct Session(Option<Resolved>);

#[derive(Debug)]
struct Resolved {
    version: u64,
    user: Principal,
    groups: Groups,
    source: Source,
    /// Each principal, and the group without which the caller would not have it.
    principals: FxHashMap<Arc<str>, Option<Principal>>,
    /// The principal with the decisive ACL, by the address of a pattern's key in this version.
    remembered: FxHashMap<(usize, Operation), Option<Arc<str>>>,
}

impl Session {
    /// The rights of `caller`. Only a masked caller may use those of [`Access::decide_masked`].
    pub fn access<'s, 'r>(
        &'s mut self,
        authorizer: &Authorizer,
        acls: &'r AclSet,
        caller: &CallerIdentity,
        source: Source,
    ) -> Access<'s, 'r> {
        self.0.take_if(|known| {
            (known.version, known.source) != (acls.version(), source)
                || (&known.user, &known.groups) != (&caller.principal, &caller.groups)
        });
        Access {
            is_superuser: authorizer.super_users.contains(&caller.principal),
            allow_if_no_acl: authorizer.allow_if_no_acl,
            acls,
            resolved: self.0.get_or_insert_with(|| Resolved::new(acls, caller, source)),
        }
    }
}

impl Resolved {
    fn new(acls: &AclSet, caller: &CallerIdentity, source: Source) -> Self {
        let everyone = Principal::new(USER, WILDCARD);
        let groups = caller.groups.denying().filter(|_| acls.has_roles());
        // The user comes first, so that a role that it joined itself is attributed to no group.
        let members = [(&caller.principal, None), (&everyone, None)].into_iter();
        let mut principals = FxHashMap::default();
        for (member, group) in members.chain(groups.map(|group| (group, Some(group)))) {
            principals.entry(Arc::clone(&member.0)).or_insert_with(|| group.cloned());
            for role in acls.roles_listing(member).filter(|_| acls.has_roles()) {
                principals.entry(Principal::new(ROLE, role).0).or_insert_with(|| group.cloned());
            }
        }
        Self {
            version: acls.version(),
            user: caller.principal.clone(),
            groups: caller.groups.clone(),
            source,
            principals,
            remembered: FxHashMap::default(),
        }
    }

    /// Orders ACLs so that the least one decides. Among equal permissions, the user's own is the
    /// most direct reason.
    fn rank<'r>(&self, acl: &'r Acl) -> (Permission, bool, bool, &'r Principal) {
        (acl.permission, acl.principal != self.user, acl.is_shared(), &acl.principal)
    }

    /// The ACL that decides `operation` among those of one pattern.
    fn decisive<'r>(
        &mut self,
        id: usize,
        holders: &'r Holders,
        operation: Operation,
    ) -> Option<&'r Acl> {
        let (source, principals) = (self.source, &self.principals);
        // The groups of a delegation token only deny, and so do the roles that it has through them.
        let do_groups_allow = !self.groups.is_empty();
        let counts = |acl: &Acl| {
            acl.permission == Permission::Deny
                || do_groups_allow
                || !acl.is_shared()
                || principals.get(acl.principal.as_str()).is_some_and(Option::is_none)
        };
        let best_of = |acls: &'r [Acl]| {
            let applies = |acl: &&Acl| acl.covers(operation) && source.matches(acl) && counts(acl);
            acls.iter().filter(applies).min_by_key(|acl| acl.permission)
        };
        let is_cheap = holders.len().min(self.principals.len()) <= CHEAP_LOOKUPS;
        if !is_cheap && let Some(holder) = self.remembered.get(&(id, operation)) {
            return best_of(holders.acls_of(holder.as_ref()?));
        }
        let best = if holders.len() <= self.principals.len() {
            let own = holders.iter().filter(|(name, _)| self.principals.contains_key(*name));
            own.filter_map(|(_, acls)| best_of(acls)).min_by_key(|acl| self.rank(acl))
        } else {
            let own = self.principals.keys().filter_map(|name| best_of(holders.acls_of(name)));
            own.min_by_key(|acl| self.rank(acl))
        };
        if !is_cheap && self.remembered.len() < REMEMBERED_MAX {
            self.remembered.insert((id, operation), best.map(|acl| Arc::clone(&acl.principal.0)));
        }
        best
    }
}

/// The rights of one caller under one set of ACLs.
#[derive(Debug)]
pub struct Access<'s, 'r> {
    is_superuser: bool,
    allow_if_no_acl: bool,
    acls: &'r AclSet,
    resolved: &'s mut Resolved,
}

impl<'r> Access<'_, 'r> {
    /// Decides `operation` on `resource`.
    pub fn decide(&mut self, operation: Operation, resource: Resource<'_>) -> Decision<'r> {
        match self.decide_without_group(operation, resource) {
            Decision::Acl { acl, .. } => self.by_acl(acl),
            decision => decision,
        }
    }

    /// Whether [`Self::decide`] allows it. This saves the lookup of the group that is in a role.
    pub fn allows(&mut self, operation: Operation, resource: Resource<'_>) -> bool {
        self.decide_without_group(operation, resource).is_allowed()
    }

    fn decide_without_group(
        &mut self,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Decision<'r> {
        if self.is_superuser {
            return Decision::SuperUser;
        }
        let (mut decisive, mut is_protected) = (None::<&Acl>, false);
        let resolved = &mut *self.resolved;
        self.acls.visit_patterns(resource, |id, holders| {
            is_protected = true;
            if let Some(acl) = resolved.decisive(id, holders, operation)
                && decisive.is_none_or(|other| resolved.rank(acl) < resolved.rank(other))
            {
                decisive = Some(acl);
            }
        });
        match decisive {
            Some(acl) => Decision::Acl { acl, group: None },
            None if self.allow_if_no_acl && !is_protected => Decision::Unprotected,
            None => Decision::NoAcl,
        }
    }

    /// Like [`Self::decide`], for a resource that belongs to a service. Only superusers may use it,
    /// but an ACL for ClusterAction on the cluster allows reading a topic, as a cluster link must.
    pub fn decide_reserved(
        &mut self,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Decision<'r> {
        use Operation::{ClusterAction, Describe, DescribeConfigs, Read};
        let is_read = resource.kind == ResourceType::Topic
            && matches!(operation, Read | Describe | DescribeConfigs);
        match self.decide(ClusterAction, Resource::CLUSTER) {
            Decision::SuperUser => Decision::SuperUser,
            decision @ Decision::Acl { .. } if is_read && decision.is_allowed() => decision,
            _ => Decision::Reserved,
        }
    }

    /// Whether the caller may perform `operation` on at least one resource of a type.
    pub fn allows_any(&mut self, operation: Operation, kind: ResourceType) -> bool {
        let (acls, names) = (self.acls, Vec::from_iter(self.resolved.principals.keys().cloned()));
        let mut allows = |name: &str| self.decide(operation, Resource { kind, name }).is_allowed();
        // No ACL contains a NUL, so only wildcards and prefixes match a name that ends in one.
        allows("\0")
            || names.iter().flat_map(|name| acls.scan_type(name, kind)).any(|acl| {
                acl.permission == Permission::Allow
                    && acl.covers(operation)
                    && match acl.pattern_type {
                        PatternType::Literal => allows(&acl.resource_name),
                        PatternType::Prefixed => allows(&format!("{}\0", acl.resource_name)),
                    }
            })
    }

    /// A DENY, on any resource and for any host, that applies only because of the caller's groups.
    /// A job or a delegation token without those groups would escape that ACL.
    #[must_use]
    pub fn group_denial(&self) -> Option<Decision<'r>> {
        let of_groups = self.resolved.principals.iter().filter(|(_, group)| group.is_some());
        let denials = of_groups.filter_map(|(name, _)| {
            self.acls.scan(Some(name)).find(|acl| acl.permission == Permission::Deny)
        });
        denials.min().filter(|_| !self.is_superuser).map(|acl| self.by_acl(acl))
    }

    fn by_acl(&self, acl: &'r Acl) -> Decision<'r> {
        let is_role = acl.principal.as_str().starts_with(ROLE);
        let group = is_role.then(|| self.resolved.principals.get(acl.principal.as_str())?.clone());
        Decision::Acl { acl, group: group.flatten() }
    }
}
