//! Compares the generated codecs with Kafka's Java classes, in every version and both directions.

use std::{
    fmt::Write as _,
    io::Write as _,
    process::{Command, Stdio},
};

use super::*;
use crate::protocol::generated;

type Message = (Direction, Key, i16);

/// The encoding of a body, and its fields in the notation of `Messages.java`.
fn decode((direction, key, version): Message, body: &[u8]) -> (String, String) {
    let key = generated::ApiKey::from_code(key.code()).unwrap();
    let (mut bytes, mut out) = (Bytes::copy_from_slice(body), BytesMut::new());
    let fields = if direction == Request {
        let request = generated::RequestKind::decode(key, &mut bytes, version).unwrap();
        request.encode(&mut out, version).unwrap();
        format!("{request:?}")
    } else {
        let response = generated::ResponseKind::decode(key, &mut bytes, version).unwrap();
        response.encode(&mut out, version).unwrap();
        format!("{response:?}")
    };
    assert!(bytes.is_empty(), "{key:?} {version}: {} bytes were not decoded", bytes.len());
    (hex(&out), notation(&fields))
}

fn defaults((direction, key, _): Message) -> String {
    let key = generated::ApiKey::from_code(key.code()).unwrap();
    notation(&match direction {
        Request => format!("{:?}", generated::RequestKind::default_of(key)),
        Response => format!("{:?}", generated::ResponseKind::default_of(key)),
    })
}

/// Removes the enum variants from `Debug` output, and restores the name that Kafka has changed.
fn notation(debug: &str) -> String {
    let fields = debug.split_once('(').unwrap().1.replace("Some(", "").replace(')', "");
    fields.replace(" generation_id:", " generation_id_or_member_epoch:")
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn from_hex(text: &str) -> Vec<u8> {
    (0..text.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap())
        .collect()
}

fn run_java(input: &str) -> String {
    let jars = std::env::var("OTTLA_KAFKA_LIB").expect("OTTLA_KAFKA_LIB names Kafka's jars");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/interop/Messages.java");
    let mut java = Command::new("java")
        .args(["-XX:TieredStopAtLevel=1", "-cp", &format!("{jars}/*"), source])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    // The program reads all its input before it writes, so this cannot block permanently.
    java.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = java.wait_with_output().unwrap();
    assert!(output.status.success(), "Messages.java failed");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "needs Java and Kafka's jars in OTTLA_KAFKA_LIB; scripts/test runs it"]
fn generated_messages_have_the_bytes_and_values_of_kafkas_classes() {
    let is_generated = |(_, key, _): &Message| generated::ApiKey::from_code(key.code()).is_some();
    let (mut cases, mut input) = (Vec::new(), String::new());
    for message in all_messages().filter(is_generated) {
        let (direction, key, version) = message;
        let header_bytes = Writer::of_header(direction, key, version).out.len();
        let ours = (0..8).map(|seed| write(direction, key, version, seed));
        let ours = ours.map(|frame| decode(message, &frame[header_bytes..]).0);
        for source in
            ["DEFAULT", "FILLED", "NULL", "TAGGED"].map(String::from).into_iter().chain(ours)
        {
            writeln!(input, "{} {direction:?} {version} {source}", key.code()).unwrap();
            cases.push((message, source));
        }
    }
    let output = run_java(&input);
    assert_eq!(output.lines().count(), cases.len());
    for ((message, source), line) in cases.into_iter().zip(output.lines()) {
        let (direction, key, version) = message;
        let [header, body, fields] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        let our_header = match direction {
            Request => key.request_header_version(version),
            Response => key.response_header_version(version),
        };
        assert_eq!(our_header.to_string(), header, "{message:?}");
        let mut frame = Writer::of_header(direction, key, version).out;
        frame.extend(from_hex(body));
        let walked = check(direction, key, version, &frame).map(|walked| walked.size_bytes);
        assert_eq!(walked, Ok(frame.len()), "{message:?} {source}");
        let expected = (body.to_owned(), fields.to_owned());
        assert_eq!(decode(message, &from_hex(body)), expected, "{message:?} {source}");
        match source.as_str() {
            "DEFAULT" => assert_eq!(defaults(message), fields, "{message:?}"),
            "FILLED" | "NULL" | "TAGGED" => {}
            ours => assert_eq!(ours, body, "{message:?}"),
        }
    }
}
