//! Translates the source's ACLs into local ones, and orders the changes. No I/O.
//!
//! Invariants:
//! - No local ACL allows more than the source does, or names a local topic that is not the link's.
//! - Each DENY reaches every resource that a copied ALLOW reaches, including future ones.
//! - Between two steps, nothing is allowed that neither the old nor the new ACLs allow.
//! - The rights on a promoted topic stay as they were.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use ottla_core::{
    link::{Filter, LinkSpec},
    security::{
        ResourceType,
        acl::{Acl, PatternType, Permission, TEXT_MAX_BYTES, WILDCARD},
    },
};

use super::selection::{SCHEMAS_TOPIC, selects_group};

/// The most ACLs that one link creates.
pub(super) const ACLS_MAX: usize = 50_000;

type Names = BTreeSet<Arc<str>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the source's ACLs expand to more than {ACLS_MAX} local ones, so none is copied or removed; \
     narrow the link's filters, or use --no-acls and create the ACLs yourself"
)]
pub(super) struct TooMany;

/// The resources that the source's ACLs are translated for.
#[derive(Debug, Default)]
pub(super) struct Resources {
    /// The local name of each mirroring topic, by source name.
    pub(super) mirrors: BTreeMap<Arc<str>, Arc<str>>,
    /// Like `mirrors`, for topics that are about to be created. They get only their DENY ACLs.
    pub(super) planned: BTreeMap<Arc<str>, Arc<str>>,
    /// The local names of the topics that the link promoted.
    pub(super) promoted: Names,
    /// All other local topics.
    pub(super) unrelated: Names,
    /// The groups that patterns are expanded for.
    pub(super) groups: Names,
}

/// The ACLs that the link should own, given those that it owns.
pub(super) fn translate(
    spec: &LinkSpec,
    source: &[Acl],
    resources: &Resources,
    owned: &BTreeSet<Acl>,
) -> Result<BTreeSet<Acl>, TooMany> {
    let mut wanted = Wanted::default();
    let of_type = |kind| source.iter().filter(|acl| acl.resource_type == kind).collect::<Vec<_>>();
    translate_topics(spec, &of_type(ResourceType::Topic), resources, owned, &mut wanted)?;
    translate_groups(spec, &of_type(ResourceType::Group), &resources.groups, &mut wanted)?;
    for acl in owned.iter().filter(|acl| acl.resource_type == ResourceType::Topic) {
        if !wanted.0.contains(acl) {
            for topic in Reach::of(acl).among(&resources.promoted) {
                wanted.add(literal(acl, topic))?;
            }
        }
    }
    Ok(wanted.0)
}

fn translate_topics(
    spec: &LinkSpec,
    source: &[&Acl],
    resources: &Resources,
    owned: &BTreeSet<Acl>,
    wanted: &mut Wanted,
) -> Result<(), TooMany> {
    // After a failback, a mirror's name need not be the prefix and the source's name.
    let is_regular = |source: &str, local: &str| local.strip_prefix(&spec.prefix) == Some(source);
    let mirrors = resources.mirrors.iter();
    let renamed: Names =
        mirrors.filter(|(from, to)| !is_regular(from, to)).map(|(_, to)| to.clone()).collect();
    let as_pattern = |acl: &Acl| {
        let Reach::Prefix(start) = Reach::of(acl) else { return None };
        let local_start = format!("{}{start}", spec.prefix);
        // Such a pattern would reach internal topics, even if they do not exist yet.
        if local_start.is_empty() || local_start.starts_with('_') || !covers(&spec.topics, start) {
            return None;
        }
        let pattern = prefixed(acl, &local_start);
        let reaches = |names| Reach::Prefix(&local_start).among(names).next().is_some();
        let is_safe = local_start.len() <= TEXT_MAX_BYTES
            && !reaches(&resources.unrelated)
            && !reaches(&renamed)
            && (owned.contains(&pattern) || !reaches(&resources.promoted));
        is_safe.then_some((start.into(), pattern))
    };
    let (mut allowed, mut expanded) = (Names::new(), Vec::new());
    for &acl in source {
        let pattern = as_pattern(acl);
        let is_deny = acl.permission == Permission::Deny;
        let planned = Reach::of(acl).entries(&resources.planned).filter(|_| is_deny);
        for (from, to) in Reach::of(acl).entries(&resources.mirrors).chain(planned) {
            // The registry's topic is reserved, so ACLs have no effect on it.
            if (pattern.is_none() || !is_regular(from, to)) && **to != *SCHEMAS_TOPIC {
                wanted.add(literal(acl, to))?;
            }
        }
        if let Some((start, pattern)) = pattern {
            allowed.extend((!is_deny).then_some(start));
            wanted.add(pattern)?;
        } else {
            expanded.push(acl);
        }
    }
    deny_within(&expanded, &allowed, &spec.prefix, wanted)
}

