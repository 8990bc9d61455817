mod benchmark;

use std::net::IpAddr;

use proptest::prelude::*;

use super::*;

/// Parses "ALLOW User:a READ topic[*] [host]"; a trailing `+` on the name makes it a prefix.
/// "MEMBER of ROLE" is a membership.
fn acl(text: &str) -> Acl {
    if let Some((member, role)) = text.split_once(" of ") {
        return Acl::membership(role, member.parse().unwrap());
    }
    let words: Vec<&str> = text.split(' ').collect();
    let prefix = words[3].strip_suffix('+');
    Acl {
        resource_type: ResourceType::Topic,
        pattern_type: if prefix.is_some() { PatternType::Prefixed } else { PatternType::Literal },
        resource_name: prefix.unwrap_or(words[3]).into(),
        principal: words[1].parse().unwrap(),
        hosts: words.get(4).unwrap_or(&"*").parse().unwrap(),
        operation: *Operation::VARIANTS.iter().find(|one| one.name() == words[2]).unwrap(),
        permission: *Permission::VARIANTS.iter().find(|one| one.name() == words[0]).unwrap(),
    }
}

fn set(texts: &[&str]) -> AclSet {
    texts.iter().map(|text| acl(text)).collect()
}

fn source() -> Source {
    Source::Address(IpAddr::from([10, 1, 2, 3]))
}

fn allows(authorizer: &Authorizer, acls: &[&str], operation: Operation, topic: &str) -> bool {
    let (acls, user) = (set(acls), CallerIdentity::user("a"));
    Session::default()
        .access(authorizer, &acls, &user, source())
        .allows(operation, Resource::topic(topic))
}

#[test]
fn decisions_follow_the_standard_authorizer() {
    use Operation::*;
    let cases: &[(&[&str], Operation, bool)] = &[
        (&[], Read, false),
        (&["ALLOW User:a READ orders"], Read, true),
        (&["ALLOW User:a READ orders"], Write, false),
        (&["ALLOW User:b READ orders"], Read, false),
        (&["ALLOW User:* READ *"], Read, true),
        (&["ALLOW User:a READ ord"], Read, false),
        (&["ALLOW User:a READ ord+"], Read, true),
        (&["ALLOW User:a READ *+"], Read, false),
        (&["ALLOW User:a ALL orders", "DENY User:* READ o+"], Read, false),
        (&["ALLOW User:a WRITE orders"], Describe, true),
        (&["ALLOW User:a CREATE orders"], Describe, false),
        (&["ALLOW User:a ALTER_CONFIGS orders"], DescribeConfigs, true),
        (&["ALLOW User:a DESCRIBE orders", "DENY User:a READ orders"], Describe, true),
        (&["ALLOW User:a READ orders 10.1.2.3"], Read, true),
        (&["ALLOW User:a READ orders 10.1.2.4"], Read, false),
        (&["ALLOW User:a READ orders 10.1.0.0/22"], Read, true),
        (&["ALLOW User:a READ orders 10.1.0.0/23"], Read, false),
        (&["ALLOW User:a READ orders ::/0"], Read, false),
        (&["ALLOW User:a READ orders example.com"], Read, false),
    ];
    for (acls, operation, expected) in cases {
        let allowed = allows(&Authorizer::default(), acls, *operation, "orders");
        assert_eq!(allowed, *expected, "{operation} under {acls:?}");
    }
}

#[test]
fn a_superuser_overrides_a_denial() {
    let authorizer = Authorizer::new(" User:x ; User:a;", false).unwrap();
    assert!(allows(&authorizer, &["DENY User:a ALL *"], Operation::Read, "orders"));
    assert!(Authorizer::new("admin", false).is_err());
}

#[test]
fn any_acl_on_a_resource_ends_the_default_permission() {
    let open = Authorizer::new("", true).unwrap();
    assert!(allows(&open, &["ALLOW User:b READ other"], Operation::Read, "orders"));
    for other in ["ALLOW User:b WRITE orders", "DENY User:b READ o+", "ALLOW User:b READ *"] {
        assert!(!allows(&open, &[other], Operation::Read, "orders"), "{other}");
    }
}

