use std::collections::BTreeSet;

use super::{
    Options, Prunable,
    export::Export,
    file,
    model::{Holder, Section},
    plan::Plan,
    state::{Layout, State},
};

/// The state of a cluster that has exactly what `text` declares.
fn state_of(text: &str) -> State {
    let (declared, mut state) = (file::parse(text).unwrap(), State::default());
    let mut configs: Vec<_> =
        declared.configs.into_iter().map(|(holder, own)| (holder, own.value)).collect();
    state.owners.find_services(&declared.topics.keys().map(String::as_str).collect());
    for (name, topic) in declared.topics {
        state.topics.insert(name.clone(), Layout { partitions: 1, factor: Some(1) });
        configs.push((Holder::Topic(name), topic.configs));
    }
    for (holder, own) in configs {
        let values = own.into_iter().map(|(key, text)| (key, Some(text.value)));
        state.configs.insert(holder, Ok(values.collect()));
    }
    for (entity, limits) in declared.quotas {
        state
            .quotas
            .insert(entity, limits.value.into_iter().map(|(key, one)| (key, one.value)).collect());
    }
    state.acls = Some(declared.acls.into_keys().collect());
    state
}

/// The changes with every kind of `--prune`.
fn changes(text: &str, state: &State) -> Vec<String> {
    let prune = vec![Prunable::Topics, Prunable::Configs, Prunable::Acls, Prunable::Quotas];
    let declared = file::parse(text).unwrap_or_else(|problems| panic!("{problems:?}\n{text}"));
    let plan = Plan::new(&declared, state, &Options { prune, ..Options::default() });
    assert!(plan.problems.is_empty(), "{:?}\n{text}", plan.problems);
    plan.changes()
        .map(|one| format!("{} {}", one.action, one.key.as_ref().unwrap_or(&one.name)))
        .collect()
}

#[test]
fn any_name_survives_an_export() {
    let long = "n".repeat(2_000);
    for name in [
        "null",
        "~",
        "no",
        "true",
        "007",
        "-1",
        "1.10",
        "*",
        "<<",
        "a: b",
        "a:",
        "a #b",
        "- a",
        " a ",
        "a,b",
        "\"'\\",
        "a\nb\t",
        "\u{85}\u{2028}\u{a0}\u{201c}",
        "caf\u{e9}\u{1f600}",
        "${env:A}",
        long.as_str(),
    ] {
        let text = serde_json::json!({
            "groups": { name: { "errors.deadletterqueue.topic.name": name } },
            "acls": [{ "principal": format!("User:{name}"), "operations": "write", "group": name, "host": "a-name" }],
            "quotas": [{ "default_user": true, "client_id": name, "request_percentage": 0.1 }],
        });
        let state = state_of(&text.to_string());
        let export = Export::new(&state, &BTreeSet::from(Section::ALL));
        for text in [export.yaml(), serde_json::to_string_pretty(&export.document).unwrap()] {
            assert_eq!(changes(&text, &state), [""; 0], "{text}");
        }
    }
}