fn translate_groups(
    spec: &LinkSpec,
    source: &[&Acl],
    known: &Names,
    wanted: &mut Wanted,
) -> Result<(), TooMany> {
    // A group with a literal ALLOW needs its DENY ACLs before it exists.
    let named = source.iter().filter(|acl| matches!(Reach::of(acl), Reach::One(_)));
    let groups = known.iter().chain(named.map(|acl| &acl.resource_name));
    // A literal ACL for a group named `*` would apply to all groups.
    let is_nameable = |group: &str| {
        (1..=TEXT_MAX_BYTES).contains(&group.len()) && group != WILDCARD && !group.contains('\0')
    };
    let groups: Names =
        groups.filter(|group| is_nameable(group) && selects_group(spec, group)).cloned().collect();
    let (mut allowed, mut expanded) = (Names::new(), Vec::new());
    for &acl in source {
        match Reach::of(acl) {
            Reach::Prefix(start) if covers(&spec.groups, start) => {
                allowed.extend((acl.permission == Permission::Allow).then(|| start.into()));
                wanted.add(acl.clone())?;
            }
            reach => {
                reach.among(&groups).try_for_each(|group| wanted.add(literal(acl, group)))?;
                expanded.push(acl);
            }
        }
    }
    deny_within(&expanded, &allowed, "", wanted)
}

/// Copies the part of each DENY in `acls` that overlaps one of the `allowed` prefixes.
fn deny_within(
    acls: &[&Acl],
    allowed: &Names,
    prefix: &str,
    wanted: &mut Wanted,
) -> Result<(), TooMany> {
    for acl in acls.iter().filter(|acl| acl.permission == Permission::Deny) {
        let reach = Reach::of(acl);
        let (Reach::One(name) | Reach::Prefix(name)) = reach;
        let mut starts = (0..=name.len()).filter_map(|end| name.get(..end));
        let is_inside = starts.any(|start| allowed.contains(start));
        let local = format!("{prefix}{name}");
        match reach {
            // No resource has such a name.
            _ if local.len() > TEXT_MAX_BYTES => {}
            Reach::One(_) if is_inside => wanted.add(literal(acl, &local.into()))?,
            Reach::One(_) => {}
            Reach::Prefix(_) if is_inside => wanted.add(prefixed(acl, &local))?,
            Reach::Prefix(_) => {
                for start in reach.among(allowed) {
                    wanted.add(prefixed(acl, &format!("{prefix}{start}")))?;
                }
            }
        }
    }
    Ok(())
}

/// Whether `filter` certainly selects every name that begins with `start`.
fn covers(filter: &Filter, start: &str) -> bool {
    let includes_all = |pattern: &String| {
        pattern.split_once('*').is_some_and(|(head, rest)| {
            start.starts_with(head) && rest.bytes().all(|byte| byte == b'*')
        })
    };
    let may_exclude = |pattern: &String| match pattern.split_once('*') {
        Some((head, _)) => head.starts_with(start) || start.starts_with(head),
        None => pattern.starts_with(start),
    };
    filter.include.iter().any(includes_all) && !filter.exclude.iter().any(may_exclude)
}

/// One step of a change. Each step must succeed before the next starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    Add(Vec<Acl>),
    Remove(Vec<Acl>),
}

/// Adding first avoids an outage when literals replace a pattern.
pub(super) fn steps(owned: &BTreeSet<Acl>, wanted: &BTreeSet<Acl>, batch_size: usize) -> Vec<Step> {
    let batches = |from: &BTreeSet<Acl>, without, permission| {
        let acls = from.difference(without).filter(|acl| acl.permission == permission);
        let acls: Vec<_> = acls.cloned().collect();
        acls.chunks(batch_size).map(<[Acl]>::to_vec).collect::<Vec<_>>()
    };
    let add = [Permission::Deny, Permission::Allow].map(|it| batches(wanted, owned, it));
    let remove = [Permission::Allow, Permission::Deny].map(|it| batches(owned, wanted, it));
    let add = add.into_iter().flatten().map(Step::Add);
    add.chain(remove.into_iter().flatten().map(Step::Remove)).collect()
}

#[derive(Debug, Default)]
struct Wanted(BTreeSet<Acl>);

impl Wanted {
    fn add(&mut self, acl: Acl) -> Result<(), TooMany> {
        self.0.insert(acl);
        if self.0.len() > ACLS_MAX { Err(TooMany) } else { Ok(()) }
    }
}

