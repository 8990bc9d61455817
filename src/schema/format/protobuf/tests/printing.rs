//! The canonical, normalized and serialized forms.

use base64::{Engine, engine::general_purpose::STANDARD};
use prost::Message;
use prost_reflect::DescriptorPool;
use prost_types::{DescriptorProto, FileDescriptorProto};

use super::{parse, parse_with, proto3, serialized};
use crate::format::{Schema, protobuf::builtin};

const PROTO3: &str = r#"syntax = "proto3";
package shop.v1;

import "confluent/meta.proto";
import public "google/protobuf/timestamp.proto";

option java_package = "com.example.shop";

message Order {
  option deprecated = true;
  reserved 8, 10 to 12, 1000 to max;
  reserved "old";
  string id = 2 [json_name = "ID", (confluent.field_meta) = { doc: "é \"x\"\n" params: { key: "a" value: "1" } params: { key: "b" value: "2" } tags: "PII" tags: "KEY" }];
  optional int32 count = 1;
  map<string, .shop.v1.Order.Line> by_name = 3;

  message Line {
    repeated sint64 amounts = 1 [packed = false];
  }

  map<int32, .shop.v1.State> states = 4;

  oneof payment {
    string card = 5;
    .google.protobuf.Timestamp due = 6;
  }
}

enum State {
  option allow_alias = true;
  reserved -5 to -3, 9 to max;
  NEW = 0;
  DONE = 2 [deprecated = true];
  FINISHED = 2;
  FAILED = -1;
}

service Shop {
  rpc Watch(stream .shop.v1.Order) returns (stream .shop.v1.Order);

  rpc Get(.shop.v1.Order) returns (.shop.v1.Order.Line) {
    option idempotency_level = NO_SIDE_EFFECTS;
  }
}
"#;

const PROTO2: &str = r#"syntax = "proto2";

import "google/protobuf/descriptor.proto";

option (ratio) = -1e999;
option (rule) = { limit: 1e300 Part: { kind: B } [note]: "\377" };

message Rule {
  extensions 100 to 199 [(label) = "a", (label) = "b"];
  extensions 500 to 500 [(label) = "c"];
  extensions 1000 to max;
  optional double limit = 1 [default = -inf];

  optional group Part = 2 {
    optional .Kind kind = 1 [default = B];
  }

  optional bytes raw = 3 [default = "\000\377a"];
  optional string text = 4 [default = "it's \\ \"q\""];
  optional float small = 5 [default = 1e-7];
  optional float unknown = 6 [default = nan];
  optional int64 least = 7 [default = -9223372036854775808];

  extend .Rule {
    repeated group Inner = 101 {
      required bool flag = 1 [default = true];
    }
  }

  message Between {
  }

  oneof choice {
    option (weight) = 3;

    group Chosen = 8 {
    }
  }
}

extend .Rule {
  optional bytes note = 100;

  optional group Outer = 102 {
  }
}

message Last {
}

extend .google.protobuf.FileOptions {
  optional double ratio = 50000;
  optional .Rule rule = 50001;
}

extend .google.protobuf.ExtensionRangeOptions {
  repeated string label = 50000;
}

extend .google.protobuf.OneofOptions {
  optional uint32 weight = 50000;
}

enum Kind {
  A = 1;
  B = 2;
}
"#;

fn descriptor(schema: &Schema) -> FileDescriptorProto {
    FileDescriptorProto::decode(&STANDARD.decode(serialized(schema)).unwrap()[..]).unwrap()
}

fn outline(messages: &[DescriptorProto]) -> String {
    messages.iter().map(|m| format!("{}({})", m.name(), outline(&m.nested_type))).collect()
}

/// Options that the built-in `descriptor.proto` does not declare leave an empty message behind.
fn without_empty_options(mut messages: Vec<DescriptorProto>) -> Vec<DescriptorProto> {
    for message in &mut messages {
        for field in &mut message.field {
            field.options.take_if(|options| options.encoded_len() == 0);
        }
        for range in &mut message.extension_range {
            range.options.take_if(|options| options.encoded_len() == 0);
        }
        message.nested_type = without_empty_options(std::mem::take(&mut message.nested_type));
    }
    messages
}

