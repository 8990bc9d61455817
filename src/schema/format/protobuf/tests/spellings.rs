//! Message indexes and lookups, for each way in which clients send one file.

use base64::{Engine, engine::general_purpose::STANDARD};
use prost::Message;
use prost_types::FileDescriptorProto;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde_json::json;

use super::{parse, proto3, serialized};
use crate::format::Schema;

const NESTED: &str =
    "message Paid { int64 cents = 1; } message Refunded { int64 refund_cents = 1; }";

fn order_with_shorthand() -> Schema {
    parse(&proto3(&format!("message Order {{ map<string, string> tags = 1; {NESTED} }}")))
}

fn order_with_entry() -> Schema {
    parse(&proto3(&format!(
        "message Order {{ repeated TagsEntry tags = 1;
        message TagsEntry {{ option map_entry = true; string key = 1; string value = 2; }} {NESTED} }}"
    )))
}

/// A nested message of the first one, with 500 in its field 1.
fn nested_payload(index: u8) -> Vec<u8> {
    vec![4, 0, index * 2, 0x08, 0xf4, 0x03]
}

#[test]
fn a_message_after_a_map_keeps_its_type() {
    let released = order_with_shorthand().counting_map_entries().unwrap();
    assert_eq!(released.respelled(), Some(order_with_entry().canonical()));
    for (schema, paid) in [(order_with_shorthand(), 0), (order_with_entry(), 1), (released, 1)] {
        let cases = [
            (paid, "Order.Paid", json!({ "cents": "500" })),
            (paid + 1, "Order.Refunded", json!({ "refundCents": "500" })),
        ];
        for (index, name, value) in cases {
            let payload = nested_payload(index);
            assert_eq!(schema.validate(&payload), Ok(()));
            assert_eq!(schema.decode(&payload).unwrap(), value);
            assert_eq!(schema.encode(&value, Some(name)).unwrap(), payload);
        }
        assert!(schema.validate(&nested_payload(paid + 2)).is_err());
        let tags = json!({ "tags": { "a": "b" } });
        assert_eq!(schema.decode(&schema.encode(&tags, None).unwrap()).unwrap(), tags);
    }
    assert!(order_with_entry().message(&[0, 0]).is_none());
}

#[test]
fn the_two_spellings_of_a_map_are_different_but_compatible_schemas() {
    let (short, long) = (order_with_shorthand(), order_with_entry());
    assert_ne!(short.canonical(), long.canonical());
    assert_ne!(short.normalized(), long.normalized());
    assert_ne!(short.lookup_text(true), long.lookup_text(true));
    assert_eq!([short.incompatibilities(&long), long.incompatibilities(&short)], [[], []]);
    assert_eq!(long.with_map_shorthand().unwrap().as_deref(), Some(short.canonical()));
    assert_eq!(parse(&serialized(&long)).with_map_shorthand(), Ok(None));
}

#[test]
fn a_lookup_ignores_only_the_orders_that_java_changes() {
    let text = |declarations: &str| parse(&proto3(declarations)).lookup_text(false).unwrap();
    let (date, money) = ("'google/type/date.proto';", "'google/type/money.proto';");
    assert_eq!(
        text(&format!("import public {date} import {money}")),
        text(&format!("import {money} import public {date}"))
    );
    let different = [
        ["message M { int32 a = 1; int32 b = 2; }", "message M { int32 b = 2; int32 a = 1; }"],
        ["message M { message A {} message B {} }", "message M { message B {} message A {} }"],
    ];
    for [one, other] in different {
        assert_ne!(text(one), text(other));
    }
}

enum Item {
    Field(u32),
    Map(u32),
    Oneof(u32),
    Message(u32, Vec<Self>),
}

#[derive(Clone, Copy, PartialEq)]
enum Spelling {
    Written,
    /// Plain fields, then oneofs, then nested messages.
    Reprinted,
    /// Reprinted from the descriptor, with an entry message for each map.
    Generated,
}

fn generate(random: &mut StdRng, depth: usize) -> Vec<Item> {
    let count = random.random_range(0..7);
    let item = |number| match random.random_range(0..if depth < 2 { 5 } else { 3 }) {
        0 => Item::Field(number),
        1 => Item::Map(number),
        2 => Item::Oneof(number),
        _ => Item::Message(number, generate(random, depth + 1)),
    };
    (1..=count).map(item).collect()
}

