//! The stored format, the state machine and the validation of properties, without a cluster.

pub(crate) mod servers;

use std::{collections::BTreeMap, time::Duration};

use ottla_client::{ConsumedRecord, Record};

use super::{
    User,
    command::{Action, Codec, Command, Definition, VERSION},
    declare::{check_source, stated_source, wrap},
    properties::Properties,
    state::State,
    topic_notes::Note,
    with::With,
};
use crate::{
    format::Part,
    model::{Result, Source, SqlType, ast::Statement},
    runtime::{OffsetReset, Start},
    syntax::{self, Types, Variables},
};

/// The source of a `CREATE` statement that needs no inference.
fn declared(text: &str) -> Result<Source> {
    let parsed = syntax::parse(&syntax::split(text)?[0], &Variables::new(), &Types::new())?;
    let Statement::CreateSource(statement) = parsed.statement else { panic!("{text}") };
    let (with, defaults) =
        (With::of_declaration(&statement.create.properties)?, Properties::default());
    let mut source = stated_source(&statement, &with, &defaults, "")?;
    wrap(&mut source.key_format, Part::Key, source.keys.len(), &with, &defaults)?;
    wrap(&mut source.value_format, Part::Value, source.values.len(), &with, &defaults)?;
    check_source(&source, &with).map(|()| source)
}

fn stream(name: &str, columns: &str) -> Source {
    let with = format!("KAFKA_TOPIC='{}', VALUE_FORMAT='JSON'", name.to_lowercase());
    declared(&format!("CREATE STREAM {name} ({columns}) WITH ({with});")).unwrap()
}

fn query(id: &str, from: &str, sink: &str) -> Definition {
    Definition {
        id: id.to_owned(),
        statement: format!("CREATE STREAM {sink} AS SELECT * FROM {from};"),
        sources: vec![stream(from, "v INT")],
        types: Types::new(),
        sink: stream(sink, "v INT"),
        properties: BTreeMap::new(),
        start: Start::default(),
    }
}

fn command(sequence: u64, action: Action) -> Command {
    let (id, message, accepted) = ("id".to_owned(), "done".to_owned(), Default::default());
    Command {
        version: VERSION,
        sequence,
        user: User::anonymous(),
        id,
        message,
        action,
        accepted,
        note: None,
    }
}

fn consumed(Record { key, value, headers, timestamp_ms }: Record) -> ConsumedRecord {
    ConsumedRecord { offset: 0, timestamp_ms, key, value, headers }
}