/// The names that an ACL applies to. The wildcard is the empty prefix.
#[derive(Debug, Clone, Copy)]
enum Reach<'a> {
    One(&'a str),
    Prefix(&'a str),
}

impl<'a> Reach<'a> {
    fn of(acl: &'a Acl) -> Self {
        match (acl.pattern_type, &*acl.resource_name) {
            (PatternType::Literal, WILDCARD) => Self::Prefix(""),
            (PatternType::Literal, name) => Self::One(name),
            (PatternType::Prefixed, start) => Self::Prefix(start),
        }
    }

    fn includes(self, name: &str) -> bool {
        match self {
            Self::One(one) => name == one,
            Self::Prefix(start) => name.starts_with(start),
        }
    }

    const fn onwards(self) -> (Bound<&'a str>, Bound<&'a str>) {
        let (Self::One(first) | Self::Prefix(first)) = self;
        (Bound::Included(first), Bound::Unbounded)
    }

    fn among(self, names: &'a Names) -> impl Iterator<Item = &'a Arc<str>> {
        names.range::<str, _>(self.onwards()).take_while(move |name| self.includes(name))
    }

    fn entries<T>(
        self,
        map: &'a BTreeMap<Arc<str>, T>,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a T)> {
        map.range::<str, _>(self.onwards()).take_while(move |(name, _)| self.includes(name))
    }
}

fn literal(acl: &Acl, name: &Arc<str>) -> Acl {
    Acl { pattern_type: PatternType::Literal, resource_name: Arc::clone(name), ..acl.clone() }
}

fn prefixed(acl: &Acl, start: &str) -> Acl {
    Acl { pattern_type: PatternType::Prefixed, resource_name: start.into(), ..acl.clone() }
}

#[cfg(test)]
mod tests {
    use ottla_core::security::Resource;
    use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

    use super::*;
    use crate::sync::tests::fixtures::{acl, filter};

    fn acls(text: &str) -> BTreeSet<Acl> {
        text.split_whitespace().map(acl).collect()
    }

    fn names(text: &str) -> Names {
        text.split_whitespace().map(Arc::from).collect()
    }

    #[derive(Default)]
    struct Case {
        spec: LinkSpec,
        resources: Resources,
        owned: BTreeSet<Acl>,
    }

    impl Case {
        fn new(prefix: &str, mirrors: &str) -> Self {
            let mut case = Self::default();
            case.spec.prefix = prefix.to_owned();
            let local = |name: Arc<str>| (name.clone(), format!("{prefix}{name}").into());
            case.resources.mirrors = names(mirrors).into_iter().map(local).collect();
            case
        }

        fn wanted(&self, source: &BTreeSet<Acl>) -> Result<BTreeSet<Acl>, TooMany> {
            let source: Vec<_> = source.iter().cloned().collect();
            translate(&self.spec, &source, &self.resources, &self.owned)
        }

        #[track_caller]
        fn check(&self, source: &str, expected: &str) {
            assert_eq!(self.wanted(&acls(source)), Ok(acls(expected)));
        }
    }

    #[test]
    fn literals_follow_their_mirrors() {
        let mut case = Case::new("dr.", "a");
        case.resources.mirrors.insert("_schemas".into(), "_schemas".into());
        case.resources.planned.insert("new".into(), "dr.new".into());
        case.check("+t:a -t:a +t:other +t:_schemas +t:new -t:new", "+t:dr.a -t:dr.a -t:dr.new");
    }

    #[test]
    fn a_pattern_stays_one_only_if_it_reaches_nothing_else() {
        let mut case = Case::new("dr.", "app1 app2 web");
        case.check("+t:app* +t:*", "+t:dr.app* +t:dr.*");
        case.resources.unrelated = names("dr.local");
        case.check("+t:app* -t:x*", "+t:dr.app* -t:dr.x*");
        case.check("+t:*", "+t:dr.app1 +t:dr.app2 +t:dr.web");
        case.spec.topics = filter(&["*"], &["app3"]);
        case.check("+t:app* +t:w*", "+t:dr.app1 +t:dr.app2 +t:dr.w*");
        // Without a prefix, these would reach the audit topic.
        Case::new("", "a").check("+t:* +t:_*", "+t:a");
    }

    #[test]
    fn a_renamed_mirror_gets_the_rights_of_its_source_name() {
        let mut case = Case::new("", "");
        case.resources.mirrors.insert("dr.orders".into(), "orders".into());
        case.check("+t:dr.*", "+t:dr.* +t:orders");
        case.check("+t:or*", "");
    }

    #[test]
    fn a_deny_reaches_future_resources_under_an_allowed_pattern() {
        let mut case = Case::new("", "app1 web");
        case.check("+t:app* -t:*", "+t:app* -t:app* -t:app1 -t:web");
        case.check("+t:app* -t:app-secret -t:elsewhere", "+t:app* -t:app-secret");
        case.spec.groups = filter(&["team*", "solo"], &[]);
        case.check("+g:solo +g:team* -g:*", "+g:solo +g:team* -g:solo -g:team*");
    }

    #[test]
    fn group_patterns_are_expanded_unless_the_filter_covers_them() {
        let mut case = Case::new("dr.", "");
        case.resources.groups = names("a b * _ottla-registry");
        case.check("+g:* +g:x", "+g:* +g:x");
        case.spec.groups = filter(&["*"], &["b"]);
        case.check("+g:* +g:b", "+g:a");
    }

    #[test]
    fn a_promoted_topic_keeps_its_rights() {
        let mut case = Case::new("", "app1");
        case.resources.promoted = names("app2");
        case.check("+t:app* +t:app2", "+t:app1");
        case.owned = acls("+t:app* -t:app2 +t:app1");
        case.check("+t:app*", "+t:app* -t:app2");
        case.check("", "+t:app2 -t:app2");
    }

    #[test]
    fn the_expansion_is_bounded() {
        let topics: Vec<_> = (0..=ACLS_MAX).map(|index| format!("t{index}")).collect();
        assert_eq!(Case::new("", &topics.join(" ")).wanted(&acls("+t:*")), Err(TooMany));
    }

    fn allows(acls: &BTreeSet<Acl>, resource: Resource<'_>) -> bool {
        let has =
            |permission| acls.iter().any(|it| it.permission == permission && it.names(resource));
        has(Permission::Allow) && !has(Permission::Deny)
    }

    #[test]
    fn random_acls_grant_exactly_the_sources_rights_and_no_step_grants_more() {
        const NAMES: [&str; 6] = ["a", "aa", "ab", "aab", "b", "ba"];
        for seed in 0..500 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let mut pick = |from: &[&'static str]| from[rng.random_range(0..from.len())];
            let prefix = pick(&["", "a"]);
            let mut case = Case::new(prefix, "");
            let include = [pick(&["*", "a*", "*b"]), pick(&["b*", "aa"])];
            case.spec.topics = filter(&include, &[pick(&["x", "x", "ab", "aa*"])]);
            case.spec.groups = case.spec.topics.clone();
            for name in NAMES {
                let local: Arc<str> = format!("{prefix}{name}").into();
                match pick(&["mirror", "mirror", "future", "future", "unrelated"]) {
                    "mirror" if case.spec.topics.matches(name) => {
                        case.resources.mirrors.insert(name.into(), local);
                        case.resources.groups.insert(name.into());
                    }
                    "unrelated" => drop(case.resources.unrelated.insert(local)),
                    _ => {}
                }
            }
            let local_names = NAMES.map(|name| format!("{prefix}{name}"));
            for _ in 0..2 {
                let source = (0..8).map(|_| {
                    let name = [pick(&NAMES), pick(&["", "*"])].concat();
                    let head = [pick(&["+", "+", "-"]), pick(&["t:", "g:"])].concat();
                    acl(&(head + if pick(&NAMES) == "a" { "*" } else { &name }))
                });
                let source = source.collect();
                let wanted = case.wanted(&source).unwrap();
                for (name, local) in NAMES.iter().zip(&local_names) {
                    let is_known = case.resources.mirrors.contains_key(*name);
                    let pairs =
                        [[name, &**local].map(Resource::topic), [*name; 2].map(Resource::group)];
                    for [there, here] in pairs {
                        let (there, here) = (allows(&source, there), allows(&wanted, here));
                        let may_allow = there && case.spec.topics.matches(name);
                        assert!(
                            if is_known { here == there } else { !here || may_allow },
                            "{seed}"
                        );
                    }
                    let is_named = wanted.iter().any(|acl| acl.names(Resource::topic(local)));
                    assert!(!is_named || !case.resources.unrelated.contains(&**local), "{seed}");
                }
                let before = case.owned.clone();
                for step in steps(&before, &wanted, 1) {
                    match step {
                        Step::Add(acls) => case.owned.extend(acls),
                        Step::Remove(acls) => case.owned.retain(|acl| !acls.contains(acl)),
                    }
                    for topic in local_names.iter().map(|name| Resource::topic(name)) {
                        let may_allow = allows(&before, topic) || allows(&wanted, topic);
                        assert!(may_allow || !allows(&case.owned, topic), "{seed}");
                    }
                }
                assert_eq!(case.owned, wanted);
                assert_eq!(steps(&case.owned, &case.wanted(&source).unwrap(), 1), []);
            }
        }
    }
}
