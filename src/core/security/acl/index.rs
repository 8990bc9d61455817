//! A persistent set of ACLs, indexed so that a decision does not depend on their number.
//!
//! Both indexes are ordered maps with byte-string keys that end in the resource name. The prefixes
//! of a name are found by repeatedly taking the greatest key that is not above it.

use std::{
    borrow::Borrow,
    cmp::Ordering,
    sync::{
        Arc,
        atomic::{self, AtomicU64},
    },
};

use imbl::{OrdMap, OrdSet};

use super::{Acl, AclFilter, PatternType, Principal, Resource, ResourceType, WILDCARD};

type Key = Arc<[u8]>;

/// Numbers the versions of all sets, so that clones that diverge never share a number.
static LAST_VERSION: AtomicU64 = AtomicU64::new(0);

/// A set of ACLs. Clones share structure.
#[derive(Debug, Clone, Default)]
pub struct AclSet {
    /// By principal and resource pattern. Each list is sorted and not empty.
    by_principal: OrdMap<Key, Arc<[Acl]>>,
    /// The same lists by resource pattern, under the empty principal.
    by_pattern: OrdMap<Key, Holders>,
    len: usize,
    has_roles: bool,
    version: u64,
}

/// The ACLs of one resource pattern, by principal.
#[derive(Debug, Clone, Default)]
pub(super) struct Holders(OrdSet<List>);

/// The ACLs of one principal for one pattern. It compares as the principal.
#[derive(Debug, Clone)]
struct List(Arc<[Acl]>);

impl List {
    fn principal(&self) -> &str {
        self.0[0].principal.as_str()
    }
}

impl Borrow<str> for List {
    fn borrow(&self) -> &str {
        self.principal()
    }
}

impl PartialEq for List {
    fn eq(&self, other: &Self) -> bool {
        self.principal() == other.principal()
    }
}

impl Eq for List {}

impl PartialOrd for List {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for List {
    fn cmp(&self, other: &Self) -> Ordering {
        self.principal().cmp(other.principal())
    }
}

impl Holders {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &[Acl])> {
        self.0.iter().map(|list| (list.principal(), &*list.0))
    }

    pub(super) fn acls_of(&self, principal: &str) -> &[Acl] {
        self.0.get(principal).map_or(&[], |list| &list.0)
    }
}

/// Replaces `key` with the key of a pattern. A principal in an ACL contains no NUL.
fn write_key(
    key: &mut Vec<u8>,
    principal: &str,
    kind: ResourceType,
    pattern: PatternType,
    name: &str,
) {
    key.clear();
    key.extend_from_slice(principal.as_bytes());
    key.extend_from_slice(&[0, kind as u8, pattern as u8]);
    key.extend_from_slice(name.as_bytes());
}

fn key_of(principal: &str, acl: &Acl) -> Key {
    let mut key = Vec::new();
    write_key(&mut key, principal, acl.resource_type, acl.pattern_type, &acl.resource_name);
    key.into()
}

impl AclSet {
    /// The number of ACLs.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether groups and memberships apply. Otherwise the ACLs of groups and roles match nobody.
    #[must_use]
    pub const fn has_roles(&self) -> bool {
        self.has_roles
    }

    /// Two sets with the same version are equal.
    pub(super) const fn version(&self) -> u64 {
        self.version
    }

    /// All ACLs, ordered by principal.
    pub fn iter(&self) -> impl Iterator<Item = &Acl> {
        self.scan(None)
    }

    /// The ACLs that `filter` selects. Scans all ACLs unless it names a principal.
    pub fn select<'a>(&'a self, filter: AclFilter<'a>) -> impl Iterator<Item = &'a Acl> {
        self.scan(filter.principal).filter(move |acl| filter.matches(acl))
    }

