//! Decisions and records, without HTTP.

mod compaction;
mod conflicts;
mod mirrored;
mod origin;

use std::collections::BTreeMap;

use ottla_schema::format::Format;
use serde_json::{Value, json};

use super::*;
use crate::{
    error::code,
    store::{Entry, Machine as _},
};

/// A state with the records that built it.
#[derive(Default)]
struct Registry {
    state: State,
    log: Vec<Entry>,
}

/// An Avro record whose fields are `name` or, with a default, `name?`.
fn record(fields: &[&str]) -> SchemaRequest {
    let field = |name: &&str| match name.strip_suffix('?') {
        Some(name) => json!({ "name": name, "type": "int", "default": 0 }),
        None => json!({ "name": name, "type": "int" }),
    };
    let fields: Vec<Value> = fields.iter().map(field).collect();
    let text = json!({ "type": "record", "name": "R", "fields": fields }).to_string();
    SchemaRequest::new(Format::Avro, &text)
}

fn reference(name: &str, subject: &str, version: i32) -> Reference {
    Reference { name: name.into(), subject: subject.into(), version }
}

fn entry(key: &str, value: Option<&str>) -> Entry {
    Entry { key: key.to_owned().into(), value: value.map(|value| value.to_owned().into()) }
}

/// Keeps the last record of each key, and drops the tombstones before `horizon`.
fn compact(log: &[Entry], horizon: usize) -> Vec<Entry> {
    let last: BTreeMap<_, _> = log.iter().enumerate().map(|(at, entry)| (&entry.key, at)).collect();
    let kept = log
        .iter()
        .enumerate()
        .filter(|(at, entry)| last[&entry.key] == *at && (entry.value.is_some() || *at >= horizon));
    kept.map(|(_, entry)| entry.clone()).collect()
}

fn assert_same(before: &State, after: &State) {
    assert!(before.subjects == after.subjects, "the versions differ");
    assert!(before.contexts == after.contexts, "the IDs differ");
    assert_eq!((&before.guids, &before.referrers), (&after.guids, &after.referrers));
    assert_eq!((&before.configs, &before.modes), (&after.configs, &after.modes));
    assert_eq!((&before.foreign_keys, &before.cleared), (&after.foreign_keys, &after.cleared));
    assert_eq!(before.memory_bytes, after.memory_bytes);
}

impl Registry {
    fn load(log: Vec<Entry>) -> Self {
        let mut state = State::default();
        log.iter().for_each(|entry| state.apply(entry, None));
        Self { state, log }
    }

    fn compacted(&self) -> Self {
        Self::load(compact(&self.log, usize::MAX))
    }

    fn run_once(&mut self, command: &Command) -> Result<Outcome, ApiError> {
        let decision = self.state.decide(&to_json(command), 7);
        decision.entries.iter().for_each(|entry| self.state.apply(entry, None));
        self.log.extend(decision.entries);
        Outcome::decode(&decision.response)
    }

    /// Delivers the command twice. The second delivery must change nothing and fail no more.
    fn run(&mut self, command: &Command) -> Result<Outcome, ApiError> {
        let first = self.run_once(command);
        let length = self.log.len();
        let second = self.run_once(command);
        assert_eq!((self.log.len(), second.err().as_ref()), (length, first.as_ref().err()));
        first
    }

    fn try_register(&mut self, subject: &str, request: SchemaRequest) -> Result<Version, ApiError> {
        let command = Command::Register { subject: subject.into(), request, normalize: false };
        let Outcome::Registered(value) = self.run(&command)? else { panic!("no version") };
        Ok(self.state.version(subject, value.version).unwrap().clone())
    }

    /// Returns the version number and the ID.
    fn register(&mut self, subject: &str, request: SchemaRequest) -> (i32, i32) {
        let version = self.try_register(subject, request).unwrap();
        (version.version, version.id)
    }

    fn configure(&mut self, scope: &str, config: Value) {
        let patch = serde_json::from_value(config).unwrap();
        self.run(&Command::PatchConfig { scope: scope.into(), patch }).unwrap();
    }

    fn set_mode(&mut self, scope: &str, mode: Mode) {
        self.run(&Command::SetMode { scope: scope.into(), mode, force: true }).unwrap();
    }

    fn delete(&mut self, subject: &str, permanent: bool) -> Result<Outcome, ApiError> {
        let seen = Seen::of(&self.state.deletable_versions(subject, permanent)?);
        self.run(&Command::DeleteSubject { subject: subject.into(), seen, permanent })
    }