#[test]
fn writing_to_any_topic_needs_a_grant_that_no_denial_covers() {
    let any = |acls: &[&str]| {
        let (user, kind) = (CallerIdentity::user("a"), ResourceType::Topic);
        Session::default()
            .access(&Authorizer::default(), &set(acls), &user, source())
            .allows_any(Operation::Write, kind)
    };
    assert!(!any(&["ALLOW User:a READ orders"]));
    assert!(any(&["ALLOW User:a WRITE orders"]));
    assert!(any(&["ALLOW User:a WRITE ord+", "DENY User:a WRITE ord"]));
    assert!(any(&["ALLOW User:* ALL *", "DENY User:a WRITE o+"]));
    assert!(!any(&["ALLOW User:a WRITE ord+", "DENY User:a WRITE o+"]));
    assert!(!any(&["ALLOW User:a WRITE orders", "DENY User:a ALL *"]));
}

#[test]
fn invalid_blocks_are_rejected() {
    for host in ["10.0.0.0/33", "10.0.0/8", "::1/129", "a/b", "::ffff:10.0.0.0/104", "10.0.0.0/"] {
        assert!(host.parse::<Hosts>().is_err(), "{host}");
    }
    let mapped = "::ffff:10.1.2.3".parse().ok();
    assert!("10.0.0.0/8".parse::<Hosts>().unwrap().contains(mapped));
    assert!("0:0:0:0:0:0:0:1".parse::<Hosts>().unwrap().contains("::1".parse().ok()));
}

proptest! {
    #[test]
    fn the_index_agrees_with_a_scan(
        changes in proptest::collection::vec(
            (any::<bool>(), "(ALLOW|DENY) User:(a|ab|\\*) (READ|ALL) ([ab]{1,3}\\+?|\\*)"),
            0..40,
        ),
        topic in "[ab]{0,4}",
    ) {
        let (mut acls, mut model) = (AclSet::default(), std::collections::BTreeSet::new());
        for (add, text) in &changes {
            if *add {
                acls.insert(acl(text));
                model.insert(acl(text));
            } else {
                acls.remove(&acl(text));
                model.remove(&acl(text));
            }
        }
        prop_assert_eq!(&acls, &model.iter().cloned().collect::<AclSet>());
        let resource = Resource::topic(&topic);
        let named: Vec<&Acl> = model.iter().filter(|acl| acl.names(resource)).collect();
        let own = || named.iter().filter(|acl| acl.principal.name() != "ab");
        let expected = named.is_empty()
            || (own().next().is_some() && own().all(|acl| acl.permission == Permission::Allow));
        let open = Authorizer::new("", true).unwrap();
        let (user, mut session) = (CallerIdentity::user("a"), Session::default());
        let mut access = session.access(&open, &acls, &user, source());
        prop_assert_eq!(access.allows(Operation::Read, resource), expected);
    }
}

fn with_roles(texts: &[&str]) -> AclSet {
    let mut acls = set(texts);
    acls.set_roles(true);
    acls
}

fn member_of(groups: &[impl AsRef<str>]) -> CallerIdentity {
    CallerIdentity::new(Principal::user("a"), Groups::new(groups).unwrap())
}

#[test]
fn a_decision_names_the_most_direct_way_to_its_acl() {
    let (of_role, of_group) = ("ALLOW Role:r READ t", "ALLOW Group:g READ t");
    let cases: &[(&[&str], Option<&str>)] = &[
        (&[of_group], Some("Group:g")),
        (&[of_group, "ALLOW User:* READ *"], None),
        (&[of_role, "Group:g of r"], Some("Group:g/Role:r")),
        (&[of_role, "Group:g of r", "User:a of r"], Some("Role:r")),
        (&["ALLOW User:a READ t", "DENY Role:r ALL t+", "User:* of r"], Some("Role:r")),
    ];
    for (texts, expected) in cases {
        let (acls, mut session) = (with_roles(texts), Session::default());
        let caller = member_of(&["g"]);
        let mut access = session.access(&Authorizer::default(), &acls, &caller, Source::Unknown);
        let via = access.decide(Operation::Read, Resource::topic("t")).via_text();
        assert_eq!(via.as_deref(), *expected, "{texts:?}");
    }
}