/// All forms of a schema are the same schema, with the same message indexes.
fn assert_round_trips(schema: &Schema) {
    assert_eq!(parse(schema.canonical()).canonical(), schema.canonical());
    assert_eq!(parse(&serialized(schema)).lookup_text(false), schema.lookup_text(false));
    let text = schema.normalized().unwrap();
    let normalized = parse(&text);
    assert_eq!(normalized.canonical(), text);
    assert_eq!(normalized.normalized().unwrap(), text);
    let order = |schema| outline(&descriptor(schema).message_type);
    assert_eq!(order(&normalized), order(schema));
    assert_eq!(normalized.incompatibilities(schema), []);
}

#[test]
fn every_construct_prints_as_it_was_written() {
    for text in [PROTO3, PROTO2] {
        let schema = parse(text);
        assert_eq!(schema.canonical(), text);
        assert_round_trips(&schema);
    }
}

#[test]
fn layout_and_comments_are_not_part_of_a_schema() {
    let variants = [
        format!("\u{feff}{}", PROTO3.replace('\n', "\r\n")),
        PROTO3.replace('\n', " /* { \" */\t"),
        PROTO3.replace(";\n", "; // it's }\n").replace(".shop.v1.", ""),
        PROTO3.replace(";\n", "; // a comment\n").replace('\n', "\r"),
    ];
    for text in variants {
        assert_eq!(parse(&text).canonical(), PROTO3);
    }
}

#[test]
fn built_in_files_round_trip() {
    for file in DescriptorPool::global().files() {
        let schema = parse(&STANDARD.encode(file.encode_to_vec()));
        let (printed, original) = (descriptor(&schema), file.file_descriptor_proto());
        let messages =
            |file: &FileDescriptorProto| without_empty_options(file.message_type.clone());
        assert!(messages(&printed) == messages(original), "{}", file.name());
        assert_eq!(printed.enum_type, original.enum_type, "{}", file.name());
        assert_eq!(printed.options, original.options, "{}", file.name());
        assert_round_trips(&schema);
    }
    for (path, _) in builtin::COMMON {
        assert_round_trips(&parse(&builtin::common(path).unwrap()));
    }
    let imports: String = builtin::COMMON.iter().map(|(p, _)| format!("import '{p}';")).collect();
    assert_round_trips(&parse(&imports));
}

#[test]
fn normalizing_ignores_orders_without_meaning() {
    let a = "import 'google/type/date.proto'; import 'google/type/money.proto';
        message M { reserved 5, 6; int32 a = 1; oneof o { int32 b = 2; int32 c = 3; } }
        enum E { E0 = 0; E1 = 1; E2 = 2; } enum F { F0 = 0; }";
    let b = "import 'google/type/money.proto'; import 'google/type/date.proto';
        enum F { F0 = 0; } enum E { E0 = 0; E2 = 2; E1 = 1; }
        message M { oneof o { int32 c = 3; int32 b = 2; } int32 a = 1; reserved 5 to 6; }";
    let (a, b) = (parse(&proto3(a)), parse(&proto3(b)));
    assert_ne!(a.canonical(), b.canonical());
    assert_eq!(a.normalized(), b.normalized());
}

#[test]
fn normalizing_keeps_message_indexes_and_enum_defaults() {
    let schema = parse(
        "message Z { map<int32, int32> b = 9; message N {} optional int32 x = 5;
            map<int32, int32> a = 1; message A {} }
        message A {} enum E { HIGH = 2; LOW = 1; }",
    );
    assert_round_trips(&schema);
    let normalized = descriptor(&parse(&schema.normalized().unwrap()));
    assert_eq!(outline(&normalized.message_type), "Z(N()A()BEntry()AEntry())A()");
    assert_eq!(normalized.enum_type[0].value[0].name(), "HIGH");
}