    fn delete_version(&mut self, subject: &str, version: i32, permanent: bool) -> Result<(), u32> {
        let found = self.state.deletable_version(subject, version, permanent);
        let seen = Seen::of(&[found.map_err(|error| error.code)?]);
        let outcome =
            self.run(&Command::DeleteVersion { subject: subject.into(), seen, permanent });
        outcome.map(drop).map_err(|error| error.code)
    }

    fn erase(&mut self, subject: &str) {
        self.delete(subject, false).unwrap();
        self.delete(subject, true).unwrap();
    }
}

#[test]
fn records_have_confluents_keys_and_values() {
    let mut registry = Registry::default();
    registry.register(":.c:s", SchemaRequest::new(Format::Avro, "\"int\""));
    registry.configure("", json!({ "compatibilityLevel": "FULL" }));
    registry.set_mode("t", Mode::ReadOnlyOverride);
    registry.erase(":.c:s");
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let lines = registry.log.iter().map(|Entry { key, value }| {
        format!("{} {}\n", text(key), value.as_deref().map_or("null".into(), text))
    });
    // The GUID of 0.2.0 is part of the stored format: a retired ID is compared with it.
    assert_eq!(lines.collect::<String>(), include_str!("written.txt"));
}

#[test]
fn a_subject_has_one_spelling() {
    let cases = [
        ("", "a", "a"),
        (".", ":.:a", "a"),
        ("c", "a", ":.c:a"),
        (".c", ":.d:a", ":.d:a"),
        (".c", ":.:a", "a"),
        ("", ":.::.::.d:a:b", ":.d:a:b"),
        ("", ":.d", ":.d:"),
        ("", ":a", ":a"),
    ];
    for (context, subject, qualified) in cases {
        assert_eq!(qualify(context, subject), qualified);
        assert_eq!(qualify("", qualified), qualified);
    }
}

#[test]
fn each_level_checks_its_directions_and_versions() {
    let levels =
        "NONE BACKWARD BACKWARD_TRANSITIVE FORWARD FORWARD_TRANSITIVE FULL FULL_TRANSITIVE";
    // The first two schemas are the history, and the digits are the verdicts of the levels.
    let cases: [([&[&str]; 3], &str); 6] = [
        ([&["a"], &["a", "b?"], &["a", "b?", "c?"]], "1111111"),
        ([&["a"], &["a", "b?"], &["a", "c"]], "1001100"),
        ([&["a"], &["a", "b?"], &["b?"]], "1110000"),
        ([&["a"], &["a", "b?"], &["a", "b"]], "1101110"),
        ([&["a"], &["a?"], &[]], "1111010"),
        ([&["a"], &["a", "b?"], &["c"]], "1000000"),
    ];
    for ([first, second, new], verdicts) in cases {
        for (level, verdict) in levels.split(' ').zip(verdicts.chars()) {
            let mut registry = Registry::default();
            registry.register("s", record(first));
            registry.register("s", record(second));
            registry.configure("s", json!({ "compatibilityLevel": level }));
            let error = registry.try_register("s", record(new)).err().map(|error| error.code);
            let expected = (verdict == '0').then_some(code::INCOMPATIBLE_SCHEMA);
            assert_eq!(error, expected, "{level} {new:?}");
        }
    }
}

#[test]
fn deleted_versions_and_other_groups_are_not_checked() {
    let mut registry = Registry::default();
    registry.register("s", record(&["a"]));
    registry.delete_version("s", 1, false).unwrap();
    assert_eq!(registry.register("s", record(&["b"])), (2, 2));

    registry.configure("g", json!({ "compatibilityGroup": "major" }));
    let mut register = |major: u8, field| {
        let metadata = serde_json::from_value(json!({ "properties": { "major": major } })).unwrap();
        registry.try_register("g", SchemaRequest { metadata, ..record(&[field]) }).is_ok()
    };
    assert!(register(1, "a") && register(2, "b"));
    assert!(!register(1, "b") && !register(2, "c"));
}

#[test]
fn a_permanently_deleted_id_names_only_its_own_schema() {
    let mut registry = Registry::default();
    registry.register("s", record(&["a"]));
    registry.erase("s");
    let mut registry = registry.compacted();
    assert_eq!(registry.register("s", record(&["b"])), (1, 2));

    registry.set_mode("t", Mode::Import);
    let import = |field| SchemaRequest { id: Some(1), ..record(&[field]) };
    assert_eq!(registry.try_register("t", import("c")).unwrap_err().code, code::NOT_PERMITTED);
    assert_eq!(registry.register("t", import("a")), (1, 1));
}