#[test]
fn a_map_keeps_apart_two_callers_with_one_name() {
    let masked = CallerIdentity { is_masked: true, ..CallerIdentity::user("a") };
    let callers = [CallerIdentity::user("a"), member_of(&["g"]), member_of(&["h"]), masked];
    assert!(callers[1..].iter().all(|other| *other != callers[0]));
    assert_eq!(std::collections::BTreeSet::from(callers).len(), 4);
}

#[test]
fn a_session_keeps_apart_two_callers_with_one_name() {
    let acls = with_roles(&["ALLOW User:a READ t", "DENY Group:g READ t"]);
    let (plain, denied, mut session) =
        (CallerIdentity::user("a"), member_of(&["g"]), Session::default());
    for (caller, expected) in [(&plain, true), (&denied, false), (&plain, true)] {
        let mut access = session.access(&Authorizer::default(), &acls, caller, source());
        assert_eq!(access.allows(Operation::Read, Resource::topic("t")), expected);
    }
}

#[test]
fn a_name_with_a_nul_gets_no_role_of_another_user() {
    let acls = with_roles(&["User:a of r", "ALLOW Role:r READ t"]);
    let (caller, mut session) = (CallerIdentity::user("a\0\x65\x03r"), Session::default());
    let mut access = session.access(&Authorizer::default(), &acls, &caller, Source::Unknown);
    assert_eq!(access.decide(Operation::Read, Resource::topic("t")), Decision::NoAcl);
}

#[test]
fn a_membership_is_plain_and_hidden_from_filters_of_other_types() {
    let valid = acl("User:a of r");
    assert!(valid.check().is_ok());
    assert!(!AclFilter::default().matches(&valid));
    assert!(AclFilter::of_type(ResourceType::Role).matches(&valid));
    let invalid = ["Role:q of r", "Group:* of r", "User: of r", "User:a of *", "User:a of Role:r"];
    for acl in invalid.map(acl).into_iter().chain([
        Acl { permission: Permission::Deny, ..valid.clone() },
        Acl { pattern_type: PatternType::Prefixed, ..valid.clone() },
        Acl { hosts: "10.0.0.1".parse().unwrap(), ..valid.clone() },
        Acl { resource_type: ResourceType::MaskedTopic, operation: Operation::Write, ..valid },
    ]) {
        assert!(acl.check().is_err(), "{acl}");
    }
}

#[test]
fn groups_and_their_denial_survive_the_report_to_a_service() {
    let groups = Groups::new(["/a b", "c"]).unwrap();
    assert_eq!(Groups::decode(&groups.encode(None)), Ok(groups.clone()));
    assert_eq!(Groups::decode(""), Ok(Groups::default()));
    let denied = Groups::decode(&groups.encode(Some("Role:x\ny"))).unwrap();
    assert_eq!((denied.names(), denied.denial()), (groups.names(), Some("Role:x\ny")));
    assert!(groups.check_job("job").is_ok() && denied.check_job("job").is_err());
}

#[test]
fn the_groups_of_a_delegation_token_deny_but_allow_nothing() {
    let acls = with_roles(&[
        "Group:g of joined",
        "Group:g of own",
        "User:a of own",
        "ALLOW Group:g READ of-group",
        "ALLOW Role:joined READ of-role",
        "ALLOW Role:own READ allowed",
        "ALLOW User:a READ denied",
        "DENY Role:joined READ denied",
    ]);
    let groups = Groups::only_denying(&["g".to_owned()]).unwrap();
    assert_eq!(groups.encode(None), "");
    let (caller, mut session) =
        (CallerIdentity::new(Principal::user("a"), groups), Session::default());
    let mut access = session.access(&Authorizer::default(), &acls, &caller, Source::Unknown);
    let mut topics = vec!["of-group", "of-role", "allowed", "denied"];
    topics.retain(|name| access.allows(Operation::Read, Resource::topic(name)));
    assert_eq!(topics, ["allowed"]);
}

/// The specification, by scanning.
struct Model<'a> {
    acls: &'a std::collections::BTreeSet<Acl>,
    has_roles: bool,
}

