//! Decides whether a caller may perform an operation.
//!
//! A [`Session`] resolves the caller's principals once for each version of the rules. A decision
//! then finds the patterns that include the resource, and intersects the principals of each with the
//! caller's. If both are many, the session remembers the result. So the cost of a repeated decision
//! depends on neither the number of rules nor that of groups.

use std::{collections::BTreeSet, fmt, net::IpAddr, sync::Arc};

use rustc_hash::FxHashMap;

use super::{
    Groups, Object, ObjectType, Operation, PatternType, Permission, Principal, PrincipalError,
    ROLE, Resource, Rule, RuleSet, USER, WILDCARD, index::Holders,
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
    /// Only the rules for every host apply.
    Unknown,
    /// The worst case: a DENY applies whatever its host is, and an ALLOW only if it is for every host.
    Anywhere,
}

impl Source {
    fn matches(self, rule: &Rule) -> bool {
        match self {
            Self::Address(address) => rule.hosts.contains(Some(address)),
            Self::Anywhere if rule.permission == Permission::Deny => true,
            Self::Unknown | Self::Anywhere => rule.hosts.as_str() == WILDCARD,
        }
    }
}

/// A decision and its reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision<'a> {
    /// Allowed by `super.users`.
    SuperUser,
    /// Allowed or denied by this rule. If that is a role's, `group` may be the member.
    Rule { rule: &'a Rule, group: Option<Principal> },
    /// Allowed by `allow.everyone.if.no.acl.found`.
    Unprotected,
    /// Denied, because no rule allows it.
    NoRule,
    /// Denied, because the resource belongs to a service.
    Reserved,
}

impl Decision<'_> {
    #[must_use]
    pub fn is_allowed(&self) -> bool {
        match self {
            Self::SuperUser | Self::Unprotected => true,
            Self::Rule { rule, .. } => rule.permission == Permission::Allow,
            Self::NoRule | Self::Reserved => false,
        }
    }

    /// The group, the role or both through which the decisive rule applies to the caller.
    pub fn via(&self) -> impl Iterator<Item = &Principal> {
        let (group, holder) = match self {
            Self::Rule { rule, group } if rule.is_shared() => {
                (group.as_ref(), Some(&rule.principal))
            }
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
            Self::Rule { rule, group: None } => write!(f, "the ACL: {rule}"),
            Self::Rule { rule, group: Some(group) } => {
                write!(f, "the ACL: {rule}, through the member {group}")
            }
            Self::Unprotected => {
                f.write_str("no ACL names the resource, and allow.everyone.if.no.acl.found is true")
            }
            Self::NoRule => f.write_str("no ACL allows it"),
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
    caller: Principal,
    source: Source,
    /// Each principal, and the group without which the caller would not have it.
    principals: FxHashMap<Arc<str>, Option<Principal>>,
    /// The principal with the decisive rule, by the address of a pattern's key in this version.
    remembered: FxHashMap<(usize, Operation), Option<Arc<str>>>,
}

impl Session {
    /// The rights of `caller`, with the groups that it carries.
    pub fn access<'s, 'r>(
        &'s mut self,
        authorizer: &Authorizer,
        rules: &'r RuleSet,
        caller: &Principal,
        source: Source,
    ) -> Access<'s, 'r> {
        self.0.take_if(|known| {
            (known.version, known.source) != (rules.version(), source)
                || known.caller != *caller
                || Groups::of(&known.caller) != Groups::of(caller)
        });
        Access {
            is_superuser: authorizer.super_users.contains(caller),
            allow_if_no_acl: authorizer.allow_if_no_acl,
            rules,
            resolved: self.0.get_or_insert_with(|| Resolved::new(rules, caller, source)),
        }
    }
}

impl Resolved {
    fn new(rules: &RuleSet, caller: &Principal, source: Source) -> Self {
        let everyone = Principal::new(USER, WILDCARD);
        let groups = Groups::of(caller).iter().filter(|_| rules.has_roles());
        // The user comes first, so that a role that it joined itself is attributed to no group.
        let members = [(caller, None), (&everyone, None)].into_iter();
        let mut principals = FxHashMap::default();
        for (member, group) in members.chain(groups.map(|group| (group, Some(group)))) {
            principals.entry(Arc::clone(&member.0)).or_insert_with(|| group.cloned());
            for role in rules.roles_listing(member).filter(|_| rules.has_roles()) {
                principals.entry(Principal::new(ROLE, role).0).or_insert_with(|| group.cloned());
            }
        }
        let (version, caller, remembered) = (rules.version(), caller.clone(), FxHashMap::default());
        Self { version, caller, source, principals, remembered }
    }

    /// Orders rules so that the least one decides. Among equal permissions, the user's own is the
    /// most direct reason.
    fn rank<'r>(&self, rule: &'r Rule) -> (Permission, bool, bool, &'r Principal) {
        (rule.permission, rule.principal != self.caller, rule.is_shared(), &rule.principal)
    }

    /// The rule that decides `operation` among those of one pattern.
    fn decisive<'r>(
        &mut self,
        id: usize,
        holders: &'r Holders,
        operation: Operation,
    ) -> Option<&'r Rule> {
        let source = self.source;
        let best_of = |rules: &'r [Rule]| {
            let applies = |rule: &&Rule| rule.covers(operation) && source.matches(rule);
            rules.iter().filter(applies).min_by_key(|rule| rule.permission)
        };
        let is_cheap = holders.len().min(self.principals.len()) <= CHEAP_LOOKUPS;
        if !is_cheap && let Some(holder) = self.remembered.get(&(id, operation)) {
            return best_of(holders.rules_of(holder.as_ref()?));
        }
        let best = if holders.len() <= self.principals.len() {
            let own = holders.iter().filter(|(name, _)| self.principals.contains_key(*name));
            own.filter_map(|(_, rules)| best_of(rules)).min_by_key(|rule| self.rank(rule))
        } else {
            let own = self.principals.keys().filter_map(|name| best_of(holders.rules_of(name)));
            own.min_by_key(|rule| self.rank(rule))
        };
        if !is_cheap && self.remembered.len() < REMEMBERED_MAX {
            self.remembered.insert((id, operation), best.map(|rule| Arc::clone(&rule.principal.0)));
        }
        best
    }
}

