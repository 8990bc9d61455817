//! An empty value lifts no restriction.

use super::*;
use crate::config::sources::empty::RESTRICTIONS;

const CLASS: &str = "authorizer.class.name";

fn variable(prefix: &str, key: &str) -> String {
    format!("{prefix}{}", key.to_uppercase().replace('.', "_"))
}

#[test]
fn an_empty_value_does_not_replace_a_restriction() {
    for key in RESTRICTIONS {
        let file = format!("node.id=1\n{key}=hunter2");
        let (kafka, ottla) = (variable("KAFKA_", key), variable("OTTLA_", key));
        for later in [
            sources(&[(&kafka, "")], &[]),
            sources(&[(&ottla, " ")], &[]),
            sources(&[(&kafka, ""), (&ottla, "")], &[]),
            sources(&[], &[(key, "")]),
            sources(&[("UNSET", "")], &[(key, "${env:UNSET}")]),
        ] {
            let expected = "is empty, which would lift the restriction of a.properties, line 2";
            assert_rejected(load("a.properties", &file, later), expected);
        }
    }
}

#[test]
fn an_empty_value_of_a_listener_does_not_hide_that_of_all_listeners() {
    let with = |first: &str, second: &str| properties(&format!("node.id=1\n{first}\n{second}"));
    let (own, other) = ("listener.name.a.ssl.enabled.protocols", "listener.name.ab.");
    assert_rejected(with("ssl.enabled.protocols=TLSv1.3", &format!("{own}=")), "line 2");
    with("ssl.enabled.protocols=", &format!("{own}=TLSv1.3")).unwrap();
    with(&format!("{other}ssl.enabled.protocols=TLSv1.3"), &format!("{own}=")).unwrap();
}

#[test]
fn only_none_turns_the_authorizer_off() {
    for prefix in ["KAFKA_", "KAFKA_CFG_", "OTTLA_"] {
        for (value, is_omitted) in [("", true), ("none", false)] {
            let config = environment(&[(&variable(prefix, CLASS), value)]).unwrap().config;
            assert!(config.authorizer().is_none(), "{prefix} {value}");
            assert_eq!(config.omits_authorizer(), is_omitted, "{prefix} {value}");
        }
    }
    let requested = [("KAFKA_ACL_ENABLE", "true"), ("KAFKA_AUTHORIZER_CLASS_NAME", "none")];
    assert_rejected(environment(&requested), "KAFKA_ACL_ENABLE");
}

#[test]
fn an_empty_value_opens_no_address() {
    for key in ["listeners", "advertised.listeners"] {
        for loaded in [
            environment(&[(&variable("KAFKA_", key), "")]),
            properties(&format!("node.id=1\n{key}=")),
        ] {
            let listeners = loaded.map(|loaded| loaded.config.listeners).unwrap_or_default();
            assert!(listeners.iter().all(|one| one.host == "127.0.0.1"), "{key}: {listeners:?}");
        }
    }
}