impl Model<'_> {
    fn acls_of(&self, groups: &[String]) -> Vec<&Acl> {
        let mut names = vec!["User:a".to_owned(), "User:*".to_owned()];
        if self.has_roles {
            names.extend(groups.iter().map(|group| format!("Group:{group}")));
            let joined = self.acls.iter().filter(|acl| {
                acl.resource_type == ResourceType::Role
                    && names.contains(&acl.principal.to_string())
            });
            let roles: Vec<_> = joined.map(|acl| format!("Role:{}", acl.resource_name)).collect();
            names.extend(roles);
        }
        self.acls.iter().filter(|acl| names.contains(&acl.principal.to_string())).collect()
    }

    fn allows(&self, groups: &[String], operation: Operation, topic: &str) -> bool {
        let has = |permission, operations: &[Operation]| {
            self.acls_of(groups).iter().any(|acl| {
                acl.permission == permission
                    && acl.names(Resource::topic(topic))
                    && ["*", "10.1.2.3"].contains(&acl.hosts.as_str())
                    && operations.contains(&acl.operation)
            })
        };
        // READ implies the only other operation that is decided here.
        has(Permission::Allow, &[Operation::All, Operation::Read, operation])
            && !has(Permission::Deny, &[Operation::All, operation])
    }

    fn denials(&self, groups: &[String]) -> usize {
        self.acls_of(groups).iter().filter(|acl| acl.permission == Permission::Deny).count()
    }
}

#[derive(Debug, Clone)]
enum Step {
    Insert(String),
    Remove(prop::sample::Index),
    SetRoles(bool),
    LogIn(Vec<String>),
}

fn step() -> impl Strategy<Value = Step> {
    const HOLDER: &str = "(User:[ab*]|Group:[0-7]|Group:[0-7]|Role:[p-s])";
    const REST: &str = "(READ|DESCRIBE|ALL) (a|ab|a\\+|\\*)( 10\\.1\\.2\\.[34])?";
    let matching =
        |pattern: String| prop::string::string_regex(&pattern).unwrap().prop_map(Step::Insert);
    prop_oneof![
        20 => matching(format!("ALLOW {HOLDER} {REST}")),
        2 => matching(format!("DENY {HOLDER} {REST}")),
        4 => matching("(User:[ab*]|Group:[0-7]) of [p-s]".to_owned()),
        5 => any::<prop::sample::Index>().prop_map(Step::Remove),
        1 => prop::bool::weighted(0.8).prop_map(Step::SetRoles),
        3 => prop::collection::vec("[0-7]", 0..8).prop_map(Step::LogIn),
    ]
}

proptest! {
    /// Patterns get enough principals for the session to remember decisions.
    #[test]
    fn one_session_agrees_with_the_model_after_every_change(steps in prop::collection::vec(step(), 1..80)) {
        let (mut acls, mut stored) = (with_roles(&[]), std::collections::BTreeSet::new());
        let (mut session, mut groups) = (Session::default(), vec!["0".to_owned()]);
        for step in steps {
            match step {
                Step::Insert(text) => {
                    acls.insert(acl(&text));
                    stored.insert(acl(&text));
                }
                Step::Remove(_) if stored.is_empty() => {}
                Step::Remove(index) => {
                    let removed = stored.iter().nth(index.index(stored.len())).unwrap().clone();
                    acls.remove(&removed);
                    stored.remove(&removed);
                }
                Step::SetRoles(are_enabled) => acls.set_roles(are_enabled),
                Step::LogIn(names) => groups = names,
            }
            let model = Model { acls: &stored, has_roles: acls.has_roles() };
            let (caller, source) = (member_of(&groups), source());
            let mut access = session.access(&Authorizer::default(), &acls, &caller, source);
            for operation in [Operation::Read, Operation::Describe] {
                // Each stands for all names that the same patterns match.
                let topics = ["a", "ab", "ac", "b"];
                let expected = topics.map(|topic| model.allows(&groups, operation, topic));
                let found = topics.map(|it| access.decide(operation, Resource::topic(it)).is_allowed());
                prop_assert_eq!(found, expected, "{}", operation);
                prop_assert_eq!(access.allows_any(operation, ResourceType::Topic), expected.contains(&true));
            }
            let escapes = model.denials(&groups) > model.denials(&[]);
            prop_assert_eq!(access.group_denial().is_some(), escapes);
            prop_assert_eq!(acls.len(), stored.len());
        }
    }
}
