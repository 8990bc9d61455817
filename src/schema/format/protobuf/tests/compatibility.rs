//! Each rule, in both directions.

use super::{parse, parse_with, proto3};
use crate::format::{Schema, limits};

const OK: &str = "";
const KIND: &str = "FIELD_KIND_CHANGED";
const SCALAR: &str = "FIELD_SCALAR_KIND_CHANGED";
const NAMED: &str = "FIELD_NAMED_TYPE_CHANGED";
const LABEL: &str = "FIELD_NUMERIC_LABEL_CHANGED";
const ADDED: &str = "REQUIRED_FIELD_ADDED";
const CASE_REMOVED: &str = "ONEOF_FIELD_REMOVED";
const MOVED_IN: &str = "FIELD_MOVED_TO_EXISTING_ONEOF";
const REMOVED: &str = "MESSAGE_REMOVED";

/// The old version, the new version, and the rules broken backward and forward.
type Case = [&'static str; 4];

fn rules(reader: &Schema, writer: &Schema) -> String {
    let found = reader.incompatibilities(writer);
    found.iter().map(|each| each.rule).collect::<Vec<_>>().join(" ")
}

fn check(schema: impl Fn(&str) -> Schema, cases: &[Case]) {
    for [old, new, backward, forward] in cases {
        let (before, after) = (schema(old), schema(new));
        assert_eq!(rules(&after, &before), *backward, "backward from `{old}` to `{new}`");
        assert_eq!(rules(&before, &after), *forward, "forward from `{old}` to `{new}`");
        assert_eq!(rules(&after, &after), OK, "`{new}` with itself");
    }
}

fn with_fields(fields: &str) -> Schema {
    let others = "message A {} message B {} enum E { E0 = 0; } enum F { F0 = 0; }";
    parse(&proto3(&format!("message M {{ {fields} }} {others}")))
}

#[test]
fn scalar_types_are_compatible_within_their_encoding_only() {
    let groups = [
        "int32 int64 uint32 uint64 bool E F",
        "sint32 sint64",
        "fixed32 sfixed32",
        "fixed64 sfixed64",
        "float",
        "double",
        "string bytes",
    ];
    let mut types = Vec::new();
    for group in groups {
        for name in group.split(' ') {
            types.push((group, name, with_fields(&format!("{name} a = 1;"))));
        }
    }
    for (our_group, ours, reader) in &types {
        for (their_group, theirs, writer) in &types {
            let expected = if our_group == their_group { OK } else { SCALAR };
            assert_eq!(rules(reader, writer), expected, "{ours} reads {theirs}");
        }
    }
}

#[test]
fn fields_and_labels() {
    let cases = [
        ["int32 a = 1;", "int32 a = 1; string b = 2;", OK, OK],
        ["int32 a = 1;", "int32 renamed = 1;", OK, OK],
        ["int32 a = 1;", "string a = 2;", OK, OK],
        ["int32 a = 1;", "reserved 1;", OK, OK],
        ["int32 a = 1; string b = 2;", "int32 a = 2; string b = 3;", SCALAR, SCALAR],
        ["A a = 1;", "B a = 1;", NAMED, NAMED],
        ["A a = 1;", "bytes a = 1;", KIND, KIND],
        ["A a = 1;", "E a = 1;", KIND, KIND],
        ["int32 a = 1;", "optional int32 a = 1;", OK, OK],
        ["int32 a = 1;", "repeated int32 a = 1;", LABEL, LABEL],
        ["E a = 1;", "repeated E a = 1;", LABEL, LABEL],
        ["string a = 1;", "repeated bytes a = 1;", OK, OK],
        ["A a = 1;", "repeated A a = 1;", OK, OK],
        ["repeated int32 a = 1;", "repeated int64 a = 1 [packed = false];", OK, OK],
    ];
    check(with_fields, &cases);
}

#[test]
fn maps() {
    let cases = [
        ["", "map<string, A> a = 1;", OK, OK],
        ["map<int32, A> a = 1;", "map<int64, A> renamed = 1;", OK, OK],
        ["map<int32, A> a = 1;", "map<string, A> a = 1;", SCALAR, SCALAR],
        ["map<int32, A> a = 1;", "map<int32, B> a = 1;", NAMED, NAMED],
        ["map<int32, A> a = 1;", "map<int32, E> a = 1;", KIND, KIND],
        ["map<int32, A> a = 1;", "repeated string a = 1;", KIND, KIND],
        [
            "map<int32, A> a = 1; message P { int32 k = 1; A v = 2; }",
            "repeated P a = 1; message P { int32 k = 1; A v = 2; }",
            OK,
            OK,
        ],
        [
            "map<int32, A> a = 1; message P { string k = 1; }",
            "repeated P a = 1; message P { string k = 1; }",
            SCALAR,
            SCALAR,
        ],
    ];
    check(with_fields, &cases);
}

#[test]
fn oneofs() {
    let one = "oneof o { int32 a = 1; }";
    let two = "oneof o { int32 a = 1; int32 b = 2; }";
    let cases = [
        ["", two, OK, OK],
        [one, two, OK, CASE_REMOVED],
        ["int32 a = 1;", one, OK, OK],
        ["optional int32 a = 1;", one, OK, OK],
        ["int32 a = 1;", two, OK, OK],
        ["int32 a = 1; int32 b = 2;", two, "MULTIPLE_FIELDS_MOVED_TO_ONEOF", OK],
        ["optional int32 a = 1; optional int32 b = 2;", two, "MULTIPLE_FIELDS_MOVED_TO_ONEOF", OK],
        ["oneof o { int32 a = 1; } int32 b = 2;", two, MOVED_IN, OK],
        ["oneof o { int32 a = 1; } oneof p { int32 b = 2; }", two, MOVED_IN, OK],
        [two, "oneof renamed { int32 a = 1; int32 b = 2; }", OK, OK],
        [two, "oneof renamed { int32 a = 1; }", CASE_REMOVED, OK],
        [one, "oneof o { int32 b = 2; }", CASE_REMOVED, CASE_REMOVED],
        [
            "oneof how { string card = 1; string note = 2; }",
            "oneof how { string card = 1; } string note = 2;",
            OK,
            MOVED_IN,
        ],
        [one, "oneof o { string a = 1; }", SCALAR, SCALAR],
    ];
    check(with_fields, &cases);
}

#[test]
fn proto2_fields() {
    let cases = [
        ["", "required int32 a = 1;", ADDED, "REQUIRED_FIELD_REMOVED"],
        ["optional int32 a = 1;", "required int32 a = 1;", ADDED, OK],
        ["repeated string a = 1;", "required string a = 1;", ADDED, OK],
        ["optional int32 a = 1 [default = 1];", "optional int32 a = 1 [default = 2];", OK, OK],
        ["optional group G = 1 {}", "message G {} optional G g = 1;", KIND, KIND],
        [
            "optional group G = 1 { optional int32 a = 2; }",
            "optional group G = 1 { optional string a = 2; }",
            SCALAR,
            SCALAR,
        ],
        ["optional int32 a = 1;", "extensions 1; extend M { optional int64 a = 1; }", OK, OK],
        [
            "optional int32 a = 1;",
            "extensions 1; extend M { optional bytes a = 1; }",
            SCALAR,
            SCALAR,
        ],
    ];
    check(|fields| parse(&format!("message M {{ {fields} }}")), &cases);
}

#[test]
fn declarations() {
    let cases = [
        [
            "package a; message M {}",
            "package b; message M {}",
            "PACKAGE_CHANGED",
            "PACKAGE_CHANGED",
        ],
        ["message M {}", "message M {} message N {}", OK, REMOVED],
        ["message M {}", "message N {}", REMOVED, REMOVED],
        ["message M {} message N {}", "message N {} message M {}", OK, OK],
        ["message M {}", "message M { message N { message O {} } }", OK, REMOVED],
        ["message M {}", "syntax = 'proto3'; message M {} enum E { A = 0; } service S {}", OK, OK],
        ["enum E { A = 0; B = 1; }", "enum E { A = 0; C = 2; }", OK, OK],
        [
            "message M { message N { optional int32 a = 1; } }",
            "message M { message N { optional string a = 1; } }",
            SCALAR,
            SCALAR,
        ],
        [
            "message M { optional N n = 1; } message N { repeated M m = 1; optional int32 a = 2; }",
            "message M { optional N n = 1; } message N { repeated M m = 1; optional bytes a = 2; }",
            SCALAR,
            SCALAR,
        ],
    ];
    check(parse, &cases);
}

#[test]
fn imported_messages_count_if_a_field_reaches_them() {
    let schema = |inner: &str| {
        let middle = proto3("import 'inner.proto'; message Middle { Inner inner = 1; }");
        let root = proto3("import 'middle.proto'; message M { Middle middle = 1; }");
        parse_with(&root, &[("inner.proto", &proto3(inner)), ("middle.proto", &middle)])
    };
    let cases = [
        ["message Inner { int32 a = 1; }", "message Inner { int64 a = 1; Inner b = 2; }", OK, OK],
        ["message Inner { int32 a = 1; }", "message Inner { string a = 1; }", SCALAR, SCALAR],
        ["message Inner {} message Unused {}", "message Inner {}", OK, OK],
    ];
    check(schema, &cases);
    let inline = parse(&proto3("message M { N n = 1; } message N {}"));
    let importing = proto3("import 'n.proto'; message M { N n = 1; }");
    let importing = parse_with(&importing, &[("n.proto", "message N {}")]);
    assert_eq!(rules(&importing, &inline), OK);
    assert_eq!(rules(&inline, &importing), OK);
}

#[test]
fn an_imported_message_may_move_to_another_package() {
    let schema = |case: &str| {
        let (name, fields) = case.split_once(' ').unwrap();
        let (package, message) = name.split_once('.').unwrap();
        let imported = proto3(&format!("package {package}; message {message} {{ {fields} }}"));
        let root = proto3(&format!("import 'money.proto'; message M {{ {name} price = 1; }}"));
        parse_with(&root, &[("money.proto", &imported)])
    };
    let old = "v1.Money int64 units = 1; Money tax = 2;";
    let cases = [
        [old, "v2.Money int64 units = 1; Money tax = 2;", OK, OK],
        [old, "v2.Money string units = 1;", SCALAR, SCALAR],
        [old, "v2.Weight int64 units = 1;", NAMED, NAMED],
    ];
    check(schema, &cases);
}

#[test]
fn reports_name_the_field_and_are_bounded() {
    let schema = |kind: &str| {
        with_fields(&(1..200).map(|n| format!("{kind} f{n} = {n};")).collect::<String>())
    };
    let found = schema("string").incompatibilities(&schema("int32"));
    assert_eq!(found.len(), limits::INCOMPATIBILITIES);
    assert_eq!(found[0].path, "#/M/1");
    assert_eq!(found[0].description, "'f1' is string in the reader and int32 in the writer");
}
