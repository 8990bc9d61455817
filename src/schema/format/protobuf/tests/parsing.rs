//! Errors, imports and the limits on schemas.

use base64::{Engine, engine::general_purpose::STANDARD};
use prost::Message;
use prost_types::{DescriptorProto, FileDescriptorProto};

use super::{parse, parse_with, proto3, serialized, try_parse};
use crate::format::Position;

fn assert_rejected(text: &str, files: &[(&str, &str)], expected: &str) {
    let error = try_parse(text, files).expect_err(expected);
    assert!(error.message.contains(expected), "expected `{expected}`, got: {error}");
}

#[test]
fn errors_have_a_position() {
    let cases = [
        ("", "empty", 1, 1),
        ("not a schema", "expected", 1, 1),
        ("// new\n edition = \"2023\";", "editions are not supported", 2, 2),
        ("syntax = 'proto4';", "syntax", 1, 10),
        ("message M {\r\n  optional int32 a = ;\r\n}", "expected", 2, 22),
        ("message M {\n", "end of file", 2, 1),
        ("message M {\n/* é */ optional Nope a = 1; }", "Nope", 2, 18),
        ("message M { optional int32 a = 1;\n optional int32 b = 1; }", "number", 2, 21),
        ("message M { reserved 'a';\n optional int32 a = 1; }", "reserved", 2, 2),
        ("\nmessage M { reserved 1 to 5, 5; }", "two ranges", 2, 1),
        ("\nmessage M { option map_entry = true; }", "map entry", 2, 1),
        ("\noption java_package = 1;", "string", 2, 1),
        ("import 'other.proto'; message M {\noptional Other a = 1; }", "add a reference", 2, 10),
        ("import 'google/type/date.proto';\nimport 'google/type/date.proto';", "twice", 2, 1),
        ("option a = 'b;\n", "not closed", 1, 12),
        ("option a = '\\q';", "escape", 1, 12),
        ("/* /* */", "nested", 1, 1),
        ("message M { ) }", "expected '}'", 1, 13),
    ];
    for (text, expected, line, column) in cases {
        assert_rejected(text, &[], expected);
        let position = try_parse(text, &[]).unwrap_err().position;
        assert_eq!(position, Some(Position { line, column }), "{text}");
    }
}

#[test]
fn imports_never_come_from_the_file_system() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("local.proto");
    std::fs::write(&path, "message Local {}").unwrap();
    assert_rejected(&format!("import '{}';", path.display()), &[], "must be relative");
    assert!(std::path::Path::new("Cargo.toml").exists());
    let text = "import 'Cargo.toml'; message M { optional Local a = 1; }";
    assert_rejected(text, &[], "\"Cargo.toml\" is not found");
}

#[test]
fn references_can_be_descriptors_and_can_replace_common_files() {
    let money = serialized(&parse("package google.type; message Coin {}"));
    let files = [
        ("google/type/money.proto", money.as_str()),
        ("google/protobuf/empty.proto", "ignored"),
        ("bom.proto", "\u{feff}message Bom {}"),
    ];
    let text = "import 'google/type/money.proto'; import 'google/protobuf/empty.proto';
        import 'bom.proto'; import 'confluent/types/decimal.proto';
        message M { google.type.Coin a = 1; google.protobuf.Empty b = 2; Bom c = 3;
            confluent.type.Decimal d = 4; }";
    assert!(parse_with(&proto3(text), &files).canonical().contains(".google.type.Coin a = 1;"));
}

#[test]
fn broken_references_are_named() {
    let root = "import 'a';";
    assert_rejected(root, &[("a", "import 'b';"), ("b", "\n}")], "import \"b\": line 2, column 1");
    assert_rejected(root, &[("a", "import 'b';"), ("b", "import 'a';")], "cycle");
    let hidden = [("a", "import 'b';"), ("b", "message B {}")];
    assert_rejected("import 'a'; message M { optional B b = 1; }", &hidden, "'B'");
}