fn write(items: &[Item], spelling: Spelling) -> String {
    let mut parts = Vec::new();
    for item in items {
        match item {
            Item::Field(n) => parts.push((0, format!("int32 f{n} = {n};"))),
            Item::Map(n) if spelling == Spelling::Generated => {
                let body = "option map_entry = true; string key = 1; bool value = 2;";
                parts.push((0, format!("repeated F{n}Entry f{n} = {n};")));
                parts.push((2, format!("message F{n}Entry {{ {body} }}")));
            }
            Item::Map(n) => parts.push((0, format!("map<string, bool> f{n} = {n};"))),
            Item::Oneof(n) => parts.push((1, format!("oneof o{n} {{ int32 f{n} = {n}; }}"))),
            Item::Message(n, items) => {
                parts.push((2, format!("message M{n} {{ {} }}", write(items, spelling))));
            }
        }
    }
    parts.sort_by_key(|(rank, _)| if spelling == Spelling::Written { 0 } else { *rank });
    parts.into_iter().map(|(_, text)| text).collect()
}

/// Each message's name and indexes.
fn expected(
    items: &[Item],
    counts_maps: bool,
    name: &str,
    at: &[usize],
) -> Vec<(String, Vec<usize>)> {
    let mut all = vec![(name.to_owned(), at.to_vec())];
    let counts = |item: &&Item| {
        matches!(item, Item::Message(..)) || (counts_maps && matches!(item, Item::Map(_)))
    };
    for (index, item) in items.iter().filter(counts).enumerate() {
        if let Item::Message(n, items) = item {
            let (name, at) = (format!("{name}.M{n}"), [at, &[index]].concat());
            all.extend(expected(items, counts_maps, &name, &at));
        }
    }
    all
}

#[track_caller]
fn assert_indexes(schema: &Schema, expected: &[(String, Vec<usize>)]) {
    let text = schema.canonical();
    let descriptor = STANDARD.decode(serialized(schema)).unwrap();
    let descriptor = FileDescriptorProto::decode(&descriptor[..]).unwrap();
    for (name, indexes) in expected {
        let numbers = [indexes.len()].into_iter().chain(indexes.iter().copied());
        let payload =
            if indexes == &[0] { vec![0] } else { numbers.map(|n| n as u8 * 2).collect() };
        assert_eq!(schema.record_name(&payload).as_ref(), Some(name), "{text}");
        assert_eq!(schema.encode(&json!({}), Some(name)).unwrap(), payload, "{text}");
        assert_eq!(schema.message(indexes).unwrap().full_name(), name, "{text}");
        // Python's client counts the messages of the serialized form.
        let root = &descriptor.message_type[0];
        let found = indexes[1..].iter().fold(root, |parent, index| &parent.nested_type[*index]);
        assert_eq!(Some(found.name()), name.rsplit('.').next(), "{text}");
    }
}

#[test]
fn indexes_and_lookups_hold_for_declarations_in_any_order() {
    for seed in 0..200 {
        let items = generate(&mut StdRng::seed_from_u64(seed), 0);
        let text = |spelling| proto3(&format!("message R {{ {} }}", write(&items, spelling)));
        let (written, generated) =
            (parse(&text(Spelling::Written)), parse(&text(Spelling::Generated)));
        let released = parse(written.canonical()).counting_map_entries().unwrap();
        let from_protoc = parse(&protoc(&text(Spelling::Written)));
        for (schema, counts_maps) in
            [(&written, false), (&generated, true), (&released, true), (&from_protoc, true)]
        {
            let expected = expected(&items, counts_maps, "R", &[0]);
            assert_indexes(schema, &expected);
            assert_indexes(&parse(schema.canonical()), &expected);
            assert_indexes(&parse(&schema.normalized().unwrap()), &expected);
        }
        let same = [
            (&written, &parse(&text(Spelling::Reprinted))),
            (&written, &parse(&serialized(&written))),
            (&generated, &released),
            (&generated, &from_protoc),
        ];
        for (stored, sent) in same {
            for normalize in [false, true] {
                assert_eq!(
                    stored.lookup_text(normalize),
                    sent.lookup_text(normalize),
                    "seed {seed}"
                );
            }
        }
    }
}

/// The descriptor that a compiler generates for `text`.
fn protoc(text: &str) -> String {
    let mut pool = prost_reflect::DescriptorPool::new();
    pool.add_file_descriptor_proto(protox_parse::parse("r.proto", text).unwrap()).unwrap();
    STANDARD.encode(pool.get_file_by_name("r.proto").unwrap().encode_to_vec())
}
