//! Checks mapping rules against Kafka's results.

use crate::base::java_regex::tests::kafka_tool::check_examples;
use crate::tls::*;

/// Rules, a subject and the user's name.
const EXAMPLES: &[(&str, &str, &str)] = &[
    (r"RULE:^CN=([\w-.]+).*$/$1/,DEFAULT", "CN=app-1.eu,O=Shop", "app-1.eu"),
    (r"RULE:^CN=(\p{Alnum}+),\QO=a.b\E$/$1/U", "CN=x1,O=a.b", "X1"),
    (r"RULE:^CN=(\w+)$/$1/,DEFAULT", "CN=jörg", "CN=jörg"),
    ("RULE:(?i)^cn=([a-z]+)$/$1/L", "CN=\u{212a}afka", "rejected"),
    ("RULE:^CN=(admin).*$/$1/", "CN=admin\rx", "rejected"),
    ("RULE:^CN=([^,]*?)$/$1-x/", "CN=a\n", "a-x\n"),
    (r"RULE:^(?=.*OU=Ops)CN=(?<name>(?!root)\w+).*/${name}/", "CN=ann,OU=Ops", "ann"),
    (r"RULE:^(?=.*OU=Ops)CN=(?<name>(?!root)\w+).*/${name}/", "CN=root,OU=Ops", "rejected"),
    ("RULE:.*/guest/", "CN=a", "guestguest"),
    ("RULE:CN=(.*?)/$1@x/", "CN=ann", "@xann"),
    ("RULE:CN=(.*?),.*?/$1/", "CN=admin,O=x", "adminO=x"),
    (r"RULE:CN=(a)/$12$01\$$4/", "CN=a", "a2a$$4"),
    ("RULE:CN=(a)/$3-$4/,DEFAULT", "CN=a", "rejected"),
    ("RULE:CN=a/$1/,DEFAULT", "CN=a", "rejected"),
    ("RULE:CN=(a)/$1$/,DEFAULT", "CN=a", "rejected"),
    ("RULE:CN=(a)/x${b}/,DEFAULT", "CN=a", "rejected"),
    (",RULE:CN=a/$/ , ,DEFAULT,", "CN=b", "CN=b"),
];

fn map(rules: &str, subject: &str) -> Result<String, MappingError> {
    PrincipalMapper::new(rules).unwrap().map(subject).map(|principal| principal.to_string())
}

#[test]
fn rules_give_kafkas_principals() {
    for (rules, subject, name) in EXAMPLES {
        let expected = (*name != "rejected").then(|| format!("User:{name}"));
        assert_eq!(map(rules, subject).ok(), expected, "{rules}");
    }
}

#[test]
#[ignore = "needs Java and Kafka's jars in OTTLA_KAFKA_LIB; scripts/test runs it"]
fn kafka_tool_gives_the_same_principals() {
    check_examples("ssl", EXAMPLES);
}

#[test]
fn rules_in_rusts_syntax_load() {
    assert_eq!(map(r"RULE:CN=(?P<a_b>\w+)/${a_b}${1}/", "CN=é").unwrap(), "User:éé");
}

#[test]
fn a_match_beyond_the_limits_rejects_the_subject() {
    for (pattern, length) in [(r"(a|aa)+\1b", 60), ("(?!b)a+", 5000)] {
        let mapped = map(&format!("RULE:{pattern}/x/,DEFAULT"), &"a".repeat(length));
        assert!(matches!(mapped, Err(MappingError::Failed { .. })), "{pattern}");
    }
}

#[test]
fn only_rules_that_differ_from_kafka_or_cannot_work_are_reported() {
    let warnings = |rules| server_warnings(&Properties::from_iter([(principal::RULES, rules)]));
    let same = r"RULE:^CN=(.*?),OU=.*$/$1/L,RULE:^CN=(\w+)$/$1/,RULE:CN=(.*?)/$1@x/,RULE:.*/guest/";
    assert_eq!(warnings(same), [""; 0]);
    for (rules, expected) in [
        ("RULE:^CN=(.*)+$/$1/", "repeats a part that can match nothing"),
        ("RULE:CN=a/$1/", "rejects every subject"),
    ] {
        let found = warnings(rules).join("\n");
        assert!(
            found.starts_with(principal::RULES) && found.contains(expected),
            "{rules}: {found}"
        );
    }
}

#[test]
fn a_general_string_is_text_and_an_outer_carriage_return_is_escaped() {
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::CommonName, "admin\r");
    let mut der = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().der().to_vec();
    let tag = der.windows(8).rposition(|bytes| bytes == b"\x0c\x06admin\r").unwrap();
    der[tag] = 0x1b;
    assert_eq!(distinguished_name(&der).unwrap(), "CN=admin\\\r");
}