#[test]
fn chains_of_public_imports_are_followed_and_bounded() {
    let link = |length: usize, fan_out: usize| {
        let text = |n: usize| {
            let imports =
                (n.saturating_sub(fan_out)..n).rev().map(|i| format!("import public 'f{i}';"));
            imports.collect::<String>() + &format!("message M{n} {{}}")
        };
        let files: Vec<_> = (0..length).map(|n| (format!("f{n}"), text(n))).collect();
        let files: Vec<_> = files.iter().map(|(name, text)| (&**name, &**text)).collect();
        try_parse(&format!("import 'f{}'; message R {{ optional M0 m = 1; }}", length - 1), &files)
    };
    link(100, 1).unwrap();
    link(60, 60).unwrap();
    assert!(link(200, 1).unwrap_err().message.contains("imports are nested"));
}

#[test]
fn oversized_text_is_rejected() {
    let nested = |depth| "message M {".repeat(depth) + &"}".repeat(depth);
    let long = "N".repeat(200);
    let numbers = (1..900).map(|n| n.to_string()).collect::<Vec<_>>().join(",");
    let wide =
        format!("message W {{ optional string a = 1 [default = '{}']; }}", "x".repeat(99_000));
    let cases = [
        (nested(50_000), "nested more than 64"),
        (format!("option (a) = {{ {} }};", "a <".repeat(50_000)), "nested more than 64"),
        (format!("option (a){} = 1;", ".a".repeat(100)), "1 to 64 parts"),
        (format!("package a{};", " . a".repeat(1_000)), "longer than 512"),
        (nested(3).replace('M', &long), "longer than 512"),
        (";".repeat(100_001), "elements"),
        (format!("message M {{ extensions {numbers} [(a) = '{}']; }}", long.repeat(9)), "merge"),
        (format!("{wide} option (a) = {{ {} }};", "w {}".repeat(999)), "options are too large"),
    ];
    for (text, expected) in cases {
        assert_rejected(&text, &[], expected);
    }
    assert_rejected("import 'a';", &[("a", &nested(50_000))], "nested more than 64");
    parse(&serialized(&parse(&nested(31))));
}

#[test]
fn invalid_descriptors_are_rejected() {
    let message = |name: &str| DescriptorProto { name: Some(name.into()), ..Default::default() };
    let file = |message| FileDescriptorProto { message_type: vec![message], ..Default::default() };
    let nested = |depth| {
        let wrap = |inner, _| DescriptorProto { nested_type: vec![inner], ..message("M") };
        file((1..depth).fold(message("M"), wrap)).encode_to_vec()
    };
    let editions = FileDescriptorProto { syntax: Some("editions".into()), ..file(message("M")) };
    let unlinked = protox_parse::parse("a", "message M { option deprecated = true; }").unwrap();
    let cases = [
        (editions.encode_to_vec(), "editions are not supported"),
        (file(message("M {} message N")).encode_to_vec(), "not a valid name"),
        (unlinked.encode_to_vec(), "uninterpreted"),
        (nested(80), "cannot be stored"),
        (nested(150), "nested more than 100"),
        (vec![0x0a, 5, b'a'], "not a valid FileDescriptorProto"),
        ([0x22, 0].repeat(200_000), "MiB"),
    ];
    for (bytes, expected) in cases {
        assert_rejected(&STANDARD.encode(bytes), &[], expected);
    }
}

#[test]
fn a_descriptor_from_protoc_is_the_same_schema_as_its_text() {
    let descriptor = b"\n\x1cconfluent/type/decimal.proto\x12\x0econfluent.type\":\n\x07Decimal\
        \x12\r\n\x05value\x18\x01 \x01(\x0c\x12\x11\n\tprecision\x18\x02 \x01(\r\
        \x12\r\n\x05scale\x18\x03 \x01(\x05b\x06proto3";
    let text = "package confluent.type;
        message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }";
    let encoded = format!("{}\r\n", STANDARD.encode(descriptor));
    assert_eq!(parse(&encoded).canonical(), parse(&proto3(text)).canonical());
}