/// The rights of one caller under one set of rules.
#[derive(Debug)]
pub struct Access<'s, 'r> {
    is_superuser: bool,
    allow_if_no_acl: bool,
    rules: &'r RuleSet,
    resolved: &'s mut Resolved,
}

impl<'r> Access<'_, 'r> {
    /// Decides `operation` on `object`.
    #[expect(single_use_lifetimes, reason = "`impl Trait` cannot elide it")]
    pub fn decide<'o>(
        &mut self,
        operation: Operation,
        object: impl Into<Object<'o>>,
    ) -> Decision<'r> {
        match self.decide_without_group(operation, object.into()) {
            Decision::Rule { rule, .. } => self.by_rule(rule),
            decision => decision,
        }
    }

    /// Whether [`Self::decide`] allows it. This saves the lookup of the group that is in a role.
    pub fn allows(&mut self, operation: Operation, resource: Resource<'_>) -> bool {
        self.decide_without_group(operation, resource.into()).is_allowed()
    }

    fn decide_without_group(&mut self, operation: Operation, object: Object<'_>) -> Decision<'r> {
        if self.is_superuser {
            return Decision::SuperUser;
        }
        let (mut decisive, mut is_protected) = (None::<&Rule>, false);
        let resolved = &mut *self.resolved;
        self.rules.visit_patterns(object, |id, holders| {
            is_protected = true;
            if let Some(rule) = resolved.decisive(id, holders, operation)
                && decisive.is_none_or(|other| resolved.rank(rule) < resolved.rank(other))
            {
                decisive = Some(rule);
            }
        });
        match decisive {
            Some(rule) => Decision::Rule { rule, group: None },
            None if self.allow_if_no_acl && !is_protected => Decision::Unprotected,
            None => Decision::NoRule,
        }
    }

    /// Like [`Self::decide`], for a resource that belongs to a service. Only superusers may use it,
    /// but an ACL for ClusterAction on the cluster allows reading a topic, as a cluster link must.
    #[expect(single_use_lifetimes, reason = "`impl Trait` cannot elide it")]
    pub fn decide_reserved<'o>(
        &mut self,
        operation: Operation,
        object: impl Into<Object<'o>>,
    ) -> Decision<'r> {
        use Operation::{ClusterAction, Describe, DescribeConfigs, Read};
        let is_read = object.into().kind == ObjectType::Topic
            && matches!(operation, Read | Describe | DescribeConfigs);
        match self.decide(ClusterAction, Resource::CLUSTER) {
            Decision::SuperUser => Decision::SuperUser,
            decision @ Decision::Rule { .. } if is_read && decision.is_allowed() => decision,
            _ => Decision::Reserved,
        }
    }

    /// Whether the caller may perform `operation` on at least one resource of a type.
    pub fn allows_any(&mut self, operation: Operation, kind: ObjectType) -> bool {
        let (rules, names) = (self.rules, Vec::from_iter(self.resolved.principals.keys().cloned()));
        let mut allows = |name: &str| self.decide(operation, Object { kind, name }).is_allowed();
        // No ACL contains a NUL, so only wildcards and prefixes match a name that ends in one.
        allows("\0")
            || names.iter().flat_map(|name| rules.scan_type(name, kind)).any(|rule| {
                rule.permission == Permission::Allow
                    && rule.covers(operation)
                    && match rule.pattern_type {
                        PatternType::Literal => allows(&rule.resource_name),
                        PatternType::Prefixed => allows(&format!("{}\0", rule.resource_name)),
                    }
            })
    }

    /// A DENY, on any resource and for any host, that applies only because of the caller's groups.
    /// A delegation token has no groups, so it would escape that rule.
    #[must_use]
    pub fn group_denial(&self) -> Option<Decision<'r>> {
        let of_groups = self.resolved.principals.iter().filter(|(_, group)| group.is_some());
        let denials = of_groups.filter_map(|(name, _)| {
            self.rules.scan(Some(name)).find(|rule| rule.permission == Permission::Deny)
        });
        denials.min().filter(|_| !self.is_superuser).map(|rule| self.by_rule(rule))
    }

    fn by_rule(&self, rule: &'r Rule) -> Decision<'r> {
        let is_role = rule.principal.as_str().starts_with(ROLE);
        let group = is_role.then(|| self.resolved.principals.get(rule.principal.as_str())?.clone());
        Decision::Rule { rule, group: group.flatten() }
    }
}