#[test]
fn the_bytes_of_every_action_are_pinned() {
    let format = |kind: &str, is_unwrapped: bool| {
        format!(
            r#"{{"kind":"{kind}","is_unwrapped":{is_unwrapped},"delimiter":null,"schema_id":null,"schema_name":null}}"#
        )
    };
    let source = |name: &str| {
        format!(
            r#"{{"name":"{name}","kind":"stream","topic":"{}","partitions":1,"keys":[],"values":[{{"name":"V","type":"integer"}}],"headers":[],"key_format":{},"value_format":{},"window":null,"timestamp":null,"is_read_only":false,"statement":""}}"#,
            name.to_lowercase(),
            format("KAFKA", false),
            format("JSON", false)
        )
    };
    let definition = format!(
        r#"{{"id":"Q","statement":"CREATE STREAM B AS SELECT * FROM A;","sources":[{}],"types":{{}},"sink":{},"properties":{{}},"start":{{"created_ms":0,"topics":{{}}}}}}"#,
        source("A"),
        source("B")
    );
    let ids = || vec!["Q".to_owned()];
    let sql_type = SqlType::Array(SqlType::Decimal { precision: 4, scale: 1 }.into());
    let codec = Codec::new("s_", &[]);
    for (action, json) in [
        (Action::Declare(stream("A", "v INT")), format!(r#"{{"declare":{}}}"#, source("A"))),
        (Action::Derive(query("Q", "A", "B")), format!(r#"{{"derive":{definition}}}"#)),
        (Action::Insert(query("Q", "A", "B")), format!(r#"{{"insert":{definition}}}"#)),
        (Action::Drop("A".into()), r#"{"drop":"A"}"#.into()),
        (
            Action::CreateType { name: "T".into(), sql_type },
            r#"{"create_type":{"name":"T","type":{"array":{"decimal":{"precision":4,"scale":1}}}}}"#
                .into(),
        ),
        (Action::DropType("T".into()), r#"{"drop_type":"T"}"#.into()),
        (Action::Terminate(ids()), r#"{"terminate":["Q"]}"#.into()),
        (Action::Pause(ids()), r#"{"pause":["Q"]}"#.into()),
        (Action::Resume(ids()), r#"{"resume":["Q"]}"#.into()),
    ] {
        let command = command(7, action);
        let record = codec.encode(&command, 0).unwrap();
        let expected = format!(
            r#"{{"version":1,"sequence":7,"user":{{"principal":"User:ANONYMOUS","has_credentials":false}},"id":"id","message":"done","action":{json}}}"#
        );
        assert_eq!(record.key.as_deref(), Some(&b"7"[..]));
        assert_eq!(str::from_utf8(record.value.as_ref().unwrap()).unwrap(), expected);
        assert_eq!(codec.decode(&consumed(record)).unwrap(), (command, true));
    }
}

#[test]
fn the_bytes_of_every_note_are_pinned() {
    let codec = Codec::new("s_", &[]);
    for (note, json) in [
        (Note::Shared("t".into()), r#"{"shared":"t"}"#),
        (Note::Stale("t".into()), r#"{"stale":"t"}"#),
        (Note::Empty("t".into()), r#"{"empty":"t"}"#),
    ] {
        let command = Command { note: Some(note), ..command(7, Action::Resume(Vec::new())) };
        let record = codec.encode(&command, 0).unwrap();
        let text = str::from_utf8(record.value.as_ref().unwrap()).unwrap();
        assert!(text.ends_with(&format!(r#""action":{{"resume":[]}},"note":{json}}}"#)), "{text}");
        assert_eq!(codec.decode(&consumed(record)).unwrap(), (command, true));
    }
}

#[test]
fn the_streams_that_are_derived_from_a_stale_topic_stay_stale() {
    let (mut state, nothing) = (State::default(), || Action::Resume(Vec::new()));
    for (action, note, expected) in [
        (Action::Derive(query("Q1", "C", "D")), None, ""),
        (Action::Derive(query("Q2", "B", "C")), None, ""),
        (Action::Derive(query("Q3", "A", "B")), None, ""),
        (nothing(), Some(Note::Stale("b".into())), "bcd"),
        (Action::Insert(query("Q4", "D", "E")), None, "bcde"),
        (Action::Drop("C".into()), None, "bcde"),
        (nothing(), Some(Note::Empty("c".into())), "bde"),
    ] {
        state.apply(Command { note, ..command(state.next_sequence, action) }, true).unwrap();
        assert_eq!(String::from_iter(state.stale_topics.iter().cloned()), expected);
    }
}

#[test]
fn the_groups_of_an_owner_keep_their_stored_form() {
    let stored = r#"{"principal":"User:ANONYMOUS","has_credentials":false,"groups":["/eng"]}"#;
    let user = User { groups: vec!["/eng".to_owned()], ..User::anonymous() };
    assert_eq!(serde_json::to_string(&user).unwrap(), stored);
    assert_eq!(serde_json::from_str::<User>(stored).unwrap(), user);
}

#[test]
fn a_command_is_trusted_only_with_its_key_service_and_bytes() {
    let codec = |service, keys: &[&str]| {
        Codec::new(service, &Vec::from_iter(keys.iter().map(|key| key.as_bytes().to_vec())))
    };
    let drop = command(0, Action::Drop("A".into()));
    let signed = consumed(codec("s_", &["old"]).encode(&drop, 0).unwrap());
    let trusts = |codec: Codec, record: &ConsumedRecord| codec.decode(record).unwrap().1;
    let tag = signed.headers[0].value.as_ref().unwrap();
    assert_eq!(
        String::from_iter(tag[..8].iter().map(|byte| format!("{byte:02x}"))),
        "ee300c8735a467f1"
    );
    assert!(trusts(codec("s_", &["new", "old"]), &signed));
    assert!(!trusts(codec("s_", &["new"]), &signed));
    assert!(!trusts(codec("t_", &["old"]), &signed));
    let edited = |from, to| {
        let value = str::from_utf8(signed.value.as_ref().unwrap()).unwrap().replace(from, to);
        ConsumedRecord { value: Some(value.into()), ..signed.clone() }
    };
    assert!(!trusts(codec("s_", &["old"]), &edited("ANONYMOUS", "admin")));
    assert!(!trusts(codec("s_", &["old"]), &ConsumedRecord { headers: vec![], ..signed.clone() }));
    let newer = codec("s_", &[]).decode(&edited(r#""version":1"#, r#""version":2"#));
    assert!(newer.unwrap_err().message.contains("upgrade it"));
}

#[test]
fn the_state_keeps_its_invariants() {
    let ids = |id: &str| vec![id.to_owned()];
    let mut state = State::default();
    for (action, rejection) in [
        (Action::Declare(stream("A", "v INT")), ""),
        (Action::Declare(stream("A", "v BIGINT")), "can only be added at the end"),
        (Action::Declare(stream("A", "w INT, v INT")), "can only be added at the end"),
        (Action::Declare(stream("A", "k INT KEY, v INT")), "key columns cannot change"),
        (Action::Declare(Source { topic: "x".into(), ..stream("A", "v INT") }), "topic cannot"),
        (Action::Declare(Source { is_read_only: true, ..stream("A", "v INT") }), "a SOURCE"),
        (Action::Declare(stream("A", "v INT, w INT")), ""),
        (Action::Derive(query("Q", "A", "A")), "which it reads"),
        (Action::Derive(query("Q", "A", "B")), ""),
        (Action::Declare(stream("B", "v INT, w INT")), "was created with AS SELECT"),
        (Action::Derive(query("Q", "A", "C")), "query Q already exists"),
        (Action::Pause(ids("Q")), ""),
        (Action::Derive(query("Q", "A", "B")), ""),
        (Action::Insert(query("I", "A", "B")), ""),
        (Action::Insert(query("I", "A", "B")), "query I already exists"),
        (Action::Drop("A".into()), "read or write it: I, Q;"),
        (Action::Drop("B".into()), "read or write it: I;"),
        (Action::Terminate(ids("X")), "query X does not exist"),
        (Action::Terminate(ids("I")), ""),
        (Action::DropType("T".into()), "type T does not exist"),
    ] {
        match state.check(&action) {
            Ok(()) if rejection.is_empty() => {
                state.apply(command(state.next_sequence, action), true).unwrap();
            }
            Err(error) if !rejection.is_empty() && error.message.contains(rejection) => {}
            other => panic!("{action:?}: expected {rejection:?}, got {other:?}"),
        }
    }
    let replaced = &state.queries["Q"];
    assert_eq!((replaced.created, replaced.revision, replaced.is_paused), (2, 4, true));

    // A stale command is ignored, and a gap stops the replay.
    state.apply(command(3, Action::Drop("B".into())), true).unwrap();
    let gap = state.apply(command(8, Action::Drop("B".into())), true).unwrap_err();
    assert!(gap.message.starts_with("command 7 is missing"), "{gap}");
    assert_eq!(state.catalog.sources.len(), 2);

    state.apply(command(7, Action::Drop("B".into())), true).unwrap();
    assert!(state.queries.is_empty() && state.derived.is_empty());
    assert_eq!(Vec::from_iter(state.terminated.keys()), ["I", "Q"]);
    assert_eq!(state.check(&Action::Drop("A".into())), Ok(()));
}

#[test]
fn an_invalid_declaration_is_rejected_by_name() {
    for (head, properties, expected) in [
        (
            "STREAM s (v INT)",
            "VALUE_FORMT='JSON'",
            "property VALUE_FORMT; did you mean VALUE_FORMAT?",
        ),
        ("STREAM s (v INT)", "QUERY_ID='a'", "does not support the property QUERY_ID; it supports"),
        ("STREAM s (v INT)", "PARTITIONS=1", "needs VALUE_FORMAT or FORMAT"),
        ("STREAM s (v INT)", "FORMAT='XML'", "the format 'XML' is not supported"),
        ("STREAM s (v INT)", "FORMAT='JSON', KEY_FORMAT='JSON'", "cannot be combined with FORMAT"),
        ("STREAM s (v INT)", "VALUE_FORMAT='NONE'", "only for keys"),
        (
            "STREAM s (v INT)",
            "FORMAT='JSON', VALUE_DELIMITER='|'",
            "does not apply to the format JSON",
        ),
        (
            "STREAM s (v INT)",
            "FORMAT='DELIMITED', VALUE_DELIMITER='ab'",
            "one character, SPACE or TAB",
        ),
        ("STREAM s (v INT)", "FORMAT='JSON', TIMESTAMP_FORMAT='yyyy'", "needs TIMESTAMP"),
        ("STREAM s (v INT)", "FORMAT='JSON', WRAP_SINGLE_VALUE='x'", "must be TRUE or FALSE"),
        ("STREAM s (v INT)", "FORMAT='JSON', WINDOW_TYPE='HOPPING'", "needs a WINDOW_SIZE"),
        (
            "STREAM s (v INT)",
            "FORMAT='JSON', WINDOW_TYPE='TUMBLING', WINDOW_SIZE='1 WEEK'",
            "a duration",
        ),
        ("STREAM s (v INT)", "FORMAT='JSON', WINDOW_TYPE='SESSION'", "S needs a KEY column"),
        ("STREAM s (v INT, V INT)", "FORMAT='JSON'", "duplicate column V"),
        ("STREAM s (rowtime BIGINT)", "FORMAT='JSON'", "ROWTIME is a pseudo-column"),
        ("TABLE t (k INT PRIMARY KEY)", "FORMAT='JSON'", "has no value column"),
        ("STREAM s (k INT PRIMARY KEY, v INT)", "FORMAT='JSON'", "write KEY instead"),
        ("STREAM s (a INT KEY, b INT KEY, v INT)", "VALUE_FORMAT='JSON'", "KEY_FORMAT='KAFKA'"),
        (
            "STREAM s (v INT, a BYTES HEADER('h'), b BYTES HEADER('h'))",
            "FORMAT='JSON'",
            "this header",
        ),
        ("TABLE s (k INT KEY, v INT)", "FORMAT='JSON'", "write PRIMARY KEY"),
        ("TABLE s (v INT)", "FORMAT='JSON'", "needs a PRIMARY KEY column"),
        ("TABLE s (k INT PRIMARY KEY, v INT)", "FORMAT='JSON', RETENTION_MS=1", "only compacted"),
    ] {
        let text = format!("CREATE {head} WITH (KAFKA_TOPIC='t', {properties});");
        let error = declared(&text).unwrap_err();
        assert!(error.message.contains(expected), "{text}: {error}");
    }
    let error = declared("CREATE STREAM s (v INT)\n  WITH (KAFKA_TOPIC='a b', FORMAT='JSON');");
    assert_eq!(error.unwrap_err().position.map(|position| position.line), Some(2));
}

#[test]
fn a_request_overrides_only_the_safe_properties() {
    let settings = [
        ("bootstrap.servers", "a:1"),
        ("commit.interval.ms", "1"),
        ("ksql.streams.commit.interval.ms", "2"),
        ("ksql.query.pull.table.scan.enabled", "FALSE"),
        ("ottla.sql.adhoc.timeout.ms", "900"),
    ];
    let settings = settings.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let server = Properties::of_server(&settings).unwrap();
    let mut overrides = Properties::default();
    for (key, value, rejection) in [
        ("auto.offset.reset", "Earliest", ""),
        ("ksql.streams.statestore.cache.max.bytes", "0", ""),
        ("max.task.idle.ms", "-1", ""),
        ("processing.guarantee", "at_least_once", ""),
        ("ksql.suppress.enabled", "true", ""),
        ("ksql.streams.producer.compression.type", "lz4", ""),
        ("bootstrap.servers", "b:1", "cannot set the property 'bootstrap.servers'"),
        ("ksql.streams.bootstrap.servers", "b:1", "cannot set"),
        ("ksql.streams.state.dir", "/", "cannot set"),
        ("ksql.schema.registry.url", "http://b", "cannot set"),
        ("sasl.jaas.config", "x", "cannot set"),
        ("ksql.service.id", "x", "cannot set"),
        ("auto.offset.rest", "earliest", "did you mean 'auto.offset.reset'?"),
        ("auto.offset.reset", "none", "must be earliest or latest"),
        ("commit.interval.ms", "-1", "a whole number from 0"),
        ("cache.max.bytes.buffering", "9000000000", "at most 134217728"),
        ("ksql.output.topic.name.prefix", "a/", "valid topic name"),
        ("ksql.query.pull.table.scan.enabled", "true", "query by key"),
        ("ottla.sql.adhoc.timeout.ms", "901", "can only lower it"),
        ("ottla.sql.adhoc.timeout.ms", "0", "can only lower it"),
        ("ottla.sql.adhoc.timeout.ms", "5", ""),
    ] {
        let message = overrides.set_override(key, value, &server).err().map(|error| error.message);
        assert_eq!(message.is_none(), rejection.is_empty(), "{key}: {message:?}");
        assert!(message.as_deref().unwrap_or("").contains(rejection), "{key}: {message:?}");
    }
    let settings = server.overlaid(&overrides).query_settings();
    assert_eq!(
        (settings.offset_reset, settings.cache_bytes, settings.max_task_idle),
        (OffsetReset::Earliest, 0, None)
    );
    assert_eq!(settings.commit_interval, Duration::from_millis(2));
    assert_eq!(server.overlaid(&overrides).ad_hoc_timeout(), Some(Duration::from_millis(5)));
    assert_eq!(Properties::default().ad_hoc_timeout(), None);
    overrides.unset("ksql.streams.auto.offset.reset").unwrap();
    assert_eq!(overrides.query_settings().offset_reset, OffsetReset::Latest);
}

#[test]
fn a_stored_source_keeps_its_choice_of_semantics() {
    let stored = r#"{"name":"S","kind":"stream","topic":"s","partitions":1,"keys":[],"values":[],
        "headers":[],"key_format":{"kind":"NONE","is_unwrapped":false},
        "value_format":{"kind":"JSON","is_unwrapped":false},"is_read_only":false,
        "statement":"SET 'ottla.sql.match.ksqldb'='true';\nCREATE STREAM s …"}"#;
    let mut source: Source = serde_json::from_str(stored).unwrap();
    assert!(source.matches_ksqldb());
    assert_eq!(source.without_statement().statement, "SET 'ottla.sql.match.ksqldb'='true';\n");
    source.statement.insert_str(0, "CREATE STREAM s /*\n");
    assert!(!source.matches_ksqldb());
    assert_eq!(source.without_statement().statement, "");
}
