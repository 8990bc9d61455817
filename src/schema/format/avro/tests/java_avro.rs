//! Compares parsing, resolution and decoding with Java Avro, through `tests/interop/AvroOracle.java`.
//!
//! `scripts/test unit` runs this. `OTTLA_AVRO_SEED` selects other pairs.

use std::{collections::BTreeSet, process::Command};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    generator::{Generator, Model},
    parsing::{INVALID, VALID},
    *,
};
use crate::format::with_large_stack;

const PAIRS: usize = 3_000;

#[derive(Debug, Default, Serialize)]
struct Request {
    reader: Vec<String>,
    writer: Option<Vec<String>>,
    payload: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Response {
    error: Option<String>,
    resolved: Option<String>,
    incompatibilities: Option<BTreeSet<String>>,
    decoded: Option<String>,
}

/// A pair of schemas with Ottla's results.
struct Case {
    request: Request,
    resolved: String,
    incompatibilities: BTreeSet<String>,
    value: Option<Value>,
    /// Whether neither schema uses a named type twice. Otherwise the reports may differ, because
    /// Java Avro reuses a pair's first result with its first path, even a provisional result.
    is_tree: bool,
}

fn run_java(requests: impl Iterator<Item = impl Serialize>) -> Vec<Response> {
    let jars = std::env::var("OTTLA_AVRO_LIB").expect("OTTLA_AVRO_LIB names Java Avro's jars");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/interop/AvroOracle.java");
    let lines: Vec<_> = requests.map(|request| serde_json::to_string(&request).unwrap()).collect();
    let input = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&input, lines.join("\n")).unwrap();
    let output = Command::new("java")
        .args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", &format!("{jars}/*"), source])
        .arg(input.path())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let responses = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
    let responses: Vec<Response> = responses.map(Result::unwrap).collect();
    assert_eq!(responses.len(), lines.len());
    responses
}

/// A generated schema.
struct Version {
    model: Model,
    texts: Vec<String>,
    parsed: Schema,
}

impl Version {
    fn new(model: Model) -> Self {
        let texts = model.texts();
        let (text, references) = texts.split_last().unwrap();
        let parsed =
            parse_with(text, references).unwrap_or_else(|error| panic!("{error}: {texts:?}"));
        Self { model, texts, parsed }
    }
}

fn case(reader: &Version, writer: &Version, generator: &mut Generator) -> Case {
    // Java Avro expects a length before a top-level `bytes`.
    let value = generator.value(&writer.model).filter(|_| writer.parsed.canonical() != "\"bytes\"");
    let payload = value.as_ref().map(|value| {
        let payload = writer.parsed.encode(value, None).unwrap();
        assert_eq!(writer.parsed.decode(&payload).as_ref(), Ok(value));
        BASE64_STANDARD.encode(payload)
    });
    let found = reader.parsed.incompatibilities(&writer.parsed);
    Case {
        request: Request {
            reader: reader.texts.clone(),
            writer: Some(writer.texts.clone()),
            payload,
        },
        resolved: reader.parsed.formatted("resolved").unwrap().unwrap(),
        incompatibilities: found
            .iter()
            .map(|each| format!("{} {}", each.rule, each.path))
            .collect(),
        value,
        is_tree: reader.model.is_tree() && writer.model.is_tree(),
    }
}

fn generate() -> Vec<Case> {
    let seed = std::env::var("OTTLA_AVRO_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut generator = Generator::new(seed);
    let both_directions = |_| {
        let old = Version::new(generator.model());
        let new = Version::new(generator.evolve(&old.model));
        [case(&new, &old, &mut generator), case(&old, &new, &mut generator)]
    };
    with_large_stack(|| (0..PAIRS / 2).flat_map(both_directions).collect())
}

/// Java Avro reports a missing field without a default as a type mismatch if the field's type is an
/// enum with a default.
fn in_java_terms(ours: &BTreeSet<String>, theirs: &BTreeSet<String>) -> BTreeSet<String> {
    let translate = |each: &String| {
        let path = each.strip_prefix("READER_FIELD_MISSING_DEFAULT_VALUE ");
        let mismatch = path.map(|path| format!("TYPE_MISMATCH {path}/type"));
        mismatch.filter(|mismatch| theirs.contains(mismatch)).unwrap_or_else(|| each.clone())
    };
    ours.iter().map(translate).collect()
}

fn compare(case: &Case, java: Response) {
    let Case { request, incompatibilities: ours, .. } = case;
    assert_eq!(java.error, None, "{request:?}");
    assert_eq!(java.resolved.as_ref(), Some(&case.resolved), "{request:?}");
    let decoded: Option<Value> = java.decoded.map(|text| serde_json::from_str(&text).unwrap());
    assert_eq!(decoded, case.value, "{request:?}");
    let theirs = java.incompatibilities.unwrap();
    assert_eq!(ours.is_empty(), theirs.is_empty(), "Ottla {ours:?}, Java {theirs:?}, {request:?}");
    if case.is_tree {
        assert_eq!(in_java_terms(ours, &theirs), theirs, "{request:?}");
    }
}

/// Fails if the generator has stopped producing some kind of case.
fn assert_variety(cases: &[Case]) {
    let count = |is: &dyn Fn(&Case) -> bool| cases.iter().filter(|case| is(case)).count();
    for compatible in [true, false] {
        let verdict = |case: &Case| case.incompatibilities.is_empty() == compatible;
        assert!(count(&verdict) > PAIRS / 3);
        assert!(count(&|case| verdict(case) && case.request.reader.len() > 1) > PAIRS / 10);
        assert!(count(&|case| verdict(case) && case.is_tree) > PAIRS / 20);
    }
    assert!(count(&|case| case.value.is_some()) > PAIRS / 4);
    let found = cases.iter().flat_map(|case| &case.incompatibilities);
    let rules: BTreeSet<_> = found.filter_map(|each| each.split(' ').next()).collect();
    assert_eq!(rules.len(), 6, "{rules:?}");
}

#[test]
#[ignore = "needs Java and Avro's jars in OTTLA_AVRO_LIB"]
fn generated_pairs_have_the_same_verdicts() {
    let cases = generate();
    assert_variety(&cases);
    for (case, java) in cases.iter().zip(run_java(cases.iter().map(|case| &case.request))) {
        compare(case, java);
    }
}

#[test]
#[ignore = "needs Java and Avro's jars in OTTLA_AVRO_LIB"]
fn the_same_schemas_are_valid() {
    let invalid = INVALID.iter().map(|(marked, _)| marked.replace('^', ""));
    let texts = VALID.iter().map(|text| (*text).to_owned()).chain(invalid);
    let requests: Vec<_> =
        texts.map(|text| Request { reader: vec![text], ..Request::default() }).collect();
    let mut differences = Vec::new();
    for (Request { reader, .. }, java) in requests.iter().zip(run_java(requests.iter())) {
        let ours = parse(&reader[0]).map(|schema| schema.canonical().to_owned());
        if ours.as_ref().ok() != java.resolved.as_ref() {
            differences.push(format!("{}\n  Ottla: {ours:?}\n  Java: {java:?}", reader[0]));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