#[test]
fn a_retired_id_is_not_imported_with_other_references() {
    let mut registry = Registry::default();
    let user = SchemaRequest {
        references: vec![reference("R", "base", 1)],
        ..SchemaRequest::new(Format::Avro, r#"{"type":"array","items":"R"}"#)
    };
    registry.register("base", record(&["a"]));
    assert_eq!(registry.register("user", user.clone()), (1, 2));
    registry.erase("user");
    registry.erase("base");
    registry.register("base", record(&["b"]));
    registry.set_mode("user", Mode::Import);
    let error = registry.try_register("user", SchemaRequest { id: Some(2), ..user }).unwrap_err();
    assert_eq!(error.code, code::NOT_PERMITTED);
}

#[test]
fn importing_the_highest_id_does_not_block_other_subjects() {
    let mut registry = Registry::default();
    registry.set_mode("s", Mode::Import);
    let highest = Some(i32::MAX);
    registry.register("s", SchemaRequest { id: highest, version: highest, ..record(&["a"]) });
    assert_eq!(registry.register("t", record(&["b"])), (1, i32::MAX - 1));
    registry.erase("t");
    assert_eq!(registry.register("t", record(&["c"])), (1, i32::MAX - 2));
    let next = registry.try_register("s", SchemaRequest { id: Some(1), ..record(&["d"]) });
    assert_eq!(next.unwrap_err().code, code::NOT_PERMITTED);
}

#[test]
fn a_late_duplicate_does_not_delete_a_newer_version() {
    let mut registry = Registry::default();
    registry.register("s", record(&["a"]));
    let (subject, seen) = ("s".to_owned(), Seen { version: 1, id: 1 });
    registry.erase("s");
    registry.register("s", record(&["b"]));
    for permanent in [false, true] {
        registry
            .run(&Command::DeleteSubject { subject: subject.clone(), seen, permanent })
            .unwrap();
        registry
            .run(&Command::DeleteVersion { subject: subject.clone(), seen, permanent })
            .unwrap();
    }
    assert!(registry.state.is_live_under("s", 2));
}

#[test]
fn references_are_resolved_once_in_order_and_cycles_end() {
    let version = |id: i32, subject: &str, uses: &[&str]| {
        let references: Vec<_> = uses.iter().map(|name| reference(name, name, 1)).collect();
        let value = json!({ "id": id, "schema": "?", "references": references });
        record::Key::schema(subject, 1).entry(&value)
    };
    let log = vec![version(1, "a", &["b", "c"]), version(2, "b", &["c"]), version(3, "c", &["a"])];
    let state = Registry::load(log).state;
    let references = [reference("a", "a", 1)];
    let resolved = state.resolve("s", &references).unwrap();
    let order: Vec<&str> = resolved.iter().map(|found| &*found.version.subject).collect();
    assert_eq!(order, ["c", "b", "a"]);

    let link = |n: i32| version(n, &n.to_string(), &[&(n + 1).to_string()]);
    let state = Registry::load((0..1_100).map(link).collect()).state;
    let error = state.resolve("s", &[reference("0", "0", 1)]).unwrap_err();
    assert!(error.message.contains("more than 1000"), "{error}");
}

#[test]
fn a_config_update_from_release_0_5_0_is_a_patch() {
    let sent = r#"{"UpdateConfig":{"scope":"s","update":{"normalize":true}}}"#;
    let command: Command = serde_json::from_str(sent).unwrap();
    let expected = json!({ "PatchConfig": { "scope": "s", "patch": { "normalize": true } } });
    assert_eq!(json!(command), expected);
}

#[test]
fn a_version_without_a_time_has_that_of_its_record() {
    let mut state = State::default();
    for (version, ts, expected) in [(1, None, 5), (2, Some(3), 3)] {
        let value = json!({ "id": 1, "schema": "\"int\"", "ts": ts });
        state.apply(&record::Key::schema("s", version).entry(&value), Some(5));
        assert_eq!(state.latest("s").unwrap().timestamp_ms, Some(expected));
    }
}

#[test]
fn an_unreadable_command_writes_nothing() {
    let decision = State::default().decide(b"{\"Future\":{}}", 0);
    assert_eq!(decision.entries, []);
    assert_eq!(Outcome::decode(&decision.response).unwrap_err().code, code::STORE_FAILED);
}

mod long {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_hundred_thousand_versions_load_and_accept_registrations() {
        let mut registry = Registry::default();
        for id in 1..=100_000 {
            let text = record(&["a", "b", "c", "d", "e", "f", &format!("g{id}?")]).schema;
            let value = json!({ "id": id, "schema": text });
            registry.state.apply(&record::Key::schema(&format!("s{id}"), 1).entry(&value), None);
        }
        assert_eq!(registry.state.schema("", 54_321).map(|found| &*found.subject), Some("s54321"));
        for n in 1..=1_000 {
            let request = record(&[&format!("new{n}?")]);
            assert_eq!(registry.register(&format!("s{n}"), request), (2, 100_000 + n));
        }
    }
}