#[test]
fn a_spelled_out_map_entry_that_no_message_follows_is_a_map() {
    let spelled_out = "message M { repeated TagsEntry tags = 1;
        message TagsEntry { option map_entry = true; string key = 1; int32 value = 2; } }";
    let map = parse(&proto3("message M { map<string, int32> tags = 1; }"));
    assert_eq!(parse(&proto3(spelled_out)).canonical(), map.canonical());
}

#[test]
fn confluent_options_resolve_in_a_package_that_shadows_them() {
    let schema = parse(&proto3(
        "package io.confluent.demo; import 'confluent/meta.proto';
        message M { string a = 1 [(confluent.field_meta).tags = 'PII']; }",
    ));
    assert!(schema.canonical().contains(r#"[(.confluent.field_meta) = { tags: "PII" }]"#));
    assert_round_trips(&schema);
}

#[test]
fn confluent_options_need_no_import() {
    let row = proto3(r#"message Row { int32 n = 1 [(confluent.field_meta) = {doc: "x"}]; }"#);
    let schema = parse(&row);
    assert!(schema.canonical().contains(r#"n = 1 [(confluent.field_meta) = { doc: "x" }];"#));
    assert!(descriptor(&schema).dependency.is_empty());
    let options = schema.message(&[0]).unwrap().get_field(1).unwrap().options();
    assert_eq!(options.extensions().next().unwrap().0.full_name(), "confluent.field_meta");
    // Here an import has loaded the options, but does not export them.
    let outer = "import 'row'; message M { option (confluent.message_meta).doc = 'y'; }";
    let outer = parse_with(outer, &[("row", &row)]);
    assert!(outer.canonical().contains(r#"(confluent.message_meta) = { doc: "y" }"#));
}

const UNDECLARED: &str = r#"syntax = "proto2";

import "validate/validate.proto";

option java_package = "a";
option unknown = -1e999;

message M {
  option (z) = { a: -1.5 b: [{ c: "é \" x" }, { }] [d.e]: < f: G > };
  option (a).b.(c) = "\377";
  extensions 5 to 5 [(range) = 1];
  optional int32 n = 1 [deprecated = true, (my.opt) = true];
  map<int32, int32> m = 2 [(map) = 2.5];

  oneof o {
    option (choice) = -3;
    int32 p = 3;
  }

  extend .M {
    optional int32 e = 5 [(.inner) = 1];
  }

  enum E {
    option (kind) = X;
    A = 0 [(value) = 18446744073709551615];
  }
}

service S {
  option (service) = { };

  rpc Get(.M) returns (.M) {
    option (google.api.http) = { get: "/v1" };
  }
}
"#;

#[test]
fn undeclared_options_and_unused_imports_are_kept() {
    let schema = parse(UNDECLARED);
    assert_eq!(schema.canonical(), UNDECLARED);
    let punctuated = UNDECLARED.replace("-1.5 b", "-1.5, // x\n b").replace("]: <", "] <");
    assert_eq!(parse(&punctuated).canonical(), UNDECLARED);
    let normalized = schema.normalized().unwrap();
    assert!(normalized.find("(a).b").unwrap() < normalized.find("(z)").unwrap());
    assert_eq!(schema.validate(&[0, 8, 1]), Ok(()));
    assert_eq!(descriptor(&schema).message_type[0].field.len(), 3);
}

#[test]
fn the_serialized_form_has_the_declared_imports() {
    let files = [("a.proto", "import public 'b.proto';"), ("b.proto", "message B {}")];
    let text = "import weak 'google/type/date.proto'; import public 'a.proto';
        message M { optional B b = 1; }";
    let schema = parse_with(text, &files);
    let file = descriptor(&schema);
    assert_eq!(file.dependency, ["google/type/date.proto", "a.proto"]);
    assert_eq!((file.weak_dependency, file.public_dependency), (vec![0], vec![1]));
    assert_eq!(file.message_type[0].field[0].type_name(), ".B");
    assert_eq!(schema.formatted("resolved"), Ok(None));
}