#[test]
fn json_may_escape_a_character_as_a_surrogate_pair() {
    let name = |text: &str| {
        let document = super::yaml::parse(text)?;
        Ok::<_, super::error::Problem>(document.map("")?["name"].text("")?.to_owned())
    };
    for escaped in [r"a-\ud842\udfb7", r"\u00e9\uD83D\uDE00\ud83d\ude00\n", r"\\ud842\\udfb7\/"] {
        let expected: String = serde_json::from_str(&format!("\"{escaped}\"")).unwrap();
        assert_eq!(name(&format!("{{\n\t\"name\": \"{escaped}\"\n}}")).unwrap(), expected);
    }
    assert_eq!(name(r"name: '\ud842\udfb7'").unwrap(), r"\ud842\udfb7");
    assert!(name(r#"{"name": "\ud842"}"#).is_err());
}

#[test]
fn pruning_keeps_what_has_another_owner() {
    let mut state = state_of(
        "
topics:
  {__consumer_offsets: {}, _schemas: {}, c-configs: {}, c-offsets: {}, c-status: {}, job-status: {},
   app-x-changelog: {}, shop.a: {}, other.a: {}, copy: {},
   listed: {configs: {retention.ms: 1, flush.ms: 1}}}
cluster: {min.insync.replicas: 2, log.retention.ms: 1}
brokers:
  1: {ottla.broker.drain: true, leader.replication.throttled.rate: 1, listeners: 'A://:1'}
acls:
  - {principal: shop, operations: all, topic: shop., prefixed: true}
  - {principal: a, operations: read, topic: copy}
quotas:
  - {user: shop, ottla.partition.limit: 5, producer_byte_rate: 1}
  - {user: a, consumer_byte_rate: 1}
",
    );
    state.owners.tenants.insert("shop".to_owned());
    state.owners.mirrors.extend(["copy", "listed"].map(str::to_owned));
    assert_eq!(
        changes("{topics: {listed: {}}, cluster: {}, brokers: {}, acls: [], quotas: []}", &state),
        [
            "unset log.retention.ms",
            "unset flush.ms",
            "delete job-status",
            "delete other.a",
            "unset consumer_byte_rate"
        ]
    );
    assert_eq!(
        changes(&Export::new(&state, &BTreeSet::from(Section::ALL)).yaml(), &state),
        [""; 0]
    );
}

#[test]
fn denials_are_created_first_and_the_acls_of_the_cluster_change_last() {
    let text = |user: &str| {
        let entry = |rest| format!("- {{principal: {user}, operations: alter, {rest}}}\n");
        let entries = ["cluster: true", "topic: a", "topic: b, deny: true"].map(entry).concat();
        format!("topics: {{}}\nquotas: []\nacls:\n{entries}")
    };
    let planned = changes(&text("new"), &state_of(&text("old")));
    let order: Vec<_> = planned.iter().map(|one| one.split(" ALTER").next().unwrap()).collect();
    assert_eq!(order[..4], ["create DENY", "create ALLOW", "delete ALLOW", "delete DENY"]);
    assert_eq!(order[4..], ["create ALLOW", "delete ALLOW"]);
    assert!(planned[4..].iter().all(|one| one.contains("CLUSTER")), "{planned:?}");
}

#[test]
fn a_topic_overrides_the_keys_that_it_merges() {
    let text =
        "topics:\n  a: &a {partitions: 2, replication_factor: 3}\n  b: {partitions: 4, <<: *a}";
    let topic = &file::parse(text).unwrap().topics["b"];
    assert_eq!((topic.partitions.unwrap().value, topic.factor.unwrap().value), (4, 3));
}

#[test]
fn a_malformed_file_is_rejected_with_its_line() {
    let nested = format!("topics: {}{}", "[".repeat(40), "]".repeat(40));
    let large =
        format!("a: &a {}\nb: [{}]", "x".repeat(1 << 20), "{<<: {a: *a}, a: 1},".repeat(300));
    for (text, line, part) in [
        ("# nothing", 1, "empty"),
        ("topics: {}\ntopic: {}", 2, "unknown key 'topic'"),
        ("topics:\n  a:\n  b:\n  a:", 4, "already on line 2"),
        ("topics:\n  a:\n  partitions: 3", 3, "NAME: VALUE"),
        ("topics:\n  a:\n    partitions: 1.5", 3, "positive whole number"),
        ("topics:\n  a:\n    retention.ms: 1", 3, "configs"),
        ("topics:\n  a:\0\n  b:", 2, "NUL"),
        ("topics: {}\n---\nacls: []", 3, "second document"),
        ("topics:\n  a: !include a.yaml", 2, "tags"),
        ("cluster:\n  log.retention.ms:", 2, "no value"),
        ("cluster:\n  log.retention.ms: 1GiB", 2, "log.retention.ms must be"),
        ("brokers:\n  01: {}\n  1: {}", 3, "already on line 2"),
        ("acls:\n- principal: \u{201c}a\u{201d}", 2, "U+201C"),
        ("acls:\n- principal: a\n  topic: *\n", 3, "write * as"),
        ("acls:\n- principal: a\n  topic: t\n  operations: [reed]", 4, "unknown operation"),
        ("acls:\n- {principal: a, operations: all, cluster: false}", 2, "one type of resource"),
        ("acls:\n- &a {principal: a, operations: all, topic: t}\n- *a", 3, "already on line 2"),
        ("quotas:\n- user:\n  request_percentage: 1", 2, "no value"),
        ("quotas:\n- ip: 10.0.0.1\n  request_percentage: 1", 3, "not a quota of this entity"),
        (nested.as_str(), 1, "too deeply"),
        (large.as_str(), 2, "expands"),
    ] {
        let problem = file::parse(text).unwrap_err().remove(0);
        assert!(
            problem.line == Some(line) && problem.message.contains(part),
            "{text:.99}: {problem:?}"
        );
    }
}