    /// The ACLs of one principal, or all of them.
    pub fn scan<'a>(&'a self, principal: Option<&str>) -> impl Iterator<Item = &'a Acl> + use<'a> {
        self.starting_with(principal.map_or(Vec::new(), |name| [name.as_bytes(), &[0]].concat()))
    }

    /// The ACLs of one principal for one type.
    pub fn scan_type<'a>(
        &'a self,
        principal: &str,
        kind: ResourceType,
    ) -> impl Iterator<Item = &'a Acl> + use<'a> {
        // An authenticated name may contain a NUL and so produce another principal's key.
        let length = principal.len();
        let acls = self.starting_with([principal.as_bytes(), &[0, kind as u8]].concat());
        acls.filter(move |acl| acl.principal.as_str().len() == length)
    }

    /// The names of the roles that list exactly this member, whether or not memberships apply.
    pub fn roles_listing<'a>(
        &'a self,
        member: &Principal,
    ) -> impl Iterator<Item = &'a str> + use<'a> {
        self.scan_type(member.as_str(), ResourceType::Role).map(|acl| &*acl.resource_name)
    }

    fn starting_with(&self, head: Vec<u8>) -> impl Iterator<Item = &Acl> {
        let lists = self.by_principal.range(Key::from(&head[..])..);
        lists.take_while(move |(key, _)| key.starts_with(&head)).flat_map(|(_, acls)| acls.iter())
    }

    fn list_of(&self, acl: &Acl) -> &[Acl] {
        self.by_principal.get(&key_of(acl.principal.as_str(), acl)).map_or(&[], |list| list)
    }

    #[must_use]
    pub fn contains(&self, acl: &Acl) -> bool {
        self.list_of(acl).binary_search(acl).is_ok()
    }

    /// Adds an ACL unless it is present.
    pub fn insert(&mut self, acl: Acl) {
        let list = self.list_of(&acl);
        if let Err(at) = list.binary_search(&acl) {
            let list = [&list[..at], std::slice::from_ref(&acl), &list[at..]].concat();
            self.replace_list(&acl, list);
            self.len += 1;
        }
    }

    /// Removes an ACL if it is present.
    pub fn remove(&mut self, acl: &Acl) {
        let list = self.list_of(acl);
        if let Ok(at) = list.binary_search(acl) {
            let list = [&list[..at], &list[at + 1..]].concat();
            self.replace_list(acl, list);
            self.len -= 1;
        }
    }

    /// See [`Self::has_roles`].
    pub fn set_roles(&mut self, are_enabled: bool) {
        self.has_roles = are_enabled;
        self.change_version();
    }

    fn change_version(&mut self) {
        self.version = LAST_VERSION.fetch_add(1, atomic::Ordering::Relaxed) + 1;
    }

    /// Sets the ACLs that have the principal and the pattern of `acl`.
    fn replace_list(&mut self, acl: &Acl, list: Vec<Acl>) {
        let (key, pattern) = (key_of(acl.principal.as_str(), acl), key_of("", acl));
        let Holders(holders) = self.by_pattern.entry(Arc::clone(&pattern)).or_default();
        holders.remove(acl.principal.as_str());
        if list.is_empty() {
            self.by_principal.remove(&key);
        } else {
            let list = Arc::from(list);
            holders.insert(List(Arc::clone(&list)));
            self.by_principal.insert(key, list);
        }
        if holders.is_empty() {
            self.by_pattern.remove(&pattern);
        }
        self.change_version();
    }

    /// Calls `visit` with each pattern that includes `resource`. The number identifies the pattern
    /// within this version.
    pub(super) fn visit_patterns<'a>(
        &'a self,
        resource: Resource<'_>,
        mut visit: impl FnMut(usize, &'a Holders),
    ) {
        let mut key = Vec::with_capacity(resource.name.len() + 4);
        for name in [resource.name, WILDCARD] {
            write_key(&mut key, "", resource.kind, PatternType::Literal, name);
            if let Some((found, holders)) = self.by_pattern.get_key_value(&key[..]) {
                visit(found.as_ptr().addr(), holders);
            }
        }
        write_key(&mut key, "", resource.kind, PatternType::Prefixed, resource.name);
        let name_start = key.len() - resource.name.len();
        while key.len() > name_start {
            let Some((found, holders)) = self.by_pattern.get_prev(&key[..]) else { return };
            let common = found.iter().zip(&key).take_while(|(a, b)| a == b).count();
            if common == found.len() && common > name_start {
                visit(found.as_ptr().addr(), holders);
                key.truncate(common - 1);
            } else {
                key.truncate(common.min(key.len() - 1));
            }
        }
    }
}

impl PartialEq for AclSet {
    fn eq(&self, other: &Self) -> bool {
        self.has_roles == other.has_roles && self.by_principal == other.by_principal
    }
}

impl Eq for AclSet {}

impl FromIterator<Acl> for AclSet {
    fn from_iter<I: IntoIterator<Item = Acl>>(acls: I) -> Self {
        let mut set = Self::default();
        acls.into_iter().for_each(|acl| set.insert(acl));
        set
    }
}
